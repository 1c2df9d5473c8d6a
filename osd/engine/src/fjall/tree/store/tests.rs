use std::path::Path;
use std::sync::mpsc;

use pando_test_support::wait::DEADLINE;

use super::super::Tree;
use super::*;
use crate::EngineOptions;

/// Runs of new tables at which fjall stops each commit until a merge has taken them.
const STOPPING_RUNS: usize = 30;

/// Opens a database with so many new tables of headers that commits wait. Nothing is asked to merge them.
fn open_with_unmerged_tables(dir: &Path) -> Store {
    // The collector ends with the tree.
    let store = Tree::open(dir, &EngineOptions::default()).unwrap().store.clone();
    let headers = &store.headers.tree;
    for _ in 0..STOPPING_RUNS {
        let _ = headers.insert(OWN_KEYS.marker, [], store.database.supervisor.seqno.next());
        headers.rotate_memtable().unwrap();
        headers.flush(&headers.get_flush_lock(), 0).unwrap();
    }
    assert_eq!(headers.l0_run_count(), STOPPING_RUNS);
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
