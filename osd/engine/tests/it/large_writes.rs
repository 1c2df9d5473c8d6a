//! Large writes that reach the disk before their commit (R181).

use std::os::unix::fs::symlink;
use std::path::Path;

use pando_osd_engine::{self as engine, Change, Engine, EngineKind, Prepared, Transaction};
use pando_rpc::buffer::Buffer;
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::wait_until;

use crate::corruption::files;
use crate::extents::bytes_on_disk;
use crate::full::random_bytes;
use crate::store::{PG, Store, object, options, put, transaction, write};

const MIB: u64 = 1 << 20;
/// The header of a segment, and blocks of the file system for its extents.
const OVERHEAD: u64 = 32 << 10;

/// Waits until the segments of large writes take no more than these bytes.
pub fn wait_for_space(dir: &Path, bytes: u64) {
    let extents = dir.join("extents");
    let of_large_writes = || {
        let all = if extents.exists() { files(&extents) } else { Vec::new() };
        let own = all.iter().filter(|file| file.file_name().unwrap().to_str().unwrap().starts_with("4000000"));
        own.filter_map(|file| file.metadata().ok())
            .map(|file| std::os::unix::fs::MetadataExt::blocks(&file) * 512)
            .sum::<u64>()
    };
    wait_until(&format!("large writes take {bytes} bytes"), || of_large_writes() <= bytes + OVERHEAD);
}

/// Prepares the write of 1 MiB to an object, from an aligned buffer for the even ones.
fn prepare(engine: &dyn Engine, index: u64) -> (Transaction, Prepared) {
    let bytes = random_bytes(index, MIB);
    let data = if index.is_multiple_of(2) { Buffer::copy_of(&bytes) } else { bytes.to_vec().into() };
    let transaction = transaction(vec![Change::write(object(index), 0, data)]);
    let prepared = engine.prepare(&transaction);
    (transaction, prepared)
}

fn commit(engine: &dyn Engine, (transaction, prepared): &(Transaction, Prepared)) {
    engine.commit_prepared(std::slice::from_ref(transaction), &[prepared]).unwrap();
}

fn check(engine: &dyn Engine, indexes: &[u64]) {
    assert!(engine.list_objects(PG, None, 100).unwrap().iter().map(|(key, _)| key.index).eq(indexes.iter().copied()));
    for &index in indexes {
        assert!(engine.read(PG, object(index), 0, u64::MAX).unwrap() == random_bytes(index, MIB), "{index}");
    }
}

/// Lets the freed pages leave the log, and waits for their holes.
fn check_space(store: &mut Store, bytes: u64) {
    store.commit(vec![put(b"any", b"commit")]);
    store.reopen();
    wait_for_space(store.path(), bytes);
}

#[test]
fn r181_the_commit_of_a_prepared_write_writes_no_data() {
    let store = Store::new(EngineKind::Fjall);
    let engine = &**store.engine();
    let write = prepare(engine, 0);
    let before = bytes_on_disk(&store.path().join("extents"));
    check(engine, &[]);
    commit(engine, &write);
    assert!(before >= MIB && bytes_on_disk(&store.path().join("extents")) < before + OVERHEAD);
    check(engine, &[0]);
}

#[test]
fn r181_a_crash_frees_the_pages_that_no_commit_has_named() {
    let mut store = Store::new(EngineKind::Fjall);
    let writes = [0, 1, 2].map(|index| prepare(&**store.engine(), index));
    commit(&**store.engine(), &writes[1]);
    let _later = prepare(&**store.engine(), 3);
    // The second crash comes before anything was freed.
    store.crash();
    store.crash();
    check_space(&mut store, MIB);
    check(&**store.engine(), &[1]);
}

#[test]
fn r181_pages_of_an_earlier_opening_are_not_used() {
    let mut store = Store::new(EngineKind::Fjall);
    let early = prepare(&**store.engine(), 0);
    store.reopen();
    // This write gets the same addresses.
    let later = prepare(&**store.engine(), 1);
    for write in [&early, &later, &later] {
        commit(&**store.engine(), write);
    }
    store.crash();
    check(&**store.engine(), &[0, 1]);
}

#[test]
fn i9_dropped_replaced_and_unneeded_pages_return_without_a_restart() {
    let mut store = Store::new(EngineKind::Fjall);
    store.options.idle_flush_delay = std::time::Duration::from_millis(10);
    store.reopen();
    let engine = &**store.engine();
    let [dropped, (mut replaced, prepared), kept] = [0, 1, 2].map(|index| prepare(engine, index));
    drop(dropped);
    replaced.changes.extend([write(object(1), 5000, b"later"), Change::Forget { object: object(1) }]);
    commit(engine, &(replaced, prepared));
    commit(engine, &kept);
    wait_for_space(store.path(), MIB);
    check(engine, &[2]);
}

