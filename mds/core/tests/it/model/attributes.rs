//! Changes the attributes of an inode.

use pando_proto::Errno;
use pando_proto::acl::entries;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{CopyAttributes, Digest, FileKind};

use super::acl::{ACCESS, DEFAULT};
use super::{Id, Model, Node, Res, Spot};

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

    /// Creates a copy with the first set of attributes that the user could give it by separate calls (R155).
    pub fn put_copy(
        &mut self,
        now: i64,
        uid: u32,
        path: &str,
        content: &Content,
        choices: &[CopyAttributes],
    ) -> Res<()> {
        for choice in choices {
            let mut trial = self.clone();
            match trial.copy_in_steps(now, uid, path, content, choice) {
                Err(Errno::EPERM) => {}
                outcome => return outcome.map(|()| *self = trial),
            }
        }
        Err(Errno::EPERM)
    }

    fn copy_in_steps(&mut self, now: i64, uid: u32, path: &str, content: &Content, wanted: &CopyAttributes) -> Res<()> {
        let (kind, data) = match content {
            Content::Data(data) => (FileKind::File, &data[..]),
            Content::LinkTarget(text) => (FileKind::Symlink, &text[..]),
            _ => (FileKind::Directory, &[][..]),
        };
        let id = match self.walk_to_name(uid, path)? {
            Spot::Name { found: None, slash: true, .. } if kind != FileKind::Directory => return Err(Errno::ENOENT),
            Spot::Name { dir, name, found: None, .. } => self.make(now, uid, dir, &name, kind, 0o600)?,
            _ => return Err(Errno::EEXIST),
        };
        let node = self.edit(id);
        let inherited_bit = node.mode & 0o2000;
        let owner = wanted.uid.unwrap_or(uid);
        let group = wanted.gid.unwrap_or(node.gid);
        if uid != 0 && (owner != uid || group != uid && group != node.gid) {
            return Err(Errno::EPERM);
        }
        node.uid = owner;
        node.gid = group;
        node.mode = inherited_bit | if uid == 0 || uid == group { wanted.mode } else { wanted.mode & !0o2000 };
        node.atime = wanted.atime.unwrap_or(now);
        node.mtime = wanted.mtime.unwrap_or(now);
        node.xattrs.clear();
        match kind {
            FileKind::Symlink => node.target = String::from_utf8(data.to_vec()).unwrap(),
            _ => node.data = data.to_vec(),
        }
        for xattr in &wanted.xattrs {
            match str::from_utf8(&xattr.name).unwrap() {
                name @ (ACCESS | DEFAULT) => {
                    self.set_acl(now, uid, path, name, &Vec::from_iter(entries(&xattr.value)))?
                }
                name if name.starts_with("user.") && kind == FileKind::Symlink => return Err(Errno::EPERM),
                name if name.starts_with("trusted.") && uid != 0 => return Err(Errno::EPERM),
                name => drop(self.edit(id).xattrs.insert(name.to_owned(), xattr.value.to_vec())),
            }
        }
        Ok(())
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
