//! Calls on the counted usage of directories, and on their quotas.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_proto::mds::{self, GetUsageRequest, GetUsageResponse};
use pando_proto::mon::SetQuotaRequest;
use pando_proto::{Errno, SubtreeId};

use crate::client::{call, request};
use crate::path::{self, Base, Checked};
use crate::{Client, Result, SnapshotUsage};

/// The content of a directory and of all directories below it. The numbers lag by a few seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The sum of the sizes of the files. A file with several names counts at one of them.
    pub bytes: u64,
    /// The number of all inodes that are no directories.
    pub files: u64,
    /// The number of directories, with the directory itself.
    pub directories: u64,
    /// False while some directories are not counted yet. The numbers are too low then.
    pub is_complete: bool,
    /// The sum of the sizes of the open files without a name. They count at the nearest root of a subtree, such as a
    /// directory with a quota.
    pub unnamed_bytes: u64,
    /// The bytes that clones share with snapshots. No quota counts them. A directory that a clone has not stored counts
    /// only if its snapshot [has an index](Client::index_snapshot).
    pub shared_bytes: u64,
    /// The files and directories that clones have not stored. They count as [`Self::shared_bytes`] do.
    pub unfilled_inodes: u64,
}

impl Usage {
    /// Returns the number of files and directories below the directory, which a quota limits.
    pub fn inodes(&self) -> u64 {
        self.files.saturating_add(self.directories.saturating_sub(1))
    }
}

impl From<mds::Usage> for Usage {
    fn from(usage: mds::Usage) -> Self {
        let mds::Usage { bytes, files, directories, is_complete, unnamed_bytes, shared_bytes, unfilled_inodes } = usage;
        Self { bytes, files, directories, is_complete, unnamed_bytes, shared_bytes, unfilled_inodes }
    }
}

/// A directory with a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// The subtree whose root the directory is.
    pub subtree: SubtreeId,
    /// The path of the directory, for people. It follows a rename above it after a moment.
    pub path: PathBuf,
    /// The limit for [`Usage::bytes`].
    pub max_bytes: Option<u64>,
    /// The limit for [`Usage::inodes`].
    pub max_files: Option<u64>,
    /// The usage of the directory.
    pub usage: Usage,
    /// The limit for [`Usage::unnamed_bytes`].
    pub max_unnamed_bytes: Option<u64>,
    /// The limit for [`SnapshotUsage::count`].
    pub max_snapshots: Option<u64>,
    /// The limit for [`SnapshotUsage::held_bytes`].
    pub max_snapshot_bytes: Option<u64>,
    /// The snapshots in and below the directory.
    pub snapshots: SnapshotUsage,
}

impl From<mds::QuotaUsage> for QuotaUsage {
    fn from(found: mds::QuotaUsage) -> Self {
        let quota = found.quota.unwrap_or_default();
        Self {
            subtree: SubtreeId(found.subtree),
            path: OsString::from_vec(found.path.to_vec()).into(),
            max_bytes: Some(quota.bytes).filter(|limit| *limit > 0),
            max_files: Some(quota.files).filter(|limit| *limit > 0),
            usage: found.usage.unwrap_or_default().into(),
            max_unnamed_bytes: Some(quota.unnamed_bytes).filter(|limit| *limit > 0),
            max_snapshots: Some(quota.snapshots).filter(|limit| *limit > 0),
            max_snapshot_bytes: Some(quota.snapshot_bytes).filter(|limit| *limit > 0),
            snapshots: found.snapshots.unwrap_or_default().into(),
        }
    }
}

/// A change of a quota. A limit that the change does not name stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaChange {
    bytes: Option<u64>,
    files: Option<u64>,
    unnamed_bytes: Option<u64>,
    snapshots: Option<u64>,
    snapshot_bytes: Option<u64>,
}

impl QuotaChange {
    /// Returns the change that removes all limits.
    pub fn removal() -> Self {
        Self::default().bytes(0).files(0).unnamed_bytes(0).snapshots(0).snapshot_bytes(0)
    }

    /// Sets the limit for the sum of the sizes of the files. 0 removes the limit.
    #[must_use]
    pub fn bytes(self, limit: u64) -> Self {
        Self { bytes: Some(limit), ..self }
    }

    /// Sets the limit for the number of files and directories. 0 removes the limit.
    #[must_use]
    pub fn files(self, limit: u64) -> Self {
        Self { files: Some(limit), ..self }
    }

    /// Sets the limit for the open files without a name. No file grows while it is reached. 0 removes the limit.
    #[must_use]
    pub fn unnamed_bytes(self, limit: u64) -> Self {
        Self { unnamed_bytes: Some(limit), ..self }
    }

    /// Sets the limit for the number of snapshots in and below the directory. 0 removes the limit.
    #[must_use]
    pub fn snapshots(self, limit: u64) -> Self {
        Self { snapshots: Some(limit), ..self }
    }

    /// Sets the limit for the bytes that these snapshots hold. No further one is made while it is reached. 0 removes the
    /// limit.
    #[must_use]
    pub fn snapshot_bytes(self, limit: u64) -> Self {
        Self { snapshot_bytes: Some(limit), ..self }
    }
}

impl Client {
    pub(super) async fn get_usage(&self, path: &Checked, request: GetUsageRequest) -> Result<GetUsageResponse> {
        let request = request!(self, path, GetUsageRequest { ..request });
        match call!(self, path, GetUsage, request) {
            // Nothing is counted in a snapshot either.
            Err(error) if error.errno() == Errno::EROFS => {
                self.access_at(path, 0).await.map(|()| GetUsageResponse::default())
            }
            outcome => outcome,
        }
    }

