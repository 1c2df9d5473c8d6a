//! [`SnapshotTree`]: `.snapshots` of one directory and all below it, for the resolver and the operations (R107).
//!
//! Each path begins at `.snapshots`. A client never names an inode there, because any inode of the cluster can be read as
//! of a snapshot. The inode numbers in this tree are those that clients see.

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::{Attr, BodyRecord, Placement, Target};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::{DIRECTORY, MAX_PAGE_ENTRIES, name_of};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};
use rustc_hash::FxHashMap;

use super::records::AtSnapshot;
use super::shown::Shown;
use super::{Places, read_only, unknown};
use crate::cache::names::Page;
use crate::features::excerpt::{Excerpt, ReadContext};
use crate::files::object_history::sparse_objects;
use crate::operation::interrupt::{Interrupt, OpResult, collect_all};
use crate::operation::permission::{Credentials, READ, WRITE};
use crate::operation::resolve::{RemainingPath, Tree};
use crate::store::inode::{Dentry, Inode, is_dir, lost_bytes};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// The bytes of the bodies in one page of a listing.
const MAX_PAGE_BODY_BYTES: usize = 1 << 20;

/// The part of a read that outlives its runs.
#[derive(Debug)]
pub(super) struct Request {
    /// The map in which names are looked up. A later snapshot might not have the records that were fetched already.
    pub map: Arc<ClusterMap>,
    /// The subtree whose root has the snapshots, and that root.
    pub subtree: SubtreeId,
    pub root: Ino,
    /// The path after `.snapshots`.
    pub path: Bytes,
    /// The directory that is listed has no entries between the cursor of the request and this name.
    pub skipped_to: Option<Bytes>,
}

/// See the [module](self).
pub(super) struct SnapshotTree<'a, 'b> {
    request: &'a mut Request,
    context: &'a mut ReadContext<'b>,
    places: Places<'b>,
    /// `.snapshots`, and the inodes below it through which the path has led, each with its name.
    way: Vec<(Bytes, Shown)>,
    /// The entries of the page that was read.
    listed: FxHashMap<Ino, Shown>,
    /// The snapshot that the path has entered.
    pub entered: Option<u32>,
    path_time: i64,
}

fn leads_out() -> Interrupt {
    let text = "the path leads out of the snapshot, by `..` or a symlink: name its target instead";
    Error::explained(Errno::EXDEV, text.to_owned()).into()
}

fn lost(what: &str) -> Interrupt {
    Error::new(Reason::Corrupt, format!("the snapshot has lost {what}: use another snapshot, or a backup")).into()
}

impl<'a, 'b> SnapshotTree<'a, 'b> {
    /// Returns the tree of a directory that has this inode now.
    pub fn new(request: &'a mut Request, context: &'a mut ReadContext<'b>, dir: &Inode) -> Self {
        let way = vec![(Bytes::from_static(DIRECTORY.as_bytes()), Shown::list_of(request.root, dir))];
        let places = Places::new(context.map);
        context.cache.follow_losses(context.map);
        Self { places, request, context, way, listed: FxHashMap::default(), entered: None, path_time: dir.placed_at }
    }

    /// Returns the position of an inode in the way. The resolver names only inodes that it has passed.
    fn position(&self, ino: Ino) -> Option<usize> {
        self.way.iter().rposition(|(_, shown)| shown.id == ino)
    }

    fn shown(&self, ino: Ino) -> OpResult<&Shown> {
        let passed = || self.position(ino).map(|at| &self.way[at].1);
        Ok(self.listed.get(&ino).or_else(passed).ok_or(Errno::ESTALE)?)
    }

    /// Returns true for `.snapshots` itself.
    fn is_list(&self, ino: Ino) -> bool {
        self.way[0].1.id == ino
    }

    /// Returns the top directory of a snapshot.
    fn top(&mut self, snapshot: &Snapshot) -> OpResult<Shown> {
        let list = self.way[0].1.id;
        let name = Bytes::from(name_of(snapshot.number));
        if let Some(top) = self.context.cache.get(list, &name) {
            return Ok(top);
        }
        let inode = AtSnapshot(snapshot.number).inode(self.context.excerpt, self.request.root)?;
        let top = Shown::new(snapshot.number, self.request.root, Arc::unwrap_or_clone(inode));
        self.context.cache.put(list, name, &top);
        Ok(top)
    }

