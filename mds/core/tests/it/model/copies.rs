//! Snapshots and clones in the model. Both are plain copies.

use std::collections::BTreeMap;

use pando_proto::Errno;
use pando_proto::mds::FileKind;

use super::{Id, Model, Node, Res, Spot};

impl Model {
    /// Returns a snapshot of a directory.
    pub fn snapshot(&self, top: Id) -> Self {
        let mut nodes = BTreeMap::new();
        for (_, id) in self.paths_below(top) {
            nodes.insert(id, self.node(id).clone());
        }
        Self { nodes, top: Some(top), ..Self::new() }
    }

    /// Returns a directory and all below it, each with its path from there. A directory comes before its entries.
    pub fn paths_below(&self, top: Id) -> Vec<(String, Id)> {
        let mut found = vec![(String::new(), top)];
        let mut next = 0;
        while let Some((path, id)) = found.get(next).cloned() {
            let slash = if path.is_empty() { "" } else { "/" };
            found.extend(self.node(id).names.iter().map(|(name, id)| (format!("{path}{slash}{name}"), *id)));
            next += 1;
        }
        found
    }

    /// Clones a path of a snapshot. Each name of a file becomes a file of its own.
    pub fn clone_tree(
        &mut self,
        now: i64,
        uid: u32,
        (snapshot, from): (&Self, &str),
        to: &str,
        takes_over: bool,
    ) -> Res<()> {
        let source = snapshot.find(uid, from, false)?;
        let Spot::Name { dir, name, found: None, .. } = self.walk_to_name(uid, to)? else { return Err(Errno::EEXIST) };
        if !takes_over && uid != 0 && uid != snapshot.node(source).uid {
            return Err(Errno::EPERM);
        }
        if takes_over && !snapshot.may_take_over(uid, source) {
            return Err(Errno::EACCES);
        }
        let id = self.make(now, uid, dir, &name, snapshot.node(source).kind, 0)?;
        self.copy(snapshot, source, (dir, id), uid, takes_over);
        for (_, below) in self.paths_below(id) {
            let node = self.edit(below);
            node.link_salt =
                node.link_salt.wrapping_add(if node.was_linked { pando_proto::random::mix(id) } else { 0 });
        }
        if !self.is_dir(id) {
            self.edit(id).ctime = now;
        }
        Ok(())
    }

    /// Puts a clone of a directory in a snapshot in the place of a tree. Returns a directory without a name that has the
    /// old entries.
    pub fn replace_tree(&mut self, now: i64, uid: u32, (snapshot, from): (&Self, &str), path: &str) -> Res<Id> {
        let source = snapshot.find(uid, from, false)?;
        let dir = self.find(uid, path, true)?;
        if uid != 0 && [self.node(dir).uid, snapshot.node(source).uid] != [uid; 2] {
            return Err(Errno::EPERM);
        }
        let old = self.node(dir).clone();
        let remains = self.next;
        self.next += 1;
        old.names.values().for_each(|entry| self.edit(*entry).parent = remains);
        self.copy(snapshot, source, (old.parent, dir), uid, false);
        self.edit(dir).ctime = now;
        self.placed_at.extend([(dir, now), (remains, now)]);
        self.nodes.insert(remains, Node { parent: dir, ..old });
        Ok(remains)
    }

    /// Removes empty remains. A trash keeps them under this name.
    pub fn remove_remains(&mut self, now: i64, remains: Id, name: &str) {
        let dir = self.node(remains).parent;
        let before = self.node(dir).clone();
        self.edit(dir).names.insert(name.to_owned(), remains);
        self.delete_name(now, dir, name);
        *self.edit(dir) = before;
    }

    /// Gives remains an entry.
    pub fn reveal_remains(&mut self, now: i64, remains: Id, name: &str) {
        let dir = self.node(remains).parent;
        self.edit(dir).names.insert(name.to_owned(), remains);
        self.edit(dir).nlink += 1;
        self.written(now, true, dir);
    }

    pub fn set_mode(&mut self, now: i64, id: Id, mode: u32) {
        let node = self.edit(id);
        node.mode = mode;
        node.note_new_settings(now);
        node.copy_mode_to_acl();
    }

    pub fn may_take_over(&self, uid: u32, id: Id) -> bool {
        match self.node(id).kind {
            _ if self.node(id).uid == uid => true,
            FileKind::Directory => self.may(uid, id, 5),
            FileKind::File => self.may(uid, id, 4),
            _ => true,
        }
    }

    fn copy(&mut self, snapshot: &Self, source: Id, (parent, id): (Id, Id), uid: u32, takes_over: bool) {
        let is_dir = snapshot.is_dir(source);
        let nlink = if is_dir { 2 } else { 1 };
        let mut node = Node { parent, nlink, names: BTreeMap::new(), is_cloned: true, ..snapshot.node(source).clone() };
        node.first_source = node.first_source.or(Some(source)).filter(|_| !is_dir);
        node.was_linked |= !is_dir && snapshot.node(source).nlink > 1;
        if takes_over && node.gid != uid {
            node.narrow_for_new_group();
        }
        // A program keeps its privileges only in an exact copy by root, or if they are those of the caller.
        let is_own = uid == node.uid && (node.mode & 0o2000 == 0 || uid == node.gid);
        if !is_dir && (takes_over || uid != 0) && !is_own {
            node.mode &= if node.mode & 0o010 == 0 { !0o4000 } else { !0o6000 };
        }
        node.taker = if takes_over || uid != 0 { Some((uid, false)) } else { node.taker.map(|(uid, _)| (uid, true)) };
        if takes_over {
            node.uid = uid;
            node.gid = uid;
        }
        for (name, entry) in &snapshot.node(source).names {
            if takes_over && !snapshot.may_take_over(uid, *entry) {
                node.lacks_entries = true;
                continue;
            }
            let copy = self.next;
            self.next += 1;
            self.copy(snapshot, *entry, (id, copy), uid, takes_over);
            node.names.insert(name.clone(), copy);
            node.nlink += u32::from(snapshot.is_dir(*entry));
        }
        self.nodes.insert(id, node);
    }

    /// Drops the entries of a cloned directory, except these, with all below them.
    pub fn discard_entries(&mut self, now: i64, dir: Id, kept: &[String]) {
        for (name, id) in self.node(dir).names.clone() {
            if !kept.contains(&name) {
                let below = self.paths_below(id);
                self.remove_name(now, dir, &name);
                self.nodes.retain(|id, _| below.iter().all(|(_, gone)| gone != id));
            }
        }
        self.written(now, true, dir);
    }
}
