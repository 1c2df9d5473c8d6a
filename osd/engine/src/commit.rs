//! Group commit: all transactions that arrive during one sync share the next one.
//!
//! Neither engine combines syncs itself, so this module does it for all. Transactions wait in the order of their
//! submission. One commit at a time takes all that wait, and each submitter gets the outcome when the commit is
//! durable. Outcomes cross threads once per commit, not once per transaction.
//!
//! A frame from the network brings transactions for many PGs, whose tasks run one after the other. So the commit thread
//! is not woken by the first transaction, but by a task that runs after those of the PGs. If that finds only one
//! transaction, it may commit that itself (`in_place.rs`).
//!
//! Other threads compress and write large data (`preparers.rs`). Meanwhile, the transactions of other PGs may overtake them.
//!
//! While the disk is full, transactions wait, and are repeated until there is space (`full_disk.rs`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use pando_proto::PgId;
use parking_lot::{Condvar, Mutex, MutexGuard};
use prometheus::Histogram;
use smart_default::SmartDefault;
use tokio::sync::{Notify, mpsc, oneshot};

use self::full_disk::FullDisk;
use self::in_place::LoneCommits;
use self::preparers::{Preparation, Preparers};
use super::read_pool::ReadCounter;
use super::{Engine, EngineError, SAVED_MAP_PG, Transaction};
use crate::Result;

mod full_disk;
mod in_place;
mod preparers;
mod run;

/// Reason why a transaction is not durable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// The commit of the transaction failed. The next start of the engine shows whether it is on disk.
    #[error("the commit failed: {0}")]
    Failed(EngineError),
    /// An earlier commit failed: nothing more is written until the engine is opened again.
    #[error("refused, because an earlier commit failed: {0}")]
    Poisoned(EngineError),
    /// The transaction is invalid. Nothing was done, and other transactions are not affected.
    #[error(transparent)]
    Invalid(EngineError),
    /// This transaction, or an earlier one of its PG, builds on a damaged block. Nothing was done. All transactions of
    /// the PG are refused until [`GroupCommit::heal`], so that no later change is applied without the lost one. Other
    /// PGs are not affected.
    #[error("refused, because this copy of the pg is damaged: {0}")]
    Damaged(EngineError),
    /// Too many transactions wait. Nothing was done. From now on all transactions of the PG are refused, so that no
    /// later change is applied without this one. [`GroupCommit::ready`] waits until the queue has space.
    #[error("too many transactions wait for the disk")]
    Busy,
    /// The group commit was closed; nothing was done.
    #[error("the osd is stopping")]
    Closed,
}

/// Limits of the queue.
#[derive(Clone, Copy, Debug, SmartDefault)]
pub struct Limits {
    /// Transactions of one commit.
    #[default(4096)]
    pub batch_transactions: usize,
    /// Bytes of one commit. A single larger transaction has its own commit.
    #[default(32 << 20)]
    pub batch_bytes: usize,
    /// Waiting transactions from which on [`GroupCommit::ready`] waits.
    #[default(8192)]
    pub queue_transactions: usize,
    /// Waiting bytes from which on [`GroupCommit::ready`] waits.
    #[default(64 << 20)]
    pub queue_bytes: usize,
}

/// `submit` refuses transactions only at this multiple of the queue's limits, so that all callers that have passed
/// `ready` together can submit.
const OVERCOMMIT_FACTOR: usize = 4;

/// Statistics of the commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of commits, which is the number of syncs.
    pub commits: u64,
    /// Number of committed transactions.
    pub transactions: u64,
    /// Bytes of their keys and data.
    pub bytes: u64,
    /// Largest number of transactions in one commit.
    pub max_batch: u64,
}

#[derive(Debug, Default)]
struct Counters {
    commits: AtomicU64,
    transactions: AtomicU64,
    bytes: AtomicU64,
    max_batch: AtomicU64,
    /// The receiver of the duration of each commit.
    times: OnceLock<Histogram>,
}

