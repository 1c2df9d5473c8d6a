//! The present places of inodes, from their records in the pool. Each inode names its directory (R15).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::InodeRecord;
use pando_proto::{Error, Ino, SubtreeId};

use crate::backends::Records;

/// A deeper inode has no known place. Renames during the reads could also form a cycle.
const MAX_DEPTH: usize = 4096;

/// The place of an inode.
pub(crate) struct Place {
    pub path: Vec<u8>,
    /// The inode, and the directories above it.
    pub inos: Vec<Ino>,
    pub subtree: SubtreeId,
}

/// A reader that remembers the names which it has seen.
pub(crate) struct Places<'a> {
    records: &'a dyn Records,
    /// The subtrees by their roots.
    roots: BTreeMap<Ino, SubtreeId>,
    /// The directory and the name of each inode. `None` if the inode has no name.
    names: BTreeMap<Ino, Option<(Ino, Bytes)>>,
}

impl<'a> Places<'a> {
    pub fn new(records: &'a dyn Records, map: &ClusterMap) -> Self {
        let roots = map.subtrees.iter().map(|(id, subtree)| (subtree.root, *id)).collect();
        Self { records, roots, names: BTreeMap::new() }
    }

    /// Returns the place of an inode, unless it was removed.
    pub async fn find(&mut self, mut ino: Ino) -> Result<Option<Place>, Error> {
        let mut inos = Vec::new();
        let mut names = Vec::new();
        while ino != Ino::ROOT {
            let Some((dir, name)) = self.name_of(ino).await?.filter(|_| inos.len() < MAX_DEPTH) else {
                return Ok(None);
            };
            inos.push(ino);
            names.push(name);
            ino = dir;
        }
        let subtree = inos.iter().find_map(|ino| self.roots.get(ino)).copied().unwrap_or(ROOT_SUBTREE);
        let path = names.iter().rev().flat_map(|name| b"/".iter().chain(name.iter())).copied().collect();
        Ok(Some(Place { path, inos, subtree }))
    }

    async fn name_of(&mut self, ino: Ino) -> Result<Option<(Ino, Bytes)>, Error> {
        if let Some(known) = self.names.get(&ino) {
            return Ok(known.clone());
        }
        let value = self.records.get(ino.shard(), vec![Key::Inode(ino).encode()]).await?.pop().flatten();
        let inode = value.as_ref().map(decode_record::<InodeRecord>).transpose()?.filter(|inode| !inode.dead);
        let name = inode.map(|inode| (Ino(inode.parent), Bytes::copy_from_slice(&inode.name)));
        self.names.insert(ino, name.clone());
        Ok(name)
    }
}
