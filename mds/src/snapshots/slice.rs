//! The next entries for a cloned directory, and those of some directories below it (R106).

use bytes::Bytes;
use futures_util::future::try_join_all;
use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::{Filling, FurtherName, NewEntry, copy_for, sharing, stand_in_for_names};
use pando_proto::mds::{FileKind, InodeRecord, Origin};
use pando_proto::{Error, Ino};
use prost::Message as _;

use super::links::Links;
use super::records::AtSnapshot;
use crate::backends::Records;

/// Inodes in one slice. One turn of the actor commits them (R27).
const MAX_INODES: usize = 512;
/// A slice takes inodes until their records have so many bytes.
const MAX_BYTES: usize = 512 << 10;
/// Levels of directories below the first one. Each level costs three round trips.
const MAX_LEVELS: usize = 4;
/// The name of the file that stands for the lost entries of an origin.
const LOST_ENTRIES: &[u8] = b"lost-entries";

/// Returns the inodes for up to `limit` entries of an origin, and the name after which further ones begin.
async fn read_copies(
    records: &dyn Records,
    map: &ClusterMap,
    origin: &Origin,
    limit: usize,
) -> Result<(Vec<InodeRecord>, Option<Bytes>), Error> {
    let snapshot = AtSnapshot { records, number: origin.snapshot };
    let (entries, next) = snapshot.entries(Ino(origin.ino), &origin.after, limit).await?;
    // R115: an empty directory is no origin. So this one has lost its names, and its clone must not look empty.
    if entries.is_empty() && next.is_none() && origin.after.is_empty() {
        let stand_in = copy_for(&origin.takers, stand_in_for_names());
        let name = Bytes::from_static(LOST_ENTRIES);
        return Ok((Vec::from_iter(stand_in.map(|inode| InodeRecord { name, ..inode })), None));
    }
    let mut links = Links::new(records, map);
    let mut copies = Vec::with_capacity(entries.len());
    for (name, ino, inode) in entries {
        if let Some(further) = FurtherName::of(origin, &inode)
            && !links.allow_takers(further, &origin.takers).await?
        {
            continue;
        }
        if let Some(copy) = copy_for(&origin.takers, sharing(origin.snapshot, ino, inode)) {
            copies.push(InodeRecord { name, ..copy });
        }
    }
    Ok((copies, next))
}

/// Reads the next slice of a directory with this origin.
pub(crate) async fn read_slice(
    records: &dyn Records,
    map: &ClusterMap,
    dir: Ino,
    origin: Origin,
) -> Result<Filling, Error> {
    let (copies, next) = read_copies(records, map, &origin, MAX_INODES).await?;
    let mut filling = Filling { dir, origin, entries: Vec::new(), next };
    let mut bytes = 0;
    for inode in copies {
        if bytes > MAX_BYTES {
            filling.next = filling.entries.last().map(|last| last.inode.name.clone());
            break;
        }
        bytes += inode.encoded_len();
        filling.entries.push(NewEntry { parent: None, inode });
    }
    // Each round takes the directories of the last round that fit as a whole.
    let mut level = 0..filling.entries.len();
    for _ in 0..MAX_LEVELS {
        let mut room = MAX_INODES.saturating_sub(level.end) as u64;
        let mut chosen = Vec::new();
        for at in level.clone() {
            let inode = &filling.entries[at].inode;
            if let Some(origin) =
                inode.origin.as_deref().filter(|_| inode.kind() == FileKind::Directory && inode.entries <= room)
            {
                room -= inode.entries;
                chosen.push((at, origin, inode.entries as usize + 1));
            }
        }
        let pages =
            try_join_all(chosen.iter().map(|(_, origin, limit)| read_copies(records, map, origin, *limit))).await?;
        let parents: Vec<usize> = chosen.into_iter().map(|(at, ..)| at).collect();
        for (parent, (copies, next)) in parents.into_iter().zip(pages) {
            let more: usize = copies.iter().map(InodeRecord::encoded_len).sum();
            if next.is_none() && bytes + more <= MAX_BYTES {
                bytes += more;
                filling.add_entries(parent, copies);
            }
        }
        level = level.end..filling.entries.len();
    }
    Ok(filling)
}
