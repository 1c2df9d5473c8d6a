//! Events and effects of the leases, and jobs that meet leases (R28, R29, R36).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature};
use pando_mds_core::api::{Change, Outcome, Reads};
use pando_mds_core::leases::Offer;
use pando_mds_core::snapshots::is_linked;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{
    Acquire, DirectoryLease, Grant, LeasedInode, LockKind, LogEntry, OpenFlag, Operation, ReclaimRequest,
};
use pando_proto::{ClientId, Error, Ino, Reason};

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, ReplyTo, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::{AttachHolder, Event, HolderRequest};
use crate::subtree::leases::{Conditions, GrantDecision, LeaseEffect, LeaseEvent, Leases, fence_session};
use crate::subtree::store::commits::OnDurable;
use crate::trace::Trace;

/// Time after which the rank's own work asks again for a lease whose holder waits for space.
const DECLINED_RECALL_PAUSE: Duration = Duration::from_millis(400);

/// Returns the error for a directory that a session keeps, because its changes there wait for space.
fn kept_until_space(map: &ClusterMap, holder: ClientId) -> Error {
    let name = map.sessions.get(&holder).map_or("", |session| &session.description);
    let cause = format!(
        "the cluster is full, and session {} ({name}) has changes in this directory that wait for space",
        holder.0
    );
    Error::new(
        Reason::NoSpace,
        format!("{cause}: delete files through that mount or in other directories, or add an OSD"),
    )
}

fn is_unlock(job: &Job) -> bool {
    let Some(Op::Lock(request)) = job.work.op() else { return false };
    !request.is_test && request.lock.is_some_and(|lock| lock.kind() == LockKind::Unspecified)
}

impl Subtree {
    fn lease_conditions(&self) -> Conditions {
        let now = self.deps.clock.boottime();
        Conditions {
            now,
            map: Arc::clone(&self.view.map),
            is_freezing: self.freezer.has_freeze(),
            is_pool_full: self.deps.full_pgs.was_any_full(now),
            bars_exclusive: self.namespace.is_over_quota(&self.view.map) || self.cuts.bars_exclusive(),
            rank_lease_left: self.deps.lease.remaining(),
            is_owner: self.view.is_still_ours(),
            token: self.view.token(),
            has_transaction: self.transactions.is_busy(),
            budget_bytes: self.deps.memory.budget(),
        }
    }

    /// Passes an event to the leases, and carries out its effects.
    pub(in crate::subtree) fn drive_leases(&mut self, event: LeaseEvent) {
        let conditions = self.lease_conditions();
        for effect in self.leases.handle(event, &conditions) {
            self.apply_lease_effect(effect);
        }
    }

    fn apply_lease_effect(&mut self, effect: LeaseEffect) {
        match effect {
            LeaseEffect::Acquire { client, stream, request, is_congested } => {
                let job = self.new_job(Work::Acquire(stream, request), client, 0, ReplyTo::Nobody);
                if is_congested { self.deny_lease(job) } else { self.enqueue(job) }
            }
            // These jobs run before all later ones.
            LeaseEffect::ResumeDirectory(dir) => {
                for job in self.jobs.resume_all(WaitFor::Recall(dir)).into_iter().rev() {
                    if job.must_complete() { self.requeue(job) } else { self.jobs.push_front(job) }
                }
            }
            LeaseEffect::FailRequests(holder, dir) => self.fail_requests_for(holder, dir),
            LeaseEffect::ResumeAfterTakeover => self.resume_jobs(WaitFor::LeaseHolders, Ok(())),
            LeaseEffect::BeginJournal(client, dir, recall) => {
                self.namespace.journals().begin(client, dir, recall, self.deps.clock.boottime());
            }
            LeaseEffect::RunLog(client) => self.start_log_job(client),
            LeaseEffect::CloseLog(client, deletes) => drop(self.admit_for_log(client, &deletes, &[])),
            LeaseEffect::AwaitLog(client, stream) => {
                match self.leases.last_batch(client).filter(|batch| !self.commits.are_durable(&[*batch])) {
                    Some(batch) => self.commits.when_durable(batch, OnDurable::LogClosed(client, stream)),
                    None => self.drive_leases(LeaseEvent::LogClosed(client, stream)),
                }
            }
            LeaseEffect::Fence(client) => {
                let fencing =
                    fence_session(Rc::clone(&self.deps.backends.mons), self.deps.maps.clone(), self.own, client);
                self.tasks.spawn(async move {
                    fencing.await;
                    Event::SessionFenced(client)
                });
            }
            LeaseEffect::KeepRemovedFiles => self.namespace.await_silent_holder(),
            LeaseEffect::ReleaseRemovedFiles => self.remove_orphans_after_grace(),
        }
    }

