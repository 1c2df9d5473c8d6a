//! Peering: a new primary finds the newest content, and brings all members to the same log.
//!
//! Every member holds all acknowledged writes, unless it has lost some: because the disk did not keep what it had
//! confirmed, or because a damaged journal was truncated. Such a copy is an earlier state of itself. So the member with
//! the highest position holds all acknowledged writes, if any member does, and no other member may become primary. A
//! copy that is behind that member, and cannot catch up by its log, steps down (I1, R26).

use pando_proto::{Error, OsdId, Reason};

use super::peers::{Peer, State};
use super::{Pg, Primary, Role, Stage};
use crate::message::Entry;
use crate::position::Position;
use crate::request::Action;
use crate::{Body, CopyStatus};

impl Pg {
    /// Chooses how each copy with a known position gets the primary's content: by log entries or by a sync.
    pub(super) fn reconcile(&mut self) {
        let Some(primary) = self.primary() else { return };
        let stage = primary.stage;
        match stage {
            Stage::Peering if !self.holds_newest() => return,
            Stage::Peering | Stage::Active => {}
            _ => return,
        }
        let Some(primary) = self.primary() else { return };
        let peers = primary.peers.iter().filter(|(_, peer)| peer.is_member || stage == Stage::Active);
        let known: Vec<_> =
            peers.filter_map(|(osd, peer)| peer.known_status().map(|status| (*osd, status.clone()))).collect();
        let (own_position, loss_accepted_at) = (self.stored.position, self.configuration.loss_accepted_at);
        let is_lost_here = |status: &CopyStatus| {
            status.decided.config >= loss_accepted_at && status.decided.is_missing_at(own_position)
        };
        if let Some((osd, _)) = known.iter().find(|(_, status)| is_lost_here(status)) {
            return self.stop_lost_writes(*osd);
        }
        for (osd, status) in known {
            self.catch_up(osd, status);
        }
        self.advance();
    }

    /// Returns whether this copy holds everything that a complete member holds. If not, this copy gets the missing log
    /// entries from that member, or steps down. It does so when all members have reported their positions.
    fn holds_newest(&mut self) -> bool {
        let (own_position, incomplete) = (self.stored.position, self.stored.incomplete);
        let Some(primary) = self.primary() else { return false };
        let members = || primary.peers.values().filter(|peer| peer.is_member);
        let complete = members().any(|peer| peer.known_status().is_some_and(|status| !status.incomplete));
        let waiting = members().any(|peer| matches!(peer.state, State::Probing(_)));
        if incomplete {
            // This copy cannot stay primary, so it does not wait for the others. The next primary does.
            match (complete, waiting) {
                (true, _) => self.step_down_outdated(),
                (false, false) => self.set_no_complete_copy(),
                (false, true) => {}
            }
            return false;
        }
        if waiting || primary.pending_pull.is_some() {
            return false;
        }
        let Some((_, osd)) = primary.furthest().filter(|(position, _)| *position > own_position) else { return true };
        if primary.cannot_pull.contains(&osd) {
            self.step_down_outdated();
        } else {
            self.pull(osd);
        }
        false
    }

    /// Asks a member that is ahead for the log entries that this copy lacks.
    fn pull(&mut self, osd: OsdId) {
        let ticket = self.ticket();
        let after = self.stored.position;
        if let Some(primary) = self.primary() {
            primary.pending_pull = Some((osd, ticket));
        }
        self.send(osd, Body::Pull { ticket, after });
    }

    /// A member has sent log entries beyond the end of this copy's log. These writes may have been acknowledged.
    pub(super) fn pulled(&mut self, from: OsdId, ticket: u64, entries: Vec<Entry>) {
        let own_position = self.stored.position;
        let Some(primary) = self.primary() else { return };
        if primary.stage != Stage::Peering || primary.pending_pull != Some((from, ticket)) {
            return;
        }
        primary.pending_pull = None;
        let fits = entries.first().is_some_and(|entry| entry.previous == own_position)
            && entries.windows(2).all(|pair| pair[0].position == pair[1].previous);
        if !fits {
            // The member keeps its log in memory, and the log does not reach back so far.
            primary.cannot_pull.push(from);
        } else {
            // The caches show the state before these entries.
            primary.forget_caches();
            for entry in entries {
                let position = entry.position;
                self.adopt(entry, super::OnDurable::Adopted(position));
            }
        }
        self.reconcile();
    }

    /// Asks the mon to make another member primary, because this copy lacks content that the member holds. This copy
    /// must not overwrite that content.
    pub(super) fn step_down_outdated(&mut self) {
        let me = self.me;
        let Some(primary) = self.primary() else { return };
        if primary.stage == Stage::SteppingDown {
            return;
        }
        primary.stage = Stage::SteppingDown;
        self.actions.push(Action::Demote(me));
        let error = self.no_complete_copy();
        self.refuse_queued(&error);
    }

