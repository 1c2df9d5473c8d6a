//! Calls that create or remove several levels of directories.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use futures_util::StreamExt as _;
use pando_proto::Errno;
use pando_rpc::ParallelWalk;

use super::names::DIR_MODE;
use crate::{Client, Dir, Error, FileKind, ReadDirOptions, Reason, Result, path};

/// Largest number of directories that are emptied at the same time.
const MAX_PARALLEL_DIRS: usize = 32;
/// Largest number of removals that are under way in one directory.
const MAX_PARALLEL_REMOVALS: usize = 128;
/// Largest number of attempts to empty a directory in which others create entries.
const MAX_ATTEMPTS: usize = 16;

impl Client {
    /// Creates a directory, and all missing directories above it.
    ///
    /// Errors: ENOTDIR if something else is in the way, EACCES, ENOSPC.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> Result<()> {
        self.create_dir_all_with_mode(path, DIR_MODE).await
    }

    /// Creates directories like [`create_dir_all`](Self::create_dir_all), with these permission bits.
    ///
    /// Errors: as [`create_dir_all`](Self::create_dir_all).
    pub async fn create_dir_all_with_mode(&self, path: impl AsRef<Path>, mode: u32) -> Result<()> {
        let path = path.as_ref();
        path::check(path)?;
        let mut missing: Vec<&Path> = Vec::new();
        let mut next = Some(path);
        // The loop walks up to the first directory that exists or can be created. Then the missing ones are created
        // downwards.
        while let Some(dir) = next.filter(|dir| dir.parent().is_some() && !dir.as_os_str().is_empty()) {
            match self.make_or_find(dir, mode).await {
                Ok(()) => break,
                Err(error) if error.errno() == Errno::ENOENT => missing.push(dir),
                Err(error) => return Err(error),
            }
            next = dir.parent();
        }
        for dir in missing.into_iter().rev() {
            self.make_or_find(dir, mode).await?;
        }
        Ok(())
    }

    async fn make_or_find(&self, dir: &Path, mode: u32) -> Result<()> {
        let error = match self.create_dir_with_mode(dir, mode).await {
            // R74: a client may have a right to a directory, and none to create it.
            Err(error) if matches!(error.errno(), Errno::EACCES | Errno::EROFS) => {
                return if self.metadata(dir).await.is_ok_and(|found| found.is_dir()) { Ok(()) } else { Err(error) };
            }
            Err(error) if error.errno() == Errno::EEXIST => error,
            other => return other.map(drop),
        };
        let found = self.metadata(dir).await?;
        if found.is_dir() { Ok(()) } else { Err(error) }
    }

    /// Removes a directory with its content. Symlinks are removed, not followed. Entries that somebody else removes
    /// meanwhile are no error. Many removals are under way at the same time; a directory is removed after its content.
    ///
    /// Each directory is found by the inode number of its parent and its name, never by a path. So nobody can redirect
    /// the removal to another place by a symlink. A directory that is moved out of the tree before the removal reaches
    /// it is not touched. A directory that is moved while it is being emptied is emptied completely.
    ///
    /// Errors: ENOENT; ENOTDIR, also for a symlink; EACCES; ENOTEMPTY if others create entries all the time. A part of
    /// the content is then removed. Nothing is removed if the path is the root (EBUSY), or ends in `.` (EINVAL) or `..`
    /// (ENOTEMPTY). No file is removed if a directory of the tree has a quota, a trash, snapshots or a right (EBUSY).
    /// The unlocked snapshots `run-N` of jobs do not count, and are removed.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> Result<()> {
        self.remove_dir_all_with(path, || {}).await
    }

    /// Removes a directory like [`remove_dir_all`](Self::remove_dir_all), and calls `on_removed` after each entry that
    /// was removed.
    ///
    /// Errors: as [`remove_dir_all`](Self::remove_dir_all).
    pub async fn remove_dir_all_with(&self, path: impl AsRef<Path>, on_removed: impl Fn() + Send + Sync) -> Result<()> {
        let path = path::check(path.as_ref())?;
        let (parent, name) = path.split()?;
        let parent = Dir::find(self, &parent, true).await.map_err(|error| error.only_at(path.original()))?;
        let name = OsString::from_vec(name.to_vec());
        if self.check_removable(&parent, &name).await? {
            on_removed();
            return Ok(());
        }
        let root = PendingRemoval { parent, name, attempt: 0, above: None };
        let mut waiting = WaitingRemovals::default();
        let mut walk = ParallelWalk::new(MAX_PARALLEL_DIRS, vec![root], |removal| removal.run(&on_removed));
        while let Some(outcome) = walk.next().await {
            match outcome? {
                (removal, None) => walk.add(removal.above.and_then(|above| waiting.finish_subdir(above))),
                (removal, Some(_)) if removal.attempt >= MAX_ATTEMPTS => {
                    let path = removal.parent.entry(&removal.name)?;
                    return Err(Error::posix(Errno::ENOTEMPTY).at(path.original()));
                }
                (removal, Some(subdirs)) => {
                    let removal = PendingRemoval { attempt: removal.attempt + 1, ..removal };
                    if subdirs.is_empty() {
                        walk.add([removal]);
                    } else {
                        walk.add(waiting.add(removal, subdirs));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Directories that are removed after their subdirectories.
#[derive(Default)]
struct WaitingRemovals {
    /// The directories, with the number of subdirectories that remain.
    removals: BTreeMap<u64, (PendingRemoval, usize)>,
    next_id: u64,
}

impl WaitingRemovals {
    /// Adds a directory, and returns the removals of its subdirectories.
    fn add(&mut self, removal: PendingRemoval, subdirs: Vec<(Dir, OsString)>) -> impl Iterator<Item = PendingRemoval> {
        let id = self.next_id;
        self.next_id += 1;
        self.removals.insert(id, (removal, subdirs.len()));
        subdirs.into_iter().map(move |(parent, name)| PendingRemoval { parent, name, attempt: 0, above: Some(id) })
    }

    /// Records that a subdirectory was removed. Returns the directory if this was the last one.
    fn finish_subdir(&mut self, id: u64) -> Option<PendingRemoval> {
        let (_, remaining) = self.removals.get_mut(&id)?;
        *remaining -= 1;
        if *remaining > 0 {
            return None;
        }
        self.removals.remove(&id).map(|(removal, _)| removal)
    }
}

/// A directory to remove.
struct PendingRemoval {
    parent: Dir,
    name: OsString,
    attempt: usize,
    /// The directory above in [`WaitingRemovals`]. `None` for the directory that the caller named.
    above: Option<u64>,
}

impl PendingRemoval {
    /// Empties and removes the directory. Returns `None` if the directory is gone. Otherwise returns its
    /// subdirectories, which have to be removed first.
    async fn run(self, on_removed: &(impl Fn() + Sync)) -> Result<(Self, Option<Vec<(Dir, OsString)>>)> {
        let is_root = self.above.is_none();
        // An earlier attempt has emptied the directory.
        if self.attempt > 0 && self.remove(on_removed).await? {
            return Ok((self, None));
        }
        let is_first_look = is_root && self.attempt == 0;
        let subdirs = match self.empty(on_removed).await {
            Err(error) if !is_first_look && is_gone(&error, is_root) => return Ok((self, None)),
            other => other?,
        };
        if subdirs.is_empty() && self.remove(on_removed).await? {
            return Ok((self, None));
        }
        Ok((self, Some(subdirs)))
    }

    /// Removes all entries that are not directories, and returns the directories.
    async fn empty(&self, on_removed: &(impl Fn() + Sync)) -> Result<Vec<(Dir, OsString)>> {
        let dir = &self.parent.open_dir(&self.name).await?.for_tree_removal();
        // R106: the removal of an entry would copy all entries of a clone. The first attempt removes it without them.
        if dir.was_unfilled_clone() && self.attempt == 0 {
            return Ok(Vec::new());
        }
        // That attempt fails for the root of a subtree.
        if dir.was_unfilled_clone() {
            dir.discard_unfilled().await?;
        }
        let listing = match dir.read_dir_with(ReadDirOptions::default()).await {
            // The cluster or a quota has become full while the directory copied its entries.
            Err(error) if matches!(error.errno(), Errno::ENOSPC | Errno::EDQUOT) && dir.discard_unfilled().await? => {
                dir.read_dir_with(ReadDirOptions::default()).await?
            }
            listing => listing?,
        };
        let removing = listing.map(|entry| async move {
            let entry = entry?;
            let name = entry.file_name();
            if entry.kind() == FileKind::Directory {
                return Ok(Some((dir.clone(), name)));
            }
            match dir.remove_file(&name).await {
                // A directory has replaced the entry. The next attempt finds it.
                Err(error) if is_gone(&error, false) || error.errno() == Errno::EISDIR => {}
                other => {
                    other?;
                    on_removed();
                }
            }
            Ok::<_, Error>(None)
        });
        let mut removing = std::pin::pin!(removing.buffer_unordered(MAX_PARALLEL_REMOVALS));
        let mut subdirs = Vec::new();
        while let Some(subdir) = removing.next().await {
            subdirs.extend(subdir?);
        }
        Ok(subdirs)
    }

    /// Removes the directory. Returns false if it is not empty.
    async fn remove(&self, on_removed: &(impl Fn() + Sync)) -> Result<bool> {
        match self.parent.client().rmdir(&self.parent.entry(&self.name)?, true).await {
            Ok(()) => {
                on_removed();
                Ok(true)
            }
            Err(error) if error.errno() == Errno::ENOTEMPTY => Ok(false),
            Err(error) if is_gone(&error, self.above.is_none()) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether an error means that the directory does not exist any more. If another kind of entry has replaced it,
/// the next attempt of the parent directory finds the entry. But ENOTDIR is an error for the path that the caller named
/// (`is_root`).
fn is_gone(error: &Error, is_root: bool) -> bool {
    match error.errno() {
        Errno::ENOENT => true,
        // The parent directory was removed. ESTALE with another reason means that the session has ended.
        Errno::ESTALE => error.reason() == Reason::Posix,
        Errno::ENOTDIR => !is_root,
        _ => false,
    }
}
