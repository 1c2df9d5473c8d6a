//! The work of the requests about `.snapshots` and the inodes below it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, InitFlags, OpenFlags, Whence};
use pando_client::internal::listed_xattrs;
use pando_client::{Cache, Client, FileKind, Metadata, SnapshotFile, SnapshotPath};
use pando_crash_records::Stored;
use tokio::sync::Mutex;

use super::nodes::Node;
use super::unopened::{IS_SAFE_FOR_FILES, NO_HANDLE};
use super::{KEPT_TIME, Snapshots, WATCHED_TIME};
use crate::Result;
use crate::handles::listing::{Listing, Page, Source};
use crate::options::IdMap;
use crate::requests::attributes::check_supported;
use crate::requests::call::{Call, Rights};
use crate::requests::convert::{self, errno};
use crate::requests::data::{Opened, seek};
use crate::requests::directory::{Listed, R_OK};
use crate::requests::names::Entry;

/// The bits of a mode with which a program runs as its owner, and as its group.
const SETUID_BIT: u16 = 0o4000;
const SETGID_BITS: u16 = 0o2010;

/// A request about an inode in a snapshot. The [`Call`] in it has the inode and the user.
#[derive(derive_more::Deref)]
pub struct SnapshotCall(pub Call);

impl SnapshotCall {
    pub(super) fn state(&self) -> &Snapshots {
        &self.mount.snapshots
    }

    fn node(&self) -> Result<Node> {
        self.state().nodes.get(self.ino).ok_or(Errno::ESTALE)
    }

