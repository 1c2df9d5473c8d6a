//! The inode numbers that clients see below `.snapshots`, and the way back from one to its inode (R107).

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mon::Snapshot;
use pando_proto::random::mix;
use pando_proto::snapshots::{SHOWN_BIT, name_of};
use pando_proto::{Errno, Error, Ino, MAX_PATH_BYTES, SubtreeId};

use super::records::AtSnapshot;
use crate::features::excerpt::Excerpt;
use crate::operation::interrupt::OpResult;

/// The name in `.snapshots` below which a shown number, in decimal digits, leads to its inode. No snapshot has the number 0.
pub const BY_NUMBER: &str = "@0";

/// Returns the number that an inode shows in a snapshot. With the snapshot 0, that is the number of its `.snapshots`.
pub fn shown_number(snapshot: u32, ino: Ino) -> Ino {
    Ino(mix(mix(snapshot.into()) ^ ino.0) | SHOWN_BIT)
}

/// Returns the number in a path after `.snapshots` that has one instead of names.
pub(super) fn number_in_path(path: &[u8]) -> Option<Ino> {
    let digits = path.strip_prefix(BY_NUMBER.as_bytes())?.strip_prefix(b"/")?;
    str::from_utf8(digits).ok()?.parse().ok().map(Ino)
}

/// Returns the error for a number that leads to no inode.
pub(super) fn unknown_number() -> Error {
    Error::explained(Errno::ESTALE, "no snapshot of this directory has a path for this inode number".to_owned())
}

/// Returns the path after `.snapshots` of a subtree at which an inode may show this number.
pub(super) fn path_of_number(
    excerpt: &mut Excerpt,
    map: &ClusterMap,
    subtree: SubtreeId,
    shown: Ino,
) -> OpResult<Bytes> {
    for snapshot in map.snapshots_of(subtree) {
        for ino in inodes_behind(snapshot.number, shown).filter(|ino| is_allocated(map, *ino)) {
            if let Some(path) = primary_path(excerpt, snapshot, ino)? {
                return Ok(path);
            }
        }
    }
    Err(unknown_number().into())
}

fn is_allocated(map: &ClusterMap, ino: Ino) -> bool {
    ino == Ino::ROOT || map.ino_cursors.get(&ino.shard()).is_some_and(|next| ino.number() < *next)
}

/// Returns the inode that shows a number in a snapshot. An entry of an unfilled clone has none.
pub(super) fn inode_behind(map: &ClusterMap, snapshot: u32, shown: Ino) -> Option<Ino> {
    inodes_behind(snapshot, shown).find(|ino| is_allocated(map, *ino))
}

/// Follows the primary names from an inode up to the top of a snapshot, unless they lead elsewhere.
fn primary_path(excerpt: &mut Excerpt, snapshot: &Snapshot, mut ino: Ino) -> OpResult<Option<Bytes>> {
    let mut names = Vec::new();
    let mut bytes = 0;
    while ino != Ino(snapshot.root) {
        let inode = AtSnapshot(snapshot.number).inode(excerpt, ino)?;
        bytes += inode.name.len() + 1;
        ino = Ino(inode.parent);
        if inode.name.is_empty() || !ino.is_valid() || bytes > MAX_PATH_BYTES {
            return Ok(None);
        }
        names.push(inode.name.clone());
    }
    names.push(name_of(snapshot.number).into());
    names.reverse();
    Ok(Some(names.join(&b'/').into()))
}

/// Returns the inodes that would show this number in a snapshot. For a wrong snapshot, they look random.
fn inodes_behind(snapshot: u32, shown: Ino) -> impl Iterator<Item = Ino> {
    let hashes = [shown.0, shown.0 & !SHOWN_BIT];
    hashes.into_iter().map(move |hash| Ino(unmix(hash) ^ mix(snapshot.into()))).filter(|ino| ino.is_valid())
}

/// Undoes [`mix`]. The factors are the inverses of its factors, modulo 2^64.
fn unmix(mut x: u64) -> u64 {
    x = (x ^ (x >> 31) ^ (x >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
    x = (x ^ (x >> 27) ^ (x >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
    x ^ (x >> 30) ^ (x >> 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r107_a_shown_number_leads_back_to_its_inode() {
        for snapshot in 1..1000 {
            let ino = Ino(mix(snapshot.into()) >> 1 | 1);
            let shown = shown_number(snapshot, ino);
            assert!(inodes_behind(snapshot, shown).any(|found| found == ino));
            assert!(inodes_behind(snapshot + 1, shown).all(|found| found != ino));
        }
    }
}
