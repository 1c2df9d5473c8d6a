//! The hold around the replacement of the subtree's tree (R130).
//!
//! 1. The request passes its checks. The subtree ends its exclusive leases, and then holds all other changes.
//!    The map makes the subtrees below do the same (R132).
//! 2. A task keeps the present state as a snapshot, or checks that nothing has changed.
//! 3. The request runs again, and commits. The held changes then run, and find the new tree.

use pando_cluster_map::{ClusterMap, Standing};
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::clones::check_replaceable;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{CloneTreeRequest, DraftKind, OperationResult};
use pando_proto::random::mix;
use pando_proto::{Error, Reason, SubtreeId};

use crate::snapshots::{BeforeReplacement, FULL, info_of};

/// The state of the subtree when an ordinary request has its outcome.
pub(in crate::subtree) struct ReplacementConditions<'a> {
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
pub(in crate::subtree) enum Verdict {
    Run,
    /// The job runs again when the replacement has ended.
    Wait,
    Refuse(Error),
    /// Recall the exclusive leases, do this work in a task, and then run the job again. The replacement has this number.
    Begin(BeforeReplacement, u64),
}

/// The replacement that is under way.
#[derive(Debug)]
struct Running {
    job: u64,
    /// The map holds the subtrees below under this number. A hold from an earlier replacement may be about to end.
    number: u64,
    before: BeforeReplacement,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(in crate::subtree) struct Replacements {
    running: Option<Running>,
    /// A subtree above is being replaced.
    is_held_from_above: bool,
}

fn is_draft(op: &Op) -> bool {
    matches!(op, Op::CloneTree(request) if request.draft() == DraftKind::Replacement)
}

impl Replacements {
    /// Returns true if changes wait for a replacement of this subtree, or of one above.
    pub fn is_running(&self) -> bool {
        self.running.is_some() || self.is_held_from_above
    }

    /// Returns the standing that the map should have for the children that are in no old tree.
    pub fn standing_of_children(&self) -> Standing {
        self.running.as_ref().map_or(Standing::Living, |running| Standing::Held(running.number))
    }

    /// Notes the standing of the subtree in a new map. Returns true if a hold has ended, so that the held jobs may run.
    pub fn set_standing(&mut self, standing: Standing) -> bool {
        let is_held = matches!(standing, Standing::Held(_));
        std::mem::replace(&mut self.is_held_from_above, is_held) && !is_held
    }

    /// Returns true if an operation may get another verdict than [`Verdict::Run`].
    pub fn concerns(&self, op: &Op) -> bool {
        self.is_running() || matches!(op, Op::CloneTree(request) if request.replaces.is_some()) || is_draft(op)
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
        // R170: nobody should restore links for a replacement that will be refused.
        if is_draft(op)
            && has_passed
            && let Err(error) = check_replaceable(map, subtree)
        {
            return Verdict::Refuse(error);
        }
        let (Op::CloneTree(CloneTreeRequest { replaces: Some(wanted), .. }), true) = (op, has_passed) else {
            let is_held = self.is_running() && conditions.is_change && !conditions.has_exclusive_lease;
            return if is_held { Verdict::Wait } else { Verdict::Run };
        };
        if let Err(error) = check_replaceable(map, subtree) {
            return Verdict::Refuse(error);
        }
        match &self.running {
            _ if self.is_held_from_above => Verdict::Wait,
            Some(running) if running.job != job => Verdict::Wait,
            Some(running) if !map.holds_children(subtree, running.number) => {
                Verdict::Refuse(Error::new(Reason::Unavailable, "a subtree below has not paused its changes"))
            }
            Some(Running { before, .. }) => {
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
                    0 => BeforeReplacement::Keep(map.free_snapshot_name(subtree, "before-rollback-")),
                    number => BeforeReplacement::Compare(number),
                };
                // Each actor counts its jobs from the start, but under a later map.
                let number = (mix(map.epoch.0) ^ job).clamp(1, u64::MAX - 1);
                self.running = Some(Running { job, number, before: before.clone() });
                Verdict::Begin(before, number)
            }
        }
    }

    /// Notes the end of a job. Returns true if that was the replacement, so that the held jobs may run.
    pub fn end(&mut self, job: u64) -> bool {
        self.running.take_if(|running| running.job == job).is_some()
    }
}
