//! Calls on trashes, which keep the deletions below a directory for a time (R99).
//!
//! | file | contents |
//! |---|---|
//! | `mod` | the settings of trashes |
//! | `place` | the entries of one directory, and the search for those of a path |
//! | `list` | listings |
//! | `survey` | the reads that the plan of a restore asks for; `pando_mds_core::restore` makes that plan |
//! | `plan` | the checks of a restore |
//! | `preview` | the plan as its caller sees it |
//! | `restore` | the copy of these entries |
//! | `content` | the copy of one file |
//! | `living` | the source of a file that still has another name |

mod content;
mod list;
mod living;
mod place;
mod plan;
mod preview;
mod restore;
mod survey;

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::Feature;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{RemovalManner, Remover};
use pando_proto::mon::SetTrashRequest;
use pando_proto::{Errno, SubtreeId};

pub use self::list::TrashEntry;
pub use self::preview::{PlannedEntry, RestoreChoice, RestorePlan};
pub use self::restore::{RestoreOptions, Restored};
use crate::path::{Base, Checked};
use crate::{Client, Error, Result};

/// The permission to search, as for access(2).
const SEARCH: u32 = 1;
/// The name of this program.
static PROGRAM: LazyLock<Bytes> = LazyLock::new(|| {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    Bytes::copy_from_slice(path.file_name().unwrap_or_default().as_bytes())
});

/// A directory with a trash.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trash {
    /// The subtree whose root the directory is.
    pub subtree: SubtreeId,
    /// The path of the directory, for people. After a rename above it, the path may contain `...`.
    pub path: PathBuf,
    /// The time for which deletions are kept.
    pub keep: Duration,
    /// The oldest entries expire early when space is low.
    pub expires_early: bool,
}

/// The reason for which a client removes names. A restore tells one deletion from another by it (R116).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalPurpose {
    /// The user of this program has named them.
    Named,
    /// The program empties a directory in order to remove it.
    Tree,
    /// The program is a server, and does not know the process that has asked for the removal.
    ForOthers,
    /// The program removes its own temporary files.
    Cleanup,
}

/// Does as [`Client::set_trash`]. With `expires_early`, the oldest entries end when space is low.
pub async fn set(client: &Client, dir: &Path, keep: Option<Duration>, expires_early: bool) -> Result<()> {
    if keep.is_some_and(|keep| !(Duration::from_secs(1)..=pando_cluster_map::MAX_TRASH_TIME).contains(&keep)) {
        return Err(Error::with_message(Errno::EINVAL, "a trash keeps deletions for 1 s to 10 years"));
    }
    let mons = client.mons_for_root()?;
    if expires_early {
        client.require(Feature::LastingTrashes)?;
    }
    let Some(subtree) = client.subtree_of_root(mons, dir, keep.is_some()).await? else { return Ok(()) };
    let keep_seconds = Some(keep.map_or(0, |keep| keep.as_secs()));
    let request = SetTrashRequest { subtree: subtree.0, keep_seconds, empties: false, expires_early };
    client.await_map(mons.admin().set_trash(request).await?).await
}

impl Client {
    /// Describes this program for a removal, if the cluster has ever had a trash. The session stands for the process (R116).
    pub(crate) fn remover(&self) -> Option<Remover> {
        self.map().trash.as_ref()?;
        let (process, manner) = match self.removal_purpose {
            RemovalPurpose::Named => (1, RemovalManner::Named),
            RemovalPurpose::Tree => (1, RemovalManner::Recursive),
            RemovalPurpose::ForOthers => (0, RemovalManner::Named),
            RemovalPurpose::Cleanup => (1, RemovalManner::AfterWork),
        };
        Some(Remover { process, program: PROGRAM.clone(), manner: manner.into(), ..Remover::default() })
    }

    /// Returns all directories with a trash, sorted by path. This needs no request.
    pub fn trashes(&self) -> Vec<Trash> {
        let map = self.map();
        let describe = |(subtree, seconds): (SubtreeId, u64)| Trash {
            subtree,
            path: OsString::from_vec(map.path_of(subtree)).into(),
            keep: Duration::from_secs(seconds),
            expires_early: map.subtrees[&subtree].trash_expires_early,
        };
        let seconds = map.subtrees.iter().map(|(id, subtree)| (*id, subtree.trash_seconds));
        let mut trashes: Vec<Trash> = seconds.filter(|(_, seconds)| *seconds > 0).map(describe).collect();
        trashes.sort_by(|one, other| one.path.cmp(&other.path));
        trashes
    }

    /// Returns the trashes that concern the caller, sorted by path: those of the directories that it may reach, and those
    /// above such directories.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn own_trashes(&self) -> Result<Vec<Trash>> {
        let map = self.map();
        let mut own = Vec::new();
        for trash in self.trashes() {
            let below = map.with_descendants([trash.subtree]).into_iter().filter(|id| *id != trash.subtree);
            for subtree in std::iter::once(trash.subtree).chain(below) {
                let Some(root) = map.subtrees.get(&subtree).map(|it| it.root.0) else { continue };
                let start = Checked::default().relative_to(Base { ino: root, subtree });
                if place::if_in_reach(self.access_at(&start, SEARCH).await)?.is_some() {
                    own.push(trash);
                    break;
                }
            }
        }
        Ok(own)
    }

    /// Keeps all later deletions in and below a directory for a time, or with `None` ends that. Present entries keep their
    /// times. The directory becomes a subtree, and cannot be removed while it has a trash. The call needs the credential of
    /// an administrator.
    ///
    /// Errors: ENOENT, ENOTDIR, EPERM, EACCES; EBUSY if the cluster has `max_subtrees` subtrees that it needs.
    pub async fn set_trash(&self, dir: impl AsRef<Path>, keep: Option<Duration>) -> Result<()> {
        set(self, dir.as_ref(), keep, false).await
    }

    /// Ends all entries of the trash of a directory, and of the trashes below it, for good. Their space becomes free in
    /// the background. The call needs the credential of an administrator.
    ///
    /// Errors: ENOENT, ENOTDIR, EPERM, EACCES; EINVAL if the directory only lies in the trash of another one.
    pub async fn empty_trash(&self, dir: impl AsRef<Path>) -> Result<()> {
        let dir = dir.as_ref();
        let mons = self.mons_for_root()?;
        // The root needs no lookup, which a mount with data that wait for space could refuse (R61).
        let subtree =
            if dir == Path::new("/") { Some(ROOT_SUBTREE) } else { self.subtree_of_root(mons, dir, false).await? };
        let map = mons.get_map(pando_proto::Epoch(0)).await?;
        let is_own = |id: &SubtreeId| {
            map.subtrees.get(id).is_some_and(|subtree| subtree.has_had_trash()) || map.trash_over(*id).is_none()
        };
        let Some(subtree) = subtree.filter(is_own) else {
            let text = "has no trash of its own: name a directory that `pando trash ls` lists";
            return Err(Error::with_message(Errno::EINVAL, text).at(dir.as_os_str().as_bytes()));
        };
        let request = SetTrashRequest { subtree: subtree.0, empties: true, ..SetTrashRequest::default() };
        self.await_map(mons.admin().set_trash(request).await?).await
    }
}
