//! Log of the changes in one subtree that the rank has not acknowledged (R38).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::leases::{LeasedCopy, MAX_LOG_ENTRIES};
use pando_mon_client::Waiting;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LogDurable, LogEntry};
use pando_proto::{Ino, ShardId, SubtreeId};

use super::Cache;
use super::state::{Need, State};
use crate::session::Session;

/// Largest size of all logs, in bytes (R42).
const MAX_LOG_BYTES: usize = 16 << 20;
/// Largest size of all logs while the cluster has little space. They have to fit into the reserve of a full disk (R42).
const LOW_SPACE_LOG_BYTES: usize = 1 << 20;
/// Entries leave without delay when they have so many bytes.
const GROUP_BYTES: usize = 512 << 10;

/// The client's side of a log.
#[derive(Default)]
pub(super) struct Log {
    /// The entries after `durable`, each with its number in the copy.
    pub entries: VecDeque<(BatchId, LogEntry)>,
    /// The position up to which the log is durable.
    pub durable: u64,
    /// The number of `entries` that were sent on the present stream.
    sent: usize,
    bytes: usize,
    unsent_bytes: usize,
    /// The unused inode numbers by shard.
    pub inos: BTreeMap<ShardId, Range<u64>>,
    /// The shards for which an entry asks for inode numbers.
    awaited_inos: BTreeSet<ShardId>,
    /// The files whose objects must not be used until the rank has answered this entry with their placement.
    pub awaited_placements: BTreeMap<Ino, BatchId>,
    /// The wait for the next acknowledgement (R59).
    waiting: Option<Waiting>,
}

fn bytes_of(entry: &LogEntry) -> usize {
    size_of::<LogEntry>() + prost::Message::encoded_len(entry)
}

impl Log {
    /// Returns the number for the next new inode in a shard.
    pub fn next_ino(&self, shard: ShardId) -> Option<u64> {
        self.inos.get(&shard)?.clone().next()
    }

    /// Returns true if no entry up to this number waits for its acknowledgement.
    pub fn has_passed(&self, batch: BatchId) -> bool {
        self.entries.front().is_none_or(|(first, _)| *first > batch)
    }

    /// Returns the next entries to send, and counts them as sent.
    pub fn next_group(&mut self) -> Option<Vec<LogEntry>> {
        let (mut group, mut bytes) = (Vec::new(), 0);
        while let Some((_, entry)) =
            self.entries.get(self.sent).filter(|_| bytes < GROUP_BYTES && group.len() < MAX_LOG_ENTRIES)
        {
            bytes += bytes_of(entry);
            group.push(entry.clone());
            self.sent += 1;
        }
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        (!group.is_empty()).then_some(group)
    }

    /// Counts all entries as not sent, for a new stream.
    pub fn rewind(&mut self) {
        (self.sent, self.unsent_bytes) = (0, self.bytes);
    }

    /// Begins the wait for the next acknowledgement, if there are entries and it has not begun.
    fn keep_waiting(&mut self, session: &Session, subtree: SubtreeId) {
        if self.waiting.is_none() && !self.entries.is_empty() {
            self.waiting = session.begin_wait(subtree);
        }
    }

    /// Removes the first entry, if it is not after this position.
    fn pop_up_to(&mut self, position: u64) -> Option<(BatchId, LogEntry)> {
        let first = if self.durable < position { self.entries.pop_front()? } else { return None };
        self.durable += 1;
        self.waiting = None;
        self.sent = self.sent.saturating_sub(1);
        self.bytes -= bytes_of(&first.1);
        Some(first)
    }
}

impl State {
    /// Checks that the logs can take another change.
    pub fn check_log_room(&self) -> Result<(), Need> {
        let logs = self.streams.values().map(|stream| (stream.log.entries.len(), stream.log.bytes));
        let (entries, bytes) = logs.fold((0, 0), |sum, log| (sum.0 + log.0, sum.1 + log.1));
        let max_bytes = if self.is_space_low { LOW_SPACE_LOG_BYTES } else { MAX_LOG_BYTES };
        let has_room = entries < MAX_LOG_ENTRIES && bytes <= max_bytes.min(self.eighth_of_budget());
        if has_room { Ok(()) } else { Err(Need::Progress) }
    }

