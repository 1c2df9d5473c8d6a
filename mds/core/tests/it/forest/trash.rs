//! Trashes: each removed name can be read with its content until it ends, and no entry is ever read in part (R99, R100).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Command};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::trash::{PassedWays, TrashRead};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::mon::{DropTrashRequest, SetTrashRequest};
use pando_proto::{Errno, Error, Ino, SubtreeId};

use super::reads::text;
use super::{Forest, ROOT_SUBTREE};
use crate::model::{Id, Model, Node, Removed};
use crate::random::{caller, check_attr};
use crate::rig::key_of;

pub const SECOND: i64 = 1_000_000_000;

/// A removed name that a trash has got.
#[derive(Clone)]
struct Kept {
    removed: Removed,
    retention: Retention,
    /// The directory and the key, once the record of the name was seen.
    place: Option<(Ino, TrashKey)>,
    has_ended: bool,
}

#[derive(Default)]
pub struct Trashes {
    kept: Vec<Kept>,
    ways: PassedWays,
    /// The inode numbers of nodes that may lose equal names in one step.
    numbers: BTreeMap<Id, u64>,
}

impl Forest {
    pub fn set_trash(&mut self, subtree: SubtreeId, keep_seconds: Option<u64>, empties: bool) {
        let expires_early = keep_seconds.is_some_and(|seconds| seconds % 2 == 1);
        self.command(&Command::SetTrash(SetTrashRequest { subtree: subtree.0, keep_seconds, empties, expires_early }));
        self.note_ended_entries();
    }

    /// Ends the entries that were removed until this time, as the sweep does when space is low.
    pub fn drop_trash(&mut self, until: i64) {
        self.command(&Command::DropTrash(DropTrashRequest { until, now: self.now, spares_others: true }));
        self.note_ended_entries();
    }

    /// Prepares for the removal of a path with its parents.
    pub fn note_numbers_on(&mut self, path: &str) {
        let names = Vec::from_iter(path.split('/'));
        for (at, name) in names.iter().enumerate().filter(|(_, name)| names.iter().filter(|it| it == name).count() > 1)
        {
            let path = [&names[..at], &[name]].concat().join("/");
            let op = Op::Stat(StatRequest { target: crate::rig::at(&path), ..Default::default() });
            if let (Ok(id), Ok(Reply::Stat(found))) = (self.model.find(0, &path, false), self.run(1, 0, op)) {
                self.trash.numbers.insert(id, found.attr.unwrap().ino);
            }
        }
    }

    /// Takes the names that the model has just removed. The nearest trash above their directories keeps them.
    pub fn note_removed_names(&mut self) {
        for removed in std::mem::take(&mut self.model.removed) {
            // The directory may have gone with its last name. The model keeps an open one.
            let mut dir = removed.dir;
            while self.model.nodes.get(&dir).is_none_or(|node| node.nlink == 0) {
                dir = self.model.last_directories[&dir];
            }
            let subtree = self.subtree_of(dir);
            let mut above = self.cluster.with_ancestors(subtree);
            let Some(trash) = above.find(|id| self.cluster.subtrees[id].trash_seconds > 0) else { continue };
            let expires = self.now + self.cluster.subtrees[&trash].trash_seconds as i64 * SECOND;
            let retention =
                Retention { removed_at: self.now, expires, trash: trash.0, map_epoch: self.cluster.epoch.0 };
            self.trash.kept.push(Kept { removed, retention, place: None, has_ended: false });
        }
    }

    pub fn note_ended_entries(&mut self) {
        for kept in &mut self.trash.kept {
            kept.has_ended |= !self.cluster.trash_keeps(&kept.retention, self.now);
        }
    }

    /// Compares all trashes with the removed names of the model.
    pub fn check_trash(&mut self) {
        self.flush_all();
        self.note_ended_entries();
        for (key, value) in self.store.range(Bytes::from_static(b"h")..Bytes::from_static(b"i")) {
            let Key::RemovedName(dir, removal) = key_of(key) else { panic!() };
            // Each step has a time of its own.
            let Trashes { kept, numbers, .. } = &mut self.trash;
            let is_same = |it: &&mut Kept| {
                let has_number = numbers.get(&it.removed.id).is_none_or(|ino| *ino == removal.ino.0);
                it.retention.removed_at == removal.removed_at && removal.name == it.removed.name && has_number
            };
            let kept = kept.iter_mut().find(is_same).unwrap_or_else(|| panic!("no trash covers {removal:?}"));
            let retention = decode_record::<RemovedNameRecord>(value).unwrap().retention.unwrap();
            assert_eq!((retention.trash, retention.expires), (kept.retention.trash, kept.retention.expires));
            kept.place =
                Some((dir, TrashKey { name: removal.name, removed_at: removal.removed_at, ino: removal.ino.0 }));
        }
        let mut listings = BTreeMap::<Ino, Vec<TrashKey>>::new();
        for kept in self.trash.kept.clone() {
            let Some((dir, key)) = &kept.place else { panic!("R99: the trash has not got {:?}", kept.removed) };
            let listed = listings.entry(*dir).or_insert_with(|| self.list_trash(*dir)).contains(key);
            assert!(listed || kept.has_ended, "R99: the trash has lost {:?}", kept.removed);
            assert!(
                !listed || self.cluster.trash_keeps(&kept.retention, self.now),
                "R99: {:?} has ended",
                kept.removed
            );
            self.check_entry(&kept);
            self.check_way_to(&kept);
        }
    }

