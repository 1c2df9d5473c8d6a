//! The inode that a clone gets for an inode of a snapshot (R106).

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::generation::vintage_of;
use pando_proto::mds::{DataHome, FileKind, Origin, Taker};

use crate::data::clear_privileges;
use crate::inode::{Inode, S_ISGID, in_objects, is_dir, is_file};
use crate::permission::{Credentials, EXECUTE, READ};

/// Returns a new inode without a name that shares the content of an inode in a snapshot. An inode that has an origin
/// passes that on, so origins form no chains.
pub fn sharing(snapshot: u32, ino: Ino, inode: Inode) -> Inode {
    let own = Origin { snapshot, ino: ino.0, ..Origin::default() };
    let origin = match &inode.origin {
        // A directory that is half filled counts as unfilled.
        Some(origin) => Some(Origin { after: Bytes::new(), entries: 0, directories: 0, ..(**origin).clone() }),
        None if is_dir(&inode) => (inode.entries > 0).then_some(own),
        None if !is_file(&inode) || inode.size == 0 => None,
        None if in_objects(&inode) => Some(Origin { vintage: vintage_of(inode.generation), ..own }),
        None => Some(Origin { vintage: inode.body_vintage, body_shard: inode.body_shard, ..own }),
    };
    let layout = match origin.is_some() && in_objects(&inode) {
        true => Inode { home: inode.home, pool: inode.pool, object_size: inode.object_size, ..Inode::default() },
        false if is_file(&inode) => Inode { home: DataHome::Inline as i32, ..Inode::default() },
        false => Inode::default(),
    };
    Inode {
        kind: inode.kind,
        mode: inode.mode,
        uid: inode.uid,
        gid: inode.gid,
        nlink: if is_dir(&inode) { inode.nlink } else { 1 },
        size: inode.size,
        hole_bytes: inode.hole_bytes,
        atime: inode.atime,
        mtime: inode.mtime,
        ctime: inode.ctime,
        birth_time: inode.birth_time,
        version: 1,
        entries: inode.entries,
        inline_limit_plus_one: inode.inline_limit_plus_one,
        device: inode.device,
        xattrs: inode.xattrs,
        link_target: inode.link_target,
        origin: origin.map(Box::new),
        ..layout
    }
}

/// Applies the limits of the users who have cloned an inode from [`sharing`]. Returns `None` if the clone leaves it out.
pub fn copy_for(takers: &[Taker], mut inode: Inode) -> Option<Inode> {
    for taker in takers {
        let who = Credentials::new(taker.caller.as_ref());
        if taker.takes_ownership {
            let is_allowed = match inode.kind() {
                FileKind::Directory => who.may(&inode, READ | EXECUTE),
                FileKind::File => who.may(&inode, READ),
                // The owner of a device could open it.
                FileKind::CharDevice | FileKind::BlockDevice => who.is_root(),
                _ => true,
            };
            if !is_allowed {
                return None;
            }
            inode.uid = who.uid;
            inode.gid = who.gid;
        }
        // The copy of a program would keep its privileges after the original has been repaired.
        let is_own = who.uid == inode.uid && (inode.mode & S_ISGID == 0 || who.in_group(inode.gid));
        if !is_dir(&inode) {
            clear_privileges(&mut inode, is_own && !taker.takes_ownership);
        } else if let Some(origin) = inode.origin.as_mut().filter(|origin| origin.takers.last() != Some(taker)) {
            origin.takers.push(taker.clone());
        }
    }
    Some(inode)
}
