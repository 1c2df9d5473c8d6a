//! Begin and end of lease streams, renewals and timeouts (R31, R36, R40, R54).

use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::Feature;
use pando_mds_core::api::Reads;
use pando_mds_core::leases::{EXCLUSIVE_LEASE_TIME, MAX_EXCLUSIVE_LEASES, MAX_LOG_ENTRIES};
use pando_proto::mds::lease_event::Event as Outgoing;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::{Renew, Renewed};
use pando_proto::{ClientId, Ino};

use super::fence::fence_session;
use crate::subtree::actor::Subtree;
use crate::subtree::commits::OnDurable;
use crate::subtree::jobs::WaitFor;
use crate::subtree::messages::{AttachHolder, Event, HolderRequest};

/// Time between two checks for leases that have ended.
const TIMER_INTERVAL: Duration = Duration::from_millis(100);
/// A timer that is so late shows that the rank did not run, and could not hear its clients.
const PAUSE_TIME: Duration = Duration::from_secs(1);
/// Time after which the rank reports a client that answers, but does not end a recalled lease.
const SLOW_RECALL_TIME: Duration = Duration::from_secs(30);

impl Subtree {
    /// Begins a lease stream. The session keeps the exclusive leases that it names, and no others (R36).
    pub(in crate::subtree) fn attach_holder(&mut self, message: AttachHolder) {
        let AttachHolder { client, attach, events, stop_guard } = message;
        let is_meant = (attach.subtree, attach.subtree_epoch) == (self.own.subtree.0, self.own.epoch.0);
        let is_late = self.leases.holders.get(&client).is_some_and(|holder| attach.stream <= holder.stream);
        if !is_meant || is_late || self.stop_reason.is_some() || self.check_session(client).is_err() {
            return;
        }
        // A client that names no exclusive lease may have lost its log, and its writes may still be on their way. The
        // client tries again after the fence.
        if attach.exclusive.is_empty() && self.needs_fence(client) {
            self.remove_holder(client);
        }
        let holder = self.leases.holders.entry(client).or_default();
        if holder.awaits_fence {
            return;
        }
        (holder.stream, holder.events, holder.stop_guard) = (attach.stream, Some(events), Some(stop_guard));
        holder.outbox.clear();
        holder.log.queue.clear();
        holder.log.acks.clear();
        let (table, is_awaited) = (&self.leases.table, self.leases.awaited.contains(&client));
        // Directories of entries that have not arrived yet are not in the table.
        let may_continue = !holder.is_revoked
            && !holder.log.shards.is_empty()
            && attach.exclusive.len() <= MAX_EXCLUSIVE_LEASES
            && !attach.exclusive.iter().any(|dir| table.is_leased_to_other(client, Ino(*dir)));
        if !attach.exclusive.is_empty() && !may_continue {
            return self.revoke(client, "the rank has not heard this client for too long");
        }
        // Entries without changes are acknowledged, but not stored.
        let stored = if attach.exclusive.is_empty() { 0 } else { holder.log.position };
        holder.log.position = attach.position.min(u64::MAX / 2).max(stored);
        (holder.is_revoked, holder.heard) = (false, self.clock.boottime());
        let (position, reads) = (holder.log.position, holder.log.last_batch.into_iter().collect());
        tracing::debug!(%client, position, is_awaited, "a lease stream begins");
        self.leases.send(client, reads, Outgoing::Attached(position));
        // R33: a client registers its open files before it begins another stream.
        self.forget_silent_holder(client);
        self.end_leases_of(client);
        attach.exclusive.iter().for_each(|dir| self.leases.table.insert(client, Ino(*dir), true));
        self.close_log_if_unused(client);
    }

    /// Handles a message of a lease stream.
    pub(in crate::subtree) fn receive_holder_request(&mut self, message: HolderRequest) {
        let HolderRequest { client, stream, request, memory } = message;
        let Some(holder) = self.leases.holders.get(&client).filter(|holder| holder.stream == stream) else { return };
        if self.stop_reason.is_some() || holder.is_revoked {
            return;
        }
        match request {
            _ if holder.outbox.len() + holder.log.acks.len() > 4 * MAX_LOG_ENTRIES => {
                self.revoke(client, "too many requests wait for their answers");
            }
            Request::Renew(renew) => self.renew_leases(client, renew),
            Request::Acquire(acquire) => self.queue_acquire(client, acquire),
            Request::GiveBack(wish) => self.recall_on_request(client, wish),
            Request::Release(id) => {
                self.end_recall(client, id);
                if self.leases.silent.answer(client, id) {
                    self.remove_orphans_after_grace();
                }
            }
            Request::Keep(id) => self.cancel_recall(client, id),
            Request::Log(log) => self.queue_entries(client, log.entries, memory),
            Request::Detach(_) => self.remove_holder(client),
            Request::Attach(_) => self.revoke(client, "the stream was attached twice"),
        }
    }

