//! The attributes of the files that `put` and `get` copy. With `-p`, a copy keeps mode, times, owner, group and ACLs,
//! and a directory its inline limit.
//!
//! The SDK decides what a copy gets. This module reads and sets that on the local disk.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::path::Path;
use std::sync::Once;

use bytes::Bytes;
use pando_client::internal::NoneIf;
use pando_client::internal::copy::{self, Attempt, Content, NewCopy, Target};
use pando_client::{Client, XattrMode};
use pando_proto::mds::{FileKind, Xattr};
use pando_proto::{Errno, INLINE_LIMIT_XATTR, PORTABLE_INLINE_LIMIT_XATTR, acl};
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, fgetxattr, fremovexattr, fsetxattr, futimens, utimensat,
};

use crate::failure::{Failure, Result};

/// The largest value of an extended attribute in Linux.
const MAX_XATTR_BYTES: usize = 64 << 10;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Attributes of a file, directory or symlink that is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    common: copy::Attributes,
    /// The inline limit of a directory. A local one keeps it in an extended attribute.
    inline_limit: Option<Bytes>,
}

fn warn_of_acls(cure: &str) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| eprintln!("pando: warning: ACLs are not copied: {cure}"));
}

fn warn_of_inline_limits() {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        eprintln!("pando: warning: inline limits are not copied: the file system has no extended attributes");
    });
}

impl Attributes {
    /// Takes the attributes of something on this machine.
    pub fn of_local(found: &Metadata) -> Self {
        let kind = match found.file_type() {
            kind if kind.is_dir() => FileKind::Directory,
            kind if kind.is_symlink() => FileKind::Symlink,
            _ => FileKind::File,
        };
        let nanos = |seconds: i64, nanos| seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(nanos);
        let times = Some([nanos(found.atime(), found.atime_nsec()), nanos(found.mtime(), found.mtime_nsec())]);
        let mode = found.mode() & 0o7777;
        let common = copy::Attributes { kind, mode, uid: found.uid(), gid: found.gid(), times, ..Default::default() };
        Self { common, inline_limit: None }
    }

    /// Takes the attributes of an open file or directory on this machine, with its ACLs and its inline limit.
    ///
    /// Errors: fstat(2), fgetxattr(2).
    pub(crate) fn of_file(file: &File) -> io::Result<Self> {
        let mut attributes = Self::of_local(&file.metadata()?);
        let mut buffer = Vec::with_capacity(MAX_XATTR_BYTES);
        let mut read = |name: &[u8]| {
            buffer.clear();
            match fgetxattr(file, name, rustix::buffer::spare_capacity(&mut buffer)) {
                Ok(_) => Ok(Some(Bytes::copy_from_slice(&buffer))),
                Err(rustix::io::Errno::NODATA | rustix::io::Errno::OPNOTSUPP) => Ok(None),
                Err(error) => Err(error),
            }
        };
        for name in acl::XATTRS {
            if let Some(value) = read(name)? {
                attributes.common.add_xattr(name, value);
            }
        }
        if attributes.common.kind == FileKind::Directory {
            attributes.inline_limit = read(PORTABLE_INLINE_LIMIT_XATTR.as_bytes())?;
        }
        Ok(attributes)
    }

    /// Takes the attributes of something in the cluster.
    pub(crate) fn in_cluster(found: &pando_client::Metadata) -> Self {
        Self { common: copy::Attributes::of(found.as_proto(), Vec::new()), inline_limit: None }
    }

    /// Takes the attributes of a file or directory in the cluster, with its ACLs and its inline limit.
    pub(crate) async fn with_acls(client: &Client, path: &Path, found: &pando_client::Metadata) -> Result<Self> {
        let mut attributes = Self::in_cluster(found);
        for name in acl::XATTRS.into_iter().filter(|_| found.has_acl()) {
            if let Some(value) = client.get_xattr(path, name).await.none_if(&[Errno::ENODATA])? {
                attributes.common.add_xattr(name, value);
            }
        }
        if found.is_dir() {
            attributes.inline_limit = client.get_xattr(path, INLINE_LIMIT_XATTR).await.none_if(&[Errno::ENODATA])?;
        }
        Ok(attributes)
    }

    /// Returns the mode for a new copy that belongs to this user, if that is known.
    pub(crate) fn plain_mode(&self, uid: Option<u32>) -> u32 {
        self.common.plain_mode(uid, None)
    }

    /// Refuses ACLs that the cluster would refuse, before the copy begins.
    pub(crate) fn check_for(&self, client: &Client, original: &Path) -> Result<()> {
        if client.map().allows_acls() && self.common.xattrs.iter().any(|xattr| xattr.value.len() > acl::MAX_VALUE_BYTES)
        {
            return Err(
                Failure::from(pando_proto::Error::explained(Errno::EINVAL, acl::TOO_LARGE.to_owned())).at(original)
            );
        }
        Ok(())
    }

