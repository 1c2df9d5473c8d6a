//! The primary's view of the other copies.

use pando_proto::OsdId;
use pando_proto::osd::Fullness;

use super::sync::Sync;
use super::{Pg, Role};
use crate::position::Position;
use crate::request::Action;
use crate::{Body, CopyStatus, Message};

/// State of another copy, as the primary knows it.
pub(super) struct Peer {
    /// The copy is a member of the configuration; else it is a joiner.
    pub is_member: bool,
    /// The way in which the copy gets the primary's content.
    pub state: State,
    /// All writes up to this number are durable on the copy.
    pub acked: u64,
    /// The copy is a joiner that has caught up. Writes wait for it before the map makes it a member (R26).
    pub is_required: bool,
    /// The mon was asked to make the joiner a member. Writes wait for it until the map shows the result.
    pub confirmation_requested: bool,
    /// The mon was asked to make the member a joiner.
    pub demotion_requested: bool,
    /// The fullness of the copy's disk at its last report.
    pub fullness: Fullness,
}

/// The way in which a copy gets the primary's content.
pub(super) enum State {
    /// The primary has asked for the position of the copy, with this ticket.
    Probing(u64),
    /// The copy has reported its status, and the primary has not acted on it yet.
    Known(CopyStatus),
    /// The primary copies its content to the copy, as far as it differs.
    Syncing(Box<Sync>),
    /// The copy holds a part of the log from its beginning, and receives the rest.
    Following,
    /// The copy is a member that needs all content. The mon was asked to make it a joiner.
    Demoting,
}

impl Peer {
    fn new(is_member: bool, ticket: u64) -> Self {
        Self {
            is_member,
            state: State::Probing(ticket),
            acked: 0,
            is_required: false,
            confirmation_requested: false,
            demotion_requested: false,
            fullness: Fullness::NotFull,
        }
    }

    /// Returns whether the copy receives new writes.
    pub(super) fn receives_writes(&self) -> bool {
        match &self.state {
            State::Following => true,
            State::Syncing(sync) => sync.receives_writes(),
            _ => false,
        }
    }

    /// Returns whether a full disk prevents the sync of a joiner. The sync would fill the disk until the OSD stops.
    /// This does not apply if the mon may have made the joiner a member already. A joiner that needs only log entries
    /// gets them in spite of the full disk: else an OSD that was away for a moment would never get the deletes that
    /// free its space (I9).
    pub(super) fn is_blocked_by_space(&self) -> bool {
        self.fullness != Fullness::NotFull && !self.is_member && !self.confirmation_requested
    }

    /// Returns whether writes wait for the copy.
    pub(super) fn must_acknowledge(&self) -> bool {
        self.is_member || self.is_required
    }
}

impl Pg {
    /// Asks all other copies of the configuration for their positions.
    pub(super) fn probe_peers(&mut self) {
        let members = self.configuration.members.iter().map(|osd| (*osd, true));
        let joiners = self.configuration.joining.iter().map(|osd| (*osd, false));
        let others: Vec<_> = members.chain(joiners).filter(|(osd, _)| *osd != self.me).collect();
        for (osd, member) in others {
            let ticket = self.ticket();
            if let Some(primary) = self.primary() {
                primary.peers.insert(osd, Peer::new(member, ticket));
            }
            self.send(osd, Body::Probe { ticket });
        }
    }

    /// The list of joiners has changed within a configuration.
    pub(super) fn update_joiners(&mut self) {
        let joining = self.configuration.joining.clone();
        let Some(primary) = self.primary() else { return };
        primary.peers.retain(|osd, peer| peer.is_member || joining.contains(osd));
        primary.recount_write_blockers();
        let new: Vec<_> = joining.into_iter().filter(|osd| !primary.peers.contains_key(osd)).collect();
        for osd in new {
            let ticket = self.ticket();
            if let Some(primary) = self.primary() {
                primary.peers.insert(osd, Peer::new(false, ticket));
            }
            self.send(osd, Body::Probe { ticket });
        }
        self.advance();
        self.run_queued();
    }

    /// A stream to another OSD was opened. Messages that were sent before may be lost.
    pub fn peer_connected(&mut self, osd: OsdId) {
        self.probe(osd);
    }

    /// The stream to another OSD has broken. If the OSD is a joiner, writes no longer wait for it.
    pub fn peer_disconnected(&mut self, osd: OsdId) {
        let ticket = self.ticket();
        let Some(primary) = self.primary() else { return };
        primary.pending_pull = primary.pending_pull.filter(|(asked, _)| *asked != osd);
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        peer.state = State::Probing(ticket);
        peer.is_required &= peer.confirmation_requested;
        primary.recount_write_blockers();
        self.advance();
        self.run_queued();
    }

    /// The shell calls this regularly. Repeats questions without an answer and reads that have failed, and deletes what
    /// is not needed any more.
    pub fn tick(&mut self) {
        self.report_damage();
        self.check_inspection();
        self.retry_discard();
        let Some(primary) = self.primary() else { return };
        let probing = |peer: &Peer| match peer.state {
            State::Probing(ticket) => Some(ticket),
            _ => None,
        };
        let silent: Vec<_> =
            primary.peers.iter().filter_map(|(osd, peer)| probing(peer).map(|ticket| (*osd, ticket))).collect();
        for (osd, ticket) in silent {
            self.send(osd, Body::Probe { ticket });
        }
        self.retry_pages();
        self.retry_failed_reads();
        self.collect_garbage();
        self.trim_journal();
        self.scan_next();
    }