    /// Extends the leases of a client that has received the open recalls (R31).
    fn renew_leases(&mut self, client: ClientId, renew: Renew) {
        let (now, is_ours) = (self.clock.boottime(), self.is_still_ours());
        // R54: the token is issued now. The answer may wait in the outbox until after a fence.
        let token_epoch = self.token().0;
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        if let Some((id, recall)) = holder.recalls.first_key_value() {
            let may_be_lost =
                renew.last_recall < *id && holder.outbox.is_empty() && now > recall.began + PAUSE_TIME / 2;
            if may_be_lost {
                return;
            }
        }
        holder.heard = now;
        let remaining = self.lease.remaining();
        if is_ours && !remaining.is_zero() {
            holder.shared_until = holder.shared_until.max(now + remaining);
            let renewed = Renewed { sent: renew.sent, remaining: remaining.as_nanos() as u64, token_epoch };
            self.leases.send(client, Reads::new(), Outgoing::Renewed(renewed));
        }
    }

    /// Refuses the rest of a session's log, and all its later requests (R40).
    pub(super) fn revoke(&mut self, client: ClientId, reason: &str) {
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        if !std::mem::replace(&mut holder.is_revoked, true) && !holder.log.shards.is_empty() {
            let subtree = self.own.subtree;
            tracing::warn!(%client, %subtree, reason, "a client loses its leases, and the changes that it has not sent");
        }
        holder.queue_acks(holder.log.acks.len());
        holder.log.queue.clear();
        let reads = holder.log.last_batch.into_iter().collect();
        self.leases.send(client, reads, Outgoing::Revoked(reason.to_owned()));
    }

    /// Removes all leases of a session from the table, and resumes the operations that wait for them.
    fn end_leases_of(&mut self, client: ClientId) {
        self.leases.holders.entry(client).and_modify(|holder| holder.recalls.clear());
        for dir in self.leases.table.dirs_of(client).collect::<Vec<_>>() {
            self.leases.table.remove(client, dir);
            self.resume_after_recall(dir);
        }
        if self.leases.awaited.remove(&client) && self.leases.awaited.is_empty() {
            self.jobs.resume_all(WaitFor::LeaseHolders).into_iter().for_each(|job| self.requeue(job));
        }
    }

    /// Returns true if object writes of a session could arrive after its exclusive leases have ended (R54). The end of
    /// a session has the effect of a fence.
    fn needs_fence(&self, client: ClientId) -> bool {
        self.leases.holders.get(&client).is_some_and(|holder| holder.log.may_write_objects)
            && self.map.session_is_live(client)
            && self.map.supports(Feature::SessionFence)
    }

    /// Ends the leases of a session that does not use them any more, after a fence if it needs one.
    fn remove_holder(&mut self, client: ClientId) {
        let needs_fence = self.needs_fence(client);
        let Some(holder) = self.leases.holders.get_mut(&client).filter(|holder| !holder.awaits_fence) else { return };
        holder.is_revoked = true;
        holder.log.queue.clear();
        if !needs_fence {
            return self.end_holder(client);
        }
        holder.awaits_fence = true;
        let fencing = fence_session(Rc::clone(&self.backends.mons), self.maps.clone(), self.own, client);
        self.spawn(async move {
            fencing.await;
            Event::SessionFenced(client)
        });
    }

    /// Ends the leases of a session that cannot write under them any more. The `w/` records are deleted first.
    /// Otherwise the next owner could accept the rest of the log, after other sessions have changed the directories.
    pub(in crate::subtree) fn end_holder(&mut self, client: ClientId) {
        self.close_log(client);
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        holder.awaits_fence = false;
        // The timer need not remove the holder again.
        holder.heard = self.clock.boottime();
        let stream = holder.stream;
        match holder.log.last_batch.filter(|batch| !self.pipeline.is_durable(*batch)) {
            Some(batch) => self.commits.when_durable(batch, OnDurable::LogClosed(client, stream)),
            None => self.forget_holder(client, stream),
        }
    }

