//! Caches of subtrees that are moving to this rank (R12). A cache stays here until the map names the new owner.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_proto::mds::{ImportFrame, OpenFiles};
use pando_proto::{Epoch, Error, Rank, Reason, SubtreeId};
use parking_lot::{Mutex, MutexGuard};

use crate::memory::{ImportedBytes, discard_cache};
use crate::ownership::Ownership;

/// Imports under way at once.
const MAX_IMPORTS: usize = 16;
/// Divisor of the rank's cache memory: all imports together may take one part in so many (I8).
const IMPORT_SHARE: u64 = 2;

/// Caches that other ranks send, by subtree.
#[derive(Default)]
pub(crate) struct Imports {
    imports: Mutex<BTreeMap<SubtreeId, Import>>,
    /// Bytes of all imported caches.
    bytes: Arc<ImportedBytes>,
}

/// Locked imports. Their bytes are counted again when the lock is released.
struct LockedImports<'a> {
    imports: MutexGuard<'a, BTreeMap<SubtreeId, Import>>,
    bytes: &'a ImportedBytes,
}

impl Drop for LockedImports<'_> {
    fn drop(&mut self) {
        self.bytes.set(self.imports.values().map(Import::bytes).sum());
    }
}

impl Deref for LockedImports<'_> {
    type Target = BTreeMap<SubtreeId, Import>;
    fn deref(&self) -> &Self::Target {
        &self.imports
    }
}

impl DerefMut for LockedImports<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.imports
    }
}

struct Import {
    epoch: Epoch,
    move_id: u64,
    /// Number of the next frame.
    next_frame: u64,
    namespace: Namespace,
    /// A source of release 0.6 sends no open files.
    open_files: Option<OpenFiles>,
    complete: bool,
}

impl Import {
    /// Returns true if the move is under way, or has just made this rank the owner.
    fn is_wanted(&self, subtree: SubtreeId, map: &ClusterMap, rank: Rank) -> bool {
        let Some(found) = map.subtrees.get(&subtree) else { return false };
        let is_moving = found.move_id == self.move_id && found.moving_to == rank && found.epoch == self.epoch;
        let has_arrived = found.last_move == self.move_id && found.owner == rank && found.epoch.0 == self.epoch.0 + 1;
        is_moving || has_arrived
    }

    /// Returns true if the frame is the next one of this import.
    fn is_followed_by(&self, frame: &ImportFrame) -> bool {
        (self.epoch.0, self.move_id, self.next_frame) == (frame.epoch, frame.move_id, frame.number) && !self.complete
    }

    fn bytes(&self) -> u64 {
        let usage = self.namespace.usage();
        usage.meta_bytes + usage.body_bytes
    }
}

impl Imports {
    /// Drops the imports of moves that were cancelled.
    pub fn forget_missed(&self, map: &ClusterMap, rank: Rank) {
        for (_, import) in self.lock().extract_if(.., |subtree, import| !import.is_wanted(*subtree, map, rank)) {
            discard_cache(import.namespace);
        }
    }

    /// Returns the counter of the bytes of all imports. The memory budget of the rank includes them (I8).
    pub fn bytes(&self) -> Arc<ImportedBytes> {
        Arc::clone(&self.bytes)
    }

    fn lock(&self) -> LockedImports<'_> {
        // Only the cache itself can panic under the lock, and it is dropped then.
        let imports = self.imports.lock();
        LockedImports { imports, bytes: &self.bytes }
    }

    /// Adds a frame to an import, and returns true if it was the last one. Frame 0 begins a new import and drops an
    /// earlier one. The other frames are accepted only in order, because a cache with a gap would contain old state.
    ///
    /// Errors: the map has no such move to this rank; a frame is missing; the items are invalid.
    pub fn take_frame(
        &self,
        frame: ImportFrame,
        map: &ClusterMap,
        rank: Rank,
        cache_bytes: u64,
    ) -> Result<bool, Error> {
        let subtree = SubtreeId(frame.subtree);
        let requested = map.subtrees.get(&subtree).filter(|found| {
            found.move_id == frame.move_id
                && found.moving_to == rank
                && found.epoch.0 == frame.epoch
                && frame.move_id != 0
        });
        let Some(found) = requested else {
            let message = format!("map {} knows no move {} of {subtree} to {rank}", map.epoch, frame.move_id);
            return Err(Error::new(Reason::StaleEpoch, message));
        };
        self.forget_missed(map, rank);
        let mut imports = self.lock();
        if frame.number == 0 {
            imports.remove(&subtree).into_iter().for_each(|import| discard_cache(import.namespace));
            if imports.len() >= MAX_IMPORTS {
                return Err(Error::new(Reason::Overloaded, "too many subtrees are on their way to this rank"));
            }
            let own = Ownership { subtree, epoch: Epoch(frame.epoch + 1), root: found.root };
            let namespace = Namespace::new(own.namespace_config(map, 0));
            let (epoch, move_id) = (Epoch(frame.epoch), frame.move_id);
            imports.insert(
                subtree,
                Import { epoch, move_id, next_frame: 0, namespace, open_files: None, complete: false },
            );
        }
        let used_bytes: u64 =
            imports.iter().filter(|(other, _)| **other != subtree).map(|(_, other)| other.bytes()).sum();
        let Some(import) = imports.get_mut(&subtree).filter(|import| import.is_followed_by(&frame)) else {
            let message = format!("frame {} of the copy of {subtree} does not follow", frame.number);
            if imports.get(&subtree).is_some_and(|import| !import.complete) {
                imports.remove(&subtree).into_iter().for_each(|import| discard_cache(import.namespace));
            }
            return Err(Error::new(Reason::StaleEpoch, message));
        };
        // Items that do not fit into the budget are dropped, and fetched when an operation needs them.
        import.namespace.set_budget((cache_bytes / IMPORT_SHARE).saturating_sub(used_bytes));
        import.namespace.import(frame.items)?;
        if let Some(part) = frame.open_files {
            join_open_files(import.open_files.get_or_insert_default(), part);
        }
        import.next_frame += 1;
        import.complete = frame.last;
        Ok(frame.last)
    }

    /// Drops an import that ended early.
    pub fn abandon(&self, subtree: SubtreeId, move_id: u64) {
        let mut imports = self.lock();
        if imports.get(&subtree).is_some_and(|import| import.move_id == move_id && !import.complete) {
            imports.remove(&subtree).into_iter().for_each(|import| discard_cache(import.namespace));
        }
    }

    /// Returns the cache and the open files of a subtree that this rank owns in this map, if the move that made it the
    /// owner copied the whole cache (R12).
    pub fn take(&self, subtree: SubtreeId, map: &ClusterMap) -> Option<(Namespace, Option<OpenFiles>)> {
        let import = self.lock().remove(&subtree)?;
        let found = map.subtrees.get(&subtree);
        let exact = |found: &pando_cluster_map::Subtree| {
            import.complete && found.last_move == import.move_id && found.epoch.0 == import.epoch.0 + 1
        };
        if found.is_some_and(exact) {
            return Some((import.namespace, import.open_files));
        }
        discard_cache(import.namespace);
        None
    }
}

/// Adds further open files to those of a subtree.
pub(crate) fn join_open_files(all: &mut OpenFiles, part: OpenFiles) {
    let OpenFiles { handles, unknown_sessions, silent_sessions } = part;
    all.handles.extend(handles);
    all.unknown_sessions.extend(unknown_sessions);
    all.silent_sessions.extend(silent_sessions);
}

#[cfg(test)]
mod tests;
