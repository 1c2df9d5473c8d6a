//! The attributes that a copy gets. This file decides, and makes no call.
//!
//! The privileges of a file are those of its owner and its group. A copy that has another owner or group must not pass
//! them on.

use bytes::Bytes;
use pando_proto::acl::{self, Acl, Tag};
use pando_proto::mds::{Attr, FileKind, Xattr};

const SETUID_BIT: u32 = 0o4000;
const SETGID_BIT: u32 = 0o2000;
const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;
pub(super) const SYMLINK_MODE: u32 = 0o777;
/// The file capabilities. A change of the owner removes this attribute.
pub(crate) const CAPABILITY_XATTR: &[u8] = b"security.capability";

/// The attributes of an original.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The kind.
    pub kind: FileKind,
    /// The number of a device.
    pub device: u32,
    /// The permission bits for a copy without the ACL: they allow nobody more than the ACL does (R101).
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The times of access and of modification in nanoseconds, if the copy gets them.
    pub times: Option<[i64; 2]>,
    /// The extended attributes that the copy gets, with the ACLs.
    pub xattrs: Vec<Xattr>,
    /// If the copy gets another group, that and all other users have only the permissions that both had, because users change
    /// between the two. Otherwise the new group has those of the original's group, as with `cp -p`.
    pub hides_from_new_group: bool,
}

/// One way to give a copy its attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// The owner to set.
    pub uid: Option<u32>,
    /// The group to set.
    pub gid: Option<u32>,
    /// The mode to set afterwards. A symlink needs none.
    pub mode: Option<u32>,
    /// The extended attributes, in the order in which they are set.
    pub xattrs: Vec<Xattr>,
}

pub(crate) fn is_acl(xattr: &Xattr) -> bool {
    acl::XATTRS.contains(&&xattr.name[..])
}

impl Attributes {
    /// Takes the attributes of an inode in the cluster.
    pub fn of(attr: &Attr, xattrs: Vec<Xattr>) -> Self {
        let Attr {
            mode,
            uid,
            gid,
            device,
            atime,
            mtime,
            // `Attr::kind` decodes it.
            kind: _,
            // The ACL among `xattrs` brings its mask.
            mode_with_acl: _,
            // These come with the content. Only a mirror keeps the digest of a file.
            size: _,
            hole_bytes: _,
            digest: _,
            // The copy is a new inode, with its own numbers, times and names.
            ino: _,
            lasting_ino: _,
            inherited_ino: _,
            birth_time: _,
            ctime: _,
            received_at: _,
            version: _,
            tag_ino: _,
            tag_version: _,
            nlink: _,
            entries: _,
            parent: _,
            // The copy is no clone.
            is_unfilled: _,
            is_shared: _,
            is_guarded_link: _,
            origin_id: _,
            origin_snapshot: _,
        } = *attr;
        let times = Some([atime, mtime]);
        Self { kind: attr.kind(), device, mode, uid, gid, times, xattrs, hides_from_new_group: false }
    }

    /// Takes an extended attribute of an original whose mode is from stat(2), and so has the mask of an ACL in the place of
    /// the group.
    pub fn add_xattr(&mut self, name: impl Into<Bytes>, value: Bytes) {
        let name = name.into();
        if name == acl::ACCESS_XATTR {
            self.mode = acl::narrowed_mode(self.mode, &value);
        }
        self.xattrs.push(Xattr { name, value });
    }

    /// Returns true if the original has an ACL or a default ACL.
    pub fn has_acls(&self) -> bool {
        self.xattrs.iter().any(is_acl)
    }

    /// Returns the attributes for a copy that can have no ACLs.
    #[must_use]
    pub fn without_acls(&self) -> Self {
        Self { xattrs: self.xattrs.iter().filter(|xattr| !is_acl(xattr)).cloned().collect(), ..self.clone() }
    }

    /// Returns the mode for a copy that keeps its own owner and group, as far as these are known.
    pub fn plain_mode(&self, uid: Option<u32>, gid: Option<u32>) -> u32 {
        let mut mode = self.mode;
        // On a directory, the setgid bit only passes the group on to new entries.
        if self.kind != FileKind::Directory {
            if uid != Some(self.uid) {
                mode &= !(SETUID_BIT | SETGID_BIT);
            }
            if gid != Some(self.gid) {
                mode &= !SETGID_BIT;
            }
        }
        mode
    }