    /// Fails the requests that need a directory whose holder has changes there that wait for space (R61).
    fn fail_requests_for(&mut self, holder: ClientId, dir: Ino) {
        let mut has_waiting = false;
        for job in self.jobs.resume_all(WaitFor::Recall(dir)).into_iter().rev() {
            match job.work {
                Work::Acquire(..) if job.client == holder => self.jobs.push_front(job),
                // The client sends an ordinary request instead, which gets the error.
                Work::Acquire(..) => self.deny_lease(job),
                Work::Operation(_) if job.client == holder => self.fail(job, Error::no_space_for_data()),
                Work::Operation(_) | Work::Repair(_) if !is_unlock(&job) => {
                    self.fail(job, kept_until_space(&self.view.map, holder))
                }
                _ => {
                    has_waiting = true;
                    self.wait_for(WaitFor::Recall(dir), job);
                }
            }
        }
        // Nobody would repeat an unlock, or the work of the rank itself. These jobs wait, and ask again after a pause.
        if has_waiting {
            self.tasks.spawn_timer(DECLINED_RECALL_PAUSE, Event::TurnOver(dir));
        }
    }

    /// Begins a lease stream, if it is meant for this actor.
    pub(in crate::subtree) fn attach_holder(&mut self, message: AttachHolder) {
        let attach = &message.attach;
        let is_meant = (attach.subtree, attach.subtree_epoch) == (self.own.subtree.0, self.own.epoch.0);
        if is_meant && self.stop_reason.is_none() && self.check_session(message.client).is_ok() {
            // R36: only after a takeover can the rank have missed that a file was separated. Otherwise the entry follows.
            let files = if self.leases.awaits_holders() { attach.files.clone() } else { Vec::new() };
            let client = message.client;
            self.drive_leases(LeaseEvent::Attach(message));
            for file in files.into_iter().map(Ino).filter(|file| self.leases.table().has(client, *file, true)) {
                self.namespace.separate_file(file);
            }
        }
    }

    /// Handles a later message of a lease stream.
    pub(in crate::subtree) fn receive_holder_request(&mut self, message: HolderRequest) {
        if self.stop_reason.is_none() {
            self.drive_leases(LeaseEvent::Request(message));
        }
    }

    /// Ends leases whose holders are silent.
    pub(in crate::subtree) fn check_lease_timeouts(&mut self) {
        if self.stop_reason.is_some() {
            return self.leases.skip_timer();
        }
        self.drive_leases(LeaseEvent::Timer);
        self.load.gauge.awaits_holder(self.leases.oldest_wait());
        let leases = self.leases.usage(&mut self.jobs, self.deps.clock.boottime());
        self.load.set_leases(leases, self.leases.recall_count());
        self.namespace.set_lease_bytes(self.leases.bytes());
        self.namespace.journals().forget_old(self.deps.clock.boottime());
        for file in self.namespace.separate_files().collect::<Vec<_>>() {
            self.rejoin_if_unused(file);
        }
    }

    fn rejoin_if_unused(&mut self, file: Ino) {
        if self.namespace.is_separate(file) && self.leases.table().may_rejoin(file, self.deps.clock.boottime()) {
            self.namespace.rejoin_file(file);
        }
    }

    /// Carries out what an entry of a log means for leases on single files (R35).
    pub(super) fn lease_files_of_entry(&mut self, client: ClientId, entry: &LogEntry, change: Option<&Change>) {
        let mut separated = None;
        if let Some(Action::LeaseFile(file)) = entry.action {
            self.namespace.separate_file(Ino(file));
            self.leases.lease_new_dir(client, Ino(file));
            separated = Some((Ino(file), self.namespace.cached_inode(Ino(file))));
        }
        // R105: a cut has to know each lease under which a file with several names may change.
        for (ino, inode) in change.into_iter().flat_map(Change::inodes).chain(separated) {
            if inode.is_some_and(is_linked) && self.namespace.is_separate(ino) {
                self.cuts.writers.note_linked_dir(ino);
            }
        }
    }

    /// Sends events, starts jobs for logs, and keeps the timer running. Called at the end of each turn.
    pub(in crate::subtree) fn flush_leases(&mut self) {
        if !self.leases.has_holders() && self.namespace.journals().bytes() == 0 && !self.namespace.has_separate_files()
        {
            return;
        }
        if let Some(interval) = self.leases.start_timer(self.deps.clock.boottime()) {
            self.tasks.spawn_timer(interval, Event::LeaseTimer);
        }
        if self.stop_reason.is_some() {
            return self.leases.end_streams();
        }
        if !self.leases.has_active() || !self.deps.lease.is_valid() || !self.view.is_still_ours() {
            return;
        }
        let map_epoch = self.deps.maps.current().epoch;
        for client in self.leases.send_durable(|reads| self.commits.are_durable(reads), map_epoch) {
            self.start_log_job(client);
        }
    }

