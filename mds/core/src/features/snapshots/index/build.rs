//! The walk that writes an index, in rounds (R126).
//!
//! A round reads further entries of some directories. A directory waits for the heads of its subdirectories before it
//! stores these entries, and before it reads more. The caller commits the records of a round before the next one begins. So
//! a head in the pool proves that all below it is indexed, and a walk after a failover skips such a directory.
//!
//! The records follow from the snapshot alone, and not from the pages in which the pool has returned it. So two walks
//! may write the same directory.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::{IndexEntry, IndexHead, IndexPage, Origin, PageStart};
use pando_proto::osd::Record;
use pando_proto::{Error, ShardId};

use super::{add_sample, admits};
use crate::features::excerpt::{Excerpt, for_shell};
use crate::features::snapshots::generations::add_copy_costs;
use crate::features::snapshots::slice::read_copies;
use crate::features::snapshots::{Places, copy_for};
use crate::features::sweep::Batch;
use crate::operation::interrupt::{OpResult, collect_all};
use crate::store::inode::{Inode, encode, is_dir, unfilled};
use crate::store::records::{IndexedDir, Key};

/// Directories and entries that one round reads (R27).
const ROUND_DIRS: usize = 64;
const ROUND_ENTRIES: usize = 1024;
/// Entries that one directory reads in a round.
const READ_ENTRIES: usize = 256;
/// A page ends with the entry at which it has so many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// A batch ends with the record at which it has so many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The limits of a usable head. The mons hand out no larger range of inode numbers.
const MAX_PAGES: usize = 2048;
const MAX_DEPTH: u32 = 256;
const MAX_DESCENDANTS: u64 = 16_000_000;

/// The position of a directory that waits, and of an entry in it.
type EntryPlace = (u64, usize);

/// A directory whose head is not written yet.
#[derive(Debug)]
struct OpenDir {
    source: IndexedDir,
    /// The entry that waits for the head. The top directory has none.
    parent: Option<EntryPlace>,
    /// The levels above the directory in this walk.
    level: u32,
    /// The number of entries, as the inode has it.
    expected_entries: u64,
    /// The name after which the next read begins. `None` at the end.
    after: Option<Bytes>,
    /// The entries of the last read, each with its head as soon as that is stored.
    read: Vec<(Inode, Option<IndexHead>)>,
    /// The number of these entries that lack their head.
    awaited: usize,
    head: IndexHead,
    /// The page that is not full yet, and its size.
    page: IndexPage,
    page_bytes: usize,
}

/// The result of the read of one directory.
enum Found {
    /// An earlier walk has finished the directory.
    Head(IndexHead),
    Entries {
        entries: Vec<Inode>,
        next: Option<Bytes>,
        has_outside_links: bool,
    },
}

/// See the [module](self).
#[derive(Debug)]
pub struct Indexer {
    top: IndexedDir,
    page_entries: usize,
    dirs: BTreeMap<u64, OpenDir>,
    next_id: u64,
    /// The directories that have to read. The last ones come first, so that the walk goes deep, and few are open.
    unread: Vec<u64>,
    /// The heads of the last round, which are in the pool when the next one begins.
    finished: Vec<(EntryPlace, IndexHead)>,
}

impl Indexer {
    /// The entries in a page, unless they are large.
    pub const PAGE_ENTRIES: usize = 256;

    /// Begins a walk. All walks of a cluster need the same `page_entries`.
    pub fn new(top: IndexedDir, page_entries: usize) -> Self {
        let mut indexer =
            Self { top, page_entries, dirs: BTreeMap::new(), next_id: 0, unread: Vec::new(), finished: Vec::new() };
        indexer.open(top, None, 0, u64::MAX);
        indexer
    }

    /// Returns the directory at which the walk began.
    pub fn top(&self) -> IndexedDir {
        self.top
    }

    /// Returns true if the index is complete when the last round is committed.
    pub fn is_done(&self) -> bool {
        self.dirs.is_empty()
    }

    fn open(&mut self, source: IndexedDir, parent: Option<EntryPlace>, level: u32, expected_entries: u64) {
        let dir = OpenDir {
            source,
            parent,
            level,
            expected_entries,
            after: Some(Bytes::new()),
            read: Vec::new(),
            awaited: 0,
            head: IndexHead::default(),
            page: IndexPage::default(),
            page_bytes: 0,
        };
        self.dirs.insert(self.next_id, dir);
        self.unread.push(self.next_id);
        self.next_id += 1;
    }

