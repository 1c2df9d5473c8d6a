//! [`Inode`]: calls on an inode that the caller knows by its number, as a mount does.

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{self, Caller, OpenFlag, Target};
use pando_proto::{Errno, Ino};

use super::handle::Cache;
use crate::cache::state::attr_of;
use crate::cache::types::Covered;
use crate::client::wrong_answer;
use crate::{AttributeChanges, DirEntry, Error, FileKind, Metadata, QuotaUsage, RenameMode, Result, XattrMode, path};

/// An inode that is identified by its number, which is never used for another inode (R20). Symlinks are never followed.
///
/// All calls act on behalf of one user. They check the permissions for the inode, but not those for the directories
/// above it. They fail with ESTALE if the inode does not exist any more, and else as their namesakes of
/// [`Client`](crate::Client) do.
#[derive(Clone, Debug)]
pub struct Inode<'c> {
    pub(super) cache: &'c Cache,
    pub(super) ino: Ino,
    pub(super) caller: Caller,
    pub(super) umask: u32,
    remover: Option<Box<mds::Remover>>,
}

/// Runs an operation on the inode, and returns the response of the same name.
macro_rules! call {
    ($inode:expr, $name:ident, $request:expr) => {
        match $inode.cache.run(&[$inode.ino], Op::$name($request)).await.value {
            Ok(Answer::$name(answer)) => Ok(answer),
            Ok(_) => Err(wrong_answer(b"")),
            Err(error) => Err(error),
        }
    };
}

pub(super) fn metadata_of(answer: Covered<Result<Answer>>) -> Result<Covered<Metadata>> {
    let value = Metadata::from_proto(attr_of(&mut answer.value?).copied())?;
    Ok(Covered { value, coverage: answer.coverage })
}

impl Cache {
    /// Returns the inode with this number, for calls on behalf of a user.
    pub fn inode(&self, ino: u64, caller: Caller) -> Inode<'_> {
        let caller = self.client().session().squash.apply(caller);
        Inode { cache: self, ino: Ino(ino), caller, umask: 0, remover: None }
    }
}

