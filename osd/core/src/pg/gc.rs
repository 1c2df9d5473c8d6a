//! Deletion of windows of ended sessions, of tombstones that no request needs any more (R22, R55), and of old rows of
//! the journal (R78).

use super::Pg;
use crate::request::{Action, Load, Request};
use crate::{Change, ObjectKey, keys};
use pando_proto::ClientId;

/// Windows, and tombstones, that one round deletes.
const MAX_DELETES_PER_ROUND: usize = 256;

impl Pg {
    /// Deletes windows and tombstones that no session needs.
    pub(super) fn collect_garbage(&mut self) {
        if !self.may_write() || !self.status().active || self.has_too_few_members() {
            return;
        }
        self.delete_ended_windows();
        let expired = self.sessions.expired_tombstones();
        for _ in 0..MAX_DELETES_PER_ROUND {
            let Some(object) = self.primary().and_then(|primary| primary.tombstones.pop_expired(expired)) else {
                break;
            };
            self.request(0, Request::ForgetTombstone(object));
        }
    }

    /// Deletes old rows of the journal, if the writes of clients do not. This happens at each tick.
    pub(super) fn trim_journal(&mut self) {
        let may_write = self.may_write() && self.status().active && !self.has_too_few_members();
        let retention = self.retention();
        if may_write && self.primary().is_some_and(|primary| primary.journal.has_backlog(primary.decided, retention)) {
            self.submit(Vec::new(), None);
        }
    }

    fn delete_ended_windows(&mut self) {
        let sessions = self.sessions.clone();
        let Some(primary) = self.primary() else { return };
        let Some(windows) = &mut primary.windows else { return };
        let ended = |client: &ClientId| client.0 < sessions.next_client_id && !sessions.live.contains(client);
        let ended_clients: Vec<_> = windows.keys().copied().filter(ended).take(MAX_DELETES_PER_ROUND).collect();
        if ended_clients.is_empty() {
            return;
        }
        for client in &ended_clients {
            windows.remove(client);
        }
        let deletes = ended_clients.into_iter().map(|client| Change::Delete { key: keys::session(client) }).collect();
        self.submit(deletes, None);
    }

    /// Deletes a tombstone, if the object still is one.
    pub(super) fn forget_tombstone(&mut self, object: ObjectKey) {
        let expired = self.sessions.expired_tombstones();
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        let Some((header, _)) = primary.headers.get(&object).copied() else {
            return self.load(Load::Header(object), 0, Request::ForgetTombstone(object));
        };
        // A write may have created the object again meanwhile.
        if header.is_none_or(|header| !header.deleted || header.sessions_before > expired) {
            return;
        }
        let seq = self.submit(vec![Change::Forget { object }], None);
        if let Some(primary) = self.primary() {
            primary.headers.put(object, None, seq, durable);
        }
    }

    /// Reads the next page in the search for old tombstones. This happens at each tick.
    pub(super) fn scan_next(&mut self) {
        if !self.status().active {
            return;
        }
        let ticket = self.ticket();
        let expired = self.sessions.expired_tombstones();
        let submitted = self.stored.position.seq;
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        if let Some(after) = primary.tombstones.next_page(expired, submitted, durable, ticket) {
            self.actions.push(Action::ListTombstones { ticket, after });
        }
    }

    /// The shell has listed a page of objects: the tombstones with their
    /// [`sessions_before`](crate::ObjectHeader::sessions_before), and the last object of the page unless it was the
    /// last page.
    pub fn tombstones_listed(&mut self, ticket: u64, found: Vec<(ObjectKey, u64)>, next: Option<ObjectKey>) {
        if let Some(primary) = self.primary() {
            primary.tombstones.add_page(ticket, found, next);
        }
    }

    /// The shell could not list a page of objects.
    pub fn tombstones_unreadable(&mut self, ticket: u64) {
        let expired = self.sessions.expired_tombstones();
        if let Some(primary) = self.primary() {
            primary.tombstones.fail_page(ticket, expired);
        }
    }
}
