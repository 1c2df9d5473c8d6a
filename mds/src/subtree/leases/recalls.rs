//! Grants of leases, conflicts and recalls (R28, R29, R32, R39).

use std::collections::BTreeSet;

use pando_mds_core::api::{Outcome, Reads};
use pando_mds_core::leases::{Conflict, MAX_EXCLUSIVE_LEASES, MAX_LOG_ENTRIES, Offer};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Acquire, DirectoryLease, Grant, Operation, Recall};
use pando_proto::{ClientId, Error, Ino};

use super::holder::{OpenRecall, RecallCause};
use crate::subtree::actor::Subtree;
use crate::subtree::job::{Job, ReplyTo, Work};
use crate::subtree::jobs::WaitFor;
use crate::subtree::run_state::RunState;

/// Requests for leases, and events, that may be open for one session (I8).
const MAX_OPEN_GRANTS: usize = 128;
/// The lease table may take one part in so many of the rank's memory.
const TABLE_SHARE: u64 = 8;

/// The way in which a recall ends leases.
#[derive(Clone, Copy)]
struct LeaseEnd {
    /// The client keeps shared leases.
    keeps_shared: bool,
    cause: RecallCause,
}

impl Subtree {
    /// Returns false while all leases have to end: before a freeze (R32), and while the pool is full (R42).
    pub(super) fn grants_leases(&self) -> bool {
        matches!(self.run_state, RunState::Running) && !self.full_pgs.was_any_full(self.clock.boottime())
    }

    /// Parks a job after a takeover, until the exclusive leases are known again (R36). Returns the job if it may run.
    pub(in crate::subtree) fn wait_for_holders(&mut self, job: Job) -> Option<Job> {
        match &job.work {
            _ if self.leases.awaited.is_empty() => return Some(job),
            // A client registers its open files before it names its leases.
            Work::Operation(Operation { op: Some(Op::Reclaim(_)) }) | Work::ApplyDecision(_) | Work::RunLog => {
                return Some(job);
            }
            Work::Prepare(_) => self.reply_busy(job),
            _ => drop(self.wait_for(WaitFor::LeaseHolders, job)),
        }
        None
    }

    /// Recalls the leases that conflict with the outcome of a job. Returns a directory for which the job has to wait.
    pub(in crate::subtree) fn recall_for_job(&mut self, job: &Job, outcome: &Outcome) -> Option<Ino> {
        let is_ordinary = matches!(job.work, Work::Operation(_) | Work::RenameRoot);
        if self.leases.table.is_empty() || !is_ordinary || matches!(outcome, Outcome::Missing(_)) {
            return None;
        }
        let mut access = self.namespace.access(outcome);
        if job.reports_size() {
            // A report that is ignored changes nothing, but its client needs time to write again (R34).
            access.changed.append(&mut access.read);
        }
        let conflicts = self.leases.table.conflicts(job.client, &access, self.clock.boottime());
        self.recall_conflicts(job.client, &conflicts)
    }

    /// Recalls the leases that conflict with the prepare request that was checked last. Returns true if there are any.
    pub(in crate::subtree) fn recall_for_prepare(&mut self) -> bool {
        let access = self.namespace.transaction_access();
        let conflicts = self.leases.table.conflicts(ClientId(0), &access, self.clock.boottime());
        self.recall_conflicts(ClientId(0), &conflicts).is_some()
    }

    fn recall_conflicts(&mut self, requester: ClientId, conflicts: &[Conflict]) -> Option<Ino> {
        for conflict in conflicts {
            let cause = if conflict.holder == requester { RecallCause::OwnRequest } else { RecallCause::Others };
            let end = LeaseEnd { keeps_shared: conflict.keeps_shared, cause };
            self.recall(conflict.holder, vec![conflict.dir], end);
        }
        conflicts.first().map(|conflict| conflict.dir)
    }

