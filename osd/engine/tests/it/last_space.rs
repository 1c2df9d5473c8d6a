//! The last few MiB of a disk whose reserve is gone. Deletes must still free space (I9).

use std::fs::{self, File};
use std::ops::Range;
use std::sync::Arc;

use pando_osd_engine::{self as engine, Change, Directory, Engine, EngineError, EngineKind, EngineOptions};
use pando_test_support::disk::SmallDisk;

use crate::bodies::body_key;
use crate::full::{commit_when_possible, fill_up, random_bytes};
use crate::store::{put, transaction};

const KIB: u64 = 1 << 10;
const BODY_BYTES: u64 = 16 * KIB;
/// The disk has the bodies with the numbers below this one.
const STORED: u64 = 1024;

fn put_bodies(numbers: Range<u64>) -> Vec<Change> {
    numbers.map(|number| put(&body_key(number), &random_bytes(number, BODY_BYTES))).collect()
}

fn delete_bodies(numbers: Range<u64>) -> Vec<Change> {
    numbers.map(|number| Change::Delete { key: body_key(number) }).collect()
}

/// Stores bodies, and leaves so many bytes free. The log is still empty.
fn crowded(disk: &SmallDisk, free_bytes: u64) -> (Arc<dyn Engine>, Directory) {
    let open = || engine::open(EngineKind::Fjall, &disk.path().join("osd"), &EngineOptions::default()).unwrap();
    let (engine, directory) = open();
    engine.commit(&[transaction(put_bodies(0..STORED))]).unwrap();
    drop((engine, directory));
    // The engine may not have made its reserve yet.
    let _ = fs::remove_file(disk.path().join("osd/fjall/reserve"));
    // A full btrfs could not shorten a file.
    let room = disk.path().join("room");
    fs::write(&room, vec![1; free_bytes as usize]).unwrap();
    let other = File::open(fill_up(disk)).unwrap();
    fs::remove_file(room).unwrap();
    rustix::fs::syncfs(other).unwrap();
    open()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_log_does_not_grow_into_the_space_that_its_deletes_need() {
    let Some(disk) = SmallDisk::mount(64) else { return };
    let (engine, _directory) = crowded(&disk, 3500 * KIB);
    // Each entry would take a block of the log.
    for number in 0..STORED {
        commit_when_possible(&*engine, delete_bodies(number..number + 1), "a delete");
    }
    commit_when_possible(&*engine, put_bodies(0..64), "a write after deletes");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_a_delete_needs_less_space_than_a_write_leaves() {
    let Some(disk) = SmallDisk::mount(64) else { return };
    let (engine, _directory) = crowded(&disk, 1700 * KIB);
    assert_eq!(engine.commit(&[transaction(put_bodies(STORED..STORED + 1))]), Err(EngineError::Full));
    commit_when_possible(&*engine, delete_bodies(0..STORED), "a delete");
    commit_when_possible(&*engine, put_bodies(0..64), "a write after deletes");
}
