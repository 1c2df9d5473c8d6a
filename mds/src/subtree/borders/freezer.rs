//! Freeze of a subtree for a split, merge or move (R11, R12, R32).
//!
//! 1. The supervisor asks for a freeze. If clients have leases, they are recalled, and the subtree serves meanwhile.
//! 2. The subtree drains: no new operation runs, and the commits and transactions under way end.
//! 3. The subtree is frozen, and the supervisor gets its reply.
//! 4. The actor ends, or the supervisor thaws the subtree. A thaw also ends the first two steps.
//!
//! [`Freezer`] takes events, answers the supervisor, and returns the effects that the actor has to carry out.

use pando_mds_core::Namespace;
use pando_proto::{Error, Reason, SubtreeId};

use crate::subtree::actor::messages::{Freeze, FreezeToken};

/// An event that begins, continues or ends a freeze.
pub(in crate::subtree) enum FreezeEvent {
    /// The supervisor asks for a freeze.
    Freeze(Freeze),
    /// The supervisor gives up the freeze that has this token.
    Thaw(FreezeToken),
    /// A turn has ended, in which the last lease may have ended.
    CheckRecalled,
    /// A turn has ended, in which the last work may have become durable.
    CheckDrained,
}

/// The state of the subtree at the time of an event.
#[derive(Clone, Copy)]
pub(in crate::subtree) struct FreezeConditions<'a> {
    /// The namespace knows the files that a spill, truncate or purge blocks.
    pub namespace: &'a Namespace,
    /// The actor serves no longer, and is about to end.
    pub is_stopped: bool,
    /// A session has a lease or an open log, or may have one from before the takeover.
    pub has_leases: bool,
    /// A batch is not in all its shards, a transaction is open, or the result of a task waits for its turn.
    pub has_work: bool,
}

impl FreezeConditions<'_> {
    /// True if no file is blocked by a spill, truncate or purge. Purges of whole files do not count if they may go on.
    fn is_unblocked_for(&self, freeze: &Freeze) -> bool {
        if freeze.purges_may_go_on {
            self.namespace.is_unblocked_except_purges()
        } else {
            self.namespace.is_unblocked()
        }
    }
}

/// Work of the actor that follows from an event of the freezer.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::subtree) enum FreezeEffect {
    /// Recall all leases (R32).
    RecallLeases,
    /// Answer "busy" to the queued prepare requests, so that two frozen subtrees do not wait for each other (R18).
    RefusePrepares,
    /// Store the name of the root in its inode, because the map may have changed the name during the freeze (R15).
    RenameRoot,
}

/// The states between normal service and a freeze.
#[derive(Default)]
enum RunState {
    #[default]
    Running,
    /// The subtree serves, and waits until all leases of clients have ended (R32).
    Recalling(Freeze),
    /// The subtree waits until everything that ran is durable.
    Draining(Freeze),
    /// Nothing runs, and everything that ran is durable.
    Frozen(FreezeToken),
}

/// The freeze of a subtree, if there is one.
pub(in crate::subtree) struct Freezer {
    /// The subtree, for error messages.
    subtree: SubtreeId,
    state: RunState,
}

impl Freezer {
    /// Creates the state of a subtree that runs.
    pub fn new(subtree: SubtreeId) -> Self {
        Self { subtree, state: RunState::Running }
    }

    /// Handles an event. The caller carries out the effect before the next event.
    #[must_use]
    pub fn handle(&mut self, event: FreezeEvent, conditions: FreezeConditions<'_>) -> Option<FreezeEffect> {
        match event {
            FreezeEvent::Freeze(freeze) => self.begin(freeze, conditions),
            FreezeEvent::Thaw(token) => self.thaw(&token),
            FreezeEvent::CheckRecalled => self.check_recalled(conditions),
            FreezeEvent::CheckDrained => {
                self.check_drained(conditions);
                None
            }
        }
    }

    /// Begins to recall leases or to drain, or refuses the freeze.
    fn begin(&mut self, freeze: Freeze, conditions: FreezeConditions<'_>) -> Option<FreezeEffect> {
        if conditions.is_stopped || self.has_freeze() {
            let message = format!("{} is being split, merged or moved: try again afterwards", self.subtree);
            let _ = freeze.reply.send(Err(Error::new(Reason::InUse, message)));
            None
        } else if !conditions.is_unblocked_for(&freeze) {
            // A spill or truncate may take long. Nothing could be served until it ends, so the freeze is refused.
            let message = format!(
                "{} has files that are being moved to objects, truncated or purged: try again later",
                self.subtree
            );
            let _ = freeze.reply.send(Err(Error::new(Reason::Unavailable, message)));
            None
        } else if conditions.has_leases {
            self.state = RunState::Recalling(freeze);
            Some(FreezeEffect::RecallLeases)
        } else {
            self.state = RunState::Draining(freeze);
            Some(FreezeEffect::RefusePrepares)
        }
    }

    /// Ends the freeze that has this token. The thaw of a freeze that was refused, or has ended, changes nothing.
    fn thaw(&mut self, token: &FreezeToken) -> Option<FreezeEffect> {
        let has_token = match &self.state {
            RunState::Running => false,
            RunState::Recalling(freeze) | RunState::Draining(freeze) => freeze.token.is(token),
            RunState::Frozen(current) => current.is(token),
        };
        if !has_token {
            return None;
        }
        self.state = RunState::Running;
        Some(FreezeEffect::RenameRoot)
    }

    /// Begins to drain when the last lease has ended.
    fn check_recalled(&mut self, conditions: FreezeConditions<'_>) -> Option<FreezeEffect> {
        match std::mem::take(&mut self.state) {
            // Operations ran during the recalls, and may have blocked a file. So all checks are made again.
            RunState::Recalling(freeze) if !conditions.has_leases => self.begin(freeze, conditions),
            unchanged => {
                self.state = unchanged;
                None
            }
        }
    }

    /// Freezes a draining subtree when everything that ran is durable.
    fn check_drained(&mut self, conditions: FreezeConditions<'_>) {
        let is_idle = !conditions.is_stopped && !conditions.has_work;
        self.state = match std::mem::take(&mut self.state) {
            RunState::Draining(freeze) if is_idle && conditions.is_unblocked_for(&freeze) => {
                match freeze.reply.send(Ok(())) {
                    Ok(()) => RunState::Frozen(freeze.token),
                    // The supervisor has given up, so the subtree serves again.
                    Err(_) => RunState::Running,
                }
            }
            unchanged => unchanged,
        };
    }

    /// True if the subtree is frozen, or is about to be frozen.
    pub fn has_freeze(&self) -> bool {
        !matches!(self.state, RunState::Running)
    }

    /// True if operations may run, which they also do during the recalls.
    pub fn is_running(&self) -> bool {
        matches!(self.state, RunState::Running | RunState::Recalling(_))
    }

    /// True if everything that ran is durable, and nothing runs.
    pub fn is_frozen(&self) -> bool {
        matches!(self.state, RunState::Frozen(_))
    }
}

#[cfg(test)]
mod tests;
