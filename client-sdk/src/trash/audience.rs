//! [`Audience`]: the users who may look into a directory. A restore that joins directories must not add any (R116).

use bytes::Bytes;
use pando_proto::acl::Tag;
use pando_proto::mds::{Attr, Digest};
use pando_proto::{Errno, acl};

use super::content::read_dir_xattrs;
use super::place::Place;
use crate::Result;

/// The permissions of the group and of others to list and to search.
const LOOK_BITS: u32 = 0o055;
/// The permissions of one class of users to list, to change and to search.
const ALL_BITS: u32 = 0o7;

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
    /// A put has made the directory, and it has an ACL or a default ACL. In a team, its owner is just who came first.
    has_any_owner: bool,
    /// The mode gives the owning group all permissions. An access ACL may narrow that mode (R101).
    is_of_whole_group: bool,
}

impl Audience {
    fn new(attr: &Attr, acl: Option<Bytes>) -> Self {
        Self {
            uid: attr.uid,
            gid: attr.gid,
            look_bits: attr.mode & LOOK_BITS,
            acl,
            has_any_owner: attr.digest.is_some() && attr.mode_with_acl.is_some(),
            is_of_whole_group: attr.mode >> 3 & ALL_BITS == ALL_BITS,
        }
    }

    /// Returns the audience of a living directory, or the one that a restore gives to a removed one.
    pub async fn of(place: &Place) -> Result<Self> {
        match place.below.last() {
            Some(removal) => Self::of_copy(place, &removal.attr).await,
            None => Self::of_living(place).await,
        }
    }

    async fn of_living(place: &Place) -> Result<Self> {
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

    /// Returns true if the owner of another directory seems to have all permissions here without being the owner.
    ///
    /// Nobody knows the groups of an owner. So each named group counts, and so does a group that both directories have.
    fn has_as_member(&self, other: &Self) -> bool {
        let has_same_group = self.gid == other.gid;
        let Some(value) = &self.acl else { return other.uid == 0 || has_same_group && self.is_of_whole_group };
        let has_all = |entry: acl::Entry| entry.permissions == ALL_BITS;
        let is_group = |entry: &acl::Entry| entry.tag == Tag::Group || entry.tag == Tag::OwningGroup && has_same_group;
        // The entry of a user decides alone. The mask limits that entry, and those of the groups.
        let is_named = match acl::entries(value).find(|entry| entry.tag == Tag::User && entry.id == other.uid) {
            Some(own) => has_all(own),
            None => acl::entries(value).filter(is_group).any(has_all),
        };
        other.uid == 0 || is_named && acl::entries(value).filter(|entry| entry.tag == Tag::Mask).all(has_all)
    }

    /// Returns true if each user of this audience belongs to the other one.
    pub fn is_within(&self, other: &Self) -> bool {
        let has_same_permissions = self.acl == other.acl && self.look_bits == other.look_bits;
        if has_same_permissions && other.has_any_owner && other.has_as_member(self) {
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
        for (other, expected) in [
            (team.clone(), true),
            (audience(1, 1, 0o750, None), true),
            (audience(1, 2, 0o700, None), true),
            (audience(2, 2, 0o750, Some("ann")), false),
            (audience(2, 1, 0o700, None), false),
            (audience(1, 2, 0o750, None), false),
            (audience(1, 1, 0o751, None), false),
            (audience(1, 1, 0o700, Some("bob")), false),
        ] {
            assert_eq!(other.is_within(&team), expected, "{other:?}");
        }
    }

    #[test]
    fn r116_prefixes_count_as_equal_only_if_a_team_shares_them() {
        let entry = |tag, id, permissions| acl::Entry { tag, id, permissions };
        let mask = entry(Tag::Mask, 0, 7);
        for (first_gid, mode, entries, expected) in [
            (7, 0o750, vec![entry(Tag::User, 8, 7), mask], true),
            (7, 0o750, vec![entry(Tag::Group, 100, 7), mask], true),
            (8, 0o750, vec![entry(Tag::User, 9, 5), entry(Tag::OwningGroup, 0, 7), mask], true),
            (7, 0o750, vec![entry(Tag::User, 9, 5), entry(Tag::OwningGroup, 0, 7), mask], false),
            (8, 0o770, vec![], true),
            (8, 0o750, vec![], false),
            (7, 0o770, vec![], false),
            (7, 0o750, vec![entry(Tag::User, 9, 7), mask], false),
            (7, 0o700, vec![entry(Tag::User, 8, 7), entry(Tag::Mask, 0, 0)], false),
            (8, 0o700, vec![entry(Tag::User, 8, 0), entry(Tag::Group, 8, 7), mask], false),
        ] {
            let value = (!entries.is_empty()).then(|| acl::Acl(entries.clone()).encode());
            let attr = Attr { mode, mode_with_acl: Some(mode), digest: Some(Digest::IMPLICIT), ..Attr::default() };
            let prefix = |uid, gid| Audience::new(&Attr { uid, gid, ..attr }, value.clone());
            assert_eq!(prefix(8, 8).is_within(&prefix(7, first_gid)), expected, "{first_gid} {mode:o} {entries:?}");
        }
    }
}
