//! Disks of a fixed size that run full (I9).

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pando_osd_engine::fjall::Tree;
use pando_osd_engine::{self as engine, Change, Engine, EngineError, EngineKind, EngineOptions};
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::DEADLINE;

use crate::bodies::body_key;
use crate::store::{PG, object, put, transaction, write};

const MIB: u64 = 1 << 20;
/// Bytes that may stay in use: a journal whose content is in tables, and a few small tables.
const OVERHEAD: u64 = 80 * MIB;

/// Returns one MiB that cannot be compressed, different for each number.
fn random_mib(number: u64) -> Vec<u8> {
    random_bytes(number, MIB)
}

/// Returns bytes that cannot be compressed, different for each number.
pub fn random_bytes(number: u64, length: u64) -> Vec<u8> {
    pando_test_support::noise(number as usize, length as usize)
}

/// The kind of data that fills the disk.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Objects,
    Records,
    Bodies,
    /// Objects and bodies in turn, which compression halves.
    Compressible,
}

impl Kind {
    fn of(self, number: u64) -> Self {
        match self {
            Self::Compressible if !number.is_multiple_of(7) => Self::Objects,
            _ => self,
        }
    }

    fn put(self, number: u64) -> Vec<Change> {
        let data = match self {
            Self::Compressible => pando_test_support::half_noise(number as usize, MIB as usize),
            _ => random_mib(number),
        };
        match self.of(number) {
            Self::Objects => vec![write(object(number), 0, &data)],
            _ => data.chunks(4096).zip(self.keys(number)).map(|(value, key)| put(&key, value)).collect(),
        }
    }

    fn delete(self, number: u64) -> Vec<Change> {
        match self.of(number) {
            Self::Objects => vec![Change::Forget { object: object(number) }],
            _ => self.keys(number).map(|key| Change::Delete { key: key.into() }).collect(),
        }
    }

    /// Returns the keys of a MiB, which are spread over the whole placement group.
    fn keys(self, number: u64) -> impl Iterator<Item = Vec<u8>> {
        (0..256).map(move |part| match self {
            Self::Bodies | Self::Compressible => body_key(256 * number + part).into(),
            _ => format!("{part:03}/{number}").into_bytes(),
        })
    }
}

fn used(engine: &dyn Engine) -> u64 {
    engine.usage().unwrap().used_bytes
}

/// Writes until this percentage of the disk is in use. Returns the number of written MiB.
fn fill(engine: &dyn Engine, kind: Kind, percent: u64) -> u64 {
    let total = engine.usage().unwrap().total_bytes;
    let written = |count: &u64| {
        commit_when_possible(engine, kind.put(*count), "a write");
        used(engine) < total * percent / 100
    };
    (1..).take_while(written).count() as u64 + 1
}

/// Restart of the engine between the deletes and the release of their space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    No,
    AfterDeletes,
}

