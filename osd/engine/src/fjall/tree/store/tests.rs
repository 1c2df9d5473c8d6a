use std::io::Write as _;
use std::path::Path;
use std::sync::mpsc;

use lsm_tree::KeyRange;
use lsm_tree::compaction::MoveDown;
use pando_proto::checksum::crc32c;
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::DEADLINE;

use super::super::Tree;
use super::super::collection::Collection;
use super::super::merger::merge_due;
use super::super::rewrite::rewrite_range;
use super::super::tests::read_bytes;
use super::*;
use crate::EngineOptions;

/// Runs of new tables at which fjall stops each commit until a merge has taken them.
const STOPPING_RUNS: usize = 30;

/// Opens a database without collector and merger, which end with the tree.
fn open(dir: &Path) -> Store {
    Tree::open(dir, &EngineOptions::default()).unwrap().store.clone()
}

/// Writes a table with one header. fjall's workers do not learn of it.
fn add_table(store: &Store, value: &[u8]) {
    let headers = &store.headers.tree;
    let _ = headers.insert(OWN_KEYS.marker, value, store.database.supervisor.seqno.next());
    headers.rotate_memtable().unwrap();
    headers.flush(&headers.get_flush_lock(), 0).unwrap();
}

/// Adds so many new tables that commits wait. Nothing is asked to merge them.
fn add_unmerged_tables(store: &Store) {
    for _ in 0..STOPPING_RUNS {
        add_table(store, b"newest");
    }
    assert_eq!(store.headers.tree.l0_run_count(), STOPPING_RUNS);
}

fn open_with_unmerged_tables(dir: &Path) -> Store {
    let store = open(dir);
    add_unmerged_tables(&store);
    store
}

/// Runs a call on a thread of its own, so that the test ends although the call hangs.
fn within_deadline(store: &Store, call: fn(&Store) -> Result<(), EngineError>) -> Result<(), EngineError> {
    let store = store.clone();
    let (done, outcome) = mpsc::channel();
    std::thread::spawn(move || done.send(call(&store)));
    outcome.recv_timeout(DEADLINE).expect("the call waits for a merge that never begins")
}

#[test]
fn i9_a_commit_merges_new_tables_that_no_worker_takes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_unmerged_tables(dir.path());
    assert_eq!(within_deadline(&store, Store::wait_for_workers), Ok(()));
    assert!(store.headers.tree.l0_run_count() <= MAX_NEW_RUNS);
    assert!(store.headers.tree.version_free_list_len() < STOPPING_RUNS, "older files are released");
}

#[test]
fn i9_a_commit_goes_on_although_the_fullest_level_is_too_large_to_merge() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store { table_bytes: 1024, ..open(dir.path()) };
    // With 400 KB each, level 5 is fuller than the new tables, and its merge into level 6 exceeds 50 tables.
    let large: Vec<u8> = (0..100_000_u32).flat_map(|n| crc32c(&n.to_le_bytes()).to_le_bytes()).collect();
    for level in [6, 5] {
        add_table(&store, &large);
        store.headers.tree.compact(Arc::new(MoveDown(0, level)), 0).unwrap();
    }
    add_unmerged_tables(&store);
    assert_eq!(within_deadline(&store, Store::wait_for_workers), Ok(()));
    assert_eq!(store.headers.tree.get(OWN_KEYS.marker, u64::MAX).unwrap().unwrap(), b"newest");
}

#[test]
fn i9_replaced_files_are_released_without_a_wait_for_merges() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_unmerged_tables(dir.path());
    store.release_replaced();
    assert_eq!(store.headers.tree.l0_run_count(), STOPPING_RUNS, "nothing was merged");
    assert!(store.headers.tree.version_free_list_len() < STOPPING_RUNS);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_replaced_files_are_released_although_their_merge_has_filled_the_disk() {
    let Some(disk) = SmallDisk::mount(16) else { return };
    let store = open(&disk.path().join("tree"));
    store.put_own(OWN_KEYS.collected, b"value").unwrap();
    add_table(&store, b"older");
    add_table(&store, b"newer");
    store.headers.tree.major_compact(store.table_bytes, 0).unwrap();
    let mut other = std::fs::File::create(disk.path().join("other")).unwrap();
    while other.write_all(&[1; 4096]).is_ok() {}
    store.release_replaced();
    assert_eq!(store.headers.tree.version_free_list_len(), 0);
}

#[test]
fn i9_all_commits_are_refused_after_a_failed_merge() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.has_failed_merge.store(true, Ordering::Relaxed);
    assert_eq!(store.wait_for_workers(), Err(EngineError::Full));
}

#[test]
fn i9_a_value_of_the_engine_does_not_wait_within_fjall() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_unmerged_tables(dir.path());
    assert_eq!(within_deadline(&store, |store| store.put_own(OWN_KEYS.collected, b"value")), Ok(()));
    assert_eq!(store.headers.get(OWN_KEYS.collected).unwrap().unwrap(), b"value");
}

#[test]
fn i9_a_failed_merge_of_a_commit_asks_for_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_unmerged_tables(dir.path());
    let tables = store.headers.path().join("tables");
    std::fs::rename(&tables, tables.with_extension("away")).unwrap();
    assert_eq!(within_deadline(&store, Store::wait_for_workers), Err(EngineError::Full));
    assert_eq!(store.check(), Err(EngineError::Full));
}

