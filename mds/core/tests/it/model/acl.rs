//! ACLs in the model, by the text of acl(5). They are stored among the extended attributes.

use pando_proto::Errno;
use pando_proto::acl::{Acl, Entry, Tag, entries};
use pando_proto::mds::FileKind;

use super::{Model, Node, Res};

pub const ACCESS: &str = "system.posix_acl_access";
pub const DEFAULT: &str = "system.posix_acl_default";

/// Returns an ACL for a random number. It may name a user and a group, be minimal, or be empty.
pub fn acl_of(x: u16) -> Vec<Entry> {
    let x = u32::from(x);
    let bits = |at: u32| [7, 5, 6, 4, 7, 0, 1, 3][(x.wrapping_mul(2_654_435_761) >> (8 + 3 * at)) as usize % 8];
    let entry = |tag, permissions| Entry { tag, permissions, id: u32::MAX };
    let user = Entry { id: 1 + x / 8 % 2, ..entry(Tag::User, bits(0)) };
    let group = Entry { id: 1 + x / 16 % 2, ..entry(Tag::Group, bits(1)) };
    let mask = entry(Tag::Mask, bits(2));
    let owner = entry(Tag::Owner, 7);
    let owning_group = entry(Tag::OwningGroup, bits(3));
    let other = entry(Tag::Other, bits(4));
    match x % 8 {
        0 => Vec::new(),
        1 => vec![owner, owning_group, other],
        2 | 3 => vec![owner, user, owning_group, mask, other],
        4 | 5 => vec![owner, owning_group, group, mask, other],
        _ => vec![owner, user, owning_group, group, mask, other],
    }
}

pub fn encoded(acl: &[Entry]) -> Vec<u8> {
    Acl(acl.to_vec()).encode().to_vec()
}

/// Returns the entries that the permission bits of the owner, the group and the others stand for.
fn tags_in_mode(acl: &[Entry]) -> [(Tag, u32); 3] {
    let has_mask = acl.iter().any(|entry| entry.tag == Tag::Mask);
    [(Tag::Owner, 6), (if has_mask { Tag::Mask } else { Tag::OwningGroup }, 3), (Tag::Other, 0)]
}

fn mode_of(acl: &[Entry]) -> u32 {
    let bits = |(tag, shift)| acl.iter().find(|entry| entry.tag == tag).unwrap().permissions << shift;
    tags_in_mode(acl).map(bits).iter().sum()
}

impl Node {
    fn acl(&self, name: &str) -> Option<Vec<Entry>> {
        self.xattrs.get(name).map(|value| entries(value).collect())
    }

    /// Stores an access ACL, unless the permission bits say the same.
    fn store_access_acl(&mut self, acl: &[Entry]) {
        self.xattrs.remove(ACCESS);
        if acl.len() > 3 {
            self.xattrs.insert(ACCESS.to_owned(), encoded(acl));
        }
    }

    /// Decides about a user other than root, if the ACL does. Linux ignores an ACL whose mask is empty.
    pub fn acl_allows(&self, uid: u32, wanted: u32) -> Option<bool> {
        let acl = self.acl(ACCESS).filter(|_| uid != self.uid)?;
        let of =
            |tag, id| acl.iter().find(|it| it.tag == tag && (!it.is_named() || it.id == id)).map(|it| it.permissions);
        let mask = of(Tag::Mask, 0).filter(|mask| *mask != 0)?;
        let grants = |permissions: u32| permissions & mask & wanted == wanted;
        if let Some(permissions) = of(Tag::User, uid) {
            return Some(grants(permissions));
        }
        let groups = [of(Tag::OwningGroup, 0).filter(|_| uid == self.gid), of(Tag::Group, uid)];
        if groups == [None, None] {
            return Some(of(Tag::Other, 0).unwrap() & wanted == wanted);
        }
        Some(groups.into_iter().flatten().any(grants))
    }

    pub(super) fn copy_mode_to_acl(&mut self) {
        let Some(mut acl) = self.acl(ACCESS) else { return };
        for (tag, shift) in tags_in_mode(&acl) {
            acl.iter_mut().find(|entry| entry.tag == tag).unwrap().permissions = self.mode >> shift & 7;
        }
        self.store_access_acl(&acl);
    }

    /// Lets nobody gain a permission when the node gets another group.
    pub(super) fn narrow_for_new_group(&mut self) {
        let mut common = self.mode & self.mode >> 3 & 7;
        match self.acl(ACCESS).filter(|_| self.mode & 0o070 != 0) {
            Some(mut acl) => {
                let of_group = acl.iter_mut().find(|entry| entry.tag == Tag::OwningGroup).unwrap();
                of_group.permissions &= common;
                common = of_group.permissions;
                self.store_access_acl(&acl);
            }
            None => self.mode &= !0o070 | common << 3,
        }
        self.mode &= !0o007 | common;
        self.copy_mode_to_acl();
    }

    /// Applies the default ACL of the directory to a new node.
    pub(super) fn inherit_acl(&mut self, dir: &Node) {
        let Some(acl) = dir.acl(DEFAULT).filter(|_| self.kind != FileKind::Symlink) else { return };
        self.mode &= mode_of(&acl) | 0o7000;
        self.store_access_acl(&acl);
        self.copy_mode_to_acl();
        if self.kind == FileKind::Directory {
            self.xattrs.insert(DEFAULT.to_owned(), encoded(&acl));
        }
    }
}

impl Model {
    /// Sets one of the two ACLs, or removes it.
    pub fn set_acl(&mut self, now: i64, uid: u32, path: &str, name: &str, acl: &[Entry]) -> Res<()> {
        let id = self.find(uid, path, true)?;
        let node = self.edit(id);
        if name == DEFAULT && node.kind != FileKind::Directory {
            return if acl.is_empty() { Ok(()) } else { Err(Errno::EACCES) };
        }
        if uid != 0 && uid != node.uid {
            return Err(Errno::EPERM);
        }
        let before = node.clone();
        if acl.is_empty() {
            node.xattrs.remove(name);
        } else if name == DEFAULT {
            node.xattrs.insert(DEFAULT.to_owned(), encoded(acl));
        } else {
            let keeps_setgid = uid == 0 || uid == node.gid;
            node.mode = node.mode & if keeps_setgid { 0o7000 } else { 0o5000 } | mode_of(acl);
            node.store_access_acl(acl);
        }
        if *node != before {
            node.note_new_settings(now);
        }
        Ok(())
    }
}
