//! The path of an inode in a snapshot, by the number that it shows there. A file handle has nothing else (R107).

use std::collections::VecDeque;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::inodes_behind;
use pando_proto::mon::Snapshot;
use pando_proto::{Errno, Error, Ino, MAX_PATH_BYTES, SubtreeId};

use super::reader::Reader;

/// Returns the error for a number that leads to no inode.
pub(super) fn unknown_number() -> Error {
    Error::explained(Errno::ESTALE, "no snapshot of this directory has a path for this inode number".to_owned())
}

fn is_allocated(map: &ClusterMap, ino: Ino) -> bool {
    ino == Ino::ROOT || map.ino_cursors.get(&ino.shard()).is_some_and(|next| ino.number() < *next)
}

impl Reader {
    /// Returns the snapshot of a subtree that shows this number, and the names that lead from its top to the inode. The
    /// caller has to resolve these names, which checks its rights.
    pub(super) async fn find_number<'m>(
        &self,
        map: &'m ClusterMap,
        subtree: SubtreeId,
        shown: Ino,
    ) -> Result<(&'m Snapshot, VecDeque<Bytes>), Error> {
        for snapshot in map.snapshots_of(subtree) {
            for ino in inodes_behind(snapshot.number, shown).filter(|ino| is_allocated(map, *ino)) {
                if let Some(names) = self.primary_names(snapshot, ino).await? {
                    return Ok((snapshot, names));
                }
            }
        }
        Err(unknown_number())
    }

    /// Follows the primary names from an inode up to the top of a snapshot, unless they lead elsewhere.
    async fn primary_names(&self, snapshot: &Snapshot, mut ino: Ino) -> Result<Option<VecDeque<Bytes>>, Error> {
        let mut names = VecDeque::new();
        let mut bytes = 0;
        while ino != Ino(snapshot.root) {
            let inode = self.at(snapshot.number).inodes(&[ino]).await?.pop().unwrap_or_default();
            bytes += inode.name.len() + 1;
            ino = Ino(inode.parent);
            if inode.name.is_empty() || !ino.is_valid() || bytes > MAX_PATH_BYTES {
                return Ok(None);
            }
            names.push_front(inode.name);
        }
        Ok(Some(names))
    }
}
