//! The inodes that a clone derives from an index: by name, and by number (R127).
//!
//! The results follow from records that never change. They do not say whether the inodes still exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{DerivedRange, IndexEntry, IndexHead, IndexPage, Origin, RangeRecord};
use pando_proto::snapshots::number_below;
use pando_proto::{Error, Ino};

use super::IndexCache;
use crate::Namespace;
use crate::api::{Fetch, Fetched};
use crate::features::excerpt::{Excerpt, Scan, for_shell};
use crate::features::snapshots::entry_of;
use crate::features::snapshots::fill::entry_in;
use crate::operation::interrupt::{OpResult, collect_all, corrupt};
use crate::store::inode::{DERIVED_STAMP, Inode, decode_inode, encode, lasting_ino, unfilled};
use crate::store::pipeline::redo::decode_record;
use crate::store::pool_io::{DerivedNames, Extent};
use crate::store::records::{IndexedDir, Key};

/// One read takes entries until their records have so many bytes.
const MAX_BYTES: usize = 512 << 10;

/// An entry with its number. An inode is too large to be moved at each step.
type Entry = (Ino, Arc<Inode>);

/// A cloned directory that has a range.
#[derive(Clone, Debug)]
pub(crate) struct DerivedDir {
    ino: Ino,
    lasting_ino: Ino,
    origin: Origin,
    range: DerivedRange,
}

/// An entry of a page, with the numbers that it has in one clone.
struct Numbered {
    entry: IndexEntry,
    ino: Ino,
    /// The first number of its range, if it has descendants.
    first_below: u64,
}

/// The sources of the records of an index.
pub(crate) struct IndexRead<'a> {
    pub excerpt: &'a mut Excerpt,
    pub cache: &'a mut IndexCache,
}

impl IndexRead<'_> {
    fn record<M: prost::Message + Default>(&mut self, key: Key) -> OpResult<Option<M>> {
        if let Some(value) = self.cache.get(&key) {
            return Ok(Some(decode_record(&value)?));
        }
        let Some(value) = self.excerpt.value(key.clone())? else { return Ok(None) };
        self.cache.add(key, &value);
        Ok(Some(decode_record(&value)?))
    }

    /// Returns the head of a directory, if that is indexed.
    pub fn head(&mut self, source: IndexedDir) -> OpResult<Option<IndexHead>> {
        self.record(source.head())
    }

    /// Returns a page of a directory, by its position in the head.
    pub fn page(&mut self, source: IndexedDir, position: usize) -> OpResult<Option<IndexPage>> {
        self.record(source.page(position))
    }
}

/// Returns the inode that a clone with this origin gets for an entry of a page, unless it leaves the entry out.
pub(crate) fn copy_of_entry(origin: &Origin, entry: &IndexEntry) -> OpResult<Option<Inode>> {
    let Some(mut inode) = entry_of(origin, decode_inode(Ino(origin.ino), &entry.inode)?) else { return Ok(None) };
    inode.name = Bytes::copy_from_slice(&entry.name);
    // R151: a page of release 0.5 lacks this number. Any number will do that all clones of the page share.
    if inode.inherited_ino == 0 {
        inode.inherited_ino = number_below(Ino(origin.ino), &entry.name).0;
    }
    Ok(Some(inode))
}

/// Reads the head of a directory, if that has an index. This is a reader of an [`Excerpt`].
///
/// # Errors
/// A record cannot be read.
pub fn read_head(
    excerpt: &mut Excerpt,
    cache: &mut IndexCache,
    source: IndexedDir,
) -> Result<Option<Option<IndexHead>>, Error> {
    for_shell(IndexRead { excerpt, cache }.head(source))
}

impl DerivedDir {
    /// Returns `None` unless the origin has a range.
    pub fn new(ino: Ino, lasting_ino: Ino, origin: &Origin) -> Option<Self> {
        Some(Self { ino, lasting_ino, origin: origin.clone(), range: origin.range? })
    }

    fn of_inode(ino: Ino, inode: &Inode) -> Option<Self> {
        Self::new(ino, lasting_ino(ino, inode), unfilled(inode)?)
    }

    fn source(&self) -> IndexedDir {
        IndexedDir::of(&self.origin, self.range.loss_number)
    }

    fn damaged(&self) -> Error {
        corrupt("index of the clone", self.ino)
    }

    fn head(&self, index: &mut IndexRead<'_>) -> OpResult<IndexHead> {
        let head = index.head(self.source());
        if head.is_err() {
            // Most directories have one page, which so comes in the same round.
            drop(index.excerpt.value(self.source().page(0)));
        }
        let is_whole = |head: &IndexHead| {
            !head.pages.is_empty() && head.descendants == self.range.count && head.entries <= head.descendants
        };
        Ok(head?.filter(is_whole).ok_or_else(|| self.damaged())?)
    }

    /// Returns the number of the first entry.
    fn first_entry(&self, head: &IndexHead) -> u64 {
        self.range.end() - head.entries
    }