    /// Recalls all leases in the subtree.
    pub(in crate::subtree) fn recall_all_leases(&mut self) {
        self.leases
            .holders
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|client| self.recall_all_of(client));
    }

    fn recall_all_of(&mut self, client: ClientId) {
        // A subtree that is not about to be frozen recalls all leases because the pool is full.
        let cause = if matches!(self.run_state, RunState::Running) { RecallCause::Nobody } else { RecallCause::Others };
        let end = LeaseEnd { keeps_shared: false, cause };
        self.recall(client, self.leases.table.dirs_of(client).collect(), end);
    }

    /// Recalls leases that the client wants to give back. The recall orders their end with grants that are under way.
    pub(super) fn recall_on_request(&mut self, client: ClientId, wish: Recall) {
        let end = LeaseEnd { keeps_shared: wish.keeps_shared, cause: RecallCause::Nobody };
        self.send_recalls(client, wish.dirs.into_iter().map(Ino).collect(), end);
    }

    /// Recalls leases for which something waits.
    fn recall(&mut self, client: ClientId, dirs: Vec<Ino>, end: LeaseEnd) {
        let needed: BTreeSet<Ino> = dirs.iter().copied().collect();
        self.send_recalls(client, dirs, end);
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        for recall in holder.recalls.values_mut() {
            if recall.needed_since.is_none() && recall.dirs.iter().any(|dir| needed.contains(dir)) {
                recall.needed_since = Some(self.clock.boottime());
            }
        }
    }

    /// Recalls shared leases apart from exclusive ones, because only the shared ones end by time (R31).
    fn send_recalls(&mut self, client: ClientId, dirs: Vec<Ino>, end: LeaseEnd) {
        let (exclusive, shared) = dirs.into_iter().partition(|dir| self.leases.table.has(client, *dir, true));
        self.send_recall(client, exclusive, end);
        self.send_recall(client, shared, end);
    }

    /// Sends one recall for those of the leases that exist, and are not recalled yet.
    fn send_recall(&mut self, client: ClientId, mut dirs: Vec<Ino>, end: LeaseEnd) {
        let leases = &mut self.leases;
        dirs.retain(|dir| leases.table.begin_recall(client, *dir));
        let Some(holder) = leases.holders.get_mut(&client).filter(|_| !dirs.is_empty()) else { return };
        leases.last_recall += 1;
        // Later renewals do not extend a recalled lease, because the client receives them after the recall.
        let deadline = dirs.iter().all(|dir| !leases.table.has(client, *dir, true)).then_some(holder.shared_until);
        let keeps_shared = end.keeps_shared;
        // Shared leases hold no changes, so the client has no reason to keep them.
        let cause = if deadline.is_none() { end.cause } else { RecallCause::Others };
        let is_optional = cause != RecallCause::Others;
        let numbers = dirs.iter().map(|dir| dir.0).collect();
        let recall = Recall { id: leases.last_recall, dirs: numbers, keeps_shared, is_optional };
        holder.recalls.insert(
            recall.id,
            OpenRecall { dirs, keeps_shared, cause, began: self.clock.boottime(), needed_since: None, deadline },
        );
        leases.send(client, Reads::new(), Event::Recall(recall));
    }

    /// Ends a recall that the client has answered, or whose leases have ended by time.
    pub(super) fn end_recall(&mut self, client: ClientId, id: u64) {
        let Some(recall) = self.leases.holders.get_mut(&client).and_then(|it| it.recalls.remove(&id)) else { return };
        for dir in recall.dirs {
            if self.leases.table.remove(client, dir) && recall.keeps_shared {
                self.leases.table.insert(client, dir, false);
            }
            if let Some(since) = recall.needed_since {
                self.leases.table.delay_backoff(dir, since, self.clock.boottime());
            }
            self.resume_after_recall(dir);
        }
        self.close_log_if_unused(client);
        if !self.grants_leases() {
            // The log may have created further directories.
            self.recall_all_of(client);
        }
    }

    /// Ends an optional recall that the client has declined. Jobs of others that need a directory recall it again.
    pub(super) fn cancel_recall(&mut self, client: ClientId, id: u64) {
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        if holder.recalls.get(&id).is_none_or(|recall| recall.cause == RecallCause::Others) {
            return self.revoke(client, "the client has declined a recall that is not optional");
        }
        let Some(recall) = holder.recalls.remove(&id) else { return };
        for dir in recall.dirs {
            self.leases.table.cancel_recall(client, dir);
            for job in self.jobs.resume_all(WaitFor::Recall(dir)).into_iter().rev() {
                let is_own = job.client == client && matches!(job.work, Work::Operation(_));
                if is_own && recall.cause == RecallCause::OwnRequest {
                    self.fail(job, Error::no_space());
                } else {
                    self.resume_first(job);
                }
            }
        }
    }

    fn resume_first(&mut self, job: Job) {
        if job.must_complete() { self.requeue(job) } else { self.jobs.push_front(job) }
    }

    /// Resumes the jobs that wait for a directory. They run before later requests for leases.
    pub(super) fn resume_after_recall(&mut self, dir: Ino) {
        if self.jobs.is_awaited(WaitFor::Recall(dir)) && !self.leases.table.is_recalled(dir) {
            for job in self.jobs.resume_all(WaitFor::Recall(dir)).into_iter().rev() {
                self.resume_first(job);
            }
        }
    }

    /// Queues a request for a lease.
    pub(super) fn queue_acquire(&mut self, client: ClientId, mut request: Acquire) {
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        if request.name.len() > pando_proto::MAX_PATH_BYTES {
            return self.revoke(client, "a request for a lease has a name that is too long");
        }
        // The copy does not keep the buffer of the stream alive (I8).
        request.name = bytes::Bytes::copy_from_slice(&request.name);
        holder.open_acquires += 1;
        let (stream, is_congested) = (holder.stream, holder.open_acquires + holder.backlog() > MAX_OPEN_GRANTS);
        let job = self.new_job(Work::Acquire(stream, request), client, 0, ReplyTo::Nobody);
        if is_congested { self.deny_lease(job) } else { self.enqueue(job) }
    }

    /// Runs a request for a lease. Returns the job if records are missing.
    pub(in crate::subtree) fn run_acquire(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Acquire(stream, request) = &job.work else { return None };
        let client = job.client;
        let is_wanted = self.leases.holders.get(&client).is_some_and(|it| it.stream == *stream && !it.is_revoked);
        let (mut grant, mut reads) = match self.namespace.offer(request, &self.context(&job)) {
            Offer::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            Offer::Ready(grant, reads) => (grant, reads),
        };
        if let Some(lease) = grant.lease.as_mut().filter(|_| is_wanted) {
            let dir = Ino(lease.dir);
            let Some(conflicts) = self.conflicts_of_lease(client, lease) else {
                self.deny_lease(job);
                return None;
            };
            if self.recall_conflicts(client, &conflicts).is_some() || self.leases.table.is_recalled(dir) {
                self.wait_for(WaitFor::Recall(dir), job);
                return None;
            }
            lease.exclusive |= self.leases.table.has(client, dir, true);
            self.leases.table.insert(client, dir, lease.exclusive);
            if lease.exclusive
                && let Some(batch) = self.open_log(client, dir.shard())
            {
                grant.opens_log = true;
                reads.push(batch);
            }
        }
        self.answer_acquire(job, grant, reads);
        None
    }

    /// Returns the leases that have to end before a lease is granted, or `None` if the lease is denied.
    fn conflicts_of_lease(&mut self, client: ClientId, lease: &DirectoryLease) -> Option<Vec<Conflict>> {
        let (table, dir) = (&self.leases.table, Ino(lease.dir));
        if table.has(client, dir, lease.exclusive) {
            return Some(Vec::new());
        }
        let has_room = (table.bytes() as u64) < self.memory.budget() / TABLE_SHARE
            && (!lease.exclusive || table.exclusive_count(client) + MAX_LOG_ENTRIES < MAX_EXCLUSIVE_LEASES);
        // R61: a client that keeps exclusive leases on a full pool cannot use ordinary requests for all its reads.
        let waits_for_space =
            !lease.exclusive && table.exclusive_count(client) > 0 && matches!(self.run_state, RunState::Running);
        // The decision of an open transaction is applied without recalls (R18).
        if !has_room || !(self.grants_leases() || waits_for_space) || self.transactions.is_busy() {
            return None;
        }
        self.leases.table.request(client, dir, lease.exclusive, self.clock.boottime())
    }

    /// Answers a request for a lease without one.
    pub(in crate::subtree) fn deny_lease(&mut self, job: Job) {
        self.answer_acquire(job, Grant::default(), Reads::new());
    }

    fn answer_acquire(&mut self, job: Job, grant: Grant, reads: Reads) {
        self.release_job(&job);
        self.close_job(&job);
        let (Work::Acquire(stream, request), Some(holder)) = (job.work, self.leases.holders.get_mut(&job.client))
        else {
            return;
        };
        holder.open_acquires = holder.open_acquires.saturating_sub(1);
        if holder.stream == stream && !holder.is_revoked {
            self.leases.send(job.client, reads, Event::Grant(Grant { request: Some(request), ..grant }));
        }
    }
}