    /// Asks a copy for its position again.
    fn probe(&mut self, osd: OsdId) {
        let ticket = self.ticket();
        let Some(primary) = self.primary() else { return };
        // The answer to the pull may be lost.
        primary.pending_pull = primary.pending_pull.filter(|(asked, _)| *asked != osd);
        let Some(peer) = primary.peers.get_mut(&osd) else { return };
        peer.state = State::Probing(ticket);
        primary.recount_write_blockers();
        self.send(osd, Body::Probe { ticket });
        self.run_queued();
    }

    /// Sends a message as the primary of the current configuration.
    pub(super) fn send(&mut self, to: OsdId, body: Body) {
        let config = self.configuration.number;
        self.actions.push(Action::Send(to, Message { config, body }));
    }

    /// Handles a message from another OSD. Messages of other configurations are refused or ignored.
    pub fn message(&mut self, from: OsdId, message: Message) {
        if message.body.is_from_primary() {
            return self.handle_primary_message(from, message);
        }
        if self.primary().is_none_or(|primary| !primary.peers.contains_key(&from)) {
            // This copy has asked that OSD nothing.
            return;
        }
        match message.body {
            Body::Refused { promised } if promised > self.configuration.number => return self.supersede(promised),
            _ if message.config != self.configuration.number => return,
            _ => {}
        }
        match message.body {
            Body::Position { ticket, status } => self.peer_position(from, ticket, status),
            Body::Ack { position, fullness } => {
                self.peer_acked(from, position);
                self.peer_space(from, fullness);
            }
            Body::Synced { ticket, equal } => self.synced(from, ticket, equal),
            Body::Refused { .. } => {
                // The copy lacks an earlier write, or is damaged.
                let asked = |peer: &Peer| matches!(peer.state, State::Probing(_));
                let peer = self.primary().and_then(|primary| primary.peers.get(&from));
                if peer.is_some_and(|peer| !asked(peer)) {
                    self.probe(from);
                }
            }
            Body::Entries { ticket, entries } => self.pulled(from, ticket, entries),
            Body::Inspected { ticket, page } => self.peer_page(from, ticket, page.map(|page| *page)),
            _ => {}
        }
    }

    fn peer_position(&mut self, from: OsdId, ticket: u64, status: CopyStatus) {
        let Some(primary) = self.primary() else { return };
        let Some(peer) = primary.peers.get_mut(&from) else { return };
        match &peer.state {
            State::Probing(asked) if *asked == ticket => {
                peer.fullness = status.fullness;
                peer.state = State::Known(status);
                self.reconcile();
            }
            State::Syncing(sync) if sync.is_finishing(ticket) && !status.incomplete => {
                peer.state = State::Following;
                peer.is_required = true;
                peer.acked = peer.acked.max(status.position.seq);
                self.advance();
            }
            _ => {}
        }
    }

    fn peer_acked(&mut self, from: OsdId, position: Position) {
        let Some(primary) = self.primary() else { return };
        let Some(peer) = primary.peers.get_mut(&from) else { return };
        if peer.receives_writes() {
            peer.acked = peer.acked.max(position.seq);
            self.advance();
        }
    }

    /// The disk of another copy has become full, or has space again.
    fn peer_space(&mut self, from: OsdId, fullness: Fullness) {
        let Some(primary) = self.primary() else { return };
        let Some(peer) = primary.peers.get_mut(&from) else { return };
        if std::mem::replace(&mut peer.fullness, fullness) == fullness {
            return;
        }
        match &peer.state {
            State::Known(_) => self.reconcile(),
            State::Syncing(_) if peer.is_blocked_by_space() => {
                // The copy shall receive no writes, and other writes shall not fail because of it.
                peer.is_required = false;
                self.probe(from);
                self.advance();
            }
            _ => {}
        }
    }

    /// Returns the fullness of the fullest copy that receives writes (I9).
    pub fn fullness(&self) -> Fullness {
        let Role::Primary(primary) = &self.role else { return self.own_fullness };
        let writing = primary.peers.values().filter(|peer| peer.must_acknowledge() || peer.receives_writes());
        writing.map(|peer| peer.fullness).fold(self.own_fullness, Ord::max)
    }

    /// Asks the mon to make joiners members, if they hold all decided writes and new writes wait for them (R26).
    pub(super) fn confirm_joiners(&mut self) {
        let Role::Primary(primary) = &mut self.role else { return };
        let decided = primary.decided;
        for (osd, peer) in &mut primary.peers {
            let ready = !peer.is_member && peer.is_required && !peer.confirmation_requested && peer.acked >= decided;
            if ready && matches!(peer.state, State::Following) {
                peer.confirmation_requested = true;
                self.actions.push(Action::Confirm(*osd));
            }
        }
    }
}
