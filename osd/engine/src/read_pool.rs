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

struct JobQueue {
    jobs: Mutex<Jobs>,
    started: Arc<AtomicU64>,
    work: Condvar,
    room: Arc<Semaphore>,
    ended: tokio::sync::Notify,
}

impl JobQueue {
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
pub struct ReadPool(Arc<Executor>);

enum Executor {
    Threads(Arc<JobQueue>),
    Inline(Arc<dyn Engine>),
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Self::Threads(queue) = self {
            queue.lock().closed = true;
            queue.work.notify_all();
        }
    }
}

impl ReadPool {
    /// Starts `threads` threads, but at least one.
    ///
    /// # Errors
    /// [`EngineError::Io`] if a thread cannot be started.
    pub fn threaded(engine: &Arc<dyn Engine>, threads: usize) -> Result<Self, EngineError> {
        let queue = Arc::new(JobQueue {
            jobs: Mutex::default(),
            started: Arc::default(),
            work: Condvar::new(),
            room: Arc::new(Semaphore::new(MAX_QUEUED)),
            ended: tokio::sync::Notify::new(),
        });
        let pool = Self(Arc::new(Executor::Threads(Arc::clone(&queue))));
        for number in 0..threads.max(1) {
            let queue = Arc::clone(&queue);
            let engine = Arc::clone(engine);
            queue.lock().threads += 1;
            let of_thread = Arc::clone(&queue);
            std::thread::Builder::new()
                .name(format!("pando-read-{number}"))
                .spawn(move || serve(&of_thread, engine))
                .map_err(|e| {
                queue.lock().threads -= 1;
                EngineError::Io(format!("cannot start a read thread: {e}"))
            })?;
        }
        Ok(pool)
    }

    /// Runs each read on the thread of the caller, for simulation.
    pub fn inline(engine: Arc<dyn Engine>) -> Self {
        Self(Arc::new(Executor::Inline(engine)))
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
        let queue = match &*self.0 {
            Executor::Inline(engine) => return read(&**engine),
            Executor::Threads(queue) => queue,
        };
        let closed = || EngineError::Io("the read pool is closed".to_owned());
        let place = Arc::clone(&queue.room).acquire_owned().await.map_err(|_| closed())?;
        queue.started.fetch_add(1, Ordering::Relaxed);
        let (done, outcome) = oneshot::channel();
        let job: Job = Box::new(move |engine| {
            // The job owns the permit, because the caller may be gone before the job ends.
            let _place = place;
            let _ = done.send(read(engine));
        });
        {
            let mut jobs = queue.lock();
            if jobs.closed {
                return Err(closed());
            }
            jobs.waiting.push_back(job);
        }
        queue.work.notify_one();
        outcome.await.map_err(|_| EngineError::Io("the storage engine panicked in a read".to_owned()))?
    }

    /// Returns the time for which all threads have been busy with the same reads. Zero if a thread is free.
    pub fn blocked_for(&self) -> Duration {
        let Executor::Threads(queue) = &*self.0 else { return Duration::ZERO };
        queue.lock().blocked_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns a counter of the reads, which does not keep the pool open.
    pub fn counter(&self) -> ReadCounter {
        match &*self.0 {
            Executor::Threads(queue) => ReadCounter(Arc::clone(&queue.started)),
            Executor::Inline(_) => ReadCounter::default(),
        }
    }

    /// Runs the waiting reads, then ends the threads. Resolves when all threads have released the engine.
    pub async fn close(&self) {
        let Executor::Threads(queue) = &*self.0 else { return };
        queue.lock().closed = true;
        queue.work.notify_all();
        loop {
            let ended = queue.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if queue.lock().threads == 0 {
                return;
            }
            ended.await;
        }
    }
}

fn serve(queue: &JobQueue, engine: Arc<dyn Engine>) {
    let mut jobs = queue.lock();
    loop {
        while jobs.waiting.is_empty() && !jobs.closed {
            queue.work.wait(&mut jobs);
        }
        let Some(job) = jobs.waiting.pop_front() else { break };
        jobs.busy += 1;
        if jobs.busy == jobs.threads {
            jobs.blocked_since = Some(Instant::now());
        }
        drop(jobs);
        // A panic drops the sender in the job, so that the caller gets an error.
        let _ = catch_unwind(AssertUnwindSafe(|| job(&*engine)));
        jobs = queue.lock();
        jobs.busy -= 1;
        jobs.blocked_since = None;
    }
    drop(jobs);
    drop(engine);
    queue.lock().threads -= 1;
    queue.ended.notify_waiters();
}
