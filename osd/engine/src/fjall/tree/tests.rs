use fjall::AbstractTree as _;
use pando_test_support::wait::wait_until;

use super::*;

#[test]
fn a_snapshot_has_a_whole_batch_or_nothing_of_it_while_tables_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let tree = Tree::open(dir.path(), &EngineOptions::default()).unwrap();
    let key = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let write_batch = |version| {
        let change = |number| SealedChange { space: Space::Records, key: key(number), value: Some(key(version)) };
        tree.apply((0..5000).map(change).collect::<Vec<_>>().iter(), 0, None).unwrap();
    };
    let mut torn = 0;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..10).for_each(write_batch));
        while !writer.is_finished() {
            // A worker does this for each table that it has written.
            let numbers = &tree.store.database.supervisor;
            numbers.snapshot_tracker.publish(numbers.seqno.next());
            let snapshot = tree.snapshot();
            let [first, last] = [0, 4999].map(|number| snapshot.get(Space::Records, &key(number)).unwrap());
            torn += u32::from(first != last);
        }
    });
    assert_eq!(torn, 0);
}

/// Returns the bytes that this thread has read from files.
pub(super) fn read_bytes() -> u64 {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Creates a database with fjall's own settings, as releases up to 0.3 did, and with a filter of 28 KB in the last level.
fn create_as_release_3(dir: &Path) {
    let database = Database::builder(dir).open().unwrap();
    let records = database.keyspace("records", KeyspaceCreateOptions::default).unwrap();
    database.keyspace("headers", KeyspaceCreateOptions::default).unwrap();
    let separate = Some(KvSeparationOptions::default());
    database.keyspace("blocks", || KeyspaceCreateOptions::default().with_kv_separation(separate)).unwrap();
    add_new_tables(&records, 0..1);
    wait_until("the table has moved down", || records.tree.l0_run_count() == 0);
}

/// Writes tables whose even keys interleave.
fn add_new_tables(records: &Keyspace, tables: std::ops::Range<u32>) {
    for table in tables {
        (0..12_000).for_each(|number| records.insert((number << 8 | table << 1).to_be_bytes(), []).unwrap());
        records.rotate_memtable_and_wait().unwrap();
    }
}

#[test]
fn a_look_up_reads_little_although_the_cache_has_no_room_for_a_filter() {
    for is_old in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        if is_old {
            create_as_release_3(dir.path());
        }
        let tree = Tree::open(dir.path(), &EngineOptions { cache_bytes: 0, ..EngineOptions::default() }).unwrap();
        let records = &tree.store.records;
        let bytes_for_a_look_up = || {
            let before = read_bytes();
            (0..100_u32).for_each(|number| assert_eq!(records.get((number << 12 | 1).to_be_bytes()).unwrap(), None));
            (read_bytes() - before) / 100
        };
        assert!(bytes_for_a_look_up() < 1000, "old tables keep their filters in memory");
        for tables in [4..8, 8..12] {
            add_new_tables(records, tables);
            wait_until("the tables are merged", || records.tree.l0_run_count() < 4);
        }
        assert!(bytes_for_a_look_up() < 10_000, "{} bytes", bytes_for_a_look_up());
        let merged = records.tree.current_version().iter_levels().last().unwrap().first_run().unwrap()[0].clone();
        assert!(merged.regions.filter_tli.is_some(), "merged tables keep only a part of their filters in memory");
        assert_eq!(records.len().unwrap(), if is_old { 9 } else { 8 } * 12_000);
        drop((merged, tree));
        assert_eq!(settings::update(dir.path()).unwrap(), 0, "old and new databases have the same settings");
    }
}

#[test]
fn only_the_merger_merges_new_tables() {
    let dir = tempfile::tempdir().unwrap();
    let tree = Tree::open(dir.path(), &EngineOptions::default()).unwrap();
    let Store { records, database, merging, .. } = &tree.store;
    let paused = merging.lock();
    add_new_tables(records, 0..6);
    // Each new table makes the workers look for a merge twice.
    wait_until("the workers are done", || database.compactions_completed() >= 12);
    assert!(records.tree.l0_run_count() >= 5);
    drop(paused);
    wait_until("the tables are merged", || records.tree.l0_run_count() == 0);
}
