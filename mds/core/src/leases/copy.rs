//! A client's copy of its leased directories (R37).
//!
//! The copy is a [`Namespace`] whose pool is the rank: grants bring missing records, and each entry of a log is a batch.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use pando_proto::mds::{
    Acquire, Attr, ContentId, FileKind, Grant, InodeRecord, LeasedInode, LogEntry, MissedChanges, Placement,
    WantedRecords,
};
use pando_proto::{ClientId, Error, Ino};

use super::index::CoverIndex;
use super::{Access, MAX_MORE_FILES, MAX_MORE_INODES};
use crate::api::{BatchId, Change, Context, Fetch, FetchToken, Fetched, Outcome};
use crate::cache::Slot;
use crate::cache::names::State as NameState;
use crate::files::data;
use crate::store::inode;
use crate::store::inode::Dentry;
use crate::store::records::Key;
use crate::{Config, Namespace};

/// Inodes that one search for missing records examines.
const MAX_SEARCHED: usize = 4 * MAX_MORE_FILES;
/// Directories in which scans are noticed at the same time.
const MAX_SCANS: NonZeroUsize = NonZeroUsize::new(16).unwrap();
/// Bodies that were used once at most may take one part in so many of a full copy. Guessed bodies wait there for their
/// use, behind as many that were just read (R69).
const NEW_BODIES_SHARE: u64 = 4;
/// Steps of eviction after each change of the copy. A grant brings fewer records.
const EVICTION_STEPS: usize = 4096;

/// Returns the request for a shared lease that brings missing records.
pub fn acquire_for(fetch: &Fetch) -> Option<Acquire> {
    let (ino, wanted, name) = match fetch.clone() {
        Fetch::Record(Key::Inode(ino)) => (ino, WantedRecords::Unspecified, Bytes::new()),
        Fetch::Record(Key::Body(ino) | Key::MovedBody(_, ino) | Key::KeptBody { file: ino, .. }) => {
            (ino, WantedRecords::Body, Bytes::new())
        }
        Fetch::Record(Key::Dentry(dir, name)) => (dir, WantedRecords::Name, name),
        Fetch::Dentries { dir, after, .. } => (dir, WantedRecords::Names, after),
        Fetch::BackLinks { ino, after, .. } => (ino, WantedRecords::Links, after),
        Fetch::Record(_) | Fetch::Fill(_) | Fetch::Derived(_) => return None,
    };
    Some(Acquire { ino: ino.0, wanted: wanted.into(), name, ..Acquire::default() })
}

/// The records of leased directories in a client's memory (R37). The caller checks that its leases allow each use.
#[derive(Debug)]
pub struct LeasedCopy {
    client: ClientId,
    namespace: Namespace,
    covered: CoverIndex,
    /// The directories whose records are kept without a lease, and may be out of date (R68).
    suspended: BTreeSet<Ino>,
    /// The last file whose inode was fetched by number, for each of the latest such directories: its number and name.
    last_fetched: LruCache<Ino, (Ino, Bytes)>,
}

impl LeasedCopy {
    /// Creates an empty copy whose records may take so many bytes.
    pub fn new(client: ClientId, budget_bytes: u64) -> Self {
        let mut namespace = Namespace::new(Config { budget_bytes, stores_records: false, ..Config::default() });
        namespace.cache.reserve_new_bodies(usize::try_from(budget_bytes / NEW_BODIES_SHARE).unwrap_or(usize::MAX));
        Self {
            client,
            namespace,
            covered: CoverIndex::default(),
            suspended: BTreeSet::new(),
            last_fetched: LruCache::new(MAX_SCANS),
        }
    }

    /// Returns the memory that only [`forget`](Self::forget) frees, in bytes.
    pub fn index_bytes(&self) -> usize {
        self.covered.bytes()
    }

    /// Returns the memory of the records.
    pub fn usage(&self) -> crate::api::CacheUsage {
        self.namespace.usage()
    }

    /// Returns the largest size of a file, in bytes.
    pub fn max_file_size(&self) -> u64 {
        self.namespace.config.max_file_size
    }

    /// Returns the inodes that have come into the copy, or were [shown](Self::show), under the present lease on a
    /// directory.
    pub fn covered_by(&self, dir: Ino) -> impl Iterator<Item = Ino> {
        self.covered.used(dir)
    }

    /// Notes that the caller relies on the lease for an inode: it keeps the attributes, or has the file open.
    pub fn show(&mut self, ino: Ino) {
        if let Some(dir) = self.covering_dir(ino) {
            self.covered.mark_used(dir, ino);
        }
    }

