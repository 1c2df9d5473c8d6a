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
        // The totals of an origin depend on the time at which its index was complete.
        let in_origin = usages.get(ino).filter(|_| inode.origin.is_some()).and_then(|record| record.in_origin);
        let counted_size = pando_mds_core::counted_size(inode);
        let (first, own) = match inode.kind() {
            FileKind::Directory => {
                (*ino, Totals { directories: 1, ..Totals::default() } + in_origin.unwrap_or_default())
            }
            _ => (Ino(inode.parent), Totals::of_file(counted_size, inode.size.saturating_sub(counted_size))),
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