    /// Makes a round, and returns the batches to commit in their order. This is a reader of an [`Excerpt`]. After a failed
    /// commit, the caller needs a new walk.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn run_round(&mut self, excerpt: &mut Excerpt, map: &ClusterMap) -> Result<Option<Vec<Batch>>, Error> {
        // 1. Nothing changes until all reads of the round have their records.
        let Some(found) = for_shell(self.read_dirs(excerpt, &Places::new(map)))? else { return Ok(None) };
        self.unread.truncate(self.unread.len() - found.len());

        // 2. The heads of the last round go to the entries that have waited for them.
        let mut ready = Vec::new();
        for ((id, position), head) in std::mem::take(&mut self.finished) {
            let Some(dir) = self.dirs.get_mut(&id) else { continue };
            dir.read[position].1 = Some(head);
            dir.awaited -= 1;
            if dir.awaited == 0 {
                ready.push(id);
            }
        }

        // 3. The new entries open their directories.
        for (id, found) in found {
            match found {
                Found::Head(head) => self.finish(id, head),
                Found::Entries { entries, next, has_outside_links } => {
                    if self.take_entries(id, entries, next, has_outside_links) {
                        ready.push(id);
                    }
                }
            }
        }

        // 4. The directories that wait for nothing store their entries.
        let mut records = Vec::new();
        for id in ready {
            let Some(dir) = self.dirs.get_mut(&id) else { continue };
            match dir.store_entries(self.page_entries, &mut records) {
                Some(head) => self.finish(id, head),
                None => self.unread.push(id),
            }
        }
        Ok(Some(into_batches(records)))
    }

    fn read_dirs(&self, excerpt: &mut Excerpt, places: &Places<'_>) -> OpResult<Vec<(u64, Found)>> {
        let mut reads = Vec::new();
        let mut entries = 0;
        for id in self.unread.iter().rev().take(ROUND_DIRS) {
            let dir = &self.dirs[id];
            // With room for one more entry, the read shows that it is the last one.
            let limit = dir.expected_entries.saturating_add(1).min(READ_ENTRIES as u64) as usize;
            reads.push(dir.read(excerpt, places, limit).map(|found| (*id, found)));
            entries += limit;
            if entries >= ROUND_ENTRIES {
                break;
            }
        }
        collect_all(reads)
    }

    /// Gives a directory the entries that it has read. Returns true if none of them has to wait for a head.
    fn take_entries(&mut self, id: u64, entries: Vec<Inode>, next: Option<Bytes>, has_outside_links: bool) -> bool {
        let level = self.dirs[&id].level + 1;
        let mut awaited = 0;
        for (position, inode) in entries.iter().enumerate() {
            if let Some(origin) = unfilled(inode) {
                self.open(IndexedDir::of(origin, self.top.loss_number), Some((id, position)), level, inode.entries);
                awaited += 1;
            }
        }
        let Some(dir) = self.dirs.get_mut(&id) else { return false };
        dir.read = entries.into_iter().map(|inode| (inode, None)).collect();
        dir.awaited = awaited;
        dir.after = next;
        dir.head.has_outside_links |= has_outside_links;
        awaited == 0
    }

    fn finish(&mut self, id: u64, head: IndexHead) {
        if let Some(parent) = self.dirs.remove(&id).and_then(|dir| dir.parent) {
            self.finished.push((parent, head));
        }
    }
}

impl OpenDir {
    fn read(&self, excerpt: &mut Excerpt, places: &Places<'_>, limit: usize) -> OpResult<Found> {
        // I8: the top directory is unusable anyway, so the walk need not hold further levels. This head is not stored.
        if self.level > MAX_DEPTH {
            return Ok(Found::Head(IndexHead { is_unusable: true, ..IndexHead::default() }));
        }
        let after = self.after.clone().unwrap_or_default();
        if after.is_empty()
            && let Some(head) = excerpt.record(self.source.head())?
        {
            return Ok(Found::Head(head));
        }
        let IndexedDir { snapshot, dir, .. } = self.source;
        let origin = Origin { snapshot, ino: dir.0, after, keeps_links: true, ..Origin::default() };
        let mut has_outside_links = false;
        let (entries, next) = read_copies(excerpt, &origin, limit, |excerpt, name| {
            has_outside_links |= !places.was_inside(excerpt, name)?;
            Ok(true)
        })?;
        Ok(Found::Entries { entries, next, has_outside_links })
    }

