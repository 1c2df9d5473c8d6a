//! [`Load`]: the start and the end of a run, and the counts of all its clients.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use pando_proto::checksum::crc32c;
use tokio::sync::{Semaphore, SetOnce};

use super::workload::{Layout, Workload};
use crate::content::mix;
use crate::mismatches::Mismatches;
use crate::target::Body;

/// The size of each file.
pub(super) const FILE_BYTES: u64 = 1000;
/// The number of the client whose directory all clients share, and that directory.
pub(super) const TOP_CLIENT: usize = 0;
pub(super) const TOP: &str = "/client-0";

/// The state that the clients of one run share with its observer.
pub(super) struct Load {
    pub workload: Workload,
    pub layout: Layout,
    pub clients: usize,
    pub seed: u64,
    pub duration: Duration,
    pub mismatches: Mismatches,
    pub bytes_verified: AtomicU64,
    pub bytes_written: AtomicU64,
    /// Has a permit for each client that waits for the start.
    ready: Semaphore,
    started: SetOnce<Instant>,
    ended: OnceLock<Instant>,
    finished_clients: AtomicUsize,
    operations: AtomicU64,
    longest_stall_us: AtomicU64,
}

impl Load {
    pub fn new(workload: Workload, clients: usize, seed: u64, duration: Duration) -> Self {
        Self {
            workload,
            layout: workload.layout(clients),
            clients,
            seed,
            duration,
            mismatches: Mismatches::default(),
            bytes_verified: AtomicU64::new(0),
            bytes_written: AtomicU64::new(0),
            ready: Semaphore::new(0),
            started: SetOnce::new(),
            ended: OnceLock::new(),
            finished_clients: AtomicUsize::new(0),
            operations: AtomicU64::new(0),
            longest_stall_us: AtomicU64::new(0),
        }
    }

    /// Returns the content of the file that is created at a path.
    pub fn body(&self, path: &str) -> Body {
        Body { seed: mix(self.seed, crc32c(path.as_bytes()).into()), size: FILE_BYTES }
    }

    /// Waits until all clients have called [`await_start`](Self::await_start).
    pub async fn await_clients(&self) {
        // Nobody closes the semaphore.
        let _ = self.ready.acquire_many(self.clients as u32).await;
    }

    /// Reports that a client is ready, and waits for the start of the run.
    pub async fn await_start(&self) -> Meter<'_> {
        self.ready.add_permits(1);
        let started = *self.started.wait().await;
        Meter { load: self, started, last_result: started }
    }

    /// Starts the clients, unless they have started. Returns the present time.
    pub fn start(&self) -> Instant {
        let now = Instant::now();
        let _ = self.started.set(now);
        now
    }

    /// Asks the clients to stop, also those that still wait for the start.
    pub fn end(&self) {
        self.ended.get_or_init(Instant::now);
        self.start();
    }

    pub fn has_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Reports that a client makes no further calls.
    pub fn finish_client(&self) {
        self.finished_clients.fetch_add(1, Relaxed);
    }

    /// Returns true if the run has to last longer than its duration. The start of a job costs far more than a read, so
    /// only whole jobs give a rate that can be compared.
    pub fn has_unfinished_jobs(&self) -> bool {
        self.workload == Workload::Jobs && self.finished_clients.load(Relaxed) < self.clients
    }

    /// Returns the number of calls that have returned.
    pub fn operations(&self) -> u64 {
        self.operations.load(Relaxed)
    }

    /// Returns the longest time in which a client got no result.
    pub fn longest_stall(&self) -> Duration {
        Duration::from_micros(self.longest_stall_us.load(Relaxed))
    }
}

/// The counter of one client's calls and stalls.
pub(super) struct Meter<'l> {
    load: &'l Load,
    pub started: Instant,
    last_result: Instant,
}

impl Meter<'_> {
    /// Counts a call that has just returned. A stall counts until the end of the run at most.
    pub fn count_call(&mut self) {
        let now = self.load.ended.get().copied().unwrap_or_else(Instant::now);
        let stall = now.saturating_duration_since(self.last_result);
        self.last_result = now;
        self.load.longest_stall_us.fetch_max(stall.as_micros() as u64, Relaxed);
        self.load.operations.fetch_add(1, Relaxed);
    }
}
