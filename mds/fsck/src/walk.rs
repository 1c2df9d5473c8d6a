//! Walk over all names of a snapshot, or of the origin of a clone, by the rules of R104.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::check::inode_in;
use pando_mds_core::clones::after_clearing;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::repair::{Loss, Way};
use pando_proto::mds::{DentryRecord, FileKind, InodeRecord, NameVersionRecord, Origin};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::DIRECTORY;
use pando_proto::{Ino, Result};
use pando_rpc::ParallelWalk;

use crate::losses::{Losses, Search};
use crate::records::{get, scan_all};
use crate::{PARALLEL_READS, Pools};

/// A walk ends at a path of this length.
const MAX_WAY_BYTES: usize = 1 << 18;

/// A directory of a snapshot whose names are still to be read.
pub(crate) struct Listing {
    snapshot: u32,
    dir: Ino,
    /// A clone has copied the names up to this one.
    after: Bytes,
    /// The number of names, if none was copied.
    entries: u64,
    way: Way,
}

impl Listing {
    /// Returns the names that a cloned directory has not copied yet.
    pub fn of_clone(origin: &Origin, entries: u64, way: Way) -> Self {
        Self { snapshot: origin.snapshot, dir: Ino(origin.ino), after: origin.after.clone(), entries, way }
    }
}

/// Returns the losses of a snapshot.
pub(crate) async fn snapshot(search: &Search<'_>, snapshot: &Snapshot) -> Result<Losses> {
    let top = Ino(snapshot.root);
    let way = Way { base: top, path: Vec::new(), is_in_snapshot: true }.join(DIRECTORY).join(snapshot.name.as_bytes());
    let (mut losses, listing) = visit(search, snapshot.number, top, way).await?;
    if let Some(listing) = listing {
        losses.extend(tree(search, listing).await?);
    }
    Ok(losses)
}

/// Returns the losses in and below a directory.
pub(crate) async fn tree(search: &Search<'_>, top: Listing) -> Result<Losses> {
    let mut losses = Vec::new();
    let mut walk = ParallelWalk::new(PARALLEL_READS, vec![top], |listing| list(search, listing));
    while let Some((found, below)) = walk.next().await.transpose()? {
        losses.extend(found);
        walk.add(below);
    }
    Ok(losses)
}

/// Examines the entries of a directory. Returns their losses, and the directories among them.
async fn list(search: &Search<'_>, listing: Listing) -> Result<(Losses, Vec<Listing>)> {
    let names = names_in(search.pools, &listing).await?;
    let mut losses = Vec::new();
    if listing.after.is_empty() && (names.len() as u64) < listing.entries {
        losses.push((Loss::Names(listing.dir), Some(listing.way.clone())));
    }
    let mut below = Vec::new();
    let visits = stream::iter(names).map(|(name, ino)| visit(search, listing.snapshot, ino, listing.way.join(&name)));
    let mut visits = visits.buffer_unordered(PARALLEL_READS);
    while let Some((found, directory)) = visits.try_next().await? {
        losses.extend(found);
        below.extend(directory);
    }
    Ok((losses, below))
}

async fn visit(search: &Search<'_>, snapshot: u32, ino: Ino, way: Way) -> Result<(Losses, Option<Listing>)> {
    let Some((record, inode)) = inode_at(search.pools, snapshot, ino).await? else {
        return Ok((vec![(Loss::Inode(ino), Some(way))], None));
    };
    // Records from different times may form a loop.
    if inode.kind() != FileKind::Directory || way.path.len() > MAX_WAY_BYTES {
        let losses = search.examine_file(&record, ino, &inode, true).await?;
        return Ok((losses.into_iter().map(|loss| (loss, Some(way.clone()))).collect(), None));
    }
    // R106: a directory that is half filled counts as unfilled.
    let (snapshot, dir) = inode.origin.as_deref().map_or((snapshot, ino), |origin| (origin.snapshot, Ino(origin.ino)));
    Ok((Vec::new(), Some(Listing { snapshot, dir, after: Bytes::new(), entries: inode.entries, way })))
}

/// Returns the record that a snapshot reads for an inode. One that cannot be decoded counts as lost.
async fn inode_at(pools: &Pools, snapshot: u32, ino: Ino) -> Result<Option<(Key, InodeRecord)>> {
    let is_read = |key: Key, value: &Bytes| {
        let inode = inode_in(&key, value).ok()?.filter(|inode| inode.stamp < snapshot)?;
        Some((key, after_clearing(inode)))
    };
    if let Some(living) = get(&pools.records, Key::Inode(ino)).await?.and_then(|it| is_read(Key::Inode(ino), &it)) {
        return Ok(Some(living));
    }
    let (start, end) = Key::versions_from(ino, snapshot);
    let (page, _) = pools.records.scan(ino.shard(), start, end, 1).await?;
    Ok(page.first().and_then(|(key, value)| is_read(Key::decode(ino.shard(), key)?, value)))
}

/// Returns the names of a listing with their inodes. A name becomes a version at one moment, so versions come last.
async fn names_in(pools: &Pools, listing: &Listing) -> Result<BTreeMap<Bytes, Ino>> {
    let Listing { snapshot, dir, after, .. } = listing;
    let mut names = BTreeMap::new();
    for range in [Key::dentries_after(*dir, after), Key::name_versions(*dir, after, None)] {
        for (key, value) in scan_all(&pools.records, dir.shard(), range).await? {
            let (name, dentry) = match key {
                Key::Dentry(_, name) => (name, decode_record::<DentryRecord>(&value).ok()),
                Key::NameVersion(_, name, until) if *snapshot <= until => {
                    (name, decode_record::<NameVersionRecord>(&value).ok().and_then(|version| version.dentry))
                }
                _ => continue,
            };
            if let Some(dentry) = dentry.filter(|dentry| dentry.stamp < *snapshot) {
                names.insert(name, Ino(dentry.ino));
            }
        }
    }
    Ok(names)
}
