//! POSIX access control lists, in the format of the extended attributes of Linux (acl(5), R101).

use bytes::{Buf as _, BufMut as _, Bytes};

/// The extended attribute with the ACL that decides about access.
pub const ACCESS_XATTR: &[u8] = b"system.posix_acl_access";
/// The extended attribute with the ACL that new inodes in a directory inherit.
pub const DEFAULT_XATTR: &[u8] = b"system.posix_acl_default";
/// Both attributes.
pub const XATTRS: [&[u8]; 2] = [ACCESS_XATTR, DEFAULT_XATTR];

/// The largest value of an ACL, which has 511 entries. Linux passes at most one page through FUSE.
pub const MAX_VALUE_BYTES: usize = 4096;
/// The refusal of a larger one.
pub const TOO_LARGE: &str =
    "an ACL has at most 511 entries, because mounts cannot use more: name groups instead of users";

/// The number at the start of a value.
const VERSION: u32 = 2;
const HEADER_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
/// The id in an entry that names nobody.
const NO_ID: u32 = u32::MAX;

/// The users to whom an entry applies. An ACL has its entries in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    /// The owner of the inode.
    Owner = 0x01,
    /// The user with the id of the entry.
    User = 0x02,
    /// The members of the inode's group.
    OwningGroup = 0x04,
    /// The members of the group with the id of the entry.
    Group = 0x08,
    /// The limit for all entries but those of the owner and of the others.
    Mask = 0x10,
    /// All other users.
    Other = 0x20,
}

/// One entry of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The users to whom the entry applies.
    pub tag: Tag,
    /// The sum of 4 (read), 2 (write) and 1 (execute).
    pub permissions: u32,
    /// The user or group, for the two tags that name one.
    pub id: u32,
}

impl Entry {
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let tags = [Tag::Owner, Tag::User, Tag::OwningGroup, Tag::Group, Tag::Mask, Tag::Other];
        let number = bytes.try_get_u16_le().ok()?;
        let tag = tags.into_iter().find(|tag| *tag as u16 == number)?;
        let entry = Self { tag, permissions: bytes.try_get_u16_le().ok()?.into(), id: bytes.try_get_u32_le().ok()? };
        Some(if entry.is_named() { entry } else { Self { id: NO_ID, ..entry } })
    }

    /// Returns true if the entry has the id of a user or group.
    pub fn is_named(&self) -> bool {
        matches!(self.tag, Tag::User | Tag::Group)
    }
}

/// Returns the entries of a value that [`Acl::parse`] has accepted, without an allocation.
pub fn entries(value: &[u8]) -> impl Iterator<Item = Entry> + Clone {
    value.get(HEADER_BYTES..).unwrap_or_default().chunks(ENTRY_BYTES).filter_map(Entry::decode)
}

/// An ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl(pub Vec<Entry>);

impl Acl {
    /// Reads and checks a value. An ACL without entries means that there is none.
    ///
    /// # Errors
    /// The rule that the value breaks.
    pub fn parse(value: &[u8]) -> Result<Self, &'static str> {
        if value.is_empty() {
            return Ok(Self::default());
        }
        let acl = Self(entries(value).collect());
        if !value.starts_with(&VERSION.to_le_bytes()) || value.len() != HEADER_BYTES + acl.0.len() * ENTRY_BYTES {
            return Err("the value is not in the binary format of Linux");
        }
        let count = |tag| acl.0.iter().filter(|entry| entry.tag == tag).count();
        if acl.0.is_empty() {
            Ok(acl)
        } else if acl.0.iter().any(|entry| entry.permissions > 7 || entry.is_named() && entry.id == NO_ID) {
            Err("an entry has unknown permissions, or lacks its id")
        } else if !acl.0.is_sorted_by_key(|entry| entry.tag) {
            Err("the order has to be owner, users, owning group, groups, mask, others")
        } else if [Tag::Owner, Tag::OwningGroup, Tag::Other].map(count) != [1; 3] {
            Err("the owner, the owning group and the others need one entry each")
        } else if count(Tag::Mask) > 1 || count(Tag::Mask) == 0 && acl.0.iter().any(Entry::is_named) {
            Err("an ACL with users or groups needs exactly one mask")
        } else {
            Ok(acl)
        }
    }

    /// Returns the value of the extended attribute.
    pub fn encode(&self) -> Bytes {
        let mut value = VERSION.to_le_bytes().to_vec();
        for entry in &self.0 {
            value.put_u16_le(entry.tag as u16);
            value.put_u16_le(entry.permissions as u16);
            value.put_u32_le(entry.id);
        }
        value.into()
    }

    /// Returns true if the ACL says more than the permission bits can.
    pub fn is_extended(&self) -> bool {
        self.0.iter().any(|entry| entry.tag == Tag::Mask)
    }

    /// Returns the three entries that the mode shows, each with the position of its bits.
    fn shown_entries(&mut self) -> impl Iterator<Item = (&mut Entry, u32)> {
        let of_group = if self.is_extended() { Tag::Mask } else { Tag::OwningGroup };
        let shifts = [(Tag::Owner, 6), (of_group, 3), (Tag::Other, 0)];
        self.0
            .iter_mut()
            .filter_map(move |entry| shifts.iter().find(|(tag, _)| *tag == entry.tag).map(|(_, shift)| (entry, *shift)))
    }

    /// Returns the permission bits that belong to the ACL.
    pub fn mode(&self) -> u32 {
        self.clone().shown_entries().map(|(entry, shift)| entry.permissions << shift).sum()
    }

    /// Changes the ACL as chmod(2) does.
    pub fn set_mode(&mut self, mode: u32) {
        self.shown_entries().for_each(|(entry, shift)| entry.permissions = mode >> shift & 7);
    }
}

/// Returns a mode that allows nobody more than an access ACL does. `mode` is from stat(2), with the mask for the group.
pub fn narrowed_mode(mode: u32, value: &[u8]) -> u32 {
    let mask = mode >> 3 & 7;
    // Linux ignores an ACL whose mask is empty.
    entries(value).filter(|_| mask != 0).fold(mode, |mode, entry| {
        let denied = !(entry.permissions & mask) & 7;
        // A named user may be in the owning group or not. A member of a named group has no less than that group gives.
        mode & !match entry.tag {
            Tag::User => denied << 3 | denied,
            Tag::OwningGroup => denied << 3,
            Tag::Group => denied,
            Tag::Owner | Tag::Mask | Tag::Other => 0,
        }
    })
}
