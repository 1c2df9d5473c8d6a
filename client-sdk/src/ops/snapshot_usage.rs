//! The space that the snapshots of a tree hold, also the removed and the hidden ones.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_proto::mds::{self, GetUsageRequest};
use pando_proto::{Errno, Ino, SubtreeId};

use super::fixed::Tree;
use crate::path::{self, Base, Checked};
use crate::{Client, Result};

/// The snapshots in and below a directory. The sizes and the clones lag by up to a few minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotUsage {
    /// The number of snapshots, with those in `kept`.
    pub count: u64,
    /// The sum of the sizes of the files that were changed or removed since a snapshot was made.
    pub held_bytes: u64,
    /// The snapshots that no listing shows, and that still hold their space.
    pub kept: Vec<KeptSnapshot>,
}

/// A snapshot that was removed, or that a clone of the present state has made.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptSnapshot {
    /// The number of the snapshot.
    pub number: u32,
    /// The name that the snapshot had. A hidden one has none.
    pub name: Option<String>,
    /// The time at which the snapshot was made.
    pub created: SystemTime,
    /// The sum of the sizes of its files that were changed or removed since.
    pub held_bytes: u64,
    /// The number of clones that keep the snapshot.
    pub clone_count: u64,
    /// The paths of the first of these clones, as far as the credential has a right to them.
    pub clones: Vec<PathBuf>,
    /// False if nothing keeps the snapshot any more. Beside clones, a trash or a later snapshot may keep it.
    pub is_needed: bool,
}

impl From<mds::SnapshotUsage> for SnapshotUsage {
    fn from(found: mds::SnapshotUsage) -> Self {
        let kept = |found: mds::KeptSnapshot| KeptSnapshot {
            number: found.number,
            name: Some(found.name).filter(|name| !name.is_empty()),
            created: UNIX_EPOCH + Duration::from_nanos(found.created.max(0).cast_unsigned()),
            held_bytes: found.held_bytes,
            clone_count: found.clone_count,
            clones: found.clones.iter().map(|path| OsString::from_vec(path.to_vec()).into()).collect(),
            is_needed: found.is_needed,
        };
        Self { count: found.count, held_bytes: found.held_bytes, kept: found.kept.into_iter().map(kept).collect() }
    }
}

impl Client {
    /// Returns the snapshots in and below a directory, with the space that they hold. The snapshots of a directory that
    /// was removed count at the nearest root of a subtree, such as a directory with a quota.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn snapshot_usage(&self, dir: impl AsRef<Path>) -> Result<SnapshotUsage> {
        let request = GetUsageRequest { want_snapshots: true, ..GetUsageRequest::default() };
        let found = self.get_usage(&path::check(dir.as_ref())?, request.clone()).await?;
        let mut usage = found.snapshots.unwrap_or_default();
        // The rank does not know which of its child subtrees lie below a plain directory.
        let map = self.map();
        let mut tree = Tree { client: self, known: BTreeMap::from([(Ino::ROOT.0, false), (found.ino, true)]) };
        for subtree in found.subtrees_with_snapshots.into_iter().map(SubtreeId) {
            let Some(child) = map.subtrees.get(&subtree) else { continue };
            let Some((parent, above)) = child.parent.zip(child.parent_dir) else { continue };
            if !tree.contains(Base { ino: above.0, subtree: parent }).await? {
                continue;
            }
            let root = Checked::default().relative_to(Base { ino: child.root.0, subtree });
            let below = match self.get_usage(&root, request.clone()).await {
                Err(error) if matches!(error.errno(), Errno::EACCES | Errno::ENOENT) => continue,
                found => found?.snapshots.unwrap_or_default(),
            };
            usage.count += below.count;
            usage.held_bytes += below.held_bytes;
            usage.kept.extend(below.kept);
        }
        Ok(usage.into())
    }
}
