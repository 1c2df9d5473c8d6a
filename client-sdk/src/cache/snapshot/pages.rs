//! The pages of listings in a snapshot that are in memory, and the choice of those to fetch ahead (R135).
//!
//! A page has attributes, extended attributes, and perhaps the bodies of small files. Guesses spend a *credit* of bytes,
//! and each use of a page earns some. So random reads in a tree that exceeds the budget fetch little more than they use.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use pando_proto::mds::{DataHome, DirEntry, EntryDetails, FileKind, ReaddirResponse, Xattr};
use tokio::time::Instant;

use crate::cache::prefetch::limits::Credit;

/// The most entries of a page, and the most bytes of their bodies. One answer of a rank has room for these.
const PAGE_ENTRIES: usize = 128;
const PAGE_BODY_BYTES: u64 = 768 << 10;
/// The memory of an entry without its name and its body, and that of an empty page.
const ENTRY_BYTES: usize = size_of::<DirEntry>() + 64;
const PAGE_BYTES: usize = 512;
/// Listings bring no bodies after so many bytes of them without any read.
const MAX_UNREAD_BYTES: u64 = 1 << 20;
/// The directories that are listed ahead of a walk, among the entries of one directory.
const DIRS_AHEAD: usize = 16;
/// The directories whose single miss is remembered.
const MISSED_DIRS: std::num::NonZeroUsize = std::num::NonZeroUsize::new(4096).unwrap();

/// A directory as one user of one session sees it. Permissions and tokens depend on both.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SeenDir {
    pub path: Bytes,
    pub base: u64,
    pub session: u64,
    pub user: (u32, u32, Vec<u32>),
}

/// A directory, and the name after which a page begins.
pub(super) type Key = (Arc<SeenDir>, Bytes);

/// Consecutive entries of a directory.
#[derive(Debug)]
pub(super) struct Page {
    /// The page has all entries after this name, up to its last one.
    pub after: Bytes,
    pub entries: Vec<DirEntry>,
    pub is_last: bool,
    pub fetched_at: Instant,
    bytes: usize,
}

impl Page {
    fn last_name(&self) -> &Bytes {
        self.entries.last().map_or(&self.after, |entry| &entry.name)
    }

    pub fn entry(&self, name: &[u8]) -> Option<&DirEntry> {
        self.entries.binary_search_by(|entry| entry.name[..].cmp(name)).ok().map(|at| &self.entries[at])
    }

    pub fn entries_after(&self, after: &[u8]) -> &[DirEntry] {
        &self.entries[self.entries.partition_point(|entry| entry.name <= after)..]
    }
}

/// Returns the size of the body that a listing can bring for an entry.
pub(super) fn body_bytes(entry: &DirEntry) -> u64 {
    let is_inline = entry.kind() == FileKind::File && entry.placement.is_some_and(|it| it.home() == DataHome::Inline);
    if is_inline { entry.attr.map_or(0, |attr| attr.size) } else { 0 }
}

