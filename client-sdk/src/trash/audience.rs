//! [`Audience`]: the users who may look into a directory. A restore that joins directories must not add any (R116).

use bytes::Bytes;
use pando_proto::acl;
use pando_proto::mds::{Attr, Digest};

use super::content::read_dir_xattrs;
use super::place::Place;
use crate::Result;

/// The permissions of the group and of others to list and to search.
const LOOK_BITS: u32 = 0o055;

/// Returns false for a parent that a put has made, and that only has what it has inherited (R149).
pub(super) fn has_own_permissions(dir: &Attr) -> bool {
    dir.digest != Some(Digest::IMPLICIT)
}

/// Returns true if a directory hides its entries from some users by permissions of its own.
pub(super) fn is_private(dir: &Attr) -> bool {
    has_own_permissions(dir) && dir.mode & LOOK_BITS != LOOK_BITS
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Acl {
    None,
    Stored(Bytes),
    /// The ACL of a living directory is not read, and so equals no stored one.
    Unknown,
}

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Audience {
    uid: u32,
    gid: u32,
    /// With an ACL, these bits allow nobody more than the ACL does (R101).
    look_bits: u32,
    acl: Acl,
}

impl Audience {
    fn new(attr: &Attr, acl: Acl) -> Self {
        Self { uid: attr.uid, gid: attr.gid, look_bits: attr.mode & LOOK_BITS, acl }
    }

    pub fn of_living(attr: &Attr) -> Self {
        Self::new(attr, if attr.mode_with_acl.is_some() { Acl::Unknown } else { Acl::None })
    }

    /// Returns the audience that a restore gives to the copy of a directory.
    pub async fn of_copy(source: &Place, attr: &Attr) -> Result<Self> {
        let xattrs = if attr.mode_with_acl.is_some() { read_dir_xattrs(source).await? } else { Vec::new() };
        let acl = xattrs.into_iter().find(|xattr| xattr.name == acl::ACCESS_XATTR);
        Ok(Self::new(attr, acl.map_or(Acl::None, |acl| Acl::Stored(acl.value))))
    }

    /// Returns true if each user of this audience certainly belongs to the other one.
    pub fn is_within(&self, other: &Self) -> bool {
        let has_same_users = self.uid == other.uid && (self.gid == other.gid || self.look_bits == 0);
        self == other || has_same_users && self.acl == Acl::None && self.look_bits & !other.look_bits == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audience(uid: u32, gid: u32, mode: u32, acl: Option<&'static str>) -> Audience {
        Audience::new(&Attr { uid, gid, mode, ..Attr::default() }, acl.map_or(Acl::None, |it| Acl::Stored(it.into())))
    }

    #[test]
    fn r116_another_owner_group_mode_or_acl_may_add_users() {
        let team = audience(1, 1, 0o750, Some("ann"));
        for (other, is_within) in [
            (team.clone(), true),
            (audience(1, 1, 0o750, None), true),
            (audience(1, 2, 0o700, None), true),
            (audience(2, 1, 0o700, None), false),
            (audience(1, 2, 0o750, None), false),
            (audience(1, 1, 0o751, None), false),
            (audience(1, 1, 0o700, Some("bob")), false),
            (Audience { acl: Acl::Unknown, ..team.clone() }, false),
        ] {
            assert_eq!(other.is_within(&team), is_within, "{other:?}");
        }
    }
}
