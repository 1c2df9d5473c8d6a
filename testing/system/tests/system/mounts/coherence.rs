//! Two mounts of one cluster see the same state (I5).

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use crate::mounts::with_two_mounts;

fn names(dir: &Path) -> BTreeSet<String> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn a_change_of_one_mount_is_visible_in_the_other_one_at_once() {
    with_two_mounts(|one, other| {
        let absent = fs::metadata(other.join("file")).unwrap_err();
        assert_eq!(absent.kind(), ErrorKind::NotFound);
        fs::write(one.join("file"), "first").unwrap();
        assert_eq!(fs::read_to_string(other.join("file")).unwrap(), "first", "an absent name is not remembered");
        let mut open = File::open(other.join("file")).unwrap();
        fs::write(one.join("file"), "other").unwrap();
        let mut text = String::new();
        open.read_to_string(&mut text).unwrap();
        assert_eq!(text, "other", "an open file shows the same content");
        fs::set_permissions(one.join("file"), Permissions::from_mode(0o640)).unwrap();
        assert_eq!(fs::metadata(other.join("file")).unwrap().mode() & 0o777, 0o640);
        fs::create_dir(one.join("dir")).unwrap();
        fs::rename(one.join("file"), other.join("dir/moved")).unwrap_err();
        fs::rename(one.join("file"), one.join("dir/moved")).unwrap();
        assert_eq!(names(&other), BTreeSet::from(["dir".to_owned()]));
        assert_eq!(fs::read_to_string(other.join("dir/moved")).unwrap(), "other");
        fs::remove_file(other.join("dir/moved")).unwrap();
        assert!(!one.join("dir/moved").exists());
        fs::remove_dir(other.join("dir")).unwrap();
        assert!(names(&one).is_empty());
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn only_one_of_several_creators_gets_a_new_file() {
    with_two_mounts(|one, other| {
        let create = |dir: &Path| {
            let create = |number| OpenOptions::new().write(true).create_new(true).open(dir.join(format!("{number}")));
            (0..100).filter(|number| create(*number).is_ok()).count()
        };
        let won: usize = std::thread::scope(|scope| {
            let racing: Vec<_> = [&one, &other, &one, &other].map(|dir| scope.spawn(|| create(dir))).into();
            racing.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_eq!(won, 100);
    });
}

#[test]
fn appends_of_two_mounts_lose_no_byte() {
    with_two_mounts(|one, other| {
        let append = |dir: &Path, letter: char| {
            let mut file = OpenOptions::new().append(true).create(true).open(dir.join("log")).unwrap();
            (0..200).for_each(|number| file.write_all(format!("{letter}{number:04}\n").as_bytes()).unwrap());
        };
        std::thread::scope(|scope| {
            scope.spawn(|| append(&one, 'a'));
            scope.spawn(|| append(&other, 'b'));
        });
        let text = fs::read_to_string(one.join("log")).unwrap();
        for letter in ['a', 'b'] {
            let lines: Vec<&str> = text.lines().filter(|line| line.starts_with(letter)).collect();
            let expected: Vec<String> = (0..200).map(|number| format!("{letter}{number:04}")).collect();
            assert_eq!(lines, expected);
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_file_that_is_replaced_by_rename_is_always_complete() {
    with_two_mounts(|one, other| {
        let content = |number: usize| format!("{number}").repeat(3000 + number);
        fs::write(one.join("file"), content(0)).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 1..60 {
                    fs::write(one.join("new"), content(number)).unwrap();
                    fs::rename(one.join("new"), one.join("file")).unwrap();
                }
            });
            while !writer.is_finished() {
                let text = fs::read_to_string(other.join("file")).unwrap();
                assert!((0..60).any(|number| text == content(number)), "{} bytes of two versions", text.len());
            }
        });
        assert_eq!(fs::read_to_string(other.join("file")).unwrap(), content(59));
    });
}

#[test]
fn an_open_file_survives_its_removal_by_the_other_mount() {
    with_two_mounts(|one, other| {
        fs::write(one.join("file"), "content").unwrap();
        let file = OpenOptions::new().read(true).write(true).open(one.join("file")).unwrap();
        fs::remove_file(other.join("file")).unwrap();
        assert_eq!(file.metadata().unwrap().nlink(), 0);
        file.write_all_at(b"C", 0).unwrap();
        file.set_len(4).unwrap();
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(&bytes, b"Cont");
        assert!(names(&one).is_empty());
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r64_data_that_were_read_ahead_hide_no_later_write() {
    const STEP: usize = 256 << 10;
    with_two_mounts(|one, other| {
        let mut expected = vec![0; 64 * STEP];
        fs::write(one.join("file"), &expected).unwrap();
        // The kernel keeps no pages for this reader.
        let direct = rustix::fs::OFlags::DIRECT.bits() as i32;
        let mut reader = OpenOptions::new().read(true).custom_flags(direct).open(other.join("file")).unwrap();
        let mut bytes = vec![0; STEP];
        for step in 0..64 {
            if step % 12 == 11 {
                // Both the reader's own mount and the other one change what lies ahead.
                let dir = if step % 24 == 11 { &one } else { &other };
                expected[step * STEP..].fill(step as u8);
                let writer = OpenOptions::new().write(true).open(dir.join("file")).unwrap();
                writer.write_all_at(&expected[step * STEP..], (step * STEP) as u64).unwrap();
                writer.sync_all().unwrap();
            }
            reader.read_exact(&mut bytes).unwrap();
            assert!(bytes == expected[step * STEP..][..STEP], "step {step}");
        }
    });
}