    /// Sets the attributes of a copy in the cluster, as far as the user may. `follow` selects the target of a symlink.
    pub(crate) async fn set_in_cluster(&self, client: &Client, path: &Path, follow: bool) -> Result<()> {
        self.warn_if_acls_are_off(client);
        Target::at(client, path, follow)?.set_allowed(&self.common).await?;
        Ok(())
    }

    /// Creates a small file or a symlink in the cluster, with the attributes that the user may set. Returns false if the
    /// name exists.
    pub(crate) async fn create_in_cluster(&self, client: &Client, path: &Path, bytes: Bytes) -> Result<bool> {
        self.warn_if_acls_are_off(client);
        let new = NewCopy { attributes: self.common.clone(), ..NewCopy::default() };
        let created = copy::create(&Target::at(client, path, false)?, Content::Bytes(bytes), &new).await;
        Ok(created.none_if(&[Errno::EEXIST])?.is_some())
    }

    /// Gives a directory in the cluster the inline limit, if the user may. The limit applies to the files that follow.
    pub(crate) async fn set_inline_limit(&self, client: &Client, dir: &Path) -> Result<()> {
        let Some(limit) = &self.inline_limit else { return Ok(()) };
        // A local file system takes any value, also one that is no limit.
        let outcome = client.set_xattr(dir, INLINE_LIMIT_XATTR, limit, XattrMode::Set).await;
        outcome.none_if(&[Errno::EPERM, Errno::EINVAL])?;
        Ok(())
    }

    fn warn_if_acls_are_off(&self, client: &Client) {
        if self.common.has_acls() && !client.map().allows_acls() {
            warn_of_acls("ask an administrator for `pando setting set acl on`");
        }
    }

    /// Sets the attributes of an open file or directory on this machine, as far as this process may.
    ///
    /// Errors: fchown(2), fchmod(2), fsetxattr(2), futimens(2).
    pub(crate) fn set_on_file(&self, file: &File) -> io::Result<()> {
        // The copy may have inherited ACLs from its directory. Most file systems report no error otherwise.
        for name in acl::XATTRS {
            let _ = fremovexattr(file, name);
        }
        // This needs the permission to write, which the copy may lose with its mode.
        if let Some(limit) = &self.inline_limit {
            match fsetxattr(file, PORTABLE_INLINE_LIMIT_XATTR, limit, XattrFlags::empty()) {
                Err(rustix::io::Errno::OPNOTSUPP) => warn_of_inline_limits(),
                outcome => outcome?,
            }
        }
        let attempt = self.set_owner_and_mode(file)?;
        for Xattr { name, value } in attempt.xattrs {
            match fsetxattr(file, &name[..], &value, XattrFlags::empty()) {
                Err(rustix::io::Errno::OPNOTSUPP) => warn_of_acls("the file system has none"),
                outcome => outcome?,
            }
        }
        self.timestamps().map_or(Ok(()), |times| Ok(futimens(file, &times)?))
    }

    /// Sets only owner, group and mode. Returns the attempt that has worked.
    ///
    /// Errors: fchown(2), fchmod(2).
    pub(crate) fn set_owner_and_mode(&self, file: &File) -> io::Result<Attempt> {
        let attempt = self.give_to_owner(|uid, gid| fchown(file, uid, gid))?;
        if let Some(mode) = attempt.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(attempt)
    }

    /// Sets owner, group and times of a symlink on this machine.
    ///
    /// Errors: lchown(2), utimensat(2).
    pub(crate) fn set_on_symlink(&self, path: &Path) -> io::Result<()> {
        self.give_to_owner(|uid, gid| lchown(path, uid, gid))?;
        self.timestamps().map_or(Ok(()), |times| Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?))
    }

    /// Sets owner and group as far as this process may. Returns the attempt that has worked.
    fn give_to_owner(&self, chown: impl Fn(Option<u32>, Option<u32>) -> io::Result<()>) -> io::Result<Attempt> {
        let [exact, with_group, with_neither] = self.common.attempts();
        for attempt in [exact, with_group] {
            match chown(attempt.uid, attempt.gid) {
                // EINVAL: a container has no such user.
                Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                }
                outcome => return outcome.map(|()| attempt),
            }
        }
        Ok(with_neither)
    }

    fn timestamps(&self) -> Option<Timestamps> {
        let timespec = |nanos: i64| Timespec {
            tv_sec: nanos.div_euclid(NANOS_PER_SECOND),
            tv_nsec: nanos.rem_euclid(NANOS_PER_SECOND) as _,
        };
        let [last_access, last_modification] = self.common.times?.map(timespec);
        Some(Timestamps { last_access, last_modification })
    }
}
