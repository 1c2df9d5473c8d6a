//! Begin and end of lease streams, renewals and timeouts (R31, R36, R40, R54).

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Reads;
use pando_mds_core::leases::{EXCLUSIVE_LEASE_TIME, MAX_EXCLUSIVE_LEASES, MAX_LOG_ENTRIES};
use pando_proto::mds::lease_event::Event as Outgoing;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::{Renew, Renewed};
use pando_proto::rights::Right;
use pando_proto::{ClientId, Epoch, Ino, SubtreeId};

use super::{Conditions, LeaseEffect, Leases};
use crate::subtree::actor::messages::{AttachHolder, HolderRequest};

/// Time between two checks for leases that have ended.
const TIMER_INTERVAL: Duration = Duration::from_millis(100);
/// A timer that is so late shows that the rank did not run, and could not hear its clients.
const PAUSE_TIME: Duration = Duration::from_secs(1);
/// Time after which the rank reports a client that answers, but does not end a recalled lease.
const SLOW_RECALL_TIME: Duration = Duration::from_secs(30);

/// Returns the answer to a renewal, without its times.
fn terms_of_renewal(client: ClientId, subtree: SubtreeId, conditions: &Conditions) -> Renewed {
    let map = &conditions.map;
    let limits = map.sessions.get(&client).and_then(|session| map.limits_of(&session.identity));
    Renewed {
        sent: 0,
        remaining: 0,
        // R54: the token is issued now. The answer may leave after a fence.
        token_epoch: conditions.token.0,
        needs_signed_tokens: limits.is_some(),
        is_read_only: limits.is_some_and(|user| map.right_of(&user, subtree) < Right::Write),
    }
}

impl Leases {
    /// Begins a lease stream. The session keeps the exclusive leases that it names, and no others (R36).
    pub(super) fn attach(&mut self, message: AttachHolder, conditions: &Conditions) {
        let AttachHolder { client, attach, events, stop_guard, time } = message;
        if self.holders.get(&client).is_some_and(|holder| attach.stream <= holder.stream) {
            return;
        }
        // A client that names no exclusive lease may have lost its log, and its writes may still be on their way. The
        // client tries again after the fence.
        if attach.exclusive.is_empty() && self.needs_fence(client, &conditions.map) {
            self.remove_holder(client, conditions);
        }
        let holder = self.holders.entry(client).or_default();
        if holder.awaits_fence {
            return;
        }
        holder.end_stream();
        time.extend(holder.time.shared_until());
        holder.heard = holder.heard.max(holder.time.renewed_at());
        holder.time = time;
        holder.stream = attach.stream;
        holder.takes_file_leases = attach.takes_file_leases;
        holder.events = Some(events);
        holder.stop_guard = Some(stop_guard);
        holder.outbox.clear();
        holder.log.queue.clear();
        holder.log.acks.clear();
        holder.log.advice = None;
        // Directories of entries that have not arrived yet are not in the table.
        let may_continue = !holder.is_revoked
            && !holder.log.shards.is_empty()
            && !self.between_turns.contains_key(&client)
            && attach.exclusive.len() <= MAX_EXCLUSIVE_LEASES
            && !attach.exclusive.iter().any(|dir| self.table.is_leased_to_other(client, Ino(*dir)));
        if !attach.exclusive.is_empty() && !may_continue {
            return self.revoke(client, "the rank has not heard from this client for too long");
        }
        // Entries without changes are acknowledged, but not stored.
        let stored = if attach.exclusive.is_empty() { 0 } else { holder.log.position };
        let position = attach.position.min(u64::MAX / 2).max(stored);
        holder.log.position = position;
        holder.is_revoked = false;
        holder.heard = conditions.now;
        let reads = holder.log.last_batch.into_iter().collect();
        tracing::debug!(%client, position, is_awaited = self.awaited.contains(&client), "a lease stream starts");
        self.send(client, reads, Outgoing::Attached(position));
        // R33: a client registers its open files before it begins another stream.
        self.forget_silent_holder(client);
        self.end_leases_of(client);
        for dir in attach.exclusive {
            self.table.insert(client, Ino(dir), true);
        }
        self.close_log_if_unused(client);
    }

