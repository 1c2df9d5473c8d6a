//! Crash records for a later process, and the steps that take over from an earlier one (R139, R141).

use std::collections::BTreeMap;

use pando_crash_records::{CrashRecords, kinds};
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use super::parts::effects::Effect;
use super::parts::losses::LossReason;
use super::parts::stream::Stream;

impl CacheState {
    /// Begins to keep crash records. The lease streams get the numbers after `last_stream`.
    pub fn keep_crash_records(&mut self, crash_records: &CrashRecords, last_stream: u64) {
        self.unstored.crash_records = crash_records.clone();
        self.losses.crash_records = crash_records.clone();
        self.mappings.crash_records = crash_records.clone();
        self.last_stream = last_stream;
    }

    /// Removes the crash records that the steps under one lock have ended.
    pub fn end_step(&mut self) {
        self.unstored.end_step();
    }

    /// Returns true if a crash would lose no change now.
    pub fn is_stored(&self) -> bool {
        self.unstored.is_empty()
    }

    /// Takes over the duty to report the losses of earlier processes. Returns true if the last one has left changes.
    pub fn inherit_recorded_losses(&mut self) -> bool {
        self.losses.inherit_crash_records(|ino| self.open.contains_key(&ino));
        let mut names = BTreeMap::<Ino, Vec<u8>>::new();
        for change in self.unstored.crash_records.inherited::<kinds::Change>() {
            // The record of a removal has no name.
            let name = names.entry(Ino(change.ino)).or_default();
            *name = change.name.max(std::mem::take(name));
        }
        for (ino, name) in &names {
            self.losses.add(*ino, name, self.open.contains_key(ino), &LossReason::Crash);
        }
        !names.is_empty()
    }

    /// Begins a stream to each subtree in which an earlier process may have leases. It names none, so they end (R36).
    pub fn end_inherited_leases(&mut self) {
        let now = self.now();
        for found in self.unstored.crash_records.inherited::<kinds::Stream>() {
            let subtree = SubtreeId(found.subtree);
            let stream = self.streams.entry(subtree).or_insert_with(|| {
                self.effects.push(Effect::StartStream(subtree));
                Stream::new(subtree)
            });
            stream.used_at = now;
        }
    }
}
