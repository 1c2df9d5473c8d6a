//! View of one operation: the state in memory, overlaid with the changes that the operation has staged. Reads record
//! the batches on which the operation depends (R6).

mod change;
mod derived;
mod linked;

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_proto::mds::{FileKind, NameRemoval, OrphanRecord};
use pando_proto::{Errno, Error, Ino, Reason, ShardId, SubtreeId};
use smallvec::SmallVec;

pub(crate) use self::derived::leased_record;
use crate::Namespace;
use crate::api::{BatchId, CacheCounters, Context, Crossings, Fetch, FollowUp, Purpose, Reads};
use crate::cache::Slot;
use crate::cache::delta::{CacheDelta, StagedInode};
use crate::cache::names::{Lookup, Page};
use crate::files::block_reason::BlockReason;
use crate::files::handles::{Handle, HandleChange};
use crate::files::inos::InoRange;
use crate::operation::interrupt::{Interrupt, OpResult, corrupt, lost};
use crate::store::inode::{Dentry, Inode, encode, is_derived, unfilled};
use crate::store::records::Key;

/// Largest number of fetches that one run of an operation requests.
pub(crate) const MAX_FETCHES: usize = 1024;
/// Directories with at most so many entries are fetched as a whole.
pub(crate) const SMALL_DIRECTORY: u64 = 1024;
/// Largest number of entries in the fetch of a small directory. The pool may still have names whose removal is not
/// durable.
const WHOLE_DIRECTORY_LIMIT: u32 = 2 * SMALL_DIRECTORY as u32;
/// Number of back links in one fetch.
const LINKS_PAGE: u32 = 64;
/// Largest depth of a directory. If records say that a directory is deeper, they contradict each other.
pub(crate) const MAX_DEPTH: u32 = 100_000;

/// The changes of an operation that no path shows. They leave no mark for a watched snapshot (R129).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Unseen {
    #[default]
    Nothing,
    /// The operation removes something in remains.
    Remains,
    /// The operation removes the remains themselves. The root only counts that, and so needs no version.
    RemainsAndRoot,
}

/// View of one operation. The operation stages its changes here, and changes nothing else.
pub(crate) struct View<'a> {
    /// The namespace of the subtree.
    pub ns: &'a mut Namespace,
    /// The session and time of the operation.
    pub ctx: &'a Context,
    /// The time of the present change. An entry of a log may have several (R93).
    now: i64,
    /// Records that the operation needs and that are not in memory.
    pub missing: SmallVec<Fetch, 2>,
    /// Number of the request's target that is being resolved.
    pub target: u32,
    /// Targets that continue in other subtrees.
    pub crossings: Crossings,
    /// Inodes in memory that belong to other subtrees. They are forgotten after the operation.
    pub foreign_inodes: SmallVec<Ino, 4>,
    /// Subtrees whose route versions have to be raised.
    pub routes: SmallVec<SubtreeId, 2>,
    /// Batches whose state the operation saw.
    pub reads: Reads,
    /// Records of the cache that the operation read. `misses` and `evictions` are not used.
    pub lookups: CacheCounters,
    /// The inode that was read last. Further reads of it are not counted.
    last_inode: Ino,
    /// The parent of the derived inode that was checked last. The check of a neighbour ends there (R127).
    checked_parent: Ino,
    /// The operation applies the transaction that holds the locks.
    pub ignore_locks: bool,
    /// The operation uses the entries that the root has had before its replacement (R130).
    pub sees_old_entries: bool,
    /// The staged changes that no path shows.
    pub unseen: Unseen,
    /// The program that deletes a name, if a trash keeps that (R116).
    pub remover: Option<pando_proto::mds::Remover>,
    /// The last time at which a directory on the resolved part of the path was placed (R163).
    pub path_time: i64,
    /// The path leads into `.snapshots` of the root. This is the rest of it.
    pub snapshot_path: Option<Bytes>,
    /// See [`Done::written_file`](crate::api::Done::written_file).
    pub written_file: Option<Ino>,
    /// The purpose of the staged change.
    pub purpose: Purpose,
    /// Staged files with several names, all of which were in this subtree (R104).
    confined_files: SmallVec<Ino, 1>,
    /// Staged changes of memory.
    delta: CacheDelta,
    /// Staged records that the cache does not hold.
    records: Vec<(Key, Option<Bytes>)>,
    /// Work for the shell after the change is durable.
    follow_up: Vec<FollowUp>,
}

