//! Paths in a snapshot, with the rights and permissions of a caller (R107).
//!
//! Each path is resolved from the top of its snapshot. A client never names an inode, because any inode of the cluster
//! can be read as of a snapshot.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::snapshots::{Shown, sharing};
use pando_mon_client::MapWatch;
use pando_proto::mds::{
    BorrowRequest, Caller, CloneTreeRequest, FileKind, HoldingsRecord, InodeRecord, ListSnapshotsResponse,
    SnapshotInfo, Target, VersionRecord,
};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::{DIRECTORY, number_in, top_of};
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, MAX_NAME_BYTES, MAX_PATH_BYTES, Reason, SubtreeId};

use super::changer::info_of;
use super::links::Links;
use super::records::AtSnapshot;
use super::removed;
use crate::backends::Backends;
use crate::permit::Permit;

pub(super) const READ: u32 = 4;
pub(super) const SEARCH: u32 = 1;
/// Largest number of symlinks in one path, as in Linux.
const MAX_SYMLINKS: usize = 40;
/// The inodes in the cache of a rank, and the memory of each one at most (I8).
const CACHED_INODES: NonZeroUsize = NonZeroUsize::new(4096).unwrap();
const MAX_CACHED_BYTES: usize = 1024;

/// The inodes that were read last, by the number of their directory and their name. They never change.
#[derive(Debug)]
pub(crate) struct ShownCache(RefCell<LruCache<(u64, Bytes), Shown>>);

impl Default for ShownCache {
    fn default() -> Self {
        let mut cache = LruCache::unbounded();
        cache.resize(CACHED_INODES);
        Self(RefCell::new(cache))
    }
}

impl ShownCache {
    fn get(&self, dir: u64, name: &Bytes) -> Option<Shown> {
        self.0.borrow_mut().get(&(dir, name.clone())).cloned()
    }

    pub(super) fn put(&self, dir: u64, name: Bytes, shown: &Shown) {
        if shown.bytes() <= MAX_CACHED_BYTES {
            self.0.borrow_mut().put((dir, name), shown.clone());
        }
    }
}

/// Returns the names in a path.
pub(super) fn names_in(path: &Bytes) -> VecDeque<Bytes> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(|name| path.slice_ref(name)).collect()
}

/// Returns the error for a path that would go on in the living tree.
pub(super) fn leads_out() -> Error {
    Error::explained(
        Errno::EXDEV,
        "the path leads out of the snapshot, by `..` or a symlink: name its target instead".to_owned(),
    )
}

/// The reader for one request.
pub(crate) struct Reader {
    pub backends: Backends,
    pub maps: MapWatch,
    pub cache: Rc<ShownCache>,
    pub permit: Option<Rc<Permit>>,
    /// The token for objects (R54).
    pub token: Epoch,
}

