//! Change of the configuration: a copy becomes primary or member, and a primary begins to serve.

use std::sync::Arc;

use pando_proto::Error;

use super::member::Member;
use super::unreadable::RetryState;
use super::{Damage, OnDurable, Pg, Primary, Role, Stage, Waiter};
use crate::request::{Action, Configuration};
use crate::{Body, Position, Sessions, Stored};

impl Pg {
    /// Sets the sessions of the map. The caller does this before it calls [`configure`](Self::configure) with the same
    /// map.
    pub fn set_sessions(&mut self, sessions: Arc<Sessions>) {
        self.sessions = sessions;
        self.collect_garbage();
    }

    /// Sets the configuration of this PG from the map.
    pub fn configure(&mut self, configuration: Configuration) {
        if configuration.number < self.configuration.number.max(self.stored.promised) {
            // This copy has acted on a newer map already (R14, R25).
            return;
        }
        let is_same_number = configuration.number == self.configuration.number;
        self.configuration = configuration;
        if is_same_number {
            self.update_joiners();
            return;
        }
        let is_primary = self.configuration.members.first() == Some(&self.me);
        let has_copy = self.configuration.members.contains(&self.me) || self.configuration.joining.contains(&self.me);
        if has_copy && matches!(self.role, Role::Member(_)) && self.stored.promised == self.configuration.number {
            // The primary's probe arrived before the map.
            return;
        }
        match std::mem::replace(&mut self.role, Role::NonMember) {
            Role::Primary(mut primary) if is_primary => {
                primary.restart();
                self.become_primary(primary);
            }
            role => {
                if let Role::Primary(primary) = role {
                    let error = self.not_owner();
                    self.fail_pending(*primary, &error);
                }
                if is_primary {
                    self.become_primary(Box::new(Primary::new(self.headers_capacity)));
                } else if has_copy {
                    self.role = Role::Member(Box::default());
                }
            }
        }
    }

    /// Begins to act as the primary of the current configuration.
    fn become_primary(&mut self, mut primary: Box<Primary>) {
        if self.damage != Damage::None && self.configuration.number <= self.damaged_in_config {
            self.role = Role::Primary(primary);
            // The other members hold all acknowledged writes, as after a crash of this OSD.
            return if self.configuration.members.len() > 1 {
                self.step_down_outdated()
            } else {
                self.set_no_complete_copy()
            };
        }
        if self.damage != Damage::None {
            // The damaged content was not replaced.
            self.stepped_down_for_format = false;
        }
        self.damage = Damage::None;
        primary.loss_known_by = None;
        primary.stage = Stage::Promising;
        self.role = Role::Primary(primary);
        self.accept_partial_content();
        self.stored.promised = self.configuration.number;
        self.commit(vec![self.stored.to_change()], OnDurable::PrimaryPromised);
        self.probe_peers();
    }

    /// Makes incomplete content the valid one, if an administrator has just chosen this copy (R26).
    ///
    /// No other copy has had this content at any time. So it gets a new position without a row in the journal, and the
    /// other copies compare everything.
    fn accept_partial_content(&mut self) {
        let is_chosen = self.configuration.loss_accepted_at > self.stored.promised;
        if self.stored.incomplete && is_chosen && self.configuration.members.len() == 1 {
            let position = Position { config: self.configuration.number, seq: self.stored.position.seq + 1 };
            self.stored = Stored { position, ..Stored::default() };
            self.log.clear();
        }
    }

    /// The number of the primary's configuration is durable, and so are all earlier commits.
    pub(super) fn on_promise_durable(&mut self) {
        let promised = self.stored.promised;
        if promised != self.configuration.number {
            return;
        }
        let tail = self.stored.position.seq;
        let Some(primary) = self.primary() else { return };
        if primary.stage != Stage::Promising {
            return;
        }
        primary.stage = Stage::Peering;
        self.durable = tail;
        self.reconcile();
    }

    /// All members hold the same log: the primary loads the sessions' windows and begins to serve.
    pub(super) fn on_logs_equal(&mut self) {
        let position = self.stored.position;
        let tail = position.seq;
        let ticket = self.ticket();
        let Role::Primary(primary) = &mut self.role else { return };
        if primary.stage != Stage::Peering {
            return;
        }
        primary.decided = tail;
        self.stored.decided = position;
        if primary.windows.is_none() {
            primary.stage = Stage::Loading;
            primary.session_load = RetryState::new(ticket);
            self.actions.push(Action::LoadSessions(ticket));
        } else {
            self.serve();
        }
    }

    /// Begins to serve. All members hold the writes that were under way when the configuration changed (R25).
    pub(super) fn serve(&mut self) {
        let Some(primary) = self.primary() else { return };
        primary.stage = Stage::Active;
        let tail = primary.decided;
        if self.has_too_few_members() {
            self.refuse_waiting(tail);
        }
        self.decide(tail);
        self.collect_garbage();
        self.run_queued();
        self.reconcile();
    }

