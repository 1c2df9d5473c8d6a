//! Requests about the names in a directory.

use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, INodeNo, OpenFlags, Owner, RenameFlags};
use pando_client::{AttributeChanges, Cache, CachedFile, Caller, Covered, FileKind, Ino, Metadata, RenameMode};
use pando_proto::snapshots::DIRECTORY;
use rustix::fs::OFlags;

use crate::Result;
use crate::requests::call::{Call, Rights, as_user};
use crate::requests::convert::{self, errno};
use crate::requests::data::Opened;
use crate::snapshots::call::SnapshotCall;

/// Time within which the kernel repeats a system call that has got ESTALE.
const RETRY_TIME: Duration = Duration::from_secs(1);
/// Attempts to open a file whose name other clients replace again and again.
const MAX_OPEN_ATTEMPTS: usize = 256;

/// Answer about a name. An absent name has the inode number 0.
pub struct Entry {
    pub attributes: FileAttr,
    pub attribute_timeout: Duration,
    pub name_timeout: Duration,
}

/// Converts the error for a directory that was removed. Such a directory has no names, and takes none.
fn in_directory(error: Errno) -> Errno {
    if error == Errno::ESTALE { Errno::ENOENT } else { error }
}

impl Call {
    async fn entry(&self, cache: &Cache, name: &[u8], found: Covered<Option<Metadata>>) -> Entry {
        let kernel = &self.mount.kernel;
        let Covered { value, coverage } = found;
        let Some(value) = value else {
            let name_timeout = kernel.keep_name(cache, self.ino, name, Covered { value: None, coverage });
            return Entry { attributes: convert::ABSENT, attribute_timeout: Duration::ZERO, name_timeout };
        };
        let found = Covered { value, coverage };
        let (attributes, timeout) = self.attributes(cache, &found);
        if found.value.is_file() {
            self.mount.listing_credit.note_use();
            kernel.update_pages(cache, &found.value, None).await;
        }
        if found.value.is_dir()
            && let Some(ino) = self.note_directory(name, found.value.ino()).await
        {
            let attributes = FileAttr { ino, ..attributes };
            return Entry { attributes, attribute_timeout: Duration::ZERO, name_timeout: Duration::ZERO };
        }
        let name_timeout =
            kernel.keep_name(cache, self.ino, name, Covered { value: Some(found.value.ino()), coverage });
        // An invalidation misses an inode that the kernel is just creating. The expiry of the name repeats it, but only if
        // the same lease covers the name and the inode.
        let is_repeated = !found.value.is_dir() && found.value.nlink() == 1 && !name_timeout.is_zero();
        Entry { attributes, attribute_timeout: if is_repeated { timeout } else { Duration::ZERO }, name_timeout }
    }

    /// Notes that the kernel gets a directory under a name. Returns a stand-in if it cannot move its old name (R112).
    async fn note_directory(&self, name: &[u8], ino: u64) -> Option<INodeNo> {
        let kernel = &self.mount.kernel;
        let is_retry = kernel.moved_dirs.lock().is_retry(self.pid, self.ino, ino);
        if is_retry && self.system_call().await.is_some_and(|call| call.renames()) {
            return Some(INodeNo(kernel.moved_dirs.lock().add_stand_in(self.pid, self.ino, name, ino)));
        }
        let has_moved = kernel.moved_dirs.lock().note_lookup(self.pid, self.ino, name, ino);
        if has_moved {
            kernel.invalidate_attributes(self.ino);
        }
        None
    }

    /// Moves or removes the old names of moved directories, before the caller repeats their lookups in this one (R112).
    pub async fn prepare_retry(&self) {
        let root = self.mount.kernel.to_cluster(INodeNo::ROOT);
        let new_paths = self.mount.kernel.moved_dirs.lock().take_new_paths(self.pid, self.ino, root);
        // Only a caller that is known to rename gets a stand-in.
        if !new_paths.is_empty() && self.system_call().await.is_none() {
            Box::pin(self.walk_to_moved_dirs(new_paths)).await;
        }
        let old_names = self.mount.kernel.moved_dirs.lock().note_walk(self.pid, self.ino);
        // A stand-in also works for a directory that is in use, and leaves the mounts below it alone.
        if old_names.is_empty() || self.system_call().await.is_some_and(|call| call.renames()) {
            return;
        }
        for place in old_names {
            Box::pin(self.mount.kernel.remove_name(place)).await;
        }
    }

