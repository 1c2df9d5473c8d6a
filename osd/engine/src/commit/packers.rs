//! Threads that compress large writes while these wait in the queue, so that the commit thread does not (R144).

use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, mpsc};

use parking_lot::Mutex;

use super::GroupState;
use crate::{Compression, PackedPages, Transaction};

/// So many threads compress faster than the commit thread writes.
const MAX_THREADS: usize = 4;

/// The compressed writes of one transaction. The value is set when they are ready.
pub(super) type Packed = Arc<OnceLock<Vec<PackedPages>>>;

/// The queue of transactions limits the number of jobs.
type Job = (Transaction, Packed);

/// See the [module](self). The threads start with the first job, and end when this value is dropped.
pub(super) struct Packers {
    compression: Compression,
    jobs: OnceLock<mpsc::Sender<Job>>,
}

impl Packers {
    pub fn new(compression: Compression) -> Self {
        Self { compression, jobs: OnceLock::new() }
    }

    /// Begins to compress a transaction. Returns `None` if it is stored as it is.
    pub fn begin(&self, group: &Arc<GroupState>, transaction: &Transaction) -> Option<Packed> {
        if !self.compression.is_on() || !transaction.is_packable() {
            return None;
        }
        let packed = Packed::default();
        // The send fails if no thread has started.
        self.jobs.get_or_init(|| start_threads(group)).send((transaction.clone(), Arc::clone(&packed))).ok()?;
        Some(packed)
    }
}

fn start_threads(group: &Arc<GroupState>) -> mpsc::Sender<Job> {
    let (sender, jobs) = mpsc::channel();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..std::thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS) {
        let group = Arc::clone(group);
        let jobs = Arc::clone(&jobs);
        if let Err(error) = std::thread::Builder::new().name("pando-pack".to_owned()).spawn(move || run(&group, &jobs))
        {
            tracing::warn!(%error, "cannot start a thread for compression");
        }
    }
    sender
}

fn run(group: &GroupState, jobs: &Mutex<mpsc::Receiver<Job>>) {
    loop {
        let Ok((transaction, packed)) = jobs.lock().recv() else { return };
        // After a panic, the transaction is committed without compression.
        let _ = packed.set(catch_unwind(AssertUnwindSafe(|| transaction.pack())).unwrap_or_default());
        // The commit thread holds the lock from its look at the queue until its wait, so it cannot miss this signal.
        drop(group.lock());
        group.work.notify_one();
    }
}
