//! [`Excerpt`]: the records that one reader has got from the pool, for answers that no cache holds.
//!
//! A reader is a function without I/O. If it misses records, it returns `Ok(None)`. The shell then fetches and adds what
//! [`Excerpt::take_missing`] names, until that names nothing, and calls the function again. A reader gets the same value in
//! each run. So if it asks for one record only after it has seen another one, it knows the order of the reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::Placement;
use pando_proto::osd::ObjectToken;
use pando_proto::{Epoch, Errno, Error, Ino, Reason, ShardId, SubtreeId};
use rustc_hash::FxHashMap;

use crate::features::snapshots::ShownCache;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::store::inode::{Inode, placement};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// The limits of one reader (I8). No request comes near them, unless many symlinks lead through very deep directories.
const MAX_ROUNDS: u32 = 40_000;
const MAX_BYTES: usize = 256 << 20;
/// The longest way up from an inode. Renames during the reads could also form a cycle.
pub(crate) const MAX_DEPTH: usize = 4096;

/// The records and the pages that the shell reads at one time, in any order.
pub type Round = (Vec<Key>, Vec<Scan>);
/// The directory and the primary name of an inode, unless it was removed.
type Parent = Option<(Ino, Bytes)>;

/// The read of one page of a range.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Scan {
    /// The shard.
    pub shard: ShardId,
    /// The first key.
    pub start: Bytes,
    /// The key after the last one.
    pub end: Bytes,
    /// The largest number of records.
    pub limit: u32,
}

impl Scan {
    pub(crate) fn new(shard: ShardId, (start, end): (Bytes, Bytes), limit: usize) -> Self {
        Self { shard, start, end, limit: u32::try_from(limit).unwrap_or(u32::MAX) }
    }
}

/// The result of a [`Scan`].
#[derive(Debug)]
pub(crate) struct StoredPage {
    /// The records of the namespace, in the order of their keys.
    pub records: Vec<(Key, Bytes)>,
    /// The range may have further records.
    pub has_more: bool,
    /// The round in which the page was read. All reads of a round begin after those of the round before have ended.
    pub round: u32,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Excerpt {
    values: FxHashMap<Key, Option<Bytes>>,
    /// The inodes among the values, so that each one is decoded once.
    inodes: FxHashMap<Ino, Option<Arc<Inode>>>,
    pages: FxHashMap<Scan, Arc<StoredPage>>,
    parents: FxHashMap<Ino, Result<Parent, Error>>,
    /// The inodes whose parents the next round reads, and those of the present round. Each has its level on the way up.
    missing_parents: BTreeMap<Ino, usize>,
    climbing: BTreeMap<Ino, usize>,
    missing_keys: BTreeSet<Key>,
    missing_pages: BTreeSet<Scan>,
    round: u32,
    /// The size of the values and of the pages.
    bytes: usize,
}

/// An identity with limited rights (R74).
pub trait Identity {
    /// Returns true if the identity may read in a subtree.
    fn may_read_in(&self, subtree: SubtreeId) -> bool;
    /// Returns true if the identity has a right to this very subtree, and not only to one above it.
    fn has_own_right(&self, subtree: SubtreeId) -> bool;
    /// Returns the token by which the identity reads the objects of a file (R76).
    fn read_token(&self, map: &ClusterMap, epoch: Epoch, ino: Ino, inode: &Inode) -> Option<ObjectToken>;
}

/// The circumstances of one run of a reader.
pub struct ReadContext<'a> {
    /// The records that the shell has fetched for the request.
    pub excerpt: &'a mut Excerpt,
    /// The newest map of the rank.
    pub map: &'a ClusterMap,
    /// The inodes below `.snapshots` that the rank has cached.
    pub cache: &'a mut ShownCache,
    /// `None` for a client that may do everything.
    pub identity: Option<&'a dyn Identity>,
    /// The epoch of the tokens for objects (R54).
    pub token_epoch: Epoch,
}

impl ReadContext<'_> {
    /// Returns the placement of a file, with the token for reads of its objects.
    pub(crate) fn placement_with_token(&self, ino: Ino, inode: &Inode) -> Option<Placement> {
        let placement = placement(inode)?;
        let token = self.identity.and_then(|identity| identity.read_token(self.map, self.token_epoch, ino, inode));
        Some(Placement { token_epoch: self.token_epoch.0, token, ..placement })
    }
}

/// Decodes a copy of a value, so that a cached record does not keep a whole answer of the pool alive (I8).
pub(crate) fn decode_copy<M: prost::Message + Default>(value: &[u8]) -> Result<M, Error> {
    decode_record(&Bytes::copy_from_slice(value))
}

