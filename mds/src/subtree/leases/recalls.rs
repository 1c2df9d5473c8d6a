//! Conflicts and recalls (R29, R32, R39).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_mds_core::api::Reads;
use pando_mds_core::leases::{Access, Conflict};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::{DerivedRange, Recall};
use pando_proto::{ClientId, Ino};

use super::holder::OpenRecall;
use super::{Conditions, LeaseEffect, Leases};

/// The way in which a recall ends leases.
#[derive(Clone, Copy)]
struct LeaseEnd {
    /// The client keeps shared leases.
    keeps_shared: bool,
    /// The client probably gets the leases back soon (R68).
    keeps_copy: bool,
    /// The subtree is about to be frozen (R32).
    ends_all: bool,
    /// Another session, or the rank itself, needs the directories.
    is_for_others: bool,
    /// A request needs each of the directories.
    is_for_request: bool,
}

impl Leases {
    /// Recalls the leases that conflict with an ordinary request. Returns a directory for which the request has to wait.
    pub fn recall_for(&mut self, requester: ClientId, access: &Access, now: Duration) -> Option<Ino> {
        let conflicts = self.table.conflicts(requester, access, now);
        self.recall_conflicts(requester, &conflicts, access.discarded, now)
    }

    /// Recalls all leases on a directory, without a pause for new ones afterwards. Returns false if it has none.
    pub fn recall_directory(&mut self, requester: ClientId, dir: Ino, now: Duration) -> bool {
        let holders = self.table.holders_of(dir);
        let conflicts: Vec<_> = holders.map(|holder| Conflict { dir, holder, keeps_shared: false }).collect();
        self.recall_conflicts(requester, &conflicts, None, now).is_some()
    }

    /// Turns another session's exclusive lease on a directory into a shared one. Nothing waits for that.
    pub fn downgrade_others(&mut self, client: ClientId, dir: Ino, now: Duration) {
        // An exclusive lease is the only one on its directory.
        let first = self.table.holders_of(dir).next();
        if let Some(holder) = first.filter(|holder| *holder != client && self.table.has(*holder, dir, true)) {
            let wish = Recall { dirs: vec![dir.0], keeps_shared: true, ..Recall::default() };
            self.recall_on_request(holder, wish, now);
        }
    }

    pub(super) fn recall_conflicts(
        &mut self,
        requester: ClientId,
        conflicts: &[Conflict],
        discarded: Option<DerivedRange>,
        now: Duration,
    ) -> Option<Ino> {
        let mut dropped = BTreeMap::<ClientId, Vec<Ino>>::new();
        let end_for = |holder, keeps_shared, keeps_copy| LeaseEnd {
            keeps_shared,
            keeps_copy,
            ends_all: false,
            is_for_others: holder != requester,
            is_for_request: true,
        };
        for &Conflict { dir, holder, keeps_shared } in conflicts {
            if discarded.is_some_and(|range| range.contains(dir)) {
                dropped.entry(holder).or_default().push(dir);
            } else {
                self.recall(holder, vec![dir], end_for(holder, keeps_shared, true), now);
            }
        }
        // R127: a holder may have thousands of these. With a recall and a journal for each, its answers would come too late.
        for (holder, dirs) in dropped {
            self.recall(holder, dirs, end_for(holder, false, false), now);
        }
        conflicts.first().map(|conflict| conflict.dir)
    }

    /// Returns whether something waits for an exclusive lease of the client.
    pub fn is_needed_back(&self, client: ClientId) -> bool {
        self.holders.get(&client).is_some_and(|holder| holder.needed_since().is_some())
    }

    /// Recalls all leases in the subtree. For a quota or a cut, only the exclusive ones become shared ones (R97, R105).
    pub(super) fn recall_all(&mut self, conditions: &Conditions) {
        for client in self.holders.keys().copied().collect::<Vec<_>>() {
            self.recall_all_of(client, conditions);
        }
    }

    fn recall_all_of(&mut self, client: ClientId, conditions: &Conditions) {
        if self.between_turns.contains_key(&client) {
            self.close_log_if_unused(client);
        }
        if conditions.allow_leases() && conditions.bars_exclusive {
            let end = LeaseEnd {
                keeps_shared: true,
                keeps_copy: false,
                ends_all: true,
                is_for_others: false,
                is_for_request: false,
            };
            return self.send_recall(client, self.table.exclusive_dirs_of(client).collect(), end, conditions.now);
        }
        // A subtree that is not about to be frozen recalls all leases because the pool is full.
        let ends_all = conditions.is_freezing;
        let end = LeaseEnd {
            keeps_shared: false,
            keeps_copy: false,
            ends_all,
            is_for_others: ends_all,
            is_for_request: false,
        };
        self.recall(client, self.table.dirs_of(client).collect(), end, conditions.now);
    }

    /// Recalls leases that the client wants to give back. The recall orders their end with grants that are under way.
    pub(super) fn recall_on_request(&mut self, client: ClientId, wish: Recall, now: Duration) {
        let Recall { keeps_shared, keeps_copy, .. } = wish;
        let end = LeaseEnd { keeps_shared, keeps_copy, ends_all: false, is_for_others: false, is_for_request: false };
        self.send_recalls(client, wish.dirs.into_iter().map(Ino).collect(), end, now);
    }

