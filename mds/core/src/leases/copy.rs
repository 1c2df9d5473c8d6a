//! A client's copy of its leased directories (R37).
//!
//! The copy is a [`Namespace`] whose pool is the rank: grants bring missing records, and each entry of a log is a batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Acquire, Attr, Grant, InodeRecord, LogEntry, Placement, WantedRecords};
use pando_proto::{ClientId, Error, Ino};

use super::{Access, covering_dir};
use crate::api::{BatchId, Change, Context, Fetch, FetchToken, Fetched, Outcome};
use crate::cache::Slot;
use crate::records::Key;
use crate::{Config, Namespace, data, inode};

/// Memory of one inode in the index of covered inodes.
const INDEX_BYTES: usize = 24;
/// Steps of eviction after each change of the copy. A grant brings fewer records.
const EVICTION_STEPS: usize = 4096;

/// Returns the request for a shared lease that brings missing records.
pub fn acquire_for(fetch: &Fetch) -> Option<Acquire> {
    let (ino, wanted, name) = match fetch.clone() {
        Fetch::Record(Key::Inode(ino)) => (ino, WantedRecords::Unspecified, Bytes::new()),
        Fetch::Record(Key::Body(ino)) => (ino, WantedRecords::Body, Bytes::new()),
        Fetch::Record(Key::Dentry(dir, name)) => (dir, WantedRecords::Name, name),
        Fetch::Dentries { dir, after, .. } => (dir, WantedRecords::Names, after),
        Fetch::BackLinks { ino, after, .. } => (ino, WantedRecords::Links, after),
        Fetch::Record(_) => return None,
    };
    Some(Acquire { ino: ino.0, exclusive: false, wanted: wanted.into(), name })
}

/// The records of leased directories in a client's memory (R37). The caller checks that its leases allow each use.
#[derive(Debug)]
pub struct LeasedCopy {
    client: ClientId,
    namespace: Namespace,
    /// The inodes that the copy has held under the lease on each directory. Evicted inodes stay in the index, because
    /// their bodies, or caches of the caller, may outlive them.
    covered: BTreeMap<Ino, BTreeSet<Ino>>,
    covered_count: usize,
}

impl LeasedCopy {
    /// Creates an empty copy whose records may take so many bytes.
    pub fn new(client: ClientId, budget_bytes: u64) -> Self {
        let namespace = Namespace::new(Config { budget_bytes, ..Config::default() });
        Self { client, namespace, covered: BTreeMap::new(), covered_count: 0 }
    }

    /// Returns the memory that only [`forget`](Self::forget) frees, in bytes.
    pub fn index_bytes(&self) -> usize {
        self.covered_count * INDEX_BYTES
    }

    /// Returns the largest size of a file, in bytes.
    pub fn max_file_size(&self) -> u64 {
        self.namespace.config.max_file_size
    }

    /// Returns the inodes that the copy has held under the lease on a directory.
    pub fn covered_by(&self, dir: Ino) -> impl Iterator<Item = Ino> {
        self.covered.get(&dir).into_iter().flatten().copied()
    }

    /// Returns an inode, if the copy has it, and marks it as used.
    pub fn inode(&mut self, ino: Ino) -> Option<Arc<InodeRecord>> {
        match &self.namespace.cache.node(ino)?.inode {
            Slot::Present(inode) => Some(Arc::clone(inode)),
            Slot::Absent | Slot::Unknown => None,
        }
    }

    /// Returns the directory whose lease covers an inode, if the copy has the inode.
    pub fn covering_dir(&self, ino: Ino) -> Option<Ino> {
        self.namespace.cached_cover(ino)
    }

    /// Returns true if an entry that is not durable has changed the inode.
    pub fn has_pending_change(&self, ino: Ino) -> bool {
        self.namespace.cache.peek(ino).is_some_and(|node| node.stamp.batch.is_some())
    }

    /// Returns the inline body of a file, if the copy has it, and marks it as used.
    pub fn body(&mut self, ino: Ino) -> Option<Bytes> {
        match &self.namespace.cache.body(ino)?.data {
            Slot::Present(data) => Some(data.clone()),
            Slot::Absent | Slot::Unknown => None,
        }
    }

    /// Keeps the inode and body of a file in the copy until [`unpin`](Self::unpin).
    pub fn pin(&mut self, ino: Ino) {
        for key in [Key::Inode(ino), Key::Body(ino)] {
            self.namespace.pin(ino.0, &Fetch::Record(key));
        }
    }

    /// Allows the eviction of a file again.
    pub fn unpin(&mut self, ino: Ino) {
        self.namespace.unpin(ino.0);
    }

    /// Decides an entry, and changes nothing.
    pub fn decide(&mut self, entry: &LogEntry) -> (Outcome, Access) {
        let outcome = self.namespace.apply_entry(entry, &Context::of_entry(self.client, entry));
        let access = self.namespace.access(&outcome);
        (outcome, access)
    }

    /// Makes the change of an entry that was just decided. Returns the final outcome, without its change.
    ///
    /// If the entry needs a truncate first, the rank does that work when it runs the entry. The copy only
    /// takes the result.
    pub fn commit(&mut self, entry: &LogEntry, mut outcome: Outcome, batch: BatchId) -> Outcome {
        loop {
            match outcome {
                Outcome::TruncateFirst(_, change) => self.commit_change(change, batch),
                Outcome::Done(mut done) => {
                    done.change.take().into_iter().for_each(|change| self.commit_change(change, batch));
                    self.namespace.evict(EVICTION_STEPS);
                    return Outcome::Done(done);
                }
                other => return other,
            }
            outcome = self.decide(entry).0;
        }
    }

