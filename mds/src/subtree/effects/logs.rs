//! Jobs that run the logs of sessions, and the commits of their entries (R38, R42).

use std::sync::atomic::Ordering;

use pando_mds_core::api::{BatchId, Change, Context, Done, Outcome, Reads, Write};
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{LogDurable, Operation};
use pando_proto::{ClientId, Error, Ino, ShardId};

use crate::memory::Kind;
use crate::session::stale_session;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, ReplyTo, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::trace::{Cause, Stopwatch, Trace};

/// Inode numbers that a log gets at once.
const INOS_PER_RANGE: u64 = 8192;

impl Subtree {
    /// Queues the job for the next entry of a log, unless the entry has to wait.
    pub(super) fn start_log_job(&mut self, client: ClientId) {
        if !self.share.has_room(Kind::PendingBytes, self.commits.pending_bytes()) {
            return self.leases.note_wait_for_commits(client, self.deps.clock.boottime());
        }
        let Some(entries) = self.leases.begin_log_job(client) else { return };
        let now = self.deps.clock.boottime();
        let mut stopwatch = self.leases.next_stopwatch(client).unwrap_or(Stopwatch::start(now));
        stopwatch.switch(Cause::Queue, now);
        let job = self.new_timed_job(Work::RunLog, client, 0, ReplyTo::Nobody, stopwatch);
        self.jobs.push_log_entry(job, entries);
    }

    /// Runs the next entry of a log. Returns the job if it has to wait.
    pub(in crate::subtree) fn run_log(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let client = job.client;
        let Some(entry) = self.leases.next_entry(client) else {
            self.end_log_job(&job);
            return None;
        };
        if let Some(Err(error)) = job.permit.as_ref().map(|permit| permit.check_entry(entry)) {
            let error = if self.view.map.session_is_live(client) { error } else { stale_session() };
            self.fail_log_job(&job, &error);
            return None;
        }
        let limits = job.permit.as_ref().map(|permit| permit.limits(false));
        let context = Context {
            routes: job.raised_routes.clone(),
            limits,
            cluster_time: self.view.cluster_time(self.now),
            keeping: self.view.keeping(self.now, &self.deps.full_pgs),
            ..Context::of_entry(client, entry)
        };
        let outcome = self.namespace.apply_entry(entry, &context);
        let access = self.namespace.entry_access(entry, &outcome);
        let changes_locks = matches!(&entry.action, Some(Action::Operation(Operation { op: Some(Op::Lock(_)) })));
        let checked = self.leases.check_entry(client, &outcome, &access);
        self.leases.note_entry(&access);
        if changes_locks {
            self.leases.note_locks(&access, self.deps.clock.boottime());
        }
        match (checked, outcome) {
            (Err(reason), _) => self.leases.revoke(client, &reason),
            (_, outcome) if self.cuts.holds(&outcome, job.must_complete(), &self.namespace) => {
                self.wait_without_routes(WaitFor::Cut, job);
                return None;
            }
            (_, outcome) if self.lacks_place_for_purge(&job, &outcome) => {
                self.wait_for_purges(job);
                return None;
            }
            (_, Outcome::Done(Done { change: Some(change), .. })) if !self.space().claim_for_log(&change.writes) => {
                let cause =
                    "the cluster is full (metadata pool): remove files and the snapshots that hold them, or add an OSD";
                self.leases.revoke(client, cause);
            }
            (_, Outcome::Done(Done { result: Ok(result), reads, change, .. })) => {
                self.end_log_job(&job);
                self.commit_entry(&job, result.result, reads, change);
                self.start_log_job(client);
                return None;
            }
            // A new shard would stay in the map and in the shard list for good. So the log gets no numbers.
            (_, Outcome::NeedInos(shard))
                if u32::from(shard.0) >= self.view.map.spread_shards()
                    && !self.view.map.ino_cursors.contains_key(&shard)
                    && !self.leases.has_lease_in(client, shard) =>
            {
                self.commit_entry(&job, None, Reads::new(), None);
            }
            (_, waiting) => return Some((job, waiting)),
        }
        self.end_log_job(&job);
        None
    }

    fn end_log_job(&mut self, job: &Job) {
        self.end_job(job);
        self.leases.end_log_job(job.client, job.stopwatch);
    }

