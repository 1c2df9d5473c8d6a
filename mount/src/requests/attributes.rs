//! Requests about the attributes of an inode.

use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, INodeNo, XattrFlags};
use pando_client::{AttributeChanges, Cache, Caller, Covered, Metadata};
use pando_proto::acl::{self, Acl};
use rustix::thread::CapabilitySet;

use crate::Result;
use crate::kernel_cache::pages::Asker;
use crate::mount_table::{
    DROPPED_BYTES_ATTRIBUTE, LOSS_ATTRIBUTE, RIGHT_ATTRIBUTE, SNAPSHOT_ATTRIBUTE, SOURCE_ATTRIBUTE,
};
use crate::options::IdMap;
use crate::requests::call::{Call, Rights, as_user, is_squashed, may_write, outlast_program};
use crate::requests::convert::{self, errno};

impl Call {
    /// Converts attributes, and returns the time for which the kernel may keep them.
    pub fn attributes(&self, cache: &Cache, found: &Covered<Metadata>) -> (FileAttr, Duration) {
        let (mount, ino) = (&self.mount, found.value.ino());
        let mut attributes = convert::attributes(mount.kernel.to_kernel(ino), &found.value, mount);
        // R141: make reads a file only if that is newer than what was made of it.
        if found.value.is_file() && mount.is_damaged(ino) {
            [attributes.mtime, attributes.ctime] = [std::time::SystemTime::now(); 2];
        }
        if !found.value.is_file() {
            mount.last_attributes.put(attributes, &mount.records);
        }
        if !self.is_visible() {
            mount.shown_owners.lock().put(ino, found.value.uid());
        }
        let timeout = mount.kernel.keep_attributes(cache, found, self.pid);
        let expects_retry = found.value.is_dir() && mount.kernel.moved_dirs.lock().expects_retry_in(ino);
        (attributes, if expects_retry { Duration::ZERO } else { timeout })
    }

    /// Returns the attributes. `handle` is the open file for which the kernel asks.
    pub async fn getattr(self, handle: Option<FileHandle>) -> Result<(FileAttr, Duration)> {
        let cache = self.mount.connection.cache().await;
        let kernel = &self.mount.kernel;
        if handle.is_none() {
            if let Some(attributes) = self.answer_probe() {
                return Ok((attributes, Duration::ZERO));
            }
            self.prepare_retry().await;
        }
        let open = handle.and_then(|handle| self.mount.files.get(handle));
        // R94: the size in the cluster would make a read end early, without an error.
        if open.as_ref().is_some_and(|open| open.last_file().has_lost_content()) {
            return Err(Errno::ESTALE);
        }
        self.mount.check_content(self.ino)?;
        kernel.pages(|pages| pages.note_question(self.ino));
        let _request = open.is_some().then(|| kernel.begin_size_request(self.ino, self.pid));
        let (attributes, timeout) = match cache.inode(self.ino, Caller::default()).metadata().await.map_err(errno) {
            Err(Errno::ESTALE) => {
                let last = self.mount.last_attributes.get(kernel.to_kernel(self.ino));
                (FileAttr { nlink: 0, ..last.ok_or(Errno::ESTALE)? }, Duration::ZERO)
            }
            found => {
                let found = found?;
                let answer = self.attributes(&cache, &found);
                let open = open.filter(|_| found.value.is_file());
                kernel.pages(|pages| pages.note_return(self.ino, self.pid));
                let file = open.as_ref().map(|open| open.last_file());
                let asker = if open.is_some() { Some(self.asker().await) } else { None };
                kernel.update_pages_for(&cache, &found.value, file.as_deref(), asker).await;
                if asker.is_some_and(|asker| asker.seeks == Some(true)) {
                    Box::pin(self.lower_kernel_size(answer.0)).await;
                }
                open.inspect(|open| self.note_reader(open));
                answer
            }
        };
        if timeout.is_zero() {
            kernel.wait_for_walk(&cache, self.ino).await;
        }
        Ok((attributes, timeout))
    }

    /// Returns the caller of a request for the size of an open file. Its call matters only if the file has shrunk (R111).
    async fn asker(&self) -> Asker {
        let is_shrinking = self.mount.kernel.pages(|pages| pages.is_shrinking(self.ino));
        let call = if is_shrinking { self.system_call().await } else { None };
        Asker { thread: self.pid, seeks: call.map(|call| call.seeks()) }
    }