    /// Handles a later message of a lease stream.
    pub(super) fn receive(&mut self, message: HolderRequest, conditions: &Conditions) {
        let HolderRequest { client, stream, request, memory } = message;
        let Some(holder) = self.holders.get(&client).filter(|holder| holder.stream == stream) else { return };
        match request {
            _ if holder.is_revoked => {}
            _ if holder.outbox.len() + holder.log.acks.len() > 4 * MAX_LOG_ENTRIES => {
                self.revoke(client, "too many requests wait for their answers");
            }
            Request::Renew(renew) => self.renew(client, renew, conditions),
            Request::Acquire(acquire) => self.queue_acquire(client, acquire),
            Request::GiveBack(wish) => self.recall_on_request(client, wish, conditions.now),
            Request::Release(id) => self.release(client, id, conditions),
            Request::Keep(id) => self.cancel_recall(client, id),
            Request::Log(log) => self.queue_entries(client, log.entries, memory, conditions.now),
            Request::Detach(_) => self.remove_holder(client, conditions),
            Request::Attach(_) => self.revoke(client, "the stream was attached twice"),
        }
    }

    /// Extends the leases of a client that has received the open recalls (R31).
    fn renew(&mut self, client: ClientId, renew: Renew, conditions: &Conditions) {
        let now = conditions.now;
        let Some(holder) = self.holders.get_mut(&client) else { return };
        if let Some((id, recall)) = holder.recalls.first_key_value() {
            let may_be_lost =
                renew.last_recall < *id && holder.outbox.is_empty() && now > recall.began + PAUSE_TIME / 2;
            if may_be_lost {
                return;
            }
        }
        holder.heard = now;
        let remaining = conditions.rank_lease_left;
        if conditions.is_owner && !remaining.is_zero() {
            holder.time.extend(now + remaining);
            let terms = terms_of_renewal(client, self.subtree, conditions);
            let renewed = Renewed { sent: renew.sent, remaining: remaining.as_nanos() as u64, ..terms };
            self.send(client, Reads::new(), Outgoing::Renewed(renewed));
        }
    }

