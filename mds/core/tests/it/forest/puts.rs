//! The random steps for puts, digests and conditions (R148).

use pando_proto::Errno;
use pando_proto::mds::operation::Op;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::*;

use super::Forest;
use super::random::Step;
use crate::random::{bytes_of, caller};
use crate::rig::{R, W, at};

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
            forest.model.unlink_with_condition(forest.now, path)
        });
    }
}
