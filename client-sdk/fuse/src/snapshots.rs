//! Requests about `.snapshots` and the inodes below it (R107).
//!
//! These inodes have no leases. They never change, so the kernel may keep all but `.snapshots` and the names in it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, OpenFlags};
use pando_client::{Cache, Client, File, FileKind, Metadata, SnapshotPath};
use pando_proto::Ino;
use tokio::sync::Mutex;

use crate::Result;
use crate::call::{Call, Rights, is_squashed};
use crate::convert::{self, errno};
use crate::data::Opened;
use crate::frame::FRAMED_ROOT;
use crate::listing::{Listing, Page};
use crate::mounted::Mounted;
use crate::names::Entry;
use crate::snapshot_nodes::Node;

/// The time for which the kernel keeps names and attributes. It may show a removed snapshot for so long.
const KEPT_TIME: Duration = Duration::from_secs(60);
/// The bits of a mode with which a program runs as its owner, and as its group.
const SETUID_BIT: u16 = 0o4000;
const SETGID_BITS: u16 = 0o2010;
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
pub fn is_refused(mount: &Mounted, operation: &str, mut inodes: impl Iterator<Item = u64>) -> bool {
    inodes.any(|ino| mount.is_in_snapshot(ino)) && CHANGES.contains(&operation)
}

/// Returns the number of an inode on a mount of one snapshot. Backup programs compare it with that of their last run.
pub fn lasting_number(found: &Metadata, has_frame: bool) -> u64 {
    match found.as_proto().lasting_ino {
        // The rank is of release 0.4.
        0 => found.ino(),
        ino if ino == Ino::ROOT.0 && has_frame => FRAMED_ROOT,
        ino => ino,
    }
}

impl Mounted {
    /// Returns true if the mounted directory is in a snapshot.
    pub fn shows_one_snapshot(&self) -> bool {
        self.one_snapshot.is_some()
    }

    /// Returns true for `.snapshots`, for an inode below it, and for a frame.
    pub fn is_in_snapshot(&self, ino: u64) -> bool {
        self.shows_one_snapshot() || self.frame.is_some() || Ino(ino).is_in_snapshot()
    }

    fn number_in_snapshot(&self, found: &Metadata) -> u64 {
        if self.shows_one_snapshot() { lasting_number(found, self.frame.is_some()) } else { found.ino() }
    }
}

impl Call {
    /// Returns true if the request is addressed to `.snapshots` or to an inode below it.
    pub fn is_in_snapshot(&self) -> bool {
        self.mount.is_in_snapshot(self.ino)
    }

    fn node(&self) -> Result<Node> {
        self.mount.snapshot_nodes.get(self.ino).ok_or(Errno::ESTALE)
    }

    /// Returns the path of the inode, and a client for a read that the kernel has allowed.
    pub async fn place(&self) -> Result<(SnapshotPath, Client)> {
        let path = self.node()?.path;
        self.mount.snapshot_reads.fetch_add(1, Ordering::Relaxed);
        if let Some(observer) = self.mount.observer.get().filter(|_| self.mount.processes.shows(self.pid)) {
            observer(self.pid).await;
        }
        Ok((path, self.reading_client().await))
    }

    async fn reading_client(&self) -> Client {
        let cache = self.mount.connection.cache().await;
        let reader = self.reader(&cache);
        cache.client().as_user(reader.uid, reader.gid, reader.groups)
    }

    fn attributes_at(&self, ino: u64, path: &SnapshotPath, found: &Metadata) -> (FileAttr, Duration) {
        let mut attributes = convert::attributes(self.mount.kernel.to_kernel(ino), found, &self.mount);
        // The kernel opens a device without a request. Its owner must not get it back after an administrator has taken it.
        if matches!(found.kind(), FileKind::CharDevice | FileKind::BlockDevice) && !self.mount.options.no_dev {
            attributes.perm = 0;
        }
        (attributes, if path.lists_snapshots() { Duration::ZERO } else { KEPT_TIME })
    }