impl<'a> View<'a> {
    pub fn new(ns: &'a mut Namespace, ctx: &'a Context) -> Self {
        ns.dirs_read.clear();
        Self {
            ns,
            ctx,
            now: ctx.now,
            missing: SmallVec::new(),
            target: 0,
            crossings: SmallVec::new(),
            foreign_inodes: SmallVec::new(),
            routes: SmallVec::new(),
            reads: Reads::new(),
            lookups: CacheCounters::default(),
            last_inode: Ino(0),
            checked_parent: Ino(0),
            ignore_locks: false,
            sees_old_entries: false,
            unseen: Unseen::Nothing,
            remover: None,
            path_time: 0,
            snapshot_path: None,
            written_file: None,
            purpose: Purpose::Ordinary,
            confined_files: SmallVec::new(),
            delta: CacheDelta::default(),
            records: Vec::new(),
            follow_up: Vec::new(),
        }
    }

    pub fn now(&self) -> i64 {
        self.now
    }

    pub fn set_now(&mut self, now: i64) {
        self.now = now;
    }

    pub fn root(&self) -> Ino {
        self.ns.config.root
    }

    fn add_read(reads: &mut Reads, batch: Option<BatchId>) {
        if let Some(batch) = batch
            && !reads.contains(&batch)
        {
            reads.push(batch);
        }
    }

    /// Adds a record to the missing ones. The caller stops, or continues to find what else is missing.
    pub fn need(&mut self, fetch: Fetch) -> Interrupt {
        if self.missing.len() < MAX_FETCHES && !self.missing.contains(&fetch) {
            self.missing.push(fetch);
        }
        Interrupt::Missing
    }

    /// Adds a record to the missing records, without a search for duplicates.
    pub fn need_unique(&mut self, key: Key) -> Interrupt {
        if self.missing.len() < MAX_FETCHES {
            self.missing.push(Fetch::Record(key));
        }
        Interrupt::Missing
    }

    /// Reads an inode. `None` if it does not exist. A file that is due has its next vintage already (R104).
    pub fn try_inode(&mut self, ino: Ino) -> OpResult<Option<Arc<Inode>>> {
        if let Some(staged) = self.delta.inodes.iter().find(|staged| staged.ino == ino) {
            return Ok(staged.inode.clone());
        }
        match self.unchecked_inode(ino)? {
            Some(inode) if is_derived(&inode) && !self.is_still_derived(ino, &inode)? => Ok(None),
            found => Ok(found),
        }
    }

    /// Reads an inode without the staged changes. A derived inode may have ceased to exist.
    fn unchecked_inode(&mut self, ino: Ino) -> OpResult<Option<Arc<Inode>>> {
        if self.checks_locks() && self.ns.locks.has_inode(ino) {
            return Err(Interrupt::Wait(ino));
        }
        if self.last_inode != ino {
            self.last_inode = ino;
            self.lookups.inodes.lookups += 1;
        }
        match self.ns.cache.node(ino) {
            Some(node) => match &node.inode {
                Slot::Present(inode) => {
                    Self::add_read(&mut self.reads, node.stamp.batch);
                    let inode = Arc::clone(inode);
                    if inode.is_being_written {
                        self.ns.note_marked(ino);
                    }
                    Ok(Some(self.ns.coverage.for_change(inode)))
                }
                Slot::Absent => {
                    Self::add_read(&mut self.reads, node.stamp.batch);
                    Ok(None)
                }
                Slot::Unknown => Err(self.need_unique(Key::Inode(ino))),
            },
            None => Err(self.need_unique(Key::Inode(ino))),
        }
    }

