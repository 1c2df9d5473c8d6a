//! A turn of the actor: a slice of events and operations, then everything that they caused is sent (R27).

use std::time::Duration;

use pando_mds_core::api::{CacheUsage, Context, Outcome};
use pando_proto::mds::Operation;
use pando_proto::mds::operation::Op;
use pando_proto::{ClientId, Error, Ino};
use smallvec::SmallVec;

use super::Subtree;
use super::errors::overloaded;
use super::job::{Job, Prepared, ReplyTo, Work};
use super::jobs::WaitFor;
use super::messages::Event;
use super::scheduler::Allowance;
use crate::memory::Kind;
use crate::subtree::borders::freezer::FreezeEvent;
use crate::subtree::borders::transactions::TransactionEvent;
use crate::subtree::features::cut::CutEvent;
use crate::subtree::features::quotas::QuotaEvent;
use crate::subtree::files::orphans::OrphanEvent;
use crate::subtree::files::purges::PurgeEvent;
use crate::subtree::inline::relief::ReliefEvent;
use crate::subtree::inline::spills::SpillEvent;
use crate::subtree::leases::LeaseEvent;
use crate::trace::Stopwatch;

/// Operations in one turn.
const OPERATIONS_PER_TURN: usize = 128;
/// A turn that took this long ends early.
const MAX_TURN_TIME: Duration = Duration::from_micros(600);
/// Operations between two readings of the clock.
const CLOCK_CHECK_EVERY: usize = 8;
/// Steps of eviction at the end of a turn.
const EVICTION_STEPS: usize = 64;
/// Slices of eviction in a row that may free nothing.
const MAX_FUTILE_EVICTIONS: u32 = 16;
/// A turn ends when its replies have so many bytes.
const MAX_TURN_BYTES: usize = 2 << 20;
/// Rounds of fetching that an operation may need before it is refused.
const MAX_ROUNDS: u32 = 20_000;
/// After so many rounds, a missing directory is not one that another subtree moves at this moment.
const ROUNDS_BEFORE_LOSS: u32 = 16;

impl Subtree {
    /// Continues what the takeover found. Called once, when the actor has started.
    pub(in crate::subtree) fn resume(&mut self) {
        // The previous owner may have had an older map.
        self.forget_ended_sessions();
        self.remove_orphans_after_grace();
        self.drive_purges(PurgeEvent::Resume);
        self.drive_transactions(TransactionEvent::Resume);
        self.note_unfinished();
        self.rename_root_if_due();
        self.drive_relief(ReliefEvent::Resume);
    }

    /// Runs a slice of work; true if more can be done at once, apart from the backlog.
    pub(in crate::subtree) fn turn(&mut self, allowance: Allowance) -> bool {
        self.use_newest_map();
        self.now = self.deps.clock.wall_nanos();
        let began = self.deps.clock.boottime();
        self.namespace.set_awaited_sessions(self.reclaims.unknown().len());
        self.jobs.set_paused(!self.may_run());
        // R32: clients that have returned their leases send requests instead, which must not delay the remaining logs.
        self.jobs.set_favors_quiet(!self.freezer.has_freeze());
        let mut has_only_long_logs = true;
        let (mut left, mut operations) = (OPERATIONS_PER_TURN, 0);
        while left > 0 {
            has_only_long_logs &= !self.has_urgent_jobs();
            if let Some(event) = self.tasks.events.pop_front() {
                self.on_event(event);
                left = left.saturating_sub(4);
            } else if let Some(job) = self.next_job(allowance) {
                has_only_long_logs &= matches!(job.work, Work::RunLog);
                self.run(job);
                operations += 1;
                left -= 1;
            } else {
                break;
            }
            if self.can_end() || self.replies.ready_bytes() > MAX_TURN_BYTES {
                break;
            }
            if left.is_multiple_of(CLOCK_CHECK_EVERY)
                && self.deps.clock.boottime().saturating_sub(began) > MAX_TURN_TIME
            {
                break;
            }
        }
        // Each commit of a log costs an acknowledgement too, so the entries of a whole quantum share one.
        let holds_commits = has_only_long_logs && allowance.continues && self.has_backlog();
        let is_evicting = self.flush(holds_commits);
        // A freeze may just have stopped the backlog, and then the scheduler gives no further turn.
        let has_commits_left = holds_commits && !self.has_backlog();
        let ended = self.deps.clock.boottime();
        self.load.count_requests(self.replies.take_traces(), &self.view.map, ended);
        self.load.turn(began, ended, operations, &mut self.namespace, &self.reclaims);
        self.load.survey_if_due(ended, self.now, &mut self.namespace, &self.view.map);
        is_evicting || has_commits_left || !self.tasks.events.is_empty() || self.has_urgent_jobs()
    }