    fn snapshot_entry(&self, found: Option<(Metadata, SnapshotPath)>, name_timeout: Duration) -> Entry {
        let Some((found, path)) = found else {
            return Entry { attributes: convert::ABSENT, attribute_timeout: Duration::ZERO, name_timeout };
        };
        let ino = self.mount.number_in_snapshot(&found);
        let (attributes, attribute_timeout) = self.attributes_at(ino, &path, &found);
        self.mount.snapshot_nodes.add(ino, Node { path, parent: self.ino });
        Entry { attributes, attribute_timeout, name_timeout }
    }

    /// Answers the lookup of `.snapshots` in a living directory that has no real entry of this name.
    pub async fn lookup_snapshots(&self, cache: &Cache) -> Result<Entry> {
        let found = cache.inode(self.ino, self.reader(cache)).snapshots().await.map_err(errno)?;
        Ok(self.snapshot_entry(found, Duration::ZERO))
    }

    pub async fn lookup_in_snapshot(&self, name: &[u8]) -> Result<Entry> {
        // The kernel asks for `.` and `..` to find the inode of a file handle and its path.
        match (name, self.frame()) {
            (b".", _) | (b"..", Some(_)) => self.entry_by_number().await,
            (b"..", None) => self.lookup_parent().await,
            (_, Some(frame)) => self.at(frame.find(name).ok_or(Errno::ENOENT)?).entry_by_number().await,
            (_, None) => {
                let (dir, client) = self.place().await?;
                let found = dir.find(&client, name).await.map_err(errno)?;
                Ok(self.snapshot_entry(found, if dir.lists_snapshots() { Duration::ZERO } else { KEPT_TIME }))
            }
        }
    }

    /// Answers a lookup that leads to the inode of the request.
    async fn entry_by_number(&self) -> Result<Entry> {
        if self.frame().is_none() && self.node().is_err() {
            Box::pin(self.find_node()).await?;
        }
        let (attributes, timeout) = self.getattr_in_snapshot().await?;
        if self.frame().is_none() {
            self.mount.snapshot_nodes.add(self.ino, self.node()?);
        }
        Ok(Entry { attributes, attribute_timeout: timeout, name_timeout: timeout })
    }

    /// Asks the cluster for the place of an inode that the mount does not know. Its file handle may be of an earlier mount.
    async fn find_node(&self) -> Result<()> {
        let nodes = &self.mount.snapshot_nodes;
        let client = self.reading_client().await;
        let path = match &self.mount.one_snapshot {
            Some(top) => top.find_by_lasting_number(&client, self.ino).await,
            None => client.find_in_snapshots(self.ino, nodes.last_path().as_ref()).await,
        };
        let path = path.map_err(errno)?.ok_or(Errno::ESTALE)?;
        let parent = self.mount.number_in_snapshot(&path.parent(&client).await.map_err(errno)?);
        nodes.remember(self.ino, Node { path, parent });
        Ok(())
    }

    async fn lookup_parent(&self) -> Result<Entry> {
        let parent = self.at(self.node()?.parent);
        if parent.is_in_snapshot() {
            return parent.entry_by_number().await;
        }
        let entry = parent.lookup_dots(&self.mount.connection.cache().await, false).await?;
        // The thread goes on to search the listing of that directory for the name of this inode.
        self.mount.reconnecting.lock().put(self.pid, (parent.ino, self.ino));
        Ok(entry)
    }

    pub async fn getattr_in_snapshot(&self) -> Result<(FileAttr, Duration)> {
        if let Some(frame) = self.frame() {
            return Ok((self.attributes_in_frame(frame), KEPT_TIME));
        }
        let (path, client) = self.place().await?;
        let found = path.metadata(&client).await.map_err(errno)?;
        // The path of an inode in one snapshot leads to no other inode.
        if self.mount.shows_one_snapshot() || found.ino() == self.ino {
            Ok(self.attributes_at(self.ino, &path, &found))
        } else {
            Err(Errno::ESTALE)
        }
    }