    /// Returns the path of the inode, and a client for a read that the kernel has allowed.
    async fn place(&self) -> Result<(SnapshotPath, Client)> {
        let path = match self.node() {
            Ok(node) => node.path,
            // The crash record of a file gives no path if the kernel has dropped its directory.
            Err(_) => Box::pin(self.find_node()).await.and_then(|()| self.node())?.path,
        };
        self.state().reads.fetch_add(1, Ordering::Relaxed);
        if let Some(observer) = self.state().observer.get().filter(|_| self.mount.processes.shows(self.pid)) {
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
        (attributes, self.state().kept_time(path).min(longest))
    }

    fn entry_of(&self, found: Option<(Metadata, SnapshotPath)>, name_timeout: Duration) -> Entry {
        let Some((found, path)) = found else {
            return Entry { attributes: convert::ABSENT, attribute_timeout: Duration::ZERO, name_timeout };
        };
        let ino = self.state().number_of(&found);
        let (attributes, attribute_timeout) = self.attributes_at(ino, &path, &found);
        self.state().nodes.add(ino, Node { path, parent: self.ino });
        let name_timeout = if self.mount.needs_own_lookups(&found) { Duration::ZERO } else { name_timeout };
        Entry { attributes, attribute_timeout, name_timeout }
    }

    /// Answers the lookup of `.snapshots` in a live directory that has no real entry of this name.
    pub async fn lookup_snapshots(&self, cache: &Cache) -> Result<Entry> {
        let found = cache.inode(self.ino, self.reader(cache)).snapshots().await.map_err(errno)?;
        Ok(self.entry_of(found, Duration::ZERO))
    }

    pub async fn lookup(self, name: Vec<u8>) -> Result<Entry> {
        // The kernel asks for `.` and `..` to find the inode of a file handle and its path.
        match (&name[..], self.frame()) {
            (b".", _) | (b"..", Some(_)) => self.entry_by_number().await,
            (b"..", None) => self.lookup_parent().await,
            (_, Some(frame)) => Self(self.at(frame.find(&name).ok_or(Errno::ENOENT)?)).entry_by_number().await,
            (_, None) => {
                let (dir, client) = self.place().await?;
                let found = self.state().cache.find(&client, &dir, &name).await.map_err(errno)?;
                Ok(self.entry_of(found, self.state().kept_time(&dir)))
            }
        }
    }

    /// Returns the function that answers the lookups of a listing, if the cache can. The kernel has to get each answer.
    pub fn cached_lookups(&self, cache: &Cache) -> Option<impl Fn(&[u8]) -> Option<Entry>> {
        if !self.state().shows_one() || self.state().nodes.is_crowded() {
            return None;
        }
        let dir = self.node().ok()?.path;
        let client = self.reading_client_of(cache);
        Some(move |name: &[u8]| {
            let found = self.state().cache.find_cached(&client, &dir, name)?;
            if self.mount.needs_own_lookups(&found.0) {
                return None;
            }
            Some(self.entry_of(Some(found), self.state().kept_time(&dir)))
        })
    }

    /// Answers a lookup that leads to the inode of the request.
    async fn entry_by_number(&self) -> Result<Entry> {
        if self.frame().is_none() && self.node().is_err() {
            Box::pin(self.find_node()).await?;
        }
        let (attributes, timeout) = self.find_attributes().await?;
        if self.frame().is_none() {
            self.state().nodes.add(self.ino, self.node()?);
        }
        Ok(Entry { attributes, attribute_timeout: timeout, name_timeout: timeout })
    }

    /// Asks the cluster for the place of an inode that the mount does not know. Its file handle may be of an earlier mount.
    async fn find_node(&self) -> Result<()> {
        let nodes = &self.state().nodes;
        let client = self.reading_client().await;
        let path = match &self.state().top {
            Some(top) => top.find_by_lasting_number(&client, self.ino).await,
            None => client.find_in_snapshots(self.ino, nodes.last_path().as_ref()).await,
        };
        let path = path.map_err(errno)?.ok_or(Errno::ESTALE)?;
        let parent = self.state().number_of(&path.parent(&client).await.map_err(errno)?);
        nodes.remember(self.ino, Node { path, parent });
        Ok(())
    }

    async fn lookup_parent(&self) -> Result<Entry> {
        let parent = self.at(self.node()?.parent);
        if self.state().contains(parent.ino) {
            return Self(parent).entry_by_number().await;
        }
        let entry = parent.lookup_dots(&self.mount.connection.cache().await, false).await?;
        // The thread goes on to search the listing of that directory for the name of this inode.
        self.state().reconnecting.lock().put(self.pid, (parent.ino, self.ino));
        Ok(entry)
    }

    pub async fn getattr(self, _: Option<FileHandle>) -> Result<(FileAttr, Duration)> {
        self.find_attributes().await
    }

    async fn find_attributes(&self) -> Result<(FileAttr, Duration)> {
        if let Some(frame) = self.frame() {
            return Ok((self.attributes_in_frame(frame), KEPT_TIME));
        }
        let (path, client) = self.place().await?;
        let found = self.state().cache.metadata(&client, &path).await.map_err(errno)?;
        // The path of an inode in one snapshot leads to no other inode.
        if self.state().shows_one() || found.ino() == self.ino {
            Ok(self.attributes_at(self.ino, &path, &found))
        } else {
            Err(Errno::ESTALE)
        }
    }

    pub async fn readlink(self) -> Result<Bytes> {
        let (path, client) = self.place().await?;
        path.read_link(&client).await.map_err(errno)
    }

    pub async fn opendir(self) -> Result<Opened> {
        self.mount.stop_opens(InitFlags::FUSE_NO_OPENDIR_SUPPORT)?;
        let mut parent = 0;
        if self.frame().is_none() {
            let (path, client) = self.place().await?;
            // R75: the kernel lets root pass. The first page proves the permission too, and the listing needs it anyway.
            let cache = &self.state().cache;
            if self.mount.checks_readers() && cache.is_enabled() {
                cache.read_dir(&client, &path, &[]).await.map_err(errno)?;
            } else if self.mount.checks_readers() {
                path.access(&client, R_OK).await.map_err(errno)?;
            }
            parent = self.node()?.parent;
        }
        let handle = self.add_directory(Listing::new(false, false, parent));
        Ok(Opened { handle, flags: FopenFlags::empty() })
    }

    pub async fn readdir(self, handle: FileHandle, offset: u64) -> Result<Listed> {
        let key = (self.ino, self.pid);
        let open = if handle == NO_HANDLE {
            let parent = self.node()?.parent;
            let new = || Arc::new(Mutex::new(Listing::new(false, false, parent)));
            Arc::clone(self.state().unopened.directories.lock().get_or_insert(key, new))
        } else {
            self.mount.directories.get(handle).ok_or(Errno::EBADF)?
        };
        let mut listing = open.lock_owned().await;
        let cache = self.mount.connection.cache().await;
        if offset == 0 {
            listing.forget_pages();
        }
        let read = |after| self.read_page(after);
        listing.seek(offset, &Source { dir: self.ino, recent: &self.mount.recent_pages, read }).await?;
        let listed = Listed { call: self.0, cache, listing, offset };
        if handle == NO_HANDLE && listed.entries().next().is_none() {
            listed.call.mount.snapshots.unopened.directories.lock().pop(&key);
        }
        Ok(listed)
    }

    /// Returns the entries after a name, and whether they are the last ones. A removed snapshot does not look empty.
    async fn read_page(&self, after: Vec<u8>) -> Result<(Page, bool)> {
        if let Some(frame) = self.frame() {
            return Ok((frame.page_after(&after), true));
        }
        let (path, client) = self.place().await?;
        let page = if self.state().shows_one() {
            self.state().cache.read_dir(&client, &path, &after).await
        } else {
            path.read_dir(&client, &after).await
        };
        let (entries, is_last) = page.map_err(errno)?;
        let numbered = entries.iter().map(|entry| {
            let ino = entry.metadata().map_or(entry.ino(), |found| self.state().number_of(found));
            (entry.name(), ino, entry.kind())
        });
        Ok((Page::new(self.ino, numbered), is_last))
    }

    pub async fn open(self, flags: OpenFlags) -> Result<Opened> {
        if convert::writes(flags) {
            return Err(Errno::EROFS);
        }
        if *IS_SAFE_FOR_FILES {
            self.mount.stop_opens(InitFlags::FUSE_NO_OPEN_SUPPORT)?;
        }
        let mut answer = FopenFlags::FOPEN_KEEP_CACHE;
        // A close ends locks. On a mount of one snapshot, the kernel keeps these itself.
        answer.set(FopenFlags::FOPEN_NOFLUSH, self.state().shows_one());
        if self.frame().is_some() {
            return Ok(Opened { handle: NO_HANDLE, flags: answer });
        }
        if convert::executes(flags) && !self.mount.options.no_suid && self.would_gain_rights().await? {
            return Err(Errno::EACCES);
        }
        let handle = self.state().files.add(self.new_handle(), self.open_kept().await?.into(), Stored::default());
        Ok(Opened { handle, flags: answer })
    }

    /// Returns true if the program would run with rights that its caller lacks. Nobody can repair a program in a snapshot.
    async fn would_gain_rights(&self) -> Result<bool> {
        let (uid, gid) = self.local_ids();
        if uid == 0 {
            return Ok(false);
        }
        let (found, _) = self.find_attributes().await?;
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

    pub async fn read(self, handle: FileHandle, offset: u64, size: u32, _fills_pages: bool) -> Result<Bytes> {
        if let Some(frame) = self.frame() {
            return Ok(frame.read(offset, size));
        }
        let unopened = &self.state().unopened;
        let file = match unopened.take_file(self.ino, self.pid, offset) {
            Some(file) => file,
            None => self.open_file(handle).await?,
        };
        if handle == NO_HANDLE {
            unopened.keep_file(self.ino, self.pid, offset + u64::from(size), &file);
        }
        file.read_at(offset, size as usize).await.map_err(errno)
    }

    pub async fn lseek(self, handle: FileHandle, offset: u64, whence: Whence) -> Result<u64> {
        if let Some(frame) = self.frame() {
            return frame.seek(offset, whence == Whence::Data);
        }
        seek(self.open_file(handle).await?.uncached(), offset, whence).await.map_err(errno)
    }

    pub async fn fsync(self, _: FileHandle) -> Result<()> {
        Ok(())
    }

    pub async fn release(self, handle: FileHandle) -> Result<()> {
        self.state().locks.release(self.ino, handle);
        self.state().files.remove(handle);
        Ok(())
    }

    async fn open_kept(&self) -> Result<Arc<SnapshotFile>> {
        let (path, client) = self.place().await?;
        Ok(Arc::new(self.state().cache.open(&client, &path).await.map_err(errno)?))
    }

    /// Returns an open file. A new session of the mount opens it again.
    async fn open_file(&self, handle: FileHandle) -> Result<Arc<SnapshotFile>> {
        if handle == NO_HANDLE {
            return self.open_kept().await;
        }
        let Some(open) = self.state().files.get(handle) else {
            // An earlier process has answered the open.
            let file = self.open_kept().await?;
            self.state().files.add(handle, Arc::clone(&file).into(), Stored::default());
            return Ok(file);
        };
        let present = Arc::clone(&open.lock());
        if !present.client().is_ended() {
            return Ok(present);
        }
        self.open_kept().await.inspect(|reopened| *open.lock() = Arc::clone(reopened))
    }

    pub async fn getxattr(self, name: Vec<u8>) -> Result<Bytes> {
        let name = &name[..];
        if let Some(value) = self.xattr_of_mount(name).await {
            return Ok(value);
        }
        if !self.is_acl(name) {
            check_supported(name)?;
        }
        if self.frame().is_some() {
            return Err(Errno::ENODATA);
        }
        let (path, client) = self.place().await?;
        // The kernel asks for the ACL of each file that another user owns.
        if self.is_acl(name)
            && let Some(found) = self.state().cache.cached_metadata(&client, &path)
            && found.as_proto().mode_with_acl.is_none()
        {
            return Err(Errno::ENODATA);
        }
        let is_stored = self.is_acl(name) || is_in_namespace(name);
        let value = match listed_xattrs(&self.state().cache, &client, &path) {
            Some(all) if is_stored => all.into_iter().find(|xattr| xattr.name == name).ok_or(Errno::ENODATA)?.value,
            _ => path.get_xattr(&client, name).await.map_err(errno)?,
        };
        if self.is_acl(name) { self.map_acl(&value, IdMap::to_local) } else { Ok(value) }
    }

    /// Returns the names of the extended attributes that the user of the request may see.
    pub async fn listxattr(self) -> Result<Bytes> {
        if self.frame().is_some() {
            return Ok(Bytes::new());
        }
        let (path, client) = self.place().await?;
        let is_root = self.caller(Rights::Ids).uid == 0;
        let mut names: Vec<Bytes> = match listed_xattrs(&self.state().cache, &client, &path) {
            Some(xattrs) => xattrs.into_iter().map(|xattr| xattr.name).collect(),
            None => path.list_xattr(&client).await.map_err(errno)?,
        };
        names.retain(|name| is_root || !name.starts_with(b"trusted."));
        Ok(self.xattr_list(&names))
    }
}

/// Returns true if an inode can have an attribute of this name. The rank has an error for each other name.
fn is_in_namespace(name: &[u8]) -> bool {
    let namespaces = [&b"user."[..], b"trusted.", b"security."];
    namespaces.iter().any(|prefix| name.strip_prefix(*prefix).is_some_and(|rest| !rest.is_empty()))
}