    /// Returns the entry of a directory in a snapshot.
    fn entry(&mut self, dir: &Shown, name: &Bytes) -> OpResult<Option<Shown>> {
        // R115: a repair marks the inodes of snapshots too.
        if !self.context.map.has_unchecked_loss()
            && let Some(cached) = self.context.cache.get(dir.id, name)
        {
            return Ok(Some(cached));
        }
        let Some(origin) = dir.inode.origin.as_deref() else { return Ok(None) };
        let found = AtSnapshot(origin.snapshot).entry(self.context.excerpt, Ino(origin.ino), name)?;
        Ok(found.and_then(|(name, ino, inode)| self.show(dir, name, ino, inode)))
    }

    /// Returns an entry of the origin of a directory as that directory has it, and caches it.
    fn show(&mut self, dir: &Shown, name: Bytes, ino: Ino, inode: Inode) -> Option<Shown> {
        let shown = dir.entry(&name, ino, inode)?;
        self.context.cache.put(dir.id, name, &shown);
        Some(shown)
    }

    /// Returns true unless the primary name of a file is in a directory to which the identity has no right (R122).
    fn has_right_to(&mut self, shown: &Shown) -> OpResult<bool> {
        let Some((identity, name)) = self.context.identity.zip(shown.further_name) else { return Ok(true) };
        self.places.allow(self.context.excerpt, name, |place| identity.may_read_in(place.subtree))
    }

    /// Returns a page of `.snapshots`, and whether it is the last one.
    fn list_snapshots(&mut self, after: &Bytes, limit: usize) -> OpResult<(Vec<(Bytes, Shown)>, bool)> {
        let map = Arc::clone(&self.request.map);
        // The name of a hidden snapshot is empty, and so comes after no cursor.
        let mut named = Vec::from_iter(map.snapshots_of(self.request.subtree).filter(|it| it.name.as_bytes() > after));
        named.sort_by_key(|snapshot| &snapshot.name);
        let entries = named.iter().take(limit).map(|snapshot| {
            if self.context.map.open_snapshot(snapshot.number).is_none() {
                return Err(Error::new(Reason::Unavailable, "a snapshot was removed during the listing").into());
            }
            Ok((snapshot.name.clone().into(), self.top(snapshot)?))
        });
        Ok((collect_all(entries)?, named.len() <= limit))
    }

    /// Returns the next page of a directory that has any entry, and whether it is the last one.
    fn list_directory(&mut self, dir: &Shown, after: &Bytes, limit: usize) -> OpResult<(Vec<(Bytes, Shown)>, bool)> {
        let Some(origin) = dir.inode.origin.as_deref() else { return Ok((Vec::new(), true)) };
        loop {
            let after = self.request.skipped_to.as_ref().unwrap_or(after);
            let (page, next) =
                AtSnapshot(origin.snapshot).entries(self.context.excerpt, Ino(origin.ino), after, limit)?;
            let show = |(name, ino, inode): (Bytes, _, _)| Some((name.clone(), self.show(dir, name, ino, inode)?));
            let entries = Vec::from_iter(page.into_iter().filter_map(show));
            if !entries.is_empty() || next.is_none() {
                return Ok((entries, next.is_none()));
            }
            // All names of this page are younger than the snapshot, and millions of such names may follow (I8).
            self.request.skipped_to = next;
            *self.context.excerpt = Excerpt::default();
        }
    }
}

impl Tree for SnapshotTree<'_, '_> {
    fn start(&mut self, _target: Option<&Target>) -> OpResult<(Ino, Bytes)> {
        Ok((self.way[0].1.id, self.request.path.clone()))
    }

    fn path_time(&mut self) -> &mut i64 {
        &mut self.path_time
    }

    fn inode(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        Ok(Arc::clone(&self.shown(ino)?.inode))
    }

    fn child(&mut self, ino: Ino) -> OpResult<Arc<Inode>> {
        self.inode(ino)
    }

    fn check(&self, who: Credentials<'_>, inode: &Inode, mask: u32) -> OpResult<()> {
        if mask & WRITE != 0 {
            return Err(read_only().into());
        }
        if is_dir(inode) && lost_bytes(inode).is_some() {
            return Err(lost("this directory"));
        }
        who.check(inode, mask)
    }

