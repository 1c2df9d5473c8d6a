//! `kill -9` in the middle of commits: all acknowledged commits survive, and each commit is complete or absent (I1,
//! I10).

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use pando_osd_engine::{self as engine, Change, Engine, EngineKind, Transaction};

use crate::bodies::body_key;
use crate::store::{PG, object, options, put, write};

const CHILD: &str = "PANDO_ENGINE_CRASH_CHILD";
/// Number of objects that are overwritten repeatedly. Later objects are written once.
const OVERWRITTEN: u64 = 3;
/// Size of an object. Its last block is partial, so that overwrites change partial blocks.
const OVERWRITTEN_BYTES: usize = 40_000;

/// The file engine writes both sizes directly into the file, and the default engine the larger one before the commit.
fn made_once_bytes(number: u64) -> usize {
    if number.is_multiple_of(2) { 100_000 } else { 300_000 }
}

fn pattern(number: u64, bytes: usize) -> Vec<u8> {
    pando_test_support::half_noise(number as usize, bytes)
}

fn key(number: u64) -> Vec<u8> {
    format!("n/{number:08}").into_bytes()
}

/// Each fourth commit is too large for the log.
fn body_bytes(number: u64) -> usize {
    if number.div_ceil(3).is_multiple_of(4) { 200_000 } else { 20_000 }
}

/// Returns the bodies of a transaction that share pages. The first stays, and later transactions replace the others.
fn small_bodies(number: u64) -> impl Iterator<Item = (Bytes, Vec<u8>)> {
    let numbers = [100 + number, 50 + number % 30, 10 + number % 30];
    numbers.into_iter().map(move |of_key| (body_key(of_key), pattern(number + of_key, 1300)))
}

/// Returns the commit after `last`: three transactions with the next three numbers.
fn transactions(last: u64) -> Vec<Transaction> {
    (last + 1..=last + 3)
        .map(|number| {
            let made_once = object(OVERWRITTEN + number);
            let mut changes = vec![
                put(&key(number), &number.to_be_bytes()),
                put(b"last", &number.to_be_bytes()),
                write(object(number % OVERWRITTEN), 0, &pattern(number, OVERWRITTEN_BYTES)),
                put(&body_key(number % OVERWRITTEN), &pattern(number, body_bytes(number))),
                write(made_once, 0, &pattern(number, made_once_bytes(number))),
            ];
            changes.extend(small_bodies(number).map(|(key, value)| put(&key, &value)));
            if number > 20 {
                changes.push(Change::Forget { object: object(OVERWRITTEN + number - 20) });
            }
            Transaction { pg: PG, changes }
        })
        .collect()
}

fn last(engine: &dyn Engine) -> u64 {
    let stored = engine.get(PG, b"last").unwrap();
    stored.map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()))
}

/// The process that the tests start and kill. Does nothing in a normal test run.
#[test]
fn child() {
    let Ok(what) = std::env::var(CHILD) else { return };
    let (kind, dir) = what.split_once(':').unwrap();
    let (engine, _directory) = engine::open(kind.parse().unwrap(), Path::new(dir), &options()).unwrap();
    let mut number = last(&*engine);
    let mut out = std::io::stdout();
    loop {
        engine.compression().unwrap_or_default().set(number % 5 < 3);
        engine.commit(&transactions(number)).unwrap();
        number += 3;
        writeln!(out, "\nacknowledged {number}").unwrap();
        out.flush().unwrap();
    }
}

/// Runs the child until it has acknowledged `commits` more commits. Returns the last number that it acknowledged before
/// it died.
fn run_and_kill(kind: EngineKind, dir: &Path, commits: usize) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash::child", "--nocapture", "--test-threads=1"])
        .env(CHILD, format!("{kind}:{}", dir.display()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut numbers = lines.map_while(Result::ok).filter_map(|line| line.strip_prefix("acknowledged ")?.parse().ok());
    let mut acknowledged = numbers.by_ref().take(commits).last().expect("the child died by itself");
    // The signal comes at different points of a commit.
    std::thread::sleep(Duration::from_nanos(u64::from(at_random()) % 10_000_000));
    child.kill().unwrap();
    // The child may have acknowledged more commits before the signal came.
    for number in numbers {
        acknowledged = number;
    }
    child.wait().unwrap();
    acknowledged
}

fn at_random() -> u32 {
    std::time::UNIX_EPOCH.elapsed().unwrap().subsec_nanos()
}

fn check(engine: &dyn Engine, acknowledged: u64) {
    let last = last(engine);
    assert!(last >= acknowledged, "{acknowledged} was acknowledged, {last} is the last");
    assert_eq!(last % 3, 0, "a commit of three transactions is whole");
    let page = engine.scan(PG, b"n/", b"n0", usize::MAX, usize::MAX).unwrap();
    let expected: Vec<_> =
        (1..=last).map(|number| (Bytes::from(key(number)), Bytes::from(number.to_be_bytes().to_vec()))).collect();
    assert_eq!(page.records, expected);
    for number in last.saturating_sub(2).max(1)..=last {
        let body = engine.get(PG, &body_key(number % OVERWRITTEN)).unwrap().unwrap();
        assert!(body == pattern(number, body_bytes(number)), "the body is not that of transaction {number}");
    }
    let bodies: BTreeMap<_, _> = (1..=last).flat_map(small_bodies).collect();
    for (key, body) in bodies {
        assert!(engine.get(PG, &key).unwrap().unwrap() == body, "the small body {key:?} after transaction {last}");
    }
    let mut objects: Vec<_> = (last.saturating_sub(2)..=last)
        .filter(|number| *number > 0)
        .map(|number| (object(number % OVERWRITTEN), number, OVERWRITTEN_BYTES))
        .collect();
    objects.extend(
        (last.saturating_sub(20) + 1..=last)
            .map(|number| (object(OVERWRITTEN + number), number, made_once_bytes(number))),
    );
    for (object, number, length) in &objects {
        let bytes = engine.read(PG, *object, 0, u64::MAX).unwrap();
        assert!(bytes == pattern(*number, *length), "object {object} is not that of transaction {number}");
    }
    assert_eq!(engine.list_objects(PG, None, 1000).unwrap().len(), objects.len());
}

fn kill_repeatedly(kind: EngineKind) {
    let dir = tempfile::tempdir().unwrap();
    for commits in [1, 2, 30, 7, 60, 3, 4, 5, 6, 8] {
        let acknowledged = run_and_kill(kind, dir.path(), commits);
        let (engine, _directory) = engine::open(kind, dir.path(), &options()).unwrap();
        check(&*engine, acknowledged);
    }
}

#[test]
fn i1_fjall_keeps_acknowledged_commits_after_kill_9() {
    kill_repeatedly(EngineKind::Fjall);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i1_file_keeps_acknowledged_commits_after_kill_9() {
    kill_repeatedly(EngineKind::File);
}