    /// Changes attributes. `is_open`: the right to change the size comes from an open file, as with ftruncate(2).
    pub async fn setattr(self, mut changes: AttributeChanges, is_open: bool) -> Result<(FileAttr, Duration)> {
        let cache = self.mount.connection.cache().await;
        let options = &self.mount.options;
        changes.uid = changes.uid.map(|uid| options.uids.to_cluster(uid));
        changes.gid = changes.gid.map(|gid| options.gids.to_cluster(gid));
        let attempt = async |rights| {
            let inode = cache.inode(self.ino, self.caller(rights));
            outlast_program(|| inode.set_attributes(changes, is_open)).await
        };
        let mut outcome = attempt(Rights::to_create(changes.mode.unwrap_or(0))).await;
        if matches!(outcome, Err(Errno::EACCES | Errno::EPERM)) {
            outcome = Box::pin(attempt(Rights::Groups)).await;
        }
        // The cluster silently drops a setgid bit that needs a privilege.
        let is_incomplete = |found: &Covered<Metadata>| changes.mode.is_some_and(|mode| mode != found.value.mode());
        if (matches!(outcome, Err(Errno::EACCES | Errno::EPERM)) || outcome.as_ref().is_ok_and(is_incomplete))
            && Box::pin(self.has_privileges_over_inode(&cache, &changes)).await?
        {
            outcome = Box::pin(attempt(Rights::All)).await;
        }
        let found = outcome?;
        if changes.size == Some(0) {
            self.mount.end_damage(self.ino);
        }
        let answer = self.attributes(&cache, &found);
        // During a truncation the kernel writes no pages, so their removal would wait for ever. It removes them itself.
        if changes.size.is_none() && found.value.is_file() {
            self.mount.kernel.update_pages(&cache, &found.value, None).await;
        }
        self.mount.kernel.pages(|pages| pages.set_size(self.ino, found.value.len()));
        Ok(answer)
    }

    /// Returns true if the caller may make changes that its ids do not allow (R62). For these changes, the kernel has
    /// checked the owner that it knows, which another mount may have replaced long ago.
    async fn has_privileges_over_inode(&self, cache: &Cache, changes: &AttributeChanges) -> Result<bool> {
        let present = cache.inode(self.ino, Caller::default()).metadata().await.map_err(errno)?.value;
        if !self.is_visible() {
            // The kernel repeats a call with a path after ESTALE, and gets the present owner for that.
            let is_known = self.mount.shown_owners.lock().get(&self.ino) == Some(&present.uid());
            return if is_known { Ok(true) } else { Err(Errno::ESTALE) };
        }
        let needed = if changes.uid.is_some() || changes.gid.is_some() {
            CapabilitySet::CHOWN
        } else if changes.mode.is_some() {
            if self.is_owner_of(&present) { CapabilitySet::FSETID } else { CapabilitySet::FOWNER }
        } else {
            CapabilitySet::FOWNER | CapabilitySet::DAC_OVERRIDE
        };
        Ok(self.mount.processes.has_capability_over(self.pid, needed, present.uid()))
    }

    pub async fn readlink(self) -> Result<Bytes> {
        if let Some(target) = self.mount.link_targets.lock().get(&self.ino) {
            return Ok(target.clone());
        }
        self.mount.connection.cache().await.inode(self.ino, Caller::default()).read_link().await.map_err(errno)
    }

    pub async fn setxattr(self, name: Vec<u8>, value: Vec<u8>, flags: XattrFlags) -> Result<()> {
        let mode = convert::xattr_mode(flags)?;
        let cache = self.mount.connection.cache().await;
        if self.is_acl(&name) {
            let value = self.map_acl(&value, IdMap::to_cluster)?;
            // The cluster would silently drop a setgid bit without the groups.
            return as_user!(self, cache, Rights::Groups, |inode| inode.set_xattr(&name, &value, mode));
        }
        check_supported(&name)?;
        if is_virtual(&name) {
            let inode = cache.inode(self.ino, self.caller(Rights::Groups));
            return inode.set_xattr(&name, &value, mode).await.map_err(errno);
        }
        as_user!(self, cache, Rights::Ids, |inode| inode.set_xattr(&name, &value, mode))
    }

