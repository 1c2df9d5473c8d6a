//! Writes that bypass the kernel's pages agree with the readers of the pages (R44).

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::mounts::with_two_mounts;

/// Reads a file through the kernel's pages without a question to the mount, as a mapping does.
fn read_pages(file: &File) -> Vec<u8> {
    let (mut reader, writer) = std::io::pipe().unwrap();
    rustix::fs::sendfile(&writer, file, Some(&mut 0), 4096).unwrap();
    drop(writer);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

#[test]
fn r44_pages_show_each_write_of_a_descriptor_that_cannot_read() {
    with_two_mounts(|one, _| {
        for is_writer_first in [true, false] {
            let path = one.join(is_writer_first.to_string());
            fs::write(&path, "0").unwrap();
            let early_reader = (!is_writer_first).then(|| File::open(&path).unwrap());
            let writer = File::options().write(true).open(&path).unwrap();
            let mut appender = File::options().append(true).open(&path).unwrap();
            let reader = early_reader.unwrap_or_else(|| File::open(&path).unwrap());
            let mut expected = b"0".to_vec();
            for byte in b'1'..=b'9' {
                assert_eq!(read_pages(&reader), expected);
                writer.write_all_at(&[byte], 0).unwrap();
                expected[0] = byte;
                assert_eq!(read_pages(&reader), expected);
                appender.write_all(&[byte]).unwrap();
                expected.push(byte);
            }
        }
    });
}

/// Reads a growing file until it has this size, and looks its name up again and again.
fn follow(path: &Path, size: usize) {
    let mut file = File::open(path).unwrap();
    let mut piece = vec![0; 128 << 10];
    let mut offset = 0;
    while offset < size {
        let length = file.read(&mut piece).unwrap();
        let zero = piece[..length].iter().position(|byte| *byte == 0);
        assert_eq!(zero.map(|index| offset + index), None, "{path:?} has a zero");
        offset += length;
        if length == 0 {
            fs::metadata(path).unwrap();
            std::thread::sleep(Duration::from_micros(200));
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r44_followers_of_a_log_that_passes_the_inline_limit_read_no_zeros() {
    const FIRST: usize = 62_000;
    const RECORD: usize = 500;
    const RECORDS: usize = 25;
    with_two_mounts(|one, other| {
        for round in 0..12 {
            let name = format!("{round}/log");
            fs::create_dir(one.join(round.to_string())).unwrap();
            fs::write(one.join(&name), [b'x'; FIRST]).unwrap();
            let second = if round % 3 == 0 { &other } else { &one };
            std::thread::scope(|scope| {
                for mount in [&one, &one, second] {
                    scope.spawn(|| follow(&mount.join(&name), FIRST + RECORD * RECORDS));
                }
                let mut log = File::options().append(true).open(one.join(&name)).unwrap();
                for _ in 0..RECORDS {
                    log.write_all(&[b'x'; RECORD]).unwrap();
                }
            });
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r44_many_followers_of_a_busy_log_read_no_zeros() {
    with_two_mounts(|one, _| {
        let path = one.join("log");
        fs::write(&path, "").unwrap();
        let readers = [(); 6].map(|()| File::open(&path).unwrap());
        let began = Instant::now();
        let goes_on = || began.elapsed() < Duration::from_secs(8);
        std::thread::scope(|scope| {
            for file in &readers {
                scope.spawn(|| {
                    let mut piece = vec![0; 8192];
                    let mut end = 0_usize;
                    while goes_on() {
                        // The last page is always in use.
                        let offset = end.saturating_sub(2);
                        let length = file.read_at(&mut piece, offset as u64).unwrap();
                        assert!(!piece[..length].contains(&0), "a zero after offset {offset}");
                        end = offset + length;
                        std::thread::sleep(Duration::from_micros(50));
                    }
                });
            }
            let mut log = File::options().append(true).open(&path).unwrap();
            while goes_on() {
                log.write_all(b"x").unwrap();
            }
        });
    });
}

#[test]
fn r44_the_first_call_on_an_open_file_sees_its_new_end() {
    with_two_mounts(|one, other| {
        let mut writer = File::options().create(true).append(true).open(other.join("log")).unwrap();
        let mut reader = File::open(one.join("log")).unwrap();
        let mut size = 0;
        for round in 1..=12 {
            writer.write_all(&[round; 1000]).unwrap();
            size += 1000;
            if round % 2 == 0 {
                assert_eq!(reader.seek(SeekFrom::End(0)).unwrap(), size);
            }
            let mut bytes = [0; 2000];
            assert_eq!(reader.read_at(&mut bytes, size - 1000).unwrap(), 1000);
            assert!(bytes[..1000] == [round; 1000]);
        }
        writer.set_len(10).unwrap();
        assert_eq!(reader.seek(SeekFrom::End(0)).unwrap(), 10);
    });
}

#[test]
fn r44_pages_that_are_filled_at_an_open_follow_later_changes() {
    with_two_mounts(|one, other| {
        let mut content = Vec::new();
        for (round, length) in [3000, 100, 3000, 3000, 1, 4096].into_iter().enumerate() {
            content.clear();
            content.resize(length, b'a' + round as u8);
            // The writer has the body in its copy, and has no pages.
            fs::write(one.join("file"), &content).unwrap();
            for mount in [&one, &other, &one] {
                assert_eq!(read_pages(&File::open(mount.join("file")).unwrap()), content);
            }
        }
        fs::write(one.join("sparse"), "abc").unwrap();
        let reader = File::open(one.join("sparse")).unwrap();
        File::options().write(true).open(one.join("sparse")).unwrap().write_all_at(b"z", 9).unwrap();
        assert_eq!(read_pages(&reader), b"abc\0\0\0\0\0\0z");
    });
}
