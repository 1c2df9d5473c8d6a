//! The sessions that may still write objects of the subtree's files. A cut fences them (R105).
//!
//! A session counts from each token for writes until that has expired, or until the session is fenced. Buffered writes
//! under a lease do not count: they have ended before the lease, or their session is fenced (R54).

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::{ClusterMap, Session};
use pando_mds_core::Namespace;
use pando_mds_core::api::Change;
use pando_mds_core::snapshots::is_linked;
use pando_proto::{ClientId, Epoch, Ino, SubtreeId};

/// Largest number of directories in `linked_dirs`.
const MAX_LINKED_DIRS: usize = 4096;

/// See the [module](self). Each time is an epoch of the map.
#[derive(Debug, Default)]
pub(in crate::subtree) struct Writers {
    /// The last token for writes of each session.
    tokens: BTreeMap<ClientId, Epoch>,
    /// The takeover. Any older session may have a token of the earlier owner.
    opened_at: Epoch,
    /// The last arrival of a file from another subtree, for which the same holds.
    arrived_at: Epoch,
    /// The last time at which a file with several names may have been written. Any snapshot may read such a file.
    linked_at: Option<Epoch>,
    /// The directories whose leases have covered a file with several names. Under an exclusive lease, a client changes
    /// such a file before the rank knows.
    linked_dirs: BTreeSet<Ino>,
    /// All directories count as such: there are too many, or leases of the earlier owner go on.
    are_all_dirs_linked: bool,
}

/// Returns true if the OSDs accept the token of a session.
fn is_valid(map: &ClusterMap, session: &Session, token: Epoch) -> bool {
    session.fenced_at <= token && map.oldest_token() <= token
}

impl Writers {
    /// With `has_logs`, sessions have exclusive leases from the earlier owner.
    pub fn after_takeover(map: &ClusterMap, subtree: SubtreeId, has_logs: bool) -> Self {
        let opened_at = map.subtrees.get(&subtree).map_or(map.epoch, |subtree| subtree.since);
        Self { opened_at, linked_at: has_logs.then_some(map.epoch), are_all_dirs_linked: has_logs, ..Self::default() }
    }

    /// Returns true if a file with several names may be being written.
    pub fn has_linked(&self) -> bool {
        self.linked_at.is_some()
    }

    /// Returns true if a lease on the directory may cover a file with several names.
    pub fn covers_linked(&self, dir: Ino) -> bool {
        self.are_all_dirs_linked || self.linked_dirs.contains(&dir)
    }

    pub fn note_linked_dir(&mut self, dir: Ino) {
        if self.linked_dirs.len() < MAX_LINKED_DIRS {
            self.linked_dirs.insert(dir);
        } else {
            self.are_all_dirs_linked = true;
        }
    }

    /// Notes that a session gets a token to write a file.
    pub fn note_token(&mut self, client: ClientId, ino: Ino, now: Epoch, namespace: &Namespace) {
        self.tokens.insert(client, now);
        if namespace.cached_inode(ino).is_some_and(is_linked) {
            self.linked_at = Some(now);
        }
    }

    pub fn note_change(&mut self, change: &Change, now: Epoch) {
        for inode in change.inodes().filter_map(|(_, inode)| inode).filter(|inode| is_linked(inode)) {
            self.note_linked_dir(Ino(inode.parent));
            if inode.max_size > 0 {
                self.linked_at = Some(now);
            }
        }
        if change.brings_objects() {
            self.arrived_at = now;
        }
    }

    /// Forgets the tokens that have ended. A buffered write gets new ones for as long as its lease lasts.
    pub fn forget_ended(&mut self, map: &ClusterMap, has_exclusive: impl FnOnce() -> bool) {
        self.tokens.retain(|client, token| map.sessions.get(client).is_some_and(|it| is_valid(map, it, *token)));
        if self.linked_at.is_some_and(|epoch| epoch < map.oldest_token()) && !has_exclusive() {
            self.linked_at = None;
        }
    }

    /// Returns the sessions that may write any file, or without `is_any` one with several names.
    pub fn sessions(&self, map: &ClusterMap, is_any: bool) -> Vec<ClientId> {
        let is_any = is_any || self.has_linked();
        let unknown = if is_any { self.opened_at.max(self.arrived_at) } else { self.opened_at };
        let may_write = |(client, session): &(&ClientId, &Session)| {
            let own = self.tokens.get(client).copied().filter(|_| is_any);
            let token = own.max((session.since <= unknown).then_some(unknown));
            !session.is_of_rank() && token.is_some_and(|token| is_valid(map, session, token))
        };
        map.sessions.iter().filter(may_write).map(|(client, _)| *client).collect()
    }
}

#[cfg(test)]
mod tests;
