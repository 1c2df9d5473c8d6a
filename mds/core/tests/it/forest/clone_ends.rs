//! The list of clones, their ends, and the removal after an end (R128).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::clones::{EndPace, Removal, read_clones, read_place};
use pando_mds_core::records::Key;
use pando_mds_core::sweep::Moment;
use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Errno, Ino};

use super::Forest;
use super::random::Step;
use super::reads::text;
use super::trash::SECOND;
use crate::model::{Id, ROOT};
use crate::random::caller;
use crate::rig::{at, read_page};

/// The end of a clone in the model.
#[derive(Clone, Debug)]
pub struct End {
    at: i64,
    pub has_come: bool,
    pub gives_way: bool,
    remover: u32,
    place: (Id, String),
}

impl Forest {
    pub(super) fn path_of_id(&self, id: Id) -> Option<String> {
        self.model.paths_below(ROOT).into_iter().find(|(_, other)| *other == id).map(|(path, _)| path)
    }

    fn place_of_id(&self, id: Id) -> Option<(Id, String)> {
        let path = self.path_of_id(id)?;
        Some((self.model.node(id).parent, path.rsplit('/').next().unwrap().to_owned()))
    }

    /// Forgets the clones that were removed, and the ends of those that were renamed.
    pub(super) fn note_renamed_clones(&mut self) {
        // A clone in remains may get a path again (R130).
        if !self.remains.is_empty() {
            return;
        }
        for (top, end) in std::mem::take(&mut self.clones) {
            if let Some(place) = self.place_of_id(top) {
                self.clones.insert(top, end.filter(|end| end.has_come || end.place == place));
            }
        }
    }

    pub fn change_clone_end(&mut self, step: Step) {
        self.note_renamed_clones();
        let Some((&top, end)) = self.clones.iter().nth(step.a % self.clones.len().max(1)) else { return };
        let has_come = end.as_ref().is_some_and(|end| end.has_come);
        let path = self.path_of_id(top).unwrap();
        let seconds = [Some(0), Some(0), Some(1), None][step.b % 4];
        // R179: an eviction names the time of the end, and every other one a time that is outdated.
        let gives_way = seconds == Some(1) && step.x.is_multiple_of(2);
        let evicts = step.b % 4 == 1 && end.is_some();
        let named_at = end.as_ref().map_or(0, |end| end.at) - i64::from(step.x % 2);
        let lifetime = |seconds| {
            Change::Lifetime(CloneLifetime { seconds, follows_session: false, is_renewable: gives_way, gives_way })
        };
        let change = Some(if evicts { Change::Evict(named_at) } else { seconds.map_or(Change::Lasts(true), lifetime) });
        let request = ChangeCloneRequest { caller: caller(step.uid), target: at(&path), change };
        self.check(step, Op::ChangeClone(request), |forest| {
            forest.model.find(step.uid, &path, false)?;
            if step.uid != 0 && forest.model.node(top).uid != step.uid {
                return Err(Errno::EPERM);
            }
            if has_come {
                return Err(Errno::ESTALE);
            }
            if evicts {
                let end = forest.clones.get_mut(&top).unwrap().as_mut().unwrap();
                if !end.gives_way || end.at != named_at {
                    return Err(Errno::EBUSY);
                }
                end.at = end.at.min(forest.now);
                end.has_come = true;
                return Ok(());
            }
            let place = forest.place_of_id(top).unwrap();
            let end = |seconds| End {
                at: forest.now + seconds as i64 * SECOND,
                has_come,
                gives_way,
                remover: step.uid,
                place,
            };
            forest.clones.insert(top, seconds.map(end));
            Ok(())
        });
    }

    /// Returns the clones whose records `t/3` are due at a time.
    pub(super) fn due_clones(&mut self, wall: i64) -> Vec<Ino> {
        self.flush_all();
        let now = Moment { wall, boottime: Duration::ZERO };
        let due_in = |shard| {
            let (start, end) = Key::clone_ends();
            let page = read_page(&self.store, shard, start, end, usize::MAX).0;
            EndPace::default().due_in(&self.cluster, now, shard, page)
        };
        let due = self.cluster.used_shards().into_iter().flat_map(due_in).map(|(top, _)| top);
        Vec::from_iter(due.collect::<BTreeSet<_>>())
    }