    /// Recalls leases for which something waits.
    fn recall(&mut self, client: ClientId, dirs: Vec<Ino>, end: LeaseEnd, now: Duration) {
        let needed: BTreeSet<Ino> = dirs.iter().copied().collect();
        self.send_recalls(client, dirs, end, now);
        let Some(holder) = self.holders.get_mut(&client) else { return };
        for recall in holder.recalls.values_mut() {
            let is_news = recall.needed_since.is_none() || recall.is_for_freeze && !end.ends_all;
            if is_news && recall.dirs.iter().any(|dir| needed.contains(dir)) {
                recall.needed_since.get_or_insert(now);
                recall.is_for_freeze = end.ends_all;
            }
        }
    }

    /// Recalls shared leases apart from exclusive ones, because only the shared ones end by time (R31).
    fn send_recalls(&mut self, client: ClientId, dirs: Vec<Ino>, end: LeaseEnd, now: Duration) {
        let (exclusive, shared) = dirs.into_iter().partition(|dir| self.table.has(client, *dir, true));
        self.send_recall(client, exclusive, end, now);
        self.send_recall(client, shared, end, now);
    }

    /// Sends one recall for those of the leases that exist, and are not recalled yet.
    fn send_recall(&mut self, client: ClientId, mut dirs: Vec<Ino>, end: LeaseEnd, now: Duration) {
        dirs.retain(|dir| self.table.begin_recall(client, *dir));
        let Some(holder) = self.holders.get_mut(&client).filter(|_| !dirs.is_empty()) else { return };
        self.last_recall += 1;
        // Later renewals do not extend a recalled lease, because the client receives them after the recall.
        let shared_until = holder.time.note_recall(self.last_recall);
        let deadline = dirs.iter().all(|dir| !self.table.has(client, *dir, true)).then_some(shared_until);
        let LeaseEnd { keeps_shared, keeps_copy, ends_all, is_for_request, .. } = end;
        // Shared leases hold no changes, so the client has no reason to keep them.
        let is_optional = deadline.is_none() && !end.is_for_others;
        let numbers = dirs.iter().map(|dir| dir.0).collect();
        let recall = Recall { id: self.last_recall, dirs: numbers, keeps_shared, is_optional, keeps_copy, ends_all };
        let open = OpenRecall {
            dirs,
            keeps_shared,
            keeps_copy,
            is_for_request,
            began: now,
            needed_since: None,
            is_for_freeze: false,
            deadline,
        };
        holder.recalls.insert(recall.id, open);
        self.send(client, Reads::new(), Event::Recall(recall));
    }

    /// Ends a recall that the client has answered.
    pub(super) fn release(&mut self, client: ClientId, id: u64, conditions: &Conditions) {
        let recall = self.holders.get(&client).and_then(|holder| holder.recalls.get(&id));
        if let Some(recall) = recall.filter(|recall| recall.keeps_copy && !recall.keeps_shared) {
            self.effects.extend(recall.dirs.iter().map(|dir| LeaseEffect::BeginJournal(client, *dir, id)));
        }
        self.end_recall(client, id, conditions);
        if self.silent.answer(client, id) {
            self.effects.push(LeaseEffect::ReleaseRemovedFiles);
        }
    }

    /// Ends a recall that the client has answered, or whose leases have ended by time.
    pub(super) fn end_recall(&mut self, client: ClientId, id: u64, conditions: &Conditions) {
        let Some(recall) = self.holders.get_mut(&client).and_then(|holder| holder.recalls.remove(&id)) else { return };
        for dir in recall.dirs {
            if self.table.remove(client, dir) && recall.keeps_shared {
                self.table.insert(client, dir, false);
            }
            if let Some(since) = recall.needed_since {
                self.table.delay_backoff(dir, since, conditions.now);
            }
            self.resume_unless_recalled(dir);
        }
        if recall.keeps_copy {
            self.keep_log_for_next_turn(client, conditions.now);
        } else {
            self.close_log_if_unused(client);
        }
        if !conditions.allow_leases() || conditions.bars_exclusive {
            // The log may have created further directories.
            self.recall_all_of(client, conditions);
        }
    }

    /// Ends a recall that the client has declined, because its written data wait for space (R61).
    pub(super) fn cancel_recall(&mut self, client: ClientId, id: u64) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        if holder.recalls.get(&id).is_none_or(|recall| recall.deadline.is_some()) {
            return self.revoke(client, "the client has declined the recall of leases that hold no changes");
        }
        let Some(recall) = holder.recalls.remove(&id) else { return };
        for dir in recall.dirs {
            self.table.cancel_recall(client, dir);
            // After a recall of many leases, a job asks for its own directory, in which no change may be waiting.
            self.effects.push(if recall.is_for_request {
                LeaseEffect::FailRequests(client, dir)
            } else {
                LeaseEffect::ResumeDirectory(dir)
            });
        }
    }

    /// Resumes the jobs that wait for a directory, if its last recall has ended.
    pub(super) fn resume_unless_recalled(&mut self, dir: Ino) {
        if !self.table.is_recalled(dir) {
            self.effects.push(LeaseEffect::ResumeDirectory(dir));
        }
    }
}
