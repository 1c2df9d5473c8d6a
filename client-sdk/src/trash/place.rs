//! [`Place`]: a living or removed directory from which names were removed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::restore::MAX_LEVELS;
pub(super) use pando_mds_core::restore::{Entries, Entry};
use pando_proto::mds::{self, ReadTrashRequest, ReadTrashResponse, ReaddirRequest};
use pando_proto::{Errno, holds_uploads};

use crate::client::{call, request};
use crate::error::NoneIf;
use crate::path::Checked;
use crate::{Client, Dir, Error, ReadDirOptions, Result, path};

/// Directories that are read at the same time.
pub(super) const PARALLEL_PLACES: usize = 16;
/// Removed directories that a request names at first.
const SHORT_WAY_LEVELS: usize = 32;

fn entry_of(entry: mds::TrashEntry) -> Result<Entry> {
    let mds::TrashEntry { expires, dir_mtime, is_linked, is_forbidden, .. } = entry;
    let (Some(mut key), Some(attr)) = (entry.key, entry.attr) else {
        return Err(Error::protocol("an entry of the trash without a name or attributes"));
    };
    path::check_name(&key.name)?;
    // The copies do not keep the buffer of the answer alive.
    key.name = Bytes::copy_from_slice(&key.name);
    let mut remover = entry.remover.unwrap_or_default();
    remover.program = Bytes::copy_from_slice(&remover.program);
    Ok(Entry { key, attr, expires, dir_mtime, is_linked, is_forbidden, remover, ..Entry::default() })
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The living directory at which reads begin.
    pub dir: Dir,
    /// The removed directories between that one and this one, the last of which is this one.
    pub below: Vec<Arc<Entry>>,
    pub path: PathBuf,
    /// The last rename of a directory above the subtree of the living one. Earlier entries are only for their owners and root.
    pub moved_at: i64,
}

/// Returns the path time of a directory (R163), or 0 if it does not matter or the caller may not list the directory.
async fn path_time(client: &Client, dir: &Path) -> Result<i64> {
    let Some(dir) = &path::check(dir).ok().filter(|_dir| crate::internal::uid_of(client) != 0) else { return Ok(0) };
    let request = request!(client, dir, ReaddirRequest { limit: 1, ..ReaddirRequest::default() });
    Ok(if_in_reach(call!(client, dir, Readdir, request))?.map_or(0, |page| page.path_time))
}

/// Returns `None` if an error only says that a directory is not there for the caller.
pub(super) fn if_in_reach<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if error.errno() == Errno::ESTALE && error.reason() != pando_proto::Reason::StaleSession => Ok(None),
        outcome => outcome.none_if(&[Errno::ENOENT, Errno::ENOTDIR, Errno::EACCES]),
    }
}

/// Returns true if a read has failed because a directory of a clone has no room for its entries (R106). Nothing uses
/// such a directory before it has them, so nothing was removed in it or below it.
fn is_refused_fill(error: &Error) -> bool {
    matches!(error.errno(), Errno::ENOSPC | Errno::EDQUOT) && error.reason() != pando_proto::Reason::NoSpace
}

/// Returns the names of a path, which begins at the root.
pub(super) fn names_of(path: &Path) -> Result<Vec<&OsStr>> {
    path::check(path)?;
    if path.components().any(|part| part == Component::ParentDir) {
        let text = "a path in the trash cannot contain `..`: write it out";
        return Err(Error::with_message(Errno::EINVAL, text).at(path.as_os_str().as_bytes()));
    }
    let name_of = |part| if let Component::Normal(name) = part { Some(name) } else { None };
    Ok(path.components().filter_map(name_of).collect())
}

fn path_from(names: &[&OsStr]) -> PathBuf {
    std::iter::once(OsStr::new("/")).chain(names.iter().copied()).collect()
}

impl Place {
    /// Returns the living directory at a path, if the caller can reach one.
    pub async fn living(client: &Client, names: &[&OsStr]) -> Result<Option<Self>> {
        if_in_reach(Self::open(client, path_from(names)).await)
    }

    pub async fn open(client: &Client, path: PathBuf) -> Result<Self> {
        let (dir, moved_at) = tokio::try_join!(client.open_dir(&path), path_time(client, &path))?;
        Ok(Self { dir, below: Vec::new(), path, moved_at })
    }

    pub fn path_of(&self, name: &[u8]) -> PathBuf {
        self.path.join(OsStr::from_bytes(name))
    }

    /// Returns true if the removed directories in this one are too deep to be read.
    pub fn is_last_level(&self) -> bool {
        self.below.len() >= MAX_LEVELS
    }

    /// Returns the place of a removed directory in this one.
    pub fn enter(&self, entry: &Entry) -> Self {
        let below = self.below.iter().cloned().chain([Arc::new(entry.clone())]).collect();
        Self { dir: self.dir.clone(), below, path: self.path_of(&entry.key.name), ..*self }
    }

    /// Returns the directory above this removed one.
    pub fn leave(&self) -> Option<Self> {
        let (_, below) = self.below.split_last()?;
        Some(Self { dir: self.dir.clone(), below: below.to_vec(), path: self.path.parent()?.to_owned(), ..*self })
    }

    pub async fn read(&self, request: ReadTrashRequest) -> Result<ReadTrashResponse> {
        // R99: the rank remembers the directories that the caller has just passed, so the end of a long way is enough.
        if self.below.len() > SHORT_WAY_LEVELS {
            match self.read_through(&self.below[self.below.len() - SHORT_WAY_LEVELS..], request.clone()).await {
                Err(error) if error.errno() == Errno::ENOENT => {}
                answer => return answer,
            }
        }
        self.read_through(&self.below, request).await
    }

