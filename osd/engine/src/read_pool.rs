//! Pool of threads for reads, which may wait for the disk. In simulation, reads run on the thread of the caller.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Semaphore, oneshot};

use super::{Engine, EngineError};

/// Reads that wait or run, for all threads together. Further reads wait in order.
const MAX_QUEUED: usize = 1024;

type Job = Box<dyn FnOnce(&dyn Engine) + Send>;

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    closed: bool,
    threads: usize,
    /// The number of threads that run a read.
    busy: usize,
    /// The time since which all threads are busy, and none has ended a read.
    blocked_since: Option<Instant>,
}

struct Shared {
    jobs: Mutex<Jobs>,
    started: Arc<AtomicU64>,
    work: Condvar,
    room: Arc<Semaphore>,
    ended: tokio::sync::Notify,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        // Nothing that can panic runs under the lock.
        self.jobs.lock()
    }
}

/// Counter of the reads of a [`ReadPool`].
#[derive(Clone, Debug, Default)]
pub struct ReadCounter(Arc<AtomicU64>);

impl ReadCounter {
    /// Returns the number of reads that have started.
    pub fn started(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Runs reads on an engine. Clones share the threads, which end when the last clone is dropped.
#[derive(Clone)]
pub struct ReadPool(Arc<Kind>);

enum Kind {
    Threads(Arc<Shared>),
    Inline(Arc<dyn Engine>),
}

impl Drop for Kind {
    fn drop(&mut self) {
        if let Self::Threads(shared) = self {
            shared.lock().closed = true;
            shared.work.notify_all();
        }
    }
}

impl ReadPool {
    /// Starts `threads` threads, but at least one.
    ///
    /// # Errors
    /// [`EngineError::Io`] if a thread cannot be started.
    pub fn threaded(engine: &Arc<dyn Engine>, threads: usize) -> Result<Self, EngineError> {
        let shared = Arc::new(Shared {
            jobs: Mutex::default(),
            started: Arc::default(),
            work: Condvar::new(),
            room: Arc::new(Semaphore::new(MAX_QUEUED)),
            ended: tokio::sync::Notify::new(),
        });
        let pool = Self(Arc::new(Kind::Threads(Arc::clone(&shared))));
        for number in 0..threads.max(1) {
            let (shared, engine) = (Arc::clone(&shared), Arc::clone(engine));
            shared.lock().threads += 1;
            let of_thread = Arc::clone(&shared);
            std::thread::Builder::new()
                .name(format!("pando-read-{number}"))
                .spawn(move || serve(&of_thread, engine))
                .map_err(|e| {
                shared.lock().threads -= 1;
                EngineError::Io(format!("cannot start a read thread: {e}"))
            })?;
        }
        Ok(pool)
    }

    /// Runs each read on the thread of the caller, for simulation.
    pub fn inline(engine: Arc<dyn Engine>) -> Self {
        Self(Arc::new(Kind::Inline(engine)))
    }

    /// Runs `read` and returns its result. If the future is dropped, the read runs all the same.
    ///
    /// # Errors
    /// Those of `read`; [`EngineError::Io`] if it panicked or the pool is closed.
    pub async fn run<T, F>(&self, read: F) -> Result<T, EngineError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Engine) -> Result<T, EngineError> + Send + 'static,
    {
        let shared = match &*self.0 {
            Kind::Inline(engine) => return read(&**engine),
            Kind::Threads(shared) => shared,
        };
        let closed = || EngineError::Io("the read pool is closed".to_owned());
        let place = Arc::clone(&shared.room).acquire_owned().await.map_err(|_| closed())?;
        shared.started.fetch_add(1, Ordering::Relaxed);
        let (done, outcome) = oneshot::channel();
        let job: Job = Box::new(move |engine| {
            // The job owns the permit, because the caller may be gone before the job ends.
            let _place = place;
            let _ = done.send(read(engine));
        });
        {
            let mut jobs = shared.lock();
            if jobs.closed {
                return Err(closed());
            }
            jobs.waiting.push_back(job);
        }
        shared.work.notify_one();
        outcome.await.map_err(|_| EngineError::Io("the storage engine panicked in a read".to_owned()))?
    }

    /// Returns the time for which all threads have been busy with the same reads. Zero if a thread is free.
    pub fn blocked_for(&self) -> Duration {
        let Kind::Threads(shared) = &*self.0 else { return Duration::ZERO };
        shared.lock().blocked_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns a counter of the reads, which does not keep the pool open.
    pub fn counter(&self) -> ReadCounter {
        match &*self.0 {
            Kind::Threads(shared) => ReadCounter(Arc::clone(&shared.started)),
            Kind::Inline(_) => ReadCounter::default(),
        }
    }

    /// Runs the waiting reads, then ends the threads. Resolves when all threads have released the engine.
    pub async fn close(&self) {
        let Kind::Threads(shared) = &*self.0 else { return };
        shared.lock().closed = true;
        shared.work.notify_all();
        loop {
            let ended = shared.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if shared.lock().threads == 0 {
                return;
            }
            ended.await;
        }
    }
}

fn serve(shared: &Shared, engine: Arc<dyn Engine>) {
    let mut jobs = shared.lock();
    loop {
        while jobs.waiting.is_empty() && !jobs.closed {
            shared.work.wait(&mut jobs);
        }
        let Some(job) = jobs.waiting.pop_front() else { break };
        jobs.busy += 1;
        if jobs.busy == jobs.threads {
            jobs.blocked_since = Some(Instant::now());
        }
        drop(jobs);
        // A panic drops the sender in the job, so that the caller gets an error.
        let _ = catch_unwind(AssertUnwindSafe(|| job(&*engine)));
        jobs = shared.lock();
        jobs.busy -= 1;
        jobs.blocked_since = None;
    }
    drop(jobs);
    drop(engine);
    shared.lock().threads -= 1;
    shared.ended.notify_waiters();
}
