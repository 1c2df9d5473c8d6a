//! [`Dir`]: calls on the entries of one directory, as with openat(2).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_proto::Errno;

use super::names::DIR_MODE;
use pando_proto::mds::UnshareRequest;

use crate::client::{call, request};
use crate::path::{self, Base, Checked};
use crate::trash::RemovalPurpose;
use crate::{Client, Error, Metadata, ReadDir, ReadDirOptions, RenameMode, Result};

/// A directory, identified by its inode number. Its calls concern this directory, also after it was renamed. So a
/// program that walks a tree through `Dir`s stays in the tree, even if somebody replaces directories by symlinks.
///
/// Inode numbers are never reused (R20). So a `Dir` needs no open handle, and need not be closed.
///
/// After the directory was removed, calls fail with ENOENT or ESTALE.
#[derive(Clone, Debug)]
pub struct Dir {
    pub(crate) client: Client,
    pub(crate) path: Checked,
    pub(crate) ino: u64,
    /// The directory was a clone that had not copied any entry (R106).
    pub(crate) was_unfilled: bool,
}

impl Client {
    /// Finds a directory. Symlinks are followed.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES, ELOOP.
    pub async fn open_dir(&self, path: impl AsRef<Path>) -> Result<Dir> {
        Dir::find(self, &path::check(path.as_ref())?, true).await
    }
}

impl Dir {
    pub(crate) async fn find(client: &Client, path: &Checked, follow: bool) -> Result<Self> {
        Ok(Self::find_with_metadata(client, path, follow).await?.0)
    }