    fn page(&self, index: &mut IndexRead<'_>, head: &IndexHead, position: usize) -> OpResult<Vec<Numbered>> {
        let page = index.page(self.source(), position)?.ok_or_else(|| self.damaged())?;
        let start = &head.pages[position];
        let mut next_below = self.range.first + start.descendants;
        let numbered = |(entry, ino): (IndexEntry, u64)| {
            let first_below = next_below;
            next_below += entry.descendants;
            Numbered { entry, ino: Ino(ino), first_below }
        };
        Ok(page.entries.into_iter().zip(self.first_entry(head) + start.entries..).map(numbered).collect())
    }

    /// Returns the inode of an entry, as a fill would store it.
    fn inode(&self, Numbered { entry, first_below, .. }: &Numbered) -> OpResult<Inode> {
        let mut inode = copy_of_entry(&self.origin, entry)?.ok_or_else(|| self.damaged())?;
        if let Some(origin) = inode.origin.as_mut().filter(|_| entry.descendants > 0) {
            origin.range = Some(DerivedRange { first: *first_below, count: entry.descendants, ..self.range });
        }
        Ok(entry_in(self.ino, self.lasting_ino, &self.origin, inode))
    }

    /// Returns up to `limit` entries after a name, with their numbers. Returns true if they are the last ones.
    pub fn entries(&self, index: &mut IndexRead<'_>, after: &[u8], limit: usize) -> OpResult<(Vec<Entry>, bool)> {
        let head = self.head(index)?;
        let first = head.pages.partition_point(|page| page.name <= after).saturating_sub(1);
        // The first page may have no further name, so the count begins behind it.
        let behind_first = head.pages.get(first + 1).map_or(head.entries, |page| page.entries);
        let wanted = if after.is_empty() { limit as u64 } else { behind_first + limit as u64 };
        let end = head.pages.partition_point(|page| page.entries < wanted);
        let pages = collect_all((first..end).map(|position| self.page(index, &head, position)))?;
        let mut entries = Vec::with_capacity(limit.min(pages.iter().map(Vec::len).sum()));
        let mut bytes = 0;
        for numbered in pages.iter().flatten().filter(|numbered| numbered.entry.name > after) {
            if entries.len() == limit || bytes >= MAX_BYTES {
                return Ok((entries, false));
            }
            bytes += numbered.entry.inode.len();
            entries.push((numbered.ino, Arc::new(self.inode(numbered)?)));
        }
        Ok((entries, end == head.pages.len()))
    }

    fn entry(&self, index: &mut IndexRead<'_>, name: &[u8]) -> OpResult<Option<Entry>> {
        let head = self.head(index)?;
        let position = head.pages.partition_point(|page| page.name <= name).saturating_sub(1);
        let found = self.page(index, &head, position)?.into_iter().find(|numbered| numbered.entry.name == name);
        found.map(|numbered| Ok((numbered.ino, Arc::new(self.inode(&numbered)?)))).transpose()
    }

    /// Returns the inodes for sorted numbers in the range. Each page on their ways is decoded once.
    fn descendants(&self, index: &mut IndexRead<'_>, inos: &[Ino]) -> OpResult<Vec<(Ino, Inode)>> {
        let head = self.head(index)?;
        let mut by_page = BTreeMap::<usize, Vec<Ino>>::new();
        for ino in inos {
            let behind = match ino.0.checked_sub(self.first_entry(&head)) {
                Some(position) => head.pages.partition_point(|page| page.entries <= position),
                None => head.pages.partition_point(|page| page.descendants <= ino.0 - self.range.first),
            };
            by_page.entry(behind.saturating_sub(1)).or_default().push(*ino);
        }
        let mut found = Vec::new();
        for (position, inos) in by_page {
            match self.page(index, &head, position) {
                Ok(page) => found.extend(page.iter().map(|numbered| self.at_or_below(index, numbered, &inos))),
                Err(stop) => found.push(Err(stop)),
            }
        }
        Ok(collect_all(found)?.into_iter().flatten().collect())
    }

    /// Returns those of the sorted inodes that are an entry, or below it.
    fn at_or_below(&self, index: &mut IndexRead<'_>, numbered: &Numbered, inos: &[Ino]) -> OpResult<Vec<(Ino, Inode)>> {
        let bound = |number: u64| inos.partition_point(|ino| ino.0 < number);
        let below = &inos[bound(numbered.first_below)..bound(numbered.first_below + numbered.entry.descendants)];
        let is_wanted = inos.binary_search(&numbered.ino).is_ok();
        let mut found = Vec::new();
        if is_wanted || !below.is_empty() {
            let inode = self.inode(numbered)?;
            if !below.is_empty() {
                found =
                    Self::of_inode(numbered.ino, &inode).ok_or_else(|| self.damaged())?.descendants(index, below)?;
            }
            if is_wanted {
                found.push((numbered.ino, inode));
            }
        }
        Ok(found)
    }
}