    /// Parks a job after a takeover, until the exclusive leases are known again (R36). Returns the job if it may run.
    pub(in crate::subtree) fn wait_for_holders(&mut self, job: Job) -> Option<Job> {
        match &job.work {
            // R105, R130: no transaction begins while changes are held.
            Work::Prepare(_) if self.cuts.is_holding() || self.cuts.replacements.is_running() => self.reply_busy(job),
            _ if !self.leases.awaits_holders() => return Some(job),
            // A client registers its open files before it names its leases.
            Work::Operation(Operation { op: Some(Op::Reclaim(_)) })
            | Work::ApplyDecision(_)
            | Work::RunLog
            | Work::CountUsage => {
                return Some(job);
            }
            Work::Prepare(_) => self.reply_busy(job),
            _ => drop(self.wait_for(WaitFor::LeaseHolders, job)),
        }
        None
    }

    /// Recalls the leases that conflict with the outcome of a job. Returns a directory for which the job has to wait.
    pub(in crate::subtree) fn recall_for_job(&mut self, job: &Job, outcome: &Outcome) -> Option<Ino> {
        // No lease covers the name of the root. A recall for a mere look could not end while changes wait for space (R61).
        let is_unchanged = matches!(outcome, Outcome::Done(done) if done.change.is_none());
        let is_ordinary = matches!(job.work, Work::Operation(_) | Work::Repair(_))
            || matches!(job.work, Work::RenameRoot | Work::SettleWrites(_)) && !is_unchanged;
        if matches!(job.work, Work::Operation(Operation { op: Some(Op::Lock(_)) })) {
            self.leases.note_locks(&self.namespace.access(outcome), self.deps.clock.boottime());
        }
        if !self.leases.has_holders() || !is_ordinary || matches!(outcome, Outcome::Missing(_)) {
            return None;
        }
        if let Some(Op::Reclaim(request)) = job.work.op() {
            self.downgrade_for_reclaim(job.client, request);
        }
        if !self.leases.is_empty() {
            let mut access = self.namespace.access(outcome);
            if job.reports_size() {
                // A report that is ignored changes nothing, but its client needs time to write again (R34).
                access.changed.append(&mut access.read);
            }
            if let Some(dir) = self.leases.recall_for(job.client, &access, self.deps.clock.boottime()) {
                return Some(dir);
            }
        }
        // R34: the directories have no leases now. The further writes of these handles shall not recall the next ones. A
        // cache of release 0.6 keeps its file in the directory, because it could not buffer its writes otherwise.
        for (file, dir) in self.namespace.changed_open_files(outcome) {
            if self.leases.table().is_contended(dir)
                && self.view.map.supports(Feature::FileLeases)
                && !self.leases.refuses_file_leases(job.client)
            {
                self.namespace.separate_file(file);
            }
        }
        None
    }

    /// Downgrades the exclusive leases of other sessions that cover files which a session writes or runs. The rank has
    /// granted them without knowing these handles, for example after a failover (R34, R89). The reclaim does not wait.
    fn downgrade_for_reclaim(&mut self, client: ClientId, request: &ReclaimRequest) {
        const WRITES_OR_RUNS: u32 = OpenFlag::Write as u32 | OpenFlag::Execute as u32;
        for handle in request.handles.iter().filter(|handle| handle.flags & WRITES_OR_RUNS != 0) {
            if let Some(cover) = self.namespace.cached_cover(Ino(handle.ino)) {
                self.leases.downgrade_others(client, cover, self.deps.clock.boottime());
            }
        }
    }

    /// Returns true if a session with this lease would have exclusive leases on a separate file and on its directory.
    fn completes_pair(&self, client: ClientId, lease: &DirectoryLease) -> bool {
        let leased = Ino(lease.dir);
        let is_held = |ino| self.leases.table().has(client, ino, true);
        let parent_of = |file| self.namespace.cached_inode(file).map(|inode| Ino(inode.parent));
        if lease.is_of_file {
            return parent_of(leased).is_some_and(is_held);
        }
        // A file whose inode is not in memory may be in any directory.
        self.namespace.separate_files().any(|file| is_held(file) && parent_of(file).is_none_or(|dir| dir == leased))
    }

