//! Requests for leases, and their answers (R28, R35, R67).

use std::time::Duration;

use pando_mds_core::api::Reads;
use pando_mds_core::leases::{Access, Conflict, LeaseRequest, MAX_EXCLUSIVE_LEASES, MAX_LOG_ENTRIES, MAX_MORE_INODES};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::{Acquire, DirectoryLease, Grant, Recall};
use pando_proto::{ClientId, Ino};

use super::{Conditions, LeaseEffect, Leases};

/// Requests for leases, and events, that may be open for one session (I8).
const MAX_OPEN_GRANTS: usize = 128;
/// The lease table may take one part in so many of the rank's memory.
const TABLE_SHARE: u64 = 8;

/// The decision about a request for a lease.
#[derive(Debug, PartialEq, Eq)]
pub enum GrantDecision {
    /// The session has the lease.
    Granted,
    /// The request has to run again when the jobs of the directory are resumed.
    Wait,
    /// The request has to wait as for `Wait`. The caller reports [`TurnOver`](super::LeaseEvent::TurnOver) after this time.
    WaitForTurn(Duration),
    /// The session has to send ordinary requests.
    Denied,
}

impl Leases {
    /// Counts a request for a lease that has arrived.
    pub(super) fn queue_acquire(&mut self, client: ClientId, mut request: Acquire) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        if request.name.len() > pando_proto::MAX_PATH_BYTES {
            return self.revoke(client, "a request for a lease has a name that is too long");
        }
        // The copy does not keep the buffer of the stream alive (I8).
        request.name = bytes::Bytes::copy_from_slice(&request.name);
        request.more_files.truncate(MAX_MORE_INODES);
        request.more_files.shrink_to_fit();
        holder.open_acquires += 1;
        let is_congested = holder.open_acquires + holder.backlog() > MAX_OPEN_GRANTS;
        self.effects.push(LeaseEffect::Acquire { client, stream: holder.stream, request, is_congested });
    }

    /// Grants a lease that was asked for on the stream with this number, or recalls the leases that conflict with it.
    /// The session of a granted lease keeps an exclusive one, so `lease` may become exclusive.
    pub fn decide_grant(
        &mut self,
        client: ClientId,
        stream: u64,
        lease: &mut DirectoryLease,
        conditions: &Conditions,
    ) -> GrantDecision {
        if !self.holders.get(&client).is_some_and(|holder| holder.stream == stream && !holder.is_revoked) {
            return GrantDecision::Denied;
        }
        let dir = Ino(lease.dir);
        let conflicts = match self.request_lease(client, lease, conditions) {
            LeaseRequest::Denied => return GrantDecision::Denied,
            LeaseRequest::Wait(until, wanted) => return self.wait_for_turn(dir, until, &wanted, conditions.now),
            LeaseRequest::Recall(conflicts) => conflicts,
        };
        if self.recall_conflicts(client, &conflicts, None, conditions.now).is_some() || self.table.is_recalled(dir) {
            return GrantDecision::Wait;
        }
        // A request for further records does not begin a new turn.
        if !self.table.has(client, dir, lease.exclusive) {
            self.table.grant(client, dir, lease.exclusive, conditions.now);
        }
        lease.exclusive = self.table.has(client, dir, true);
        if lease.exclusive {
            self.between_turns.remove(&client);
        }
        GrantDecision::Granted
    }

    /// Decides a request for which no call waits. It recalls no lease, and the new lease has no turn (R92).
    pub fn decide_guess(
        &mut self,
        client: ClientId,
        stream: u64,
        lease: &mut DirectoryLease,
        conditions: &Conditions,
    ) -> GrantDecision {
        let dir = Ino(lease.dir);
        if !self.table.is_free_for(client, dir, lease.exclusive) {
            return GrantDecision::Denied;
        }
        let is_new = !self.table.has(client, dir, lease.exclusive);
        let decision = self.decide_grant(client, stream, lease, conditions);
        if is_new && decision == GrantDecision::Granted {
            self.table.insert(client, dir, lease.exclusive);
        }
        decision
    }

    /// Notes an entry of a log with this access. More sessions take turns if these have many entries (R67).
    pub fn note_entry(&mut self, access: &Access) {
        for dir in &access.changed {
            self.table.note_change(*dir);
        }
    }

    /// Notes a change of locks with this access. More sessions take turns in such a directory (R67).
    pub fn note_locks(&mut self, access: &Access, now: Duration) {
        for dir in &access.changed {
            self.table.note_lock(*dir, now);
        }
    }

    /// Tells holders that another session waits for the end of their turn.
    fn wait_for_turn(&mut self, dir: Ino, until: Duration, wanted: &[Conflict], now: Duration) -> GrantDecision {
        for &Conflict { holder, keeps_shared, .. } in wanted {
            let wish = Recall { dirs: vec![dir.0], keeps_shared, keeps_copy: true, ..Recall::default() };
            self.send(holder, Reads::new(), Event::Wanted(wish));
        }
        if self.turn_timers.get(&dir).is_some_and(|earlier| *earlier <= until) {
            return GrantDecision::Wait;
        }
        self.turn_timers.insert(dir, until);
        GrantDecision::WaitForTurn(until.saturating_sub(now))
    }

    /// Lets the requests for a directory run again. They recall the leases whose turn is over.
    pub(super) fn end_turn(&mut self, dir: Ino) {
        self.turn_timers.remove(&dir);
        self.effects.push(LeaseEffect::ResumeDirectory(dir));
    }

    fn request_lease(&mut self, client: ClientId, lease: &DirectoryLease, conditions: &Conditions) -> LeaseRequest {
        let dir = Ino(lease.dir);
        if self.table.has(client, dir, lease.exclusive) {
            return LeaseRequest::Recall(Vec::new());
        }
        let exclusive_count = self.table.exclusive_count(client);
        let has_room = (self.table.bytes() as u64) < conditions.budget_bytes / TABLE_SHARE
            && (!lease.exclusive
                || exclusive_count + MAX_LOG_ENTRIES < MAX_EXCLUSIVE_LEASES && !conditions.bars_exclusive);
        // R61: a client that keeps exclusive leases on a full pool cannot use ordinary requests for all its reads.
        let waits_for_space = !lease.exclusive && exclusive_count > 0 && !conditions.is_freezing;
        if !has_room || !(conditions.allow_leases() || waits_for_space) || conditions.has_transaction {
            return LeaseRequest::Denied;
        }
        self.table.request(client, dir, lease.exclusive, conditions.now)
    }

    /// Queues the answer to a request of the stream with this number. The answer leaves when `reads` are durable.
    pub fn answer_acquire(&mut self, client: ClientId, stream: u64, grant: Grant, reads: Reads) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        holder.open_acquires = holder.open_acquires.saturating_sub(1);
        if holder.stream == stream && !holder.is_revoked {
            let grant = self.extra_memory.admit(grant);
            self.send(client, reads, Event::Grant(grant));
        }
    }
}
