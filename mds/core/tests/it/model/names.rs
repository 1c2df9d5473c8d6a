//! Makes, removes and moves names.

use std::rc::Rc;

use pando_proto::Errno;
use pando_proto::acl::entries;
use pando_proto::mds::{Condition, Digest, FileKind, RenameMode};

use super::acl::ACCESS;
use super::{Id, Model, Node, ROOT, Removed, Res, Spot};

impl Node {
    /// Gives a new file the permissions of the one that a put has replaced (R175).
    fn take_permissions(&mut self, earlier: &Self, is_writer: bool) {
        self.mode = earlier.mode & !0o6000;
        self.xattrs = earlier.xattrs.clone();
        self.xattrs.retain(|name, _| name == ACCESS);
        // The only group of a user has the number of the user.
        if is_writer || [self.uid, self.gid].contains(&earlier.gid) {
            self.gid = earlier.gid;
        } else {
            // Users whom the ACL names may be in the new group.
            let mask = self.mode >> 3 & 7;
            for entry in earlier.xattrs.get(ACCESS).into_iter().flat_map(|value| entries(value)) {
                if entry.is_named() && mask != 0 {
                    self.mode &= !7 | entry.permissions & mask;
                }
            }
            self.narrow_for_new_group();
        }
        if is_writer {
            self.uid = earlier.uid;
        }
    }
}

impl Model {
    pub(super) fn make(&mut self, now: i64, uid: u32, dir: Id, name: &str, kind: FileKind, mode: u32) -> Res<Id> {
        if self.node(dir).nlink == 0 {
            return Err(Errno::ENOENT);
        }
        self.check(uid, dir, 3)?;
        let is_dir = kind == FileKind::Directory;
        let setgid = self.node(dir).mode & 0o2000 != 0;
        let gid = if setgid { self.node(dir).gid } else { uid };
        let mode = if setgid && is_dir { mode | 0o2000 } else { mode };
        let nlink = if is_dir { 2 } else { 1 };
        let id = self.next;
        self.next += 1;
        let blank = Node { parent: dir, ..Model::new().nodes[&ROOT].clone() };
        let mut node = Node { kind, mode, uid, gid, nlink, atime: now, mtime: now, ctime: now, ..blank };
        node.inherit_acl(self.node(dir));
        self.nodes.insert(id, node);
        let parent = self.edit(dir);
        parent.names.insert(name.to_owned(), id);
        parent.nlink += u32::from(is_dir);
        (parent.mtime, parent.ctime) = (now, now);
        Ok(id)
    }

    /// Removes a name for good.
    pub fn delete_name(&mut self, now: i64, dir: Id, name: &str) {
        let id = self.node(dir).names[name];
        self.remove_name(now, dir, name);
        self.removed.push(Removed { dir, name: name.to_owned(), id });
        self.last_directories.insert(id, dir);
        let node = self.edit(id);
        node.nlink = if node.kind == FileKind::Directory { 0 } else { node.nlink - 1 };
        node.ctime = now;
        self.forget(id);
    }

    pub(super) fn forget(&mut self, id: Id) {
        if self.node(id).nlink == 0 && !self.handles.values().any(|open| open.id == id) {
            let node = self.nodes.remove(&id).unwrap();
            self.ended.insert(id, Rc::new(node));
        }
    }

    pub(super) fn remove_name(&mut self, now: i64, dir: Id, name: &str) {
        let id = self.edit(dir).names.remove(name).unwrap();
        let is_dir = self.is_dir(id);
        let parent = self.edit(dir);
        parent.nlink -= u32::from(is_dir);
        (parent.mtime, parent.ctime) = (now, now);
    }

    pub fn mkdir(&mut self, now: i64, uid: u32, path: &str, mode: u32) -> Res<Id> {
        match self.walk_to_name(uid, path)? {
            Spot::Name { dir, name, found: None, .. } => {
                self.make(now, uid, dir, &name, FileKind::Directory, mode & 0o1777)
            }
            _ => Err(Errno::EEXIST),
        }
    }

