//! Leases of clients on the directories of the subtree (docs/internals/protocol.md).
//!
//! [`Leases`] takes events, and returns the effects that the actor has to carry out.
//!
//! | module | contents |
//! |---|---|
//! | `events` | events, their conditions, and effects |
//! | `holder` | state of one session that uses leases |
//! | `streams` | begin and end of lease streams, renewals, timeouts |
//! | `grants` | requests for leases |
//! | `extra_memory` | the memory of the optional parts of grants |
//! | `recalls` | conflicts and recalls |
//! | `log` | the logs of sessions with exclusive leases |
//! | `silent` | sessions whose leases have ended by time |
//! | `usage` | the report about leases, and about the sessions that wait for them |
//! | `fence` | the fence for a session that loses exclusive leases |

mod events;
mod extra_memory;
mod fence;
mod grants;
mod holder;
mod log;
mod recalls;
mod silent;
mod streams;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_mds_core::api::Reads;
use pando_mds_core::leases::{EXCLUSIVE_LEASE_TIME, LeaseTable, LogInos};
use pando_proto::mds::LogRecord;
use pando_proto::mds::lease_event::Event as Outgoing;
use pando_proto::rights::Right;
use pando_proto::{ClientId, Ino, ShardId, SubtreeId};

pub(super) use self::events::{Conditions, LeaseEffect, LeaseEvent};
use self::extra_memory::ExtraMemory;
pub(super) use self::fence::fence_session;
pub(super) use self::grants::GrantDecision;
use self::holder::Holder;
use self::silent::SilentHolders;

/// The leases of a subtree, and their holders.
#[derive(Default)]
pub(super) struct Leases {
    /// The subtree whose directories are leased.
    subtree: SubtreeId,
    table: LeaseTable,
    holders: BTreeMap<ClientId, Holder>,
    /// Sessions that had exclusive leases before the takeover, and have not named them yet. Operations wait (R36).
    awaited: BTreeSet<ClientId>,
    /// Sessions whose leases have ended by time. Removed files are kept for them (R33).
    silent: SilentHolders,
    /// Holders with events to send or entries to run.
    active: BTreeSet<ClientId>,
    /// Sessions whose logs stay open between two turns, each with the time at which its log is closed (R67).
    between_turns: BTreeMap<ClientId, Duration>,
    extra_memory: ExtraMemory,
    /// The times at which the requests that wait for a turn run again, by directory.
    turn_timers: BTreeMap<Ino, Duration>,
    /// The id of the last recall.
    last_recall: u64,
    /// The time of the takeover.
    restored_at: Duration,
    /// The time at which the running timer was started.
    timer_started: Option<Duration>,
    /// The effects of the event that is being handled.
    effects: Vec<LeaseEffect>,
}

impl Leases {
    /// Creates the state after a takeover, from the `w/` records.
    pub fn restore(subtree: SubtreeId, records: Vec<(ShardId, ClientId, LogRecord)>, now: Duration) -> Self {
        let mut leases = Self { subtree, restored_at: now, ..Self::default() };
        for (shard, client, record) in records {
            let holder = leases.holders.entry(client).or_default();
            holder.heard = now;
            holder.log.may_write_objects = true;
            holder.log.position = holder.log.position.max(record.position);
            holder.log.shards.insert(shard, LogInos::of_record(&record));
            leases.awaited.insert(client);
        }
        leases
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: LeaseEvent, conditions: &Conditions) -> Vec<LeaseEffect> {
        match event {
            LeaseEvent::Attach(message) => self.attach(message, conditions),
            LeaseEvent::Request(message) => self.receive(message, conditions),
            LeaseEvent::Timer => self.check_timeouts(conditions),
            LeaseEvent::TurnOver(dir) => self.end_turn(dir),
            LeaseEvent::RecallAll => self.recall_all(conditions),
            LeaseEvent::Fenced(client) => self.end_holder(client, conditions.now),
            LeaseEvent::LogClosed(client, stream) => self.forget_holder(client, stream),
            LeaseEvent::SessionEnded(client) => self.forget_silent_holder(client),
        }
        std::mem::take(&mut self.effects)
    }

