//! The times at which a subtree counts its usage (R96). `pando_mds_core::usage` makes the steps.
//!
//! - A step follows the last one after a second, or at once if that one has left work.
//! - The totals of the child subtrees are read from the pool once a second.
//! - Before a freeze, these are read once more, and all changes are applied. So no record `c/` outlives a split or merge.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::api::{BatchId, Outcome};
use pando_mds_core::records::Key;
use pando_mds_core::usage::{Border, StepOutcome};
use pando_proto::osd::CommitRequest;
use pando_proto::{ClientId, Epoch, Error, Ino, Reason, ShardId};

use super::actor::Subtree;
use super::job::{Job, ReplyTo, Work};
use super::messages::{CheckCounted, Event};
use super::usage_reads::read_records;

/// The pause between two steps, and between two reads of the child subtrees.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause of a walk that has met a lock.
const LOCK_PAUSE: Duration = Duration::from_millis(10);
/// A walk that leaves the totals incomplete is repeated after this multiple of its time, within these bounds.
const REST_FACTOR: u32 = 10;
const MIN_REST_TIME: Duration = Duration::from_secs(2);
const MAX_REST_TIME: Duration = Duration::from_secs(60);

/// The state of the present step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The next step may begin at `Counting::next_step`.
    #[default]
    Idle,
    /// The job of a step is queued, or waits for records.
    Running,
    /// The batch of a step is not settled.
    Committing(BatchId),
    /// The last step has failed. Not even a freeze shortens the pause.
    Failed,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Counting {
    stage: Stage,
    next_step: Duration,
    next_read: Duration,
    /// The totals of the child subtrees are being read.
    is_reading: bool,
    /// The last of these reads has begun while the subtree drains, and has not failed.
    has_final_read: bool,
    /// The time at which the running walk began.
    walk_began: Option<Duration>,
    next_walk: Duration,
    /// The time at which the earliest running timer ends.
    timer: Option<Duration>,
}

impl Subtree {
    /// Takes from the map whether the subtree is counted.
    pub(super) fn update_counting(&mut self) {
        // The next owner may have an older map, and must not find records from a later one.
        let own = self.map.subtrees.get(&self.own.subtree).filter(|_| self.token() != Epoch(0));
        if own.is_some_and(|own| self.namespace.ledger_mut().set_since(own.counted_since)) {
            self.counting =
                Counting { stage: self.counting.stage, is_reading: self.counting.is_reading, ..Counting::default() };
            self.load.set_usage(None);
        }
    }

    /// Adds the record `c/` to the first commit of a batch.
    pub(super) fn add_usage_changes(&mut self, request: &mut CommitRequest) {
        let key = || Key::UsageChanges(ShardId(request.shard as u16), self.own.subtree, self.own.epoch, request.batch);
        let record = self.namespace.ledger_mut().seal(BatchId(request.batch), key);
        request.puts.extend(record);
    }

    /// Returns true if a subtree that drains has to go on counting before it is frozen.
    pub(super) fn must_count_before_freeze(&self) -> bool {
        let ledger = self.namespace.ledger();
        let lacks_read = self.has_counted_children() && (self.counting.is_reading || !self.counting.has_final_read);
        ledger.has_work() || lacks_read || matches!(self.counting.stage, Stage::Running | Stage::Committing(_))
    }

    fn has_counted_children(&self) -> bool {
        self.namespace.ledger().is_counting() && self.namespace.has_child_subtrees()
    }

    /// Begins the work that is due. Called at the end of each turn.
    pub(super) fn count_if_due(&mut self) {
        // The files of a subtree that drains are counted again by its next actor.
        if self.freezer.is_running() {
            self.namespace.note_unnamed_files();
        }
        let ledger = self.namespace.ledger();
        if !ledger.is_counting() && !ledger.has_work() || self.freezer.is_frozen() || self.stop_reason.is_some() {
            return;
        }
        let now = self.clock.boottime();
        let is_draining = !self.freezer.is_running();
        self.counting.has_final_read &= is_draining;
        if self.has_counted_children() && !self.counting.is_reading && !self.counting.has_final_read {
            if is_draining || now >= self.counting.next_read {
                self.read_borders(is_draining);
            } else {
                self.wake_counting_at(self.counting.next_read, now);
            }
        }
        if !matches!(self.counting.stage, Stage::Idle | Stage::Failed) {
            return;
        }
        self.begin_walk_if_due(now);
        let ledger = self.namespace.ledger();
        if !ledger.has_work() && (is_draining || !ledger.is_walking()) {
            return;
        }
        if now < self.counting.next_step && !(is_draining && self.counting.stage == Stage::Idle) {
            return self.wake_counting_at(self.counting.next_step, now);
        }
        self.counting.stage = Stage::Running;
        let job = self.new_job(Work::CountUsage, ClientId(0), 0, ReplyTo::Nobody);
        self.jobs.push_priority(job);
    }

    fn wake_counting_at(&mut self, time: Duration, now: Duration) {
        if self.counting.timer.is_none_or(|timer| time < timer) {
            self.counting.timer = Some(time);
            self.spawn_timer(time.saturating_sub(now), Event::CountingTimer(time));
        }
    }

