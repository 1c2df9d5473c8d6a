//! Changes the attributes of an inode.

use pando_proto::Errno;
use pando_proto::mds::{Digest, FileKind};

use super::{Id, Model, Node, Res};

impl Node {
    /// Notes a change of the mode, the owner or an extended attribute. A directory is not implicit afterwards (R149).
    pub(super) fn note_new_settings(&mut self, now: i64) {
        self.ctime = now;
        self.digest.take_if(|digest| *digest == Digest::IMPLICIT);
    }
}

impl Model {
    pub fn chmod(&mut self, now: i64, uid: u32, path: &str, mode: u32) -> Res<Id> {
        let id = self.find(uid, path, true)?;
        let node = self.edit(id);
        if uid != 0 && uid != node.uid {
            return Err(Errno::EPERM);
        }
        node.mode = if uid != 0 && uid != node.gid { mode & !0o2000 } else { mode };
        node.copy_mode_to_acl();
        node.note_new_settings(now);
        Ok(id)
    }

    pub fn chown(&mut self, now: i64, uid: u32, path: &str, owner: u32) -> Res<Id> {
        let id = self.find(uid, path, true)?;
        let node = self.edit(id);
        if uid != 0 && !(uid == node.uid && owner == node.uid) {
            return Err(Errno::EPERM);
        }
        node.uid = owner;
        if node.kind != FileKind::Directory {
            node.mode &= !0o4000;
            if node.mode & 0o010 != 0 {
                node.mode &= !0o2000;
            }
        }
        node.note_new_settings(now);
        Ok(id)
    }

    pub fn truncate(&mut self, now: i64, uid: u32, path: &str, size: usize) -> Res<Id> {
        let id = self.find(uid, path, true)?;
        if self.is_dir(id) {
            return Err(Errno::EISDIR);
        }
        self.check(uid, id, 2)?;
        self.edit(id).data.resize(size, 0);
        self.written(now, uid == 0, id);
        Ok(id)
    }

    pub fn set_xattr(&mut self, now: i64, uid: u32, path: &str, name: &str, value: &[u8]) -> Res<()> {
        let id = self.find(uid, path, true)?;
        let node = self.node(id);
        if node.kind == FileKind::Directory && node.mode & 0o1000 != 0 && uid != 0 && uid != node.uid {
            return Err(Errno::EPERM);
        }
        self.check(uid, id, 2)?;
        let node = self.edit(id);
        node.xattrs.insert(name.to_owned(), value.to_vec());
        node.note_new_settings(now);
        Ok(())
    }
}