    /// Separates the files that keep a directory from an exclusive lease, and runs the request again (R34, R89).
    fn separate_for(&mut self, job: Job, dir: Ino, files: Vec<Ino>) -> Option<(Job, Outcome)> {
        let may_recall = matches!(&job.work, Work::Acquire(_, request) if !request.is_guess)
            && job.permit.as_ref().is_none_or(|permit| permit.allows_lease(true))
            // R61: this holder could decline its own recall again and again.
            && !self.leases.table().has(job.client, dir, true);
        if !may_recall || !self.view.map.supports(Feature::FileLeases) {
            self.deny_lease(job);
        } else if self.leases.recall_directory(job.client, dir, self.deps.clock.boottime()) {
            self.wait_for(WaitFor::Recall(dir), job);
        } else {
            for file in files {
                self.namespace.separate_file(file);
            }
            return self.run_acquire(job);
        }
        None
    }

    /// Runs a request for a lease. Returns the job if records are missing.
    pub(in crate::subtree) fn run_acquire(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Acquire(stream, request) = &job.work else { return None };
        let client = job.client;
        self.rejoin_if_unused(Ino(request.ino));
        let (mut grant, mut reads) = match self.namespace.offer(request, &self.context(&job)) {
            Offer::InUse(dir, files) => return self.separate_for(job, dir, files),
            Offer::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            Offer::Ready(grant, reads) => (grant, reads),
        };
        let Some(lease) = &mut grant.lease else {
            self.answer_acquire(job, grant, reads);
            return None;
        };
        let is_forbidden = job.permit.as_ref().is_some_and(|permit| !permit.allows_lease(lease.exclusive));
        let dir = Ino(lease.dir);
        let is_held = self.cuts.holds_grant(dir, &grant.inodes, &self.namespace);
        let is_unwanted = lease.is_of_file && (request.is_guess || self.leases.refuses_file_leases(client));
        // R34: after a takeover, an exclusive lease may be older than the rank's knowledge of another session's handle.
        let is_in_use = self.leases.table().has(client, dir, true)
            && grant.inodes.iter().any(|inode| self.namespace.is_used_by_other(client, Ino(inode.ino)));
        if is_forbidden || is_held || is_unwanted || is_in_use {
            self.deny_lease(job);
            return None;
        }
        let mut conditions = self.lease_conditions();
        // R61: an ordinary lookup may lead to another subtree, and need the directory of the waiting data there. The
        // unlink of a separate file needs two leases, and as an ordinary request would recall the one with the data.
        if request.waits_for_space && (!lease.exclusive || self.completes_pair(client, lease)) {
            conditions.is_pool_full = false;
        }
        let decide = if request.is_guess { Leases::decide_guess } else { Leases::decide_grant };
        match decide(&mut self.leases, client, *stream, lease, &conditions) {
            GrantDecision::Denied => self.deny_lease(job),
            GrantDecision::Wait => drop(self.wait_for(WaitFor::Recall(dir), job)),
            GrantDecision::WaitForTurn(time) => {
                self.tasks.spawn_timer(time, Event::TurnOver(dir));
                self.wait_for(WaitFor::Recall(dir), job);
            }
            GrantDecision::Granted => {
                if let Some((missed, batch)) = self.namespace.journals().take(client, dir) {
                    grant.missed = Some(missed);
                    reads.extend(batch);
                }
                if lease.exclusive && !self.leases.is_log_open(client) {
                    grant.opens_log = true;
                    reads.extend(self.admit_with_position(client, dir.shard(), Vec::new(), &[]));
                }
                if let Some(permit) = &job.permit {
                    let token = |inode: &LeasedInode| {
                        self.view.signed_token(&self.namespace, permit, Ino(inode.ino), None, false)
                    };
                    grant.tokens = grant.inodes.iter().filter_map(token).collect();
                }
                self.answer_acquire(job, grant, reads);
            }
        }
        None
    }

    /// Answers a request for a lease without one.
    pub(in crate::subtree) fn deny_lease(&mut self, job: Job) {
        self.answer_acquire(job, Grant::default(), Reads::new());
    }

    fn answer_acquire(&mut self, job: Job, grant: Grant, reads: Reads) {
        self.end_job(&job);
        if let Work::Acquire(stream, request) = job.work {
            let trace = Trace::of_acquire(job.client, job.stopwatch, &request, &grant);
            self.replies.add_trace(trace, self.commits.first_undurable(&reads));
            let request = Acquire { more_files: Vec::new(), waits_for_space: false, ..request };
            self.leases.answer_acquire(job.client, stream, Grant { request: Some(request), ..grant }, reads);
        }
    }
}
