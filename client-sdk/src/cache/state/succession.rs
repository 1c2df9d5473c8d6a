//! Notes for a later process, and the steps that take over from an earlier one (R139, R141).

use std::collections::BTreeMap;

use pando_notes::{Kind, Notes};
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use crate::cache::effects::Effect;
use crate::cache::losses::LossReason;
use crate::cache::stream::Stream;

impl CacheState {
    /// Begins to keep notes. The lease streams get the numbers after `last_stream`.
    pub fn keep_notes(&mut self, notes: &Notes, last_stream: u64) {
        self.unstored.notes = notes.clone();
        self.losses.notes = notes.clone();
        self.last_stream = last_stream;
    }

    /// Ends the notes that the steps under one lock have removed.
    pub fn end_step(&mut self) {
        self.unstored.end_step();
    }

    /// Returns true if a crash would lose no change now.
    pub fn is_stored(&self) -> bool {
        self.unstored.is_empty()
    }

    /// Takes over the duty to report the losses of earlier processes. Returns true if the last one has left changes.
    pub fn inherit_noted_losses(&mut self) -> bool {
        self.losses.inherit_notes(|ino| self.open.contains_key(&ino));
        let mut names = BTreeMap::<Ino, Vec<u8>>::new();
        for found in self.unstored.notes.inherited(Kind::Change) {
            let [ino] = found.words();
            // The note of a removal has no name.
            let name = names.entry(Ino(ino)).or_default();
            *name = found.bytes().max(std::mem::take(name));
        }
        for (ino, name) in &names {
            self.losses.add(*ino, name, self.open.contains_key(ino), &LossReason::Crash);
        }
        !names.is_empty()
    }

    /// Begins a stream to each subtree in which an earlier process may have leases. It names none, so they end (R36).
    pub fn end_inherited_leases(&mut self) {
        let now = self.now();
        for found in self.unstored.notes.inherited(Kind::Stream) {
            let [subtree] = found.words().map(SubtreeId);
            let stream = self.streams.entry(subtree).or_insert_with(|| {
                self.effects.push(Effect::StartStream(subtree));
                Stream::new(subtree)
            });
            stream.used_at = now;
        }
    }
}
