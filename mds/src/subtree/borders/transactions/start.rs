//! Decisions before a transaction begins: limits, cycles between subtrees, and probes (R17, R18).

use pando_cluster_map::{ClusterMap, MovedDirectory};
use pando_mds_core::Namespace;
use pando_mds_core::api::Fetch;
use pando_mds_core::cross_subtree::{CheckStage, CrossSubtreeOp, Directory, InsertMode, Refusal};
use pando_proto::mds::OperationResult;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::{Errno, Error, Ino, SubtreeId};
use smallvec::SmallVec;

use super::prepare_round::RoundOutcome;
use super::{Ending, Transactions};
use crate::subtree::actor::errors::overloaded;

/// The state of the subtree when an operation turns out to concern several subtrees.
pub struct StartConditions<'a> {
    /// The map by which the actor works.
    pub map: &'a ClusterMap,
    /// The limit of waiting jobs leaves room for the job of the operation.
    pub can_park_job: bool,
    /// The placement group that would store the record of the transaction is full.
    pub is_pool_full: bool,
}

/// The first step of an operation that concerns several subtrees.
#[derive(Debug, PartialEq)]
pub enum Start {
    /// Fail at once, because the error reveals nothing that the operation has read.
    Overloaded(Error),
    /// Fail when the batches that the operation has read are durable.
    Refuse(Error),
    /// Fetch these records, and run again.
    Fetch(SmallVec<Fetch, 2>),
    /// Ask the other subtree whether it would refuse the operation, and pass the outcome to [`Probe::decide`].
    Probe,
    /// Call [`Transactions::begin`].
    Transaction,
}

impl Transactions {
    /// Decides how an operation begins. An operation that would move a directory below itself gets a refusal.
    pub fn decide_start(
        &self,
        op: &mut CrossSubtreeOp,
        conditions: &StartConditions<'_>,
        namespace: &mut Namespace,
    ) -> Start {
        if self.is_full() || !conditions.can_park_job {
            return Start::Overloaded(overloaded("too many operations between subtrees are under way"));
        }
        // I9: the records of a transaction may use the reserve. So a new link has to be refused before it begins.
        if matches!(op.reply, Some(OpReply::Link(_))) && op.refusal.is_none() && conditions.is_pool_full {
            return Start::Refuse(Error::no_space());
        }
        let to = op.remote_name.as_ref().map_or(self.own.subtree, |there| there.subtree);
        match self.is_descendant(op.directory, to, conditions.map, namespace) {
            Ok(true) if op.refusal.is_none() => {
                op.refusal = Some(Refusal { errno: Errno::EINVAL, after: CheckStage::Permission });
            }
            Ok(_) => {}
            Err(fetches) => return Start::Fetch(fetches),
        }
        if op.refusal.is_none() && conditions.map.may_lack_subtrees() {
            match self.check_subtrees(op, to, conditions.map, namespace) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Start::Refuse(error),
                Err(fetches) => return Start::Fetch(fetches),
            }
        }
        // A refused operation needs a probe, because an error of the other subtree may come first. A plain directory
        // needs one, so that it does not become a subtree for an operation that fails.
        if op.refusal.is_some() || matches!(op.directory, Directory::Plain(_)) {
            Start::Probe
        } else {
            Start::Transaction
        }
    }

    /// Refuses a rename after which too many subtrees could not be merged (R121). The outer error contains the records
    /// that are missing for the answer.
    fn check_subtrees(
        &self,
        op: &CrossSubtreeOp,
        to: SubtreeId,
        map: &ClusterMap,
        namespace: &mut Namespace,
    ) -> Result<Result<(), Error>, SmallVec<Fetch, 2>> {
        let own = self.own.subtree;
        let checked = match op.directory {
            Directory::None => Ok(()),
            Directory::Root(root) => map.check_subtrees_for_rename(MovedDirectory::Root(root), to),
            Directory::Plain(ino) => {
                map.check_subtrees_for_rename(MovedDirectory::Plain(own, &namespace.children_below(ino)?), to)
            }
        };
        // Only the other subtree knows whether an exchange brings a directory here.
        if op.remote_name.as_ref().is_some_and(|there| there.mode == InsertMode::Exchange) {
            return Ok(checked.and(map.check_subtrees_for_rename(MovedDirectory::Plain(to, &[]), own)));
        }
        Ok(checked)
    }

    /// True if the subtree `to` lies below a directory that is to be moved there (R17). The error contains the records
    /// that are missing for the answer.
    pub fn is_descendant(
        &self,
        directory: Directory,
        to: SubtreeId,
        map: &ClusterMap,
        namespace: &mut Namespace,
    ) -> Result<bool, SmallVec<Fetch, 2>> {
        match directory {
            Directory::None => Ok(false),
            Directory::Root(root) => Ok(map.with_descendants([root]).contains(&to)),
            Directory::Plain(ino) => {
                // The map leads to the child of this subtree that is `to`, or lies above it.
                let mut ancestor = to;
                for _ in 0..=map.subtrees.len() {
                    match map.subtrees.get(&ancestor).and_then(|subtree| subtree.parent) {
                        Some(parent) if parent == self.own.subtree => break,
                        Some(parent) => ancestor = parent,
                        None => return Ok(false),
                    }
                }
                // Only the namespace knows whether the root of that child lies below the directory.
                Ok(namespace.children_below(ino)?.contains(&ancestor))
            }
        }
    }
}

/// An operation for which the other subtree is only asked whether it would refuse. A probe locks nothing.
pub struct Probe {
    /// The error with which this subtree refuses the operation.
    refusal: Option<Refusal>,
    /// The directory that is to get a name in the other subtree.
    directory: Directory,
    /// The reply to the client, if the operation succeeds without a change.
    reply: Option<OpReply>,
}

/// The step that follows a probe.
#[derive(Debug, PartialEq)]
pub enum ProbeDecision {
    /// End the operation in this way.
    End(Ending),
    /// Make this directory a subtree, and try the operation again (R17).
    Split(Ino),
}

impl Probe {
    pub fn new(op: &CrossSubtreeOp) -> Self {
        Self { refusal: op.refusal, directory: op.directory, reply: op.reply.clone() }
    }

    /// Decides what follows from the answer of the other subtree.
    pub fn decide(self, outcome: RoundOutcome) -> ProbeDecision {
        let ending = match (outcome, self.refusal) {
            (RoundOutcome::Refused(error, _) | RoundOutcome::TimedOut(error, _), _) => Ending::Refused(error),
            (RoundOutcome::Elsewhere(crossing, _), _) => Ending::Elsewhere(crossing),
            // Both names belong to one inode. The operation succeeds before the check at which this subtree refuses it.
            (RoundOutcome::Unchanged(_), Some(_)) => {
                Ending::Unchanged(Box::new(OperationResult { result: self.reply }))
            }
            (RoundOutcome::Busy(_) | RoundOutcome::Unchanged(_), _) => Ending::Retry,
            // The other subtree has no earlier error, so the error of this subtree is the answer.
            (RoundOutcome::Prepared(_), Some(refusal)) => Ending::Refused(Error::posix(refusal.errno)),
            (RoundOutcome::Prepared(_), None) => match self.directory {
                Directory::Plain(ino) => return ProbeDecision::Split(ino),
                Directory::None | Directory::Root(_) => Ending::Retry,
            },
        };
        ProbeDecision::End(ending)
    }
}

#[cfg(test)]
mod tests;
