//! The differences between two states of a tree, by a walk through both.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pando_proto::Errno;

use crate::{Client, Dir, DirEntry, Error, FileKind, Metadata, ReadDir, ReadDirOptions, Result};

/// Directories that are compared at the same time.
const PARALLEL_DIRS: usize = 16;

/// The way in which a path differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// Only the first tree has the path. A rename is a removal and an addition.
    Removed,
    /// Only the second tree has the path.
    Added,
    /// The content or the attributes differ. New and removed entries do not count as a change of their directory.
    Changed,
}

/// A path that differs between two trees.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The path from the top of the trees.
    pub path: PathBuf,
    /// The way in which it differs.
    pub kind: DifferenceKind,
    /// The kind of the inode.
    pub file_kind: FileKind,
}

/// The directories at one path of the two trees.
struct Pair {
    path: PathBuf,
    dirs: [Option<Dir>; 2],
}

/// Returns true if two inodes of one kind differ. Each change of a file sets its ctime, and a clone keeps all times.
fn differs(one: &Metadata, other: &Metadata) -> bool {
    let owners = |found: &Metadata| (found.mode(), found.uid(), found.gid());
    let content = |found: &Metadata| (found.len(), found.modified(), found.changed(), found.created());
    owners(one) != owners(other) || !one.is_dir() && content(one) != content(other)
}

async fn next_of(listing: &mut Option<ReadDir>) -> Result<Option<DirEntry>> {
    let Some(listing) = listing else { return Ok(None) };
    listing.next_entry().await
}

impl Pair {
    /// Merges both listings. Returns the differences, and the directories below.
    async fn compare(self) -> Result<(Vec<Difference>, Vec<Self>)> {
        let list = async |dir: &Option<Dir>| match dir {
            Some(dir) => dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await.map(Some),
            None => Ok(None),
        };
        let mut listings: [_; 2] = tokio::try_join!(list(&self.dirs[0]), list(&self.dirs[1]))?.into();
        let mut heads = [next_of(&mut listings[0]).await?, next_of(&mut listings[1]).await?];
        let mut found = (Vec::new(), Vec::new());
        loop {
            let order = match &heads {
                [None, None] => return Ok(found),
                [Some(old), Some(new)] if old.name() == new.name() && old.kind() != new.kind() => Ordering::Less,
                [Some(old), Some(new)] => old.name().cmp(new.name()),
                [Some(_), None] => Ordering::Less,
                [None, Some(_)] => Ordering::Greater,
            };
            let mut entries = [None, None];
            for (side, is_next) in [order.is_le(), order.is_ge()].into_iter().enumerate() {
                if is_next {
                    entries[side] = std::mem::replace(&mut heads[side], next_of(&mut listings[side]).await?);
                }
            }
            self.compare_entries(&entries, &mut found)?;
        }
    }

    fn compare_entries(&self, entries: &[Option<DirEntry>; 2], found: &mut (Vec<Difference>, Vec<Self>)) -> Result<()> {
        let (entry, kind) = match entries {
            [None, None] => return Ok(()),
            [Some(old), None] => (old, Some(DifferenceKind::Removed)),
            [None, Some(new)] => (new, Some(DifferenceKind::Added)),
            [Some(old), Some(new)] => {
                let denied = || Error::posix(Errno::EACCES).at(self.path.as_os_str().as_encoded_bytes());
                let (before, after) = old.metadata().zip(new.metadata()).ok_or_else(denied)?;
                (new, differs(before, after).then_some(DifferenceKind::Changed))
            }
        };
        let path = self.path.join(entry.file_name());
        found.0.extend(kind.map(|kind| Difference { path: path.clone(), kind, file_kind: entry.kind() }));
        if entry.kind() == FileKind::Directory {
            let child = |side: usize| {
                entries[side].as_ref().zip(self.dirs[side].as_ref()).map(|(it, dir)| dir.child(it.name(), it.ino()))
            };
            found.1.push(Self { path, dirs: [child(0), child(1)] });
        }
        Ok(())
    }
}

impl Client {
    /// Returns the differences between two states of a tree, sorted by path: snapshots, the living tree, or a clone.
    /// The call lists both trees, and compares attributes. It reads no contents.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES; ESTALE if a snapshot ends meanwhile.
    pub async fn diff(&self, old: impl AsRef<Path>, new: impl AsRef<Path>) -> Result<Vec<Difference>> {
        let dirs = [Some(self.open_dir(old).await?), Some(self.open_dir(new).await?)];
        let mut ready = vec![Pair { path: PathBuf::new(), dirs }];
        let mut running = FuturesUnordered::new();
        let mut differences = Vec::new();
        loop {
            while running.len() < PARALLEL_DIRS
                && let Some(pair) = ready.pop()
            {
                running.push(pair.compare());
            }
            let Some(compared) = running.next().await else { break };
            let (found, below) = compared?;
            differences.extend(found);
            ready.extend(below);
        }
        differences.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
        Ok(differences)
    }
}