    /// Returns an attribute that describes the mount, and that no inode stores.
    pub async fn xattr_of_mount(&self, name: &[u8]) -> Option<Bytes> {
        let mount = &self.mount;
        if let Some(disk) = &mount.disk_cache
            && name == DROPPED_BYTES_ATTRIBUTE.as_bytes()
        {
            return Some(Box::pin(crate::disk_cache::dropped_bytes(disk, &mount.connection.last_cache())).await);
        }
        if mount.kernel.to_kernel(self.ino) != INodeNo::ROOT {
            return None;
        }
        let is_snapshot = mount.snapshots.contains(self.ino);
        match str::from_utf8(name).ok()? {
            SOURCE_ATTRIBUTE => Some(mount.source.clone().into()),
            RIGHT_ATTRIBUTE if may_write(mount.connection.last_cache().client()) && !is_snapshot => Some("rw".into()),
            RIGHT_ATTRIBUTE => Some("ro".into()),
            LOSS_ATTRIBUTE if mount.aftermath.has_loss() => Some(crate::losses::LOSS_MESSAGE.into()),
            SNAPSHOT_ATTRIBUTE if is_snapshot => Some("1".into()),
            _ => None,
        }
    }

    pub async fn getxattr(self, name: Vec<u8>) -> Result<Bytes> {
        if let Some(value) = self.xattr_of_mount(&name).await {
            return Ok(value);
        }
        if self.is_acl(&name) {
            let cache = self.mount.connection.cache().await;
            let value = cache.inode(self.ino, Caller::default()).get_xattr(&name).await.map_err(errno);
            // The kernel asks also for a directory that was removed, before it checks permissions there.
            let value = value.map_err(|error| if error == Errno::ESTALE { Errno::ENODATA } else { error })?;
            return self.map_acl(&value, IdMap::to_local);
        }
        check_supported(&name)?;
        let cache = self.mount.connection.cache().await;
        // The cluster hides these attributes instead of refusing the call.
        let rights = if name.starts_with(b"trusted.") { Rights::All } else { Rights::Ids };
        as_user!(self, cache, rights, |inode| inode.get_xattr(&name))
    }

    pub async fn listxattr(self) -> Result<Bytes> {
        let cache = self.mount.connection.cache().await;
        Ok(self.xattr_list(&as_user!(self, cache, Rights::Ids, |inode| inode.list_xattr())?))
    }

    /// Returns the supported names in the format of listxattr(2).
    pub fn xattr_list(&self, names: &[Bytes]) -> Bytes {
        let names = names.iter().filter(|name| self.is_acl(name) || check_supported(name).is_ok());
        names.flat_map(|name| name.iter().copied().chain([0])).collect()
    }

    pub async fn removexattr(self, name: Vec<u8>) -> Result<()> {
        let cache = self.mount.connection.cache().await;
        if !self.is_acl(&name) {
            check_supported(&name)?;
        }
        // The kernel has checked the right to remove capabilities, and also removes them for each user who writes.
        if name == b"security.capability" {
            // A squashed session may not do that, but the rank removes them at the write itself (R75).
            if is_squashed(&cache) && self.caller(Rights::Ids).uid != 0 {
                return Ok(());
            }
            return cache.inode(self.ino, Caller::default()).remove_xattr(&name).await.map_err(errno);
        }
        if is_virtual(&name) {
            return cache.inode(self.ino, self.caller(Rights::Groups)).remove_xattr(&name).await.map_err(errno);
        }
        as_user!(self, cache, Rights::Ids, |inode| inode.remove_xattr(&name))
    }

    /// Returns true for the attributes of ACLs, if the mount has ACLs.
    pub fn is_acl(&self, name: &[u8]) -> bool {
        self.mount.has_acls && acl::XATTRS.contains(&name)
    }

    /// Converts the users and groups in an ACL between the numbers of this machine and those of the cluster.
    pub fn map_acl(&self, value: &[u8], convert: fn(&IdMap, u32) -> u32) -> Result<Bytes> {
        let mut list = Acl::parse(value).map_err(|_| Errno::EINVAL)?;
        for entry in list.0.iter_mut().filter(|entry| entry.is_named()) {
            let ids = if entry.tag == acl::Tag::User { &self.mount.options.uids } else { &self.mount.options.gids };
            entry.id = convert(ids, entry.id);
        }
        Ok(list.encode())
    }
}

/// Returns true for the settings of a directory. The kernel does not know who may change them.
fn is_virtual(name: &[u8]) -> bool {
    name.starts_with(b"pando.")
}

/// Refuses the ACLs that the mount does not have. Programs like `cp -a` expect this error also for files that they may not write.
pub fn check_supported(name: &[u8]) -> Result<()> {
    if name.starts_with(b"system.") { Err(Errno::EOPNOTSUPP) } else { Ok(()) }
}
