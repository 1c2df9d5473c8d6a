//! The search for a path in the snapshots of the directories above it.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_proto::Errno;
use pando_proto::snapshots::DIRECTORY;

use super::{PARALLEL_LISTS, Snapshot};
use crate::path::check;
use crate::{Client, Error, Metadata, Result};

/// Symlinks that one path may lead through, as in Linux.
const MAX_SYMLINKS: usize = 40;

/// A file or directory in a snapshot of a directory above it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotVersion {
    /// The directory that has the snapshot.
    pub dir: PathBuf,
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The path in the snapshot, for all calls that read.
    pub path: PathBuf,
    /// The attributes in the snapshot.
    pub metadata: Metadata,
}

/// The result of [`Client::snapshot_versions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotVersions {
    /// The versions, oldest first.
    pub versions: Vec<SnapshotVersion>,
    /// The directories above the path that have snapshots or a schedule.
    pub searched: Vec<PathBuf>,
    /// The directories above the path whose snapshots, if they have any, the caller may not search.
    pub forbidden: Vec<PathBuf>,
}

fn parts_of(path: &Path) -> impl DoubleEndedIterator<Item = OsString> {
    path.components().filter(|part| *part != Component::CurDir).map(|part| part.as_os_str().to_owned())
}

impl Client {
    /// Finds a path in the snapshots of all directories above it. The path need not exist any more. Snapshots from before a
    /// rename have only the old path.
    ///
    /// Errors: ELOOP; the cluster cannot be reached.
    pub async fn snapshot_versions(&self, path: impl AsRef<Path>) -> Result<SnapshotVersions> {
        check(path.as_ref())?;
        let path = self.without_symlinks(path.as_ref()).await?;
        let mut found = SnapshotVersions::default();
        for dir in path.ancestors().skip(1) {
            match self.search_snapshots(dir, path.strip_prefix(dir).unwrap_or(&path), &mut found).await {
                Err(error) if error.errno() == Errno::EACCES => found.forbidden.push(dir.to_owned()),
                Err(error) if matches!(error.errno(), Errno::ENOENT | Errno::ENOTDIR | Errno::EROFS) => {}
                searched => searched?,
            }
        }
        found.versions.sort_by_key(|version| version.snapshot.number);
        Ok(found)
    }

    /// Adds the versions of the path `below` in the snapshots of one directory.
    async fn search_snapshots(&self, dir: &Path, below: &Path, found: &mut SnapshotVersions) -> Result<()> {
        let list = self.snapshots(dir).await?;
        if list.snapshots.is_empty() && list.schedule.is_none() {
            return Ok(());
        }
        found.searched.push(dir.to_owned());
        let are_names_hidden = self.symlink_metadata(dir.join(DIRECTORY)).await.is_ok_and(|it| !it.is_in_snapshot());
        let look = async |snapshot: Snapshot| {
            let by_number = snapshot.path_in(dir).join(below);
            match self.symlink_metadata(&by_number).await {
                Ok(metadata) => {
                    let by_name = dir.join(DIRECTORY).join(&snapshot.name).join(below);
                    let path = if are_names_hidden { by_number } else { by_name };
                    Ok(Ok(SnapshotVersion { dir: dir.to_owned(), snapshot, path, metadata }))
                }
                Err(error) => match error.errno() {
                    Errno::ESTALE if self.is_ended() => Err(error),
                    // A snapshot may end during the search, and a symlink in it may lead outside.
                    errno @ (Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE | Errno::EXDEV | Errno::EACCES) => {
                        Ok(Err(errno))
                    }
                    _ => Err(error),
                },
            }
        };
        let looks: Vec<_> = list.snapshots.into_iter().map(look).collect();
        let outcomes: Vec<_> = stream::iter(looks).buffered(PARALLEL_LISTS).try_collect().await?;
        if outcomes.contains(&Err(Errno::EACCES)) {
            found.forbidden.push(dir.to_owned());
        }
        found.versions.extend(outcomes.into_iter().flatten());
        Ok(())
    }

    /// Replaces the symlinks in a path by their targets, as far as the path exists. A last symlink to a file stays.
    async fn without_symlinks(&self, path: &Path) -> Result<PathBuf> {
        let mut rest: VecDeque<OsString> = parts_of(path).collect();
        let mut resolved = PathBuf::from("/");
        let mut symlinks = 0;
        while let Some(part) = rest.pop_front() {
            if part == ".." {
                resolved.pop();
                continue;
            }
            resolved.push(part);
            let Ok(target) = self.read_link(&resolved).await else { continue };
            if rest.is_empty() && !self.metadata(&resolved).await.is_ok_and(|found| found.is_dir()) {
                break;
            }
            symlinks += 1;
            if symlinks > MAX_SYMLINKS || !self.follows_symlinks() {
                return Err(Error::posix(Errno::ELOOP).at(path.as_os_str().as_bytes()));
            }
            resolved.pop();
            parts_of(&target).rev().for_each(|part| rest.push_front(part));
        }
        Ok(resolved)
    }
}
