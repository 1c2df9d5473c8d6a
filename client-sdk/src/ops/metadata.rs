//! Calls on attributes: read and change them, check permissions, locate a path.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use pando_proto::mds::{
    AccessRequest, SetAttrRequest, StatRequest, StatfsRequest, operation::Op, operation_result::Result as Answer,
};
use pando_proto::{Errno, Ino};

use crate::client::{call, request, wrong_answer};
use crate::error::NoneIf;
use crate::path::{self, Checked};
use crate::session::CallResult;
use crate::{Client, FsStats, Location, Metadata, Result, SetTime};

/// Changes of attributes for [`Client::set_attributes`]. `None` and [`SetTime::Keep`] leave an attribute as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttributeChanges {
    /// Permission bits (07777).
    pub mode: Option<u32>,
    /// User id of the owner.
    pub uid: Option<u32>,
    /// Group id.
    pub gid: Option<u32>,
    /// Size of a file in bytes.
    pub size: Option<u64>,
    /// Least size of a file in bytes. A smaller file is extended with zeros, and a larger one stays as it is.
    pub min_size: Option<u64>,
    /// Time of access.
    pub accessed: SetTime,
    /// Time of modification.
    pub modified: SetTime,
}

impl AttributeChanges {
    pub(crate) fn times(accessed: SetTime, modified: SetTime) -> Self {
        Self { accessed, modified, ..Self::default() }
    }

    pub(crate) fn into_request(self) -> SetAttrRequest {
        let (atime, atime_now) = self.accessed.to_wire();
        let (mtime, mtime_now) = self.modified.to_wire();
        SetAttrRequest {
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            size: self.size.or(self.min_size),
            extend_only: self.size.is_none() && self.min_size.is_some(),
            atime,
            mtime,
            atime_now,
            mtime_now,
            ..SetAttrRequest::default()
        }
    }
}

