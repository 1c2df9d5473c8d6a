//! Write-ahead log of the default engine: all acknowledged commits survive a crash, and damage is detected (I1, I10,
//! R46).

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use pando_osd_engine::fjall::FjallEngine;
use pando_osd_engine::{Change, DirectoryError, Engine, EngineError, EngineOptions};
use pando_test_support::snapshot::copy;

use crate::store::{PG, delete_range, object, options, put, transaction, write};

const BLOCK: usize = 4096;
const COMMITS: u8 = 6;
const LOG: &str = "write-ahead.log";
const POSITION: &str = "write-ahead.position";

fn open(dir: &Path) -> Result<FjallEngine, EngineError> {
    FjallEngine::open(dir, &options())
}

/// Returns a commit with changes of all kinds. Its log entry has several blocks.
fn commit(number: u8) -> Vec<Change> {
    vec![
        put(&[b'a', number], &[number + 1; 7000]),
        put(b"last", &[number]),
        delete_range(b"x", b"y"),
        put(&[b'x', number], b"deleted by the next commit"),
        write(object(u64::from(number)), 0, &[number + 1; 9000]),
    ]
}

/// Directory with the files of an engine that was killed after some commits.
struct Crashed {
    dir: tempfile::TempDir,
    /// Offsets in the log where the entries of the commits begin, and the end of the last one.
    entries: Vec<usize>,
}