/// Opens a database whose next merge has 1 MB of rising keys, which all fall within one table of the last level.
fn open_with_a_large_merge(dir: &Path) -> Store {
    // The databases of other tests would multiply the needed space, so this one claims another disk.
    let store = Store { table_bytes: 4096, disk: Arc::new(DiskShare::register(Path::new("/proc"))), ..open(dir) };
    let records = &store.records.tree;
    let add = |numbers: &[u32], level| {
        for number in numbers {
            let noise = (0..1000).flat_map(|n| crc32c(&(number << 10 | n).to_le_bytes()).to_le_bytes());
            let _ =
                records.insert(number.to_be_bytes(), noise.collect::<Vec<_>>(), store.database.supervisor.seqno.next());
        }
        records.rotate_memtable().unwrap();
        records.flush(&records.get_flush_lock(), 0).unwrap();
        records.compact(Arc::new(MoveDown(0, level)), 0).unwrap();
    };
    add(&[0, 1000], 6);
    (1..=250).collect::<Vec<_>>().chunks(10).for_each(|numbers| add(numbers, 5));
    // The next merge of new tables is small.
    add(&[500], 4);
    store
}

#[test]
fn i9_a_large_merge_keeps_its_space_until_it_has_run() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_a_large_merge(dir.path());
    assert!(store.largest_merge_bytes() > 1_000_000);
    assert!(store.needed_bytes(0) > 1_000_000);
    assert_eq!(store.needed_bytes(0) - store.needed_bytes(400_000), 100_000, "a quarter of the reserve is lent");
    let with_room =
        |bytes: u64| Usage { total_bytes: 1 << 40, used_bytes: (1 << 40) - (64 << 20) - bytes, needed_bytes: 0 };
    assert!(!store.has_large_merge(&with_room(1 << 30)));
    assert!(store.has_large_merge(&with_room(2 << 20)));

    Collection::new(&store, false, &|| false).get_ahead_of_large_merges().unwrap();
    assert!(!store.has_large_merge(&with_room(0)));
    assert_eq!(store.records.tree.len(u64::MAX, None).unwrap(), 253);
}

#[test]
fn i9_tables_of_a_running_merge_are_in_transit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    add_table(&store, b"in use");
    assert_eq!(bytes_in_transit(&store.headers), 0);
    std::fs::write(store.headers.path().join("tables/999"), [0; 5000]).unwrap();
    assert_eq!(bytes_in_transit(&store.headers), 5000);
}

#[test]
fn i9_a_database_plans_with_the_tables_of_its_first_start() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::builder(dir.path()).open().unwrap();
    let strategy = Arc::new(Leveled::default().with_table_target_size(123_456));
    database.keyspace("records", || fjall::KeyspaceCreateOptions::default().compaction_strategy(strategy)).unwrap();
    drop(database);
    assert_eq!(open(dir.path()).table_bytes, 123_456);
}

#[test]
fn i9_a_rewrite_reads_its_table_only_a_few_times_while_commits_wait() {
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions { cache_bytes: 0, ..EngineOptions::default() };
    let store = Tree::open(dir.path(), &options).unwrap().store.clone();
    let key = |number: u32| number.to_be_bytes();
    (0..5000).for_each(|number| store.records.insert(key(number), [1; 40]).unwrap());
    store.records.rotate_memtable_and_wait().unwrap();
    (0..5000).step_by(2).for_each(|number| store.records.remove(key(number)).unwrap());
    let most = read_bytes() + 4 * bytes_of_tables(&store.records);
    rewrite_range(&store, &store.records, &KeyRange::new((key(0).into(), key(4999).into()))).unwrap();
    assert!(read_bytes() < most, "{} bytes too many", read_bytes() - most);
    assert_eq!(bytes_of_tables(&store.records), 0);
    let keys = store.records.iter().map(|entry| entry.key().unwrap().to_vec());
    assert!(keys.eq((1..5000).step_by(2).map(|number| key(number).to_vec())));
}

#[test]
fn i9_the_merger_leaves_a_damaged_table_alone_and_commits_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (0..5).for_each(|_| add_table(&store, b"a value that gets damaged"));
    for table in store.headers.tree.current_version().iter_tables() {
        let mut bytes = std::fs::read(&*table.path).unwrap();
        let value = bytes.windows(7).position(|part| part == b"damaged").unwrap();
        bytes[value] ^= 1;
        std::fs::write(&*table.path, bytes).unwrap();
    }
    let outcome = merge_due(&store, &store.headers, &mut None);
    assert!(matches!(outcome, Err(EngineError::Corrupt { .. })), "{outcome:?}");
    assert_eq!(store.put_own(OWN_KEYS.collected, b"value"), Ok(()));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_merger_begins_no_merge_that_would_fill_the_disk() {
    let Some(disk) = SmallDisk::mount(16) else { return };
    let store = open_with_unmerged_tables(&disk.path().join("tree"));
    let mut other = std::fs::File::create(disk.path().join("other")).unwrap();
    while other.write_all(&[1; 4096]).is_ok() {}
    let mut tried = None;
    assert_eq!(merge_due(&store, &store.headers, &mut tried), Ok(false));
    other.set_len(0).unwrap();
    assert_eq!(merge_due(&store, &store.headers, &mut tried), Ok(true));
}