    fn commit_change(&mut self, mut change: Change, batch: BatchId) {
        change.memory.blocked.clear();
        for (ino, inode) in change.inodes() {
            let (before, after) = (self.covering_dir(ino), inode.and_then(|inode| covering_dir(ino, inode)));
            if before != after {
                let was_indexed = before.and_then(|dir| self.covered.get_mut(&dir)).is_some_and(|all| all.remove(&ino));
                self.covered_count -= usize::from(was_indexed);
                after.into_iter().for_each(|dir| self.index(dir, ino));
            }
        }
        self.namespace.commit(change, batch);
    }

    fn index(&mut self, dir: Ino, ino: Ino) {
        self.covered_count += usize::from(self.covered.entry(dir).or_default().insert(ino));
    }

    /// Marks an entry as durable, so that its records may be evicted.
    pub fn durable(&mut self, batch: BatchId) {
        self.namespace.durable(batch);
    }

    /// Forgets the inodes that a lost entry has changed, and returns them with their names, as far as these are known.
    pub fn discard(&mut self, batch: BatchId) -> Vec<(Ino, Bytes)> {
        let cache = &self.namespace.cache;
        let named = |ino| (ino, cache.peek_inode(ino).map(|inode| inode.name.clone()).unwrap_or_default());
        let inodes: Vec<_> = cache.inodes_of(batch).into_iter().map(named).collect();
        self.namespace.durable(batch);
        for (ino, _) in &inodes {
            self.namespace.cache.remove_inode(*ino);
        }
        inodes
    }

    /// Takes the layout that the rank has chosen for a file's objects.
    pub fn set_layout(&mut self, ino: Ino, placement: &Placement) {
        self.namespace.cache.edit_inode(ino, |inode| {
            if inode::in_objects(inode) && placement.object_size > 0 {
                (inode.pool, inode.object_size) = (placement.pool, placement.object_size);
                inode.generation = placement.generation;
            }
        });
    }

    /// Returns true if a file is inline, and can stay so with `size` bytes.
    pub fn fits_inline(inode: &InodeRecord, limit: u64, size: u64) -> bool {
        !inode::in_objects(inode) && size <= limit.max(inode.size)
    }

    /// Returns the attributes in the record of an inode.
    pub fn attr(ino: Ino, inode: &InodeRecord) -> Attr {
        inode::attr(ino, inode)
    }

    /// Returns the placement of a file whose data are in objects.
    pub fn object_placement(inode: &InodeRecord) -> Option<Placement> {
        inode::placement(inode).filter(|_| inode::in_objects(inode))
    }

    /// Returns true if a write may have to remove setuid bits or capabilities from a file.
    pub fn has_privileges(inode: &InodeRecord) -> bool {
        inode.mode & (inode::S_ISUID | inode::S_ISGID) != 0
            || inode.xattrs.iter().any(|xattr| xattr.name == data::CAPABILITY_XATTR)
    }

    /// Notes that a request for records is sent. Records that change from now on stay in the copy until
    /// [`end_fetch`](Self::end_fetch), so that the answer cannot replace them by older ones (R8).
    pub fn begin_fetch(&mut self) -> FetchToken {
        self.namespace.cache.begin_fetch()
    }

    /// Notes that the answer to a request is installed, or will not come.
    pub fn end_fetch(&mut self, token: FetchToken) {
        self.namespace.abandon_fetch(token);
        self.namespace.evict(EVICTION_STEPS);
    }

    /// Installs the records that came with the lease on `dir`, except where the copy has newer ones.
    ///
    /// # Errors
    /// `Corrupt` or `NewerFormat` for a record that does not decode.
    pub fn install(&mut self, dir: Ino, request: &Acquire, grant: Grant) -> Result<(), Error> {
        for inode in grant.inodes {
            let ino = Ino(inode.ino);
            if self.namespace.cache.peek(ino).is_none_or(|node| matches!(node.inode, Slot::Unknown)) {
                // A body that has outlived its inode may stem from another lease.
                self.namespace.cache.remove_inode(ino);
                self.install_records(Fetched::Record(Key::Inode(ino), Some(inode.record)))?;
                self.index(dir, ino);
            }
        }
        let (ino, after, end) = (Ino(request.ino), request.name.clone(), grant.end);
        let mut names = grant.names.into_iter().map(|entry| (entry.name, entry.record));
        self.install_records(match request.wanted() {
            _ if self.covering_dir(ino).is_none() => return Ok(()),
            WantedRecords::Unspecified => return Ok(()),
            WantedRecords::Body => Fetched::Record(Key::Body(ino), grant.body),
            WantedRecords::Name => Fetched::Record(Key::Dentry(ino, after), names.next().map(|(_, record)| record)),
            WantedRecords::Names => Fetched::Dentries { dir: ino, after, entries: names.collect(), end },
            WantedRecords::Links => {
                Fetched::BackLinks { ino, after, links: names.map(|(link, _)| link).collect(), end }
            }
        })
    }

    fn install_records(&mut self, records: Fetched) -> Result<(), Error> {
        let token = self.begin_fetch();
        self.namespace.install(token, records)
    }

    /// Forgets everything that the lease on a directory has covered. All its changes must be durable or discarded.
    pub fn forget(&mut self, dir: Ino) {
        let inodes = self.covered.remove(&dir).unwrap_or_default();
        self.covered_count -= inodes.len();
        for ino in inodes {
            // If the lease has ended by time, an evicted inode may have returned under another lease.
            if self.namespace.cache.peek(ino).is_none() || self.covering_dir(ino) == Some(dir) {
                self.namespace.cache.remove_inode(ino);
            }
        }
    }
}
