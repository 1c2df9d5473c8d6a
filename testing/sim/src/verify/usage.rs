//! Check that the counted usage of each directory equals a walk (R96).

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::Ino;
use pando_proto::mds::{FileKind, InodeRecord, Totals, UsageRecord};

/// Compares the records of all directories in counted subtrees with the inodes, which form one tree.
pub(super) fn check(
    map: &ClusterMap,
    inodes: &BTreeMap<Ino, InodeRecord>,
    usages: &BTreeMap<Ino, UsageRecord>,
) -> Result<(), String> {
    let upwards = |dir: Ino| std::iter::successors(Some(dir), |at| (*at != Ino::ROOT).then(|| Ino(inodes[at].parent)));
    let mut walked = BTreeMap::<Ino, Totals>::new();
    for (ino, inode) in inodes {
        let (first, own) = match inode.kind() {
            FileKind::Directory => (*ino, Totals { directories: 1, ..Totals::default() }),
            _ => (Ino(inode.parent), Totals::of_file(pando_mds_core::counted_size(inode))),
        };
        for dir in upwards(first) {
            let sum = walked.entry(dir).or_default();
            *sum = *sum + own;
        }
    }
    let since: BTreeMap<Ino, u64> = map.subtrees.values().map(|it| (it.root, it.counted_since.0)).collect();
    for (dir, expected) in walked {
        let Some(since) = upwards(dir).find_map(|at| since.get(&at)).filter(|since| **since > 0) else { continue };
        let counted = UsageRecord::valid_since(usages.get(&dir).copied(), *since).totals();
        if counted != expected {
            return Err(format!("R96: directory {dir} has {expected:?}, and counts {counted:?}"));
        }
    }
    Ok(())
}