    /// Reads an inode that a client named by number. ESTALE if it does not exist.
    pub fn inode(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        let inode = self.ancestor(ino)?;
        self.ns.note_read(ino, &inode);
        Ok(inode)
    }

    /// Reads a directory only to find its parent. That conflicts with no lease, because no log changes the parent of a
    /// directory, and no client decides by one (R37).
    pub fn ancestor(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        if !ino.is_valid() {
            return Err(Errno::ESTALE.into());
        }
        match self.try_inode(ino)? {
            Some(inode) => Ok(inode),
            // The root of a subtree is never removed.
            None if ino == self.root() => Err(lost("the directory", ino).into()),
            None => Err(Errno::ESTALE.into()),
        }
    }

    /// Reads the inode behind a dentry. It must exist.
    pub fn child(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        let inode = self.try_inode(ino)?.ok_or_else(|| lost("the inode", ino))?;
        self.ns.note_read(ino, &inode);
        Ok(inode)
    }

    /// True if locks of transactions have to be checked.
    fn checks_locks(&self) -> bool {
        !self.ignore_locks && !self.ns.locks.is_empty()
    }

    /// Waits if a transaction has locked the inode.
    pub fn check_not_locked(&self, ino: Ino) -> OpResult<()> {
        if self.checks_locks() && self.ns.locks.has_inode(ino) { Err(Interrupt::Wait(ino)) } else { Ok(()) }
    }

    /// Waits if a transaction has locked a name in the directory.
    pub fn check_unlocked(&self, dir: Ino) -> OpResult<()> {
        if self.checks_locks() && self.ns.locks.has_name_in(dir) { Err(Interrupt::Wait(dir)) } else { Ok(()) }
    }

    /// Gives an inode with its body and handles to another subtree. The records stay in their shard.
    pub fn transfer_inode(&mut self, ino: Ino) {
        self.delta.transferred.push(ino);
        self.change_handle(HandleChange::Transferred(ino));
    }

    /// Notes that a transaction takes a file to another subtree (R96).
    pub fn note_departure(&mut self, removal: &NameRemoval) {
        self.delta.departed.push(removal.clone());
    }

    /// Stages a file that a transaction brings from another subtree.
    pub fn put_arrived_inode(&mut self, ino: Ino, inode: Inode) {
        self.delta.arrived.push(ino);
        self.put_inode(ino, Arc::new(inode));
    }

    /// Looks up a name in a directory.
    pub fn lookup(&mut self, dir: Ino, inode: &Inode, name: &Bytes) -> OpResult<Option<Dentry>> {
        self.check_readable(dir, inode)?;
        let mut staged = self.delta.names.iter();
        if let Some((.., value)) = staged.find(|(of, staged, _)| *of == dir && staged == name) {
            return Ok(*value);
        }
        if self.checks_locks() && self.ns.locks.has_name(dir, name) {
            return Err(Interrupt::Wait(dir));
        }
        self.lookups.names.lookups += 1;
        let (mut found, mut scanned) = (Lookup::Unknown, false);
        if let Some(names) = self.ns.cache.node(dir).and_then(|node| node.names.as_mut()) {
            found = names.lookup(name);
            scanned = names.page_installed;
        } else if inode.entries == 0 {
            // The names were removed by batches on which the inode depends too, and the inode was read before.
            self.ns.cache.complete_if_empty(dir);
            found = Lookup::Absent(None);
        }
        match found {
            Lookup::Present(dentry, batch) => {
                Self::add_read(&mut self.reads, batch);
                Ok(Some(dentry))
            }
            Lookup::Absent(batch) => {
                Self::add_read(&mut self.reads, batch);
                Ok(None)
            }
            Lookup::Unknown if !scanned && inode.entries <= SMALL_DIRECTORY => {
                let whole = Fetch::Dentries { dir, after: Bytes::new(), limit: WHOLE_DIRECTORY_LIMIT };
                Err(self.need(self.fetch_of_names(inode, whole)))
            }
            Lookup::Unknown => {
                let one = Fetch::Record(Key::Dentry(dir, Bytes::copy_from_slice(name)));
                Err(self.need(self.fetch_of_names(inode, one)))
            }
        }
    }