fn delete_all(mib: u64, kind: Kind, restart: Restart) {
    let Some(disk) = SmallDisk::mount(mib) else { return };
    let options = EngineOptions::default();
    let open = || -> (Arc<dyn Engine>, _) {
        match kind {
            // Only directory format 1 keeps objects in the tree.
            Kind::Objects => (Arc::new(Tree::open(&disk.path().join("fjall"), &options).unwrap()), None),
            // fjall's merges of records may fill the disk. An OSD then opens the tree again.
            Kind::Records | Kind::Bodies | Kind::Compressible => {
                let (engine, directory) = engine::open(EngineKind::Fjall, disk.path(), &options).unwrap();
                (engine, Some(directory))
            }
        }
    };
    let (mut engine, mut _directory) = open();
    engine.commit(&[transaction(vec![put(b"small", b"file")])]).unwrap();
    let count = fill(&*engine, kind, 65);
    for number in 1..=count {
        commit_when_possible(&*engine, kind.delete(number), "a delete");
    }
    if restart == Restart::AfterDeletes {
        drop((engine, _directory));
        (engine, _directory) = open();
    }
    let deleted = Instant::now();
    while used(&*engine) > OVERHEAD {
        let now = used(&*engine) / MIB;
        let elapsed = deleted.elapsed();
        assert!(elapsed < DEADLINE, "{now} of {mib} MiB are in use, {count} MiB of {kind:?} were deleted");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(engine.get(PG, b"small").unwrap().unwrap(), "file");
    assert_eq!(engine.pgs().unwrap(), [PG]);
}

/// Fills the rest of the disk with another file.
pub fn fill_up(disk: &SmallDisk) -> PathBuf {
    let path = disk.path().join("other");
    let mut file = File::create(&path).unwrap();
    // btrfs keeps space for unwritten data, and has more again after a sync.
    while file.write_all(&[1; 4096]).is_ok() {
        while file.write_all(&[1; 4096]).is_ok() {}
        rustix::fs::syncfs(&file).unwrap();
    }
    path
}

/// Repeats a commit until there is space, as the group commit does.
pub fn commit_when_possible(engine: &dyn Engine, changes: Vec<Change>, what: &str) {
    let begin = Instant::now();
    let transaction = [transaction(changes)];
    loop {
        match engine.commit(&transaction) {
            Ok(()) => return,
            Err(EngineError::Full) => assert!(begin.elapsed() < DEADLINE, "{what} finds no space"),
            Err(error) => panic!("{what}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Writes until there is no space. An OSD would refuse these writes earlier.
fn run_full(kind: Kind) {
    let Some(disk) = SmallDisk::mount(272) else { return };
    let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &EngineOptions::default()).unwrap();
    let mut count = 0;
    loop {
        engine.compression().unwrap().set(matches!(kind, Kind::Compressible) && count % 5 > 0);
        match engine.commit(&[transaction(kind.put(count))]) {
            Ok(()) => count += 1,
            Err(EngineError::Full) => break,
            Err(error) => panic!("after {count} MiB of {kind:?}: {error}"),
        }
    }
    assert!(count > 50, "{count}");
    for round in 0..2 {
        for number in (0..count).filter(|number| number % 2 == round) {
            commit_when_possible(&*engine, kind.delete(number), "a delete");
        }
        commit_when_possible(&*engine, kind.put(1000 + round), "a write after deletes");
    }
    let other = fill_up(&disk);
    // The commit may fail, but the engine must survive.
    let refused = engine.commit(&[transaction(kind.put(2000))]);
    assert!(matches!(refused, Ok(()) | Err(EngineError::Full)), "{refused:?}");
    assert!(!engine.pgs().unwrap().is_empty(), "reads go on");
    std::fs::remove_file(other).unwrap();
    commit_when_possible(&*engine, kind.put(2000), "a write after others made space");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_engine_survives_a_disk_full_of_objects() {
    run_full(Kind::Objects);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_engine_survives_a_disk_full_of_bodies() {
    run_full(Kind::Bodies);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_engine_survives_a_disk_full_of_compressed_data() {
    run_full(Kind::Compressible);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_the_engine_survives_a_disk_full_of_records() {
    run_full(Kind::Records);
}

/// The file engine writes until the disk is full, and is opened again internally.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_file_engine_writes_again_when_a_full_disk_has_space() {
    let Some(disk) = SmallDisk::mount(100) else { return };
    let other = disk.path().join("other");
    std::fs::write(&other, vec![1; 40 << 20]).unwrap();
    let (engine, _directory) =
        engine::open(EngineKind::File, &disk.path().join("osd"), &EngineOptions::default()).unwrap();
    let kind = Kind::Objects;
    let fits = |number: &u64| match engine.commit(&[transaction(kind.put(*number))]) {
        Ok(()) => true,
        Err(EngineError::Full) => false,
        Err(error) => panic!("{error}"),
    };
    let count = (0..).take_while(fits).count() as u64;
    assert!(count > 10, "{count}");
    assert_eq!(engine.read(PG, object(0), 0, 8).unwrap(), random_mib(0)[..8], "reads go on");
    std::fs::remove_file(other).unwrap();
    commit_when_possible(&*engine, kind.put(count), "a write after others made space");
    for number in 0..=count {
        assert!(engine.read(PG, object(number), 0, MIB).unwrap() == random_mib(number), "object {number}");
    }
}

fn wait_for_reserve(disk: &SmallDisk) {
    let begin = Instant::now();
    // The reserve is a part of what the file system leaves of a small disk.
    while !std::fs::metadata(disk.path().join("fjall/reserve")).is_ok_and(|file| file.len() >= 14 * MIB) {
        assert!(begin.elapsed() < DEADLINE, "no space is reserved");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_an_idle_engine_keeps_its_reserve_from_a_program_that_goes_on_writing() {
    let Some(disk) = SmallDisk::mount(272) else { return };
    let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &EngineOptions::default()).unwrap();
    engine.commit(&[transaction(Kind::Objects.put(0))]).unwrap();
    wait_for_reserve(&disk);
    let mut other = File::options().append(true).open(fill_up(&disk)).unwrap();
    for _ in 0..250 {
        while other.write_all(&[1; 4096]).is_ok() {}
        std::thread::sleep(Duration::from_millis(10));
    }
    commit_when_possible(&*engine, Kind::Objects.delete(0), "a delete");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_deletes_succeed_when_other_files_fill_the_disk() {
    let Some(disk) = SmallDisk::mount(600) else { return };
    let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &EngineOptions::default()).unwrap();
    let kind = Kind::Objects;
    for number in 0..60 {
        engine.commit(&[transaction(kind.put(number))]).unwrap();
    }
    wait_for_reserve(&disk);
    let other = fill_up(&disk);
    for number in 0..60 {
        commit_when_possible(&*engine, kind.delete(number), "a delete");
    }
    // Only the deleted data frees space.
    commit_when_possible(&*engine, kind.put(100), "a write after deletes");
    std::fs::remove_file(other).unwrap();
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_space_of_deleted_records_is_freed_without_further_writes() {
    delete_all(272, Kind::Records, Restart::No);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_space_of_deleted_objects_is_freed_without_further_writes() {
    delete_all(272, Kind::Objects, Restart::No);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_space_of_deleted_objects_is_freed_on_a_larger_disk() {
    delete_all(1500, Kind::Objects, Restart::No);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_a_restart_does_not_forget_the_space_of_deleted_records() {
    delete_all(272, Kind::Records, Restart::AfterDeletes);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_a_restart_does_not_forget_the_space_of_deleted_objects() {
    delete_all(1500, Kind::Objects, Restart::AfterDeletes);
}