    pub(crate) async fn find_with_metadata(client: &Client, path: &Checked, follow: bool) -> Result<(Self, Metadata)> {
        let (found, lasting) = client.stat_with_path(path, follow).await?;
        found.is_dir().ok_or_else(|| Error::posix(Errno::ENOTDIR).at(path.original()))?;
        let was_unfilled = found.as_proto().is_unfilled;
        Ok((Self { client: client.clone(), path: lasting, ino: found.ino(), was_unfilled }, found))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a directory in this one whose number is known, without a request.
    pub(crate) fn child(&self, name: &[u8], ino: u64) -> Self {
        let path = self.path.join(name);
        let base = Base { ino, subtree: self.path.start() };
        let path = if pando_proto::Ino(ino).is_in_snapshot() { path } else { path.relative_to(base) };
        Self { client: self.client.clone(), path, ino, was_unfilled: false }
    }

    /// Marks the removals in and below this directory as parts of the removal of a tree (R116).
    pub(crate) fn for_tree_removal(mut self) -> Self {
        self.client.removal_purpose = RemovalPurpose::Tree;
        self
    }

    /// The path of this directory, by its inode number.
    pub(crate) fn checked(&self) -> &Checked {
        &self.path
    }

    /// The path of an entry of this directory.
    pub(crate) fn entry(&self, name: &OsStr) -> Result<Checked> {
        let name = name.as_bytes();
        path::check_name(name).map_err(|error| error.at(self.path.original()))?;
        Ok(self.path.join(name))
    }

    /// The inode number of the directory.
    pub fn ino(&self) -> u64 {
        self.ino
    }

    /// Returns true if the directory was a clone that had not copied any entry when it was found. Its first listing may copy
    /// them, but [`Client::remove_dir_all`] does not.
    pub fn was_unfilled_clone(&self) -> bool {
        self.was_unfilled
    }

    /// Drops the entries that a cloned directory has not copied yet, if the caller may. Returns true if there were any.
    pub(crate) async fn discard_unfilled(&self) -> Result<bool> {
        let request = request!(self.client, self.path, UnshareRequest { discards: true, ..Default::default() });
        Ok(call!(self.client, &self.path, Unshare, request)?.has_discarded)
    }

    /// Finds a directory in this directory. A symlink is not followed.
    ///
    /// Errors: ENOENT, ENOTDIR also for a symlink, EACCES, EINVAL for what is no name.
    pub async fn open_dir(&self, name: impl AsRef<OsStr>) -> Result<Self> {
        Self::find(&self.client, &self.entry(name.as_ref())?, false).await
    }

    /// Lists this directory like [`Client::read_dir_with`].
    ///
    /// Errors: EACCES.
    pub async fn read_dir_with(&self, options: ReadDirOptions) -> Result<ReadDir> {
        self.client.list(self.path.clone(), options).await
    }

    /// Lists this directory from a name on, like [`Client::read_dir_after`].
    ///
    /// Errors: EACCES.
    pub async fn read_dir_after(&self, after: impl AsRef<OsStr>, options: ReadDirOptions) -> Result<ReadDir> {
        self.client.list_after(self.path.clone(), after.as_ref(), options).await
    }

    /// Returns the attributes of an entry. A symlink is not followed.
    ///
    /// Errors: ENOENT, EACCES, EINVAL for what is no name.
    pub async fn metadata(&self, name: impl AsRef<OsStr>) -> Result<Metadata> {
        self.client.stat(&self.entry(name.as_ref())?, false).await
    }

    /// Creates a directory in this directory, as [`Client::create_dir`].
    ///
    /// Errors: EEXIST, EACCES, ENOSPC.
    pub async fn create_dir(&self, name: impl AsRef<OsStr>) -> Result<()> {
        self.client.mkdir(&self.entry(name.as_ref())?, DIR_MODE).await.map(|_| ())
    }

    /// Creates a symlink to `target` in this directory, as [`Client::symlink`].
    ///
    /// Errors: EEXIST, ENOENT, EINVAL for an impossible target, ENAMETOOLONG, EACCES.
    pub async fn symlink(&self, target: impl AsRef<Path>, name: impl AsRef<OsStr>) -> Result<()> {
        self.client.symlink_at(target.as_ref(), &self.entry(name.as_ref())?).await.map(|_| ())
    }

    /// Renames the entry `from` of this directory to `to` in the same or another directory, as [`Client::rename`].
    ///
    /// Errors: as [`Client::rename`].
    pub async fn rename(&self, from: impl AsRef<OsStr>, to_dir: &Self, to: impl AsRef<OsStr>) -> Result<()> {
        let (from, to) = (self.entry(from.as_ref())?, to_dir.entry(to.as_ref())?);
        self.client.rename_as(&from, &to, RenameMode::Replace).await
    }

    /// Reads a whole file in this directory, as [`Client::read`]. A symlink is not followed.
    ///
    /// Errors: as [`Client::read`], ELOOP for a symlink, EINVAL for what is no name.
    pub async fn read(&self, name: impl AsRef<OsStr>) -> Result<Bytes> {
        self.client.read_file(&self.entry(name.as_ref())?, true).await
    }

    /// Returns the target of a symlink in this directory, as [`Client::read_link`].
    ///
    /// Errors: EINVAL if it is none, ENOENT, EACCES.
    pub async fn read_link(&self, name: impl AsRef<OsStr>) -> Result<PathBuf> {
        self.client.readlink(&self.entry(name.as_ref())?).await
    }

    /// Removes an entry that is not a directory, as [`Client::remove_file`].
    ///
    /// Errors: ENOENT, EISDIR, EACCES, EPERM.
    pub async fn remove_file(&self, name: impl AsRef<OsStr>) -> Result<()> {
        self.client.unlink(&self.entry(name.as_ref())?).await
    }

    /// Removes an empty directory from this directory, as [`Client::remove_dir`].
    ///
    /// Errors: ENOENT, ENOTDIR, ENOTEMPTY, EACCES, EPERM.
    pub async fn remove_dir(&self, name: impl AsRef<OsStr>) -> Result<()> {
        self.client.rmdir(&self.entry(name.as_ref())?, false).await
    }
}
