//! Clones and their fills (R106), and copies that share a lent content (R109).

use std::rc::Rc;
use std::sync::Arc;

use pando_mds_core::api::{Fetch, Outcome};
use pando_mds_core::snapshots::{SliceRead, SourceRead, read_lent};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, SubtreeId};

use super::random::Step;
use super::reads::{Source, text};
use super::snapshots::change_of;
use super::{CLIENTS, Forest};
use crate::random::caller;
use crate::rig::{at, readdir, write_file};

/// A content that the first client may borrow.
pub struct Lent {
    objects: Option<SharedObjects>,
    epoch: Epoch,
    content: Vec<u8>,
}

impl Forest {
    /// Reads the content that an operation is going to share.
    pub(super) fn read_source(
        &mut self,
        subtree: SubtreeId,
        client: u64,
        op: &Op,
    ) -> Result<Option<Arc<InodeRecord>>, Error> {
        let map = Arc::clone(&self.at(subtree).map);
        match op {
            Op::CloneTree(request) => {
                let read = SourceRead::new(request, subtree)?;
                let mut source = self.read_pool(&map, |context| read.run(context, &map))?;
                Arc::make_mut(&mut source).clone_state = Some(Box::default());
                Ok(Some(source))
            }
            Op::Borrow(request) => {
                let (inode, epoch) =
                    self.read_pool(&map, |it| read_lent(it.excerpt, &map, ClientId(client), request))?;
                if epoch < map.oldest_token() { Err(Error::posix(Errno::EOPNOTSUPP)) } else { Ok(Some(inode)) }
            }
            _ => Ok(None),
        }
    }

    /// Gives a cloned directory its next slice.
    pub(super) fn fill(&mut self, subtree: SubtreeId, dir: Ino) {
        if self.clear(subtree, dir, usize::MAX) {
            return;
        }
        let Some(origin) = self.at(subtree).ns.origin_of(dir).cloned() else { return };
        let map = Arc::clone(&self.at(subtree).map);
        let mut slice = SliceRead::new(dir, origin, self.slice_inodes);
        let filling = self.read_index(|excerpt, cache| slice.run(excerpt, &map, cache));
        assert!(filling.entries.len() <= self.slice_inodes, "R27");
        self.run_own(subtree, |ns, context| ns.fill(&filling, context));
    }

    /// Gives a directory one slice at most, as for a client that goes away.
    pub fn fill_once(&mut self, path: &str) {
        let Some(found) = self.stat(path) else { return };
        let subtree = self.client.last;
        let target = Some(Target { base: found.attr.unwrap().ino, ..Target::default() });
        let operation =
            Operation { op: Some(Op::Readdir(ReaddirRequest { target: target.clone(), ..Default::default() })) };
        let context = self.context(subtree, 1);
        if let Outcome::Missing(fetches) = self.at(subtree).ns.apply(&operation, &context)
            && let [Fetch::Fill(dir)] = fetches[..]
        {
            return self.fill(subtree, dir);
        }
        // A directory with a range needs its slices only for a change.
        let operation =
            Operation { op: Some(Op::Unshare(UnshareRequest { caller: None, target, ..Default::default() })) };
        if let Outcome::Missing(fetches) = self.at(subtree).ns.apply(&operation, &context)
            && let [Fetch::Fill(dir)] = fetches[..]
        {
            self.fill(subtree, dir);
        }
    }

    /// Clones a path of a snapshot. The path of the clone has no symlinks.
    pub fn clone_tree(&mut self, step: Step, (number, from): (u32, &str), to: &str, takes_ownership: bool) {
        let (top, source) = self.way_into(number, false, from);
        // The source is read from the pool, which has the permissions of the top only after their answer.
        self.flush(top);
        let taken = &self.snapshots.taken[&number];
        let snapshot = Rc::clone(&taken.model);
        let dir = self.model.find(0, to.rsplit_once('/').map_or("", |(dir, _)| dir), true).unwrap();
        let is_inside = self.cluster.with_ancestors(self.subtree_of(dir)).any(|above| above == top);
        let is_in_hidden_source = taken.name.is_empty() && is_inside;
        let request = CloneTreeRequest {
            caller: caller(step.uid),
            target: at(to),
            source: Some(source),
            takes_ownership,
            ..Default::default()
        };
        let cloned = self.check(step, Op::CloneTree(request), |forest| {
            if is_in_hidden_source {
                return Err(Errno::EINVAL);
            }
            forest.model.check(step.uid, forest.map[&top].id, 1)?;
            forest.model.clone_tree(forest.now, step.uid, (&snapshot, from), to, takes_ownership)
        });
        if let Some(top) = cloned.and(self.model.find(0, to, false).ok()).filter(|top| self.model.is_dir(*top)) {
            self.clones.insert(top, None);
        }
    }