    fn next_job(&mut self, allowance: Allowance) -> Option<Job> {
        if !self.is_serving() {
            return None;
        }
        self.jobs.next(self.may_run(), allowance.runs_backlog)
    }

    fn has_urgent_jobs(&self) -> bool {
        self.is_serving() && self.jobs.has_urgent(self.may_run())
    }

    /// True if jobs of busy sessions could run. They wait for the rank's scheduler.
    pub(in crate::subtree) fn has_backlog(&self) -> bool {
        self.is_serving() && self.may_run() && self.jobs.has_backlog()
    }

    fn is_serving(&self) -> bool {
        self.stop_reason.is_none() && !self.view.is_superseded
    }

    /// True if operations may run. Transactions from before the takeover end first (R18).
    fn may_run(&self) -> bool {
        self.freezer.is_running() && !self.transactions.is_recovering()
    }

    /// Sends what the turn caused; true if there is more to evict. With `holds_commits`, the commits wait.
    fn flush(&mut self, holds_commits: bool) -> bool {
        if self.stop_reason.is_none() {
            self.finish_reclaims();
            while let Some(ino) = self.namespace.next_unsettled_file() {
                self.start_job(Work::SettleWrites(ino));
            }
            self.check_inherited_limits();
            self.count_if_due();
            self.start_fetches();
            if !holds_commits {
                let effects = self.commits.flush(&self.view.map, || self.deps.clock.boottime());
                self.apply_commit_effects(effects);
            }
            self.drive_transactions(TransactionEvent::TurnEnded);
        }
        self.send_replies();
        self.flush_leases();
        self.drive_cuts(CutEvent::TurnEnded);
        self.tasks.reap();
        if self.freezer.has_freeze() {
            // One turn can end both steps. The queued prepare requests are refused between them.
            self.drive_freezer(FreezeEvent::CheckRecalled);
            self.count_if_due();
            self.drive_freezer(FreezeEvent::CheckDrained);
        }
        self.jobs.set_paused(!self.may_run());
        self.share.report([
            self.jobs.open_jobs(),
            self.jobs.data_bytes(),
            self.commits.pending_bytes(),
            self.replies.bytes(),
            self.fetches.bytes(),
        ]);
        let is_evicting = self.evict();
        self.deps.memory.add_counters(self.namespace.take_counters());
        is_evicting
    }

