//! The random steps for puts, digests and conditions (R148), and for implicit parents (R149).

use pando_proto::Errno;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::*;

use super::random::{Step, planted};
use super::{Forest, ROOT_SUBTREE};
use crate::model::Node;
use crate::random::{bytes_of, caller};
use crate::rig::{R, W, at, link, mkdir, read_file, unlink};

const CLIENT: u64 = 1;
const HANDLE: u64 = 10;

/// There are few digests, so that a random one often is right.
fn digest_of(x: u16) -> Digest {
    Digest::new((x % 2).into(), 0)
}

fn request(step: Step, path: &str, content: Content) -> PutFileRequest {
    let digest = Some(digest_of(step.x));
    PutFileRequest {
        caller: caller(step.uid),
        target: at(path),
        content: Some(content),
        mode: 0o644,
        digest,
        ..Default::default()
    }
}

impl Forest {
    pub fn put_step(&mut self, step: Step, path: &str) {
        let conditions = [Condition::ABSENT, Condition::PRESENT, Condition::tagged(digest_of(step.x / 2))];
        let condition = conditions.get(step.b % 6).copied();
        let unnamed = step.x.is_multiple_of(3).then(|| self.open_unnamed(step, path)).flatten();
        let data = if unnamed.is_some() { Vec::new() } else { bytes_of(step.x, 50) };
        let content = unnamed.map_or_else(|| Content::Data(data.clone().into()), Content::Unnamed);
        let xattrs = vec![Xattr { name: "user.0".into(), value: "put".into() }];
        let op = Op::PutFile(PutFileRequest { condition, xattrs, ..request(step, path, content) }.into());
        self.check(step, op, |forest| {
            let id = forest.model.put(forest.now, step.uid, path, condition)?;
            let node = forest.model.edit(id);
            node.data = data;
            node.digest = Some(digest_of(step.x));
            node.xattrs.insert("user.0".to_owned(), b"put".to_vec());
            Ok(())
        });
        if unnamed.is_some() {
            // The model has no files without names, so any node stands in.
            self.model.open(self.now, 0, (CLIENT, HANDLE), "", (true, false, false, false, false), 0).unwrap();
            self.close(CLIENT, HANDLE).unwrap();
        }
    }

    fn open_unnamed(&mut self, step: Step, beside: &str) -> Option<u64> {
        let target = at(beside.rsplit_once('/').map_or("", |(dir, _)| dir));
        let flags = R | W | OpenFlag::Unnamed as u32;
        let request =
            OpenRequest { caller: caller(step.uid), target, handle: HANDLE, flags, mode: 0o644, ..Default::default() };
        Some(self.open_handle(CLIENT, step.uid, request).ok()?.attr?.ino)
    }

    pub fn put_dir_step(&mut self, step: Step, path: &str) {
        let step = Step { uid: 0, ..step };
        let digest = Some(if step.x.is_multiple_of(3) { digest_of(step.x) } else { Digest::IMPLICIT });
        let op = Op::PutFile(PutFileRequest { digest, ..request(step, path, Content::Directory(true)) }.into());
        self.check(step, op, |forest| {
            let node = forest.model.edit(forest.model.find(0, path, false)?);
            node.digest = digest;
            node.ctime = forest.now;
            Ok(())
        });
    }

    pub fn unlink_if_step(&mut self, step: Step, path: &str) {
        if let Some((dir, _)) = path.rsplit_once('/')
            && step.a.is_multiple_of(2)
            && self.model.find(0, dir, false).is_ok_and(|id| self.model.node(id).kind == FileKind::Directory)
        {
            self.put_dir_step(step, dir);
        }
        let tag = step.b.is_multiple_of(2).then(|| digest_of(step.x));
        let condition = Some(tag.map_or(Condition::PRESENT, Condition::tagged).into());
        let op = UnlinkRequest { target: at(path), condition, ..Default::default() };
        self.check(Step { uid: 0, ..step }, Op::Unlink(op), |forest| {
            let node = forest.model.node(forest.model.find(0, path, false)?);
            if node.kind == FileKind::File && tag.is_some() && node.digest != tag {
                return Err(Errno::ECANCELED);
            }
            forest.model.unlink(forest.now, 0, path)
        });
    }

