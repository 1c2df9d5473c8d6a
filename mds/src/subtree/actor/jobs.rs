//! Operations that have no outcome yet: those that can run, and those that wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use pando_proto::{ClientId, Ino, ShardId, SubtreeId};
use pando_rpc::Clock;

use super::job::{Job, ReplyTo};
use super::run_queue::RunQueue;
use crate::trace::Cause;

/// Operations that may wait for events, and operations that may wait for records or timers (I8). The limit also bounds
/// the records that they pin in the cache.
const MAX_WAITING: usize = 8 * 1024;

/// An event that resumes all operations that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::subtree) enum WaitFor {
    /// The data of a file is no longer being truncated, purged or moved.
    Inode(Ino),
    /// The queue of purges has a place (R86).
    Purges,
    /// The mons have allocated inode numbers in a shard (R20).
    InodeNumbers(ShardId),
    /// The inline body of a file was moved to objects (R24).
    Spill(Ino),
    /// The mons have reported the space of the cluster.
    Usage,
    /// The change of routes that is under way has ended, so that the client can get a redirect (R16).
    Redirect,
    /// The change of routes that is under way has ended, so that the next one can begin (R16).
    RouteChange,
    /// A child subtree was merged into this one (R21).
    Merge(SubtreeId),
    /// The recalls of the leases on a directory have ended (R29).
    Recall(Ino),
    /// The exclusive leases from before the takeover are known, or have ended (R36).
    LeaseHolders,
    /// The cut of a snapshot has ended (R105).
    Cut,
    /// A cloned directory has got a slice of its entries (R106).
    Fill(Ino),
}

impl WaitFor {
    fn cause(self) -> Cause {
        match self {
            Self::Recall(_) | Self::LeaseHolders => Cause::Recall,
            Self::Merge(_) => Cause::Move,
            Self::Fill(_) => Cause::Fetch,
            Self::Inode(_)
            | Self::Purges
            | Self::Cut
            | Self::InodeNumbers(_)
            | Self::Spill(_)
            | Self::Usage
            | Self::Redirect
            | Self::RouteChange => Cause::Other,
        }
    }
}

/// All operations of a subtree that have no outcome yet.
pub(in crate::subtree) struct Jobs {
    /// The clock for the stopwatches of the jobs.
    clock: Arc<dyn Clock>,
    /// The jobs that could run wait for a change of ownership.
    is_paused: bool,
    last_id: u64,
    /// Number of jobs without an outcome, including the one that runs.
    open: usize,
    /// Bytes of data that these jobs carry.
    data_bytes: usize,
    /// Jobs that run before all others, also while the subtree is frozen.
    priority: VecDeque<Job>,
    runnable: RunQueue<Job>,
    /// Waiting jobs that a fetch, a timer or a transaction resumes by their number.
    by_id: BTreeMap<u64, Job>,
    by_event: BTreeMap<WaitFor, Vec<Job>>,
    /// Number of jobs in `by_event`.
    waiting_for_events: usize,
}

