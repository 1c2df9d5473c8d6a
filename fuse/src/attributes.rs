//! Requests about the attributes of an inode.

use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr};
use pando_client::{AttributeChanges, Cache, Caller, Covered, FsStats, Metadata, XattrMode};
use rustix::fs::XattrFlags;

use crate::call::{Call, as_user};
use crate::convert::{self, errno};
use crate::{Result, lock};

impl Call {
    /// Converts attributes, and returns the time for which the kernel may keep them.
    pub fn attributes(&self, cache: &Cache, found: &Covered<Metadata>) -> (FileAttr, Duration) {
        let (mount, ino) = (&self.mount, found.value.ino());
        let attributes = convert::attributes(mount.kernel.to_kernel(ino), &found.value, &mount.options);
        if !found.value.is_file() {
            lock(&mount.last_attributes).put(ino, attributes);
        }
        (attributes, mount.kernel.keep_attributes(cache, found))
    }

    pub async fn getattr(self) -> Result<(FileAttr, Duration)> {
        let (cache, kernel) = (self.mount.connection.cache().await, &self.mount.kernel);
        let (attributes, timeout) = match cache.inode(self.ino, Caller::default()).metadata().await.map_err(errno) {
            Err(Errno::ESTALE) => {
                let last = lock(&self.mount.last_attributes).get(&self.ino).copied();
                (FileAttr { nlink: 0, ..last.ok_or(Errno::ESTALE)? }, Duration::ZERO)
            }
            found => self.attributes(&cache, &found?),
        };
        if timeout.is_zero() {
            kernel.drop_stale_pages(self.ino).await;
            kernel.wait_for_walk(&cache, self.ino).await;
        }
        Ok((attributes, timeout))
    }

    /// Changes attributes. `is_open`: the right to change the size comes from an open file, as with ftruncate(2).
    pub async fn setattr(self, mut changes: AttributeChanges, is_open: bool) -> Result<(FileAttr, Duration)> {
        let (cache, options) = (self.mount.connection.cache().await, &self.mount.options);
        changes.uid = changes.uid.map(|uid| options.uids.to_cluster(uid));
        changes.gid = changes.gid.map(|gid| options.gids.to_cluster(gid));
        let found = as_user!(self, cache, changes.mode.unwrap_or(0), |inode| inode.set_attributes(changes, is_open))?;
        Ok(self.attributes(&cache, &found))
    }

    pub async fn readlink(self) -> Result<Bytes> {
        self.mount.connection.cache().await.inode(self.ino, Caller::default()).read_link().await.map_err(errno)
    }

    pub async fn statfs(self) -> Result<FsStats> {
        self.mount.connection.cache().await.client().statfs().await.map_err(errno)
    }

    pub async fn setxattr(self, name: Vec<u8>, value: Vec<u8>, flags: i32) -> Result<()> {
        let mode = match XattrFlags::from_bits_retain(flags as u32) {
            flags if flags.is_empty() => XattrMode::Set,
            XattrFlags::CREATE => XattrMode::Create,
            XattrFlags::REPLACE => XattrMode::Replace,
            _ => return Err(Errno::EINVAL),
        };
        let cache = self.mount.connection.cache().await;
        check_supported(&name)?;
        as_user!(self, cache, 0, |inode| inode.set_xattr(&name, &value, mode))
    }

    pub async fn getxattr(self, name: Vec<u8>) -> Result<Bytes> {
        let cache = self.mount.connection.cache().await;
        check_supported(&name)?;
        as_user!(self, cache, 0, |inode| inode.get_xattr(&name))
    }

    pub async fn listxattr(self) -> Result<Bytes> {
        let cache = self.mount.connection.cache().await;
        let names = as_user!(self, cache, 0, |inode| inode.list_xattr())?;
        Ok(names.iter().flat_map(|name| name.iter().copied().chain([0])).collect())
    }

    pub async fn removexattr(self, name: Vec<u8>) -> Result<()> {
        let cache = self.mount.connection.cache().await;
        check_supported(&name)?;
        // The kernel has checked the right to remove capabilities, and also removes them for each user who writes.
        if name == b"security.capability" {
            return cache.inode(self.ino, Caller::default()).remove_xattr(&name).await.map_err(errno);
        }
        as_user!(self, cache, 0, |inode| inode.remove_xattr(&name))
    }
}

/// Refuses access control lists. Programs like `cp -a` expect this error also for files that they may not write.
fn check_supported(name: &[u8]) -> Result<()> {
    if name.starts_with(b"system.") { Err(Errno::EOPNOTSUPP) } else { Ok(()) }
}