    /// Puts a file up to three levels below a directory.
    pub fn put_with_parents_step(&mut self, step: Step, dir: &str) {
        let below = ["p/e", "p/q/e", "p/q/r/f", "e/q/f", "p/f"][step.b % 5];
        let path = &format!("{dir}{}{below}", if dir.is_empty() { "" } else { "/" });
        let parents = [3, 3, 1, 2][usize::from(step.x / 2 % 4)];
        let condition = [Condition::ABSENT, Condition::PRESENT].get(usize::from(step.x / 8 % 8)).copied();
        let data = bytes_of(step.x, 50);
        let content = Content::Data(data.clone().into());
        let op = Op::PutFile(PutFileRequest { condition, parents, ..request(step, path, content) }.into());
        self.check(step, op, |forest| {
            // A put that fails makes no parent.
            let mut model = forest.model.clone();
            if condition != Some(Condition::PRESENT) {
                model.make_parents(forest.now, step.uid, path, parents as usize)?;
            }
            let id = model.put(forest.now, step.uid, path, condition)?;
            model.edit(id).data = data;
            model.edit(id).digest = Some(digest_of(step.x));
            forest.model = model;
            Ok(())
        });
    }

    pub fn unlink_with_parents_step(&mut self, step: Step, path: &str) {
        let parents = [9, 9, 1][step.b % 3];
        let request = UnlinkRequest { caller: caller(step.uid), target: at(path), parents, ..Default::default() };
        self.note_numbers_on(path);
        self.check(step, Op::Unlink(request), |forest| {
            forest.unlink_with_parents_in_model((step.uid, step.uid), path, parents)
        });
    }

    /// Repeats a removal in the model, after the forest has made it.
    pub(super) fn unlink_with_parents_in_model(
        &mut self,
        (remover, uid): (u32, u32),
        path: &str,
        parents: u32,
    ) -> Result<(), Errno> {
        let dir_path = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let has_one_name = self.model.find(0, path, false).is_ok_and(|id| self.model.node(id).nlink == 1);
        self.model.unlink(self.now, remover, path)?;
        // The removal of a hard link may be a transaction between subtrees, which leaves the parents alone.
        if has_one_name || self.stat(dir_path).is_none() {
            let roots = Vec::from_iter(self.map.values().map(|entry| entry.id));
            self.model.remove_emptied(self.now, uid, self.model.find(0, dir_path, false)?, parents, &roots);
        }
        Ok(())
    }

    /// Moves a file to a name in another directory by a put, as root.
    pub fn put_moved_step(&mut self, step: Step, from: &str, to: &str) {
        let step = Step { uid: 0, ..step };
        let [(from_dir, name), (to_dir, _)] = [from, to].map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        let Ok(id) = self.model.find(0, from, false) else { return };
        if from_dir == to_dir || self.model.is_dir(id) || self.model.find(0, to, false) == Ok(id) {
            return;
        }
        let [Some(dir), Some(file)] = [from_dir, from].map(|path| self.stat(path).and_then(|it| it.attr)) else {
            return;
        };
        // A new owner learns of a handle by its next use. A test below has the put before that use.
        for (client, handle) in Vec::from_iter(self.model.handles.iter().filter(|(_, it)| it.id == id).map(|it| *it.0))
        {
            let _ = self
                .run_held(client, handle, |handle, ino| Op::Read(ReadRequest { handle, ino, ..Default::default() }));
        }
        let is_stale = step.b.is_multiple_of(5);
        let tag = Some(if is_stale { Digest::new(99, 0) } else { file.tag() });
        let content = Content::Moved(MovedFile { dir: dir.ino, name: name.to_owned().into(), tag });
        self.check(step, Op::PutFile(request(step, to, content).into()), |forest| {
            let mut model = forest.model.clone();
            let new = model.put(forest.now, 0, to, None)?;
            let source = model.find(0, from_dir, false)?;
            if forest.subtree_of(source) != forest.subtree_of(model.node(new).parent) {
                return Err(Errno::EXDEV);
            }
            let has_writer = model.handles.values().any(|open| open.id == id && open.write);
            if is_stale || has_writer || model.node(id).nlink > 1 {
                return Err(Errno::EBUSY);
            }
            // The file takes the place and the attributes of the new one.
            let fresh = model.nodes.remove(&new).unwrap();
            *model.edit(fresh.parent).names.values_mut().find(|it| **it == new).unwrap() = id;
            let source = model.edit(source);
            source.names.remove(name);
            (source.mtime, source.ctime) = (forest.now, forest.now);
            let Node { mode, uid, gid, atime, mtime, ctime, xattrs, .. } = fresh;
            let digest = Some(digest_of(step.x));
            *model.edit(id) = Node { mode, uid, gid, atime, mtime, ctime, xattrs, digest, ..model.node(id).clone() };
            forest.model = model;
            Ok(())
        });
    }
}

