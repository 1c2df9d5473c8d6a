//! POSIX ACLs of inodes, with the rules of Linux (acl(5), R101).
//!
//! Both ACLs are extended attributes of the inode. The mode always agrees with the access ACL: its bits for the group are
//! the mask.

use bytes::Bytes;
use pando_proto::acl::{ACCESS_XATTR, Acl, DEFAULT_XATTR, Entry, MAX_VALUE_BYTES, TOO_LARGE, Tag, XATTRS, entries};
use pando_proto::mds::Xattr;
use pando_proto::{Errno, Error};

use crate::operation::interrupt::OpResult;
use crate::operation::permission::Credentials;
use crate::store::inode::{Inode, S_ISGID, is_dir, is_symlink};

/// The bits for reading, writing and executing.
const PERMISSION_BITS: u32 = 0o777;

pub(crate) fn is_acl(name: &[u8]) -> bool {
    XATTRS.contains(&name)
}

/// Returns true if the inode has an ACL of either kind.
pub(crate) fn has_acl(inode: &Inode) -> bool {
    inode.xattrs.iter().any(|xattr| is_acl(&xattr.name))
}

fn value_of<'a>(inode: &'a Inode, name: &[u8]) -> Option<&'a Bytes> {
    inode.xattrs.iter().find(|xattr| xattr.name == name).map(|xattr| &xattr.value)
}

/// Replaces an attribute, or removes it.
fn store(inode: &mut Inode, name: &'static [u8], value: Option<Bytes>) {
    inode.xattrs.retain(|xattr| xattr.name != name);
    inode.xattrs.extend(value.map(|value| Xattr { name: Bytes::from_static(name), value }));
}

/// Returns the entries that decide about users other than the owner. Linux ignores an ACL whose mask is empty.
fn in_force(inode: &Inode) -> Option<impl Iterator<Item = Entry> + Clone> {
    value_of(inode, ACCESS_XATTR).filter(|_| inode.mode & 0o070 != 0).map(|value| entries(value))
}

/// Decides about a user who does not own the inode. Returns `None` if the mode decides.
pub(crate) fn allows(inode: &Inode, who: &Credentials<'_>, wanted: u32) -> Option<bool> {
    let entries = in_force(inode)?;
    let grants = |entry: Entry| entry.permissions & (inode.mode >> 3) & wanted == wanted;
    if let Some(entry) = entries.clone().find(|entry| entry.tag == Tag::User && entry.id == who.uid) {
        return Some(grants(entry));
    }
    let is_member = |entry: &Entry| match entry.tag {
        Tag::OwningGroup => who.in_group(inode.gid),
        Tag::Group => who.in_group(entry.id),
        _ => false,
    };
    // One group has to grant everything. A member of any group never counts among the others.
    let mut groups = entries.filter(is_member).peekable();
    Some(if groups.peek().is_some() { groups.any(grants) } else { inode.mode & wanted == wanted })
}

/// Returns a mode that allows nobody more than the ACL does, for clients that check only the mode.
pub(crate) fn narrowed_mode(inode: &Inode) -> u32 {
    value_of(inode, ACCESS_XATTR).map_or(inode.mode, |value| pando_proto::acl::narrowed_mode(inode.mode, value))
}

/// Leaves the owning group and the others only the permissions that both have, because users change between the two when an
/// inode gets another group. The users and groups that an ACL names keep theirs.
pub(crate) fn narrow_for_new_group(inode: &mut Inode) {
    let mut acl = Acl(in_force(inode).into_iter().flatten().collect());
    let of_group = acl.0.iter_mut().find(|entry| entry.tag == Tag::OwningGroup);
    let common = inode.mode & inode.mode >> 3 & of_group.as_ref().map_or(7, |entry| entry.permissions);
    inode.mode = inode.mode & !0o007 | common;
    match of_group {
        Some(entry) => {
            entry.permissions = common;
            inode.xattrs.iter_mut().filter(|it| it.name == ACCESS_XATTR).for_each(|it| it.value = acl.encode());
        }
        None => inode.mode = inode.mode & !0o070 | common << 3,
    }
    follow_mode(inode);
}

/// Lets the access ACL follow a new mode.
pub(crate) fn follow_mode(inode: &mut Inode) {
    let mode = inode.mode;
    if let Some(xattr) = inode.xattrs.iter_mut().find(|xattr| xattr.name == ACCESS_XATTR) {
        let mut acl = Acl(entries(&xattr.value).collect());
        acl.set_mode(mode);
        xattr.value = acl.encode();
    }
}

/// Limits the mode of a new inode: by the default ACL of its directory, which the inode inherits, or else by the umask.
pub(crate) fn inherit(inode: &mut Inode, dir: &Inode, umask: u32) {
    let Some(value) = value_of(dir, DEFAULT_XATTR).filter(|_| !is_symlink(inode)) else {
        inode.mode &= !(umask & PERMISSION_BITS);
        return;
    };
    let mut acl = Acl(entries(value).collect());
    inode.mode &= acl.mode() | !PERMISSION_BITS;
    acl.set_mode(inode.mode);
    store(inode, ACCESS_XATTR, acl.is_extended().then(|| acl.encode()));
    store(inode, DEFAULT_XATTR, is_dir(inode).then(|| value.clone()));
}

/// Sets one of the two ACLs. An empty value removes it.
pub(crate) fn set(inode: &mut Inode, who: Credentials<'_>, name: &[u8], value: &[u8]) -> OpResult<()> {
    let malformed =
        |rule| Error::explained(Errno::EINVAL, format!("this is no ACL: {rule}; `setfacl` writes valid ones"));
    let acl = Acl::parse(value).map_err(malformed)?;
    if value.len() > MAX_VALUE_BYTES {
        return Err(Error::explained(Errno::EINVAL, TOO_LARGE.to_owned()).into());
    }
    if is_symlink(inode) {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if name == DEFAULT_XATTR && !is_dir(inode) {
        return if acl.0.is_empty() { Ok(()) } else { Err(Errno::EACCES.into()) };
    }
    if !who.owns(inode) {
        return Err(Errno::EPERM.into());
    }
    if name == DEFAULT_XATTR {
        store(inode, DEFAULT_XATTR, (!acl.0.is_empty()).then(|| acl.encode()));
        return Ok(());
    }
    if !acl.0.is_empty() {
        inode.mode = inode.mode & !PERMISSION_BITS | acl.mode();
        if !who.is_root() && !who.in_group(inode.gid) {
            inode.mode &= !S_ISGID;
        }
    }
    store(inode, ACCESS_XATTR, acl.is_extended().then(|| acl.encode()));
    Ok(())
}