    /// Ends the job of an entry that could not run. The entry is tried again if that can help (R42).
    pub(in crate::subtree) fn fail_log_job(&mut self, job: &Job, error: &Error) {
        self.end_log_job(job);
        if error.is_retryable() {
            self.leases.pause_log(job.client);
        } else {
            self.leases.revoke(job.client, &format!("an entry of the log has failed: {error}"));
        }
    }

    /// Commits the first entry of a log, and queues its acknowledgement.
    fn commit_entry(&mut self, job: &Job, reply: Option<Reply>, reads: Reads, change: Option<Change>) {
        let client = job.client;
        let Some(entry) = self.leases.take_entry(client) else { return };
        let trace = Trace::of_entry(client, job.stopwatch, &entry);
        let wants_short_log = self.deps.loads.wants_short_logs.load(Ordering::Relaxed);
        let mut answer = LogDurable { wants_short_log, ..LogDurable::default() };
        // R54: the token is issued now, although the answer may leave after a fence.
        let written = match (&entry.action, &reply) {
            (Some(Action::ReserveObjects(reservation)), _) => Some(Ino(reservation.ino)),
            (Some(Action::GetPlacement(ino)), Some(Reply::Stat(found))) => found.placement.map(|_| Ino(*ino)),
            _ => None,
        };
        if let (Some(permit), Some(ino)) = (&job.permit, written) {
            answer.token = self.view.signed_token(&self.namespace, permit, ino, change.as_ref(), true);
            self.cuts.writers.note_token(client, ino, self.view.map.epoch, &self.namespace);
        }
        self.lease_files_of_entry(client, &entry, change.as_ref());
        match (entry.action, reply, change) {
            (Some(Action::TakeInos(shard)), Some(_), _) => {
                let shard = ShardId(shard as u16);
                let inos = self.namespace.take_inos(shard, INOS_PER_RANGE);
                answer.first_ino = inos.start;
                answer.end_ino = inos.end;
                self.leases.set_inos(client, shard, inos);
                self.admit_with_position(client, shard, Vec::new(), &[]);
                self.refill_inos(shard);
            }
            (Some(Action::GetPlacement(_)), Some(Reply::Stat(found)), _) => answer.placement = found.placement,
            (_, _, Some(change)) => {
                let new_ino = Some(Ino(entry.new_ino)).filter(|ino| ino.0 != 0);
                self.commit_logged_change(client, change, &reads, new_ino);
            }
            _ => {}
        }
        let batch = self.leases.last_batch(client).filter(|batch| !self.commits.are_durable(&[*batch]));
        self.replies.add_trace(trace, batch);
        answer.advice = self.leases.new_advice(client, self.namespace.placement(), self.view.map.has_choice_of_disks());
        self.leases.acknowledge(client, answer, reads);
    }

    fn commit_logged_change(&mut self, client: ClientId, mut change: Change, reads: &[BatchId], new_ino: Option<Ino>) {
        let Some(first) = change.writes.first() else { return self.namespace.commit_memory(change) };
        let shard = new_ino.map_or(first.key.shard(), Ino::shard);
        let Some(batch) = self.admit_with_position(client, shard, std::mem::take(&mut change.writes), reads) else {
            return;
        };
        if new_ino.is_some() {
            self.fill_shard.count_inodes(1);
        }
        self.purge_when_durable(batch, &mut change);
        if let Some(dir) = change.new_dir() {
            self.leases.lease_new_dir(client, dir);
        }
        self.cuts.writers.note_change(&change, self.view.map.epoch);
        self.namespace.commit(change, batch);
    }

    /// Adds writes of a log to a batch, together with the log's `w/` record in a shard.
    pub(super) fn admit_with_position(
        &mut self,
        client: ClientId,
        shard: ShardId,
        mut writes: Vec<Write>,
        reads: &[BatchId],
    ) -> Option<BatchId> {
        writes.push(self.leases.position_record(client, shard)?);
        let batch = self.admit_for_log(client, &writes, reads);
        if self.space().log_needs_reserve(&writes) {
            self.commits.allow_reserve(batch);
        }
        Some(batch)
    }

    /// Adds writes to a batch that does not become durable before the earlier writes of the log (R38).
    pub(super) fn admit_for_log(&mut self, client: ClientId, writes: &[Write], reads: &[BatchId]) -> BatchId {
        let batch = self.commits.admit_after(self.leases.last_batch(client), writes, reads);
        self.leases.set_last_batch(client, batch);
        batch
    }
}