    async fn created(&self, cache: &Cache, name: &[u8], created: Covered<Metadata>) -> Entry {
        self.note_work(cache);
        self.mount.kernel.forget_name(self.ino, name);
        self.entry(cache, name, Covered { value: Some(created.value), coverage: created.coverage }).await
    }

    /// Answers the lookup of `.` or `..`, with which the kernel finds the inode of a file handle and its path.
    pub async fn lookup_dots(&self, cache: &Cache, is_parent: bool) -> Result<Entry> {
        let metadata = async |ino| cache.inode(ino, Caller::default()).metadata().await.map_err(errno);
        let mut found = metadata(self.ino).await?;
        if is_parent && self.mount.kernel.to_kernel(self.ino) != INodeNo::ROOT {
            let parent = found.value.as_proto().parent;
            // The root of the cluster lies outside a mount of another directory.
            if parent == 0 || parent == Ino::ROOT.0 && self.mount.kernel.to_cluster(INodeNo::ROOT) != parent {
                return Err(Errno::ESTALE);
            }
            found = metadata(parent).await?;
        }
        let (attributes, _) = self.attributes(cache, &found);
        self.mount.kernel.update_pages(cache, &found.value, None).await;
        self.mount.kernel.moved_dirs.lock().note_dots(found.value.ino());
        Ok(Entry { attributes, attribute_timeout: Duration::ZERO, name_timeout: Duration::ZERO })
    }

    /// Reads the target of a symlink now, because the symlink may be replaced before the kernel asks for it.
    async fn keep_link_target(&self, cache: &Cache, ino: u64) -> Result<()> {
        if self.mount.link_targets.lock().get(&ino).is_none() {
            let target = cache.inode(ino, Caller::default()).read_link().await.map_err(errno)?;
            // The copy does not keep the buffer of a larger message alive.
            self.mount.link_targets.lock().put(ino, Bytes::copy_from_slice(&target));
        }
        Ok(())
    }

    pub async fn lookup(self, name: Vec<u8>) -> Result<Entry> {
        let cache = self.mount.connection.cache().await;
        if name == b"." || name == b".." {
            return Box::pin(self.lookup_dots(&cache, name == b"..")).await;
        }
        let is_retry = self.mount.retrying.lock().peek(&self.pid).is_some_and(|at| at.elapsed() < RETRY_TIME);
        for _ in 0..MAX_OPEN_ATTEMPTS {
            let found =
                cache.inode(self.ino, self.reader(&cache)).find(&name).await.map_err(errno).map_err(in_directory)?;
            if name == DIRECTORY.as_bytes() && found.value.as_ref().is_none_or(Metadata::is_in_snapshot) {
                return Box::pin(SnapshotCall(self).lookup_snapshots(&cache)).await;
            }
            // Another client has replaced a file between lookup and open. The kernel does not try a third time, so the
            // file stays open for a moment.
            if let Some(file) = found.value.as_ref().filter(|found| is_retry && found.is_file()) {
                match Box::pin(cache.inode(file.ino(), Caller::default()).open(false, 0)).await.map_err(errno) {
                    Err(Errno::ESTALE) => continue,
                    file => drop(pando_rpc::spawn(async move { (tokio::time::sleep(RETRY_TIME).await, drop(file)) })),
                }
                self.mount.retrying.lock().pop(&self.pid);
            }
            if let Some(link) = found.value.as_ref().filter(|found| found.is_symlink()) {
                match Box::pin(self.keep_link_target(&cache, link.ino())).await {
                    Err(Errno::ESTALE) => continue,
                    kept => kept?,
                }
            }
            return Ok(self.entry(&cache, &name, found).await);
        }
        Err(Errno::ESTALE)
    }

