//! The operations that only read. One comparison serves the living tree and the snapshots, so a snapshot has to answer as
//! its source did.

use bytes::Bytes;
use pando_proto::Errno;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;

use super::Forest;
use super::random::Step;
use crate::model::{Id, Model, acl, mode_allows};
use crate::random::{caller, check_attr};

/// The tree that is read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Source {
    Living,
    Snapshot(u32),
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// R101: the mode for clients without ACLs allows nobody more than the ACL does.
fn check_narrowed_mode(attr: &Attr, model: &Model, id: Id) {
    for uid in 1..=3 {
        for mask in 1..8 {
            assert!(!mode_allows(model.node(id), attr.mode, uid, mask) || model.may(uid, id, mask), "{attr:?}");
        }
    }
}

impl Forest {
    pub fn model_of(&self, source: Source) -> &Model {
        match source {
            Source::Living => &self.model,
            Source::Snapshot(number) => &self.snapshots.taken[&number].model,
        }
    }

    /// Runs a read of a path, and compares its error. Returns the answer with the expected value.
    fn read<T>(
        &mut self,
        (source, step, path): (Source, Step, &str),
        op: impl FnOnce(Option<Caller>, Option<Target>) -> Op,
        expected: impl FnOnce(&Model) -> Result<T, Errno>,
    ) -> Option<(Reply, T)> {
        let mut expected = expected(self.model_of(source));
        let result = match source {
            Source::Living => self.run(1, step.uid, op(caller(step.uid), crate::rig::at(path))),
            Source::Snapshot(number) => {
                let (subtree, target) = self.way_into(number, step.x.is_multiple_of(3), path);
                // The way into `.snapshots` needs the present permission of its directory.
                expected = self.model.check(step.uid, self.map[&subtree].id, 1).and(expected);
                self.follow(1, step.uid, op(caller(step.uid), Some(target)), subtree, Vec::new())
            }
        };
        let errno = result.as_ref().err().map(|error| error.errno);
        assert_eq!(errno, expected.as_ref().err().copied(), "{source:?} {step:?} `{path}`: {result:?}");
        result.ok().zip(expected.ok())
    }

    /// Compares the attributes of a path with the model.
    pub fn look_at_attr(&mut self, source: Source, step: Step, path: &str, follow: bool) {
        let op = |caller, target| Op::Stat(StatRequest { caller, target, follow });
        let found = self.read((source, step, path), op, |model| model.find(step.uid, path, follow));
        let Some((Reply::Stat(reply), id)) = found else { return };
        if source == Source::Living {
            self.check_inherited_number(&reply.attr.unwrap(), id);
        }
        let model = self.model_of(source);
        check_attr(&reply.attr.unwrap(), model, id);
        check_narrowed_mode(&reply.attr.unwrap(), model, id);
        // A placement in a snapshot comes with a token, although no open follows.
        let is_hidden = source != Source::Living && !model.may(step.uid, id, 4);
        assert_eq!(reply.placement.is_some(), model.node(id).kind == FileKind::File && !is_hidden);
        // The path in the answer leads to the same inode, by the number of the snapshot and without symlinks.
        assert_eq!(reply.in_snapshot.is_some(), source != Source::Living);
        if let (Source::Snapshot(number), Some(target)) = (source, reply.in_snapshot) {
            let path = text(&target.path);
            let rest = path.strip_prefix(&format!(".snapshots/@{number}")).unwrap().trim_start_matches('/');
            assert!(model.paths_below(model.top.unwrap()).contains(&(rest.to_owned(), id)), "{path}");
        }
    }

    /// Compares attributes, content and listing of a path with the model.
    pub fn look(&mut self, source: Source, step: Step, path: &str) {
        self.look_at_attr(source, step, path, step.x.is_multiple_of(2));
        let op = |caller, target| Op::ReadFile(ReadFileRequest { caller, target, ..Default::default() });
        let found = self.read((source, step, path), op, |model| model.read_file(step.uid, path));
        if let Some((Reply::ReadFile(reply), expected)) = found {
            let attr = reply.attr.unwrap();
            assert_eq!(self.content(&attr, reply.placement, reply.body.as_ref()), expected, "I10: {source:?} {path}");
            self.note_content(reply.content, &expected);
            self.check_signs_of_change(source, path, &reply);
            self.note_token(&attr, reply.placement, expected);
        }
        self.list(source, step, path);
    }

    /// Compares the permissions of all users for a path with the model, if it has an ACL.
    pub fn check_access(&mut self, path: &str) {
        if !self.model.find(0, path, true).is_ok_and(|id| self.model.node(id).xattrs.contains_key(acl::ACCESS)) {
            return;
        }
        self.look_at_attr(Source::Living, Step::default(), path, true);
        for (uid, mask) in (1..=3).flat_map(|uid| [1, 2, 4, 6].map(|mask| (uid, mask))) {
            let op = |caller, target| Op::Access(AccessRequest { caller, target, mask });
            let step = Step { uid, ..Step::default() };
            self.read((Source::Living, step, path), op, |model| model.check(uid, model.find(uid, path, true)?, mask));
        }
    }

