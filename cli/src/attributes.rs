//! Attributes that `put -p` and `get -p` keep: permission bits, times, owner, group and ACLs.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::path::Path;
use std::sync::Once;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use pando_client::{AttributeChanges, Client, SetTime, XattrMode};
use pando_proto::{Errno, acl};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, fgetxattr, fremovexattr, fsetxattr, utimensat};

use crate::failure::Failure;

/// Permission bits that a copy has if its owner could not be kept: without setuid, setgid and sticky bit, as with
/// `cp -p`.
const HARMLESS_MODE: u32 = 0o777;
/// The largest value of an extended attribute in Linux.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Attributes of a file, directory or symlink that is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// Permission bits. `None` for a symlink, which has none.
    mode: Option<u32>,
    uid: u32,
    gid: u32,
    accessed: SystemTime,
    modified: SystemTime,
    /// The values of the extended attributes in [`acl::XATTRS`].
    acls: [Option<Bytes>; 2],
}

impl Attributes {
    /// Takes the attributes of something on this machine.
    ///
    /// Errors: the platform has no such times.
    pub fn of_local(found: &std::fs::Metadata) -> io::Result<Self> {
        Ok(Self {
            mode: (!found.is_symlink()).then_some(found.mode() & 0o7777),
            uid: found.uid(),
            gid: found.gid(),
            accessed: found.accessed()?,
            modified: found.modified()?,
            acls: Default::default(),
        })
    }

