//! Open files of directories that other ranks are about to deal to this one (R11, R19). They stay here until the map has
//! the new subtree, whose first owner takes them.

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, Subtree};
use pando_proto::mds::{DealtRoot, OpenFiles};
use pando_proto::{Epoch, Ino, Rank, SubtreeId};
use parking_lot::Mutex;

/// The subtree that deals, and its epoch after the deal. The map notes both in each new subtree.
type Origin = (SubtreeId, Epoch);

/// The open files that the latest attempt of a source has sent, by the roots of the new subtrees.
#[derive(Default)]
struct Attempt {
    number: u64,
    files: BTreeMap<Ino, OpenFiles>,
}

/// The open files of all deals that are under way.
#[derive(Default)]
pub(crate) struct DealtFiles(Mutex<BTreeMap<Origin, Attempt>>);

/// Returns the origin of a subtree that has had no owner but `rank`.
fn first_owned(subtree: &Subtree, rank: Rank) -> Option<Origin> {
    if subtree.owner == rank && subtree.epoch == Epoch(1) { subtree.split_from } else { None }
}

impl DealtFiles {
    /// Keeps the open files of a directory of `source`, which is frozen in `epoch`.
    pub fn put(&self, source: SubtreeId, epoch: Epoch, root: DealtRoot, open_files: OpenFiles) {
        let mut attempts = self.0.lock();
        let attempt = attempts.entry((source, Epoch(epoch.0.wrapping_add(1)))).or_default();
        if root.attempt > attempt.number {
            *attempt = Attempt { number: root.attempt, files: BTreeMap::new() };
        }
        // The source has served again since an earlier attempt.
        if root.attempt == attempt.number {
            attempt.files.insert(Ino(root.ino), open_files);
        }
    }

    /// Returns the open files of a subtree that a deal has given to this rank.
    pub fn take(&self, subtree: &Subtree, rank: Rank) -> Option<OpenFiles> {
        self.0.lock().get_mut(&first_owned(subtree, rank)?)?.files.remove(&subtree.root)
    }

    /// Drops the files of the deals that have not happened, and can no longer happen.
    pub fn forget_missed(&self, map: &ClusterMap, rank: Rank) {
        self.0.lock().retain(|origin, attempt| {
            let (source, epoch) = origin;
            let is_open =
                map.subtrees.get(source).map_or(source.0 >= map.next_subtree_id, |source| source.epoch < *epoch);
            let is_awaited =
                |it: &Subtree| first_owned(it, rank) == Some(*origin) && attempt.files.contains_key(&it.root);
            is_open || !attempt.files.is_empty() && map.subtrees.values().any(is_awaited)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r19_only_the_first_owner_gets_the_files_of_the_last_attempt() {
        let (dealt, rank, source) = (DealtFiles::default(), Rank(1), SubtreeId(1));
        let files = |session| OpenFiles { silent_sessions: vec![session], ..OpenFiles::default() };
        let put =
            |ino, attempt| dealt.put(source, Epoch(4), DealtRoot { ino, attempt, incarnation: 0 }, files(attempt));
        let split_from = Some((source, Epoch(5)));
        let child = |ino| Subtree { root: Ino(ino), owner: rank, epoch: Epoch(1), split_from, ..Subtree::default() };
        for (ino, attempt) in [(7, 1), (8, 1), (7, 2), (9, 2), (7, 1)] {
            put(ino, attempt);
        }
        let mut map = ClusterMap { next_subtree_id: 3, ..ClusterMap::default() };
        map.subtrees.insert(source, Subtree { epoch: Epoch(4), ..Subtree::default() });
        dealt.forget_missed(&map, rank);
        map.subtrees.insert(source, Subtree { epoch: Epoch(5), ..Subtree::default() });
        map.subtrees.insert(SubtreeId(2), child(7));
        dealt.forget_missed(&map, rank);
        assert_eq!(dealt.take(&Subtree { epoch: Epoch(2), ..child(7) }, rank), None);
        assert_eq!([7, 7, 8].map(|ino| dealt.take(&child(ino), rank)), [Some(files(2)), None, None]);
        dealt.forget_missed(&map, rank);
        assert!(dealt.0.lock().is_empty());
    }
}
