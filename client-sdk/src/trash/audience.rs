//! [`Audience`]: the users who may look into a directory. A restore that joins directories must not add any (R116).

use bytes::Bytes;
use pando_proto::mds::{Attr, Digest};
use pando_proto::{Errno, acl};

use super::content::read_dir_xattrs;
use super::place::Place;
use crate::Result;

/// The permissions of the group and of others to list and to search.
const LOOK_BITS: u32 = 0o055;

/// Returns true for a directory that exists only as the parent of S3 keys (R149).
pub(super) fn is_implicit(dir: &Attr) -> bool {
    dir.digest == Some(Digest::IMPLICIT)
}

/// Returns true if a directory hides its entries from some users.
pub(super) fn is_private(dir: &Attr) -> bool {
    dir.mode & LOOK_BITS != LOOK_BITS
}

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Audience {
    uid: u32,
    gid: u32,
    /// With an ACL, these bits allow nobody more than the ACL does (R101).
    look_bits: u32,
    acl: Option<Bytes>,
    /// The directory is a prefix below a default ACL. Its owner is just the member of the team who came first.
    has_any_owner: bool,
}

impl Audience {
    fn new(attr: &Attr, acl: Option<Bytes>) -> Self {
        let has_any_owner = is_implicit(attr) && attr.mode_with_acl.is_some();
        Self { uid: attr.uid, gid: attr.gid, look_bits: attr.mode & LOOK_BITS, acl, has_any_owner }
    }

    pub async fn of_living(place: &Place) -> Result<Self> {
        let acl = match place.dir.client().get_xattr_at(place.dir.checked(), false, acl::ACCESS_XATTR).await {
            Err(error) if matches!(error.errno(), Errno::ENODATA | Errno::EOPNOTSUPP) => None,
            found => Some(found?),
        };
        Ok(Self::new(&place.living_attr().await?, acl))
    }

    /// Returns the audience that a restore gives to the copy of a directory.
    pub async fn of_copy(source: &Place, attr: &Attr) -> Result<Self> {
        let xattrs = if attr.mode_with_acl.is_some() { read_dir_xattrs(source).await? } else { Vec::new() };
        let acl = xattrs.into_iter().find(|xattr| xattr.name == acl::ACCESS_XATTR);
        Ok(Self::new(attr, acl.map(|acl| acl.value)))
    }

    /// Returns true if each user of this audience belongs to the other one.
    pub fn is_within(&self, other: &Self) -> bool {
        if self.acl == other.acl && self.look_bits == other.look_bits && other.has_any_owner {
            return true;
        }
        let is_only_for_owner = self.acl.is_none() && self.look_bits == 0;
        let has_same_owner = self.uid == other.uid && (self.gid == other.gid || is_only_for_owner);
        let adds_no_entry = self.acl.is_none() || self.acl == other.acl;
        has_same_owner && adds_no_entry && self.look_bits & !other.look_bits == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audience(uid: u32, gid: u32, mode: u32, acl: Option<&'static str>) -> Audience {
        Audience::new(&Attr { uid, gid, mode, ..Attr::default() }, acl.map(Bytes::from))
    }

    #[test]
    fn r116_another_owner_group_mode_or_acl_may_add_users() {
        let team = audience(1, 1, 0o750, Some("ann"));
        let prefix = Audience { has_any_owner: true, ..team.clone() };
        for (other, expected) in [
            (team.clone(), [true, true]),
            (audience(1, 1, 0o750, None), [true, true]),
            (audience(1, 2, 0o700, None), [true, true]),
            (audience(2, 2, 0o750, Some("ann")), [false, true]),
            (audience(2, 1, 0o700, None), [false, false]),
            (audience(1, 2, 0o750, None), [false, false]),
            (audience(1, 1, 0o751, None), [false, false]),
            (audience(1, 1, 0o700, Some("bob")), [false, false]),
        ] {
            assert_eq!([other.is_within(&team), other.is_within(&prefix)], expected, "{other:?}");
        }
    }
}