    /// Forgets a session whose log is durably closed, unless it has begun another stream.
    pub(in crate::subtree) fn forget_holder(&mut self, client: ClientId, stream: u64) {
        if self.leases.holders.get(&client).is_some_and(|holder| holder.stream == stream) {
            self.end_leases_of(client);
            self.leases.holders.remove(&client);
        }
    }

    /// Sends events, starts jobs for logs, and keeps the timer running. Called at the end of each turn.
    pub(in crate::subtree) fn flush_leases(&mut self) {
        if self.leases.holders.is_empty() {
            return;
        }
        if self.leases.timer_started.is_none() {
            self.leases.timer_started = Some(self.clock.boottime());
            self.spawn(async {
                tokio::time::sleep(TIMER_INTERVAL).await;
                Event::LeaseTimer
            });
        }
        if self.stop_reason.is_some() {
            return self.leases.holders.values_mut().for_each(|holder| holder.events = None);
        }
        if self.leases.active.is_empty() || !self.lease.is_valid() || !self.is_still_ours() {
            return;
        }
        let map_epoch = self.maps.current().epoch;
        for client in std::mem::take(&mut self.leases.active) {
            self.start_log_job(client);
            let Some(holder) = self.leases.holders.get_mut(&client) else { continue };
            holder.send_durable(&self.pipeline, map_epoch);
            if !(holder.outbox.is_empty() && holder.log.acks.is_empty() && holder.log.queue.is_empty()) {
                self.leases.active.insert(client);
            }
        }
    }

    /// Ends leases whose holders are silent.
    pub(in crate::subtree) fn check_lease_timeouts(&mut self) {
        let now = self.clock.boottime();
        let was_paused = self.leases.timer_started.take().is_some_and(|started| now > started + PAUSE_TIME);
        if self.stop_reason.is_some() {
            return;
        }
        let could_hear = !was_paused && self.lease.is_valid();
        for client in self.leases.holders.keys().copied().collect::<Vec<_>>() {
            self.check_holder(client, now, could_hear);
        }
        if !self.grants_leases() {
            self.recall_all_leases();
        }
        self.load.awaits_holder(self.leases.oldest_wait());
        self.leases.table.forget_backoffs(now);
        self.namespace.set_lease_bytes(self.leases.table.bytes());
    }

    fn check_holder(&mut self, client: ClientId, now: Duration, could_hear: bool) {
        let Some(holder) = self.leases.holders.get_mut(&client) else { return };
        holder.log.is_paused = false;
        // Renewals wait in the stream while the rank is behind with the log.
        if !could_hear || !holder.log.queue.is_empty() {
            holder.heard = now;
        }
        let is_awaited = self.leases.awaited.contains(&client);
        let has_ended = !self.map.session_is_live(client);
        let needed_since = holder.needed_since();
        if needed_since.is_some_and(|since| now > since.max(holder.warned_at) + SLOW_RECALL_TIME) {
            holder.warned_at = now;
            tracing::warn!(%client, "operations wait for the changes of a client: check the OSDs, or evict the session");
        }
        let is_needed = is_awaited || holder.is_revoked || needed_since.is_some();
        let is_silent = now > (holder.heard + EXCLUSIVE_LEASE_TIME).max(holder.shared_until);
        if is_needed && is_silent || is_awaited && has_ended {
            self.revoke(client, "the rank has not heard this client for too long");
            self.await_silent_holder(client, None);
            return self.remove_holder(client);
        }
        if has_ended && !holder.is_revoked {
            return self.revoke(client, "the session has ended");
        }
        let expired = holder.recalls.iter().filter(|(_, recall)| recall.deadline.is_some_and(|end| now > end));
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.await_silent_holder(client, Some(id));
            self.end_recall(client, id);
        }
    }

    /// Keeps removed files for a session whose leases end by time: those of a recall, or all (R33).
    fn await_silent_holder(&mut self, client: ClientId, recall: Option<u64>) {
        if self.map.session_is_live(client) {
            self.leases.silent.add(client, recall);
            self.namespace.await_silent_holder();
        }
    }

    /// Stops keeping removed files for a session.
    pub(in crate::subtree) fn forget_silent_holder(&mut self, client: ClientId) {
        if self.leases.silent.remove(client) {
            self.remove_orphans_after_grace();
        }
    }
}