    /// Reads a page of a directory. The operation must not have staged changes of this directory.
    pub fn page(&mut self, dir: Ino, inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page> {
        self.check_readable(dir, inode)?;
        self.known_page(dir, inode, after, limit)
    }

    /// Reads a page of the names that a directory has itself, without those that are still in its origin.
    pub fn stored_page(&mut self, dir: Ino, inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page> {
        let Some(origin) = unfilled(inode) else { return self.known_page(dir, inode, after, limit) };
        if origin.after <= *after {
            return Ok(Page { end: true, ..Page::default() });
        }
        let mut page = self.known_page(dir, inode, after, limit)?;
        // The cache may also have the later names, from an index.
        if let Some(first_derived) = page.entries.iter().position(|(name, _)| *name > origin.after) {
            page.entries.truncate(first_derived);
            page.end = true;
            page.unknown_after = None;
        }
        Ok(page)
    }

    fn known_page(&mut self, dir: Ino, inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page> {
        self.check_unlocked(dir)?;
        self.lookups.names.lookups += 1;
        let mut page = Page { unknown_after: Some(after.clone()), ..Page::default() };
        if let Some(names) = self.ns.cache.node(dir).and_then(|node| node.names.as_ref()) {
            page = names.page(after, limit);
            // The page reveals which names are absent too, so it depends on all changes of the directory (R6).
            Self::add_read(&mut self.reads, names.last_batch);
        } else if inode.entries == 0 {
            return Ok(Page { end: true, ..Page::default() });
        }
        match page.unknown_after {
            Some(after) if page.entries.is_empty() => {
                let limit = u32::try_from(limit).unwrap_or(u32::MAX).max(16);
                Err(self.need(self.fetch_of_names(inode, Fetch::Dentries { dir, after, limit })))
            }
            _ => Ok(page),
        }
    }

    /// Reads the content of an inline file.
    pub fn body(&mut self, ino: Ino, inode: &Inode) -> OpResult<Bytes> {
        if let Some((_, staged)) = self.delta.bodies.iter().find(|(of, _)| *of == ino) {
            return Ok(staged.clone().unwrap_or_default());
        }
        if inode.size == 0 {
            return Ok(Bytes::new());
        }
        self.lookups.bodies.lookups += 1;
        let data = match self.ns.cache.body(ino) {
            Some(body) => match &body.data {
                Slot::Present(data) => {
                    let data = data.clone();
                    Self::add_read(&mut self.reads, body.stamp.batch);
                    data
                }
                Slot::Absent => return Err(lost("the content of inode", ino).into()),
                Slot::Unknown => return Err(self.need_unique(Key::body_of(ino, inode))),
            },
            None => return Err(self.need_unique(Key::body_of(ino, inode))),
        };
        // I10: the body must have the size that the inode says.
        if data.len() as u64 == inode.size { Ok(data) } else { Err(corrupt("body of the wrong length", ino).into()) }
    }

    /// Reads a page of the back links of an inode, without staged changes.
    pub fn link_page(&mut self, ino: Ino, after: &Bytes) -> OpResult<Page> {
        let mut page = Page { unknown_after: Some(after.clone()), ..Page::default() };
        if let Some(links) = self.ns.cache.node(ino).and_then(|node| node.links.as_ref()) {
            page = links.page(after, LINKS_PAGE as usize);
            Self::add_read(&mut self.reads, links.last_batch);
        }
        match page.unknown_after {
            Some(after) if page.entries.is_empty() => {
                Err(self.need(Fetch::BackLinks { ino, after, limit: LINKS_PAGE }))
            }
            _ => Ok(page),
        }
    }

    /// Finds one of the remaining back links of an inode, as (subtree, directory, name). The subtree is `None` for a
    /// directory of this subtree; such a link is preferred.
    pub fn find_link(&mut self, ino: Ino) -> OpResult<Option<(Option<SubtreeId>, Ino, Bytes)>> {
        let (mut after, mut elsewhere) = (Bytes::new(), None);
        loop {
            let page = self.link_page(ino, &after)?;
            for (link, _) in &page.entries {
                let staged = self.delta.links.iter().find(|(of, name, _)| *of == ino && name == link);
                if staged.is_some_and(|(.., value)| value.is_none()) {
                    continue;
                }
                let (dir, name) = split_link(link);
                match self.owner(dir)? {
                    None => return Ok(Some((None, dir, name))),
                    found => elsewhere = elsewhere.or(Some((found, dir, name))),
                }
            }
            if let Some(after) = page.unknown_after {
                return Err(self.need(Fetch::BackLinks { ino, after, limit: LINKS_PAGE }));
            }
            if page.end {
                return Ok(elsewhere);
            }
            after = page.entries.last().map(|(link, _)| link.clone()).unwrap_or_default();
        }
    }

    /// Finds an open handle. `ino` is the inode that the client has sent with the handle, or 0. It leads to the subtree
    /// that may know a handle which is unknown here (R15).
    pub fn handle(&mut self, number: u64, ino: u64) -> OpResult<Handle> {
        if let Some(handle) = self.ns.handles.get(self.ctx.client, number) {
            self.ns.heat.current = handle.ino;
            return Ok(handle);
        }
        if self.ctx.awaited {
            let message = "this session's handles are not known here yet: reclaim them, then repeat the request";
            return Err(Error::new(Reason::ReclaimFirst, message).into());
        }
        if ino == 0 || self.is_only_subtree() {
            return Err(Errno::EBADF.into());
        }
        match self.owner(Ino(ino)) {
            Ok(Some(subtree)) => Err(self.cross_to_inode(subtree, Ino(ino))),
            Ok(None) | Err(Interrupt::Posix(_)) => Err(Errno::EBADF.into()),
            Err(stop) => Err(stop),
        }
    }

    /// Chooses the number of a new inode in `dir`. One change makes at most one inode in each directory.
    pub fn allocate_ino(&mut self, dir: Ino, shard: ShardId) -> OpResult<Ino> {
        if let Some(choices) = self.ctx.choices {
            return if choices.new_ino == Ino(0) { Err(Interrupt::NeedInos(shard)) } else { Ok(choices.new_ino) };
        }
        let run = self.ns.cache.peek(dir).map_or(InoRange::default(), |node| node.ino_range);
        let taken = self.ns.inos.peek(dir, run, shard, &self.delta.allocated_inos).ok_or(Interrupt::NeedInos(shard))?;
        self.delta.allocated_inos.push(taken);
        Ok(taken.ino)
    }

    /// Returns true if the operation has staged a change of the inode.
    pub fn has_staged(&self, ino: Ino) -> bool {
        self.delta.inodes.iter().any(|staged| staged.ino == ino)
    }

    pub fn put_inode(&mut self, ino: Ino, inode: Arc<Inode>) {
        self.stage_inode(ino, Some(inode), false);
    }

    /// Stages a new directory. Its names are completely known, as there are none.
    pub fn put_new_dir(&mut self, ino: Ino, inode: Arc<Inode>) {
        self.stage_inode(ino, Some(inode), true);
    }

    /// Stages a new inode and its name, without a search among the staged ones.
    pub fn put_new_entry(&mut self, ino: Ino, inode: Inode) {
        let is_new_dir = inode.kind() == FileKind::Directory;
        self.delta.names.push((Ino(inode.parent), inode.name.clone(), Some(Dentry::new(ino, inode.kind()))));
        self.delta.inodes.push(StagedInode { ino, inode: Some(Arc::new(inode)), is_new_dir });
    }

    pub fn delete_inode(&mut self, ino: Ino) {
        self.stage_inode(ino, None, false);
    }

    fn stage_inode(&mut self, ino: Ino, inode: Option<Arc<Inode>>, is_new_dir: bool) {
        match self.delta.inodes.iter_mut().find(|staged| staged.ino == ino) {
            Some(staged) => staged.inode = inode,
            None => self.delta.inodes.push(StagedInode { ino, inode, is_new_dir }),
        }
    }

    pub fn put_name(&mut self, dir: Ino, name: &Bytes, value: Option<Dentry>) {
        match self.delta.names.iter_mut().find(|(of, staged, _)| *of == dir && staged == name) {
            Some((.., staged)) => *staged = value,
            // Copied, so that the name does not keep the request's buffer alive (I8).
            None => self.delta.names.push((dir, Bytes::copy_from_slice(name), value)),
        }
    }

    pub fn put_link(&mut self, ino: Ino, dir: Ino, name: &Bytes, present: bool) {
        let link = join_link(dir, name);
        let value = present.then_some(Dentry::new(ino, FileKind::File));
        match self.delta.links.iter_mut().find(|(of, staged, _)| *of == ino && *staged == link) {
            Some((.., staged)) => *staged = value,
            None => self.delta.links.push((ino, link, value)),
        }
    }

    pub fn put_body(&mut self, ino: Ino, data: Option<Bytes>) {
        match self.delta.bodies.iter_mut().find(|(of, _)| *of == ino) {
            Some((_, staged)) => *staged = data,
            None => self.delta.bodies.push((ino, data)),
        }
    }

    /// Stages a record that the cache does not hold (`o/`, `p/`).
    pub fn put_record(&mut self, key: Key, value: Option<Bytes>) {
        match self.records.iter_mut().find(|(staged, _)| *staged == key) {
            Some((_, staged)) => *staged = value,
            None => self.records.push((key, value)),
        }
    }

    pub fn put_orphan(&mut self, ino: Ino) {
        self.put_record(
            Key::Orphan(ino),
            Some(encode(&OrphanRecord { since: self.ctx.now, subtree: self.ns.config.tag() })),
        );
    }

    pub fn change_handle(&mut self, change: HandleChange) {
        self.delta.handles.push(change);
    }

    pub fn set_block(&mut self, ino: Ino, busy: Option<BlockReason>) {
        self.delta.blocked.push((ino, busy));
    }

    /// Removes the orphan when the grace period ends (R19).
    pub fn defer_orphan_removal(&mut self, ino: Ino) {
        self.delta.deferred_orphans.push(ino);
    }

    pub fn follow_up(&mut self, follow_up: FollowUp) {
        self.follow_up.push(follow_up);
    }
}

/// Passes each child subtree and the directory with its name to `visit`, and collects the results. Fails with all records
/// that the visits have missed.
pub(crate) fn filter_map_children<T, C: FromIterator<T>>(
    ns: &mut Namespace,
    mut visit: impl FnMut(&mut View<'_>, SubtreeId, Ino) -> Option<T>,
) -> Result<C, SmallVec<Fetch, 2>> {
    let ctx = Context::default();
    let children = ns.bounds.children.clone();
    let mut view = View::new(ns, &ctx);
    let found = children.into_iter().filter_map(|(child, dir)| visit(&mut view, child, dir)).collect();
    if view.missing.is_empty() { Ok(found) } else { Err(view.missing) }
}

/// Key of a back link in the cache. The keys have the same order as the records: by directory, then by name.
fn join_link(dir: Ino, name: &[u8]) -> Bytes {
    let mut link = BytesMut::with_capacity(8 + name.len());
    link.put_u64(dir.0);
    link.put_slice(name);
    link.freeze()
}

fn split_link(link: &Bytes) -> (Ino, Bytes) {
    let mut dir = [0; 8];
    dir.copy_from_slice(&link[..8]);
    (Ino(u64::from_be_bytes(dir)), link.slice(8..))
}