    pub async fn opendir_in_snapshot(&self, cache: &Cache, mask: u32) -> Result<Opened> {
        let mut parent = 0;
        if self.frame().is_none() {
            let (path, client) = self.place().await?;
            // R75: the kernel lets root pass.
            if is_squashed(cache) || self.mount.options.reader.is_some() {
                path.access(&client, mask).await.map_err(errno)?;
            }
            parent = self.node()?.parent;
        }
        let handle = self.mount.directories.add(Mutex::new(Listing::new(false, false, parent)));
        Ok(Opened { handle, flags: FopenFlags::empty() })
    }

    /// Returns the entries after a name, and whether they are the last ones. A removed snapshot does not look empty.
    pub async fn read_page_in_snapshot(&self, after: &[u8]) -> Result<(Page, bool)> {
        if let Some(frame) = self.frame() {
            return Ok((frame.page_after(after), true));
        }
        let (path, client) = self.place().await?;
        let page = if self.mount.shows_one_snapshot() {
            path.read_dir_with_metadata(&client, after).await
        } else {
            path.read_dir(&client, after).await
        };
        let (entries, is_last) = page.map_err(errno)?;
        let numbered = entries.iter().map(|entry| {
            let ino = entry.metadata().map_or(entry.ino(), |found| self.mount.number_in_snapshot(found));
            (entry.name(), ino, entry.kind())
        });
        Ok((Page::new(self.ino, numbered), is_last))
    }

    pub async fn open_in_snapshot(&self, flags: OpenFlags) -> Result<Opened> {
        if convert::writes(flags) {
            return Err(Errno::EROFS);
        }
        let mut answer = FopenFlags::FOPEN_KEEP_CACHE;
        // A close ends locks. On a mount of one snapshot, the kernel keeps these itself.
        answer.set(FopenFlags::FOPEN_NOFLUSH, self.mount.shows_one_snapshot());
        if self.frame().is_some() {
            return Ok(Opened { handle: FileHandle(0), flags: answer });
        }
        if convert::executes(flags) && !self.mount.options.no_suid && self.would_gain_rights().await? {
            return Err(Errno::EACCES);
        }
        let handle = self.mount.snapshot_files.add(parking_lot::Mutex::new(self.open_kept().await?));
        Ok(Opened { handle, flags: answer })
    }

    /// Returns true if the program would run with rights that its caller lacks. Nobody can repair a program in a snapshot.
    async fn would_gain_rights(&self) -> Result<bool> {
        let (uid, gid) = self.local_ids();
        if uid == 0 {
            return Ok(false);
        }
        let (found, _) = self.getattr_in_snapshot().await?;
        let sets_uid = found.perm & SETUID_BIT != 0 && found.uid != uid;
        let sets_gid = found.perm & SETGID_BITS == SETGID_BITS && found.gid != gid;
        if sets_uid || sets_gid {
            return Ok(true);
        }
        let (path, client) = self.place().await?;
        match path.get_xattr(&client, b"security.capability").await.map_err(errno) {
            Err(Errno::ENODATA) => Ok(false),
            capabilities => capabilities.map(|_| true),
        }
    }

    pub async fn read_in_snapshot(&self, handle: FileHandle, offset: u64, size: u32) -> Result<Bytes> {
        if let Some(frame) = self.frame() {
            return Ok(frame.read(offset, size));
        }
        self.file_in_snapshot(handle).await?.0.read_at(offset, size as usize).await.map_err(errno)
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
        if self.frame().is_some() {
            return Ok(Vec::new());
        }
        let (path, client) = self.place().await?;
        let is_root = self.caller(cache, Rights::Ids).uid == 0;
        let names = path.list_xattr(&client).await.map_err(errno)?;
        Ok(names.into_iter().filter(|name| is_root || !name.starts_with(b"trusted.")).collect())
    }
}