#[test]
fn r181_each_change_of_the_same_commit_reaches_the_pages_of_a_large_write() {
    let large = |offset| Change::write(object(0), offset, Buffer::copy_of(&random_bytes(offset, MIB)));
    let others = [
        write(object(0), MIB - 1, b"across the end"),
        write(object(0), MIB, b"behind the end"),
        large(MIB / 2),
        large(MIB),
        Change::Zero { object: object(0), offset: 100, length: 20_000 },
        Change::Truncate { object: object(0), size: 5000 },
        Change::SetHeader { object: object(0), generation: 1, deleted: true, sessions_before: Default::default() },
        Change::Forget { object: object(0) },
    ];
    let (store, expected) = (Store::new(EngineKind::Fjall), Store::new(EngineKind::Memory));
    for changes in others.into_iter().flat_map(|other| [[large(0), other.clone()], [other, large(0)]]) {
        let state = |store: &Store| {
            store.commit(vec![Change::Forget { object: object(0) }, write(object(0), 9000, b"earlier")]);
            store.commit(changes.to_vec());
            (store.engine().header(PG, object(0)), store.engine().read(PG, object(0), 0, u64::MAX))
        };
        assert!(state(&store) == state(&expected));
    }
}

#[test]
fn r181_two_writes_may_share_their_bytes() {
    let store = Store::new(EngineKind::Fjall);
    let data = Buffer::copy_of(&random_bytes(0, MIB));
    let [first, second] = [0, 1].map(|index| transaction(vec![Change::write(object(index), 0, data.clone())]));
    let prepared = store.engine().prepare(&first);
    store.engine().commit_prepared(&[first, second], &[&prepared]).unwrap();
    assert!([0, 1].iter().all(|index| store.engine().read(PG, object(*index), 0, MIB).unwrap() == data));
}

#[test]
fn i1_committed_pages_survive_a_power_cut_and_the_others_are_freed() {
    // On one file system, a sync of the log may write the journal, and so hide that the pages were not synced.
    let [Some(disk), Some(pages)] = [(); 2].map(|()| SmallDisk::mount_kind("ext4", 64)) else { return };
    let open = |disk: &SmallDisk| engine::open(EngineKind::Fjall, disk.path(), &options()).unwrap();
    let (engine, _directory) = open(&disk);
    symlink(pages.path(), disk.path().join("extents")).unwrap();
    commit(&*engine, &prepare(&*engine, 0));
    let writes = [1, 2, 3].map(|index| prepare(&*engine, index));
    commit(&*engine, &writes[1]);

    let (after, pages_after) = (disk.after_power_cut(), pages.after_power_cut());
    std::fs::remove_file(after.path().join("extents")).unwrap();
    symlink(pages_after.path(), after.path().join("extents")).unwrap();
    open(&after).0.commit(&[transaction(vec![put(b"any", b"commit")])]).unwrap();
    let (engine, _directory) = open(&after);
    check(&*engine, &[0, 2]);
    wait_for_space(after.path(), 2 * MIB);
}

#[test]
fn i9_near_the_end_of_a_disk_only_commits_take_space() {
    let Some(disk) = SmallDisk::mount(64) else { return };
    let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &options()).unwrap();
    let waiting = Vec::from_iter((0..80).map(|index| prepare(&*engine, index)));
    let usage = engine.usage().unwrap();
    assert!(usage.used_bytes > 16 * MIB && usage.free_bytes() >= 2 * usage.reserve_bytes(), "{usage:?}");
    commit(&*engine, &waiting[0]);
    check(&*engine, &[0]);
}

/// Returns a write in which one bit has flipped after the writer made its checksums.
fn flipped(offset: u64, mut bytes: Vec<u8>, at: usize) -> Change {
    let checksums = pando_proto::checksum::of_pages(offset, &bytes);
    bytes[at] ^= 1;
    Change::Write { object: object(0), offset, data: bytes.into(), checksums }
}

#[tokio::test]
async fn r180_a_bit_that_flips_in_the_memory_of_an_osd_never_becomes_valid() {
    let large = || random_bytes(1, MIB);
    let cases = [
        ("whole pages", false, vec![flipped(0, large(), 5)], true),
        ("a small write", false, vec![flipped(0, vec![7; 5000], 5)], false),
        ("before the first border", false, vec![flipped(100, large(), 5)], false),
        ("a page that is merged", false, vec![flipped(0, large(), 5), write(object(0), 9, b"later")], false),
        ("compressed", true, vec![flipped(0, vec![7; MIB as usize], 5)], false),
    ];
    for (case, compresses, changes, is_stored) in cases {
        let store = Store::new(EngineKind::Fjall);
        store.options.compression.set(compresses);
        let commits =
            engine::GroupCommit::threaded(store.engine().clone(), Default::default(), Default::default()).unwrap();
        let outcome = commits.submit(transaction(changes)).await;
        if is_stored {
            let read = store.engine().read(PG, object(0), 0, MIB);
            assert!(outcome.is_ok() && matches!(read, Err(engine::EngineError::Corrupt { .. })), "{case}");
        } else {
            assert!(outcome.unwrap_err().to_string().contains("check the memory"), "{case}");
            assert_eq!(store.engine().header(PG, object(0)), Ok(None), "{case}");
        }
        commits.close().await;
    }
}

#[test]
fn r180_a_write_that_has_waited_beyond_a_reopening_is_checked_again() {
    let mut store = Store::new(EngineKind::Fjall);
    let transaction = transaction(vec![flipped(0, random_bytes(1, MIB), 5)]);
    let prepared = store.engine().prepare(&transaction);
    store.reopen();
    let refusal = store.engine().commit_prepared(&[transaction], &[&prepared]).unwrap_err();
    assert!(refusal.to_string().contains("check the memory"), "{refusal}");
}
