//! Requests about `.snapshots` and the inodes below it (R107).
//!
//! These inodes have no leases. They never change, so the kernel may keep all but `.snapshots` and the names in it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, OpenFlags};
use pando_client::{Cache, Client, File, FileLock, LockKind, Metadata, SnapshotPath};
use pando_proto::Ino;
use tokio::sync::Mutex;

use crate::Result;
use crate::call::{Call, Rights, is_squashed};
use crate::convert::{self, errno};
use crate::data::Opened;
use crate::listing::Listing;
use crate::names::Entry;

/// The time for which the kernel keeps names and attributes. It may show a removed snapshot for so long.
const KEPT_TIME: Duration = Duration::from_secs(60);
/// The requests that change something. They fail with EROFS, which is also true of the directory of a new link.
const CHANGES: [&str; 12] = [
    "setattr",
    "mknod",
    "mkdir",
    "symlink",
    "link",
    "create",
    "tmpfile",
    "unlink",
    "rmdir",
    "rename",
    "setxattr",
    "removexattr",
];

/// An open file, with the client of its session.
pub type SnapshotFile = parking_lot::Mutex<Arc<(File, Client)>>;

/// Returns true if a request would change one of its inodes in a snapshot.
pub fn is_refused(operation: &str, mut inodes: impl Iterator<Item = u64>) -> bool {
    inodes.any(|ino| Ino(ino).is_in_snapshot()) && CHANGES.contains(&operation)
}

/// Answers a request for a lock. Nobody gets one to write, so those to read never conflict.
pub fn lock(wanted: &FileLock) -> Result<()> {
    if wanted.kind() == LockKind::Write { Err(Errno::EROFS) } else { Ok(()) }
}

impl Call {
    /// Returns true if the request is addressed to `.snapshots` or to an inode below it.
    pub fn is_in_snapshot(&self) -> bool {
        Ino(self.ino).is_in_snapshot()
    }

    /// Returns the path of the inode, and a client for a read that the kernel has allowed.
    pub async fn place(&self) -> Result<(SnapshotPath, Client)> {
        let (path, _) = self.mount.snapshot_nodes.get(self.ino).ok_or(Errno::ESTALE)?;
        let cache = self.mount.connection.cache().await;
        let reader = self.reader(&cache);
        Ok((path, cache.client().as_user(reader.uid, reader.gid, reader.groups)))
    }

    fn attributes_at(&self, path: &SnapshotPath, found: &Metadata) -> (FileAttr, Duration) {
        let attributes = convert::attributes(self.mount.kernel.to_kernel(found.ino()), found, &self.mount);
        (attributes, if path.lists_snapshots() { Duration::ZERO } else { KEPT_TIME })
    }

    fn snapshot_entry(&self, found: Option<(Metadata, SnapshotPath)>, name_timeout: Duration) -> Entry {
        let Some((found, path)) = found else {
            return Entry { attributes: convert::ABSENT, attribute_timeout: Duration::ZERO, name_timeout };
        };
        let (attributes, attribute_timeout) = self.attributes_at(&path, &found);
        self.mount.snapshot_nodes.add(found.ino(), self.ino, path);
        Entry { attributes, attribute_timeout, name_timeout }
    }

    /// Answers the lookup of `.snapshots` in a living directory that has no real entry of this name.
    pub async fn lookup_snapshots(&self, cache: &Cache) -> Result<Entry> {
        let found = cache.inode(self.ino, self.reader(cache)).snapshots().await.map_err(errno)?;
        Ok(self.snapshot_entry(found, Duration::ZERO))
    }

    pub async fn lookup_in_snapshot(&self, name: &[u8]) -> Result<Entry> {
        // The kernel asks for these to find the inode of a file handle, which it has forgotten.
        if name == b"." || name == b".." {
            return Err(Errno::ESTALE);
        }
        let (dir, client) = self.place().await?;
        let found = dir.find(&client, name).await.map_err(errno)?;
        Ok(self.snapshot_entry(found, if dir.lists_snapshots() { Duration::ZERO } else { KEPT_TIME }))
    }

    pub async fn getattr_in_snapshot(&self) -> Result<(FileAttr, Duration)> {
        let (path, client) = self.place().await?;
        let found = path.metadata(&client).await.map_err(errno)?;
        if found.ino() == self.ino { Ok(self.attributes_at(&path, &found)) } else { Err(Errno::ESTALE) }
    }

    pub async fn opendir_in_snapshot(&self, cache: &Cache, mask: u32) -> Result<Opened> {
        let (path, client) = self.place().await?;
        // R75: the kernel lets root pass.
        if is_squashed(cache) {
            path.access(&client, mask).await.map_err(errno)?;
        }
        let parent = self.mount.snapshot_nodes.get(self.ino).map_or(0, |(_, parent)| parent);
        let handle = self.mount.directories.add(Mutex::new(Listing::new(false, false, parent)));
        Ok(Opened { handle, flags: FopenFlags::empty() })
    }

    pub async fn open_in_snapshot(&self, flags: OpenFlags) -> Result<Opened> {
        if convert::writes(flags) {
            return Err(Errno::EROFS);
        }
        let handle = self.mount.snapshot_files.add(parking_lot::Mutex::new(self.open_kept().await?));
        Ok(Opened { handle, flags: FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH })
    }

    async fn open_kept(&self) -> Result<Arc<(File, Client)>> {
        let (path, client) = self.place().await?;
        Ok(Arc::new((path.open(&client).await.map_err(errno)?, client)))
    }

    /// Returns an open file. A new session of the mount opens it again.
    pub async fn file_in_snapshot(&self, handle: FileHandle) -> Result<Arc<(File, Client)>> {
        let open = self.mount.snapshot_files.get(handle).ok_or(Errno::EBADF)?;
        let present = Arc::clone(&open.lock());
        if !present.1.is_ended() {
            return Ok(present);
        }
        self.open_kept().await.inspect(|reopened| *open.lock() = Arc::clone(reopened))
    }

    /// Returns the names of the extended attributes that the user of the request may see.
    pub async fn xattr_names_in_snapshot(&self, cache: &Cache) -> Result<Vec<Bytes>> {
        let (path, client) = self.place().await?;
        let is_root = self.caller(cache, Rights::Ids).uid == 0;
        let names = path.list_xattr(&client).await.map_err(errno)?;
        Ok(names.into_iter().filter(|name| is_root || !name.starts_with(b"trusted.")).collect())
    }
}
