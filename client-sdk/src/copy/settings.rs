//! [`Settings`]: the attributes by which `diff` and the mirror tell whether a copy still equals its original.

use pando_proto::mds::Attr;

/// The attributes that a user sets and a copy keeps, apart from times and extended attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The mode as stat(2) shows it.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

impl Settings {
    /// Takes the settings of an inode. A new attribute that copies keep belongs here, so that each comparison sees it.
    pub fn of(attr: &Attr) -> Self {
        let Attr {
            mode,
            mode_with_acl,
            uid,
            gid,
            // The comparisons take these as part of the content.
            kind: _,
            device: _,
            size: _,
            mtime: _,
            digest: _,
            // These identify the inode, or show that something has changed.
            ino: _,
            lasting_ino: _,
            inherited_ino: _,
            birth_time: _,
            ctime: _,
            received_at: _,
            version: _,
            tag_ino: _,
            tag_version: _,
            // These follow from the names in the tree.
            nlink: _,
            entries: _,
            parent: _,
            // These say how the content is stored.
            hole_bytes: _,
            is_unfilled: _,
            is_shared: _,
            is_guarded_link: _,
            origin_id: _,
            origin_snapshot: _,
            // A read is no change.
            atime: _,
        } = *attr;
        Self { mode: mode_with_acl.unwrap_or(mode), uid, gid }
    }
}