    pub async fn create_node(self, name: Vec<u8>, kind: FileKind, mode: u32, device: u32) -> Result<Entry> {
        let cache = self.mount.connection.cache().await;
        let created = as_user!(self, cache, Rights::to_create(mode), |dir| dir.create_node(&name, kind, mode, device));
        Ok(self.created(&cache, &name, created.map_err(in_directory)?).await)
    }

    pub async fn symlink(self, name: Vec<u8>, target: Vec<u8>) -> Result<Entry> {
        let cache = self.mount.connection.cache().await;
        let created =
            as_user!(self, cache, Rights::Ids, |dir| dir.create_symlink(&name, &target)).map_err(in_directory)?;
        self.mount.link_targets.lock().put(created.value.ino(), target.into());
        Ok(self.created(&cache, &name, created).await)
    }

    pub async fn link(self, name: Vec<u8>, existing: u64) -> Result<Entry> {
        if Ino(existing).is_in_snapshot() {
            return Err(Errno::EXDEV);
        }
        self.mount.check_content(existing).and(self.mount.check_damage(existing))?;
        let cache = self.mount.connection.cache().await;
        let created = as_user!(self, cache, Rights::Ids, |dir| dir.create_link(&name, existing))?;
        Ok(self.created(&cache, &name, created).await)
    }

    pub async fn create(self, name: Vec<u8>, mode: u32, flags: OpenFlags) -> Result<(Entry, Opened)> {
        let cache = self.mount.connection.cache().await;
        for _ in 0..MAX_OPEN_ATTEMPTS {
            let opened = match as_user!(self, cache, Rights::to_create(mode), |dir| dir.create(&name, mode)) {
                Err(Errno::EEXIST) if !convert::flags(flags).contains(OFlags::EXCL) => {
                    Box::pin(self.open_existing(&cache, &name, flags)).await?
                }
                created => Some(created.map_err(in_directory)?),
            };
            if let Some((mut file, found)) = opened {
                // The waits come first, so that a request that ends early leaves no open file.
                let ino = found.value.ino();
                let mode = self.open_mode(ino, &mut file, flags).await;
                let entry = self.created(&cache, &name, found.clone()).await;
                return Ok((entry, self.opened(ino, file, mode, mode.uses_pages.then_some(&found), found.value.len())));
            }
        }
        Err(Errno::ESTALE)
    }

    /// Creates and opens a file without a name, for `O_TMPFILE`.
    pub async fn create_unnamed(self, mode: u32, flags: OpenFlags) -> Result<(Entry, Opened)> {
        let cache = self.mount.connection.cache().await;
        let is_linkable = !convert::flags(flags).contains(OFlags::EXCL);
        let created = as_user!(self, cache, Rights::to_create(mode), |dir| dir.create_unnamed(mode, is_linkable));
        let (mut file, value) = created.map_err(in_directory)?;
        let found = Covered { value, coverage: None };
        let (attributes, _) = self.attributes(&cache, &found);
        self.mount.kernel.update_pages(&cache, &found.value, None).await;
        let entry = Entry { attributes, attribute_timeout: Duration::ZERO, name_timeout: Duration::ZERO };
        let mode = self.open_mode(found.value.ino(), &mut file, flags).await;
        Ok((entry, self.opened(found.value.ino(), file, mode, mode.uses_pages.then_some(&found), 0)))
    }

    /// Opens a file that another client has created since the kernel's lookup. The kernel neither checks the permissions
    /// nor truncates the file then. Returns `None` if the file was removed again.
    async fn open_existing(
        &self,
        cache: &Cache,
        name: &[u8],
        flags: OpenFlags,
    ) -> Result<Option<(CachedFile, Covered<Metadata>)>> {
        let Some(found) = cache.inode(self.ino, self.reader(cache)).find(name).await.map_err(errno)?.value else {
            return Ok(None);
        };
        if !found.is_file() {
            // The kernel looks the name up again.
            return Err(Errno::ESTALE);
        }
        if !convert::flags(flags).contains(OFlags::TRUNC) {
            self.mount.check_damage(found.ino())?;
        }
        let inode = cache.inode(found.ino(), self.caller(Rights::Groups));
        let file = match inode.open(convert::writes(flags), convert::access_mask(flags)).await.map_err(errno) {
            Err(Errno::ESTALE) => return Ok(None),
            // Only the kernel knows all rights of the caller. It looks the name up again, and checks them.
            Err(Errno::EACCES) => return Err(Errno::ESTALE),
            file => file?,
        };
        let size = convert::flags(flags).contains(OFlags::TRUNC).then_some(0);
        let found = inode.set_attributes(AttributeChanges { size, ..AttributeChanges::default() }, false).await;
        let found = found.map_err(errno)?.value;
        self.mount.end_damage(found.ino());
        Ok(Some((file, Covered { value: found, coverage: None })))
    }

