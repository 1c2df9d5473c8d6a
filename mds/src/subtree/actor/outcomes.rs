//! Outcomes of operations: the change is committed, and the reply waits until the change is durable.

use pando_mds_core::api::{BatchId, Change, Done, Reads};
use pando_proto::mds::OperationResult;
use pando_proto::{Error, Reason};

use super::Subtree;
use super::job::{Job, ReplyTo, Work};
use super::jobs::WaitFor;
use super::replies::{Remember, Reply, refuse};
use crate::results::{error_result, redirect};
use crate::subtree::features::counting::CountingEvent;
use crate::subtree::features::fills::FillEvent;
use crate::subtree::files::orphans::OrphanEvent;

impl Subtree {
    /// Commits the change of an operation, if it has one, and answers the client.
    pub(in crate::subtree) fn done(&mut self, job: Job, done: Done) {
        self.release_job(&job);
        self.reclaims.end(&job);
        if let Work::RemoveOrphan(_) = job.work {
            self.drive_orphans(OrphanEvent::Removed);
        }
        let mut result = match done.result {
            Ok(result) => result,
            Err(error) => error_result(&self.view.with_origin(error)),
        };
        // R55: a token is issued when the operation runs. The file may be truncated while the reply waits.
        self.add_tokens(&job, &mut result, done.change.as_ref(), done.written_file);
        if job.reports_size() {
            // R60: the reports of later appends may wait for this one.
            for (ino, _) in done.change.iter().flat_map(Change::inodes) {
                self.wake_inode(ino);
            }
        }
        match done.change {
            None => self.reply_when_durable(job, result, done.reads, None),
            Some(change) => self.commit_change(job, result, done.reads, change),
        }
    }

    /// Ends a job with an error.
    pub(in crate::subtree) fn fail(&mut self, job: Job, error: Error) {
        match job.work {
            Work::Acquire(..) => return self.deny_lease(job),
            Work::RunLog => return self.fail_log_job(&job, &error),
            Work::Fill(ref filling) => {
                self.end_job(&job);
                return self.drive_fills(filling.dir, FillEvent::Ended(Err(error)));
            }
            _ => {}
        }
        if job.must_complete() {
            // The decision must be applied. The next try follows when the subtree is opened again.
            self.close_job(&job);
            return self.reload(error);
        }
        self.release_job(&job);
        self.reclaims.end(&job);
        match job.work {
            Work::RemoveOrphan(ino) => self.drive_orphans(OrphanEvent::Failed(ino)),
            Work::CountUsage => self.drive_counting(CountingEvent::StepFailed(error.clone())),
            Work::CheckInheritedLimits => self.limit_check_failed(),
            _ => {}
        }
        self.deps.loads.refusals.note(&error);
        let result = error_result(&self.view.with_origin(error));
        self.reply_when_durable(job, result, Reads::default(), None);
    }

    /// Ends a job with an error, when the batches that the error reveals are durable.
    pub(in crate::subtree) fn fail_when_durable(&mut self, job: Job, error: Error, reads: Reads) {
        self.release_job(&job);
        self.deps.loads.refusals.note(&error);
        let result = error_result(&self.view.with_origin(error));
        self.reply_when_durable(job, result, reads, None);
    }

    /// Ends a job whose answer, if it has one, does not go through the replies.
    pub(in crate::subtree) fn end_job(&mut self, job: &Job) {
        self.release_job(job);
        self.close_job(job);
    }

    /// Frees what a job held while it waited.
    pub(in crate::subtree) fn release_job(&mut self, job: &Job) {
        self.end_route_change(job.id);
        self.transactions.forget_tries(job.id);
        if self.cuts.replacements.end(job.id) {
            self.resume_jobs(WaitFor::Cut, Ok(()));
        }
        if let Work::SettleWrites(ino) = job.work {
            self.namespace.end_settling(ino);
        }
        if job.fetch_rounds > 0 {
            self.namespace.unpin(job.id);
        }
    }

    /// Ends the count of a job that has its outcome.
    pub(in crate::subtree) fn close_job(&mut self, job: &Job) {
        self.jobs.close(job.bytes);
    }

    /// Answers a job when `reads` are durable.
    pub(in crate::subtree) fn reply_when_durable(
        &mut self,
        job: Job,
        result: OperationResult,
        reads: Reads,
        remember: Option<Remember>,
    ) {
        self.close_job(&job);
        let reply = Reply::new(job, result, reads, remember);
        self.replies.add(reply, &mut self.dedup, &mut self.commits);
    }

    /// Answers a job whose change is in `batch`, when that is durable and objects of `after_truncate` are truncated.
    pub(in crate::subtree) fn reply_when_change_durable(
        &mut self,
        job: Job,
        result: OperationResult,
        batch: BatchId,
        remember: Option<Remember>,
        after_truncate: Option<pando_proto::Ino>,
    ) {
        self.close_job(&job);
        // A batch is durable only after all batches that it depends on.
        let reply = Reply::new(job, result, Reads::from(&[batch]), remember).of_change(after_truncate);
        self.replies.add(reply, &mut self.dedup, &mut self.commits);
    }

    /// Marks the request of a job as running, because the job has to wait. Copies of the request attach to it (R9).
    pub(in crate::subtree) fn track(&mut self, job: &mut Job) {
        if let (ReplyTo::Stream(connection), false) = (&job.to, job.is_tracked) {
            self.dedup.running(job.client, job.request, connection);
            job.is_tracked = true;
        }
    }

    /// Sends the replies of this turn. The lease is checked after the reads were evaluated, once for all replies (R13).
    pub(in crate::subtree) fn send_replies(&mut self) {
        if self.replies.has_ready() {
            let has_lease = self.deps.lease.is_valid() && self.view.is_still_ours();
            self.replies.send(has_lease);
        }
    }

    /// Answers everything that waits, because the actor ends.
    pub(in crate::subtree) fn refuse_all(&mut self, error: &Error) {
        let moved = redirect(&self.view.map, self.own.subtree, self.deps.rank);
        // R186: a unary call with such an error is repeated. Only a frozen subtree knows that no job has had an effect.
        let hides_outcome = moved.is_none() && error.retry_after.is_some() && !self.freezer.is_frozen();
        let reason = moved.unwrap_or_else(|| error_result(&self.view.with_origin(error.clone())));
        // Only changes of a batch that the pool refused get the error ENOSPC (I9). All others are to be repeated.
        let retry = match error.reason {
            Reason::NoSpace => {
                error_result(&self.view.with_origin(Error::new(Reason::Unavailable, error.message.clone())))
            }
            _ => reason.clone(),
        };
        self.replies.refuse_all(self.commits.refused(), &reason, &retry, &mut self.dedup);
        let open = self.jobs.open_jobs();
        let jobs = self.jobs.take_all();
        debug_assert_eq!(open, jobs.len(), "each operation is counted until it has its outcome");
        for job in jobs {
            if let Some(trace) = job.trace(&retry) {
                self.replies.add_trace(trace, None);
            }
            if hides_outcome && matches!(job.to, ReplyTo::Unary(_)) {
                continue;
            }
            refuse(job.to, job.client, job.request, retry.clone(), &mut self.dedup);
        }
    }
}
