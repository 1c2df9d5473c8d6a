//! The readers of snapshots: an operation below `.snapshots`, the source of a clone, and a lent content (R106 to R109).
//!
//! Each one is a reader of an [`Excerpt`]. They store nothing, so they work on a full cluster.

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    BorrowRequest, Caller, CloneTreeRequest, InodeRecord, Operation, Origin, SummarizeTreeRequest,
    SummarizeTreeResponse, VersionRecord,
};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::{DIRECTORY, number_in};
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, Reason, SubtreeId};

use super::changes::{ChangesRead, LinkSearch};
use super::numbers::{number_in_path, path_of_number, unknown_number};
use super::records::AtSnapshot;
use super::summary::summarize;
use super::tree::{Request, SnapshotTree};
use super::{TreeListing, read_only, removed, sharing};
use crate::api::Limits;
use crate::features::excerpt::{Excerpt, ReadContext, for_shell};
use crate::operation::interrupt::{Interrupt, OpResult, collect_all, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::{checked_target, find};
use crate::store::inode::{Inode, is_dir, unfilled};
use crate::store::records::{Key, VersionKind};

/// Runs a read in the tree below `.snapshots` of a directory that has this inode now.
fn read_tree<T>(
    request: &mut Request,
    context: &mut ReadContext<'_>,
    dir: &Inode,
    read: impl FnOnce(&mut SnapshotTree<'_, '_>) -> OpResult<T>,
) -> OpResult<T> {
    let map = context.map;
    let mut tree = SnapshotTree::new(request, context, dir);
    let result = read(&mut tree);
    // R108: the sweep deletes the records of a snapshot only after this rank has got a map in which it has ended.
    match tree.entered {
        Some(number) if map.open_snapshot(number).is_none() => Err(removed().into()),
        _ => result,
    }
}

/// An operation whose path leads into `.snapshots`.
#[derive(Debug)]
pub struct PathRead {
    operation: Operation,
    /// The present inode of the directory that has the snapshots.
    dir: Inode,
    request: Request,
    /// The state of a `ListChanges` that has found its directory.
    changes: Option<Box<ChangesRead>>,
    /// The answer to a `SummarizeTree` that still waits for its search.
    links: Option<Box<(SummarizeTreeResponse, LinkSearch)>>,
}

/// An operation whose path leads into `.snapshots` of the subtree's root.
#[derive(Debug)]
pub struct SnapshotPath {
    pub(super) operation: Operation,
    pub(super) subtree: SubtreeId,
    pub(super) root: Ino,
    /// The inode of that root.
    pub(super) dir: InodeRecord,
    /// The path after `.snapshots`.
    pub(super) path: Bytes,
}

impl PathRead {
    /// Begins the read. All its names are looked up in this map.
    pub fn new(SnapshotPath { operation, subtree, root, dir, path }: SnapshotPath, map: Arc<ClusterMap>) -> Self {
        Self {
            operation,
            dir,
            request: Request { map, subtree, root, path, skipped_to: None },
            changes: None,
            links: None,
        }
    }

    /// Returns the answer, or `None` if records are missing.
    ///
    /// # Errors
    /// The errors of the operation in a living tree, and ESTALE if the snapshot has ended.
    pub fn run(&mut self, context: &mut ReadContext<'_>) -> Result<Option<Reply>, Error> {
        for_shell(self.answer(context))
    }

    /// Finds the directory of a `ListTree`, and returns the reader of its entries. `None` if records are missing.
    ///
    /// # Errors
    /// Fails like [`run`](Self::run), and with EPERM or EACCES if the caller could not clone the directory in this way.
    pub fn begin_listing(
        &mut self,
        context: &mut ReadContext<'_>,
        limits: Option<&Limits>,
    ) -> Result<Option<TreeListing>, Error> {
        let mut begin = || {
            let Some(Op::ListTree(request)) = &self.operation.op else { return Err(invalid("this is no ListTree")) };
            let who = Credentials::new(request.caller.as_ref());
            let (dir, snapshot) = read_tree(&mut self.request, context, &self.dir, |tree| {
                let (_, dir) = find(tree, who, None, true)?;
                Ok((dir, tree.entered.ok_or_else(|| invalid("the target of ListTree names no snapshot"))?))
            })?;
            TreeListing::new(request, snapshot, &dir, limits)
        };
        for_shell(begin())
    }

    fn answer(&mut self, context: &mut ReadContext<'_>) -> OpResult<Reply> {
        if let Some(number) = number_in_path(&self.request.path) {
            self.request.path = self.find_number(context, number)?;
        }
        let op = self.operation.op.as_ref();
        if let Some(Op::ListChanges(request)) = op
            && self.changes.is_none()
        {
            let (top, snapshot) = read_tree(&mut self.request, context, &self.dir, |tree| {
                let (top, inode) = find(tree, Credentials::new(request.caller.as_ref()), None, true)?;
                is_dir(&inode).ok_or(Errno::ENOTDIR)?;
                Ok((top, tree.entered.ok_or_else(|| invalid("the target of ListChanges names no snapshot"))?))
            })?;
            self.changes = Some(Box::new(ChangesRead::new(&self.request.map, snapshot, top, request)?));
        }
        if let Some(Op::SummarizeTree(request)) = op {
            return self.summarize(context, &request.clone()).map(Reply::SummarizeTree);
        }
        if let Some(changes) = &mut self.changes {
            return changes.run(context).map(Reply::ListChanges);
        }
        read_tree(&mut self.request, context, &self.dir, |tree| {
            op.and_then(|op| crate::ops::read(tree, op)).unwrap_or_else(|| Err(read_only().into()))
        })
    }

    fn summarize(
        &mut self,
        context: &mut ReadContext<'_>,
        request: &SummarizeTreeRequest,
    ) -> OpResult<SummarizeTreeResponse> {
        loop {
            if let Some((summary, search)) = self.links.as_deref_mut() {
                summary.lacks_links = search.run(context)?;
                return Ok(summary.clone());
            }
            let who = Credentials::new(request.caller.as_ref());
            let (dir, snapshot) = read_tree(&mut self.request, context, &self.dir, |tree| {
                let (_, dir) = find(tree, who, None, true)?;
                Ok((dir, tree.entered.unwrap_or(0)))
            })?;
            is_dir(&dir).ok_or(Errno::ENOTDIR)?;
            let summary = summarize(context, request, snapshot, &dir)?;
            match unfilled(&dir) {
                Some(origin) if request.searches_links && !summary.lacks_links => {
                    self.links = Some(Box::new((summary, LinkSearch::new(context.map, origin))));
                }
                _ => return Ok(summary),
            }
        }
    }

    /// Returns the path of the inode that shows a number. A file handle has nothing else.
    fn find_number(&self, context: &mut ReadContext<'_>, number: Ino) -> OpResult<Bytes> {
        let Request { map, subtree, root, .. } = &self.request;
        let path = path_of_number(context.excerpt, map, *subtree, number)?;
        // The walk checks the permissions. A primary name may have been removed, and given to another file.
        let mut request = Request { map: Arc::clone(map), subtree: *subtree, root: *root, path, skipped_to: None };
        let who = Credentials::new(self.operation.caller().and_then(Option::as_ref));
        match read_tree(&mut request, context, &self.dir, |tree| find(tree, who, None, false)) {
            Ok((found, _)) if found == number => Ok(request.path),
            // R130: no path leads to a primary name in a replaced tree.
            Ok(_) | Err(Interrupt::Posix(Errno::ENOENT | Errno::ENOTDIR)) => Err(unknown_number().into()),
            Err(stop) => Err(stop),
        }
    }
}

/// The read of the source of a clone.
#[derive(Debug)]
pub struct SourceRead {
    /// The snapshot that has the source.
    pub snapshot: u32,
    /// The directory that has the snapshot.
    root: Ino,
    /// The path after `.snapshots`.
    path: Bytes,
    caller: Option<Caller>,
    /// The subtree that gets the clone.
    destination: SubtreeId,
    /// The clone replaces a tree.
    replaces: bool,
}

impl SourceRead {
    /// Begins the read for a clone in a subtree.
    ///
    /// # Errors
    /// `InvalidRequest` unless the source is a path through the number of a snapshot.
    pub fn new(request: &CloneTreeRequest, destination: SubtreeId) -> Result<Self, Error> {
        let parse = || {
            let source = checked_target(request.source.as_ref()).ok()?;
            let mut names = source.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
            if names.next()? != DIRECTORY.as_bytes() {
                return None;
            }
            let snapshot = number_in(names.next()?)?;
            let path = source.path.slice(DIRECTORY.len()..);
            let replaces = request.replaces.is_some();
            Some(Self { snapshot, root: Ino(source.base), path, caller: request.caller.clone(), destination, replaces })
        };
        parse()
            .ok_or_else(|| Error::new(Reason::InvalidRequest, "the source of a clone is the `in_snapshot` of a Stat"))
    }

    /// Returns the inode that the clone shares, or `None` if records are missing. `map` is the map from before the first
    /// run, and has the snapshot unless that has ended.
    ///
    /// # Errors
    /// The caller cannot reach the source, or the clone would be inside of it.
    pub fn run(&self, context: &mut ReadContext<'_>, map: &Arc<ClusterMap>) -> Result<Option<Arc<InodeRecord>>, Error> {
        let snapshot = map.open_snapshot(self.snapshot).filter(|it| it.root == self.root.0).ok_or_else(removed)?;
        let subtree = SubtreeId(snapshot.subtree);
        if context.identity.is_some_and(|identity| !identity.may_read_in(subtree)) {
            let text = "this credential has no right to the source: ask an administrator for one";
            return Err(Error::explained(Errno::EACCES, text.to_owned()));
        }
        if snapshot.name.is_empty() && map.with_ancestors(self.destination).any(|above| above == subtree) {
            let text = "the clone would be inside its own source: choose a place outside, or clone a snapshot";
            return Err(Error::explained(Errno::EINVAL, text.to_owned()));
        }
        let path = self.path.clone();
        let mut request = Request { map: Arc::clone(map), subtree, root: self.root, path, skipped_to: None };
        // The way into `.snapshots` needs the present permission of its directory.
        let Some(dir) = for_shell(context.excerpt.inode(self.root))? else { return Ok(None) };
        let dir = dir.ok_or_else(removed)?;
        // R130: a base must not become a tree that the cluster has begun to remove.
        if self.replaces {
            let Some(top) = for_shell(AtSnapshot(self.snapshot).inode(context.excerpt, self.root))? else {
                return Ok(None);
            };
            if top.clone_state.as_ref().and_then(|state| state.end.as_ref()).is_some_and(|end| end.has_come) {
                let text = "the new tree is a clone that has expired, and its removal has started: make it again";
                return Err(Error::explained(Errno::ESTALE, text.to_owned()));
            }
        }
        let who = Credentials::new(self.caller.as_ref());
        for_shell(read_tree(&mut request, context, &dir, |tree| Ok(find(tree, who, None, false)?.1)))
    }
}

/// Returns the origin that a clone of a whole snapshot gets, unless that is empty. `None` if records are missing.
///
/// # Errors
/// A record cannot be read.
pub fn origin_of_top(excerpt: &mut Excerpt, snapshot: &Snapshot) -> Result<Option<Option<Box<Origin>>>, Error> {
    let root = Ino(snapshot.root);
    let inode = for_shell(AtSnapshot(snapshot.number).inode(excerpt, root))?;
    Ok(inode.map(|inode| sharing(snapshot.number, root, Arc::unwrap_or_clone(inode)).origin))
}

/// Returns true if the tree of a watched snapshot has changed since (R129). `None` if records are missing.
///
/// # Errors
/// A record cannot be read.
pub fn has_change_mark(excerpt: &mut Excerpt, map: &ClusterMap, snapshot: u32) -> Result<Option<bool>, Error> {
    let marks = map.used_shards().into_iter().map(|shard| excerpt.value(Key::ChangeMark(shard, snapshot)));
    for_shell(collect_all(marks).map(|marks| marks.iter().any(Option::is_some)))
}

/// Returns a content that was lent to a session, and the epoch of that time (R109). `None` if records are missing.
///
/// # Errors
/// EOPNOTSUPP if the session may not share the content. The program then copies it.
pub fn read_lent(
    excerpt: &mut Excerpt,
    map: &ClusterMap,
    client: ClientId,
    request: &BorrowRequest,
) -> Result<Option<(Arc<InodeRecord>, Epoch)>, Error> {
    let mut read = || {
        let objects = request.objects.ok_or(Errno::EOPNOTSUPP)?;
        let ino = Ino(objects.ino);
        if !ino.is_valid() || !map.used_shards().contains(&ino.shard()) {
            return Err(Errno::EOPNOTSUPP.into());
        }
        match excerpt.record(Key::Version(ino, VersionKind::Lent(objects.vintage)))? {
            Some(VersionRecord { inode: Some(inode), lent_to, lent_at, .. }) if lent_to == client.0 => {
                Ok((Arc::new(sharing(0, ino, inode)), Epoch(lent_at)))
            }
            _ => Err(Errno::EOPNOTSUPP.into()),
        }
    };
    for_shell(read())
}
