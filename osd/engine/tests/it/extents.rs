//! Object data in the segment files of the default engine (R63).

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pando_osd_engine::fjall::FjallEngine;
use pando_osd_engine::{self as engine, Change, Engine, EngineError, EngineKind, EngineOptions};
use pando_test_support::disk::SmallDisk;
use pando_test_support::snapshot::copy;
use pando_test_support::wait::DEADLINE;

use crate::corruption::files;
use crate::full::{commit_when_possible, random_bytes};
use crate::store::{PG, Store, object, options, put, transaction, write};

const PAGE: u64 = 4096;
const MIB: u64 = 1 << 20;

fn first_segment(dir: &Path) -> PathBuf {
    dir.join("extents/400000000")
}

pub fn bytes_on_disk(dir: &Path) -> u64 {
    files(dir).iter().filter_map(|file| fs::metadata(file).ok()).map(|file| file.blocks() * 512).sum()
}

pub fn wait_until_at_most(dir: &Path, bytes: u64) {
    let began = Instant::now();
    while bytes_on_disk(dir) > bytes {
        assert!(began.elapsed() < DEADLINE, "{} bytes instead of {bytes}", bytes_on_disk(dir));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns a closed store with one large object and one record.
fn store_with(data: &[u8]) -> Store {
    let mut store = Store::new(EngineKind::Fjall);
    store.commit(vec![write(object(0), 0, data), put(b"record", b"value")]);
    store.close();
    store
}

#[test]
fn large_data_are_on_the_disk_once() {
    let mut store = Store::new(EngineKind::Fjall);
    for index in 0..8 {
        store.commit(vec![write(object(index), 0, &random_bytes(index, 4 * MIB))]);
    }
    let held = store.engine().held_bytes().unwrap();
    store.close();
    // The store may have its reserve by now.
    let _ = fs::remove_file(store.path().join("fjall/reserve"));
    for bytes in [held, bytes_on_disk(store.path())] {
        assert!((32 * MIB..34 * MIB).contains(&bytes), "{bytes}");
    }
}

#[test]
fn i10_a_missing_short_foreign_or_changed_segment_is_named_and_can_be_replaced() {
    let data = random_bytes(1, MIB);
    let other = store_with(&random_bytes(2, MIB));
    let open = |file: &Path| File::options().write(true).open(file).unwrap();
    type Damage<'d> = &'d dyn Fn(&Path);
    let damages: [(&str, Damage<'_>); 4] = [
        ("is missing", &|file| fs::remove_file(file).unwrap()),
        ("is too short", &|file| open(file).set_len(MIB / 2).unwrap()),
        ("belongs to another OSD", &|file| assert!(fs::copy(first_segment(other.path()), file).unwrap() > MIB)),
        ("has a wrong checksum", &|file| open(file).write_all_at(b"rot", MIB / 2).unwrap()),
    ];
    for (cause, damage) in damages {
        let mut store = store_with(&data);
        store.reopen();
        assert!(store.read(object(0), 0, MIB) == data);
        damage(&first_segment(store.path()));
        assert!(store.engine().read(PG, object(0), 0, MIB).is_err(), "{cause}, with the file open");
        store.reopen();
        let error = store.engine().read(PG, object(0), 0, MIB).unwrap_err();
        let is_named = error.to_string().contains(&format!("extents/400000000 {cause}"));
        assert!(is_named && matches!(error, EngineError::Corrupt { .. }), "{error}");
        assert_eq!(store.engine().get(PG, b"record").unwrap().unwrap(), "value");
        store.commit(vec![Change::Forget { object: object(0) }, write(object(0), 0, &data)]);
        store.crash();
        assert!(store.read(object(0), 0, MIB) == data, "{cause}");
    }
}

/// The disk may have any mix of old and new sectors of the pages that were being overwritten.
#[test]
fn r63_a_power_cut_during_the_overwrite_of_pages_loses_nothing() {
    let mut expected = random_bytes(1, MIB);
    let mut store = store_with(&expected);
    store.reopen();
    let offsets = [0, 3 * PAGE + 100, 64 * PAGE - 1, MIB - 10];
    for offset in offsets {
        let data = random_bytes(offset + 2, PAGE);
        store.commit(vec![write(object(0), offset, &data)]);
        expected.resize(expected.len().max((offset + PAGE) as usize), 0);
        expected[offset as usize..][..data.len()].copy_from_slice(&data);
    }
    let dir = tempfile::tempdir().unwrap();
    copy(store.path(), dir.path());
    let segment = File::options().write(true).open(first_segment(dir.path())).unwrap();
    for page in offsets.into_iter().flat_map(|offset| [offset / PAGE, offset.div_ceil(PAGE)]) {
        segment.write_all_at(&[0xee; 512], (1 + page) * PAGE + 512).unwrap();
    }
    // The first start has the pages in its log, and the second one in the segment.
    for _ in 0..2 {
        let engine = FjallEngine::open(dir.path(), &options()).unwrap();
        assert!(engine.read(PG, object(0), 0, u64::MAX).unwrap() == expected);
    }
}

#[test]
fn r63_a_large_write_whose_commit_was_cut_off_leaves_the_old_data() {
    let old = random_bytes(1, MIB);
    let mut store = store_with(&old);
    let dir = tempfile::tempdir().unwrap();
    copy(store.path(), dir.path());
    store.reopen();
    store.commit(vec![write(object(0), 0, &random_bytes(2, MIB))]);
    fs::copy(first_segment(store.path()), first_segment(dir.path())).unwrap();
    let engine = FjallEngine::open(dir.path(), &options()).unwrap();
    let later = random_bytes(3, MIB / 2);
    engine.commit(&[transaction(vec![write(object(1), 0, &later)])]).unwrap();
    assert!(engine.read(PG, object(0), 0, u64::MAX).unwrap() == old);
    assert!(engine.read(PG, object(1), 0, u64::MAX).unwrap() == later);
}

#[test]
fn i9_holes_truncates_and_deletes_free_their_pages_and_empty_segments_go() {
    let dir = tempfile::tempdir().unwrap();
    let engine = FjallEngine::open(dir.path(), &EngineOptions::default()).unwrap();
    let commit = |changes| engine.commit(&[transaction(changes)]).unwrap();
    let data = random_bytes(1, 4 * MIB);
    for index in 0..17 {
        commit(vec![write(object(index), 0, &data)]);
    }
    commit(vec![Change::Zero { object: object(16), offset: 1, length: 2 * MIB }]);
    commit(vec![Change::Truncate { object: object(16), size: 3 * MIB }]);
    commit((0..16).map(|index| Change::Forget { object: object(index) }).collect());
    wait_until_at_most(&dir.path().join("extents"), MIB + 4 * PAGE);
    assert!(!first_segment(dir.path()).exists());
    let mut expected = data[..3 * MIB as usize].to_vec();
    expected[1..=2 * MIB as usize].fill(0);
    assert!(engine.read(PG, object(16), 0, u64::MAX).unwrap() == expected);
}

#[test]
fn i9_pages_that_were_freed_before_a_crash_return_after_it() {
    let mut store = store_with(&random_bytes(1, MIB));
    store.reopen();
    store.commit(vec![Change::Forget { object: object(0) }]);
    store.crash();
    wait_until_at_most(&store.path().join("extents"), 2 * PAGE);
}

#[test]
fn r63_reads_see_whole_commits_while_pages_are_overwritten_and_freed() {
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions { idle_flush_delay: Duration::from_micros(200), ..options() };
    let engine = FjallEngine::open(dir.path(), &options).unwrap();
    let small = 8 * PAGE as usize;
    let large = MIB as usize;
    let is_done = AtomicBool::new(false);
    let write_both = |round: u8| {
        engine.commit(&[transaction(vec![write(object(0), 0, &vec![round; small])])]).unwrap();
        engine.commit(&[transaction(vec![write(object(1), 0, &vec![round; large])])]).unwrap();
    };
    write_both(1);
    std::thread::scope(|scope| {
        for (index, length) in [(0, small), (1, large)] {
            let engine = &engine;
            let is_done = &is_done;
            scope.spawn(move || {
                let began = Instant::now();
                while !is_done.load(Ordering::Relaxed) && began.elapsed() < DEADLINE {
                    let bytes = engine.read(PG, object(index), 0, u64::MAX).unwrap();
                    assert!(bytes[0] > 0 && bytes == vec![bytes[0]; length], "object {index}");
                    std::thread::yield_now();
                }
            });
        }
        for round in 2..100 {
            write_both(round);
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn i9_a_write_that_does_not_fit_changes_nothing() {
    let Some(disk) = SmallDisk::mount(100) else { return };
    let open = || engine::open(EngineKind::Fjall, disk.path(), &options()).unwrap();
    let (engine, directory) = open();
    let round =
        |seed: u64, count: u64| (0..count).map(|index| write(object(index), 0, &random_bytes(seed, 4 * MIB))).collect();
    commit_when_possible(&*engine, round(1, 12), "a write");
    assert_eq!(engine.commit(&[transaction(round(2, 14))]), Err(EngineError::Full));
    commit_when_possible(&*engine, round(3, 1), "a smaller write");
    drop((engine, directory));
    let (engine, _directory) = open();
    assert_eq!(engine.list_objects(PG, None, 100).unwrap().len(), 12);
    for (index, seed) in [(0, 3), (1, 1), (11, 1)] {
        assert!(engine.read(PG, object(index), 0, u64::MAX).unwrap() == random_bytes(seed, 4 * MIB), "{index}");
    }
}

#[test]
fn a_read_only_disk_is_named_and_loses_nothing() {
    let Some(disk) = SmallDisk::mount(100) else { return };
    let open = || engine::open(EngineKind::Fjall, disk.path(), &options());
    let data = random_bytes(1, MIB);
    let (engine, directory) = open().unwrap();
    engine.commit(&[transaction(vec![write(object(0), 0, &data)])]).unwrap();
    // Linux refuses to make the whole disk read-only while files are open for writing.
    let segments = disk.path().join("extents");
    let mount = |options: &str, paths: &[&Path]| {
        assert!(std::process::Command::new("mount").args(["-o", options]).args(paths).status().unwrap().success());
    };
    mount("bind,ro", &[&segments, &segments]);
    let refusal = engine.commit(&[transaction(vec![write(object(0), 0, &random_bytes(2, MIB))])]).unwrap_err();
    assert!(refusal.to_string().contains("extents/00000000: Read-only file system"), "{refusal}");
    drop((engine, directory));
    assert!(std::process::Command::new("umount").arg(&segments).status().unwrap().success());
    mount("remount,ro", &[disk.path()]);
    let refusal = open().map(drop).unwrap_err().to_string();
    assert!(refusal.to_lowercase().contains("read-only"), "{refusal}");
    mount("remount,rw", &[disk.path()]);
    assert!(open().unwrap().0.read(PG, object(0), 0, u64::MAX).unwrap() == data);
}

#[test]
fn r46_a_directory_without_its_segments_is_refused() {
    let store = store_with(&random_bytes(1, MIB));
    fs::remove_dir_all(store.path().join("extents")).unwrap();
    let refusal = engine::open(EngineKind::Fjall, store.path(), &options()).map(drop).unwrap_err().to_string();
    assert!(refusal.contains("extents is missing"), "{refusal}");
}
