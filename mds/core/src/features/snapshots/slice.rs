//! The next entries for a cloned directory, and those of some directories below it (R106).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::Origin;
use pando_proto::{Ino, Result};
use prost::Message as _;

use super::index::{DerivedDir, IndexRead, admits};
use super::records::{AtSnapshot, Entry};
use super::{
    FillKind, Filling, FurtherName, IndexCache, NewEntry, Places, copy_for, entry_of, sharing, stand_in_for_names,
};
use crate::features::excerpt::{Excerpt, for_shell};
use crate::operation::interrupt::{OpResult, collect_all};
use crate::store::inode::{Inode, unfilled};
use crate::store::records::IndexedDir;

/// Inodes in one slice. One turn of the actor commits them (R27).
pub const MAX_SLICE_INODES: usize = 512;
/// A slice takes inodes until their records have so many bytes.
const MAX_BYTES: usize = 512 << 10;
/// Levels of directories below the first one. Each level costs three round trips.
const MAX_LEVELS: usize = 4;
/// The name of the file that stands for the lost entries of an origin.
const LOST_ENTRIES: &[u8] = b"lost-entries";

/// The reader of one slice. It keeps the levels of directories that are complete.
#[derive(Debug)]
pub struct SliceRead {
    filling: Filling,
    max_inodes: usize,
    /// The number of complete levels.
    levels: usize,
    /// The positions of the entries of the last complete level.
    last_level: Range<usize>,
    /// The size of the records of all entries.
    bytes: usize,
}

impl SliceRead {
    /// Begins the next slice of a directory with this origin.
    pub fn new(dir: Ino, origin: Origin, max_inodes: usize) -> Self {
        let filling = Filling { dir, origin, ..Filling::default() };
        Self { filling, max_inodes, levels: 0, last_level: 0..0, bytes: 0 }
    }

    /// Returns the slice. This is a reader of an [`Excerpt`].
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn run(&mut self, excerpt: &mut Excerpt, map: &ClusterMap, cache: &mut IndexCache) -> Result<Option<Filling>> {
        let mut read = || {
            if self.levels == 0 && self.use_index(&mut IndexRead { excerpt, cache }, map)? {
                return Ok(std::mem::take(&mut self.filling));
            }
            self.read_levels(excerpt, &mut Places::new(map))
        };
        for_shell(read())
    }

    /// Completes the slice from an index, if the directory can use one (R127).
    fn use_index(&mut self, index: &mut IndexRead<'_>, map: &ClusterMap) -> OpResult<bool> {
        let Filling { dir, origin, entries, next, kind } = &mut self.filling;
        let loss_number = map.last_loss();
        // The fill sets the lasting numbers itself.
        if origin.range.is_some_and(|range| range.loss_number == loss_number)
            && let Some(derived) = DerivedDir::new(*dir, *dir, origin)
        {
            let (found, is_last) = derived.entries(index, &origin.after, self.max_inodes)?;
            *kind = FillKind::Derived { first: found.first().map_or(Ino(0), |(ino, _)| *ino) };
            *next = found.last().filter(|_| !is_last).map(|(_, inode)| inode.name.clone());
            entries.extend(
                found.into_iter().map(|(_, inode)| NewEntry { parent: None, inode: Arc::unwrap_or_clone(inode) }),
            );
            return Ok(true);
        }
        if origin.range.is_some() || !origin.after.is_empty() {
            return Ok(false);
        }
        let head = index.head(IndexedDir::of(origin, loss_number))?;
        let Some(head) = head.filter(|head| admits(head, &origin.takers)) else { return Ok(false) };
        *kind = FillKind::Range {
            loss_number,
            descendants: head.descendants,
            entries: head.entries,
            directories: head.directories,
        };
        Ok(true)
    }

    fn read_levels(&mut self, excerpt: &mut Excerpt, places: &mut Places<'_>) -> OpResult<Filling> {
        while self.levels <= MAX_LEVELS {
            if self.levels == 0 {
                self.read_first_level(excerpt, places)?;
            } else {
                self.read_next_level(excerpt, places)?;
            }
            self.last_level = self.last_level.end..self.filling.entries.len();
            self.levels += 1;
        }
        Ok(std::mem::take(&mut self.filling))
    }

    fn read_first_level(&mut self, excerpt: &mut Excerpt, places: &mut Places<'_>) -> OpResult<()> {
        let (copies, next) = read_allowed(excerpt, places, &self.filling.origin, self.max_inodes)?;
        self.filling.next = next;
        for inode in copies {
            if self.bytes > MAX_BYTES {
                self.filling.next = self.filling.entries.last().map(|last| last.inode.name.clone());
                break;
            }
            self.bytes += inode.encoded_len();
            self.filling.entries.push(NewEntry { parent: None, inode });
        }
        Ok(())
    }

    /// Adds the entries of those directories of the last level that fit as a whole.
    fn read_next_level(&mut self, excerpt: &mut Excerpt, places: &mut Places<'_>) -> OpResult<()> {
        let mut room = self.max_inodes.saturating_sub(self.last_level.end) as u64;
        let mut pages = Vec::new();
        for at in self.last_level.clone() {
            let dir = &self.filling.entries[at].inode;
            if let Some(origin) = unfilled(dir)
                && dir.entries <= room
            {
                room -= dir.entries;
                // With room for one more entry, the page shows that it is the last one.
                pages.push(read_allowed(excerpt, places, origin, dir.entries as usize + 1).map(|page| (at, page)));
            }
        }
        for (parent, (copies, next)) in collect_all(pages)? {
            let more: usize = copies.iter().map(Inode::encoded_len).sum();
            if next.is_none() && self.bytes + more <= MAX_BYTES {
                self.bytes += more;
                self.filling.add_entries(parent, copies);
            }
        }
        Ok(())
    }
}

/// Does as [`read_copies`], without the further names that a taker may not read (R122).
pub(super) fn read_allowed(
    excerpt: &mut Excerpt,
    places: &mut Places<'_>,
    origin: &Origin,
    limit: usize,
) -> OpResult<(Vec<Inode>, Option<Bytes>)> {
    read_copies(excerpt, origin, limit, |excerpt, name| places.allow_takers(excerpt, name, &origin.takers))
}

/// Returns the inodes for up to `limit` entries of an origin, and the name after which further ones begin. `is_kept`
/// decides about each file whose primary name is in another directory.
pub(super) fn read_copies(
    excerpt: &mut Excerpt,
    origin: &Origin,
    limit: usize,
    mut is_kept: impl FnMut(&mut Excerpt, FurtherName) -> OpResult<bool>,
) -> OpResult<(Vec<Inode>, Option<Bytes>)> {
    let (entries, next) = AtSnapshot(origin.snapshot).entries(excerpt, Ino(origin.ino), &origin.after, limit)?;
    // R115: an empty directory is no origin. So this one has lost its names, and its clone must not look empty.
    if entries.is_empty() && next.is_none() && origin.after.is_empty() {
        let stand_in = copy_for(&origin.takers, stand_in_for_names());
        let name = Bytes::from_static(LOST_ENTRIES);
        return Ok((Vec::from_iter(stand_in.map(|inode| Inode { name, ..inode })), None));
    }
    let copy = |(name, ino, inode): Entry| {
        if let Some(further) = FurtherName::of(origin, &inode)
            && !is_kept(excerpt, further)?
        {
            return Ok(None);
        }
        Ok(entry_of(origin, sharing(origin.snapshot, ino, inode)).map(|copy| Inode { name, ..copy }))
    };
    Ok((collect_all(entries.into_iter().map(copy))?.into_iter().flatten().collect(), next))
}