impl Reader {
    pub(super) fn at(&self, number: u32) -> AtSnapshot<'_> {
        AtSnapshot { records: &*self.backends.records, number }
    }

    async fn get<M: prost::Message + Default>(&self, key: Key) -> Result<Option<M>, Error> {
        let value = self.backends.records.get(key.shard(), vec![key.encode()]).await?.pop().flatten();
        value.map(|value| decode_record(&Bytes::copy_from_slice(&value))).transpose()
    }

    /// Returns the top directory of a snapshot.
    pub(super) async fn top(&self, snapshot: &Snapshot) -> Result<Shown, Error> {
        if let Some(top) = self.cache.get(snapshot.number.into(), &Bytes::new()) {
            return Ok(top);
        }
        let root = Ino(snapshot.root);
        let top = Shown::new(
            snapshot.number,
            root,
            self.at(snapshot.number).inodes(&[root]).await?.pop().unwrap_or_default(),
        );
        self.cache.put(snapshot.number.into(), Bytes::new(), &top);
        Ok(top)
    }

    async fn child(&self, dir: &Shown, name: &Bytes) -> Result<Option<Shown>, Error> {
        // R115: a repair marks the inodes of snapshots too.
        let cached = self.cache.get(dir.id.0, name).filter(|_| !self.maps.current().has_unchecked_loss());
        let Some(origin) = dir.inode.origin.as_deref().filter(|_| cached.is_none()) else { return Ok(cached) };
        let Some((name, ino, inode)) = self.at(origin.snapshot).entry(Ino(origin.ino), name).await? else {
            return Ok(None);
        };
        Ok(dir.entry(&name, ino, inode).inspect(|child| self.cache.put(dir.id.0, name, child)))
    }

    /// Returns true unless the primary name of a file is in a directory to which the credential has no right (R122).
    pub(super) async fn has_right_to(&self, links: &mut Links<'_>, shown: &Shown) -> Result<bool, Error> {
        let Some((permit, name)) = self.permit.as_ref().zip(shown.further_name) else { return Ok(true) };
        links.allow(name, |place| permit.may_read_in(place.subtree)).await
    }

    /// Resolves names from the top of a snapshot. Also returns the target that leads there without symlinks.
    pub(super) async fn resolve(
        &self,
        snapshot: &Snapshot,
        caller: Option<&Caller>,
        mut names: VecDeque<Bytes>,
        follows: bool,
    ) -> Result<(Shown, Target), Error> {
        let mut here = self.top(snapshot).await?;
        let mut above: Vec<(Shown, Bytes)> = Vec::new();
        let mut symlinks = 0;
        while let Some(name) = names.pop_front() {
            if !here.is_dir() {
                return Err(Error::posix(Errno::ENOTDIR));
            }
            here.check(caller, SEARCH)?;
            let child = match &name[..] {
                b"." => continue,
                b".." => {
                    here = above.pop().ok_or_else(leads_out)?.0;
                    continue;
                }
                _ if name.len() > MAX_NAME_BYTES => return Err(Error::posix(Errno::ENAMETOOLONG)),
                _ => self.child(&here, &name).await?.ok_or_else(|| Error::posix(Errno::ENOENT))?,
            };
            if child.further_name.is_some()
                && !self.has_right_to(&mut Links::new(&*self.backends.records, &self.maps.current()), &child).await?
            {
                let text = "this credential has no right to the directory that has the first name of this file";
                return Err(Error::explained(Errno::EACCES, text.to_owned()));
            }
            if child.inode.kind() != FileKind::Symlink || names.is_empty() && !follows {
                above.push((std::mem::replace(&mut here, child), name));
                continue;
            }
            symlinks += 1;
            if symlinks > MAX_SYMLINKS {
                return Err(Error::posix(Errno::ELOOP));
            }
            if child.inode.link_target.starts_with(b"/") {
                return Err(leads_out());
            }
            names = names_in(&child.inode.link_target).into_iter().chain(names).collect();
        }
        let path = above.iter().map(|(_, name)| &name[..]).collect::<Vec<_>>().join(&b'/');
        Ok((here, top_of(Ino(snapshot.root), snapshot.number).join(&path)))
    }

    /// Replaces the result of a read by an error if the snapshot has ended meanwhile. The sweep may have deleted its
    /// records then, but only after this rank has got a map that says so (R108).
    pub(super) fn confirm<T>(&self, number: u32, result: Result<T, Error>) -> Result<T, Error> {
        if self.maps.current().open_snapshot(number).is_some() { result } else { Err(removed()) }
    }

    /// Returns the source of a clone in the subtree `own`, and the number of its snapshot.
    pub async fn source_of(
        &self,
        request: &CloneTreeRequest,
        own: SubtreeId,
    ) -> Result<(Arc<InodeRecord>, u32), Error> {
        let Target { base, path } = request.source.clone().unwrap_or_default();
        let mut names = names_in(&path);
        let is_valid =
            path.len() <= MAX_PATH_BYTES && !path.contains(&0) && names.pop_front().is_some_and(|it| it == DIRECTORY);
        let number = names.pop_front().and_then(|name| number_in(&name)).filter(|_| is_valid);
        let invalid = || Error::new(Reason::InvalidRequest, "the source of a clone is the `in_snapshot` of a Stat");
        let number = number.ok_or_else(invalid)?;
        // R14: another rank may have made the snapshot a moment ago.
        if self.maps.current().last_cut() < number {
            self.backends.mons.await_newest_map().await?;
        }
        let map = self.maps.current();
        let snapshot = map.open_snapshot(number).filter(|snapshot| snapshot.root == base).ok_or_else(removed)?;
        let top = SubtreeId(snapshot.subtree);
        if self.permit.as_ref().is_some_and(|permit| !permit.may_read_in(top)) {
            let text = "this credential has no right to the source: ask an administrator for one";
            return Err(Error::explained(Errno::EACCES, text.to_owned()));
        }
        if snapshot.name.is_empty() && map.with_ancestors(own).any(|above| above == top) {
            let text = "the clone would be inside its own source: choose a place outside, or clone a snapshot";
            return Err(Error::explained(Errno::EINVAL, text.to_owned()));
        }
        let caller = request.caller.as_ref();
        let resolving = async {
            // The way into `.snapshots` needs the present permission of its directory.
            let dir: InodeRecord = self.get(Key::Inode(Ino(base))).await?.ok_or_else(removed)?;
            Shown::list_of(Ino(base), &dir, 0).check(caller, SEARCH)?;
            self.resolve(snapshot, caller, names, false).await
        };
        self.confirm(number, resolving.await).map(|(source, _)| (source.inode, number))
    }

    /// Returns a content that was lent to a session, and the epoch of that time (R109).
    pub async fn lent_to(&self, client: ClientId, request: &BorrowRequest) -> Result<(Arc<InodeRecord>, Epoch), Error> {
        let refusal = || Error::posix(Errno::EOPNOTSUPP);
        let objects = request.objects.filter(|objects| Ino(objects.ino).is_valid()).ok_or_else(refusal)?;
        let ino = Ino(objects.ino);
        if !self.maps.current().used_shards().contains(&ino.shard()) {
            return Err(refusal());
        }
        let lent = self.get::<VersionRecord>(Key::Version(ino, VersionKind::Lent(objects.vintage))).await?;
        let VersionRecord { inode, lent_at, .. } = lent.filter(|lent| lent.lent_to == client.0).ok_or_else(refusal)?;
        Ok((Arc::new(sharing(0, ino, inode.ok_or_else(refusal)?)), Epoch(lent_at)))
    }

    /// Returns the named snapshots and the schedule of the root of a subtree.
    pub async fn list(self, subtree: SubtreeId) -> ListSnapshotsResponse {
        let map = self.maps.current();
        let mut snapshots: Vec<SnapshotInfo> =
            map.snapshots_of(subtree).filter(|it| !it.name.is_empty()).map(info_of).collect();
        if !snapshots.is_empty()
            && let Ok(holdings) = self.get::<HoldingsRecord>(Key::Holdings).await
        {
            let holdings = holdings.unwrap_or_default().by_snapshot;
            for snapshot in &mut snapshots {
                snapshot.holding = Some(holdings.get(&snapshot.number).copied().unwrap_or_default());
            }
        }
        ListSnapshotsResponse { snapshots, schedule: map.schedule_of(subtree), ..Default::default() }
    }
}