    /// Returns the ways to give a copy these attributes, the best one first. The next one is for a user who may not set the
    /// owner or the group of the last.
    pub fn attempts(&self) -> [Attempt; 3] {
        let mut xattrs = self.xattrs.clone();
        // An ACL may take the permission to set other attributes away.
        xattrs.sort_by_key(|xattr| (xattr.name == CAPABILITY_XATTR, is_acl(xattr)));
        let has_mode = self.kind != FileKind::Symlink || self.mode != SYMLINK_MODE;
        let exact = Attempt { uid: Some(self.uid), gid: Some(self.gid), mode: has_mode.then_some(self.mode), xattrs };

        let mut with_group =
            Attempt { uid: None, mode: has_mode.then(|| self.plain_mode(None, None)), ..exact.clone() };
        with_group.xattrs.retain(|xattr| xattr.name != CAPABILITY_XATTR);

        let mode = with_group.mode.map(|mode| mode & !SETGID_BIT);
        let mut with_neither = Attempt { gid: None, mode, ..with_group.clone() };
        if self.hides_from_new_group {
            let common = self.mode & self.mode >> 3 & OTHER_BITS;
            with_neither.mode = mode.map(|mode| mode & !(GROUP_BITS | OTHER_BITS) | common << 3 | common);
            for xattr in with_neither.xattrs.iter_mut().filter(|xattr| xattr.name == acl::ACCESS_XATTR) {
                xattr.value = with_narrowed_group(&xattr.value, common).encode();
            }
        }
        [exact, with_group, with_neither]
    }
}

/// Returns an ACL whose owning group and other users have at most these permissions.
fn with_narrowed_group(value: &[u8], most: u32) -> Acl {
    let narrow = |entry: acl::Entry| match entry.tag {
        Tag::OwningGroup | Tag::Other => acl::Entry { permissions: entry.permissions & most, ..entry },
        _ => entry,
    };
    Acl(acl::entries(value).map(narrow).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn original(kind: FileKind, mode: u32) -> Attributes {
        Attributes { kind, mode, uid: 7, gid: 8, hides_from_new_group: true, ..Attributes::default() }
    }

    #[test]
    fn r155_a_plain_copy_keeps_a_privilege_only_with_its_owner() {
        let program = original(FileKind::File, 0o6750);
        let owners = [(Some(7), Some(8)), (Some(7), Some(0)), (Some(7), None), (Some(0), Some(8)), (None, None)];
        assert_eq!(owners.map(|(uid, gid)| program.plain_mode(uid, gid)), [0o6750, 0o4750, 0o4750, 0o750, 0o750]);
        assert_eq!(original(FileKind::Directory, 0o3770).plain_mode(None, None), 0o3770);
    }

    #[test]
    fn r155_each_attempt_grants_only_what_its_owner_and_group_had() {
        let modes = |kind, mode| original(kind, mode).attempts().map(|attempt| attempt.mode);
        assert_eq!(modes(FileKind::File, 0o6774), [0o6774, 0o774, 0o744].map(Some));
        assert_eq!(modes(FileKind::Directory, 0o3770), [0o3770, 0o3770, 0o1700].map(Some));
        assert_eq!(modes(FileKind::File, 0o604), [0o604, 0o604, 0o600].map(Some));
        let as_cp = Attributes { hides_from_new_group: false, ..original(FileKind::File, 0o6774) };
        assert_eq!(as_cp.attempts()[2].mode, Some(0o774));
        assert_eq!(modes(FileKind::Symlink, 0o777), [None; 3]);
    }

    #[test]
    fn r155_capabilities_need_the_owner_and_an_acl_follows_the_group() {
        let acl_with = |of_group| {
            let entries = [(Tag::Owner, 6), (Tag::OwningGroup, of_group), (Tag::Mask, 6), (Tag::Other, 0)];
            Acl(entries.map(|(tag, permissions)| acl::Entry { tag, permissions, id: u32::MAX }).into()).encode()
        };
        let xattr = |name: &'static [u8], value| Xattr { name: name.into(), value };
        let capability = xattr(CAPABILITY_XATTR, "value".into());
        let mut file = Attributes { xattrs: vec![capability.clone()], ..original(FileKind::File, 0o660) };
        file.add_xattr(acl::ACCESS_XATTR, acl_with(4));
        assert_eq!(file.without_acls().mode, 0o640);
        let [as_before, narrowed] = [4, 0].map(|of_group| xattr(acl::ACCESS_XATTR, acl_with(of_group)));
        let expected = [vec![as_before.clone(), capability], vec![as_before], vec![narrowed]];
        assert_eq!(file.attempts().map(|attempt| attempt.xattrs), expected);
    }
}
