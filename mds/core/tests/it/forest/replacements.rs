//! Rollbacks and promotions: a clone replaces the tree of a subtree, whose remains are then removed (R130).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::Command;
use pando_mds_core::clones::{Removal, check_replaceable, read_place};
use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::mon::{ChangeSnapshotsRequest, change_snapshots_request::Change};
use pando_proto::{Errno, Ino, SubtreeId};

use super::random::Step;
use super::reads::text;
use super::{Forest, ROOT_SUBTREE, Warmth};
use crate::model::Id;
use crate::random::caller;
use crate::rig::at;

/// The kinds of steps that may come before remains are gone. They neither need the path of each subtree, nor change a
/// trash: writes, renames, links, looks, handles, caches, moves, sweeps, counts, indexes and marks.
const MEANWHILE: [u8; 22] =
    [0, 9, 12, 15, 18, 24, 26, 26, 27, 29, 31, 38, 42, 57, 94, 107, 114, 118, 118, 129, 145, 81];

/// A replaced tree.
pub struct Remains {
    id: Id,
    /// A rename of the clearing, which may arrive again at any time.
    late_rename: Option<Op>,
}

impl Forest {
    /// Replaces the tree of a subtree once or twice, and removes the remains. Other steps come in between.
    pub fn replace_tree(&mut self, step: Step, subtree: SubtreeId) {
        let mut x = u64::from(step.x) << 16 | (step.a << 8 | step.b) as u64;
        let mut random = move || {
            x = pando_proto::random::mix(x + 1);
            x
        };
        // A move may have copied the cache before.
        if step.a.is_multiple_of(5) {
            self.copy(subtree, 5000);
        }
        for _ in 0..1 + random() % 4 / 3 {
            self.replace_once(step, subtree, random() as usize);
            (0..random() % 4).for_each(|_| self.meanwhile(step, subtree, random()));
        }
        while let Some(&top) = self.remains.keys().next() {
            assert!(self.due_clones(self.now).contains(&top), "R130: remains without an end");
            let map = Arc::clone(&self.cluster);
            let place = self.read_pool(&map, |it| read_place(it.excerpt, &map, top)).unwrap().unwrap();
            let mut removal = Removal::new(&map, &place, 0);
            let mut ids = BTreeMap::from([(top.0, self.remains[&top].id)]);
            while let Some((at, ops)) = removal.next_round() {
                let results =
                    Vec::from_iter(ops.into_iter().map(|op| self.remove_in_remains(at, &mut ids, op, step.uid)));
                // A rename above a subtree makes the removal begin again. So does a grace period.
                if let Err(error) = removal.take(&self.cluster, results) {
                    if error.reason == pando_proto::Reason::Unavailable {
                        super::CLIENTS.into_iter().for_each(|client| self.come_back(client, true));
                    }
                    break;
                }
                if random() % 8 == 0 && self.remains.contains_key(&top) {
                    self.meanwhile(step, subtree, random());
                }
            }
            for number in removal.watched_snapshots() {
                self.remove_snapshot(*number);
                self.deliver_map();
            }
            if removal.next_round().is_none() && removal.watched_snapshots().is_empty() {
                assert_eq!(removal.refusal(), None);
            }
        }
        self.note_renamed_clones();
    }