    /// Returns the inline files of a directory whose bodies are not in the copy, each with its size. The search begins
    /// after the number `after`, and examines only some of the files of a large directory (R69).
    pub fn missing_bodies(&self, dir: Ino, after: Ino) -> impl Iterator<Item = (Ino, usize)> {
        let cache = &self.namespace.cache;
        self.covered.neighbours(dir, after).take(MAX_SEARCHED).filter_map(|ino| {
            let inode = cache.peek_inode(ino)?;
            let is_inline = inode::is_file(inode) && !inode::in_objects(inode) && inode.size > 0;
            (is_inline && cache.peek_body(ino).is_none()).then_some((ino, inode.size as usize))
        })
    }

    /// Returns the known entries among up to `limit` names of a directory after the name `after`.
    fn entries(&self, dir: Ino, after: &[u8], limit: usize) -> impl Iterator<Item = Dentry> {
        let names = self.namespace.cache.peek(dir).and_then(|node| node.names.as_ref());
        let entries = names.into_iter().flat_map(move |names| names.entries_after(after, limit));
        entries.filter_map(|(_, entry)| if let NameState::Present(dentry) = entry.state { Some(dentry) } else { None })
    }

    /// Returns the directories among up to `limit` known names of a directory after the name `after`.
    pub fn child_dirs(&self, dir: Ino, after: &[u8], limit: usize) -> impl Iterator<Item = Ino> {
        self.entries(dir, after, limit).filter(|dentry| dentry.kind == FileKind::Directory).map(|dentry| dentry.ino)
    }

    /// Returns the directory that a known name leads to.
    pub fn child_dir(&self, dir: Ino, name: &[u8]) -> Option<Ino> {
        let NameState::Present(dentry) = self.namespace.cache.peek(dir)?.names.as_ref()?.state_of(name)? else {
            return None;
        };
        (dentry.kind == FileKind::Directory).then_some(dentry.ino)
    }

    /// Returns the files among up to `limit` known names of a directory after the name `after` whose inodes are missing.
    pub fn missing_inodes(&self, dir: Ino, after: &[u8], limit: usize) -> impl Iterator<Item = Ino> {
        let files = self.entries(dir, after, limit).filter(|dentry| dentry.kind != FileKind::Directory);
        files.map(|dentry| dentry.ino).filter(|ino| self.peek_inode(*ino).is_none())
    }

    /// Returns true if the copy has all names of a directory.
    pub fn has_all_names(&self, dir: Ino) -> bool {
        let names = self.namespace.cache.peek(dir).and_then(|node| node.names.as_ref());
        names.is_some_and(|names| names.is_complete()) || self.peek_inode(dir).is_some_and(|inode| inode.entries == 0)
    }

    /// Returns an inode, if the copy has it, without marking it as used.
    pub fn peek_inode(&self, ino: Ino) -> Option<&InodeRecord> {
        self.namespace.cache.peek_inode(ino)
    }

    /// Returns the next missing inodes of a directory, if a program seems to go through it: `ino` is the first missing
    /// one after the one that was fetched last, by name or by number (R69).
    pub fn missing_inodes_after(&self, dir: Ino, ino: Ino) -> Vec<u64> {
        let Some((last, name)) = self.last_fetched.peek(&dir) else { return Vec::new() };
        let cache = &self.namespace.cache;
        let continued = |files: &mut dyn Iterator<Item = Ino>| {
            let mut missing = files.take(MAX_SEARCHED).filter(|file| cache.peek_inode(*file).is_none());
            (missing.next() == Some(ino)).then(|| missing.take(MAX_MORE_FILES).map(|file| file.0).collect())
        };
        let mut by_name = self.missing_inodes(dir, name, MAX_SEARCHED);
        continued(&mut by_name).or_else(|| continued(&mut self.covered.neighbours(dir, *last))).unwrap_or_default()
    }

    /// Returns an inode, if the copy has it, and marks it as used.
    pub fn inode(&mut self, ino: Ino) -> Option<Arc<InodeRecord>> {
        match &self.namespace.cache.node(ino)?.inode {
            Slot::Present(inode) => Some(Arc::clone(inode)),
            Slot::Absent | Slot::Unknown => None,
        }
    }

    /// Moves a file from the lease on its directory to a lease of its own (R35).
    pub fn separate_file(&mut self, ino: Ino) {
        if let Some(dir) = self.covering_dir(ino) {
            self.covered.remove(dir, ino);
        }
        self.covered.insert(ino, ino);
        self.namespace.separate_file(ino);
    }

