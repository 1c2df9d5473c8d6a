use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use pando_proto::PoolId;

use super::*;

const PG: PgId = PgId { pool: PoolId(2), index: 5 };
const DEADLINE: Duration = Duration::from_secs(20);

/// A disk without free space, and what the test lets happen on it.
#[derive(Default)]
struct Disk {
    opens: AtomicUsize,
    refuses_to_open: AtomicBool,
    has_io_error: AtomicBool,
    wants_reopening: AtomicBool,
    /// The number of times that the engine has answered that it wants to be opened again.
    wishes: AtomicUsize,
}

/// An engine that stores nothing.
struct EmptyEngine(Arc<Disk>);

impl Engine for EmptyEngine {
    fn commit(&self, _: &[Transaction]) -> Result<(), EngineError> {
        if self.0.has_io_error.load(SeqCst) {
            return Err(EngineError::Io("fsync failed".to_owned()));
        }
        Ok(())
    }

    fn get(&self, _: PgId, _: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(None)
    }

    fn with_view(&self, _: ReadScope<'_>, _: &mut ViewReader<'_>) -> Result<(), EngineError> {
        Err(EngineError::Invalid("the tests read only single records".to_owned()))
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        Ok(Usage { total_bytes: 1 << 30, used_bytes: 1 << 30, needed_bytes: 0 })
    }

    fn held_bytes(&self) -> Result<u64, EngineError> {
        Ok(0)
    }

    fn frees_space_by_reopening(&self) -> bool {
        let wants_reopening = self.0.wants_reopening.load(SeqCst);
        self.0.wishes.fetch_add(usize::from(wants_reopening), SeqCst);
        wants_reopening
    }
}

fn open() -> (ReopeningEngine, Arc<Disk>) {
    let disk = Arc::new(Disk::default());
    let of_engine = Arc::clone(&disk);
    let engine = ReopeningEngine::new(Box::new(move || {
        of_engine.opens.fetch_add(1, SeqCst);
        if of_engine.refuses_to_open.load(SeqCst) {
            return Err(EngineError::Full);
        }
        Ok(Box::new(EmptyEngine(Arc::clone(&of_engine))))
    }));
    (engine.unwrap(), disk)
}

fn wait_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < DEADLINE);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn r46_an_engine_is_not_opened_again_after_an_io_error() {
    let (engine, disk) = open();
    disk.has_io_error.store(true, SeqCst);
    assert!(matches!(engine.commit(&[]), Err(EngineError::Io(_))));
    disk.wants_reopening.store(true, SeqCst);
    // Each check asks twice, so a whole check has ended.
    wait_until(|| disk.wishes.load(SeqCst) > 2);
    assert_eq!(disk.opens.load(SeqCst), 1);
}

#[test]
fn an_engine_that_cannot_be_opened_refuses_reads_and_is_opened_later() {
    let (engine, disk) = open();
    disk.refuses_to_open.store(true, SeqCst);
    disk.wants_reopening.store(true, SeqCst);
    wait_until(|| disk.opens.load(SeqCst) > 1);
    assert_eq!(engine.get(PG, b"key"), Err(EngineError::Closed));

    disk.wants_reopening.store(false, SeqCst);
    disk.refuses_to_open.store(false, SeqCst);
    wait_until(|| engine.get(PG, b"key") == Ok(None));
    assert_eq!(engine.commit(&[]), Ok(()));
}