    /// Refuses the rest of a session's log, and all its later requests (R40).
    pub fn revoke(&mut self, client: ClientId, reason: &str) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        if holder.refuse_requests() && !holder.log.shards.is_empty() {
            let subtree = self.subtree;
            tracing::warn!(%client, %subtree, reason, "a client loses its leases, and the changes that it has not sent");
        }
        holder.queue_acks(holder.log.acks.len());
        holder.log.queue.clear();
        let reads = holder.log.last_batch.into_iter().collect();
        self.send(client, reads, Outgoing::Revoked(reason.to_owned()));
    }

    /// Removes all leases of a session from the table, and resumes the operations that wait for them.
    fn end_leases_of(&mut self, client: ClientId) {
        self.holders.entry(client).and_modify(|holder| holder.recalls.clear());
        for dir in self.table.dirs_of(client).collect::<Vec<_>>() {
            self.table.remove(client, dir);
            self.resume_unless_recalled(dir);
        }
        if self.awaited.remove(&client) && self.awaited.is_empty() {
            self.effects.push(LeaseEffect::ResumeAfterTakeover);
        }
    }

    /// Returns true if object writes of a session could arrive after its exclusive leases have ended (R54). The end of
    /// a session has the effect of a fence.
    fn needs_fence(&self, client: ClientId, map: &ClusterMap) -> bool {
        self.holders.get(&client).is_some_and(|holder| holder.log.may_write_objects) && map.session_is_live(client)
    }

    /// Ends the leases of a session that does not use them any more, after a fence if it needs one.
    fn remove_holder(&mut self, client: ClientId, conditions: &Conditions) {
        let needs_fence = self.needs_fence(client, &conditions.map);
        let Some(holder) = self.holders.get_mut(&client).filter(|holder| !holder.awaits_fence) else { return };
        holder.refuse_requests();
        holder.log.queue.clear();
        if !needs_fence {
            return self.end_holder(client, conditions.now);
        }
        holder.awaits_fence = true;
        self.effects.push(LeaseEffect::Fence(client));
    }

    /// Ends the leases of a session that cannot write under them any more. The `w/` records are deleted first.
    /// Otherwise the next owner could accept the rest of the log, after other sessions have changed the directories.
    pub(super) fn end_holder(&mut self, client: ClientId, now: Duration) {
        self.close_log(client);
        let Some(holder) = self.holders.get_mut(&client) else { return };
        holder.awaits_fence = false;
        // The timer need not remove the holder again.
        holder.heard = now;
        self.effects.push(LeaseEffect::AwaitLog(client, holder.stream));
    }

    /// Forgets a session whose log is durably closed, unless it has begun another stream.
    pub(super) fn forget_holder(&mut self, client: ClientId, stream: u64) {
        if self.holders.get(&client).is_some_and(|holder| holder.stream == stream) {
            self.end_leases_of(client);
            self.holders.remove(&client);
        }
    }

    /// Returns the time after which the next check is due, unless a timer runs for it.
    pub fn start_timer(&mut self, now: Duration) -> Option<Duration> {
        if self.timer_started.is_some() {
            return None;
        }
        self.timer_started = Some(now);
        Some(TIMER_INTERVAL)
    }

    /// Ends all streams, because the actor has stopped serving.
    pub fn end_streams(&mut self) {
        for holder in self.holders.values_mut() {
            holder.end_stream();
        }
    }

    /// Notes the end of a timer of an actor that has stopped serving. Such a timer only wakes the actor (R32).
    pub fn skip_timer(&mut self) {
        self.timer_started = None;
    }

    /// Returns true if a holder has events to send, or entries to run.
    pub fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Sends the events whose batches are durable. Returns the sessions whose logs have entries to run.
    pub fn send_durable(&mut self, is_durable: impl Fn(&Reads) -> bool, map_epoch: Epoch) -> Vec<ClientId> {
        let mut with_entries = Vec::new();
        self.active.retain(|client| {
            let Some(holder) = self.holders.get_mut(client) else { return false };
            holder.send_durable(&is_durable, map_epoch);
            if !holder.log.queue.is_empty() {
                with_entries.push(*client);
            }
            !(holder.outbox.is_empty() && holder.log.acks.is_empty() && holder.log.queue.is_empty())
        });
        with_entries
    }

    /// Ends leases whose holders are silent.
    pub(super) fn check_timeouts(&mut self, conditions: &Conditions) {
        let now = conditions.now;
        let was_paused = self.timer_started.take().is_some_and(|started| now > started + PAUSE_TIME);
        let could_hear = !was_paused && !conditions.rank_lease_left.is_zero();
        for client in self.holders.keys().copied().collect::<Vec<_>>() {
            self.check_holder(client, could_hear, conditions);
        }
        if !conditions.allow_leases() || conditions.bars_exclusive {
            self.recall_all(conditions);
        }
        self.close_idle_logs(now);
        self.table.forget_backoffs(now);
    }

    fn check_holder(&mut self, client: ClientId, could_hear: bool, conditions: &Conditions) {
        let now = conditions.now;
        let Some(holder) = self.holders.get_mut(&client) else { return };
        holder.log.is_paused = false;
        // The terms follow the map, so each timer sets them anew.
        let is_renewable = holder.events.is_some() && !holder.is_revoked && conditions.is_owner;
        holder.time.set_terms(is_renewable.then(|| terms_of_renewal(client, self.subtree, conditions)));
        // Renewals wait in the stream while the rank is behind with the log.
        if !could_hear || !holder.log.queue.is_empty() {
            holder.heard = now;
        }
        let is_awaited = self.awaited.contains(&client);
        let has_ended = !conditions.map.session_is_live(client);
        if !conditions.is_freezing {
            holder
                .recalls
                .values_mut()
                .filter(|recall| recall.is_for_freeze)
                .for_each(|recall| recall.needed_since = None);
        }
        let needed_since = holder.needed_since();
        if needed_since.is_some_and(|since| now > since.max(holder.warned_at) + SLOW_RECALL_TIME) {
            holder.warned_at = now;
            tracing::warn!(%client, "operations wait for the changes of a client: check the OSDs, or evict the session");
        }
        let is_needed = is_awaited || holder.is_revoked || needed_since.is_some();
        let is_silent = now > (holder.last_heard() + EXCLUSIVE_LEASE_TIME).max(holder.time.shared_until());
        if is_needed && is_silent || is_awaited && has_ended {
            self.revoke(client, "the rank has not heard from this client for too long");
            self.await_silent_holder(client, None, &conditions.map);
            return self.remove_holder(client, conditions);
        }
        if has_ended && !holder.is_revoked {
            return self.revoke(client, "the session was closed or evicted");
        }
        let expired = holder.recalls.iter().filter(|(_, recall)| recall.deadline.is_some_and(|end| now > end));
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.await_silent_holder(client, Some(id), &conditions.map);
            self.end_recall(client, id, conditions);
        }
    }

    /// Keeps removed files for a session whose leases end by time: those of a recall, or all (R33).
    fn await_silent_holder(&mut self, client: ClientId, recall: Option<u64>, map: &ClusterMap) {
        if map.session_is_live(client) {
            self.silent.add(client, recall);
            self.effects.push(LeaseEffect::KeepRemovedFiles);
        }
    }

    /// Stops keeping removed files for a session.
    pub(super) fn forget_silent_holder(&mut self, client: ClientId) {
        if self.silent.remove(client) {
            self.effects.push(LeaseEffect::ReleaseRemovedFiles);
        }
    }
}