    /// Refuses the clients of writes that were under way when members were lost. All remaining members hold these
    /// writes, but they are too few to acknowledge them (R26, I1). A client that repeats its write gets the answer when
    /// there are enough members.
    fn refuse_waiting(&mut self, tail: u64) {
        let error = self.too_few_members();
        let Some(primary) = self.primary() else { return };
        let mut refused = Vec::new();
        for (_, waiters) in primary.waiting.range_mut(..=tail) {
            waiters.retain(|waiter| match waiter {
                Waiter::Reply(token, _) => {
                    refused.push(*token);
                    false
                }
                // The primary checks these again before they run.
                Waiter::Read(_) | Waiter::Purge(..) => true,
            });
        }
        for token in refused {
            self.reply(token, Err(error.clone()));
        }
    }

    /// Stops this primary, if a member has promised a higher configuration.
    pub(super) fn supersede(&mut self, promised: u64) {
        if promised <= self.configuration.number {
            return;
        }
        if let Role::Primary(_) = &self.role
            && let Role::Primary(primary) = std::mem::replace(&mut self.role, Role::NonMember)
        {
            let error = self.not_owner();
            self.fail_pending(*primary, &error);
        }
    }

    /// Refuses all requests that `primary` has not answered. Its undecided writes may survive or not.
    pub(super) fn fail_pending(&mut self, primary: Primary, error: &Error) {
        for waiter in primary.waiting.into_values().flatten() {
            if let Waiter::Reply(token, _) | Waiter::Purge(token, _) = waiter {
                self.reply(token, Err(error.clone()));
            }
        }
        let reads = primary.reads.into_keys();
        let mut loading: Vec<_> =
            primary.loading.into_values().flat_map(|(_, waiting)| waiting).map(|(token, _)| token).collect();
        loading.sort_unstable();
        let purges = primary.purges.into_values().map(|listing| listing.token);
        let held = primary.queued.into_iter().map(|(token, _)| token);
        for token in reads.chain(loading).chain(purges).chain(held) {
            self.reply(token, Err(error.clone()));
        }
    }

    /// Prepares for another member to become primary, because some ranks or OSDs cannot reach this one. Returns true if
    /// the caller has to ask the mon for it. Writes go on: members refuse them as soon as they follow the next primary
    /// (R25).
    pub fn step_down(&mut self) -> bool {
        self.primary().is_some_and(|primary| !std::mem::replace(&mut primary.is_stepping_down, true))
    }

    /// Refuses all queued requests.
    pub(super) fn refuse_queued(&mut self, error: &Error) {
        let Some(primary) = self.primary() else { return };
        for (token, _) in std::mem::take(&mut primary.queued) {
            self.reply(token, Err(error.clone()));
        }
    }

    /// A primary asks this copy to follow it, in a configuration that may be newer than the map of this OSD. The copy
    /// promises to refuse all lower configurations (R25).
    pub(super) fn promise(&mut self, from: pando_proto::OsdId, config: u64, ticket: u64) {
        if config < self.stored.promised || config < self.configuration.number {
            let promised = self.stored.promised.max(self.configuration.number);
            self.answer(from, Body::Refused { promised });
            return;
        }
        if let Role::Primary(_) = &self.role {
            if config == self.configuration.number {
                // Two primaries of one configuration: only a faulty OSD claims that.
                return;
            }
            self.supersede(config);
        }
        self.role = Role::Member(Box::new(Member::of(from)));
        self.stored.promised = config;
        if self.damage != Damage::None {
            self.damage = Damage::Reported;
            // After a restart, a joiner would else get only what it has missed, and keep the damage.
            let configuration = &self.configuration;
            if configuration.number == config
                && configuration.joining.contains(&self.me)
                && configuration.max_journal_bytes > 0
            {
                self.mark_incomplete(crate::Progress::default());
            }
        }
        let then = OnDurable::Send(from, self.position_reply(ticket));
        self.commit(vec![self.stored.to_change()], then);
    }
}

impl Primary {
    /// Removes the state that belongs to the previous configuration. Requests and caches stay.
    fn restart(&mut self) {
        self.is_stepping_down = false;
        self.peers.clear();
        self.pending_pull = None;
        self.cannot_pull.clear();
        self.inspection = None;
        self.write_blockers = 0;
        for read in self.reads.values_mut() {
            read.blocks_writes = false;
        }
        for token in &self.executing {
            // The read was evaluated under the previous configuration.
            if let Some(read) = self.reads.get_mut(token) {
                read.is_overtaken = true;
            }
        }
    }
}