    /// Stops serving, because no member has complete content.
    pub(super) fn set_no_complete_copy(&mut self) {
        let Some(primary) = self.primary() else { return };
        primary.stage = Stage::NoCompleteCopy;
        let error = self.no_complete_copy();
        self.refuse_queued(&error);
    }

    /// Stops serving, because another copy knows of a decided write that this copy has lost. This copy must neither
    /// serve its content nor overwrite the other copy.
    fn stop_lost_writes(&mut self, osd: OsdId) {
        let mut stopped = Box::new(Primary::new(self.headers_capacity));
        stopped.stage = Stage::NoCompleteCopy;
        stopped.loss_known_by = Some(osd);
        if let Role::Primary(primary) = std::mem::replace(&mut self.role, Role::Primary(stopped)) {
            let error = self.no_complete_copy();
            self.fail_pending(*primary, &error);
            self.actions.push(Action::ReportLoss(osd));
        }
    }

    /// Returns the error for requests to a primary that serves nothing because content is lost.
    pub(super) fn no_complete_copy(&self) -> Error {
        let (id, me) = (self.id, self.me);
        let state = match &self.role {
            Role::Primary(primary) => (primary.stage, primary.loss_known_by),
            _ => (Stage::NoCompleteCopy, None),
        };
        let message = match state {
            (Stage::SteppingDown, _) => {
                format!("{me} lost a part of placement group {id}, which another member holds: that one takes over")
            }
            (_, Some(osd)) => {
                format!(
                    "{me} lost acknowledged writes of placement group {id}, of which {osd} knows: nothing is served"
                )
            }
            _ => {
                format!(
                    "placement group {id} has no complete copy: {me} holds a part, start the OSDs that hold the rest"
                )
            }
        };
        Error::new(Reason::Unavailable, message)
    }

    /// Sends a copy the log entries that it lacks, or starts a sync if the log does not reach back so far.
    fn catch_up(&mut self, osd: OsdId, status: CopyStatus) {
        let CopyStatus { position, incomplete, .. } = status;
        let (tail, decided) = (self.stored.position, self.stored.decided);
        let missing = if incomplete {
            None
        } else if position == tail {
            Some(Vec::new())
        } else {
            self.log.after(position)
        };
        let Some(primary) = self.primary() else { return };
        let stage = primary.stage;
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        let Some(missing) = missing else {
            if peer.is_blocked_by_space() {
                return;
            }
            // Before the primary serves, a member stays complete during its sync. That costs memory.
            if peer.is_member && (incomplete || stage == Stage::Active) {
                return self.demote(osd);
            }
            return self.start_sync(osd, status);
        };
        peer.state = State::Following;
        peer.is_required = true;
        peer.acked = position.seq;
        for entry in missing {
            self.send(osd, Body::Append(entry, decided));
        }
    }

    /// Asks the mon to make a member a joiner, because its content is, or soon will be, partly overwritten (R26). Such
    /// a member must not become primary. The primary does so even if fewer than `min_size` members remain: then it
    /// still answers reads, but it could not do so while it syncs a member.
    pub(super) fn demote(&mut self, osd: OsdId) {
        let Some(primary) = self.primary() else { return };
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        peer.state = State::Demoting;
        let asked = std::mem::replace(&mut peer.demotion_requested, true);
        primary.recount_write_blockers();
        if !asked {
            self.actions.push(Action::Demote(osd));
        }
        self.run_queued();
    }

    /// Ends peering if all members hold the whole log durably.
    pub(super) fn check_logs_equal(&mut self) {
        let (tail, durable) = (self.stored.position.seq, self.durable);
        let Some(primary) = self.primary() else { return };
        let holds_log = |peer: &Peer| !peer.is_member || (matches!(peer.state, State::Following) && peer.acked >= tail);
        if durable >= tail && primary.peers.values().all(holds_log) {
            self.on_logs_equal();
        }
    }
}

impl Peer {
    /// Returns the status that the copy has reported, until the primary acts on it.
    fn known_status(&self) -> Option<&CopyStatus> {
        match &self.state {
            State::Known(status) => Some(status),
            _ => None,
        }
    }
}

impl Primary {
    /// Returns the complete member with the highest position.
    fn furthest(&self) -> Option<(Position, OsdId)> {
        let members = self.peers.iter().filter(|(_, peer)| peer.is_member);
        let complete = members.filter_map(|(osd, peer)| peer.known_status().map(|status| (status, *osd)));
        let complete = complete.filter(|(status, _)| !status.incomplete).map(|(status, osd)| (status.position, osd));
        complete.max()
    }
}