impl Crashed {
    fn new() -> Self {
        let original = tempfile::tempdir().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let engine = open(original.path()).unwrap();
        let mut entries = Vec::new();
        for number in 0..COMMITS {
            engine.commit(&[transaction(commit(number))]).unwrap();
            let log = fs::read(original.path().join(LOG)).unwrap();
            let end = log.iter().rposition(|byte| *byte != 0).unwrap() + 1;
            entries.push(end.next_multiple_of(BLOCK));
        }
        entries.insert(0, 2 * entries[0] - entries[1]);
        // The files of a killed process are those that it had at that time.
        copy(original.path(), dir.path());
        Self { dir, entries }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn log(&self) -> PathBuf {
        self.path().join(LOG)
    }

    /// Opens a copy with another content of the log.
    fn open_with(&self, log: &[u8]) -> Result<(), EngineError> {
        let dir = tempfile::tempdir().unwrap();
        copy(self.path(), dir.path());
        fs::write(dir.path().join(LOG), log).unwrap();
        let last = check(&open(dir.path())?);
        // The changes are in the tree now, and nothing is lost with the log.
        fs::remove_file(dir.path().join(LOG)).unwrap();
        assert_eq!(check(&open(dir.path())?), last);
        Ok(())
    }
}

/// Checks that the engine has all commits up to the last one, and returns the number of the last one.
fn check(engine: &FjallEngine) -> u8 {
    let last = engine.get(PG, b"last").unwrap().unwrap()[0];
    for number in 0..COMMITS {
        let exists = number <= last;
        let record = engine.get(PG, &[b'a', number]).unwrap();
        assert_eq!(record.is_some_and(|value| value == vec![number + 1; 7000]), exists, "{number} of {last}");
        let bytes = engine.read(PG, object(u64::from(number)), 0, 1 << 20).unwrap();
        assert_eq!(bytes == vec![number + 1; 9000], exists, "{number} of {last}");
    }
    let page = engine.scan(PG, b"x", b"", 100, 1 << 20).unwrap();
    assert_eq!(page.records.iter().map(|(key, _)| key.to_vec()).collect::<Vec<_>>(), [vec![b'x', last]]);
    last
}

#[test]
fn i1_logged_commits_survive_a_crash() {
    let crashed = Crashed::new();
    let engine = open(crashed.path()).unwrap();
    assert_eq!(check(&engine), COMMITS - 1);
    engine.commit(&[transaction(vec![put(b"later", b"commit")])]).unwrap();
    drop(engine);
    let engine = open(crashed.path()).unwrap();
    assert_eq!(check(&engine), COMMITS - 1);
    assert_eq!(engine.get(PG, b"later").unwrap().unwrap(), "commit");
}

#[test]
fn i1_a_log_entry_that_was_being_written_is_lost_completely_and_no_earlier_one() {
    let crashed = Crashed::new();
    let log = fs::read(crashed.log()).unwrap();
    let [.., begin, end] = crashed.entries[..] else { panic!("{:?}", crashed.entries) };
    assert!(end - begin > 3 * BLOCK);
    // The last commit was not acknowledged.
    fs::remove_file(crashed.path().join(POSITION)).unwrap();
    for missing in (begin..end).step_by(BLOCK) {
        let mut torn = log.clone();
        torn[missing..missing + BLOCK].fill(0);
        let dir = tempfile::tempdir().unwrap();
        copy(crashed.path(), dir.path());
        fs::write(dir.path().join(LOG), torn).unwrap();
        assert_eq!(check(&open(dir.path()).unwrap()), COMMITS - 2, "without the block at {missing}");
    }
}

#[test]
fn i10_damaged_and_missing_log_entries_are_reported() {
    let crashed = Crashed::new();
    let log = fs::read(crashed.log()).unwrap();
    crashed.open_with(&log).unwrap();
    let is_refused = |log: &[u8], what: &str| match crashed.open_with(log) {
        Err(EngineError::Directory(DirectoryError::DamagedStore { why, .. })) => {
            assert!(why.contains("lacks"), "{why}")
        }
        other => panic!("{what}: {other:?}"),
    };
    for entry in crashed.entries.windows(2) {
        let mut damaged = log.clone();
        damaged[entry[0] + 100] ^= 1;
        is_refused(&damaged, "a flipped bit");
    }
    is_refused(&log[..crashed.entries[3]], "a log that ends early");
    is_refused(&[], "an empty log");
    let mut damaged = log.clone();
    damaged[3] ^= 1;
    is_refused(&damaged, "a damaged header");
}

#[test]
fn a_large_commit_replaces_logged_values_also_after_a_crash() {
    let original = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let engine = open(original.path()).unwrap();
    engine.commit(&[transaction(vec![put(b"replaced", b"old"), put(b"kept", b"value")])]).unwrap();
    let large = vec![7; 2 << 20];
    engine.commit(&[transaction(vec![put(b"replaced", b"new"), write(object(0), 0, &large)])]).unwrap();
    engine.commit(&[transaction(vec![put(b"small", b"later"), write(object(0), 0, b"changed")])]).unwrap();
    copy(original.path(), dir.path());
    for engine in [engine, open(dir.path()).unwrap()] {
        assert_eq!(engine.get(PG, b"replaced").unwrap().unwrap(), "new");
        assert_eq!(engine.get(PG, b"kept").unwrap().unwrap(), "value");
        let bytes = engine.read(PG, object(0), 0, u64::MAX).unwrap();
        assert!(bytes[..7] == *b"changed" && bytes[7..] == large[7..]);
    }
}

/// The idle timer is so short that it ends while each large commit holds the log.
#[test]
fn a_large_commit_ends_although_the_idle_timer_fires_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions { idle_flush_delay: Duration::from_micros(200), ..options() };
    let engine = FjallEngine::open(dir.path(), &options).unwrap();
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || {
        let large = vec![7; 2 << 20];
        for round in 0..20u8 {
            // The large commit has to wait for the flush thread, because it replaces a pending value.
            let replacing = [transaction(vec![put(b"key", &[round]), write(object(0), 0, &large)])];
            engine.commit(&[transaction(vec![put(b"key", b"pending")])]).unwrap();
            engine.commit(&replacing).unwrap();
        }
        done.send(engine.get(PG, b"key").unwrap().unwrap()).unwrap();
    });
    assert_eq!(result.recv_timeout(Duration::from_secs(60)).expect("the commits hang"), [19][..]);
}

/// The log has two segments of 4 MiB, which are used again and again.
#[test]
fn the_log_stays_small_and_keeps_the_newest_values() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    for round in 0..120u8 {
        let changes = (0..4u8).map(|key| put(&[key], &vec![round; 60_000])).collect();
        engine.commit(&[transaction(changes)]).unwrap();
    }
    assert!(fs::metadata(dir.path().join(LOG)).unwrap().len() < 10 << 20);
    let copied = tempfile::tempdir().unwrap();
    copy(dir.path(), copied.path());
    for engine in [engine, open(copied.path()).unwrap()] {
        for key in 0..4u8 {
            assert!(engine.get(PG, &[key]).unwrap().unwrap() == vec![119; 60_000]);
        }
    }
}