    /// Returns the number of files that the copy has under leases of their own.
    pub fn separate_count(&self) -> usize {
        self.namespace.separate_files.len()
    }

    /// Returns the directory or separate file whose lease covers an inode, if the copy has the inode.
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

    /// Returns the content id of a file whose changes are all durable (R136).
    pub fn content_id(&self, ino: Ino) -> Option<ContentId> {
        if self.has_pending_change(ino) { None } else { inode::content_id(ino, self.peek_inode(ino)?) }
    }

    /// Takes the body of an inline file from another source than the rank. Returns false if the file has changed.
    pub fn install_body(&mut self, ino: Ino, id: ContentId, data: Bytes) -> bool {
        let Some(inode) = self.peek_inode(ino) else { return false };
        if self.content_id(ino) != Some(id) || inode::in_objects(inode) {
            return false;
        }
        let (record, _) = inode::encode_body(inode.inline_version, data);
        self.install_records(Fetched::Record(Key::Body(ino), Some(record))).is_ok()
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

    /// Keeps the inode of a file in the copy until [`unpin_for_lock`](Self::unpin_for_lock), whatever else pins it.
    pub fn pin_for_lock(&mut self, ino: Ino) {
        // No inode has the complement of a number.
        self.namespace.pin(!ino.0, &Fetch::Record(Key::Inode(ino)));
    }

    /// Ends the effect of [`pin_for_lock`](Self::pin_for_lock).
    pub fn unpin_for_lock(&mut self, ino: Ino) {
        self.namespace.unpin(!ino.0);
    }

    /// Decides an entry, and changes nothing.
    pub fn decide(&mut self, entry: &LogEntry) -> Outcome {
        self.namespace.apply_entry(entry, &Context::of_entry(self.client, entry))
    }

    /// Returns the directories whose leases the entry needs that was just decided.
    pub fn access(&self, outcome: &Outcome) -> Access {
        self.namespace.access(outcome)
    }

    /// Makes the change of an entry that was just decided. Leaves the final outcome, without its change.
    ///
    /// If the entry needs a truncate first, the rank does that work when it runs the entry. The copy only
    /// takes the result.
    pub fn commit(&mut self, entry: &LogEntry, outcome: &mut Outcome, batch: BatchId) {
        while let Outcome::TruncateFirst(ino, _) = *outcome {
            if let Outcome::TruncateFirst(_, change) = std::mem::replace(outcome, Outcome::Wait(ino)) {
                self.commit_change(change, batch);
            }
            *outcome = self.decide(entry);
        }
        if let Outcome::Done(done) = outcome {
            if let Some(change) = done.change.take() {
                self.commit_change(change, batch);
            }
            self.namespace.evict(EVICTION_STEPS);
        }
    }

    fn commit_change(&mut self, mut change: Change, batch: BatchId) {
        change.memory.blocked.clear();
        for (ino, inode) in change.inodes() {
            let (before, after) = (self.covering_dir(ino), inode.and_then(|inode| self.namespace.cover_of(ino, inode)));
            if before == after {
                continue;
            }
            if let Some(dir) = before {
                self.covered.remove(dir, ino);
            }
            if let Some(dir) = after {
                self.covered.insert(dir, ino);
            }
        }
        self.namespace.commit(change, batch);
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
                crate::files::object_history::raise_losses_before(inode, placement.losses_before);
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
        let is_for_file = request.wanted() == WantedRecords::Unspecified && Ino(request.ino) != dir;
        let last_file = grant.inodes.last().filter(|_| is_for_file).map(|inode| Ino(inode.ino));
        let is_of_file = grant.lease.is_some_and(|lease| lease.is_of_file);
        for inode in grant.inodes {
            let ino = Ino(inode.ino);
            // The rank has decided this grant before it ran the entry that separates the file.
            if !is_of_file && self.namespace.is_separate(ino) {
                continue;
            }
            // Another session may have moved the file here from a directory whose lease has ended.
            let is_outdated = self.covering_dir(ino).is_some_and(|before| self.suspended.contains(&before));
            if is_outdated || self.namespace.cache.peek(ino).is_none_or(|node| matches!(node.inode, Slot::Unknown)) {
                // A body that has outlived its inode may stem from another lease.
                self.namespace.cache.remove_inode(ino);
                self.install_records(Fetched::Record(Key::Inode(ino), Some(inode.record)))?;
                self.covered.insert(dir, ino);
                if is_of_file {
                    self.namespace.separate_file(ino);
                }
            }
        }
        if let Some((ino, inode)) = last_file.and_then(|ino| Some((ino, self.namespace.cache.peek_inode(ino)?))) {
            self.last_fetched.put(dir, (ino, Bytes::copy_from_slice(&inode.name)));
        }
        for body in grant.more_bodies {
            if self.covering_dir(Ino(body.ino)) == Some(dir) {
                self.install_records(Fetched::Record(Key::Body(Ino(body.ino)), Some(body.record)))?;
            }
        }
        let (ino, after, end) = (Ino(request.ino), request.name.clone(), grant.end);
        let mut names = grant.names.into_iter().map(|entry| (entry.name, entry.record));
        self.install_records(match request.wanted() {
            _ if self.covering_dir(ino) != Some(dir) => return Ok(()),
            WantedRecords::Unspecified if !end => return Ok(()),
            WantedRecords::Body => Fetched::Record(Key::Body(ino), grant.body),
            WantedRecords::Name => Fetched::Record(Key::Dentry(ino, after), names.next().map(|(_, record)| record)),
            WantedRecords::Names | WantedRecords::Unspecified => {
                Fetched::Dentries { dir: ino, after, entries: names.collect(), end }
            }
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
        self.suspended.remove(&dir);
        for ino in self.covered.take(dir) {
            self.forget_inode(dir, ino);
        }
        self.namespace.separate_files.remove(&dir);
    }

    fn forget_inode(&mut self, dir: Ino, ino: Ino) {
        // After the end of the lease, the inode may have returned under another one.
        if self.namespace.cache.peek(ino).is_none() || self.covering_dir(ino) == Some(dir) {
            self.namespace.cache.remove_inode(ino);
        }
    }

    /// Keeps the records of a directory whose lease has ended, until [`resume`](Self::resume),
    /// [`resume_if_equal`](Self::resume_if_equal) or [`forget`](Self::forget) (R68). All its changes must be durable.
    pub fn suspend(&mut self, dir: Ino) {
        self.suspended.insert(dir);
        self.covered.keep(dir);
    }

    /// Returns the kept files of a directory that are worth a comparison. Those with a body come first (R95).
    pub fn kept_files(&self, dir: Ino) -> Vec<u64> {
        let files = || self.covered.all(dir).filter(move |ino| *ino != dir && self.covering_dir(*ino) == Some(dir));
        let has_body = |ino: &Ino| self.namespace.cache.peek_body(*ino).is_some();
        let by_worth = files().filter(has_body).chain(files().filter(|ino| !has_body(ino)));
        by_worth.take(MAX_MORE_INODES).map(|ino| ino.0).collect()
    }

    /// Forgets the kept inodes of a directory, except those that are equal to one of the rank's `present` ones. Each
    /// change of a name, a back link or a body changes the inode, so these stay with it (R95).
    pub fn resume_if_equal(&mut self, dir: Ino, present: &[LeasedInode]) {
        let is_equal = |leased: &&LeasedInode| {
            let ino = Ino(leased.ino);
            self.peek_inode(ino)
                .is_some_and(|kept| inode::decode_inode(ino, &leased.record).is_ok_and(|it| it == *kept))
        };
        let equal: BTreeSet<Ino> = present.iter().filter(is_equal).map(|leased| Ino(leased.ino)).collect();
        let outdated: Vec<Ino> = self.covered.all(dir).filter(|ino| !equal.contains(ino)).collect();
        self.forget_outdated(dir, outdated);
    }

    /// Ends the suspension of a directory, without these inodes.
    fn forget_outdated(&mut self, dir: Ino, outdated: impl IntoIterator<Item = Ino>) {
        self.suspended.remove(&dir);
        for ino in outdated {
            self.covered.remove(dir, ino);
            self.forget_inode(dir, ino);
        }
        self.covered.mark_used(dir, dir);
    }

    /// Brings the kept records of a directory up to date.
    ///
    /// # Errors
    /// `Corrupt` or `NewerFormat` for a record that does not decode. The caller has to forget the directory then.
    pub fn resume(&mut self, dir: Ino, missed: MissedChanges) -> Result<(), Error> {
        self.forget_outdated(dir, missed.files.into_iter().map(Ino));
        if missed.inode.is_empty() {
            return Ok(());
        }
        let mut names = Vec::with_capacity(missed.names.len());
        for entry in missed.names {
            let dentry = if entry.record.is_empty() { None } else { Some(inode::decode_dentry(dir, &entry.record)?) };
            names.push((entry.name, dentry));
        }
        self.namespace.cache.update_directory(dir, inode::decode_inode(dir, &missed.inode)?, &names);
        Ok(())
    }
}