    /// Replaces the tree by a directory of any snapshot.
    fn replace_once(&mut self, step: Step, subtree: SubtreeId, x: usize) {
        self.now += 1;
        let change = Some(Change::AllowEndingClones(true));
        self.command(&Command::ChangeSnapshots(ChangeSnapshotsRequest { change }));
        let Some(path) = self.path_of_id(self.map[&subtree].id) else { return };
        if check_replaceable(&self.cluster, subtree).is_err() {
            return;
        }
        if self.open_snapshots().is_empty() || x.is_multiple_of(4) && self.open_snapshots().len() < 4 {
            self.take_snapshot(subtree, false);
        }
        let named = Vec::from_iter(self.snapshots.taken.iter().filter(|(_, it)| !it.name.is_empty()).map(|it| *it.0));
        let Some(&number) = named.get(x / 4 % named.len().max(1)) else { return };
        let snapshot = Rc::clone(&self.snapshots.taken[&number].model);
        let mut dirs = snapshot.paths_below(snapshot.top.unwrap());
        dirs.retain(|(_, id)| snapshot.is_dir(*id));
        let from = &dirs[if (x / 64).is_multiple_of(2) { 0 } else { x / 128 % dirs.len() }].0;
        let (top, source) = self.way_into(number, false, from);
        self.flush(top);
        let replaces = Some(ReplaceTree::default());
        let request = CloneTreeRequest {
            caller: caller(step.uid),
            target: at(&path),
            source: Some(source),
            replaces,
            ..Default::default()
        };
        let mut id = 0;
        let clones = self.clones.clone();
        let replaced = self.check(step, Op::CloneTree(request), |forest| {
            forest.model.check(step.uid, forest.map[&top].id, 1)?;
            if forest.snapshots.taken[&number].has_ended {
                return Err(Errno::ESTALE);
            }
            id = forest.model.replace_tree(forest.now, step.uid, (&snapshot, from), &path)?;
            Ok(())
        });
        if replaced.is_none() {
            return;
        }
        let root = self.map[&subtree].root;
        match self.at(subtree).ns.cached_inode(root).unwrap().replaced.as_deref() {
            Some(&Replaced { last_remains: remains @ 1.., .. }) => {
                self.remains.insert(Ino(remains), Remains { id, late_rename: None });
                self.clones = clones;
            }
            _ => {
                self.drop_unstored(id);
                self.model.nodes.remove(&id);
            }
        }
        self.report_standings();
        if (x / 8).is_multiple_of(2) {
            self.remove_snapshot(number);
        }
    }

    /// Drops the entries of a directory that were never stored. Neither a trash nor a handle may need them.
    fn drop_unstored(&mut self, dir: Id) {
        let below = self.model.paths_below(dir);
        if below.len() > 1 {
            assert!(self.cluster.trash_over(self.subtree_of(dir)).is_none(), "R130: {below:?} miss the trash");
            // The directory itself is stored, and may be open.
            assert!(below[1..].iter().all(|(_, id)| self.model.handles.values().all(|open| open.id != *id)), "R130");
            self.model.discard_entries(self.now, dir, &[]);
        }
    }

    fn meanwhile(&mut self, step: Step, subtree: SubtreeId, x: u64) {
        if !self.map.contains_key(&subtree) {
            return;
        }
        self.now += 1;
        match x % 10 {
            0 => drop(self.clear(subtree, self.map[&subtree].root, 1)),
            1 => self.take_over(subtree),
            2 if self.open_snapshots().len() < 6 => {
                let number = self.take_snapshot([subtree, ROOT_SUBTREE][(x / 16 % 2) as usize], false);
                self.check_snapshot(number);
            }
            3 if !self.remains.is_empty() => assert!(!self.merge(subtree, Warmth::Both), "R130"),
            4 => {
                for op in Vec::from_iter(self.remains.values().filter_map(|remains| remains.late_rename.clone())) {
                    let late = self.follow(0, 0, op, subtree, Vec::new());
                    assert_eq!(late.map_err(|error| error.errno), Err(Errno::ENOENT), "R130");
                }
            }
            5 => {
                let root = self.map[&subtree].root;
                if self.at(subtree).ns.clearing_of(root).is_none() {
                    return;
                }
                let target = Some(Target { base: root.0, ..Target::default() });
                let list = Op::ListSnapshots(ListSnapshotsRequest { target, ..Default::default() });
                self.follow(0, 0, list, subtree, vec![None]).unwrap();
                assert!(self.at(subtree).ns.clearing_of(root).is_some(), "I9: the snapshots wait for a clearing");
            }
            _ => {
                let [what, a, b, x] = [8, 16, 24, 32].map(|shift| (x >> shift) as usize);
                self.step(Step { what: MEANWHILE[what % MEANWHILE.len()], a: a % 96, b: b % 96, x: x as u16, ..step });
                self.note_removed_names();
            }
        }
    }

