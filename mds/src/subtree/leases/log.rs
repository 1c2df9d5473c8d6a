//! Logs of the sessions that have exclusive leases (R36, R38, R42).

use std::ops::Range;
use std::time::Duration;

use pando_mds_core::Placement;
use pando_mds_core::api::{BatchId, Done, Outcome, Reads, Write};
use pando_mds_core::leases::{Access, LogInos, MAX_EXCLUSIVE_LEASES};
use pando_mds_core::records::Key;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LogDurable, LogEntry, ShardAdvice};
use pando_proto::{ClientId, Ino, ShardId};
use tokio::sync::OwnedSemaphorePermit;

use super::holder::{Log, QueuedEntry};
use super::{LeaseEffect, Leases};
use crate::trace::{Cause, Stopwatch};

/// Time for which a log stays open after the last turn of its session.
const NEXT_TURN_TIME: Duration = Duration::from_secs(1);

impl Leases {
    fn log(&self, client: ClientId) -> Option<&Log> {
        self.holders.get(&client).map(|holder| &holder.log)
    }

    fn log_mut(&mut self, client: ClientId) -> Option<&mut Log> {
        self.holders.get_mut(&client).map(|holder| &mut holder.log)
    }

    /// Returns true if the log of a session has a `w/` record.
    pub fn is_log_open(&self, client: ClientId) -> bool {
        self.log(client).is_some_and(|log| !log.shards.is_empty())
    }

    /// Closes the log of a session that has no exclusive lease any more.
    pub(super) fn close_log_if_unused(&mut self, client: ClientId) {
        if self.table.exclusive_count(client) == 0 {
            self.close_log(client);
        }
    }

    /// Keeps the log of a session open that has lost its last exclusive lease to another session. So its next turn needs
    /// neither a commit nor new inode numbers (R67).
    pub(super) fn keep_log_for_next_turn(&mut self, client: ClientId, now: Duration) {
        if self.table.exclusive_count(client) == 0
            && let Some(log) = self.log_mut(client).filter(|log| !log.shards.is_empty())
        {
            // The client has written all its data before it answered.
            log.may_write_objects = false;
            self.between_turns.entry(client).or_insert(now + NEXT_TURN_TIME);
        }
    }

