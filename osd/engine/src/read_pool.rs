//! Pool of threads for reads, which may wait for the disk. In simulation, reads run on the thread of the caller.
//!
//! A disk is fastest with many reads at once, but reads from memory are cheapest on one thread. So one thread at a time
//! is called to the queue. When it takes a read and others still wait, it calls the next thread.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Semaphore, oneshot};

use super::{Engine, EngineError};
use crate::Result;

/// Reads that wait or run, for all threads together. Further reads wait in order.
const MAX_QUEUED: usize = 1024;
/// A read from memory takes less time.
const MIN_DISK_TIME: Duration = Duration::from_micros(60);

type Job = Box<dyn FnOnce(&dyn Engine) + Send>;

thread_local! {
    /// The steps that the reads of this thread have completed.
    static STEPS: Arc<AtomicU64> = Arc::default();
}

/// Notes that the read of this thread has got a part of its data, so that a long read does not look like a hanging one.
pub(crate) fn note_progress() {
    STEPS.with(|steps| steps.fetch_add(1, Ordering::Relaxed));
}

struct RunningRead {
    /// The counter of its thread.
    steps: Arc<AtomicU64>,
    /// The counter has had this value since this time.
    seen: u64,
    since: Instant,
}

#[derive(Default)]
struct Jobs {
    /// The engine for new threads. The last thread removes it.
    engine: Option<Arc<dyn Engine>>,
    waiting: VecDeque<Job>,
    closed: bool,
    threads: usize,
    /// A thread was woken or started, and has not looked at the queue yet.
    is_thread_called: bool,
    running: Vec<RunningRead>,
}

struct JobQueue {
    jobs: Mutex<Jobs>,
    max_threads: usize,
    started: Arc<AtomicU64>,
    /// The last read of [`ReadPool::run_each`] has waited for the disk.
    is_cold: AtomicBool,
    work: Condvar,
    room: Arc<Semaphore>,
    ended: tokio::sync::Notify,
}

impl JobQueue {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        // Nothing that can panic runs under the lock.
        self.jobs.lock()
    }

    /// Wakes or starts a thread for the waiting reads, unless one is on its way.
    fn call_thread(self: &Arc<Self>, jobs: &mut Jobs) {
        if !jobs.is_thread_called && !jobs.waiting.is_empty() {
            // Without a further thread, the running ones get to these reads later.
            jobs.is_thread_called =
                self.work.notify_one() || (jobs.threads < self.max_threads && self.start_thread(jobs).is_ok());
        }
    }

    fn start_thread(self: &Arc<Self>, jobs: &mut Jobs) -> std::io::Result<()> {
        let queue = Arc::clone(self);
        std::thread::Builder::new().name(format!("pando-read-{}", jobs.threads)).spawn(move || serve(&queue))?;
        jobs.threads += 1;
        Ok(())
    }

    fn close(&self) {
        self.lock().closed = true;
        self.work.notify_all();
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
            queue.close();
        }
    }
}

impl ReadPool {
    /// Starts one thread. Further ones start when they are needed, up to `max_threads`.
    ///
    /// # Errors
    /// [`EngineError::Io`] if the thread cannot be started.
    pub fn threaded(engine: &Arc<dyn Engine>, max_threads: usize) -> Result<Self> {
        let queue = Arc::new(JobQueue {
            jobs: Mutex::new(Jobs { engine: Some(Arc::clone(engine)), ..Jobs::default() }),
            max_threads: max_threads.max(1),
            started: Arc::default(),
            is_cold: AtomicBool::default(),
            work: Condvar::new(),
            room: Arc::new(Semaphore::new(MAX_QUEUED)),
            ended: tokio::sync::Notify::new(),
        });
        let started = queue.start_thread(&mut queue.lock());
        started.map_err(|error| EngineError::Io(format!("cannot start a read thread: {error}")))?;
        Ok(Self(Arc::new(Executor::Threads(queue))))
    }

    /// Runs each read on the thread of the caller, for simulation.
    pub fn inline(engine: Arc<dyn Engine>) -> Self {
        Self(Arc::new(Executor::Inline(engine)))
    }

    /// Runs `read` and returns its result. If the future is dropped, the read runs all the same.
    ///
    /// # Errors
    /// Those of `read`; [`EngineError::Io`] if it panicked or the pool is closed.
    pub async fn run<T, F>(&self, read: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Engine) -> Result<T> + Send + 'static,
    {
        match &*self.0 {
            Executor::Inline(engine) => read(&**engine),
            Executor::Threads(queue) => outcome(submit(queue, read).await?).await?,
        }
    }