    /// Makes the change of a decided entry in the copy, and appends the entry to the log.
    pub fn commit(&mut self, subtree: SubtreeId, entry: LogEntry, outcome: Outcome) -> Outcome {
        let outcome = self.copy.commit(&entry, outcome, BatchId(self.last_batch.0 + 1));
        if matches!(outcome, Outcome::Done(Done { result: Ok(_), .. })) {
            self.append(subtree, entry);
        }
        outcome
    }

    fn append(&mut self, subtree: SubtreeId, entry: LogEntry) {
        self.last_batch.0 += 1;
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        let (log, bytes) = (&mut stream.log, bytes_of(&entry));
        if entry.new_ino != 0 {
            log.inos.entry(Ino(entry.new_ino).shard()).and_modify(|inos| inos.start += 1);
        }
        if let Some(Action::GetPlacement(ino)) = entry.action {
            log.awaited_placements.insert(Ino(ino), self.last_batch);
        }
        if log.sent == log.entries.len() {
            stream.has_unsent.notify_one();
        }
        log.entries.push_back((self.last_batch, entry));
        log.keep_waiting(&self.session, subtree);
        log.bytes += bytes;
        log.unsent_bytes += bytes;
        if log.unsent_bytes >= GROUP_BYTES {
            stream.send_log();
        }
    }

    /// Sends the entries of a log without delay, because a call waits for them.
    pub fn send_log(&mut self, subtree: SubtreeId) {
        self.streams.entry(subtree).and_modify(|stream| stream.send_log());
    }

    /// Asks the rank for inode numbers.
    pub fn request_inos(&mut self, subtree: SubtreeId, shard: ShardId) -> Need {
        if self.streams.get_mut(&subtree).is_some_and(|stream| stream.log.awaited_inos.insert(shard)) {
            self.append(subtree, LogEntry { action: Some(Action::TakeInos(shard.0.into())), ..LogEntry::default() });
            self.send_log(subtree);
        }
        Need::Progress
    }

    /// Asks the rank for the placement of a file after a change of its layout, if the file is in objects.
    pub fn request_placement(&mut self, subtree: SubtreeId, ino: Ino) {
        if self.copy.inode(ino).is_some_and(|inode| LeasedCopy::object_placement(&inode).is_some()) {
            self.append(subtree, LogEntry { action: Some(Action::GetPlacement(ino.0)), ..LogEntry::default() });
        }
    }

    /// Returns true if the objects of a file must not be used yet.
    pub fn awaits_placement(&self, subtree: SubtreeId, ino: Ino) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| stream.log.awaited_placements.contains_key(&ino))
    }

    /// Removes the entries that are durable.
    pub fn acknowledge(&mut self, subtree: SubtreeId, ack: &LogDurable) {
        let mut unanswered = Vec::new();
        while let Some(log) = self.streams.get_mut(&subtree).map(|stream| &mut stream.log)
            && let Some((batch, entry)) = log.pop_up_to(ack.position)
        {
            self.copy.durable(batch);
            let is_answered = log.durable == ack.position;
            match entry.action {
                Some(Action::TakeInos(shard)) => {
                    log.awaited_inos.remove(&ShardId(shard as u16));
                    log.inos.extend(is_answered.then_some((ShardId(shard as u16), ack.first_ino..ack.end_ino)));
                }
                Some(Action::GetPlacement(ino)) if log.awaited_placements.get(&Ino(ino)) == Some(&batch) => {
                    log.awaited_placements.remove(&Ino(ino));
                    match ack.placement.filter(|_| is_answered) {
                        Some(placement) => self.copy.set_layout(Ino(ino), &placement),
                        None => unanswered.push(Ino(ino)),
                    }
                }
                _ => {}
            }
        }
        self.streams.entry(subtree).and_modify(|stream| stream.log.keep_waiting(&self.session, subtree));
        // These answers were lost with a stream.
        unanswered.into_iter().for_each(|ino| self.request_placement(subtree, ino));
    }
}

impl Cache {
    /// Waits until the present entries of the logs in these subtrees are durable, or lost.
    pub(super) async fn sync_logs(&self, subtrees: &[SubtreeId]) {
        let last = {
            let mut state = self.lock();
            subtrees.iter().for_each(|subtree| state.send_log(*subtree));
            state.last_batch
        };
        let has_passed = |state: &State, subtree| state.streams.get(subtree).is_none_or(|it| it.log.has_passed(last));
        for subtree in subtrees {
            let _waiting = self.client().session().begin_wait(*subtree);
            self.wait_until(|state| has_passed(state, subtree)).await;
        }
    }
}