impl Inode<'_> {
    /// Sets the bits that new inodes in this directory do not get, unless it has a default ACL. The default is none.
    #[must_use]
    pub fn with_umask(self, umask: u32) -> Self {
        Self { umask, ..self }
    }

    /// Sets the program on whose behalf names are removed from this directory, for a restore from the trash.
    #[doc(hidden)]
    #[must_use]
    pub fn by_remover(self, remover: Option<mds::Remover>) -> Self {
        Self { remover: remover.map(Box::new), ..self }
    }

    fn caller(&self) -> Option<Caller> {
        Some(self.caller.clone())
    }

    fn itself(&self) -> Option<Target> {
        Some(path::by_ino(self.ino.0))
    }

    fn entry(&self, name: &[u8]) -> Result<Option<Target>> {
        entry_of(self.ino.0, name)
    }

    async fn run_for_metadata(&self, op: Op) -> Result<Covered<Metadata>> {
        metadata_of(self.cache.run(&[self.ino], op).await)
    }

    /// Finds an entry of this directory. Leases also cover the answer that the name does not exist.
    pub async fn find(&self, name: &[u8]) -> Result<Covered<Option<Metadata>>> {
        let request = mds::StatRequest { caller: self.caller(), target: self.entry(name)?, follow: false };
        let answer = self.cache.run(&[self.ino], Op::Stat(request)).await;
        let coverage = answer.coverage;
        match metadata_of(answer) {
            Err(error) if error.errno() == Errno::ENOENT => Ok(Covered { value: None, coverage }),
            found => Ok(Covered { value: Some(found?.value), coverage }),
        }
    }

    /// Returns the attributes of a listed file, if the cache has them without a request. The call finds only regular files
    /// whose first name is still this entry of this directory, and checks no permissions.
    pub fn find_listed(&self, name: &[u8], ino: u64) -> Option<Covered<Metadata>> {
        let Covered { value: attr, coverage } = self.cache.lock().find_listed(self.ino, name, Ino(ino))?;
        Some(Covered { value: Metadata::from_proto(Some(attr)).ok()?, coverage })
    }

    /// Returns the attributes.
    pub async fn metadata(&self) -> Result<Covered<Metadata>> {
        let request = mds::StatRequest { caller: self.caller(), target: self.itself(), follow: false };
        self.run_for_metadata(Op::Stat(request)).await
    }

    /// Returns the quotas in force at the inode, the nearest one first. Without any, this needs no request.
    pub async fn quotas(&self) -> Result<Vec<QuotaUsage>> {
        let client = self.cache.client();
        if !client.map().subtrees.values().any(|subtree| subtree.quota.is_set()) {
            return Ok(Vec::new());
        }
        // The answer shows the cache to which subtree the inode belongs.
        self.metadata().await?;
        let subtree = self.cache.lock().subtree_of(&[self.ino]);
        client.with_caller(self.caller.clone()).quotas_in(subtree).await
    }

    /// Changes several attributes, all of them or none. `is_open`: the user has the file open for writing, and so may
    /// change its size.
    pub async fn set_attributes(&self, changes: AttributeChanges, is_open: bool) -> Result<Covered<Metadata>> {
        let request =
            mds::SetAttrRequest { caller: self.caller(), target: self.itself(), is_open, ..changes.into_request() };
        self.run_for_metadata(Op::SetAttr(request)).await
    }

    /// Checks permissions as access(2) does. `mask` is the sum of 4 (read), 2 (write) and 1 (execute).
    pub async fn access(&self, mask: u32) -> Result<()> {
        self.cache.run(&[self.ino], self.access_request(mask)).await.value.map(drop)
    }

    pub(super) fn access_request(&self, mask: u32) -> Op {
        Op::Access(mds::AccessRequest { caller: self.caller(), target: self.itself(), mask })
    }

    pub(super) fn create_request(&self, name: &[u8], mode: u32) -> Result<Op> {
        let caller = self.caller();
        let target = self.entry(name)?;
        let flags = OpenFlag::Create as u32 | OpenFlag::Exclusive as u32;
        Ok(Op::WriteFile(mds::WriteFileRequest { caller, target, flags, mode, umask: self.umask, data: Bytes::new() }))
    }

    /// Creates an empty file, a directory, a FIFO, a socket or a device in this directory. `device` is the number of a
    /// device, as for mknod(2).
    pub async fn create_node(&self, name: &[u8], kind: FileKind, mode: u32, device: u32) -> Result<Covered<Metadata>> {
        let caller = self.caller();
        let target = self.entry(name)?;
        let umask = self.umask;
        let kind = match kind {
            FileKind::File => return self.run_for_metadata(self.create_request(name, mode)?).await,
            FileKind::Directory => {
                return self.run_for_metadata(Op::Mkdir(mds::MkdirRequest { caller, target, mode, umask })).await;
            }
            FileKind::Symlink => return Err(Error::posix(Errno::EINVAL)),
            FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => kind.to_proto(),
        };
        self.run_for_metadata(Op::Mknod(mds::MknodRequest { caller, target, kind: kind.into(), mode, device, umask }))
            .await
    }

    /// Creates a symlink to `link_target` in this directory.
    pub async fn create_symlink(&self, name: &[u8], link_target: &[u8]) -> Result<Covered<Metadata>> {
        let caller = self.caller();
        let target = self.entry(name)?;
        let link_target = Bytes::copy_from_slice(link_target);
        self.run_for_metadata(Op::Symlink(mds::SymlinkRequest { caller, target, link_target })).await
    }

    /// Creates a hard link to the inode `existing` in this directory.
    pub async fn create_link(&self, name: &[u8], existing: u64) -> Result<Covered<Metadata>> {
        let caller = self.caller();
        let link = self.entry(name)?;
        let request = mds::LinkRequest { caller, existing: Some(path::by_ino(existing)), link, follow: false };
        metadata_of(self.cache.run(&[Ino(existing), self.ino], Op::Link(request)).await)
    }

    /// Removes an entry of this directory that is not a directory.
    pub async fn remove_file(&self, name: &[u8]) -> Result<()> {
        let remover = self.remover.as_deref().cloned();
        let target = self.entry(name)?;
        let request = mds::UnlinkRequest { caller: self.caller(), target, remover, ..Default::default() };
        call!(self, Unlink, request).map(drop)
    }

    /// Removes an empty directory from this directory.
    pub async fn remove_dir(&self, name: &[u8]) -> Result<()> {
        let remover = self.remover.as_deref().cloned();
        let request =
            mds::RmdirRequest { caller: self.caller(), target: self.entry(name)?, remover, ..Default::default() };
        call!(self, Rmdir, request).map(drop)
    }

    /// Renames the entry `from` of this directory to `to` in the directory `to_dir`.
    pub async fn rename(&self, from: &[u8], to_dir: u64, to: &[u8], mode: RenameMode) -> Result<Covered<()>> {
        let from = self.entry(from)?;
        let to = entry_of(to_dir, to)?;
        let request = mds::RenameRequest { caller: self.caller(), from, to, mode: mode.to_wire().into() };
        let Covered { value, coverage } = self.cache.run(&[self.ino, Ino(to_dir)], Op::Rename(request)).await;
        value.map(|_| Covered { value: (), coverage })
    }

    /// Returns the target of this symlink.
    pub async fn read_link(&self) -> Result<Bytes> {
        Ok(call!(self, Readlink, mds::ReadlinkRequest { caller: self.caller(), target: self.itself() })?.link_target)
    }

    /// Returns the next entries of this directory after a name, without attributes, and whether they are the last ones.
    /// An empty name asks for the first entries.
    pub async fn read_dir(&self, after: &[u8]) -> Result<(Vec<DirEntry>, bool)> {
        let caller = self.caller();
        let target = self.itself();
        let after = Bytes::copy_from_slice(after);
        let page = call!(self, Readdir, mds::ReaddirRequest { caller, target, after, ..Default::default() })?;
        let is_last = page.end || page.entries.is_empty();
        Ok((page.entries.into_iter().map(DirEntry::from_proto).collect::<Result<_>>()?, is_last))
    }

    /// Returns the value of an extended attribute.
    pub async fn get_xattr(&self, name: &[u8]) -> Result<Bytes> {
        let caller = self.caller();
        let target = self.itself();
        let name = path::check_xattr_name(name)?;
        Ok(call!(self, GetXattr, mds::GetXattrRequest { caller, target, name, follow: false })?.value)
    }

    /// Sets an extended attribute.
    pub async fn set_xattr(&self, name: &[u8], value: &[u8], mode: XattrMode) -> Result<()> {
        let caller = self.caller();
        let target = self.itself();
        let request = crate::ops::set_xattr_request(name, value, mode)?;
        call!(self, SetXattr, mds::SetXattrRequest { caller, target, follow: false, ..request }).map(drop)
    }

    /// Returns the names of all extended attributes.
    pub async fn list_xattr(&self) -> Result<Vec<Bytes>> {
        let request = mds::ListXattrRequest { caller: self.caller(), target: self.itself(), follow: false };
        Ok(call!(self, ListXattr, request)?.names)
    }

    /// Removes an extended attribute.
    pub async fn remove_xattr(&self, name: &[u8]) -> Result<()> {
        let caller = self.caller();
        let target = self.itself();
        let name = path::check_xattr_name(name)?;
        call!(self, RemoveXattr, mds::RemoveXattrRequest { caller, target, name, follow: false }).map(drop)
    }

    /// Takes, changes or releases a lock (R49). Returns the lock of another owner that prevents this; the call does not
    /// wait. With `is_test`, nothing changes. A lock lasts until it is released or the session ends.
    ///
    /// Errors: ENOLCK if the file has too many locked ranges.
    pub async fn lock(&self, lock: mds::FileLock, is_test: bool) -> Result<Option<mds::FileLock>> {
        let lock = Some(crate::cache::state::parts::mappings::beside_claims(lock));
        let request = mds::LockRequest { target: self.itself(), lock, is_test, announces_close: false };
        Ok(call!(self, Lock, request)?.conflict)
    }

    /// Sets `may_be_closed` for all locks of the owner of `lock`, because their release may follow at once (R49).
    pub async fn announce_close(&self, lock: mds::FileLock) -> Result<()> {
        let request =
            mds::LockRequest { target: self.itself(), lock: Some(lock), is_test: true, announces_close: true };
        call!(self, Lock, request).map(drop)
    }
}

fn entry_of(dir: u64, name: &[u8]) -> Result<Option<Target>> {
    path::check_name(name)?;
    Ok(Some(Target { base: dir, path: Bytes::copy_from_slice(name) }))
}