    fn lookup(&mut self, dir: Ino, _inode: &Inode, name: &Bytes, _rest: &RemainingPath) -> OpResult<Option<Dentry>> {
        // A symlink or `..` has left later inodes of the way behind.
        let at = self.position(dir).ok_or(Errno::ESTALE)?;
        self.way.truncate(at + 1);
        let (name, shown) = if self.is_list(dir) {
            let map = Arc::clone(&self.request.map);
            let snapshot = map.find_snapshot(self.request.subtree, name).ok_or_else(|| unknown(name))?;
            self.entered = Some(snapshot.number);
            // An earlier snapshot may have had the name.
            self.path_time = self.path_time.max(snapshot.created);
            (name_of(snapshot.number).into(), self.top(snapshot)?)
        } else {
            let Some(shown) = self.entry(&self.way[at].1.clone(), name)? else { return Ok(None) };
            (name.clone(), shown)
        };
        if !self.has_right_to(&shown)? {
            let text = "this credential has no right to the directory that has the first name of this file";
            return Err(Error::explained(Errno::EACCES, text.to_owned()).into());
        }
        let dentry = shown.dentry();
        self.way.push((name, shown));
        Ok(Some(dentry))
    }

    fn parent(&mut self, dir: Ino, _inode: &Inode, _rest: &RemainingPath, _ends_there: bool) -> OpResult<Ino> {
        // The way begins with `.snapshots` and the top of a snapshot.
        match self.position(dir) {
            Some(at @ 2..) => Ok(self.way[at - 1].1.id),
            _ => Err(leads_out()),
        }
    }

    fn absolute_root(&mut self, _rest: &RemainingPath) -> OpResult<Ino> {
        Err(leads_out())
    }

    fn last_inode(&mut self, _dir: Ino, _name: &Bytes, dentry: Dentry) -> OpResult<Arc<Inode>> {
        self.inode(dentry.ino)
    }

    fn attr(&self, ino: Ino, _inode: &Inode) -> Attr {
        let mut attr = self.shown(ino).map(Shown::attr).unwrap_or_default();
        if self.is_list(ino) {
            let named = self.request.map.snapshots_of(self.request.subtree).filter(|it| !it.name.is_empty());
            attr.nlink = 2 + named.count() as u32;
        }
        attr
    }

    fn placement(&self, who: Credentials<'_>, ino: Ino, inode: &Inode) -> Option<Placement> {
        // No open follows, so only a caller that may read the file learns where its objects are.
        if !who.may(inode, READ) {
            return None;
        }
        let spared_until = self.context.map.spared_until(sparse_objects(ino, inode));
        Some(Placement { spared_until, ..self.context.placement_with_token(ino, inode)? })
    }

    fn path_in_snapshot(&self, ino: Ino) -> Option<Target> {
        let names = Vec::from_iter(self.way[..=self.position(ino)?].iter().map(|(name, _)| &name[..]));
        Some(Target { base: self.request.root.0, path: names.join(&b'/').into() })
    }

    fn body(&mut self, ino: Ino, inode: &Inode) -> OpResult<Bytes> {
        if inode.size == 0 {
            return Ok(Bytes::new());
        }
        let value = self.context.excerpt.value(Key::body_of(ino, inode))?;
        let data = value.as_ref().map(decode_record::<BodyRecord>).transpose()?.unwrap_or_default().data;
        // I10: a missing body is no empty file.
        if data.len() as u64 == inode.size { Ok(data) } else { Err(lost("the content of this file")) }
    }

    fn page_limits(&self) -> (u32, usize) {
        (MAX_PAGE_ENTRIES as u32, MAX_PAGE_BODY_BYTES)
    }

    fn page(&mut self, dir: Ino, _inode: &Inode, after: &Bytes, limit: usize) -> OpResult<Page> {
        let (found, end) = if self.is_list(dir) {
            self.list_snapshots(after, limit)?
        } else {
            self.list_directory(&self.shown(dir)?.clone(), after, limit)?
        };
        let entries = found.iter().map(|(name, shown)| (name.clone(), shown.dentry())).collect();
        self.listed = found.into_iter().map(|(_, shown)| (shown.id, shown)).collect();
        Ok(Page { entries, end, unknown_after: None })
    }

    fn listed_name(&mut self, dir: Ino, _inode: &Inode, name: &Bytes) -> OpResult<Option<Dentry>> {
        let shown = if self.is_list(dir) {
            let map = Arc::clone(&self.request.map);
            let snapshot = map.snapshots_of(self.request.subtree).find(|it| it.name == *name);
            snapshot.map(|snapshot| self.top(snapshot)).transpose()?
        } else {
            self.entry(&self.shown(dir)?.clone(), name)?
        };
        let dentry = shown.as_ref().map(Shown::dentry);
        self.listed.extend(shown.map(|shown| (shown.id, shown)));
        Ok(dentry)
    }

    fn listed_inode(&mut self, _dir: Ino, _name: &Bytes, dentry: Dentry) -> OpResult<Option<Arc<Inode>>> {
        let shown = self.shown(dentry.ino)?.clone();
        Ok(self.has_right_to(&shown)?.then_some(shown.inode))
    }
}