    fn read_trash(&mut self, map: &ClusterMap, read: &TrashRead) -> Result<ReadTrashResponse, Error> {
        let mut ways = std::mem::take(&mut self.trash.ways);
        let answer = self.read_pool(map, |context| read.run(context, &mut ways));
        self.trash.ways = ways;
        answer
    }

    fn list_trash(&mut self, dir: Ino) -> Vec<TrashKey> {
        let mut read =
            TrashRead { request: ReadTrashRequest::default(), dir, subtree: ROOT_SUBTREE, now: self.now, moved_at: 0 };
        let mut keys = Vec::new();
        loop {
            let page = self.read_trash(&Arc::clone(&self.cluster), &read).unwrap();
            keys.extend(page.entries.into_iter().map(|entry| entry.key.unwrap()));
            let Some(after) = page.next_after else { return keys };
            read.request.after = Some(after);
        }
    }

    /// Returns a model with the present or the last state of a node.
    fn last_state(&self, id: Id) -> Model {
        let mut model = Model::new();
        model.nodes.insert(id, self.model.nodes.get(&id).unwrap_or_else(|| &self.model.ended[&id]).clone());
        model
    }

    /// Reads the content of an entry. Also one that has ended must be whole or gone, because a rank may have a slower
    /// clock and an older map than the sweep.
    fn check_entry(&mut self, Kept { removed, place, has_ended, .. }: &Kept) {
        let (dir, key) = place.clone().unwrap();
        let uid = (key.removed_at + self.now) as u32 % 3;
        let request = ReadTrashRequest { caller: caller(uid), contents: vec![key], ..Default::default() };
        let read = TrashRead { request, dir, subtree: ROOT_SUBTREE, now: 0, moved_at: 0 };
        let Some(entry) = self.read_trash(&ClusterMap::default(), &read).unwrap().entries.pop() else {
            return assert!(has_ended, "R99: the trash has lost the content of {removed:?}");
        };
        let mut model = self.last_state(removed.id);
        let node = model.node(removed.id).clone();
        assert_eq!(entry.is_linked, node.nlink > 0, "{removed:?}");
        let is_owner = uid == 0 || uid == node.uid;
        let mask =
            [(FileKind::File, 4), (FileKind::Directory, 5)].iter().find(|it| it.0 == node.kind).map_or(0, |it| it.1);
        if entry.is_linked {
            return assert!(entry.body.is_none() && entry.placement.is_none() && (uid != 0 || !entry.is_forbidden));
        }
        // The last name of a file decides about its content. Under a name in another directory, only the owner gets it.
        let is_last_name = self.model.last_directories[&removed.id] == removed.dir;
        assert_eq!(entry.is_forbidden, !(is_owner || is_last_name && model.may(uid, removed.id, mask)), "{removed:?}");
        if entry.is_forbidden {
            return assert!(entry.body.is_none() && entry.placement.is_none() && entry.xattrs.is_empty());
        }
        let attr = entry.attr.unwrap();
        // The removal itself may have changed the ctime.
        model.edit(removed.id).ctime = attr.ctime;
        check_attr(&attr, &model, removed.id);
        let Node { xattrs, target, data, kind, .. } = node;
        let found = entry.xattrs.iter().map(|xattr| (text(&xattr.name), xattr.value.to_vec()));
        assert_eq!((found.collect(), text(&entry.link_target)), (xattrs, target));
        if kind == FileKind::File {
            assert_eq!(self.content(&attr, entry.placement, entry.body.as_ref()), data, "R100: {removed:?}");
        }
    }

    /// Lists a removed directory from the living one above it. The caller needs the permissions of all on the way.
    fn check_way_to(&mut self, last: &Kept) {
        if self.last_state(last.removed.id).node(last.removed.id).kind != FileKind::Directory {
            return;
        }
        let mut way = vec![last];
        while let Some(above) = self.trash.kept.iter().find(|kept| kept.removed.id == way[0].removed.dir) {
            way.insert(0, above);
        }
        if way.iter().any(|kept| kept.has_ended) {
            return;
        }
        let uid = self.now as u32 % 3;
        let mut moved_at = 0;
        let expected = way.iter().try_for_each(|kept| {
            let id = kept.removed.id;
            let model = self.last_state(id);
            let is_owner = model.node(id).uid == uid;
            // The directories above may have protected it until their rename.
            if uid != 0 && !is_owner && kept.retention.removed_at <= moved_at {
                return Err(Errno::ENOENT);
            }
            moved_at = moved_at.max(self.model.placed_at.get(&id).copied().unwrap_or(0));
            let may_pass = is_owner || model.may(uid, id, if id == last.removed.id { 5 } else { 1 });
            may_pass.ok_or(Errno::EACCES)
        });
        let below = way.iter().map(|kept| kept.place.clone().unwrap().1).collect();
        let request = ReadTrashRequest { caller: caller(uid), below, ..Default::default() };
        let read = TrashRead {
            request,
            dir: way[0].place.as_ref().unwrap().0,
            subtree: ROOT_SUBTREE,
            now: self.now,
            moved_at: 0,
        };
        let answer = self.read_trash(&Arc::clone(&self.cluster), &read);
        assert_eq!(answer.map(drop).map_err(|error| error.errno), expected, "{:?} for {uid}", last.removed);
    }
}
