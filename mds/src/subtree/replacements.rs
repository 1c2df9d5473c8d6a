//! The hold around the replacement of the subtree's tree (R130).
//!
//! 1. The request passes its checks. The subtree ends its exclusive leases, and then holds all other changes.
//! 2. A task keeps the present state as a snapshot, or checks that nothing has changed.
//! 3. The request runs again, and commits. The held changes then run, and find the new tree.

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::clones::check_replaceable;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{CloneTreeRequest, OperationResult};
use pando_proto::{Error, Reason, SubtreeId};

use crate::snapshots::{BeforeReplacement, FULL, info_of};

/// The state of the subtree when an ordinary request has its outcome.
pub(super) struct ReplacementConditions<'a> {
    pub map: &'a ClusterMap,
    pub subtree: SubtreeId,
    pub is_full: bool,
    /// The holder of such a lease may need requests before it can give the lease back.
    pub has_exclusive_lease: bool,
    /// The outcome changes an inode, or lets a handle write.
    pub is_change: bool,
}

/// The fate of an outcome.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Run,
    /// The job runs again when the replacement has ended.
    Wait,
    Refuse(Error),
    /// Recall the exclusive leases, do this work in a task, and then run the job again.
    Begin(BeforeReplacement),
}

/// The job of the replacement that is under way, with the work before it.
#[derive(Debug, Default)]
pub(super) struct Replacements(Option<(u64, BeforeReplacement)>);

impl Replacements {
    pub fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Returns true if an operation may get another verdict than [`Verdict::Run`].
    pub fn concerns(&self, op: &Op) -> bool {
        self.is_running() || matches!(op, Op::CloneTree(request) if request.replaces.is_some())
    }

    /// Decides about the outcome of an ordinary request. The answer to a replacement gets the snapshot that was kept.
    pub fn judge(
        &mut self,
        job: u64,
        op: &Op,
        outcome: &mut Outcome,
        conditions: &ReplacementConditions<'_>,
    ) -> Verdict {
        let ReplacementConditions { map, subtree, .. } = *conditions;
        let has_passed = matches!(outcome, Outcome::Done(Done { result: Ok(_), .. }) | Outcome::NeedRoutes(_));
        let (Op::CloneTree(CloneTreeRequest { replaces: Some(wanted), .. }), true) = (op, has_passed) else {
            let is_held = self.is_running() && conditions.is_change && !conditions.has_exclusive_lease;
            return if is_held { Verdict::Wait } else { Verdict::Run };
        };
        if let Err(error) = check_replaceable(map, subtree) {
            return Verdict::Refuse(error);
        }
        match &self.0 {
            Some((other, _)) if *other != job => Verdict::Wait,
            Some((_, before)) => {
                if let BeforeReplacement::Keep(name) = before
                    && let Outcome::Done(Done { result: Ok(OperationResult { result: Some(reply) }), .. }) = outcome
                    && let Reply::CloneTree(reply) = reply
                {
                    reply.kept = map.find_snapshot(subtree, name.as_bytes()).map(info_of);
                }
                Verdict::Run
            }
            // I9: the clearing needs space, and nothing in the directory could be deleted before its end.
            None if conditions.is_full => Verdict::Refuse(Error::new(Reason::NoSpace, FULL)),
            None => {
                let before = match wanted.unchanged_since {
                    0 => BeforeReplacement::Keep(format!("before-rollback-{}", map.last_cut() + 1)),
                    number => BeforeReplacement::Compare(number),
                };
                self.0 = Some((job, before.clone()));
                Verdict::Begin(before)
            }
        }
    }

    /// Notes the end of a job. Returns true if that was the replacement, so that the held jobs may run.
    pub fn end(&mut self, job: u64) -> bool {
        self.0.take_if(|(running, _)| *running == job).is_some()
    }
}