    /// Runs `read` for each item, and returns the results in the same order. One thread runs all reads while they come
    /// from memory. When they wait for the disk, they run side by side.
    ///
    /// # Errors
    /// [`EngineError::Io`] if a read panicked or the pool is closed.
    pub async fn run_each<I, T, F>(&self, items: Vec<I>, read: F) -> Result<Vec<T>>
    where
        I: Send + 'static,
        T: Send + 'static,
        F: Fn(&dyn Engine, I) -> T + Copy + Send + 'static,
    {
        let queue = match &*self.0 {
            Executor::Inline(engine) => return Ok(items.into_iter().map(|item| read(&**engine, item)).collect()),
            Executor::Threads(queue) => queue,
        };
        // Returns a job that runs reads, and gives back those that it has left.
        let job = |mut items: std::vec::IntoIter<I>, ends_when_cold: bool| {
            let queue = Arc::clone(queue);
            move |engine: &dyn Engine| {
                let mut results = Vec::with_capacity(items.len());
                for item in items.by_ref() {
                    let began = Instant::now();
                    results.push(read(engine, item));
                    note_progress();
                    let is_cold = began.elapsed() >= MIN_DISK_TIME;
                    queue.is_cold.store(is_cold, Ordering::Relaxed);
                    if is_cold && ends_when_cold {
                        break;
                    }
                }
                (results, items)
            }
        };
        let (mut results, mut rest) = match queue.is_cold.load(Ordering::Relaxed) {
            true => (Vec::new(), items.into_iter()),
            false => outcome(submit(queue, job(items.into_iter(), true)).await?).await?,
        };
        let share = rest.len().div_ceil(queue.max_threads);
        let mut shares = Vec::new();
        while rest.len() > 0 {
            let items: Vec<I> = rest.by_ref().take(share).collect();
            shares.push(submit(queue, job(items.into_iter(), false)).await?);
        }
        for share in shares {
            results.extend(outcome(share).await?.0);
        }
        Ok(results)
    }

    /// Returns the time for which two reads have made no progress (R59). A single read may be long on purpose, so it
    /// counts only if it blocks all others. The caller asks regularly, because only this call notices progress.
    pub fn blocked_for(&self) -> Duration {
        let Executor::Threads(queue) = &*self.0 else { return Duration::ZERO };
        let mut jobs = queue.lock();
        for read in &mut jobs.running {
            let steps = read.steps.load(Ordering::Relaxed);
            if std::mem::replace(&mut read.seen, steps) != steps {
                read.since = Instant::now();
            }
        }
        jobs.running.sort_by_key(|read| read.since);
        jobs.running.get(usize::from(queue.max_threads > 1)).map_or(Duration::ZERO, |read| read.since.elapsed())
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
        queue.close();
        loop {
            let ended = queue.ended.notified();
            if queue.lock().threads == 0 {
                return;
            }
            ended.await;
        }
    }
}

/// Queues a read as soon as the queue has room.
async fn submit<T: Send + 'static>(
    queue: &Arc<JobQueue>,
    read: impl FnOnce(&dyn Engine) -> T + Send + 'static,
) -> Result<oneshot::Receiver<T>> {
    let closed = || EngineError::Io("the read pool is closed".to_owned());
    let place = Arc::clone(&queue.room).acquire_owned().await.map_err(|_| closed())?;
    queue.started.fetch_add(1, Ordering::Relaxed);
    let (done, receiver) = oneshot::channel();
    let job: Job = Box::new(move |engine| {
        // The job owns the permit, because the caller may be gone before the job ends.
        let _place = place;
        let _ = done.send(read(engine));
    });
    let mut jobs = queue.lock();
    if jobs.closed {
        return Err(closed());
    }
    jobs.waiting.push_back(job);
    queue.call_thread(&mut jobs);
    Ok(receiver)
}

async fn outcome<T>(receiver: oneshot::Receiver<T>) -> Result<T> {
    receiver.await.map_err(|_| EngineError::Io("the storage engine panicked in a read".to_owned()))
}

fn serve(queue: &Arc<JobQueue>) {
    let mut jobs = queue.lock();
    let engine = jobs.engine.clone().expect("only the last thread removes the engine");
    let steps = STEPS.with(Arc::clone);
    jobs.is_thread_called = false;
    loop {
        while jobs.waiting.is_empty() && !jobs.closed {
            queue.work.wait(&mut jobs);
            jobs.is_thread_called = false;
        }
        let Some(job) = jobs.waiting.pop_front() else { break };
        queue.call_thread(&mut jobs);
        jobs.running.push(RunningRead {
            steps: Arc::clone(&steps),
            seen: steps.load(Ordering::Relaxed),
            since: Instant::now(),
        });
        drop(jobs);
        // A panic drops the sender in the job, so that the caller gets an error.
        let _ = catch_unwind(AssertUnwindSafe(|| job(&*engine)));
        jobs = queue.lock();
        jobs.running.retain(|read| !Arc::ptr_eq(&read.steps, &steps));
    }
    // The queue still has the engine, so this drop does not close it under the lock.
    drop(engine);
    if jobs.threads == 1 {
        let engine = jobs.engine.take();
        MutexGuard::unlocked(&mut jobs, || drop(engine));
    }
    jobs.threads -= 1;
    drop(jobs);
    queue.ended.notify_waiters();
}