    /// Returns true if a name leads to a file that has lost changes (R141).
    async fn is_damaged_file(&self, cache: &Cache, dir: u64, name: &[u8]) -> Result<bool> {
        if !self.mount.aftermath.has_loss() {
            return Ok(false);
        }
        let found = Box::pin(cache.inode(dir, self.reader(cache)).find(name)).await.map_err(errno)?.value;
        Ok(found.is_some_and(|found| found.is_file() && self.mount.is_damaged(found.ino())))
    }

    pub async fn unlink(self, name: Vec<u8>) -> Result<()> {
        let cache = self.mount.connection.cache().await;
        // R141: a stopped program may clean up. Any other removal could tell somebody that its work is done.
        if !self.is_damaged_file(&cache, self.ino, &name).await? {
            self.mount.check_program(self.pid)?;
        }
        let remover = self.remover(&cache);
        as_user!(self, cache, Rights::Ids, |dir| dir.by_remover(remover.clone()).remove_file(&name))
            .map(|()| self.mount.kernel.forget_name(self.ino, &name))
    }

    pub async fn rmdir(self, name: Vec<u8>) -> Result<()> {
        let cache = self.mount.connection.cache().await;
        let remover = self.remover(&cache);
        as_user!(self, cache, Rights::Ids, |dir| dir.by_remover(remover.clone()).remove_dir(&name))
            .map(|()| self.mount.kernel.forget_name(self.ino, &name))
    }

    /// Renames an entry. With `whiteout`, the old name gets the mark of overlay file systems for a deleted name.
    pub async fn rename(
        self,
        from: Vec<u8>,
        to_dir: u64,
        to: Vec<u8>,
        flags: RenameFlags,
        whiteout: Option<Owner>,
        is_under_stand_in: bool,
    ) -> Result<()> {
        let mode = match flags - RenameFlags::RENAME_WHITEOUT {
            flags if flags.is_empty() => RenameMode::Replace,
            RenameFlags::RENAME_NOREPLACE => RenameMode::NoReplace,
            RenameFlags::RENAME_EXCHANGE => RenameMode::Exchange,
            _ => return Err(Errno::EINVAL),
        };
        let cache = self.mount.connection.cache().await;
        // R141: other mounts would take the file under its final name for a whole one.
        if self.is_damaged_file(&cache, self.ino, &from).await? {
            return Err(Errno::EIO);
        }
        self.mount.kernel.moved_dirs.lock().begin_rename(self.pid);
        let renamed = as_user!(self, cache, Rights::Ids, |dir| dir.rename(&from, to_dir, &to, mode))?;
        let names = [(self.ino, &from[..]), (to_dir, &to[..])];
        if is_under_stand_in {
            self.mount.kernel.expire_renamed(names);
        } else {
            self.mount.kernel.rename(&cache, names, mode == RenameMode::Exchange, renamed.coverage);
        }
        self.mount.kernel.moved_dirs.lock().rename(names, mode == RenameMode::Exchange);
        let syncs = self.mount.options.syncs_at_close;
        if let Some(owner) = whiteout {
            let call = self.owned_by(owner);
            as_user!(call, cache, Rights::Ids, |dir| dir.create_node(&from, FileKind::CharDevice, 0, 0))?;
        }
        // After an error, the kernel would keep the old name. So the next fsync reports it instead.
        if syncs {
            Box::pin(cache.flush()).await;
        }
        Ok(())
    }
}