    /// Returns the usage of a directory, with one request. Returns `None` unless the directory, or one above it, has a
    /// quota or is [tracked](Self::track_usage).
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES.
    pub async fn usage(&self, dir: impl AsRef<Path>) -> Result<Option<Usage>> {
        Ok(self.get_usage(&path::check(dir.as_ref())?, GetUsageRequest::default()).await?.usage.map(Usage::from))
    }

    /// Returns the directories in a counted directory, each with its usage, in the byte order of the names. It
    /// leaves out those that the user may not read.
    ///
    /// Errors: as [`usage`](Self::usage).
    pub async fn usage_of_children(&self, dir: impl AsRef<Path>) -> Result<Vec<(OsString, Usage)>> {
        let path = path::check(dir.as_ref())?;
        let mut children = Vec::new();
        let mut after = Bytes::new();
        loop {
            let page =
                self.get_usage(&path, GetUsageRequest { want_children: true, after, ..Default::default() }).await?;
            for child in page.children {
                children.push((OsString::from_vec(child.name.to_vec()), child.usage.unwrap_or_default().into()));
            }
            if page.next_after.is_empty() {
                return Ok(children);
            }
            after = page.next_after;
        }
    }

    /// Returns the quotas in force at a path, the nearest one first.
    ///
    /// Errors: ENOENT, EACCES.
    pub async fn quotas_of(&self, path: impl AsRef<Path>) -> Result<Vec<QuotaUsage>> {
        self.quotas_at(&path::check(path.as_ref())?, true).await
    }

    async fn quotas_at(&self, path: &Checked, want_snapshots: bool) -> Result<Vec<QuotaUsage>> {
        let found =
            self.get_usage(path, GetUsageRequest { only_quotas: true, want_snapshots, ..Default::default() }).await?;
        Ok(found.quotas.into_iter().map(QuotaUsage::from).collect())
    }

    /// Returns the quotas in force in a subtree. Without any, this needs no request. The result has no snapshots.
    pub(crate) async fn quotas_in(&self, subtree: SubtreeId) -> Result<Vec<QuotaUsage>> {
        self.quotas_over(subtree, false).await
    }

    async fn quotas_over(&self, subtree: SubtreeId, want_snapshots: bool) -> Result<Vec<QuotaUsage>> {
        let map = self.map();
        let Some(own) = map.subtrees.get(&subtree).filter(|_| map.quotas_over(subtree).next().is_some()) else {
            return Ok(Vec::new());
        };
        self.quotas_at(&Checked::default().relative_to(Base { ino: own.root.0, subtree }), want_snapshots).await
    }

    /// Returns all quotas that are in force in directories to which the credential has a right, sorted by path.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn quotas(&self) -> Result<Vec<QuotaUsage>> {
        let map = self.map();
        let with_quota = map.subtrees.iter().filter(|(_, subtree)| subtree.quota.is_set()).map(|(id, _)| *id);
        let mut open: Vec<SubtreeId> = with_quota.collect();
        let mut asked = std::collections::BTreeSet::new();
        let mut quotas = Vec::new();
        while let Some(subtree) = open.pop() {
            if !asked.insert(subtree) {
                continue;
            }
            match self.quotas_over(subtree, true).await {
                Ok(found) => quotas.extend(found),
                // The right may begin further down.
                Err(error) if error.errno() == Errno::EACCES => open.extend(map.children(subtree).map(|(id, _)| id)),
                Err(error) if error.errno() == Errno::ESTALE && !self.is_ended() => {}
                Err(error) => return Err(error),
            }
        }
        quotas.sort_by(|one, other| (&one.path, one.subtree).cmp(&(&other.path, other.subtree)));
        quotas.dedup_by_key(|quota| quota.subtree);
        Ok(quotas)
    }

    /// Changes the quota of a directory. The directory becomes a subtree, and cannot be removed while it has a quota.
    /// The call needs the credential of an administrator.
    ///
    /// Errors: ENOENT, ENOTDIR, EPERM, EACCES; EBUSY if the cluster has `max_subtrees` subtrees that it needs.
    pub async fn set_quota(&self, dir: impl AsRef<Path>, change: QuotaChange) -> Result<()> {
        let QuotaChange { bytes, files, unnamed_bytes, snapshots, snapshot_bytes } = change;
        let adds = [bytes, files, unnamed_bytes, snapshots, snapshot_bytes].iter().flatten().any(|limit| *limit > 0);
        let request = SetQuotaRequest { bytes, files, unnamed_bytes, snapshots, snapshot_bytes, ..Default::default() };
        self.change_quota(dir.as_ref(), adds, request).await
    }

    /// Lets the usage of a directory be counted also without a quota, or ends that.
    ///
    /// Errors: as [`set_quota`](Self::set_quota).
    pub async fn track_usage(&self, dir: impl AsRef<Path>, is_tracked: bool) -> Result<()> {
        let request = SetQuotaRequest { is_tracked: Some(is_tracked), ..Default::default() };
        self.change_quota(dir.as_ref(), is_tracked, request).await
    }

    async fn change_quota(&self, dir: &Path, adds: bool, request: SetQuotaRequest) -> Result<()> {
        let mons = self.mons_for_root()?;
        let Some(subtree) = self.subtree_of_root(mons, dir, adds).await? else { return Ok(()) };
        let epoch = mons.admin().set_quota(SetQuotaRequest { subtree: subtree.0, ..request }).await?;
        self.await_map(epoch).await
    }
}