fn bytes_of(entry: &DirEntry) -> usize {
    let xattr_bytes = |xattr: &Xattr| size_of::<Xattr>() + xattr.name.len() + xattr.value.len();
    let details = |details: &EntryDetails| size_of_val(details) + details.xattrs.iter().map(xattr_bytes).sum::<usize>();
    ENTRY_BYTES
        + entry.name.len()
        + entry.body.as_ref().map_or(0, Bytes::len)
        + entry.details.as_deref().map_or(0, details)
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Pages {
    pages: LruCache<Key, Arc<Page>>,
    /// The keys of `pages`, in their order.
    order: BTreeSet<Key>,
    pub bytes: usize,
    budget: usize,
    credit: Credit,
    /// The bytes of the bodies that listings have had since the last read of a body.
    unread_bytes: u64,
    missed_dirs: LruCache<Arc<SeenDir>, ()>,
    /// The listings in a row whose directory a page has had.
    walked_dirs: usize,
}

impl Pages {
    pub fn new(budget: usize) -> Self {
        Self {
            pages: LruCache::unbounded(),
            order: BTreeSet::new(),
            bytes: 0,
            budget,
            credit: Credit::new(budget, budget),
            unread_bytes: MAX_UNREAD_BYTES,
            missed_dirs: LruCache::new(MISSED_DIRS),
            walked_dirs: 0,
        }
    }

    /// Returns the last page of a directory that begins within a bound.
    fn page_up_to(&mut self, dir: &Arc<SeenDir>, end: Bound<&[u8]>) -> Option<Arc<Page>> {
        let end = end.map(|name| (Arc::clone(dir), Bytes::copy_from_slice(name)));
        let key = self.order.range((Bound::Unbounded, end)).next_back().filter(|(found, _)| found == dir)?;
        self.pages.get(key).cloned()
    }

    /// Returns the page that has a name, or shows its absence.
    pub fn page_of(&mut self, dir: &Arc<SeenDir>, name: &[u8]) -> Option<Arc<Page>> {
        self.page_up_to(dir, Bound::Excluded(name)).filter(|page| page.is_last || name <= page.last_name())
    }

    /// Returns the page with which a listing goes on after a name.
    pub fn page_after(&mut self, dir: &Arc<SeenDir>, after: &[u8]) -> Option<Arc<Page>> {
        self.page_up_to(dir, Bound::Included(after)).filter(|page| page.is_last || after < page.last_name())
    }

    /// Notes that no page has a name. Returns the name after which the caller should list the directory.
    pub fn note_miss(&mut self, dir: &Arc<SeenDir>, name: &[u8]) -> Option<Bytes> {
        // Misses earn a little, so that guesses begin again when the program changes its ways.
        self.credit.add(ENTRY_BYTES);
        // A path to one file passes each directory once.
        if self.missed_dirs.put(Arc::clone(dir), ()).is_none() || !self.has_credit() {
            return None;
        }
        self.missed_dirs.pop(dir);
        Some(self.page_up_to(dir, Bound::Excluded(name)).map(|page| page.last_name().clone()).unwrap_or_default())
    }

    /// Lets the next miss in a directory list it, with the bodies.
    pub fn expect_reads(&mut self, dir: Arc<SeenDir>) {
        self.missed_dirs.put(dir, ());
        self.unread_bytes = 0;
    }

    /// Notes that an entry does not suffice for a read. Returns true if the caller should fetch its page again.
    pub fn note_incomplete(&mut self) -> bool {
        self.credit.add(ENTRY_BYTES);
        self.has_credit()
    }

    /// Notes that so many entries have answered a lookup or a listing.
    pub fn note_use(&mut self, entries: usize) {
        self.credit.count_hit(ENTRY_BYTES * entries);
    }

    /// Notes that a program begins to list a directory. Returns true if it walks through a tree.
    pub fn note_listing(&mut self, is_in_page: bool) -> bool {
        self.walked_dirs = if is_in_page { self.walked_dirs + 1 } else { 0 };
        self.walked_dirs > 1 && self.has_credit()
    }

    /// Returns the names of the directories after a name that the caller should list now. `seen` describes each of them.
    pub fn dirs_ahead(&mut self, dir: &Arc<SeenDir>, after: &[u8], seen: impl Fn(&[u8]) -> Arc<SeenDir>) -> Vec<Bytes> {
        let Some(page) = self.page_after(dir, after) else { return Vec::new() };
        let dirs = page.entries_after(after).iter().filter(|entry| entry.kind() == FileKind::Directory);
        let mut names = Vec::from_iter(dirs.take(DIRS_AHEAD).map(|entry| entry.name.clone()));
        let is_missing = |name: &Bytes| !self.pages.contains(&(seen(name), Bytes::new()));
        // Requests that leave together cost less. So the next ones wait until the walk has used half of the last ones.
        if !names.iter().take(DIRS_AHEAD / 2).next_back().is_some_and(is_missing) {
            return Vec::new();
        }
        names.retain(is_missing);
        names
    }

    /// Notes that a program reads the file of an entry.
    pub fn note_read(&mut self, entry: &DirEntry) {
        self.credit.count_hit(bytes_of(entry));
        if body_bytes(entry) > 0 {
            self.unread_bytes = 0;
        }
    }

    fn has_credit(&self) -> bool {
        self.credit.available() > 0
    }

    /// Returns true if the next listing should bring bodies, because programs read what they list.
    pub fn wants_bodies(&self) -> bool {
        self.has_credit() && self.unread_bytes < MAX_UNREAD_BYTES
    }

    /// Keeps the answer to a listing. With `is_guess`, no program has asked for its names.
    pub fn add(&mut self, dir: &Arc<SeenDir>, after: &[u8], answer: &ReaddirResponse, is_guess: bool) {
        let bodies: usize = answer.entries.iter().filter_map(|entry| entry.body.as_ref()).map(Bytes::len).sum();
        let names = if is_guess { answer.entries.len() * ENTRY_BYTES } else { 0 };
        self.credit.spend(bodies + names);
        self.unread_bytes = self.unread_bytes.saturating_add(bodies as u64);

        let mut after = Bytes::copy_from_slice(after);
        let mut rest = &answer.entries[..];
        loop {
            let (entries, later) = rest.split_at(page_length(rest));
            let bytes = PAGE_BYTES + dir.path.len() + entries.iter().map(bytes_of).sum::<usize>();
            let entries = entries.iter().map(detached).collect();
            let page =
                Page { after, entries, is_last: answer.end && later.is_empty(), fetched_at: Instant::now(), bytes };
            after = page.last_name().clone();
            self.insert(dir, page);
            if later.is_empty() {
                return;
            }
            rest = later;
        }
    }

    fn insert(&mut self, dir: &Arc<SeenDir>, page: Page) {
        let key = (Arc::clone(dir), page.after.clone());
        self.bytes += page.bytes;
        self.order.insert(key.clone());
        self.bytes -= self.pages.put(key, Arc::new(page)).map_or(0, |replaced| replaced.bytes);
        while self.bytes > self.budget
            && let Some((key, evicted)) = self.pages.pop_lru()
        {
            self.order.remove(&key);
            self.bytes -= evicted.bytes;
        }
    }
}

/// Returns the number of the first entries that form a page.
fn page_length(entries: &[DirEntry]) -> usize {
    let mut bodies = 0u64;
    let fits = |entry: &&DirEntry| {
        let has_room = bodies < PAGE_BODY_BYTES;
        bodies = bodies.saturating_add(body_bytes(entry));
        has_room
    };
    entries.iter().take(PAGE_ENTRIES).take_while(fits).count()
}

/// Returns a copy that does not keep its message in memory (I8).
fn detached(entry: &DirEntry) -> DirEntry {
    let body = entry.body.as_deref().map(Bytes::copy_from_slice);
    let copy = |it: &Xattr| Xattr { name: Bytes::copy_from_slice(&it.name), value: Bytes::copy_from_slice(&it.value) };
    let xattrs = entry.details.as_ref().map(|details| details.xattrs.iter().map(copy).collect());
    let details = xattrs.map(|xattrs| Box::new(EntryDetails { xattrs, link_target: Bytes::new() }));
    DirEntry { name: Bytes::copy_from_slice(&entry.name), body, details, ..*entry }
}

#[cfg(test)]
mod tests;