    /// Closes the logs of the sessions that have not come back for another turn.
    pub(super) fn close_idle_logs(&mut self, now: Duration) {
        let idle = self.between_turns.iter().filter(|(_, until)| now >= **until);
        for client in idle.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.close_log(client);
        }
    }

    /// Deletes the `w/` records of a log.
    pub(super) fn close_log(&mut self, client: ClientId) {
        self.between_turns.remove(&client);
        let subtree = self.subtree;
        let Some(log) = self.log_mut(client) else { return };
        log.may_write_objects = false;
        let shards = std::mem::take(&mut log.shards).into_keys();
        let deletes: Vec<Write> =
            shards.map(|shard| Write { key: Key::Log(shard, subtree, client), value: None }).collect();
        if !deletes.is_empty() {
            self.effects.push(LeaseEffect::CloseLog(client, deletes));
        }
    }

    /// Queues entries that a client has sent.
    pub(super) fn queue_entries(
        &mut self,
        client: ClientId,
        entries: Vec<LogEntry>,
        memory: Option<OwnedSemaphorePermit>,
        arrival: Duration,
    ) {
        let Some(log) = self.log_mut(client).filter(|_| !entries.is_empty()) else { return };
        log.queue.extend(entries.into_iter().map(|entry| QueuedEntry { entry, arrival, memory: None }));
        if let Some(last) = log.queue.back_mut() {
            last.memory = memory;
        }
        self.active.insert(client);
        self.effects.push(LeaseEffect::RunLog(client));
    }

    /// Counts a job for the next entry of a log. Returns the number of entries that wait, or `None` if no job is due.
    pub fn begin_log_job(&mut self, client: ClientId) -> Option<usize> {
        let log = self.log_mut(client).filter(|log| !log.has_job && !log.is_paused && !log.queue.is_empty())?;
        log.has_job = true;
        Some(log.queue.len())
    }

    /// Counts the end of the job of a log.
    pub fn end_log_job(&mut self, client: ClientId, stopwatch: Stopwatch) {
        if let Some(log) = self.log_mut(client) {
            log.has_job = false;
            log.stopwatch = stopwatch;
        }
    }

    /// Lets the next entry of a log wait until the next check (R42).
    pub fn pause_log(&mut self, client: ClientId) {
        if let Some(log) = self.log_mut(client) {
            log.is_paused = true;
        }
    }

    /// Returns the entry of a log that runs next.
    pub fn next_entry(&self, client: ClientId) -> Option<&LogEntry> {
        self.log(client)?.queue.front().map(|queued| &queued.entry)
    }

    /// Returns the waits of that entry so far.
    pub fn next_stopwatch(&self, client: ClientId) -> Option<Stopwatch> {
        let log = self.log(client)?;
        Some(log.stopwatch.of_successor(log.queue.front()?.arrival))
    }

    /// Notes that the next entry of a log waits until earlier changes are durable.
    pub fn note_wait_for_commits(&mut self, client: ClientId, now: Duration) {
        if let Some(log) = self.log_mut(client).filter(|log| !log.queue.is_empty()) {
            log.stopwatch.switch(Cause::Commit, now);
        }
    }

    /// Checks that the leases of a session allow the outcome of its next entry. The error is the reason for the client.
    pub fn check_entry(&self, client: ClientId, outcome: &Outcome, access: &Access) -> Result<(), String> {
        let (Some(log), Some(entry)) = (self.log(client), self.next_entry(client)) else { return Ok(()) };
        let new_ino = entry.new_ino;
        let has_ino = new_ino == 0 || log.shards.get(&Ino(new_ino).shard()).is_some_and(|inos| inos.contains(new_ino));
        let is_open = !log.shards.is_empty() && !self.between_turns.contains_key(&client);
        let has_leases = access.changed.iter().all(|dir| self.table.has(client, *dir, true))
            && (is_open || matches!(entry.action, Some(Action::GetPlacement(_))));
        let refusal = match outcome {
            _ if !has_ino => "the log uses an inode number outside its range",
            _ if !has_leases => "the log changes a directory without an exclusive lease",
            _ if self.table.exclusive_count(client) > MAX_EXCLUSIVE_LEASES => "the client has too many leases",
            Outcome::Cross { .. } | Outcome::CrossSubtree(..) | Outcome::NeedMerge(_) => {
                "the log changes another subtree"
            }
            Outcome::NeedInos(_) if !matches!(entry.action, Some(Action::TakeInos(_))) => {
                "the log creates an inode without a number"
            }
            Outcome::Done(Done { result: Err(error), .. }) => {
                return Err(format!("an entry of the log has failed: {error}"));
            }
            _ => return Ok(()),
        };
        Err(refusal.to_owned())
    }

    /// Returns true if a session has a lease on a directory in this shard.
    pub fn has_lease_in(&self, client: ClientId, shard: ShardId) -> bool {
        self.table.dirs_of(client).any(|dir| dir.shard() == shard)
    }

    /// Removes the next entry from a log, because it has run.
    pub fn take_entry(&mut self, client: ClientId) -> Option<LogEntry> {
        let log = self.log_mut(client)?;
        let entry = log.queue.pop_front()?.entry;
        log.position += 1;
        log.may_write_objects |= matches!(entry.action, Some(Action::ReserveObjects(_)));
        if entry.new_ino != 0 {
            log.shards.entry(Ino(entry.new_ino).shard()).and_modify(|inos| inos.take(entry.new_ino));
        }
        Some(entry)
    }

    /// Replaces the inode numbers of a log in a shard.
    pub fn set_inos(&mut self, client: ClientId, shard: ShardId, inos: Range<u64>) {
        if let Some(log) = self.log_mut(client) {
            log.shards.insert(shard, LogInos::new(inos));
        }
    }

    /// Adds the exclusive lease on a directory that a log has created (R35).
    pub fn lease_new_dir(&mut self, client: ClientId, dir: Ino) {
        self.table.insert_new(client, dir);
    }

    /// Returns the `w/` record of a log in a shard, and counts the shard as one that has this record.
    pub fn position_record(&mut self, client: ClientId, shard: ShardId) -> Option<Write> {
        let key = Key::Log(shard, self.subtree, client);
        let log = self.log_mut(client)?;
        Some(Write { key, value: Some(log.shards.entry(shard).or_default().to_record(log.position)) })
    }

    /// Returns the batch of the last change of a log. The next change must not become durable earlier (R38).
    pub fn last_batch(&self, client: ClientId) -> Option<BatchId> {
        self.log(client)?.last_batch
    }

    /// Notes the batch of a further change of a log.
    pub fn set_last_batch(&mut self, client: ClientId, batch: BatchId) {
        if let Some(log) = self.log_mut(client) {
            log.last_batch = Some(batch);
        }
    }

    /// Returns the advice about shards for a log, if its client does not have it yet (R82). Without a choice of disks,
    /// only an earlier advice is withdrawn.
    pub fn new_advice(&mut self, client: ClientId, placement: &Placement, has_choice: bool) -> Option<ShardAdvice> {
        let log = self.log_mut(client).filter(|log| has_choice || log.advice.is_some())?;
        let crowded = log.shards.keys().filter(|shard| placement.crowded.contains(shard)).map(|shard| shard.0.into());
        let advice =
            ShardAdvice { fill_shard: placement.fill_shard.map(|shard| shard.0.into()), crowded: crowded.collect() };
        (log.advice.as_ref() != Some(&advice)).then(|| log.advice.insert(advice).clone())
    }

    /// Queues the acknowledgement of the entry that has run last. `answer` has the results of the entry, and `reads` the
    /// batches that it has read.
    pub fn acknowledge(&mut self, client: ClientId, answer: LogDurable, reads: Reads) {
        let Some(log) = self.log_mut(client) else { return };
        let mut batches: Reads = log.last_batch.into_iter().collect();
        if answer.placement.is_some() {
            // A placement may stem from a truncate, whose batch is not part of the log.
            batches.extend(reads);
        }
        let is_replaced = |(earlier, ack): &(Reads, LogDurable)| {
            let &LogDurable { position, wants_short_log, .. } = ack;
            *earlier == batches && *ack == LogDurable { position, wants_short_log, ..LogDurable::default() }
        };
        if log.acks.back().is_some_and(is_replaced) {
            log.acks.pop_back();
        }
        log.acks.push_back((batches, LogDurable { position: log.position, ..answer }));
    }
}