    /// Gives a file a content of its own. Nothing that a user sees may change.
    pub fn unshare(&mut self, path: &str) {
        let op = Op::Unshare(UnshareRequest { caller: None, target: at(path), ..Default::default() });
        let found = self.model.find(0, path, false).map(drop);
        self.check(Step::default(), op, |_| found);
    }

    /// Drops the entries that a cloned directory has not copied yet, as `pando rm -r` does.
    pub fn discard(&mut self, step: Step, path: &str) {
        let op = Op::Unshare(UnshareRequest {
            caller: caller(step.uid),
            target: at(path),
            discards: true,
            ..Default::default()
        });
        let found = self.model.find(step.uid, path, false);
        let attr = self.stat(path).and_then(|found| found.attr).unwrap_or_default();
        let earlier = self.derived_numbers(path);
        let Some(Reply::Unshare(reply)) = self.check(step, op, |_| found.map(drop)) else { return };
        let dir = found.unwrap();
        // R106: root and the last taker may do that outside of a trash. An exact copy of a filled directory has no taker.
        let may_discard =
            self.model.is_dir(dir) && attr.is_shared && self.cluster.trash_over(self.subtree_of(dir)).is_none();
        // R127: a file below may be open, or a session may not have said yet whether it is.
        let may_be_refused = !self.model.handles.is_empty() || !self.served[&self.client.last].unknown.is_empty();
        let allowed = match self.model.node(dir).taker {
            _ if may_be_refused && !reply.has_discarded => false..=false,
            _ if step.uid == 0 => may_discard..=may_discard,
            Some((taker, is_copied)) if taker == step.uid => may_discard && !is_copied..=may_discard,
            _ => false..=false,
        };
        assert!(allowed.contains(&reply.has_discarded), "{step:?} `{path}`");
        if reply.has_discarded {
            self.note_discard(path, dir);
            self.check_gone(&earlier);
        }
    }

    /// Drops the entries from the model that a directory has given up.
    pub(super) fn note_discard(&mut self, path: &str, dir: crate::model::Id) {
        let mut kept = Vec::<String>::new();
        while let Ok(Reply::Readdir(page)) = self.run(1, 0, readdir(path, kept.last().map_or("", |it| it), 0)) {
            kept.extend(page.entries.iter().map(|entry| text(&entry.name)));
            if page.end {
                break;
            }
        }
        self.model.discard_entries(self.now, dir, &kept);
    }

    /// Returns the numbers of a path and of all below it, if a look at them stores nothing.
    fn derived_numbers(&mut self, path: &str) -> Vec<(crate::model::Id, u64)> {
        let Some(top) = self.stat(path).and_then(|found| found.attr) else { return Vec::new() };
        let subtree = self.client.last;
        let loss_number = self.cluster.last_loss();
        let origin = self.at(subtree).ns.origin_of(Ino(top.ino));
        if origin.and_then(|origin| origin.range).is_none_or(|range| range.loss_number != loss_number) {
            return Vec::new();
        }
        let below = self.model.paths_below(self.model.find(0, path, true).unwrap()).into_iter().skip(1);
        let number = |(below, id)| {
            let stat =
                StatRequest { target: at(format!("{path}/{below}").trim_start_matches('/')), ..Default::default() };
            let Ok(Reply::Stat(found)) = self.run(1, 0, Op::Stat(stat)) else { panic!("{path}/{below}") };
            (id, found.attr.unwrap().ino)
        };
        below.map(number).collect()
    }

    /// R127: the numbers of dropped entries lead nowhere, although the cache has had them.
    fn check_gone(&mut self, earlier: &[(crate::model::Id, u64)]) {
        let living = self.model.paths_below(crate::model::ROOT);
        let subtree = self.client.last;
        for (_, base) in earlier.iter().filter(|(id, _)| living.iter().all(|(_, other)| other != id)) {
            let stat = StatRequest { target: Some(Target { base: *base, ..Target::default() }), ..Default::default() };
            let found = self.follow(1, 0, Op::Stat(stat), subtree, vec![None]);
            assert_eq!(found.map_err(|error| error.errno), Err(Errno::ESTALE));
        }
    }