fn encode_derived(inode: Inode) -> Bytes {
    encode(&Inode { stamp: DERIVED_STAMP, ..inode })
}

/// The read that answers a [`Fetch::Derived`].
#[derive(Debug)]
pub struct NamesRead {
    /// `None` if the directory has changed since the operation ran.
    dir: Option<DerivedDir>,
    wanted: Fetch,
}

impl Namespace {
    /// Returns the read for the content of a [`Fetch::Derived`].
    ///
    /// The read must not begin before [`Self::is_settled`] holds for the directory. Otherwise the cache could evict a
    /// derived inode, and the pool would not have the record that leads to it.
    pub fn read_of_derived(&self, wanted: &Fetch) -> NamesRead {
        let inode = wanted.dir_of_names().and_then(|dir| Some((dir, self.cache.peek_inode(dir)?)));
        let inode = inode.filter(|(_, inode)| self.derives_names(inode));
        NamesRead { dir: inode.and_then(|(dir, inode)| DerivedDir::of_inode(dir, inode)), wanted: wanted.clone() }
    }

    /// Returns true if the pool has the last change of an inode.
    pub fn is_settled(&self, ino: Ino) -> bool {
        self.cache.peek(ino).is_none_or(|node| node.stamp.batch.is_none())
    }
}

impl NamesRead {
    /// Returns the result of the fetch, or `None` if records are missing. This is a reader of an [`Excerpt`].
    ///
    /// # Errors
    /// The index is damaged.
    pub fn run(&self, excerpt: &mut Excerpt, cache: &mut IndexCache) -> Result<Option<Fetched>, Error> {
        for_shell(self.read(&mut IndexRead { excerpt, cache }).map(|found| Fetched::Derived(found.map(Box::new))))
    }

    fn read(&self, index: &mut IndexRead<'_>) -> OpResult<Option<DerivedNames>> {
        let Some(dir) = &self.dir else { return Ok(None) };
        let (extent, mut entries) = match &self.wanted {
            Fetch::Dentries { after, limit, .. } => {
                let (found, end) = dir.entries(index, after, *limit as usize)?;
                (Extent::Page { after: after.clone(), end }, found)
            }
            Fetch::Record(Key::Dentry(_, name)) => (Extent::One(name.clone()), Vec::from_iter(dir.entry(index, name)?)),
            _ => return Ok(None),
        };
        for (_, inode) in &mut entries {
            Arc::make_mut(inode).stamp = DERIVED_STAMP;
        }
        Ok(Some(DerivedNames { dir: dir.ino, extent, entries, stored_until: dir.origin.after.clone() }))
    }
}

/// Returns records for inodes of one shard that the pool did not have. `inos` is sorted. This is a reader of an [`Excerpt`].
///
/// # Errors
/// A record cannot be read.
pub fn derive_inodes(
    excerpt: &mut Excerpt,
    cache: &mut IndexCache,
    inos: &[Ino],
    loss_number: u64,
) -> Result<Option<BTreeMap<Ino, Bytes>>, Error> {
    for_shell(find_inodes(&mut IndexRead { excerpt, cache }, inos, loss_number))
}

fn find_inodes(index: &mut IndexRead<'_>, inos: &[Ino], loss_number: u64) -> OpResult<BTreeMap<Ino, Bytes>> {
    // 1. The first range that ends at a number or later has that number, or no range has it.
    let mut derived = Vec::new();
    let mut rest = inos;
    while let Some(lowest) = rest.first() {
        let page = index.excerpt.page(Scan::new(lowest.shard(), Key::ranges_from(*lowest), 1))?;
        let Some((_, value)) = page.records.first() else { break };
        let RangeRecord { dir, lasting_ino, origin } = decode_record(value)?;
        let dir = origin.and_then(|origin| DerivedDir::new(Ino(dir), Ino(lasting_ino), &origin));
        let dir = dir.filter(|dir| dir.range.end() > lowest.0).ok_or_else(|| corrupt("range of a clone", *lowest))?;
        let (reached, later) = rest.split_at(rest.partition_point(|ino| ino.0 < dir.range.end()));
        let inside = &reached[reached.partition_point(|ino| ino.0 < dir.range.first)..];
        if !inside.is_empty() && dir.range.loss_number == loss_number {
            derived.push(dir.descendants(index, inside));
        }
        rest = later;
    }
    let derived = collect_all(derived)?.into_iter().flatten();
    let mut found: BTreeMap<Ino, Bytes> = derived.map(|(ino, inode)| (ino, encode_derived(inode))).collect();

    // 2. A fill in another subtree may have stored an inode, and ended its range, since the first read.
    let others = inos.iter().filter(|ino| !found.contains_key(ino));
    let stored = collect_all(others.map(|ino| Ok(index.excerpt.value(Key::Inode(*ino))?.map(|value| (*ino, value)))))?;
    found.extend(stored.into_iter().flatten());
    Ok(found)
}
