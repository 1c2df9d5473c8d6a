//! Power cut during a commit: any of its sectors may be on disk, or none. All acknowledged commits survive, and the
//! last one is complete or absent (I1, I10).

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_osd_engine::fjall::Tree;
use pando_osd_engine::{Change, Engine};
use pando_test_support::snapshot::copy;

use crate::store::{PG, object, options, put, transaction, write};

const SECTOR: usize = 512;
const COMMITS: u8 = 6;
/// Name of the file with the last synced position of the journal.
const POSITION: &str = "journal-position";

fn journal(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "jnl")).max().unwrap()
}

/// Returns where the zeros at the end begin.
fn used(bytes: &[u8]) -> usize {
    let Some(last) = bytes.chunks(SECTOR).rposition(|sector| *sector != [0; SECTOR][..sector.len()]) else { return 0 };
    let end = bytes.len().min((last + 1) * SECTOR);
    bytes[..end].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns bytes without zeros, so that a missing sector differs from an existing one.
fn data(number: u8) -> Vec<u8> {
    (0..20_000u32).map(|at| (at * 7 + u32::from(number)) as u8 | 1).collect()
}

/// Returns a commit with several items in each of the three keyspaces. The blocks are longer than sectors.
fn commit(number: u8) -> Vec<Change> {
    let value = vec![number + 1; 700];
    vec![put(&[b'a', number], &value), put(&[b'b', number], &value), write(object(u64::from(number)), 0, &data(number))]
}

/// Creates a database with this number of commits, and returns where in its journal the last one begins and ends.
fn database(dir: &Path) -> (Vec<u8>, usize, usize) {
    let engine = Tree::open(dir, &options()).unwrap();
    let mut ends = Vec::new();
    let mut noted = Vec::new();
    for number in 0..COMMITS {
        noted = fs::read(dir.join(POSITION)).unwrap_or_default();
        engine.commit(&[transaction(commit(number))]).unwrap();
        ends.push(used(&fs::read(journal(dir)).unwrap()));
    }
    drop(engine);
    // The position file has the state from before the last commit.
    fs::write(dir.join(POSITION), noted).unwrap();
    let [.., begin, end] = ends[..] else { panic!("{ends:?}") };
    let mut bytes = fs::read(journal(dir)).unwrap();
    assert_eq!(used(&bytes), end, "all of it is in one journal");
    bytes.truncate(end);
    (bytes, begin, end)
}

/// Opens the database with this content of its journal, and zeros up to `length`. Returns whether the last commit
/// exists, and makes another commit.
fn open_with(original: &Path, content: &[u8], length: u64, what: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let journal = journal(original);
    copy(original, dir.path());
    let mut file = File::create(dir.path().join(journal.file_name().unwrap())).unwrap();
    file.write_all(content).unwrap();
    file.set_len(length).unwrap();
    drop(file);
    let engine = Tree::open(dir.path(), &options()).unwrap_or_else(|error| panic!("{what}: {error}"));
    let there = check(&engine, what);
    engine.commit(&[transaction(commit(COMMITS))]).unwrap();
    drop(engine);
    let engine = Tree::open(dir.path(), &options()).unwrap_or_else(|error| panic!("after {what}: {error}"));
    assert_eq!(check(&engine, what), there);
    assert_whole(&engine, COMMITS, what);
    there
}

fn assert_whole(engine: &dyn Engine, number: u8, what: &str) {
    for key in [[b'a', number], [b'b', number]] {
        assert_eq!(engine.get(PG, &key).unwrap().unwrap(), vec![number + 1; 700], "{what}");
    }
    let found = engine.read(PG, object(u64::from(number)), 0, 1 << 20).unwrap();
    assert!(found == data(number), "object {number}: {what}");
}

/// Checks that all acknowledged commits exist. The last commit is complete or absent.
fn check(engine: &dyn Engine, what: &str) -> bool {
    for number in 0..COMMITS - 1 {
        assert_whole(engine, number, what);
    }
    let last = COMMITS - 1;
    let parts = [
        engine.get(PG, &[b'a', last]).unwrap().is_some(),
        engine.get(PG, &[b'b', last]).unwrap().is_some(),
        engine.header(PG, object(u64::from(last))).unwrap().is_some(),
        engine.read(PG, object(u64::from(last)), 0, 1 << 20).unwrap() != Bytes::new(),
    ];
    if parts[0] {
        assert_whole(engine, last, what);
    }
    assert!(parts == [parts[0]; 4], "half of the last commit is there: {parts:?}, {what}");
    parts[0]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i1_a_commit_that_ends_early_is_lost_completely_and_no_earlier_one() {
    let original = tempfile::tempdir().unwrap();
    let (content, begin, end) = database(original.path());
    let full = 64 << 20;
    assert!(open_with(original.path(), &content, full, "nothing"));
    // Every place in the header of the first item and in the end, and some between them.
    let places = (begin..begin + 60).step_by(3).chain((begin + 60..end - 20).step_by(997)).chain(end - 20..end);
    for at in places {
        let what = format!("cut at byte {} of {}", at - begin, end - begin);
        assert!(!open_with(original.path(), &content[..at], at as u64, &what), "{what}");
        assert!(!open_with(original.path(), &content[..at], full, &what), "{what}, zeros behind");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i1_a_commit_that_lacks_sectors_is_lost_completely_and_no_earlier_one() {
    let original = tempfile::tempdir().unwrap();
    let (content, begin, end) = database(original.path());
    // The disk writes whole sectors. The first one also contains the end of the previous commit.
    let sectors: Vec<usize> = (begin.next_multiple_of(SECTOR)..end).step_by(SECTOR).collect();
    assert!(sectors.len() > 30, "{sectors:?}");
    let mut dice = 1u64;
    for round in 0..sectors.len() + 40 {
        let mut torn = content.clone();
        for (number, at) in sectors.iter().enumerate() {
            // First each sector alone is missing, then random ones.
            dice = dice.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let lost = if round < sectors.len() { number == round } else { dice >> 63 == 1 };
            if lost {
                torn[*at..(at + SECTOR).min(end)].fill(0);
            }
        }
        if torn != content {
            let what = format!("round {round} of {} sectors", sectors.len());
            assert!(!open_with(original.path(), &torn, 64 << 20, &what), "{what}");
        }
    }
}