    /// Runs so many renames of a clearing, and its last slice. Returns false if the directory waits for none.
    pub(super) fn clear(&mut self, subtree: SubtreeId, dir: Ino, most: usize) -> bool {
        let Some(mut clearing) = self.at(subtree).ns.clearing_of(dir) else { return false };
        self.flush(subtree);
        let map = Arc::clone(&self.cluster);
        let mut renames = Vec::new();
        while let page @ [_, ..] = &self.read_pool(&map, |it| clearing.next_renames(it.excerpt)).unwrap()[..] {
            renames.extend_from_slice(page);
        }
        for op in renames.into_iter().take(most) {
            self.follow(0, 0, op.clone(), subtree, Vec::new()).unwrap();
            let Op::Rename(RenameRequest { to: Some(to), .. }) = &op else { panic!("{op:?}") };
            let remains = self.remains.get_mut(&Ino(to.base)).unwrap();
            let entry = self.model.node(remains.id).names[&text(&to.path)];
            self.model.edit(entry).ctime = self.now;
            self.model.written(self.now, true, remains.id);
            remains.late_rename = Some(op);
        }
        self.run_own(subtree, |ns, context| ns.fill(&clearing.last_slice(), context));
        true
    }

    /// Runs an operation of a removal, and repeats it in the model.
    fn remove_in_remains(
        &mut self,
        subtree: SubtreeId,
        ids: &mut BTreeMap<u64, Id>,
        mut op: Op,
        user: u32,
    ) -> Result<Reply, pando_proto::Error> {
        self.now += 1;
        let reply = self.follow(0, 0, op.clone(), subtree, vec![None])?;
        let Target { base, path } = op.fields_mut().1[0].as_ref().unwrap().as_ref().unwrap().clone();
        let dir = ids[&base];
        let is_removal = matches!(reply, Reply::Rmdir(_) | Reply::Unlink(_)) && !path.is_empty();
        assert!(!is_removal || self.model.may(user, dir, 3), "R130: {op:?} passes the permissions of {user}");
        if matches!(reply, Reply::Unshare(_)) {
            self.flush(subtree);
        }
        match &reply {
            Reply::Readdir(page) => {
                let names = &self.model.node(dir).names;
                ids.extend(page.entries.iter().map(|entry| (entry.ino, names[&text(&entry.name)])));
                self.check_is_old(subtree, Ino(base));
            }
            Reply::Unshare(reply) if reply.has_discarded => {
                let stored =
                    |name: &&String| self.store.contains_key(&Key::Dentry(Ino(base), (*name).clone().into()).encode());
                let kept = Vec::from_iter(self.model.node(dir).names.keys().filter(stored).cloned());
                self.model.discard_entries(self.now, dir, &kept);
            }
            Reply::SetAttr(_) => self.model.set_mode(self.now, dir, 0o700),
            Reply::ChangeClone(reply) if reply.end.is_none() => {
                self.model.reveal_remains(self.now, dir, &format!("replaced-{base}"));
                self.remains.remove(&Ino(base));
                self.report_standings();
            }
            Reply::Rmdir(_) if path.is_empty() => {
                self.drop_unstored(dir);
                self.model.remove_remains(self.now, dir, &format!("replaced-{base}"));
                self.remains.remove(&Ino(base));
            }
            Reply::Rmdir(_) | Reply::Unlink(_) => {
                self.drop_unstored(self.model.node(dir).names[&text(&path)]);
                self.model.delete_name(self.now, dir, &text(&path));
            }
            _ => {}
        }
        self.note_removed_names();
        Ok(reply)
    }
}