    /// Takes the attributes of an open file or directory on this machine, with its ACLs.
    ///
    /// Errors: fstat(2), fgetxattr(2).
    pub fn of_file(file: &File) -> io::Result<Self> {
        let mut attributes = Self::of_local(&file.metadata()?)?;
        for (name, value) in acl::XATTRS.into_iter().zip(&mut attributes.acls) {
            let mut buffer = Vec::with_capacity(MAX_XATTR_BYTES);
            match fgetxattr(file, name, rustix::buffer::spare_capacity(&mut buffer)) {
                Ok(_) => *value = Some(Bytes::copy_from_slice(&buffer)),
                Err(rustix::io::Errno::NODATA | rustix::io::Errno::OPNOTSUPP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(attributes)
    }

    /// Takes the attributes of a file or directory in the cluster, with its ACLs.
    pub async fn with_acls(client: &Client, path: &Path, found: &pando_client::Metadata) -> Result<Self, Failure> {
        let mut attributes = Self::in_cluster(found);
        for (name, value) in acl::XATTRS.into_iter().zip(&mut attributes.acls).filter(|_| found.has_acl()) {
            match client.get_xattr(path, name).await {
                Err(error) if error.errno() == Errno::ENODATA => {}
                found => *value = Some(found?),
            }
        }
        Ok(attributes)
    }

    /// Returns the attributes for a copy that can have no ACLs. Its group gets no more than the ACL has given it.
    fn without_acls(&self, cure: &str) -> Self {
        static WARNING: Once = Once::new();
        WARNING.call_once(|| eprintln!("pando: warning: ACLs are not copied: {cure}"));
        let of_group =
            self.acls[0].iter().flat_map(|value| acl::entries(value)).find(|it| it.tag == acl::Tag::OwningGroup);
        let denied = of_group.map_or(0, |entry| (!entry.permissions & 7) << 3);
        Self { mode: self.mode.map(|mode| mode & !denied), acls: Default::default(), ..*self }
    }

    /// Takes the attributes of something in the cluster.
    pub fn in_cluster(found: &pando_client::Metadata) -> Self {
        Self {
            mode: (!found.is_symlink()).then_some(found.mode()),
            uid: found.uid(),
            gid: found.gid(),
            accessed: found.accessed(),
            modified: found.modified(),
            acls: Default::default(),
        }
    }

    /// Refuses ACLs that the cluster would refuse. A copy without its ACL would give its group the rights of the mask.
    pub fn check_for(&self, client: &Client, original: &Path) -> Result<(), Failure> {
        if client.map().allows_acls() && self.acls.iter().flatten().any(|value| value.len() > acl::MAX_VALUE_BYTES) {
            return Err(
                Failure::from(pando_proto::Error::explained(Errno::EINVAL, acl::TOO_LARGE.to_owned())).at(original)
            );
        }
        Ok(())
    }

    /// Sets the attributes of a copy in the cluster. If the user may not give it to its owner, the user stays the owner.
    /// `follow` selects the target of a symlink.
    pub async fn set_in_cluster(&self, client: &Client, path: &Path, follow: bool) -> Result<(), Failure> {
        if self.acls.iter().any(Option::is_some) && !client.map().allows_acls() {
            let plain = self.without_acls("ask an administrator for `pando setting set acl on`");
            return Box::pin(plain.set_in_cluster(client, path, follow)).await;
        }
        let (accessed, modified) = (SetTime::At(self.accessed), SetTime::At(self.modified));
        let without_owner = AttributeChanges {
            mode: self.mode.map(|mode| mode & HARMLESS_MODE),
            accessed,
            modified,
            ..AttributeChanges::default()
        };
        let all = AttributeChanges { mode: self.mode, uid: Some(self.uid), gid: Some(self.gid), ..without_owner };
        let copy = match client.set_attributes(path, follow, all).await {
            Err(error) if error.errno() == Errno::EPERM => client.set_attributes(path, follow, without_owner).await?,
            other => other?,
        };
        for (name, value) in acl::XATTRS.into_iter().zip(&self.acls).filter(|_| !copy.is_symlink()) {
            match value {
                Some(value) => client.set_xattr(path, name, value, XattrMode::Set).await?,
                // The copy has inherited an ACL from its directory.
                None if copy.has_acl() => client.remove_xattr(path, name).await?,
                None => {}
            }
        }
        Ok(())
    }

    /// Sets the attributes of an open file or directory on this machine. If this process may not give it to its owner,
    /// the owner stays.
    ///
    /// Errors: fchown(2), fchmod(2), futimens(2).
    pub fn set_on_file(&self, file: &File) -> io::Result<()> {
        for (name, value) in acl::XATTRS.into_iter().zip(&self.acls) {
            match value.as_ref().map(|value| fsetxattr(file, name, value, XattrFlags::empty())) {
                Some(Err(rustix::io::Errno::OPNOTSUPP)) => {
                    return self.without_acls("the file system has none").set_on_file(file);
                }
                Some(outcome) => outcome?,
                // The copy may have inherited an ACL from its directory. Most file systems report no error otherwise.
                None => drop(fremovexattr(file, name)),
            }
        }
        let has_owner = self.give_to_owner(|uid, gid| fchown(file, uid, gid))?;
        if let Some(mode) = self.mode {
            let mode = if has_owner { mode } else { mode & HARMLESS_MODE };
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.set_times(std::fs::FileTimes::new().set_accessed(self.accessed).set_modified(self.modified))
    }

    /// Sets owner, group and times of a symlink on this machine.
    ///
    /// Errors: lchown(2), utimensat(2).
    pub fn set_on_symlink(&self, path: &Path) -> io::Result<()> {
        self.give_to_owner(|uid, gid| lchown(path, uid, gid))?;
        let (last_access, last_modification) = (timespec(self.accessed), timespec(self.modified));
        Ok(utimensat(CWD, path, &Timestamps { last_access, last_modification }, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Sets owner and group, or only the group if this process may not set the owner. Returns whether both are set.
    fn give_to_owner(&self, chown: impl Fn(Option<u32>, Option<u32>) -> io::Result<()>) -> io::Result<bool> {
        // EINVAL: a container has no such user.
        let is_forbidden =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput);
        match chown(Some(self.uid), Some(self.gid)) {
            Err(error) if is_forbidden(&error) => match chown(None, Some(self.gid)) {
                Err(error) if !is_forbidden(&error) => Err(error),
                _ => Ok(false),
            },
            other => other.map(|()| true),
        }
    }
}

fn timespec(time: SystemTime) -> Timespec {
    const NANOS: i128 = 1_000_000_000;
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    Timespec { tv_sec: nanos.div_euclid(NANOS) as i64, tv_nsec: nanos.rem_euclid(NANOS) as _ }
}
