//! Space returns on a disk that is as full as an OSD lets it become, also if deleted and kept values alternate (I9).

use std::sync::Arc;
use std::time::{Duration, Instant};

use pando_osd_engine::{self as engine, Change, Engine, EngineKind, EngineOptions};
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::{DEADLINE, wait_until};

use crate::bodies::body_key;
use crate::full::{commit_when_possible, random_bytes};
use crate::store::{PG, object, put, write};

const DISK_MIB: u64 = 96;
/// Bytes of values in one commit.
const COMMIT_BYTES: u64 = 256 << 10;

/// Values of one size, in records or in objects.
#[derive(Clone, Copy, Debug)]
enum Values {
    Records(u64),
    /// Records with rising keys, like the bodies in one shard. Some keys after them follow, like its names.
    Rising(u64),
    Bodies(u64),
    Objects(u64),
}

impl Values {
    fn bytes(self) -> u64 {
        let (Self::Records(bytes) | Self::Rising(bytes) | Self::Bodies(bytes) | Self::Objects(bytes)) = self;
        bytes
    }

    /// Returns a key. Those of `Records` are spread over the keyspace, as files are over the shards.
    fn key(self, number: u64) -> Vec<u8> {
        let shard = if let Self::Rising(_) = self { u64::from(number.is_multiple_of(20)) } else { number % 61 };
        format!("{shard:02}/{number:08}").into_bytes()
    }

    fn put(self, number: u64) -> Change {
        let value = random_bytes(number, self.bytes());
        match self {
            Self::Records(_) | Self::Rising(_) => put(&self.key(number), &value),
            Self::Bodies(_) => put(&body_key(number), &value),
            Self::Objects(_) => write(object(number), 0, &value),
        }
    }

    fn delete(self, number: u64) -> Change {
        match self {
            Self::Records(_) | Self::Rising(_) => Change::Delete { key: self.key(number).into() },
            Self::Bodies(_) => Change::Delete { key: body_key(number) },
            Self::Objects(_) => Change::Forget { object: object(number) },
        }
    }

    fn get(self, engine: &dyn Engine, number: u64) -> Vec<u8> {
        match self {
            Self::Records(_) | Self::Rising(_) => engine.get(PG, &self.key(number)).unwrap().unwrap_or_default().into(),
            Self::Bodies(_) => engine.get(PG, &body_key(number)).unwrap().unwrap_or_default().into(),
            Self::Objects(_) => engine.read(PG, object(number), 0, u64::MAX).unwrap().into(),
        }
    }
}

/// Returns the bytes that an OSD would still accept.
fn writable_bytes(engine: &dyn Engine) -> u64 {
    let usage = engine.usage().unwrap();
    usage.free_bytes().saturating_sub(usage.needed_bytes + usage.total_bytes / 16)
}

/// Writes until the disk has been full for a while. Returns the number of values.
fn fill(engine: &dyn Engine, values: Values) -> u64 {
    let per_commit = COMMIT_BYTES / values.bytes();
    let mut count = 0;
    let mut last_write = Instant::now();
    while last_write.elapsed() < Duration::from_secs(3) {
        if writable_bytes(engine) == 0 {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        }
        commit_when_possible(engine, (count..count + per_commit).map(|number| values.put(number)).collect(), "a write");
        count += per_commit;
        last_write = Instant::now();
    }
    count
}

/// Fills a disk and deletes one value of `step`. A third of their space has to become writable while commits go on.
fn delete_some(kind: EngineKind, values: Values, step: u64) {
    let Some(disk) = SmallDisk::mount(DISK_MIB) else { return };
    let open = || -> (Arc<dyn Engine>, _) { engine::open(kind, disk.path(), &EngineOptions::default()).unwrap() };
    let (engine, directory) = open();
    let count = fill(&*engine, values);
    assert!(count * values.bytes() > (DISK_MIB << 20) / 4, "only {count} values fit");
    let deleted: Vec<u64> = (0..count).step_by(step as usize).collect();
    for numbers in deleted.chunks(64) {
        commit_when_possible(&*engine, numbers.iter().map(|number| values.delete(*number)).collect(), "a delete");
    }
    let deleted_bytes = deleted.len() as u64 * values.bytes();
    let began = Instant::now();
    while writable_bytes(&*engine) < deleted_bytes / 3 {
        assert!(began.elapsed() < DEADLINE, "{deleted_bytes} bytes were deleted: {:?}", engine.usage());
        commit_when_possible(&*engine, vec![put(b"clock", b"tick")], "a small commit");
        std::thread::sleep(Duration::from_millis(200));
    }
    drop((engine, directory));
    let (engine, _directory) = open();
    for number in 0..count {
        let expected = if number % step == 0 { Vec::new() } else { random_bytes(number, values.bytes()) };
        assert!(values.get(&*engine, number) == expected, "value {number} of {count}");
    }
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_small_records_fill_85_percent_of_what_an_empty_disk_offers() {
    for values in [Values::Records(2048), Values::Rising(2048)] {
        let Some(disk) = SmallDisk::mount(320) else { return };
        let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &EngineOptions::default()).unwrap();
        let count = writable_bytes(&*engine) * 85 / 100 / values.bytes();
        for numbers in (0..count).collect::<Vec<_>>().chunks((COMMIT_BYTES / values.bytes()) as usize) {
            wait_until(&format!("{values:?}: value {} of {count} fits", numbers[0]), || writable_bytes(&*engine) > 0);
            commit_when_possible(&*engine, numbers.iter().map(|number| values.put(*number)).collect(), "a write");
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_fjall_frees_each_fifth_large_record() {
    delete_some(EngineKind::Fjall, Values::Records(30_000), 5);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_fjall_frees_each_second_small_record() {
    delete_some(EngineKind::Fjall, Values::Records(512), 2);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_fjall_frees_each_fifth_body() {
    delete_some(EngineKind::Fjall, Values::Bodies(30_000), 5);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r162_fjall_frees_each_second_body_of_shared_pages() {
    delete_some(EngineKind::Fjall, Values::Bodies(1300), 2);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_fjall_frees_each_fifth_object() {
    delete_some(EngineKind::Fjall, Values::Objects(64 << 10), 5);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_the_file_engine_frees_each_second_record() {
    delete_some(EngineKind::File, Values::Records(30_000), 2);
}