    /// Compares the list of clones, and the records of their ends, with the model.
    pub fn check_clones(&mut self) {
        self.note_renamed_clones();
        let ending = self.due_clones(i64::MAX).len();
        assert_eq!(ending, self.clones.values().flatten().count(), "R128: the records of the ends");
        let map = Arc::clone(&self.cluster);
        let mut listed = Vec::new();
        let mut request = ListClonesRequest::default();
        loop {
            let page = self.read_pool(&map, |it| read_clones(it, &request, Ino::ROOT)).unwrap();
            listed.extend(page.clones);
            request.after = page.next;
            if page.next == 0 {
                break;
            }
        }
        assert_eq!(listed.len(), self.clones.len(), "R128: each clone is listed once: {listed:?}");
        let end_of = |info: CloneInfo| (text(&info.path), info.state.unwrap().end.map(|end| (end.at, end.has_come)));
        let expected = self.clones.iter().map(|(top, end)| {
            (format!("/{}", self.path_of_id(*top).unwrap()), end.as_ref().map(|end| (end.at, end.has_come)))
        });
        assert_eq!(BTreeMap::from_iter(listed.into_iter().map(end_of)), expected.collect(), "R128");
        let (start, _) = Key::clones_after(Ino(0));
        assert_eq!(self.store.range(start..Key::clone_ends().0).count(), self.clones.len(), "R128: a record is left");
    }

    /// Makes a pass of the sweep. Its clock may be ahead, and it may fail after some rounds.
    pub fn end_clones(&mut self, step: Step) {
        self.note_renamed_clones();
        self.deliver_map();
        for top in self.due_clones(self.now + i64::from(step.x % 2) * 2 * SECOND) {
            self.flush_all();
            let map = Arc::clone(&self.cluster);
            let place = self.read_pool(&map, |it| read_place(it.excerpt, &map, top)).unwrap();
            let Some(place) = place else { continue };
            let id = self.model.find(0, str::from_utf8(&place.path[1..]).unwrap(), false).unwrap();
            let mut ids = BTreeMap::from([(top.0, id)]);
            let mut removal = Removal::new(&map, &place, 0);
            let max_rounds = if step.b.is_multiple_of(3) { step.a } else { usize::MAX };
            for _ in 0..max_rounds {
                let Some((subtree, ops)) = removal.next_round() else { break };
                let mut results = Vec::new();
                for op in ops {
                    self.now += 1;
                    let result = self.follow(0, 0, op.clone(), subtree, vec![None]);
                    if let Ok(reply) = &result {
                        self.follow_removal(id, &mut ids, op, reply);
                    }
                    results.push(result);
                }
                // R16: other permissions raise the routes below, and the next pass goes on.
                let was_opened = matches!(results[..], [Ok(Reply::SetAttr(_))]);
                if let Err(error) = removal.take(&self.cluster, results) {
                    assert!(was_opened || !self.at(subtree).unknown.is_empty(), "{error}");
                    break;
                }
            }
            self.note_renamed_clones();
            if let Some(Some(end)) = self.clones.get(&id).filter(|_| removal.next_round().is_none())
                && end.has_come
            {
                let errno = removal.refusal().expect("R128: a clone stays without a reason").errno;
                let is_kept =
                    |id: &pando_proto::SubtreeId| map.check_not_fixed(*id).is_err() || map.cover_lost_by_merge(*id) > 0;
                assert!(end.remover != 0 || errno == Errno::EBUSY && map.subtrees.keys().any(is_kept), "{removal:?}");
            }
        }
    }

    /// Repeats a successful operation of a removal in the model. `ids` has only directories of the clone.
    fn follow_removal(&mut self, top: Id, ids: &mut BTreeMap<u64, Id>, mut op: Op, reply: &Reply) {
        let now = self.now;
        let target = op.fields_mut().1[0].as_ref().unwrap().as_ref().unwrap().clone();
        let dir = ids.get(&target.base).copied();
        let path_of_dir = dir.and_then(|dir| self.path_of_id(dir)).unwrap_or_default();
        let end = self.clones.get_mut(&top).unwrap().as_mut().expect("R128: the clone has an end");
        if let Reply::ChangeClone(reply) = reply {
            end.has_come |= end.at <= now;
            return assert_eq!(reply.end.as_ref().unwrap().has_come, end.has_come);
        }
        assert!(end.has_come, "R128: {op:?}");
        match (&op, reply) {
            (_, Reply::Readdir(page)) => {
                let names = &self.model.node(dir.unwrap()).names;
                ids.extend(page.entries.iter().map(|entry| (entry.ino, names[&text(&entry.name)])));
            }
            (_, Reply::Unshare(reply)) if reply.has_discarded => self.note_discard(&path_of_dir, dir.unwrap()),
            (_, Reply::SetAttr(_)) => drop(self.model.chmod(now, 0, &path_of_dir, 0o700).unwrap()),
            (_, Reply::Unlink(_)) => {
                assert!(dir.is_some(), "R128: a file outside of the clone is removed");
                self.model.unlink(now, 0, &format!("{path_of_dir}/{}", text(&target.path))).unwrap();
            }
            (Op::Rmdir(request), _) => {
                let id = ids[&request.ino];
                let path = self.path_of_id(id).unwrap();
                if !self.model.node(id).names.is_empty() {
                    // A trash shows the directory with its own time.
                    self.model.discard_entries(self.model.node(id).mtime, id, &[]);
                }
                self.model.rmdir(now, 0, &path).unwrap();
            }
            _ => {}
        }
        self.note_removed_names();
    }
}