    pub(super) fn counting_timer_ended(&mut self, time: Duration) {
        self.counting.timer.take_if(|timer| *timer == time);
    }

    fn begin_walk_if_due(&mut self, now: Duration) {
        let ledger = self.namespace.ledger();
        if ledger.is_walking() {
            return;
        }
        if let Some(began) = self.counting.walk_began.take() {
            self.counting.next_walk =
                now + (now.saturating_sub(began) * REST_FACTOR).clamp(MIN_REST_TIME, MAX_REST_TIME);
        }
        if ledger.totals().is_none_or(|totals| totals.uncounted == 0) {
            return;
        }
        if now < self.counting.next_walk {
            return self.wake_counting_at(self.counting.next_walk, now);
        }
        self.counting.walk_began = Some(now);
        if self.counting.stage == Stage::Idle {
            self.counting.next_step = now;
        }
        self.namespace.ledger_mut().begin_walk(self.own.root);
    }

    /// Runs a step. Returns the job if records are missing.
    pub(super) fn run_usage_step(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let now = self.clock.boottime();
        // I9: a step also follows deletes, so it may use the reserve. A walk would add a record for each directory.
        let may_walk = self.freezer.is_running() && !self.full_pgs.was_any_full(now);
        let commits = &mut self.commits;
        let outcome = self.namespace.count_usage(may_walk, |writes, reads| {
            let batch = commits.admit(writes, reads, None);
            commits.allow_reserve(batch);
            batch
        });
        match outcome {
            StepOutcome::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            StepOutcome::Failed(error) => self.fail(job, error),
            StepOutcome::Done { batch, has_more } => {
                self.release_job(&job);
                self.close_job(&job);
                let is_locked_out = may_walk && self.namespace.ledger().is_walking();
                self.counting.stage = batch.map_or(Stage::Idle, Stage::Committing);
                self.counting.next_step = match (has_more, is_locked_out) {
                    (true, _) => now,
                    (false, true) => now + LOCK_PAUSE,
                    (false, false) => now + INTERVAL,
                };
                self.load.set_usage(self.namespace.counted_usage());
                self.check_quota();
            }
        }
        None
    }

    pub(super) fn usage_step_failed(&mut self, error: &Error) {
        tracing::warn!(subtree = %self.own.subtree, %error, "the usage of directories cannot be counted at the moment");
        self.counting.stage = Stage::Failed;
        self.counting.next_step = self.clock.boottime() + INTERVAL;
    }

    /// Lets the next step follow, if this was the batch of the last one.
    pub(super) fn usage_batch_settled(&mut self, batch: BatchId) {
        if self.counting.stage == Stage::Committing(batch) {
            self.counting.stage = Stage::Idle;
            // R8: a fetch of a step that has failed may have read a record from before this batch.
            if !self.fetches.has_usage_records() {
                self.namespace.ledger_mut().trim();
            }
        }
    }

    fn read_borders(&mut self, is_final: bool) {
        self.counting.is_reading = true;
        self.counting.has_final_read = is_final;
        let children: Vec<_> = self.map.children(self.own.subtree).map(|(_, child)| child.clone()).collect();
        let records = Rc::clone(&self.backends.records);
        self.spawn(async move {
            let dirs = children.iter().map(|child| (child.root, child.counted_since));
            let Ok(found) = read_records(&*records, dirs).await else {
                tokio::time::sleep(INTERVAL).await;
                return Event::BordersRead(None);
            };
            let borders = children.into_iter().zip(found).filter_map(|(child, record)| {
                let border = Border {
                    dir: child.parent_dir?,
                    name: Bytes::from(child.name),
                    totals: record.totals(),
                    unnamed_bytes: record.unnamed_bytes,
                };
                Some((child.root, border))
            });
            Event::BordersRead(Some(borders.collect()))
        });
    }

    pub(super) fn borders_read(&mut self, borders: Option<BTreeMap<Ino, Border>>) {
        self.counting.is_reading = false;
        self.counting.has_final_read &= borders.is_some();
        self.counting.next_read = self.clock.boottime() + INTERVAL;
        if let Some(borders) = borders.filter(|_| self.namespace.ledger().is_counting()) {
            self.namespace.ledger_mut().set_borders(borders);
        }
    }

    /// Refuses the merge of a frozen subtree that may have void records which would count as valid in the parent.
    pub(super) fn check_counted(&mut self, CheckCounted(reply): CheckCounted) {
        let own = self.map.subtrees.get(&self.own.subtree);
        let since_of_parent = own.and_then(|own| self.map.subtrees.get(&own.parent?)).map(|it| it.counted_since);
        let may_merge = since_of_parent == own.map(|own| own.counted_since)
            || self.namespace.ledger().totals().is_none_or(|totals| totals.uncounted == 0)
            || self.namespace.cached_inode(self.own.root).is_some_and(|root| root.entries == 0);
        let refusal = || Error::new(Reason::InUse, "the usage of the subtree is being counted: try again afterwards");
        let _ = reply.send(may_merge.then_some(()).ok_or_else(refusal));
    }
}