type Outcome = Result<(), CommitError>;

/// A transaction that waits for its commit.
struct Waiting {
    transaction: Transaction,
    bytes: usize,
    done: oneshot::Sender<Outcome>,
    /// `None` if the commit does all the work.
    preparation: Option<Arc<Preparation>>,
}

impl Waiting {
    fn is_ready(&self) -> bool {
        self.preparation.as_ref().is_none_or(|preparation| preparation.result.get().is_some())
    }
}

/// State of the queue.
#[derive(Default)]
struct Queue {
    /// The waiting transactions, oldest first.
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// The error of a failed commit. Nothing is written any more.
    poisoned: Option<EngineError>,
    /// PGs with a refused transaction, because it builds on a damaged block.
    damaged: BTreeMap<PgId, EngineError>,
    /// PGs with a transaction that was refused because the queue was full. Later ones are refused too.
    overflowed: BTreeSet<PgId>,
    /// No more transactions are accepted.
    closed: bool,
    /// `Some` while transactions wait for space.
    full_disk: Option<FullDisk>,
    /// The beginning of the commit that runs, on the commit thread or in place.
    committing_since: Option<Instant>,
    /// The bytes of the batch that has left the queue, until they count as committed.
    committing_bytes: usize,
    /// The last commits, if they had one transaction each.
    lone_commits: LoneCommits,
    /// The last commit is done, and the engine was released.
    ended: bool,
}

impl Queue {
    fn is_full(&self) -> bool {
        self.full_disk.is_some()
    }

    fn needs_pause(&self) -> bool {
        self.full_disk.as_ref().is_some_and(|disk| disk.needs_pause)
    }
}

#[derive(Default)]
struct GroupState {
    queue: Mutex<Queue>,
    limits: Limits,
    counters: Counters,
    reads: ReadCounter,
    /// Wakes the commit thread.
    work: Condvar,
    /// Wakes the task that starts commits.
    submitted: Notify,
    /// Wakes callers that wait for space in the queue, or for its end.
    room: Notify,
}

impl GroupState {
    fn new(limits: Limits, reads: ReadCounter) -> Arc<Self> {
        Arc::new(Self { limits, reads, ..Self::default() })
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        // Nothing that can panic runs under the lock.
        self.queue.lock()
    }
}

/// Commits transactions to an engine, many at a time. Clones share one queue. When the last clone is dropped, waiting
/// transactions are still committed.
#[derive(Clone)]
pub struct GroupCommit {
    handle: Arc<Handle>,
}

struct Handle {
    group: Arc<GroupState>,
    /// `None` if the engine prepares nothing, and in a simulation.
    preparers: Option<Preparers>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.close();
    }
}

impl Handle {
    fn close(&self) {
        self.group.lock().closed = true;
        // The runtime may have ended, so the thread is woken directly.
        self.group.work.notify_one();
        self.group.submitted.notify_one();
    }
}

impl GroupCommit {
    /// Starts a thread for the commits. The caller needs a tokio runtime, which wakes the thread and delivers the
    /// outcomes. While `reads` counts no new reads, the runtime may commit lone transactions itself.
    ///
    /// # Errors
    /// [`EngineError::Io`] if the thread cannot be started.
    pub fn threaded(engine: Arc<dyn Engine>, limits: Limits, reads: ReadCounter) -> Result<Self> {
        let group = GroupState::new(limits, reads);
        let (outcomes, to_hand_out) = mpsc::unbounded_channel();
        pando_rpc::spawn(run::deliver_outcomes(to_hand_out));
        pando_rpc::spawn(run::start_commits(Arc::clone(&group), Arc::downgrade(&engine)));
        let thread = Arc::clone(&group);
        let preparers = engine.compression().map(|switch| Preparers::new(switch, Arc::downgrade(&engine)));
        std::thread::Builder::new()
            .name("pando-commit".to_owned())
            .spawn(move || run::thread(&thread, engine, &outcomes))
            .map_err(|e| EngineError::Io(format!("cannot start the commit thread: {e}")))?;
        Ok(Self { handle: Arc::new(Handle { group, preparers }) })
    }