    pub fn symlink(&mut self, now: i64, uid: u32, path: &str, target: &str) -> Res<Id> {
        match self.walk_to_name(uid, path)? {
            Spot::Name { found: None, slash: true, .. } => Err(Errno::ENOENT),
            Spot::Name { dir, name, found: None, .. } => {
                let id = self.make(now, uid, dir, &name, FileKind::Symlink, 0o777)?;
                self.edit(id).target = target.to_owned();
                Ok(id)
            }
            _ => Err(Errno::EEXIST),
        }
    }

    /// Gives a name a new, empty file. A tag in the condition is a digest.
    pub fn put(&mut self, now: i64, uid: u32, path: &str, condition: Option<Condition>) -> Res<Id> {
        let Spot::Name { dir, name, found, slash: false } = self.walk_to_name(uid, path)? else {
            return Err(Errno::EISDIR);
        };
        let replaced = found.filter(|id| self.node(*id).kind == FileKind::File);
        let is_writer = replaced.is_some_and(|id| self.node(id).uid == uid || self.may(uid, id, 2));
        let earlier = replaced.map(|id| self.node(id).clone());
        if let Some(id) = found {
            self.check_delete(uid, dir, id)?;
            match condition {
                _ if self.is_dir(id) => return Err(Errno::EISDIR),
                Some(Condition { exists: false, .. }) => return Err(Errno::EEXIST),
                Some(Condition { tag: tag @ Some(_), .. }) if tag != self.node(id).digest => {
                    return Err(Errno::ECANCELED);
                }
                _ if replaced.is_some() && !is_writer && !self.may(uid, id, 4) => return Err(Errno::EACCES),
                _ => self.delete_name(now, dir, &name),
            }
        } else if condition.is_some_and(|it| it.exists) {
            return Err(Errno::ENOENT);
        }
        let id = self.make(now, uid, dir, &name, FileKind::File, 0o644)?;
        if let Some(earlier) = earlier {
            self.edit(id).take_permissions(&earlier, is_writer);
        }
        Ok(id)
    }

    pub fn unlink(&mut self, now: i64, uid: u32, path: &str) -> Res<()> {
        let Spot::Name { dir, name, found, slash } = self.walk_to_name(uid, path)? else { return Err(Errno::EISDIR) };
        let id = found.ok_or(Errno::ENOENT)?;
        if slash && !self.is_dir(id) {
            return Err(Errno::ENOTDIR);
        }
        if !slash {
            self.check_delete(uid, dir, id)?;
        }
        if self.is_dir(id) {
            return Err(Errno::EISDIR);
        }
        self.delete_name(now, dir, &name);
        Ok(())
    }

    /// Makes the missing directories of a path as implicit ones, if there are at most so many (R149).
    pub fn make_parents(&mut self, now: i64, uid: u32, path: &str, most: usize) -> Res<()> {
        let dirs = Vec::from_iter(path.match_indices('/').map(|(at, _)| &path[..at]));
        let Some(first) = dirs.iter().position(|dir| self.find(uid, dir, false) == Err(Errno::ENOENT)) else {
            return Ok(());
        };
        if dirs.len() - first > most {
            return Err(Errno::ENOENT);
        }
        for dir in &dirs[first..] {
            let id = self.mkdir(now, uid, dir, 0o777)?;
            self.edit(id).digest = Some(Digest::IMPLICIT);
        }
        Ok(())
    }

    /// Removes up to so many empty implicit directories from `dir` up. Those that `stay` end that (R149).
    pub fn remove_emptied(&mut self, now: i64, uid: u32, mut dir: Id, most: u32, stay: &[Id]) {
        for _ in 0..most {
            let Node { parent, digest, .. } = *self.node(dir);
            let is_bare = digest == Some(Digest::IMPLICIT) && self.node(dir).names.is_empty();
            if !is_bare || stay.contains(&dir) || self.check_delete(uid, parent, dir).is_err() {
                return;
            }
            let (name, _) = self.node(parent).names.iter().find(|(_, id)| **id == dir).unwrap();
            self.delete_name(now, parent, &name.clone());
            dir = parent;
        }
    }

    pub fn rmdir(&mut self, now: i64, uid: u32, path: &str) -> Res<()> {
        let (dir, name, found) = match self.walk_to_name(uid, path)? {
            Spot::Node(_, errno) => return Err(errno),
            Spot::Name { dir, name, found, .. } => (dir, name, found),
        };
        let id = found.ok_or(Errno::ENOENT)?;
        self.check_delete(uid, dir, id)?;
        if !self.is_dir(id) {
            return Err(Errno::ENOTDIR);
        }
        if !self.node(id).names.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.delete_name(now, dir, &name);
        Ok(())
    }