    /// Returns true if no session has a lease or an open log, or may have one from before the takeover.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty() && self.awaited.is_empty() && self.between_turns.is_empty()
    }

    /// Returns true if a session has an exclusive lease, or may have one from before the takeover.
    pub fn has_exclusive(&self) -> bool {
        !self.awaited.is_empty() || self.holders.keys().any(|client| self.table.exclusive_count(*client) > 0)
    }

    /// Does the same as [`has_exclusive`](Self::has_exclusive) for some directories.
    pub fn has_exclusive_on(&self, is_meant: impl Fn(Ino) -> bool) -> bool {
        let mut dirs = self.holders.keys().flat_map(|client| self.table.exclusive_dirs_of(*client));
        !self.awaited.is_empty() || dirs.any(is_meant)
    }

    /// Returns a session that may have unsent changes, and would soon lose them to a freeze because it is silent (R40).
    pub fn sleeping_writer(&self, now: Duration) -> Option<ClientId> {
        let is_asleep = |holder: &Holder| !holder.is_revoked && now > holder.last_heard() + EXCLUSIVE_LEASE_TIME / 2;
        let mut writers = self.holders.iter().filter(|(client, _)| self.table.exclusive_count(**client) > 0);
        writers.find(|(_, holder)| is_asleep(holder)).map(|(client, _)| *client)
    }

    /// Returns the granted leases.
    pub fn table(&self) -> &LeaseTable {
        &self.table
    }

    /// Returns true for a cache of release 0.6, which can use no lease on a separate file (R28).
    pub fn refuses_file_leases(&self, client: ClientId) -> bool {
        self.holders.get(&client).is_some_and(|holder| !holder.takes_file_leases)
    }

    /// Returns true if a session has a stream, a lease or a log.
    pub fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    /// Returns true until the exclusive leases from before the takeover are known (R36).
    pub fn awaits_holders(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the sessions that may have files open without handles (R33).
    pub fn silent_holders(&self) -> impl Iterator<Item = ClientId> {
        self.silent.clients()
    }

    /// Returns the sessions with leases or an open log, each with the right that it needs for them (R74).
    pub fn needed_rights(&self) -> Vec<(ClientId, Right)> {
        let with_right = |client: &ClientId| {
            if self.is_log_open(*client) || self.table.exclusive_count(*client) > 0 {
                return Some((*client, Right::Write));
            }
            self.table.dirs_of(*client).next().map(|_| (*client, Right::Read))
        };
        self.holders
            .iter()
            .filter(|(_, holder)| !holder.is_revoked)
            .filter_map(|(client, _)| with_right(client))
            .collect()
    }

    /// Returns the memory of the leases in bytes (I8).
    pub fn bytes(&self) -> usize {
        self.table.bytes()
    }

    /// Returns true if a client may still use leases of which the next owner would not know (R32).
    pub fn outlast(&self, now: Duration) -> bool {
        let has_leases = |client: &ClientId| self.table.dirs_of(*client).next().is_some();
        self.holders.iter().any(|(client, holder)| now < holder.time.shared_until() && has_leases(client))
    }

    /// Returns the holder for which operations have waited longest, and the beginning of that wait.
    pub fn oldest_wait(&self) -> Option<(ClientId, Duration)> {
        let since_takeover = self.awaited.first().map(|client| (*client, self.restored_at));
        let recalled = self.holders.iter().filter_map(|(client, holder)| Some((*client, holder.needed_since()?)));
        recalled.chain(since_takeover).min_by_key(|(_, since)| *since)
    }

    /// Queues an event for a client.
    fn send(&mut self, client: ClientId, reads: Reads, event: Outgoing) {
        if let Some(holder) = self.holders.get_mut(&client).filter(|holder| holder.events.is_some()) {
            holder.outbox.push_back((reads, event));
            self.active.insert(client);
        }
    }
}

#[cfg(test)]
mod tests;
