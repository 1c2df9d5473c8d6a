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
