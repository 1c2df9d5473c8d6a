//! Records of one kind in two LRU lists, as in 2Q (Johnson and Shasha, VLDB 1994).
//!
//! - A record begins in the list `new`. If it is used again later, it moves to the list `reused`.
//! - Uses in quick succession count as one, because programs list, open, read and close the same file once. "Later"
//!   means that a tenth of the cache was replaced meanwhile.
//! - A record that returns soon after its eviction was reused, too. Ghosts recognize it.
//! - The list `new` is evicted first, except for a small part. So a scan over millions of files, which uses each of them
//!   once, evicts only other new records.

use lru::LruCache;
use pando_proto::Ino;
use rustc_hash::FxBuildHasher;

use super::ghosts::Ghosts;
use super::size::Size;

/// A use counts as a new one when one part in so many of the cache was replaced since the record came.
const REPLACED_SHARE: u64 = 10;
/// The list `new` may keep one part in so many of the cache while the list `reused` is evicted. S3-FIFO (Yang et al., SOSP
/// 2023) found this share to be enough for its list of new records.
const NEW_SHARE: usize = 10;

/// Something with a size in memory.
pub(super) trait Measured {
    fn size(&self) -> Size;
}

#[derive(Debug)]
struct Entry<T> {
    record: T,
    /// `Records::added` when the record came.
    added_at: u64,
}

#[derive(Debug)]
struct List<T> {
    entries: LruCache<Ino, Entry<T>, FxBuildHasher>,
    size: Size,
}

/// Records of one kind.
#[derive(Debug)]
pub(super) struct Records<T> {
    new: List<T>,
    reused: List<T>,
    /// Bytes of all records that were added so far.
    added: u64,
    /// Larger records stay in the list `new`, which never keeps more than this. In bytes.
    max_new: usize,
    /// The list `new` may keep so many bytes also if that is more than its share.
    reserved_new: usize,
    /// Records that were evicted.
    pub ghosts: Ghosts,
}

/// Scan that visits each record once, from the oldest to the newest of each list. It may be interrupted, as long as
/// only the scan uses the cache.
#[derive(Debug)]
pub(super) struct Scan {
    new: usize,
    reused: usize,
}

impl<T: Measured> List<T> {
    fn new() -> Self {
        Self { entries: LruCache::unbounded_with_hasher(FxBuildHasher), size: Size::default() }
    }

    fn remove(&mut self, ino: Ino) -> Option<Entry<T>> {
        let entry = self.entries.pop(&ino)?;
        self.size.subtract(entry.record.size());
        Some(entry)
    }

    fn insert(&mut self, ino: Ino, entry: Entry<T>) {
        self.size.add(entry.record.size());
        self.entries.push(ino, entry);
    }

    fn oldest(&self) -> Option<Ino> {
        self.entries.peek_lru().map(|(ino, _)| *ino)
    }

    fn edit<R>(&mut self, ino: Ino, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let record = &mut self.entries.peek_mut(&ino)?.record;
        let before = record.size();
        let result = change(record);
        self.size.replace(before, record.size());
        Some(result)
    }
}

impl<T: Measured> Default for Records<T> {
    fn default() -> Self {
        Self {
            new: List::new(),
            reused: List::new(),
            added: 0,
            max_new: usize::MAX,
            reserved_new: 0,
            ghosts: Ghosts::default(),
        }
    }
}

impl<T: Measured> Records<T> {
    /// Sets the largest size of the list `new` during eviction, in bytes.
    pub fn limit_new(&mut self, bytes: usize) {
        self.max_new = bytes;
    }

    /// Lets the list `new` keep exactly so many bytes while the list `reused` is evicted.
    pub fn reserve_new(&mut self, bytes: usize) {
        self.max_new = bytes;
        self.reserved_new = bytes;
    }

    pub fn len(&self) -> usize {
        self.new.entries.len() + self.reused.entries.len()
    }

    pub fn size(&self) -> Size {
        let mut size = self.new.size;
        size.add(self.reused.size);
        size
    }

    /// True if the list `new` has more than it may keep.
    pub fn has_too_many_new(&self) -> bool {
        self.new.size.total() > self.max_new
    }

    /// True if the records need so little memory that the other kind should be evicted.
    pub fn are_few(&self) -> bool {
        self.size().total() <= self.max_new / 2
    }

