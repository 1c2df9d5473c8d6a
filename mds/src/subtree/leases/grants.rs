//! Requests for leases, and their answers (R28, R35).

use pando_mds_core::api::Reads;
use pando_mds_core::leases::{Conflict, MAX_EXCLUSIVE_LEASES, MAX_LOG_ENTRIES};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::{Acquire, DirectoryLease, Grant};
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
        let Some(conflicts) = self.conflicts_of_lease(client, lease, conditions) else { return GrantDecision::Denied };
        if self.recall_conflicts(client, &conflicts, conditions.now).is_some() || self.table.is_recalled(dir) {
            return GrantDecision::Wait;
        }
        lease.exclusive |= self.table.has(client, dir, true);
        self.table.insert(client, dir, lease.exclusive);
        GrantDecision::Granted
    }

    /// Returns the leases that have to end before a lease is granted, or `None` if the lease is denied.
    fn conflicts_of_lease(
        &mut self,
        client: ClientId,
        lease: &DirectoryLease,
        conditions: &Conditions,
    ) -> Option<Vec<Conflict>> {
        let dir = Ino(lease.dir);
        if self.table.has(client, dir, lease.exclusive) {
            return Some(Vec::new());
        }
        let exclusive_count = self.table.exclusive_count(client);
        let has_room = (self.table.bytes() as u64) < conditions.budget_bytes / TABLE_SHARE
            && (!lease.exclusive || exclusive_count + MAX_LOG_ENTRIES < MAX_EXCLUSIVE_LEASES);
        // R61: a client that keeps exclusive leases on a full pool cannot use ordinary requests for all its reads.
        let waits_for_space = !lease.exclusive && exclusive_count > 0 && !conditions.is_freezing;
        if !has_room || !(conditions.allow_leases() || waits_for_space) || conditions.has_transaction {
            return None;
        }
        self.table.request(client, dir, lease.exclusive, conditions.now)
    }

    /// Queues the answer to a request of the stream with this number. The answer leaves when `reads` are durable.
    pub fn answer_acquire(&mut self, client: ClientId, stream: u64, grant: Grant, reads: Reads) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        holder.open_acquires = holder.open_acquires.saturating_sub(1);
        if holder.stream == stream && !holder.is_revoked {
            self.send(client, reads, Event::Grant(grant));
        }
    }
}
