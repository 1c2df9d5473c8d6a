//! Entries that leave their place in the log: they overtake held ones (R41), or amend the one before them (R93).

use std::collections::{BTreeSet, VecDeque};

use pando_mds_core::api::BatchId;
use pando_mds_core::leases::{MAX_LATER_CHANGES, MAX_SKIPPED_RANGES};
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LaterChange, LogEntry, Operation};
use prost::Message as _;

use super::Log;
use super::entry::{Entry, attribute_change, creates_file, has_later_body, only_inode_of, parent_of, subject_of};

/// A caller with more groups gets entries of its own, because an amended entry could exceed the size of a request.
const MAX_AMENDING_GROUPS: usize = 128;
/// Creations that may be ahead of held entries. Each makes the rank remember a range of inode numbers.
const MAX_CREATIONS_AHEAD: usize = MAX_SKIPPED_RANGES / 2;

/// Returns the inode of an entry that stores a body, or changes attributes other than the size.
fn changed_inode(message: &LogEntry) -> Option<Ino> {
    match &message.action {
        Some(Action::StoreBody(request)) => Some(Ino(request.ino)),
        _ => attribute_change(message).and_then(|_| subject_of(message)),
    }
}

impl Log {
    /// Returns the number of the last entry, if a change can amend it: the entry concerns the same inode, and has not left.
    pub fn carrier_of(&self, message: &LogEntry) -> Option<BatchId> {
        let ino = changed_inode(message)?;
        let has_unsent = self.ever_sent < self.released.len();
        let last = self.held.back().or(self.released.back().filter(|_| has_unsent))?;
        let is_creation = creates_file(&last.message);
        let carried = if is_creation { Some(Ino(last.message.new_ino)) } else { changed_inode(&last.message) };
        let fits = match attribute_change(message) {
            Some(request) => request.caller.as_ref().is_none_or(|caller| caller.groups.len() <= MAX_AMENDING_GROUPS),
            // R41: a creation may have passed a barrier, but no content does.
            None => {
                is_creation && !has_later_body(&last.message) && (self.barriers.is_empty() || !self.held.is_empty())
            }
        };
        // R41: the change has to wait for the files that were closed after that entry.
        let crosses_barrier = self.barriers.back().is_some_and(|barrier| barrier.closed_at >= last.batch);
        let has_room = last.message.later_changes.len() < MAX_LATER_CHANGES;
        (carried == Some(ino) && fits && has_room && !last.is_ahead && !crosses_barrier).then_some(last.batch)
    }

    /// Adds a change to the entry that [`carrier_of`](Self::carrier_of) has found.
    pub fn amend(&mut self, message: LogEntry) {
        let mut change = LaterChange { now: message.now, ..LaterChange::default() };
        match message.action {
            Some(Action::StoreBody(request)) => change.body = request.data,
            Some(Action::Operation(Operation { op: Some(Op::SetAttr(request)) })) => change.request = Some(request),
            _ => unreachable!("R93: only these changes have a carrier"),
        }
        let bytes = size_of::<LaterChange>() + change.encoded_len();
        self.bytes += bytes;
        if self.held.is_empty() {
            self.unsent_bytes += bytes;
        }
        let last = self.held.back_mut().or(self.released.back_mut()).expect("R93: the carrier is the last entry");
        last.message.later_changes.push(change);
        last.bytes += bytes;
    }

    /// Releases the held entries that files need before their data can go to objects, if the entries before them concern
    /// only other inodes. So a small file between two large ones does not put these in series.
    pub(super) fn release_overtakers(&mut self, is_in_flight: impl Fn(Ino) -> bool) {
        if self.held.is_empty() {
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
