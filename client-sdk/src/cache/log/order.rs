//! Entries that leave their place in the log: they overtake held ones (R41), or join the one before them (R93).

use std::collections::{BTreeSet, VecDeque};

use pando_mds_core::api::BatchId;
use pando_mds_core::leases::{MAX_LATER_CHANGES, MAX_SKIPPED_RANGES};
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LaterChange, LogEntry};
use prost::Message as _;

use super::Log;
use super::entry::{Entry, attribute_change, only_inode_of, parent_of, subject_of};

/// A larger change is not merged, because its entry could exceed the size of a request. The caller has many groups then.
const MAX_MERGED_BYTES: usize = 1024;
/// Creations that may be ahead of held entries. Each makes the rank remember a range of inode numbers.
const MAX_CREATIONS_AHEAD: usize = MAX_SKIPPED_RANGES / 2;

/// Returns the inode whose changes of attributes an entry can carry.
fn carried_inode(message: &LogEntry) -> Option<Ino> {
    match &message.action {
        Some(Action::StoreBody(request)) => Some(Ino(request.ino)),
        _ => attribute_change(message).and(subject_of(message)),
    }
}

impl Log {
    /// Adds a change of attributes to the last entry, if that concerns the same inode and has not left. Returns false if
    /// the change needs an entry of its own.
    pub(super) fn merge(&mut self, batch: BatchId, message: &LogEntry) -> bool {
        let Some(request) = attribute_change(message).filter(|_| self.is_compact) else { return false };
        let is_released = self.held.is_empty();
        let has_unsent = self.ever_sent < self.released.len();
        let last = if is_released { self.released.back_mut().filter(|_| has_unsent) } else { self.held.back_mut() };
        let Some(last) = last.filter(|last| !last.is_ahead) else { return false };
        // R41: the change has to wait for the files that were closed after that entry.
        let crosses_barrier = self.barriers.back().is_some_and(|barrier| barrier.closed_at >= last.batch);
        let is_same_inode = carried_inode(&last.message).is_some_and(|ino| subject_of(message) == Some(ino));
        let has_room =
            last.message.later_changes.len() < MAX_LATER_CHANGES && request.encoded_len() <= MAX_MERGED_BYTES;
        if crosses_barrier || !is_same_inode || !has_room {
            return false;
        }
        let change = LaterChange { now: message.now, request: Some(request.clone()) };
        let bytes = size_of::<LaterChange>() + change.encoded_len();
        last.message.later_changes.push(change);
        last.companions.push(batch);
        last.bytes += bytes;
        self.bytes += bytes;
        if is_released {
            self.unsent_bytes += bytes;
        }
        true
    }

    /// Releases the held entries that files need before their data can go to objects, if the entries before them concern
    /// only other inodes. So a small file between two large ones does not put these in series.
    pub(super) fn release_overtakers(&mut self, is_in_flight: impl Fn(Ino) -> bool) {
        if !self.is_compact || self.held.is_empty() {
            return;
        }
        let mut creations_ahead = self.held.iter().filter(|entry| entry.precedes_creation).count();
        let mut overtaken = VecDeque::<Entry>::new();
        // The inodes that the overtaken entries concern.
        let mut blocked = BTreeSet::new();
        while let Some(ino) = self.held.front().and_then(|entry| only_inode_of(&entry.message))
            && creations_ahead < MAX_CREATIONS_AHEAD
            && let Some(entry) = self.held.pop_front()
        {
            let parent = parent_of(&entry.message);
            let is_free = !blocked.contains(&ino) && parent.is_none_or(|parent| !blocked.contains(&parent));
            let overtakes = is_free && is_in_flight(ino) && self.prepares_objects(&entry, ino);
            let Some(before) = overtaken.back_mut().filter(|_| overtakes) else {
                blocked.insert(ino);
                overtaken.push_back(entry);
                continue;
            };
            // The copy needs its changes acknowledged in their own order.
            before.companions.extend(entry.batches());
            if parent.is_some() || entry.precedes_creation {
                creations_ahead += usize::from(!before.precedes_creation);
                before.precedes_creation = true;
            }
            // The directory must end with the times of the creation that is the last one in the copy.
            for earlier in
                overtaken.iter_mut().filter(|earlier| parent.is_some() && parent_of(&earlier.message) == parent)
            {
                earlier.message.keeps_parent_times = true;
            }
            self.push_released(Entry { is_ahead: true, ..entry });
        }
        overtaken.append(&mut self.held);
        self.held = overtaken;
    }

    /// Returns true if an entry may have to be durable before objects of a file are written, and leaves the file empty.
    fn prepares_objects(&self, entry: &Entry, ino: Ino) -> bool {
        let is_awaited = self.awaited_placements.get(&ino).is_some_and(|awaited| awaited.batch == entry.batch);
        is_awaited || subject_of(&entry.message).is_some()
    }
}