impl Jobs {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            is_paused: false,
            last_id: 0,
            open: 0,
            data_bytes: 0,
            priority: VecDeque::new(),
            runnable: RunQueue::default(),
            by_id: BTreeMap::new(),
            by_event: BTreeMap::new(),
            waiting_for_events: 0,
        }
    }

    /// Notes whether the jobs that could run wait for a change of ownership. Only their stopwatches depend on that.
    pub fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            let cause = self.cause_in_queue();
            let now = self.clock.boottime();
            for job in self.runnable.iter_mut() {
                job.stopwatch.switch(cause, now);
            }
        }
    }

    fn cause_in_queue(&self) -> Cause {
        if self.is_paused { Cause::Move } else { Cause::Queue }
    }

    /// Counts a new job that carries so many bytes of data, and returns its number.
    pub fn open(&mut self, data_bytes: usize) -> u64 {
        self.open += 1;
        self.data_bytes += data_bytes;
        self.last_id += 1;
        self.last_id
    }

    /// Ends the count of a job that carried so many bytes of data.
    pub fn close(&mut self, data_bytes: usize) {
        self.open -= 1;
        self.data_bytes -= data_bytes;
    }

    /// Number of jobs without an outcome.
    pub fn open_jobs(&self) -> usize {
        self.open
    }

    /// Bytes of data that jobs without an outcome carry.
    pub fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// Queues a job that can run.
    pub fn push(&mut self, mut job: Job) {
        if self.is_paused {
            job.stopwatch.switch(Cause::Move, self.clock.boottime());
        }
        // The rank's own work often queues its next step at once, and no client waits for it.
        if job.client == ClientId(0) && matches!(job.to, ReplyTo::Nobody) {
            self.runnable.push_busy(job.client, job);
        } else {
            self.runnable.push(job.client, job);
        }
    }

    /// Queues the job for the next entry of a log, in which so many entries wait.
    pub fn push_log_entry(&mut self, mut job: Job, entries: usize) {
        if self.is_paused {
            job.stopwatch.switch(Cause::Move, self.clock.boottime());
        }
        self.runnable.push_log_entry(job.client, job, entries);
    }

    /// Sets whether the quiet sessions that arrive from now on go before the backlog.
    pub fn set_favors_quiet(&mut self, favors_quiet: bool) {
        self.runnable.favors_quiet = favors_quiet;
    }

    /// Queues a job before all others but the priority jobs.
    pub fn push_front(&mut self, job: Job) {
        self.runnable.push_front(job);
    }

    /// Queues a job that runs before all others, also while the subtree is frozen.
    pub fn push_priority(&mut self, job: Job) {
        self.priority.push_back(job);
    }

    /// Returns the next job to run; only priority jobs unless `all` is set. The backlog also needs `with_backlog`.
    pub fn next(&mut self, all: bool, with_backlog: bool) -> Option<Job> {
        self.priority.pop_front().or_else(|| if all { self.runnable.pop(with_backlog) } else { None })
    }

    /// True if [`Self::next`] returns a job without the backlog.
    pub fn has_urgent(&self, all: bool) -> bool {
        !self.priority.is_empty() || (all && self.runnable.has_urgent())
    }

    /// True if jobs of busy sessions wait.
    pub fn has_backlog(&self) -> bool {
        self.runnable.has_backlog()
    }

    /// Removes jobs from the queue of those that can run.
    pub fn remove_runnable(&mut self, is_removed: impl Fn(&Job) -> bool) -> Vec<Job> {
        let (removed, kept): (Vec<Job>, Vec<Job>) = self.runnable.take_all().into_iter().partition(is_removed);
        for job in kept {
            self.push(job);
        }
        removed
    }

    /// True if a job has to be refused instead of waiting for records.
    pub fn is_full(&self, job: &Job) -> bool {
        self.by_id.len() >= MAX_WAITING && !job.must_complete()
    }

    /// True if a job has to be refused instead of waiting for an event.
    pub fn is_full_of_events(&self, job: &Job) -> bool {
        self.waiting_for_events >= MAX_WAITING && !job.must_complete()
    }

    /// Keeps a job until [`Self::resume`] is called with its number.
    pub fn park(&mut self, mut job: Job, cause: Cause) {
        job.stopwatch.switch(cause, self.clock.boottime());
        self.by_id.insert(job.id, job);
    }

    /// A job that was parked by its number.
    pub fn parked(&self, id: u64) -> Option<&Job> {
        self.by_id.get(&id)
    }

    /// Takes a job that was parked by its number.
    pub fn resume(&mut self, id: u64) -> Option<Job> {
        let mut job = self.by_id.remove(&id)?;
        job.stopwatch.switch(self.cause_in_queue(), self.clock.boottime());
        Some(job)
    }

    /// Keeps a job until an event.
    pub fn park_for(&mut self, event: WaitFor, mut job: Job) {
        job.stopwatch.switch(event.cause(), self.clock.boottime());
        self.waiting_for_events += 1;
        self.by_event.entry(event).or_default().push(job);
    }

    /// Returns the events for which jobs wait, each with these jobs.
    pub fn waiting_mut(&mut self) -> impl Iterator<Item = (WaitFor, &mut [Job])> {
        self.by_event.iter_mut().map(|(event, jobs)| (*event, &mut jobs[..]))
    }

    /// True if jobs wait for an event.
    pub fn is_awaited(&self, event: WaitFor) -> bool {
        self.by_event.contains_key(&event)
    }

    /// Takes all jobs that wait for an event, in the order of their arrival.
    pub fn resume_all(&mut self, event: WaitFor) -> Vec<Job> {
        self.resume_first(event, usize::MAX)
    }

    /// Takes at most so many of the jobs that wait for an event, in the order of their arrival.
    pub fn resume_first(&mut self, event: WaitFor, count: usize) -> Vec<Job> {
        let mut jobs = match self.by_event.get_mut(&event) {
            Some(waiting) if waiting.len() > count => waiting.drain(..count).collect(),
            _ => self.by_event.remove(&event).unwrap_or_default(),
        };
        for job in &mut jobs {
            job.stopwatch.switch(self.cause_in_queue(), self.clock.boottime());
        }
        self.waiting_for_events -= jobs.len();
        jobs
    }

    /// Takes all jobs that are queued or wait.
    pub fn take_all(&mut self) -> Vec<Job> {
        let mut jobs = self.runnable.take_all();
        jobs.extend(self.priority.drain(..));
        jobs.extend(std::mem::take(&mut self.by_id).into_values());
        jobs.extend(std::mem::take(&mut self.by_event).into_values().flatten());
        self.waiting_for_events = 0;
        jobs
    }
}