    /// Starts a task for the commits on the current runtime. Each commit follows a sleep of `sync_latency` on tokio's
    /// clock. For simulation: a crash during the sleep loses the batch, as a crash during a sync may.
    pub fn inline(engine: Arc<dyn Engine>, sync_latency: Duration) -> Self {
        let group = GroupState::new(Limits::default(), ReadCounter::default());
        pando_rpc::spawn(run::task(Arc::clone(&group), engine, sync_latency));
        Self { handle: Arc::new(Handle { group, preparers: None }) }
    }

    /// Queues a transaction, at the time of the call. The future resolves when the transaction is durable. The
    /// transaction is committed even if the future is dropped.
    pub fn submit(&self, transaction: Transaction) -> Submitted {
        let (done, outcome) = oneshot::channel();
        match transaction.check() {
            Err(error) => drop(done.send(Err(CommitError::Invalid(error)))),
            Ok(()) => self.enqueue(transaction, done),
        }
        Submitted(outcome)
    }

    fn enqueue(&self, transaction: Transaction, done: oneshot::Sender<Outcome>) {
        let group = &self.handle.group;
        let bytes = transaction.bytes();
        let mut queue = group.lock();
        if let Err(refused) = admit(&mut queue, &group.limits, transaction.pg) {
            drop(queue);
            drop(done.send(Err(refused)));
            return;
        }
        // A commit will take the first transaction, and this one with it, unless the first one is not ready.
        let needs_wakeup = queue.waiting.front().is_none_or(|first| !first.is_ready());
        // The lock keeps the signal of the preparation from coming before the transaction is in the queue.
        let preparation = self.handle.preparers.as_ref().and_then(|preparers| preparers.begin(group, &transaction));
        let needs_wakeup = needs_wakeup && preparation.is_none();
        queue.bytes += bytes;
        queue.waiting.push_back(Waiting { transaction, bytes, done, preparation });
        drop(queue);
        if needs_wakeup {
            group.submitted.notify_one();
        }
    }

    /// Waits until the queue is below its limits. Callers do this before `submit`.
    ///
    /// # Errors
    /// [`CommitError::Poisoned`] and [`CommitError::Closed`]: the queue will accept nothing any more.
    pub async fn ready(&self) -> Result<(), CommitError> {
        let group = &self.handle.group;
        loop {
            // The future exists before the check, so that no wakeup is missed.
            let room = group.room.notified();
            {
                let queue = group.lock();
                refuse(&queue)?;
                let limits = &group.limits;
                // A caller that waited for a full disk could not serve reads either.
                if queue.is_full() || !is_over(&queue, limits) {
                    return Ok(());
                }
            }
            room.await;
        }
    }

    /// Refuses further transactions, commits the waiting ones, and waits until the engine was released.
    pub async fn close(&self) {
        self.handle.close();
        loop {
            let ended = self.handle.group.room.notified();
            if self.handle.group.lock().ended {
                return;
            }
            ended.await;
        }
    }

    /// Accepts transactions of a damaged PG again. The caller has given up the refused ones, and repairs the PG.
    pub fn heal(&self, pg: PgId) {
        self.handle.group.lock().damaged.remove(&pg);
    }

    /// Returns the error after which nothing is written any more, if any.
    pub fn poisoned(&self) -> Option<EngineError> {
        self.handle.group.lock().poisoned.clone()
    }

    /// Returns whether [`ready`](Self::ready) would wait.
    pub fn is_over_limit(&self) -> bool {
        let queue = self.handle.group.lock();
        let limits = &self.handle.group.limits;
        !queue.is_full() && is_over(&queue, limits)
    }

    /// Returns whether transactions wait because the disk is full.
    pub fn is_full(&self) -> bool {
        self.handle.group.lock().is_full()
    }