    /// Evicts a slice of the cache (R27); true if another slice can free more at once. If everything that is left is
    /// pinned, eviction is tried again in a later turn.
    fn evict(&mut self) -> bool {
        let total = |used: &CacheUsage| used.meta_bytes + used.body_bytes;
        let before = self.namespace.usage();
        let allowed = self.deps.memory.report(self.own.subtree, before);
        if total(&before) <= allowed {
            return false;
        }
        self.namespace.set_budget(allowed);
        let has_more = self.namespace.evict(EVICTION_STEPS);
        let after = self.namespace.usage();
        self.deps.memory.report(self.own.subtree, after);
        if total(&after) < total(&before) {
            self.futile_evictions = 0;
            return has_more;
        }
        self.futile_evictions = (self.futile_evictions + 1) % MAX_FUTILE_EVICTIONS;
        has_more && self.futile_evictions != 0
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Fetched(results) => self.fetched(results),
            Event::Committed(sent, outcome) => {
                let effects = self.commits.committed(sent, outcome);
                self.apply_commit_effects(effects);
            }
            Event::HoldTimeOver => self.commits.hold_time_over(),
            Event::Fenced(shard, fence) => {
                let effect = self.commits.fence_raised(shard, fence);
                self.apply_commit_effects(effect);
            }
            Event::Inos(shard, range) => self.inos_arrived(shard, range),
            Event::Spilled(ino, end) => {
                if let Some(end) = self.cuts.hold_spill(ino, end, &self.namespace) {
                    self.drive_spills(SpillEvent::Written(ino, end));
                }
            }
            Event::Purged(ino) => self.drive_purges(PurgeEvent::Ended(ino)),
            Event::PurgeTimer => self.drive_purges(PurgeEvent::Timer),
            Event::Usage(usage) => self.usage_arrived(usage),
            Event::RoutesRaised(raised) => self.routes_raised(raised),
            Event::Merged(child, outcome) => self.merged(child, outcome),
            Event::Transaction(event) => self.drive_transactions(event),
            Event::Probed(job, ending, reads) => self.end_cross_subtree_op(job, *ending, reads),
            Event::RetryJob(job) => self.retry_job(job),
            Event::RetryOrphanRemovals => self.drive_orphans(OrphanEvent::PauseOver),
            Event::LeaseTimer => self.check_lease_timeouts(),
            Event::TurnOver(dir) => self.drive_leases(LeaseEvent::TurnOver(dir)),
            Event::AppendTimer(ino) => self.wake_inode(ino),
            Event::SessionFenced(client) => self.drive_leases(LeaseEvent::Fenced(client)),
            Event::Relief(event) => self.drive_relief(event),
            Event::LimitsChecked(succeeded) => self.limits_checked(succeeded),
            Event::Counting(event) => self.drive_counting(event),
            Event::QuotaReported => self.drive_quota_reports(QuotaEvent::Reported),
            Event::PoolRead(job, reply, reads) => self.pool_read_ended(job, *reply, reads),
            Event::CutOverdue(number) => self.drive_cuts(CutEvent::Overdue(number)),
            Event::Fill(dir, event) => self.drive_fills(dir, event),
            Event::Prepared(job, prepared) => self.job_prepared(job, prepared),
        }
    }

    /// The context in which a job's operation runs.
    pub(in crate::subtree) fn context(&self, job: &Job) -> Context {
        let awaited = self.reclaims.contains(job.client);
        let holders = job.locked_inode().into_iter().flat_map(|ino| self.namespace.lock_holders(ino));
        let ended_sessions = holders.filter(|holder| self.view.map.session_has_ended(*holder)).collect();
        let awaited_appends_for =
            job.awaits_appends_since.map(|since| self.deps.clock.boottime().saturating_sub(since));
        Context {
            now: self.now,
            cluster_time: self.view.cluster_time(self.now),
            client: job.client,
            routes: job.raised_routes.clone(),
            awaited,
            ended_sessions,
            awaited_appends_for: awaited_appends_for.unwrap_or_default(),
            choices: None,
            limits: job.permit.as_ref().map(|permit| permit.limits(matches!(job.prepared, Some(Prepared::Source(..))))),
            lock_limit: self.lock_limit(job),
            refuses_acls: matches!(job.work, Work::Operation(Operation { op: Some(Op::SetXattr(_) | Op::PutFile(_)) }))
                && !self.deps.maps.current().allows_acls(),
            keeping: self.view.keeping(self.now, &self.deps.full_pgs),
            source: match &job.prepared {
                Some(Prepared::Source(inode, _) | Prepared::Lent(inode, _)) => Some(inode.clone()),
                Some(Prepared::Fenced) | None => None,
            },
            map_epoch: self.view.map.epoch.0,
            suspects_loss: job.fetch_rounds > ROUNDS_BEFORE_LOSS && self.view.map.has_unchecked_loss(),
        }
    }

    /// The context of changes that no client asked for.
    pub(in crate::subtree) fn internal_context(&self) -> Context {
        let keeping = self.view.keeping(self.now, &self.deps.full_pgs);
        Context { now: self.now, cluster_time: self.view.cluster_time(self.now), keeping, ..Context::default() }
    }

    /// Creates a job. Every job must reach [`Subtree::close_job`], or be answered when the actor ends.
    pub(in crate::subtree) fn new_job(&mut self, work: Work, client: ClientId, request: u64, to: ReplyTo) -> Job {
        self.new_timed_job(work, client, request, to, Stopwatch::start(self.deps.clock.boottime()))
    }

    /// Queues a job that no client asked for.
    pub(in crate::subtree) fn start_job(&mut self, work: Work) {
        let job = self.new_job(work, ClientId(0), 0, ReplyTo::Nobody);
        self.requeue(job);
    }

    /// Creates the job of a request that has arrived earlier.
    pub(in crate::subtree) fn new_timed_job(
        &mut self,
        work: Work,
        client: ClientId,
        request: u64,
        to: ReplyTo,
        stopwatch: Stopwatch,
    ) -> Job {
        let bytes = match &work {
            Work::Operation(operation) => operation.data_bytes(),
            _ => 0,
        };
        Job {
            id: self.jobs.open(bytes),
            work,
            client,
            identity: None,
            permit: None,
            request,
            to,
            fetch_rounds: 0,
            is_tracked: false,
            maybe_duplicate: false,
            session_live_at: self.view.map.epoch,
            bytes,
            route_versions: [0, 0],
            wants_snapshot_route: false,
            second_subtree: pando_proto::SubtreeId(0),
            addressed_subtree: self.own.subtree.0,
            raised_routes: SmallVec::new(),
            awaits_appends_since: None,
            has_place_for_purge: false,
            prepared: None,
            stopwatch,
        }
    }

    /// Queues a job, or refuses it if there are too many.
    pub(in crate::subtree) fn enqueue(&mut self, job: Job) {
        let has_room = self.share.has_room(Kind::Jobs, self.jobs.open_jobs())
            && self.share.has_room(Kind::JobBytes, self.jobs.data_bytes());
        if !has_room {
            return self.fail(job, overloaded("too many operations wait for their turn"));
        }
        self.jobs.push(job);
    }

    /// Decides a job. Returns `None` if the job was answered or parked.
    fn decide(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let job = self.recheck_before_run(job)?;
        let mut job = self.wait_for_holders(job)?;
        job.permit = self.view.permit_of_job(&job);
        let job = self.read_source_first(job)?;
        if job.may_write_files() {
            self.update_placement();
        }
        let outcome = match &job.work {
            Work::Operation(operation) => {
                if matches!(operation.op, Some(Op::Statfs(_))) && !self.is_usage_fresh() {
                    self.wait_for_usage(job);
                    return None;
                }
                let checked = self.check_room(&job, operation.is_read());
                let checked = checked.and_then(|()| self.check_open_files(&job, operation));
                if let Err(error) = checked.and_then(|()| self.view.check_expired(operation)) {
                    self.fail(job, error);
                    return None;
                }
                let outcome = self.namespace.apply(operation, &self.context(&job));
                if let Some(permit) = &job.permit
                    && let Err(error) = permit.check(operation, &outcome, self.namespace.has_read())
                {
                    self.fail(job, error);
                    return None;
                }
                outcome
            }
            Work::RemoveOrphan(ino) => self.namespace.remove_orphan(*ino, &self.context(&job)),
            Work::SettleWrites(ino) => self.namespace.settle_writes(*ino, &self.context(&job)),
            Work::MoveBody(ino) => {
                self.namespace.move_body(*ino, &self.deps.room.survey().overfull, &self.context(&job))
            }
            Work::Repair(step) => self.namespace.repair(step, &self.context(&job)),
            &Work::ApplyDecision(id) => match self.run_decision(id) {
                Outcome::Done(done) => {
                    self.decision_applied(job, id, done);
                    return None;
                }
                other => other,
            },
            Work::RenameRoot => self.run_rename_root(),
            Work::ResolveDirectory(..) => return self.run_resolve_directory(job),
            Work::Prepare(_) => return self.run_prepare(job),
            Work::CheckInheritedLimits => return self.run_limit_check(job),
            Work::CountUsage => return self.run_usage_step(job),
            Work::Acquire(..) => return self.run_acquire(job),
            Work::RunLog => return self.run_log(job),
            Work::Fill(_) => return self.run_fill(job),
        };
        Some((job, outcome))
    }

    /// Checks that there is memory for the reply and the change of an operation (I8).
    fn check_room(&self, job: &Job, is_read: bool) -> Result<(), Error> {
        if job.to.is_congested() || !self.share.has_room(Kind::ReplyBytes, self.replies.bytes()) {
            return Err(overloaded("too many replies wait to be sent"));
        }
        if !is_read && !self.share.has_room(Kind::PendingBytes, self.commits.pending_bytes()) {
            return Err(overloaded("too many changes wait to be durable"));
        }
        Ok(())
    }

    /// Runs an operation until it has an outcome, or has to wait.
    fn run(&mut self, job: Job) {
        let Some((job, mut outcome)) = self.decide(job) else { return };
        if self.cuts.holds(&outcome, job.must_complete(), &self.namespace) {
            self.wait_without_routes(WaitFor::Cut, job);
            return;
        }
        let Some(mut job) = self.drive_replacements(job, &mut outcome) else { return };
        if let Some(dir) = self.recall_for_job(&job, &outcome) {
            self.wait_without_routes(WaitFor::Recall(dir), job);
            return;
        }
        if let Some(op) = job.work.op()
            && let Err(error) =
                self.namespace.check_quotas(&self.view.map, job.client, op, &outcome, self.spills.files())
        {
            return self.refuse_by_quota(job, &outcome, error);
        }
        if self.lacks_place_for_purge(&job, &outcome) {
            return self.wait_for_purges(job);
        }
        match outcome {
            Outcome::Done(done) => {
                if let Some(job) = self.prepare_change(job, &done) {
                    self.done(job, done);
                }
            }
            Outcome::Continue(task, reads) => self.continue_with(job, *task, reads),
            Outcome::Missing(fetches) => {
                job.fetch_rounds += 1;
                if job.fetch_rounds > MAX_ROUNDS {
                    return self.fail(job, overloaded("the operation needs more of the cache than there is"));
                }
                self.fetch(job, fetches);
            }
            Outcome::Wait(ino) => self.wait_for_inode(job, ino),
            Outcome::AwaitAppends(ino, remaining) => self.wait_for_appends(job, ino, remaining),
            Outcome::NeedInos(shard) => self.need_inos(job, shard),
            Outcome::NeedSpill(ino) => self.need_spill(job, ino),
            Outcome::TruncateFirst(ino, change) => self.truncate_first(job, ino, change),
            Outcome::Cross { crossings, reads } => self.redirect_client(job, crossings, reads),
            Outcome::NeedRoutes(subtrees) => self.need_routes(job, subtrees),
            Outcome::NeedMerge(child) => self.need_merge(job, child),
            Outcome::CrossSubtree(op, reads) => self.begin_cross_subtree_op(job, op, reads),
        }
    }

    /// Parks a job until an event, or refuses it if too many wait; true if it waits.
    pub(in crate::subtree) fn wait_for(&mut self, event: WaitFor, mut job: Job) -> bool {
        if self.jobs.is_full_of_events(&job) {
            self.fail(job, overloaded("too many operations wait"));
            return false;
        }
        self.track(&mut job);
        if let Some(holder) = self.leases.holder_behind(event, job.client) {
            job.stopwatch.lease_holder = holder;
        }
        self.jobs.park_for(event, job);
        true
    }

    /// Parks a job whose outcome is dropped, as [`Self::wait_for`] does. Others may have to change routes meanwhile, such
    /// as the log of a lease's holder.
    pub(in crate::subtree) fn wait_without_routes(&mut self, event: WaitFor, mut job: Job) -> bool {
        self.end_route_change(job.id);
        job.raised_routes.clear();
        self.wait_for(event, job)
    }

    /// Parks a job until operations on the data of a file are allowed again.
    pub(in crate::subtree) fn wait_for_inode(&mut self, job: Job, ino: Ino) {
        if self.wait_for(WaitFor::Inode(ino), job) {
            self.drive_purges(PurgeEvent::Awaited(ino));
        }
    }

    /// Parks a size report until an earlier append to the file is reported, or for a time (R60).
    fn wait_for_appends(&mut self, mut job: Job, ino: Ino, remaining: Duration) {
        job.awaits_appends_since.get_or_insert(self.deps.clock.boottime());
        // The report that has waited longest runs first, and so sets the timer for all.
        let has_timer = self.jobs.is_awaited(WaitFor::Inode(ino));
        if self.wait_for(WaitFor::Inode(ino), job) && !has_timer {
            self.tasks.spawn_timer(remaining, Event::AppendTimer(ino));
        }
    }

    /// Resumes the operations that wait for an inode.
    pub(in crate::subtree) fn wake_inode(&mut self, ino: Ino) {
        self.resume_jobs(WaitFor::Inode(ino), Ok(()));
    }

    /// Runs the jobs again that wait for an event, or fails them with its error.
    pub(in crate::subtree) fn resume_jobs(&mut self, event: WaitFor, end: Result<(), Error>) {
        for job in self.jobs.resume_all(event) {
            match &end {
                Ok(()) => self.requeue(job),
                Err(error) => self.fail(job, error.clone()),
            }
        }
    }

    /// Queues a job again that has waited. Some jobs run also while the subtree is frozen.
    pub(in crate::subtree) fn requeue(&mut self, job: Job) {
        match job.work {
            Work::ResolveDirectory(..) | Work::ApplyDecision(_) | Work::RenameRoot | Work::CountUsage => {
                self.jobs.push_priority(job)
            }
            Work::Prepare(ref prepare) if prepare.is_own() => self.jobs.push_priority(job),
            // Two frozen subtrees must not wait for each other.
            Work::Prepare(_) if !self.freezer.is_running() => self.reply_busy(job),
            _ => self.jobs.push(job),
        }
    }
}
