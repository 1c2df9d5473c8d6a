//! Copies that the cache keeps between two leases on a directory.
//!
//! After a recall for another session, the next grant brings the missed changes (R68). After a split, merge or move, no
//! rank knows these changes. The next request then asks for the present inodes, and the cache compares them (R95).

use std::collections::BTreeMap;
use std::time::Duration;

use pando_mds_core::leases::{KEPT_COPY_TIME, TURN_TIME};
use pando_proto::mds::{Acquire, Grant};
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use super::parts::leases::Lease;

/// A lease that has ended within this time is probably followed by another brief one.
const BRIEF_LEASE_TIME: Duration = Duration::from_millis(500);
/// The outer cache keeps nothing for this time after such a lease has returned. It would have to drop everything again
/// after one turn, which takes longer than the answers that it saves.
const UNCOVERED_TIME: Duration = TURN_TIME.saturating_add(Duration::from_millis(20));
/// Longest time for which a copy waits for its comparison.
const UNCOMPARED_TIME: Duration = Duration::from_secs(60);
/// Directories above a kept one among which the cache looks for the root of its subtree.
const MAX_ANCESTORS: usize = 4096;

impl CacheState {
    /// Returns true if the cache keeps a copy of the directory whose missed changes no rank knows.
    pub(super) fn awaits_comparison(&self, dir: Ino) -> bool {
        self.leases.suspended(dir).is_some_and(|suspended| suspended.recall.is_none())
    }

    /// Replaces a request for further records by the one that renews a kept copy, which probably has most of them.
    pub(super) fn compare_first(&self, base: Ino, request: &mut Acquire) {
        let cover = |ino: Ino| self.copy.covering_dir(ino).unwrap_or(ino);
        let wanted = cover(Ino(request.ino));
        if let Some(dir) = [wanted, cover(base)].into_iter().find(|dir| self.awaits_comparison(*dir)) {
            *request = Acquire { ino: dir.0, exclusive: request.exclusive && dir == wanted, ..Acquire::default() };
        }
    }

    /// Returns the subtree of a directory that awaits its comparison, by the kept directories above it. After a split,
    /// the old subtree would have to fetch all of these to name the new one.
    pub(super) fn subtree_of_kept(&self, dir: Ino) -> Option<SubtreeId> {
        self.leases.suspended(dir).filter(|suspended| suspended.recall.is_none() && !suspended.is_located)?;
        // The search ends at the first lease, so a walk from the top takes one step for each level.
        let mut distances = BTreeMap::new();
        let mut leased = None;
        for (distance, above) in std::iter::successors(Some(dir), |dir| self.parent_of(*dir)).enumerate() {
            leased = self.leases.get(above).map(|lease| lease.subtree);
            if leased.is_some() || distance == MAX_ANCESTORS {
                break;
            }
            distances.insert(above, distance);
        }
        let map = self.map.current();
        let roots = map.subtrees.iter().filter_map(|(id, subtree)| Some((*distances.get(&subtree.root)?, *id)));
        roots.min().map(|(_, id)| id).or(leased)
    }

    /// Brings the kept copy of a directory up to date for a new lease.
    pub(super) fn resume(&mut self, lease: &mut Lease, grant: &mut Grant) {
        let dir = Ino(lease.grant.dir);
        let Some(suspended) = self.leases.take_suspended(dir) else { return };
        if suspended.recall.is_some() && suspended.since < suspended.lease.granted_at + BRIEF_LEASE_TIME {
            lease.covers_from = lease.granted_at + UNCOVERED_TIME;
        }
        lease.usage = suspended.lease.usage;
        lease.turn.locked_at = suspended.lease.turn.locked_at;
        // Changes since any other recall do not continue this copy.
        let stream = self.streams.get(&lease.subtree).map_or(0, |stream| stream.number);
        let Some(missed) = grant.missed.take().filter(|missed| suspended.recall == Some((stream, missed.recall)))
        else {
            return self.copy.resume_if_equal(dir, &grant.inodes);
        };
        if self.copy.resume(dir, missed).is_err() {
            self.copy.forget(dir);
        }
    }

    /// Drops the kept copies that no grant will continue, or all of them.
    pub(super) fn drop_kept_copies(&mut self, drops_all: bool) {
        let now = self.now();
        let streams = &self.streams;
        let dirs = self.leases.take_suspended_where(|suspended| {
            let stream = streams.get(&suspended.lease.subtree).map(|stream| stream.number);
            drops_all
                || match suspended.recall {
                    Some((number, _)) => stream != Some(number) || now >= suspended.since + KEPT_COPY_TIME,
                    None => now >= suspended.since + UNCOMPARED_TIME,
                }
        });
        for dir in dirs {
            self.copy.forget(dir);
        }
    }
}