impl Client {
    /// Returns the attributes of a file or directory. Symlinks are followed.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES, ELOOP.
    pub async fn metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.stat(&path::check(path.as_ref())?, true).await
    }

    /// Returns the attributes of `path`. If the path ends in a symlink, these are the symlink's attributes.
    ///
    /// Errors: as [`metadata`](Self::metadata).
    pub async fn symlink_metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.stat(&path::check(path.as_ref())?, false).await
    }

    pub(crate) async fn stat(&self, path: &Checked, follow: bool) -> Result<Metadata> {
        let request = request!(self, path, StatRequest { follow });
        let answer = call!(self, path, Stat, request)?;
        Metadata::from_proto(answer.attr)
    }

    /// Returns the attributes, and a path that always leads to this inode: its number, or its place in a snapshot.
    pub(crate) async fn stat_with_path(&self, path: &Checked, follow: bool) -> Result<(Metadata, Checked)> {
        let request = request!(self, path, StatRequest { follow });
        let CallResult { answer, subtree, .. } = self.run_at(Op::Stat(request), path).await?;
        let Answer::Stat(answer) = answer else { return Err(wrong_answer(path.original())) };
        let found = Metadata::from_proto(answer.attr)?;
        let target = answer.in_snapshot.unwrap_or_else(|| path::by_ino(found.ino()));
        Ok((found, path.replaced_by(target, subtree)))
    }

    /// Returns the subtree and the rank that serve a path. Symlinks are followed.
    ///
    /// Errors: as [`metadata`](Self::metadata).
    pub async fn locate(&self, path: impl AsRef<Path>) -> Result<Location> {
        let path = path::check(path.as_ref())?;
        let request = request!(self, path, StatRequest { follow: true });
        let located = self.session().run_and_locate(Op::Stat(request), self.deadline()).await;
        let (result, rest) = located.map_err(|error| error.at(path.original()))?;
        let Answer::Stat(answer) = result.answer else { return Err(wrong_answer(path.original())) };
        let map = self.map();
        Ok(Location {
            subtree: result.subtree,
            epoch: result.epoch,
            rank: result.rank,
            address: map.ranks.get(&result.rank).map(|rank| rank.address.clone()).unwrap_or_default(),
            ino: Ino(Metadata::from_proto(answer.attr)?.ino()),
            path: PathBuf::from(OsString::from_vec(rest.to_vec())),
        })
    }

    /// Returns whether `path` leads to a file or directory.
    ///
    /// Errors: those of [`metadata`](Self::metadata), except ENOENT and ENOTDIR.
    pub async fn try_exists(&self, path: impl AsRef<Path>) -> Result<bool> {
        Ok(self.metadata(path).await.none_if(&[Errno::ENOENT, Errno::ENOTDIR])?.is_some())
    }

    /// Checks the permissions of the user. `mask` is the sum of 4 (read), 2 (write) and 1 (execute or search). With 0,
    /// only the existence of the path is checked.
    ///
    /// Errors: EACCES if a permission is missing.
    pub async fn access(&self, path: impl AsRef<Path>, mask: u32) -> Result<()> {
        self.access_at(&path::check(path.as_ref())?, mask).await
    }

    pub(crate) async fn access_at(&self, path: &Checked, mask: u32) -> Result<()> {
        let request = request!(self, path, AccessRequest { mask });
        call!(self, path, Access, request).map(|_| ())
    }

    /// Sets the permission bits (07777).
    ///
    /// Errors: EPERM for others than the owner.
    pub async fn set_permissions(&self, path: impl AsRef<Path>, mode: u32) -> Result<()> {
        let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        self.set_attributes(path, true, changes).await.map(|_| ())
    }

    /// Sets the times of access and modification.
    ///
    /// Errors: EPERM, EACCES.
    pub async fn set_times(&self, path: impl AsRef<Path>, accessed: SetTime, modified: SetTime) -> Result<()> {
        self.set_attributes(path, true, AttributeChanges::times(accessed, modified)).await.map(|_| ())
    }

    /// Sets the times of `path`. If the path ends in a symlink, these are the symlink's times.
    ///
    /// Errors: EPERM, EACCES.
    pub async fn set_symlink_times(&self, path: impl AsRef<Path>, accessed: SetTime, modified: SetTime) -> Result<()> {
        self.set_attributes(path, false, AttributeChanges::times(accessed, modified)).await.map(|_| ())
    }

    /// Sets owner and group. `None` leaves a value as it is.
    ///
    /// Errors: EPERM.
    pub async fn chown(&self, path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> Result<()> {
        self.set_attributes(path, true, AttributeChanges { uid, gid, ..AttributeChanges::default() }).await.map(|_| ())
    }

    /// Sets owner and group of `path`. If the path ends in a symlink, these are the symlink's values.
    ///
    /// Errors: EPERM.
    pub async fn lchown(&self, path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> Result<()> {
        self.set_attributes(path, false, AttributeChanges { uid, gid, ..AttributeChanges::default() }).await.map(|_| ())
    }

    /// Truncates a file to `size`, or extends it with zeros.
    ///
    /// Errors: EISDIR, EACCES, EFBIG.
    pub async fn truncate(&self, path: impl AsRef<Path>, size: u64) -> Result<()> {
        let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
        self.set_attributes(path, true, changes).await.map(|_| ())
    }

    /// Changes several attributes in one request, all of them or none. If the path ends in a symlink, `follow` selects
    /// the symlink's target instead of the symlink.
    ///
    /// Errors: EPERM, EACCES; for a size also EISDIR and EFBIG.
    pub async fn set_attributes(
        &self,
        path: impl AsRef<Path>,
        follow: bool,
        changes: AttributeChanges,
    ) -> Result<Metadata> {
        let path = &path::check(path.as_ref())?;
        let request = request!(self, path, SetAttrRequest { follow, ..changes.into_request() });
        let answer = call!(self, path, SetAttr, request)?;
        Metadata::from_proto(answer.attr)
    }

    /// Returns the space of the file system.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn statfs(&self) -> Result<FsStats> {
        let answer = self.space().await?;
        Ok(FsStats {
            total_bytes: answer.total_bytes,
            used_bytes: answer.used_bytes,
            free_bytes: answer.free_bytes,
            max_name_bytes: answer.max_name_bytes,
            inline_limit: answer.inline_limit,
        })
    }

    /// Returns the space of the file system, and that of its metadata pool.
    pub(crate) async fn space(&self) -> Result<pando_proto::mds::StatfsResponse> {
        call!(self, &Checked::default(), Statfs, StatfsRequest {})
    }
}
