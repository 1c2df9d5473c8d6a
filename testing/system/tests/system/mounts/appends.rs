//! Appends from two mounts, in each way that Linux has (R90).

use std::fs::{self, File};
use std::io::{IoSlice, Seek as _, Write as _};
use std::path::Path;
use std::sync::Barrier;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};

use crate::mounts::with_two_mounts;

#[derive(Clone, Copy, Debug)]
enum Way {
    OpenFlag,
    Fcntl,
    CallFlag,
}

/// Each way, with a file that is only written, and with one that has pages.
fn all_ways() -> impl Iterator<Item = (Way, bool)> {
    [Way::OpenFlag, Way::Fcntl, Way::CallFlag].into_iter().flat_map(|way| [(way, false), (way, true)])
}

impl Way {
    fn open(self, path: &Path, reads: bool) -> File {
        let file = File::options().write(true).read(reads).append(matches!(self, Self::OpenFlag)).open(path).unwrap();
        if matches!(self, Self::Fcntl) {
            fcntl_setfl(&file, OFlags::APPEND).unwrap();
        }
        file
    }

    fn append(self, mut file: &File, record: &[u8]) {
        let (head, tail) = record.split_at(10);
        let written = match self {
            Self::CallFlag => {
                pwritev2(file, &[IoSlice::new(head), IoSlice::new(tail)], u64::MAX, ReadWriteFlags::APPEND).unwrap()
            }
            _ => file.write(record).unwrap(),
        };
        assert_eq!(written, record.len());
    }
}

fn append_at_once(count: usize, record_bytes: usize) {
    with_two_mounts(move |one, other| {
        for (way, reads) in all_ways() {
            let name = format!("{way:?}-{reads}");
            File::create(one.join(&name)).unwrap();
            let files = [&one, &other].map(|dir| way.open(&dir.join(&name), reads));
            let both = Barrier::new(2);
            std::thread::scope(|scope| {
                for (file, letter) in files.iter().zip(*b"ab") {
                    let both = &both;
                    scope.spawn(move || {
                        for _ in 0..count {
                            both.wait();
                            way.append(file, &vec![letter; record_bytes]);
                        }
                    });
                }
            });
            for dir in [&one, &other] {
                let content = fs::read(dir.join(&name)).unwrap();
                let whole =
                    |letter| content.chunks(record_bytes).filter(|it| **it == vec![letter; record_bytes]).count();
                assert_eq!((content.len(), b"ab".map(whole)), (2 * count * record_bytes, [count; 2]), "{name}");
            }
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r90_records_across_pages_stay_whole() {
    append_at_once(30, 1000);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r90_records_above_the_size_of_a_request_stay_whole() {
    append_at_once(3, 2_500_000);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r90_under_a_lock_the_position_after_an_append_is_the_end_of_the_file() {
    with_two_mounts(|one, other| {
        for (way, reads) in all_ways() {
            let name = format!("{way:?}-{reads}");
            File::create(one.join(&name)).unwrap();
            let files = [&one, &other].map(|dir| way.open(&dir.join(&name), reads));
            let mut expected = Vec::new();
            for round in 0..9_u8 {
                let mut file = &files[usize::from(round % 2)];
                file.lock().unwrap();
                if round == 5 {
                    file.set_len(100).unwrap();
                    expected.truncate(100);
                }
                way.append(file, &[round; 3000]);
                expected.extend([round; 3000]);
                assert_eq!(file.stream_position().unwrap(), expected.len() as u64, "{name}, round {round}");
                file.unlock().unwrap();
            }
            assert!([&one, &other].iter().all(|dir| fs::read(dir.join(&name)).unwrap() == expected), "{name}");
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r90_an_append_of_several_buffers_is_stored_when_it_returns() {
    with_two_mounts(|one, other| {
        let shapes = [vec![8, 3 << 20], [vec![8; 250], vec![3 << 20]].concat(), vec![100; 1000], vec![5000; 600]];
        for (shape, lengths) in shapes.iter().enumerate() {
            let buffers = Vec::from_iter(lengths.iter().map(|length| vec![7; *length]));
            let buffers = Vec::from_iter(buffers.iter().map(|buffer| IoSlice::new(buffer)));
            let mut file = File::options().append(true).create(true).open(one.join(shape.to_string())).unwrap();
            let mut size = 0;
            for _ in 0..3 {
                size += file.write_vectored(&buffers).unwrap() as u64;
                assert_eq!(fs::metadata(other.join(shape.to_string())).unwrap().len(), size, "shape {shape}");
            }
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r90_a_lock_through_another_descriptor_updates_the_size_too() {
    with_two_mounts(|one, other| {
        File::create(one.join("log")).unwrap();
        let mut file = Way::OpenFlag.open(&one.join("log"), false);
        let locked = File::open(one.join("log")).unwrap();
        fs::write(other.join("log"), [1; 100]).unwrap();
        locked.lock().unwrap();
        file.write_all(&[2; 10]).unwrap();
        assert_eq!(file.stream_position().unwrap(), 110);
    });
}