    /// Moves the entries of the last read into pages. After the last read, also stores the head, and returns it.
    fn store_entries(&mut self, page_entries: usize, records: &mut Vec<(Key, Bytes)>) -> Option<IndexHead> {
        for (inode, below) in std::mem::take(&mut self.read) {
            self.add_entry(inode, below);
            if self.page.entries.len() >= page_entries || self.page_bytes >= PAGE_BYTES {
                self.store_page(records);
            }
        }
        if self.after.is_some() {
            return None;
        }
        self.store_page(records);
        let mut head = std::mem::take(&mut self.head);
        head.is_unusable |= head.entries == 0 || head.depth > MAX_DEPTH || head.descendants > MAX_DESCENDANTS;
        if head.is_unusable {
            head.pages.clear();
        }
        // The walk may have left deeper levels out. A walk that begins nearer to this directory gets its real head.
        let may_be_cut_off = self.level + head.depth > MAX_DEPTH && head.depth <= MAX_DEPTH;
        if !may_be_cut_off {
            records.push((self.source.head(), encode(&head)));
        }
        Some(head)
    }

    /// Adds an entry to the page and to the totals. `below` is the head of a directory that has entries.
    fn add_entry(&mut self, mut inode: Inode, below: Option<IndexHead>) {
        let head = &mut self.head;
        // The copy does not keep the whole record of the inode alive.
        let name = Bytes::copy_from_slice(&std::mem::take(&mut inode.name));
        if self.page.entries.is_empty() {
            head.is_unusable |= head.pages.len() >= MAX_PAGES;
            let start =
                PageStart { name: name.clone(), entries: head.entries, descendants: head.descendants - head.entries };
            head.pages.truncate(MAX_PAGES);
            head.pages.push(start);
        }
        add_sample(head, &inode);
        add_copy_costs(&mut head.copy_costs, &inode, below.as_ref());
        head.linked_names = head.linked_names.saturating_add(inode.was_linked.into());
        let descendants = below.as_ref().map_or(0, |below| below.descendants);
        if let Some(below) = below {
            // The directory may be an unfilled clone in the snapshot, whose takers apply to all below it.
            let takers = inode.origin.as_deref().map_or(&[][..], |origin| &origin.takers);
            head.is_unusable |= !admits(&below, takers);
            head.descendant_directories = head.descendant_directories.saturating_add(below.descendant_directories);
            head.linked_names = head.linked_names.saturating_add(below.linked_names);
            head.has_unsampled |= below.has_unsampled;
            head.has_outside_links |= below.has_outside_links;
            for sample in below.samples.into_iter().filter_map(|sample| copy_for(takers, sample)) {
                add_sample(head, &sample);
            }
            head.bytes = head.bytes.saturating_add(below.bytes);
            head.depth = head.depth.max(below.depth + 1);
            inode.entries = below.entries;
            inode.nlink = 2 + below.directories;
        }
        if is_dir(&inode) {
            head.directories += 1;
            head.descendant_directories = head.descendant_directories.saturating_add(1);
        } else {
            head.bytes = head.bytes.saturating_add(inode.size);
        }
        head.entries += 1;
        // Clones of clones can double the number with each generation.
        head.descendants = head.descendants.saturating_add(descendants).saturating_add(1);
        let inode = encode(&inode);
        self.page_bytes += name.len() + inode.len();
        self.page.entries.push(IndexEntry { name, inode, descendants });
    }

    fn store_page(&mut self, records: &mut Vec<(Key, Bytes)>) {
        let page = std::mem::take(&mut self.page);
        self.page_bytes = 0;
        if !page.entries.is_empty() && !self.head.is_unusable {
            records.push((self.source.page(self.head.pages.len() - 1), encode(&page)));
        }
    }
}

/// Divides records into batches. Those of one shard keep their order.
fn into_batches(records: Vec<(Key, Bytes)>) -> Vec<Batch> {
    let mut full = Vec::new();
    let mut open = BTreeMap::<ShardId, (Batch, usize)>::new();
    for (key, value) in records {
        let shard = key.shard();
        let (batch, bytes) = open.entry(shard).or_insert_with(|| (Batch::new(shard), 0));
        *bytes += value.len();
        batch.puts.push(Record { key: key.encode(), value });
        if *bytes >= BATCH_BYTES {
            full.extend(open.remove(&shard).map(|(batch, _)| batch));
        }
    }
    full.extend(open.into_values().map(|(batch, _)| batch));
    full
}