impl Excerpt {
    /// Begins a round. Returns `None` if the reader can run again.
    ///
    /// # Errors
    /// The reader needs too many rounds, or too much memory.
    pub fn take_missing(&mut self) -> Result<Option<Round>, Error> {
        self.round += 1;
        if self.round > MAX_ROUNDS || self.bytes > MAX_BYTES {
            let text = "the request needs too many records: use a shorter path, with fewer symlinks";
            return Err(Error::explained(Errno::ELOOP, text.to_owned()));
        }
        // The ways up come first, in rounds of their own. A run for each level would take a quadratic time.
        self.climbing = std::mem::take(&mut self.missing_parents);
        if !self.climbing.is_empty() {
            return Ok(Some((self.climbing.keys().copied().map(Key::Inode).collect(), Vec::new())));
        }
        let keys = Vec::from_iter(std::mem::take(&mut self.missing_keys));
        let pages = Vec::from_iter(std::mem::take(&mut self.missing_pages));
        Ok((!keys.is_empty() || !pages.is_empty()).then_some((keys, pages)))
    }

    /// Adds a record, or notes its absence.
    pub fn add_value(&mut self, key: Key, value: Option<Bytes>) {
        if let Key::Inode(ino) = key
            && let Some(depth) = self.climbing.remove(&ino)
        {
            return self.add_parent(ino, value, depth);
        }
        self.bytes += value.as_ref().map_or(0, Bytes::len);
        self.values.insert(key, value);
    }

    /// Keeps only the directory and the name of an inode (I8), and asks for the next one on the way up.
    fn add_parent(&mut self, ino: Ino, value: Option<Bytes>, depth: usize) {
        let parent = value.as_ref().map(decode_record::<Inode>).transpose().map(|inode| {
            inode.filter(|inode| !inode.dead).map(|inode| (Ino(inode.parent), Bytes::copy_from_slice(&inode.name)))
        });
        if let Ok(Some((dir, _))) = parent
            && dir != Ino::ROOT
            && depth < MAX_DEPTH
            && !self.parents.contains_key(&dir)
        {
            self.missing_parents.insert(dir, depth + 1);
        }
        self.missing_parents.remove(&ino);
        self.parents.insert(ino, parent);
    }

    /// Adds a page.
    pub fn add_page(&mut self, read: Scan, records: Vec<(Bytes, Bytes)>, has_more: bool) {
        self.bytes += records.iter().map(|(_, value)| value.len()).sum::<usize>();
        let records = records.into_iter().filter_map(|(key, value)| Some((Key::decode(read.shard, &key)?, value)));
        let page = StoredPage { records: records.collect(), has_more, round: self.round };
        self.pages.insert(read, Arc::new(page));
    }

    pub(crate) fn value(&mut self, key: Key) -> OpResult<Option<Bytes>> {
        if let Some(value) = self.values.get(&key) {
            return Ok(value.clone());
        }
        self.missing_keys.insert(key);
        Err(Interrupt::Missing)
    }

    pub(crate) fn record<M: prost::Message + Default>(&mut self, key: Key) -> OpResult<Option<M>> {
        Ok(self.value(key)?.as_deref().map(decode_copy).transpose()?)
    }

    /// Reads the record `i/` of an inode.
    pub(crate) fn inode(&mut self, ino: Ino) -> OpResult<Option<Arc<Inode>>> {
        if let Some(inode) = self.inodes.get(&ino) {
            return Ok(inode.clone());
        }
        let inode = self.record(Key::Inode(ino))?.map(Arc::new);
        self.inodes.insert(ino, inode.clone());
        Ok(inode)
    }

    /// Reads the parent of an inode. If that is missing, all directories above it are read before the next run.
    pub(crate) fn parent(&mut self, ino: Ino) -> OpResult<Parent> {
        if let Some(parent) = self.parents.get(&ino) {
            return Ok(parent.clone()?);
        }
        self.missing_parents.insert(ino, 0);
        Err(Interrupt::Missing)
    }

    pub(crate) fn page(&mut self, read: Scan) -> OpResult<Arc<StoredPage>> {
        self.page_after(read, 0)
    }

    /// Returns a page that was read after a round. An earlier read of the same page is repeated.
    pub(crate) fn page_after(&mut self, read: Scan, round: u32) -> OpResult<Arc<StoredPage>> {
        if let Some(page) = self.pages.get(&read).filter(|page| page.round > round) {
            return Ok(Arc::clone(page));
        }
        self.missing_pages.insert(read);
        Err(Interrupt::Missing)
    }
}

/// Returns the result of a reader for the shell: `None` if records are missing.
pub(crate) fn for_shell<T>(result: OpResult<T>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(Interrupt::Missing) => Ok(None),
        Err(Interrupt::Posix(errno)) => Err(Error::posix(errno)),
        Err(Interrupt::Error(error)) => Err(*error),
        Err(other) => Err(Error::new(Reason::Internal, format!("a read of the pool has stopped with {other:?}"))),
    }
}
