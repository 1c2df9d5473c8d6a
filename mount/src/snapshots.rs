//! Requests about `.snapshots` and the inodes below it (R107).
//!
//! These inodes have no leases. They never change, so the kernel may keep all but `.snapshots` and the names in it.
//!
//! | file | contents |
//! |---|---|
//! | `nodes.rs`, `locks.rs` | the inodes there that the kernel has, and their locks |
//! | `frame.rs` | the directory around the snapshot of a backup |
//! | `watch.rs`, `unopened.rs` | the end of a mounted snapshot; its reads without an open (R135) |

pub mod frame;
pub mod locks;
pub mod nodes;
pub mod unopened;
pub mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, InitFlags, OpenFlags};
use pando_client::internal::listed_xattrs;
use pando_client::{Cache, Client, FileKind, Metadata, SnapshotFile, SnapshotPath};
use pando_crash_records::Stored;
use pando_proto::Ino;
use tokio::sync::Mutex;

use crate::Result;
use crate::handles::listing::{Listing, MountedDirectory, Page};
use crate::mounted::Mounted;
use crate::requests::call::{Call, Rights, is_squashed};
use crate::requests::convert::{self, errno};
use crate::requests::data::Opened;
use crate::requests::names::Entry;
use crate::snapshots::frame::FRAMED_ROOT;
use crate::snapshots::nodes::Node;
use crate::snapshots::unopened::{IS_SAFE_FOR_FILES, NO_HANDLE};

/// The time for which the kernel keeps names and attributes. It may show a removed snapshot for so long.
const KEPT_TIME: Duration = Duration::from_secs(60);
/// That time while the mount watches its snapshot (R135).
const WATCHED_TIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// The bits of a mode with which a program runs as its owner, and as its group.
const SETUID_BIT: u16 = 0o4000;
const SETGID_BITS: u16 = 0o2010;

/// Returns true for the requests that change names or attributes. In a snapshot they fail with EROFS, which is also true
/// of the directory of a new link.
pub fn is_change(operation: &str) -> bool {
    matches!(operation, "mknod" | "mkdir" | "symlink" | "link" | "create" | "tmpfile" | "unlink" | "rmdir" | "rename")
        || matches!(operation, "setattr" | "setxattr" | "removexattr")
}

/// Returns true if a request would change one of its inodes in a snapshot.
pub fn is_refused(mount: &Mounted, operation: &str, mut inodes: impl Iterator<Item = u64>) -> bool {
    inodes.any(|ino| mount.is_in_snapshot(ino)) && is_change(operation)
}