    async fn read_through(&self, way: &[Arc<Entry>], request: ReadTrashRequest) -> Result<ReadTrashResponse> {
        let client = self.dir.client();
        let below = way.iter().map(|entry| entry.key.clone()).collect();
        let dir: &Checked = self.dir.checked();
        let request = ReadTrashRequest {
            caller: client.caller(),
            target: Some(dir.target()),
            below,
            moved_at: self.moved_at,
            ..request
        };
        call!(client, dir, ReadTrash, request).map_err(|error| error.only_at(self.path.as_os_str().as_bytes()))
    }

    /// Returns all entries, or only those with a name. Ended uploads are found only by their name, because
    /// gateways empty each part before its removal (R150).
    pub async fn entries(&self, name: Option<&OsStr>) -> Result<Entries> {
        let name = Bytes::copy_from_slice(name.map_or(&[], OsStr::as_bytes));
        let mut entries = Entries::default();
        let mut after = None;
        loop {
            let page = self.read(ReadTrashRequest { name: name.clone(), after, ..ReadTrashRequest::default() }).await?;
            entries.complete_since = page.complete_since;
            for entry in page.entries {
                let entry = entry_of(entry)?;
                let is_hidden = name.is_empty() && entry.is_dir() && holds_uploads(&entry.key.name);
                if !is_hidden {
                    entries.list.push(entry);
                }
            }
            after = page.next_after;
            if after.is_none() {
                return Ok(entries);
            }
        }
    }

    /// Does the same as [`entries`](Self::entries), but a directory that is out of reach has none.
    pub async fn reachable_entries(&self, name: Option<&OsStr>) -> Result<Entries> {
        Ok(if_in_reach(self.entries(name).await)?.unwrap_or_default())
    }

    /// Returns the living directories in this living one.
    async fn living_children(&self) -> Result<Vec<Self>> {
        let client = self.dir.client();
        let map = client.map();
        let mut children = Vec::new();
        let listing = async {
            let mut names = self.dir.read_dir_with(ReadDirOptions::default()).await?;
            while let Some(entry) = names.next_entry().await? {
                if entry.kind() == crate::FileKind::Directory && !holds_uploads(entry.name()) {
                    let dir = self.dir.child(entry.name(), entry.ino());
                    let path = self.path_of(entry.name());
                    let is_subtree = map.subtrees.values().any(|subtree| subtree.root.0 == entry.ino());
                    let moved_at = if is_subtree { path_time(client, &path).await? } else { 0 };
                    children.push(Self { dir, below: Vec::new(), path, moved_at: moved_at.max(self.moved_at) });
                }
            }
            Ok(())
        };
        if_in_reach(listing.await)?;
        Ok(children)
    }

    /// Returns this living directory and all below it that have entries, each after those above it.
    pub async fn walk(self) -> Result<Vec<(Self, Entries)>> {
        // With an async closure, the incremental builds of Rust 1.100.1 crash.
        let visit = |place: Self| async move {
            let (entries, children) = match tokio::try_join!(place.reachable_entries(None), place.living_children()) {
                Err(error) if is_refused_fill(&error) => Default::default(),
                answer => answer?,
            };
            Ok::<_, Error>((place, entries, children))
        };
        let mut found = Vec::new();
        let mut level = vec![self];
        while !level.is_empty() {
            let mut visits = stream::iter(std::mem::take(&mut level)).map(visit).buffered(PARALLEL_PLACES);
            while let Some((place, entries, children)) = visits.try_next().await? {
                level.extend(children);
                found.extend((!entries.list.is_empty()).then_some((place, entries)));
            }
        }
        Ok(found)
    }
}

/// Returns each removal of the last name of a path. The directories above it may be living or removed, or both.
pub(super) async fn find_removals(client: &Client, names: &[&OsStr]) -> Result<Vec<(Place, Entry)>> {
    let mut removals: Vec<(Place, Entry)> = Vec::new();
    for (depth, name) in names.iter().enumerate() {
        let removed = removals.iter().filter(|(_, entry)| entry.is_dir()).map(|(place, entry)| place.enter(entry));
        let places: Vec<Place> = removed.chain(Place::living(client, &names[..depth]).await?).collect();
        let look = async |place: Place| {
            let entries = place.reachable_entries(Some(name)).await?.list;
            Ok::<_, Error>(entries.into_iter().map(|entry| (place.clone(), entry)).collect::<Vec<_>>())
        };
        removals = stream::iter(places).map(look).buffered(PARALLEL_PLACES).try_concat().await?;
    }
    removals.sort_by_key(|(_, entry)| (entry.key.removed_at, entry.key.ino));
    Ok(removals)
}

/// Returns the error for a path at and below which no trash keeps anything.
pub(super) fn nothing_kept(client: &Client, path: &Path) -> Error {
    let text = match client.trashes().is_empty() {
        true => "is in no trash: no directory has one; `pando trash on DIR` keeps later deletions",
        false => "is in no trash: it may have expired; `pando trash ls DIR` shows what is kept",
    };
    let text = format!("{text}; `pando snapshot ls PATH` finds the path in snapshots");
    Error::with_message(Errno::ENOENT, text).at(path.as_os_str().as_bytes())
}