    /// Compares the other reads of a path with the model.
    pub fn look_closer(&mut self, source: Source, step: Step, path: &str) {
        let uid = step.uid;
        let place = (source, step, path);
        let mask = u32::from(step.x / 4 % 8);
        let is_read_only = source != Source::Living && mask & 2 != 0;
        let access = |model: &Model| {
            let id = model.find(uid, path, true)?;
            if is_read_only { Err(Errno::EROFS) } else { model.check(uid, id, mask) }
        };
        self.read(place, |caller, target| Op::Access(AccessRequest { caller, target, mask }), access);

        let link = |model: &Model| {
            let node = model.node(model.find(uid, path, false)?);
            if node.kind == FileKind::Symlink { Ok(node.target.clone()) } else { Err(Errno::EINVAL) }
        };
        let op = |caller, target| Op::Readlink(ReadlinkRequest { caller, target });
        if let Some((Reply::Readlink(reply), expected)) = self.read(place, op, link) {
            assert_eq!(reply.link_target, expected);
        }

        let names = |model: &Model| Ok(Vec::from_iter(model.node(model.find(uid, path, true)?).xattrs.keys().cloned()));
        let op = |caller, target| Op::ListXattr(ListXattrRequest { caller, target, follow: true });
        if let Some((Reply::ListXattr(mut reply), expected)) = self.read(place, op, names) {
            reply.names.sort();
            assert_eq!(reply.names, expected);
        }

        for name in ["user.0", acl::ACCESS, acl::DEFAULT] {
            let value = |model: &Model| {
                let id = model.find(uid, path, true)?;
                model.check(uid, id, if name == "user.0" { 4 } else { 0 })?;
                model.node(id).xattrs.get(name).cloned().ok_or(Errno::ENODATA)
            };
            let op = |caller, target| Op::GetXattr(GetXattrRequest { caller, target, follow: true, name: name.into() });
            if let Some((Reply::GetXattr(reply), expected)) = self.read(place, op, value) {
                assert_eq!(reply.value, expected);
            }
        }
    }

    /// Compares all pages of a listing with the model. Returns the entries.
    pub fn list(&mut self, source: Source, step: Step, path: &str) -> Vec<DirEntry> {
        let Step { uid, x, .. } = step;
        let want_attrs = x & 8 == 0;
        let want_bodies = x & 16 == 0;
        let mut entries = Vec::<DirEntry>::new();
        let (dir, expected) = loop {
            let after = entries.last().map_or(Bytes::new(), |last| last.name.clone());
            let limit = u32::from(x % 5);
            let request =
                ReaddirRequest { after, limit, want_attrs, want_bodies, want_content_ids: true, ..Default::default() };
            let op = |caller, target| Op::Readdir(ReaddirRequest { caller, target, ..request });
            let listing = |model: &Model| Ok((model.find(uid, path, true)?, model.list(uid, path)?));
            let Some((Reply::Readdir(page), expected)) = self.read((source, step, path), op, listing) else {
                return entries;
            };
            assert!(page.end || !page.entries.is_empty(), "a page makes progress");
            assert!(limit == 0 || page.entries.len() <= limit as usize);
            entries.extend(page.entries);
            if page.end {
                break expected;
            }
        };
        let names = Vec::from_iter(entries.iter().map(|entry| (text(&entry.name), entry.kind())));
        assert_eq!(names, expected, "{source:?} `{path}`");
        let model = self.model_of(source);
        // Without search permission, a listing contains only names.
        let has_attrs = model.may(uid, dir, 1) && (want_attrs || want_bodies);
        let mut contents = Vec::new();
        for entry in &entries {
            let id = model.node(dir).names[&text(&entry.name)];
            let is_root = source == Source::Living && self.is_root(id);
            let may_be_foreign = source == Source::Living && self.subtrees_with(id).len() > 1;
            assert!(may_be_foreign || entry.attr.is_some() == (has_attrs && !is_root), "R15: {entry:?} in `{path}`");
            let Some(attr) = &entry.attr else { continue };
            check_attr(attr, model, id);
            let may_read = model.may(uid, id, 4);
            let is_inline = entry.placement.is_some_and(|placement| placement.home() == DataHome::Inline);
            let body = (want_bodies && is_inline && may_read).then(|| &model.node(id).data[..]);
            assert_eq!(entry.body.as_deref(), body, "I10: {entry:?} in `{path}`");
            assert!(source == Source::Living || may_read || entry.placement.is_none());
            let has_content = may_read && entry.kind() == FileKind::File;
            contents.push((entry.content, if has_content { model.node(id).data.clone() } else { Vec::new() }));
        }
        for (id, content) in contents {
            self.note_content(id, &content);
        }
        entries
    }
}