    /// Returns the age of the oldest commit or large write that runs. Zero if none runs.
    pub fn committing_for(&self) -> Duration {
        let queue = self.handle.group.lock();
        let writes = queue.waiting.iter().flat_map(|waiting| &waiting.preparation).map(|preparation| preparation.age());
        writes.chain(queue.committing_since.map(|since| since.elapsed())).max().unwrap_or_default()
    }

    /// Returns the bytes of all transactions that were committed, are being committed, or wait.
    pub fn accepted_bytes(&self) -> u64 {
        let group = &self.handle.group;
        let queue = group.lock();
        group.counters.bytes.load(Ordering::Relaxed) + (queue.committing_bytes + queue.bytes) as u64
    }

    /// Returns the numbers of transactions and bytes that wait for the next commit.
    pub fn waiting(&self) -> (usize, usize) {
        let queue = self.handle.group.lock();
        (queue.waiting.len(), queue.bytes)
    }

    /// Adds the duration of each later commit to a histogram. Simulated commits are not measured.
    pub fn measure_in(&self, times: &Histogram) {
        self.handle.group.counters.times.get_or_init(|| times.clone());
    }

    /// Returns the statistics of the commits.
    pub fn stats(&self) -> Stats {
        self.stats_reader().read()
    }

    /// Returns a reader of the statistics, which does not keep the group commit open.
    pub fn stats_reader(&self) -> StatsReader {
        StatsReader(Arc::clone(&self.handle.group))
    }
}

/// Reader of the statistics of a [`GroupCommit`], also after its end.
#[derive(Clone)]
pub struct StatsReader(Arc<GroupState>);

impl StatsReader {
    /// Returns the statistics of the commits.
    pub fn read(&self) -> Stats {
        let counters = &self.0.counters;
        Stats {
            commits: counters.commits.load(Ordering::Relaxed),
            transactions: counters.transactions.load(Ordering::Relaxed),
            bytes: counters.bytes.load(Ordering::Relaxed),
            max_batch: counters.max_batch.load(Ordering::Relaxed),
        }
    }
}

fn is_over(queue: &Queue, limits: &Limits) -> bool {
    queue.waiting.len() >= limits.queue_transactions || queue.bytes >= limits.queue_bytes
}

fn refuse(queue: &Queue) -> Result<(), CommitError> {
    if let Some(error) = &queue.poisoned {
        return Err(CommitError::Poisoned(error.clone()));
    }
    if queue.closed { Err(CommitError::Closed) } else { Ok(()) }
}

fn admit(queue: &mut Queue, limits: &Limits, pg: PgId) -> Result<(), CommitError> {
    refuse(queue)?;
    if let Some(error) = queue.damaged.get(&pg) {
        return Err(CommitError::Damaged(error.clone()));
    }
    // On a full disk, the primaries limit the queue, because they accept few writes.
    let full = queue.waiting.len() >= limits.queue_transactions.saturating_mul(OVERCOMMIT_FACTOR)
        || queue.bytes >= limits.queue_bytes.saturating_mul(OVERCOMMIT_FACTOR);
    // Later commits of all placement groups rely on a saved map (R57).
    if full && !queue.is_full() && pg != SAVED_MAP_PG {
        queue.overflowed.insert(pg);
    }
    if queue.overflowed.contains(&pg) { Err(CommitError::Busy) } else { Ok(()) }
}

/// Outcome of a submitted transaction: resolves when the transaction is durable or has failed.
#[derive(Debug)]
#[must_use = "the outcome tells whether it is durable"]
pub struct Submitted(oneshot::Receiver<Outcome>);

impl Future for Submitted {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        Pin::new(&mut self.0).poll(cx).map(|received| {
            // The sender is gone without an outcome, because its runtime has ended.
            let lost =
                || CommitError::Failed(EngineError::Io("its outcome is not known, because its runtime stopped".into()));
            received.unwrap_or_else(|_| Err(lost()))
        })
    }
}