#[test]
fn r150_a_put_that_meets_the_inode_of_another_subtree_keeps_no_copy_of_it() {
    let mut forest = planted(64 << 20);
    forest.split("a", true);
    forest.split("d", true);
    forest.write_as_program("d/e", 0, b"data");
    for name in ["a/g", "b/f"] {
        forest.check(Step::default(), link("d/e", name), |it| it.model.link(it.now, 0, "d/e", name));
    }
    forest.put_moved_step(Step { b: 1, ..Step::default() }, "b/f", "g");
    // The inode moves to another subtree with the first of these.
    for name in ["d/e", "b/f"] {
        assert!(forest.check(Step::default(), unlink(name), |it| it.model.unlink(it.now, 0, name)).is_some());
    }
}

#[test]
fn r150_a_put_from_a_new_directory_of_another_subtree_fails_with_exdev() {
    let mut forest = planted(64 << 20);
    forest.split("a", true);
    forest.run(CLIENT, 0, mkdir("a/new")).unwrap();
    let dir = forest.stat("a/new").unwrap().attr.unwrap().ino;
    let source = Content::Moved(MovedFile { dir, name: "f".into(), tag: None });
    let put = Op::PutFile(request(Step::default(), "g", source).into());
    assert_eq!(forest.run(CLIENT, 0, put.clone()).unwrap_err().errno, Errno::EXDEV, "before the pool has it");
    forest.flush_all();
    assert_eq!(forest.run(CLIENT, 0, put).unwrap_err().errno, Errno::EXDEV);
}

#[test]
fn r150_a_write_through_an_unknown_handle_ends_the_digest_of_a_moved_file() {
    let mut forest = planted(64 << 20);
    forest.write_as_program("d/e", 0, b"data");
    let open = OpenRequest { target: at("d/e"), handle: HANDLE, flags: W, ..Default::default() };
    forest.open_handle(CLIENT, 0, open).unwrap();
    let [dir, file] = ["d", "d/e"].map(|path| forest.stat(path).unwrap().attr.unwrap());
    let source = Content::Moved(MovedFile { dir: dir.ino, name: "e".into(), tag: Some(file.tag()) });
    let put = Op::PutFile(request(Step::default(), "g", source).into());
    assert_eq!(forest.run(CLIENT, 0, put.clone()).unwrap_err().errno, Errno::EBUSY);

    forest.take_over(ROOT_SUBTREE);
    forest.run(CLIENT, 0, put).unwrap();
    assert_eq!(forest.stat("g").unwrap().attr.unwrap().digest, Some(digest_of(0)));

    let write = |handle, ino| Op::Write(WriteRequest { handle, ino, data: "late".into(), ..Default::default() });
    forest.run_held(CLIENT, HANDLE, write).unwrap();
    let Ok(Reply::ReadFile(read)) = forest.run(CLIENT, 0, read_file("g")) else { panic!("the file cannot be read") };
    assert_eq!(read.body.unwrap(), "late");
    assert_eq!(read.attr.unwrap().digest, None);
}