    pub fn link(&mut self, now: i64, uid: u32, existing: &str, new: &str) -> Res<()> {
        let id = self.find(uid, existing, false)?;
        let Spot::Name { dir, name, found, slash } = self.walk_to_name(uid, new)? else { return Err(Errno::EEXIST) };
        if found.is_some() {
            return Err(Errno::EEXIST);
        }
        if slash || self.node(dir).nlink == 0 {
            return Err(Errno::ENOENT);
        }
        self.check(uid, dir, 3)?;
        if self.is_dir(id) {
            return Err(Errno::EPERM);
        }
        let node = self.edit(id);
        node.nlink += 1;
        node.ctime = now;
        let parent = self.edit(dir);
        parent.names.insert(name, id);
        (parent.mtime, parent.ctime) = (now, now);
        Ok(())
    }

    fn below(&self, id: Id, mut at: Id) -> bool {
        loop {
            if at == id {
                return true;
            }
            if at == ROOT {
                return false;
            }
            at = self.node(at).parent;
        }
    }

    /// The checks are in the order of Linux: names, cycles, same inode, permissions, kinds, entries.
    pub fn rename(&mut self, now: i64, uid: u32, from: &str, to: &str, mode: RenameMode) -> Res<()> {
        let from = self.walk_to_name(uid, from)?;
        let to = self.walk_to_name(uid, to)?;
        let Spot::Name { dir: a, name: an, found, slash: aslash } = from else { return Err(Errno::EBUSY) };
        let Spot::Name { dir: b, name: bn, found: other, slash: bslash } = to else {
            return Err(if mode == RenameMode::NoReplace { Errno::EEXIST } else { Errno::EBUSY });
        };
        let id = found.ok_or(Errno::ENOENT)?;
        if mode == RenameMode::NoReplace && other.is_some() {
            return Err(Errno::EEXIST);
        }
        let exchange = mode == RenameMode::Exchange;
        let must = if exchange { other.ok_or(Errno::ENOENT)? } else { id };
        if aslash && !self.is_dir(id) || bslash && !self.is_dir(must) {
            return Err(Errno::ENOTDIR);
        }
        if a != b && self.below(id, b) {
            return Err(Errno::EINVAL);
        }
        if a != b && other.is_some_and(|other| self.below(other, a)) {
            return Err(if exchange { Errno::EINVAL } else { Errno::ENOTEMPTY });
        }
        if other == Some(id) {
            return Ok(());
        }
        self.check_delete(uid, a, id)?;
        match other {
            None => self.check(uid, b, 3)?,
            Some(other) => self.check_delete(uid, b, other)?,
        }
        if let Some(other) = other.filter(|_| !exchange) {
            match (self.is_dir(id), self.is_dir(other)) {
                (true, false) => return Err(Errno::ENOTDIR),
                (false, true) => return Err(Errno::EISDIR),
                _ => {}
            }
        }
        for moved in [Some(id), other.filter(|_| exchange)].into_iter().flatten() {
            if a != b && self.is_dir(moved) {
                self.check(uid, moved, 2)?;
            }
        }
        if exchange {
            let other = must;
            self.remove_name(now, a, &an);
            self.remove_name(now, b, &bn);
            self.put_name(now, b, bn, id);
            self.put_name(now, a, an, other);
            return Ok(());
        }
        if let Some(other) = other {
            if !self.node(other).names.is_empty() {
                return Err(Errno::ENOTEMPTY);
            }
            self.delete_name(now, b, &bn);
        }
        self.remove_name(now, a, &an);
        self.put_name(now, b, bn, id);
        Ok(())
    }

    fn put_name(&mut self, now: i64, dir: Id, name: String, id: Id) {
        self.placed_at.insert(id, now);
        let is_dir = self.is_dir(id);
        let parent = self.edit(dir);
        parent.names.insert(name, id);
        parent.nlink += u32::from(is_dir);
        (parent.mtime, parent.ctime) = (now, now);
        let node = self.edit(id);
        node.ctime = now;
        if is_dir {
            node.parent = dir;
        }
    }
}