    pub fn contains(&self, ino: Ino) -> bool {
        self.new.entries.contains(&ino) || self.is_reused(ino)
    }

    /// True if the record is in the list `reused`.
    pub fn is_reused(&self, ino: Ino) -> bool {
        self.reused.entries.contains(&ino)
    }

    /// Finds a record, without marking it as used.
    pub fn peek(&self, ino: Ino) -> Option<&T> {
        let entry = self.reused.entries.peek(&ino).or_else(|| self.new.entries.peek(&ino))?;
        Some(&entry.record)
    }

    /// Finds a record, and marks it as used. The caller must not change its size.
    pub fn get(&mut self, ino: Ino) -> Option<&mut T> {
        let mut list = &mut self.reused;
        if let Some(entry) = self.new.entries.peek(&ino) {
            let all_bytes = self.new.size.total() + list.size.total();
            let is_later = (self.added - entry.added_at).saturating_mul(REPLACED_SHARE) > all_bytes as u64;
            if is_later && entry.record.size().total() <= self.max_new {
                list.insert(ino, self.new.remove(ino)?);
            } else {
                list = &mut self.new;
            }
        }
        let entry = list.entries.get_mut(&ino)?;
        Some(&mut entry.record)
    }

    /// Changes a record, without marking it as used. `None` if there is none.
    pub fn edit<R>(&mut self, ino: Ino, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let list = if self.is_reused(ino) { &mut self.reused } else { &mut self.new };
        list.edit(ino, change)
    }

    /// Changes a record, which is created if necessary, and marks it as used.
    pub fn update<R>(&mut self, ino: Ino, create: impl FnOnce() -> T, change: impl FnOnce(&mut T) -> R) -> R {
        if self.get(ino).is_some() {
            let list = if self.is_reused(ino) { &mut self.reused } else { &mut self.new };
            return list.edit(ino, change).expect("the record was found");
        }
        let mut record = create();
        let result = change(&mut record);
        let bytes = record.size().total();
        let distance = self.ghosts.distance(ino);
        self.ghosts.remove(ino);
        let returned = distance.is_some_and(|distance| distance <= self.size().total() as u64);
        self.insert(ino, record, returned && bytes <= self.max_new);
        result
    }

    /// Adds a record that is not here, as the newest of its list.
    pub fn insert(&mut self, ino: Ino, record: T, reused: bool) {
        let entry = Entry { added_at: self.added, record };
        self.added += entry.record.size().total() as u64;
        if reused { self.reused.insert(ino, entry) } else { self.new.insert(ino, entry) }
    }

    pub fn remove(&mut self, ino: Ino) -> Option<T> {
        let entry = self.reused.remove(ino).or_else(|| self.new.remove(ino))?;
        Some(entry.record)
    }

    /// Makes a record the newest of its list, because it cannot be evicted now.
    pub fn postpone(&mut self, ino: Ino) {
        if !self.reused.entries.promote(&ino) {
            self.new.entries.promote(&ino);
        }
    }

    /// Returns the oldest record of each list, and the length of the list. The list to evict first comes first.
    pub fn victims(&self) -> [(Option<Ino>, usize); 2] {
        let kept = self.max_new.min(self.reserved_new.max(self.size().total() / NEW_SHARE));
        let lists = if self.new.size.total() > kept { [&self.new, &self.reused] } else { [&self.reused, &self.new] };
        lists.map(|list| (list.oldest(), list.entries.len()))
    }

    /// Returns any record that is the oldest of its list.
    pub fn oldest(&self) -> Option<Ino> {
        self.new.oldest().or_else(|| self.reused.oldest())
    }

    pub fn begin_scan(&self) -> Scan {
        Scan { new: self.new.entries.len(), reused: self.reused.entries.len() }
    }

    /// Returns the next record of a scan. The caller may remove it.
    pub fn next(&mut self, scan: &mut Scan) -> Option<Ino> {
        let (left, list) =
            if scan.new > 0 { (&mut scan.new, &mut self.new) } else { (&mut scan.reused, &mut self.reused) };
        *left = left.checked_sub(1)?;
        let ino = list.oldest()?;
        list.entries.promote(&ino);
        Some(ino)
    }
}