/// Returns the number of an inode on a mount of one snapshot. Backup programs compare it with that of their last run.
pub fn lasting_number(found: &Metadata, has_frame: bool) -> u64 {
    match found.as_proto().lasting_ino {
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

    /// Returns the time for which the kernel may keep the attributes of a path, and the names in it.
    fn kept_time(&self, path: &SnapshotPath) -> Duration {
        if path.lists_snapshots() {
            Duration::ZERO
        } else if self.snapshot_cache.is_enabled() {
            WATCHED_TIME
        } else {
            KEPT_TIME
        }
    }

    /// Returns true if the cluster may refuse a read that the kernel has allowed (R75).
    fn checks_readers(&self) -> bool {
        self.options.reader.is_some() || is_squashed(&self.connection.last_cache())
    }

    /// Fails with ENOSYS if the kernel should send no further opens of the kind that this capability names (R135). A backup
    /// has a frame, and counts its open files.
    fn stop_opens(&self, capability: InitFlags) -> Result<()> {
        if self.shows_one_snapshot() && self.frame.is_none() && !self.checks_readers() && self.kernel.offers(capability)
        {
            self.unopened.is_in_use.store(true, Ordering::Relaxed);
            self.facts.update(|facts| facts.lacks_opens = true);
            return Err(Errno::ENOSYS);
        }
        Ok(())
    }

    /// Returns true if a squash has begun after the kernel has stopped its opens. Only these could enforce it (R75).
    pub fn lacks_opens(&self) -> bool {
        self.unopened.is_in_use.load(Ordering::Relaxed) && self.checks_readers()
    }

    /// Returns true if each use of an inode needs a lookup. Its node has one path, which not each user may walk.
    fn needs_own_lookups(&self, found: &Metadata) -> bool {
        !found.is_dir() && found.as_proto().nlink > 1 && self.checks_readers()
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
        let path = match self.node() {
            Ok(node) => node.path,
            // The crash record of a file gives no path if the kernel has dropped its directory.
            Err(_) => Box::pin(self.find_node()).await.and_then(|()| self.node())?.path,
        };
        self.mount.snapshot_reads.fetch_add(1, Ordering::Relaxed);
        if let Some(observer) = self.mount.observer.get().filter(|_| self.mount.processes.shows(self.pid)) {
            observer(self.pid).await;
        }
        let client = self.reading_client().await;
        if self.mount.lacks_opens() { Err(Errno::EACCES) } else { Ok((path, client)) }
    }

    async fn reading_client(&self) -> Client {
        self.reading_client_of(&self.mount.connection.cache().await)
    }

    fn reading_client_of(&self, cache: &Cache) -> Client {
        let reader = self.reader(cache);
        cache.client().as_user(reader.uid, reader.gid, reader.groups)
    }

    fn attributes_at(&self, ino: u64, path: &SnapshotPath, found: &Metadata) -> (FileAttr, Duration) {
        let mut attributes = convert::attributes(self.mount.kernel.to_kernel(ino), found, &self.mount);
        // The kernel opens a device without a request. Its owner must not get it back after an administrator has taken it.
        if matches!(found.kind(), FileKind::CharDevice | FileKind::BlockDevice) && !self.mount.options.no_dev {
            attributes.perm = 0;
        }
        // A mount that was killed takes nothing back. So each path into it needs a request from time to time.
        let longest = if attributes.ino == fuser::INodeNo::ROOT { KEPT_TIME } else { WATCHED_TIME };
        (attributes, self.mount.kept_time(path).min(longest))
    }

    fn snapshot_entry(&self, found: Option<(Metadata, SnapshotPath)>, name_timeout: Duration) -> Entry {
        let Some((found, path)) = found else {
            return Entry { attributes: convert::ABSENT, attribute_timeout: Duration::ZERO, name_timeout };
        };
        let ino = self.mount.number_in_snapshot(&found);
        let (attributes, attribute_timeout) = self.attributes_at(ino, &path, &found);
        self.mount.snapshot_nodes.add(ino, Node { path, parent: self.ino });
        let name_timeout = if self.mount.needs_own_lookups(&found) { Duration::ZERO } else { name_timeout };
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
                let found = self.mount.snapshot_cache.find(&client, &dir, name).await.map_err(errno)?;
                Ok(self.snapshot_entry(found, self.mount.kept_time(&dir)))
            }
        }
    }

    /// Returns the function that answers the lookups of a listing, if the cache can. The kernel has to get each answer.
    pub fn lookups_in_snapshot(&self, cache: &Cache) -> Option<impl Fn(&[u8]) -> Option<Entry>> {
        if !self.mount.shows_one_snapshot() || self.mount.snapshot_nodes.is_crowded() {
            return None;
        }
        let dir = self.node().ok()?.path;
        let client = self.reading_client_of(cache);
        Some(move |name: &[u8]| {
            let found = self.mount.snapshot_cache.find_cached(&client, &dir, name)?;
            if self.mount.needs_own_lookups(&found.0) {
                return None;
            }
            Some(self.snapshot_entry(Some(found), self.mount.kept_time(&dir)))
        })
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
        let found = self.mount.snapshot_cache.metadata(&client, &path).await.map_err(errno)?;
        // The path of an inode in one snapshot leads to no other inode.
        if self.mount.shows_one_snapshot() || found.ino() == self.ino {
            Ok(self.attributes_at(self.ino, &path, &found))
        } else {
            Err(Errno::ESTALE)
        }
    }

    pub async fn opendir_in_snapshot(&self, mask: u32) -> Result<Opened> {
        self.mount.stop_opens(InitFlags::FUSE_NO_OPENDIR_SUPPORT)?;
        let mut parent = 0;
        if self.frame().is_none() {
            let (path, client) = self.place().await?;
            // R75: the kernel lets root pass. The first page proves the permission too, and the listing needs it anyway.
            let cache = &self.mount.snapshot_cache;
            if self.mount.checks_readers() && cache.is_enabled() {
                cache.read_dir(&client, &path, &[]).await.map_err(errno)?;
            } else if self.mount.checks_readers() {
                path.access(&client, mask).await.map_err(errno)?;
            }
            parent = self.node()?.parent;
        }
        let handle = self.add_directory(Listing::new(false, false, parent));
        Ok(Opened { handle, flags: FopenFlags::empty() })
    }

    /// Returns the listing of a directory that the kernel reads without an open.
    pub fn unopened_directory(&self) -> Result<Arc<MountedDirectory>> {
        let parent = self.node()?.parent;
        let new = || Arc::new(Mutex::new(Listing::new(false, false, parent)));
        Ok(Arc::clone(self.mount.unopened.directories.lock().get_or_insert((self.ino, self.pid), new)))
    }

    /// Returns the entries after a name, and whether they are the last ones. A removed snapshot does not look empty.
    pub async fn read_page_in_snapshot(&self, after: &[u8]) -> Result<(Page, bool)> {
        if let Some(frame) = self.frame() {
            return Ok((frame.page_after(after), true));
        }
        let (path, client) = self.place().await?;
        let page = if self.mount.shows_one_snapshot() {
            self.mount.snapshot_cache.read_dir(&client, &path, after).await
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
        if *IS_SAFE_FOR_FILES {
            self.mount.stop_opens(InitFlags::FUSE_NO_OPEN_SUPPORT)?;
        }
        let mut answer = FopenFlags::FOPEN_KEEP_CACHE;
        // A close ends locks. On a mount of one snapshot, the kernel keeps these itself.
        answer.set(FopenFlags::FOPEN_NOFLUSH, self.mount.shows_one_snapshot());
        if self.frame().is_some() {
            return Ok(Opened { handle: NO_HANDLE, flags: answer });
        }
        if convert::executes(flags) && !self.mount.options.no_suid && self.would_gain_rights().await? {
            return Err(Errno::EACCES);
        }
        let handle =
            self.mount.snapshot_files.add(self.new_handle(), self.open_kept().await?.into(), Stored::default());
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
        let unopened = &self.mount.unopened;
        let file = match unopened.take_file(self.ino, self.pid, offset) {
            Some(file) => file,
            None => self.file_in_snapshot(handle).await?,
        };
        if handle == NO_HANDLE {
            unopened.keep_file(self.ino, self.pid, offset + u64::from(size), &file);
        }
        file.read_at(offset, size as usize).await.map_err(errno)
    }

    async fn open_kept(&self) -> Result<Arc<SnapshotFile>> {
        let (path, client) = self.place().await?;
        Ok(Arc::new(self.mount.snapshot_cache.open(&client, &path).await.map_err(errno)?))
    }

    /// Returns an open file. A new session of the mount opens it again.
    pub async fn file_in_snapshot(&self, handle: FileHandle) -> Result<Arc<SnapshotFile>> {
        if handle == NO_HANDLE {
            return self.open_kept().await;
        }
        let Some(open) = self.mount.snapshot_files.get(handle) else {
            // An earlier process has answered the open.
            let file = self.open_kept().await?;
            self.mount.snapshot_files.add(handle, Arc::clone(&file).into(), Stored::default());
            return Ok(file);
        };
        let present = Arc::clone(&open.lock());
        if !present.client().is_ended() {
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
        let names = match listed_xattrs(&self.mount.snapshot_cache, &client, &path) {
            Some(xattrs) => xattrs.into_iter().map(|xattr| xattr.name).collect(),
            None => path.list_xattr(&client).await.map_err(errno)?,
        };
        Ok(names.into_iter().filter(|name| is_root || !name.starts_with(b"trusted.")).collect())
    }
}
