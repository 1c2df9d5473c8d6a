//! The log at the primary: submitting writes, and deciding them when all members hold them.

use std::sync::Arc;

use pando_proto::osd::Fullness;

use super::{OnDurable, Pg, Role, Stage, Waiter};
use crate::journal::Retention;
use crate::message::{Entry, PageRange, change_object};
use crate::position::Position;
use crate::request::{Action, Reply, Request, Token};
use crate::{Body, Change, Message};

impl Pg {
    /// Submits a write: to the own engine, and to all copies that receive writes. The reply is sent when the write is
    /// decided. Returns the number of the write.
    pub(super) fn submit(&mut self, mut changes: Vec<Change>, reply: Option<(Token, Reply)>) -> u64 {
        let previous = self.stored.position;
        let position = Position { config: self.configuration.number, seq: previous.seq + 1 };
        self.stored.position = position;
        let retention = self.retention();
        if let Role::Primary(primary) = &mut self.role {
            primary.journal.record(&mut changes, (previous, position), self.stored.decided.seq, retention);
        }
        self.room.spend(changes.iter().map(Change::weight).sum::<usize>() as u64);
        self.own_fullness = self.own_fullness.max(self.room.fullness());
        let mut all = Vec::with_capacity(changes.len() + 1);
        all.extend(changes.iter().cloned());
        all.push(self.stored.to_change());
        let entry = Entry { position, previous, changes: Arc::new(changes) };
        let (config, known) = (self.configuration.number, self.stored.decided);
        let Role::Primary(primary) = &mut self.role else { return position.seq };
        primary.touch(&entry);
        if let Some((token, reply)) = reply {
            primary.waiting.entry(position.seq).or_default().push(Waiter::Reply(token, reply));
        }
        for (osd, peer) in &mut primary.peers {
            if peer.receives_writes() {
                let message = Message { config, body: Body::Append(entry.clone(), known) };
                self.actions.push(Action::Send(*osd, message));
            }
        }
        self.log.push(entry);
        self.commit(all, OnDurable::Written(position));
        position.seq
    }

    /// Returns which rows of the journal the other copies need (R78).
    pub(super) fn retention(&self) -> Retention {
        let configuration = &self.configuration;
        let is_incomplete = configuration.has_absent || !configuration.joining.is_empty();
        if configuration.max_journal_bytes == 0 || configuration.members.len() == 1 && !is_incomplete {
            Retention::Nothing
        } else if is_incomplete && self.fullness() == Fullness::NotFull {
            Retention::UpTo(configuration.max_journal_bytes)
        } else {
            Retention::Recent
        }
    }

    /// Returns whether a write after this one may have changed a range.
    pub(super) fn is_overtaken(&self, range: &PageRange, read_after: u64) -> bool {
        let is_touched = |entry: &Entry| entry.changes.iter().any(|change| range.is_touched_by(change));
        !self.log.reaches_back_to(read_after, self.stored.position.seq) || self.log.above(read_after).any(is_touched)
    }

    /// Decides the writes that all members, and joiners that have caught up, hold durably.
    pub(super) fn advance(&mut self) {
        let durable = self.durable;
        let Role::Primary(primary) = &mut self.role else { return };
        if primary.stage == Stage::Peering {
            self.check_logs_equal();
            // Log entries from a member may be durable only now.
            return self.resume_syncs();
        }
        if primary.stage != Stage::Active {
            return;
        }
        let holding = primary.peers.values().filter(|peer| peer.must_acknowledge()).map(|peer| peer.acked).min();
        let decided = holding.map_or(durable, |others| others.min(durable));
        if decided > primary.decided {
            primary.decided = decided;
            self.decide(decided);
            self.run_queued();
        }
        self.confirm_joiners();
        self.resume_syncs();
        self.begin_inspection();
    }

    /// All writes up to `decided` are on all members: sends their replies, and continues the reads and purges that
    /// waited for them.
    pub(super) fn decide(&mut self, decided: u64) {
        let Role::Primary(primary) = &mut self.role else { return };
        for entry in self.log.above(primary.cleared_through) {
            if entry.position.seq > decided {
                break;
            }
            primary.cleared_through = entry.position.seq;
            self.stored.decided = entry.position;
            let seq = entry.position.seq;
            for change in entry.changes.iter() {
                match change {
                    Change::Put { key, .. } | Change::Delete { key } => {
                        if primary.undecided_records.get(key) == Some(&seq) {
                            primary.undecided_records.remove(key);
                        }
                    }
                    _ => {
                        if let Some(object) = change_object(change)
                            && primary.undecided_objects.get(&object) == Some(&seq)
                        {
                            primary.undecided_objects.remove(&object);
                        }
                    }
                }
            }
        }
        self.log.trim(decided);
        let (mut reads, mut purges) = (Vec::new(), Vec::new());
        while let Some(entry) = primary.waiting.first_entry() {
            if *entry.key() > decided {
                break;
            }
            for waiter in entry.remove() {
                match waiter {
                    Waiter::Reply(token, reply) => self.actions.push(Action::Reply(token, Ok(reply))),
                    Waiter::Read(token) => reads.push(token),
                    Waiter::Purge(token, purge) => purges.push((token, purge)),
                }
            }
        }
        for token in reads {
            self.try_read(token);
        }
        for (token, purge) in purges {
            self.run_or_queue(token, Request::Purge(purge));
        }
    }
}

impl super::Primary {
    /// Remembers what a write changes. Later reads of it wait for the write, and reads under way are repeated.
    fn touch(&mut self, entry: &Entry) {
        let seq = entry.position.seq;
        // Ranks send their keys in order, and a `BTreeMap` searches each node from its lowest key.
        for change in entry.changes.iter().rev() {
            match change {
                Change::Put { key, .. } | Change::Delete { key } => {
                    self.undecided_records.insert(key.clone(), seq);
                }
                _ => {
                    if let Some(object) = change_object(change) {
                        self.undecided_objects.insert(object, seq);
                    }
                }
            }
        }
        for token in &self.executing {
            if let Some(read) = self.reads.get_mut(token)
                && entry.changes.iter().any(|change| read.reads.are_touched_by(change))
            {
                read.is_overtaken = true;
            }
        }
    }
}
