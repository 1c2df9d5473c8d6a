//! Threads that compress and write large data while these wait in the queue, so that the commit thread does not (R181).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::GroupState;
use crate::{Compression, Engine, Prepared, Transaction};

/// The threads mostly wait for the disk, so their number does not depend on the cores.
const THREADS: usize = 4;

/// The work on one transaction.
#[derive(Default)]
pub(super) struct Preparation {
    began: OnceLock<Instant>,
    pub result: OnceLock<Prepared>,
}

impl Preparation {
    /// Returns the time for which a thread has been at it. Zero before and after that.
    pub fn age(&self) -> Duration {
        self.began.get().filter(|_began| self.result.get().is_none()).map_or(Duration::ZERO, Instant::elapsed)
    }
}

/// The queue of transactions limits the number of jobs.
type Job = (Transaction, Arc<Preparation>);

/// See the [module](self). The threads start with the first job, and end when this value is dropped.
pub(super) struct Preparers {
    compression: Compression,
    engine: Weak<dyn Engine>,
    jobs: OnceLock<mpsc::Sender<Job>>,
}

impl Preparers {
    pub fn new(compression: Compression, engine: Weak<dyn Engine>) -> Self {
        Self { compression, engine, jobs: OnceLock::new() }
    }

    /// Begins to prepare a transaction. Returns `None` if there is nothing to do.
    pub fn begin(&self, group: &Arc<GroupState>, transaction: &Transaction) -> Option<Arc<Preparation>> {
        let is_packed = self.compression.is_on() && transaction.is_packable();
        if !is_packed && !transaction.writes().any(|write| write.is_large()) {
            return None;
        }
        let preparation = Arc::<Preparation>::default();
        let jobs = self.jobs.get_or_init(|| self.start_threads(group));
        // The send fails if no thread has started.
        jobs.send((transaction.clone(), Arc::clone(&preparation))).ok()?;
        Some(preparation)
    }

    fn start_threads(&self, group: &Arc<GroupState>) -> mpsc::Sender<Job> {
        let (sender, jobs) = mpsc::channel();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..THREADS {
            let (group, engine, jobs) = (Arc::clone(group), self.engine.clone(), Arc::clone(&jobs));
            let thread = std::thread::Builder::new().name("pando-write".to_owned());
            if let Err(error) = thread.spawn(move || run(&group, &engine, &jobs)) {
                tracing::warn!(%error, "cannot start a thread for large writes");
            }
        }
        sender
    }
}

fn run(group: &GroupState, engine: &Weak<dyn Engine>, jobs: &Mutex<mpsc::Receiver<Job>>) {
    loop {
        let Ok((transaction, preparation)) = jobs.lock().recv() else { return };
        let _ = preparation.began.set(Instant::now());
        // After a panic, the commit does all the work itself.
        let prepare = || engine.upgrade().map(|engine| engine.prepare(&transaction));
        let _ = preparation.result.set(catch_unwind(AssertUnwindSafe(prepare)).ok().flatten().unwrap_or_default());
        // The commit thread holds the lock from its look at the queue until its wait, so it cannot miss this signal.
        drop(group.lock());
        group.work.notify_one();
    }
}