    /// Removes a cloned directory without its entries, as `pando rm -r` tries first.
    pub fn remove_unfilled(&mut self, step: Step, path: &str) {
        let Some(dir) = self.model.find(0, path, false).ok().filter(|id| self.model.is_dir(*id)) else { return };
        if self.is_root(dir) {
            return;
        }
        let earlier = self.derived_numbers(path);
        let request = RmdirRequest { target: at(path), discards_unfilled: true, ..Default::default() };
        match self.run(1, 0, Op::Rmdir(request)) {
            Ok(_) => {
                let below = self.model.paths_below(dir).into_iter().skip(1);
                let mut open = below.filter(|(_, id)| self.model.handles.values().any(|open| open.id == *id));
                assert_eq!(open.next(), None, "{step:?}: an open file is dropped");
                if !self.model.node(dir).names.is_empty() {
                    self.model.discard_entries(self.now, dir, &[]);
                }
                self.model.rmdir(self.now, 0, path).unwrap();
                self.check_gone(&earlier);
            }
            Err(error) => assert_eq!(error.errno, Errno::ENOTEMPTY),
        }
    }

    /// Lends the content of a file, if that is in objects of its own, and nobody may write it.
    pub fn lend(&mut self, step: Step, path: &str) {
        CLIENTS.iter().for_each(|client| self.come_back(*client, true));
        let Some(StatResponse { placement: Some(placement), .. }) = self.stat(path) else { return };
        // This command also starts the sweep.
        self.command(&change_of(Change::Fence(Default::default())));
        let found = self.model.find(step.uid, path, true);
        let expected = found.and_then(|id| {
            self.model.check(step.uid, id, 4)?;
            let is_written = self.model.handles.values().any(|open| open.id == id && open.write);
            let has_objects = placement.home() == DataHome::Objects && placement.shared.is_none();
            if has_objects && !is_written && !self.model.node(id).data.is_empty() {
                Ok(())
            } else {
                Err(Errno::EOPNOTSUPP)
            }
        });
        let op = Op::Lend(LendRequest { caller: caller(step.uid), target: at(path) });
        if let Some(Reply::Lend(reply)) = self.check(step, op, |_| expected) {
            let subtree = self.client.last;
            self.flush(subtree);
            let content = self.model.node(found.unwrap()).data.clone();
            assert_eq!(reply.size, content.len() as u64);
            self.lent = Some(Lent { objects: reply.objects, epoch: self.at(subtree).map.epoch, content });
        }
    }

    /// Gives a new file the lent content, in two parts.
    pub fn borrow(&mut self, step: Step, path: &str) {
        let Some(Lent { objects, epoch, content }) = &self.lent else { return };
        let objects = *objects;
        let epoch = *epoch;
        let content = content.clone();
        if self.model.find(0, path, false).is_ok() {
            return;
        }
        CLIENTS.iter().for_each(|client| self.come_back(*client, true));
        let how = (true, false, true);
        let create = |it: &mut Self| it.model.write_file(it.now, 0, path, how, &[], 0o644, |_| false).map(drop);
        if self.check(Step::default(), write_file(path, b""), create).is_none() {
            return;
        }
        let id = self.model.find(0, path, true).unwrap();
        // Each user may write the file, and all but root take its privileges away.
        let chmod = SetAttrRequest { target: at(path), mode: Some(0o6777), ..Default::default() };
        self.check(Step::default(), Op::SetAttr(chmod), |it| it.model.chmod(it.now, 0, path, 0o6777).map(drop));
        let uid = if self.model.find(step.uid, path, true).is_ok_and(|id| self.model.may(step.uid, id, 2)) {
            step.uid
        } else {
            0
        };
        let middle = 1 + usize::from(step.x) % content.len();
        for (offset, size) in [(0, middle), (middle, content.len())].into_iter().filter(|(offset, size)| offset < size)
        {
            let request = BorrowRequest {
                caller: caller(uid),
                target: at(path),
                objects,
                offset: offset as u64,
                size: size as u64,
            };
            let of_other = self.run(2, uid, Op::Borrow(request.clone()));
            assert_eq!(of_other.map_err(|error| error.errno), Err(Errno::EOPNOTSUPP), "R109: lent to another session");
            let borrowed = self.check(Step { uid, ..step }, Op::Borrow(request), |forest| {
                if epoch < forest.cluster.oldest_token() {
                    return Err(Errno::EOPNOTSUPP);
                }
                forest.model.edit(id).data = content[..size].to_vec();
                forest.model.written(forest.now, uid == 0, id);
                Ok(())
            });
            if borrowed.is_none() || step.x.is_multiple_of(5) {
                break;
            }
        }
        self.look(Source::Living, Step::default(), path);
    }
}
