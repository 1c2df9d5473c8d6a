//! Snapshots: cuts and removals, the fetches for their readers, and the comparison with copies of the model.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Command};
use pando_mds_core::excerpt::{Excerpt, Identity, ReadContext, Scan};
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{BY_NUMBER, PathRead, ShownCache};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{ChangeSnapshotsRequest, RemoveSnapshots, Snapshot, TakeSnapshot};
use pando_proto::{Epoch, Errno, Error, Ino, SubtreeId};

use super::Forest;
use super::random::Step;
use super::reads::{Source, text};
use crate::model::Model;
use crate::random::check_attr;
use crate::rig::{read_page, stored_key};

/// Runs of one reader. The paths of the tests are short.
const MAX_RUNS: usize = 2000;

/// A snapshot that some subtree may take for open.
pub struct Taken {
    pub subtree: SubtreeId,
    root: Ino,
    /// Empty for a hidden snapshot.
    pub name: String,
    pub model: Rc<Model>,
    /// The top was a clone whose removal had begun. No part of it may replace a tree (R130).
    pub has_ended: bool,
}

/// A read that gets one round of records in each step, while the tree changes.
struct SlowRead {
    read: PathRead,
    excerpt: Excerpt,
    number: u32,
    model: Rc<Model>,
    path: String,
}

/// Shared objects that a client may read until its token expires (R108).
struct HeldToken {
    epoch: Epoch,
    placement: Placement,
    content: Vec<u8>,
}

#[derive(Default)]
pub struct Snapshots {
    pub taken: BTreeMap<u32, Taken>,
    cache: ShownCache,
    /// The identity of the readers, if it is limited.
    pub identity: Option<Rc<dyn Identity>>,
    slow_read: Option<SlowRead>,
    pub slow_changes: Option<super::changes::SlowChanges>,
    tokens: Vec<HeldToken>,
    /// The bytes that were seen under each content id.
    contents: BTreeMap<String, Vec<u8>>,
}

pub fn change_of(change: Change) -> Command {
    Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) })
}

impl Forest {
    /// Makes a cut. Returns the number of the snapshot.
    pub fn take_snapshot(&mut self, subtree: SubtreeId, is_hidden: bool) -> u32 {
        self.flush_all();
        let number = self.cluster.last_cut() + 1;
        let root = self.map[&subtree].root;
        let name = if is_hidden { String::new() } else { format!("s{number}") };
        let holder = u64::from(is_hidden);
        let watched_until = if is_hidden { 0 } else { i64::MAX };
        let snapshot = Snapshot {
            number,
            subtree: subtree.0,
            root: root.0,
            name: name.clone(),
            holder,
            watched_until,
            ..Default::default()
        };
        let inside = self.cluster.with_descendants([subtree]).into_iter().map(|id| id.0).collect();
        let take = TakeSnapshot { snapshot: Some(snapshot), map_epoch: self.cluster.epoch.0, inside };
        self.command(&change_of(Change::Take(take)));
        let model = Rc::new(self.model.snapshot(self.map[&subtree].id));
        let has_ended = matches!(self.clones.get(&self.map[&subtree].id), Some(Some(end)) if end.has_come);
        self.snapshots.taken.insert(number, Taken { subtree, root, name, model, has_ended });
        self.begin_slow_changes(number);
        number
    }

    /// Ends a cut without a snapshot.
    pub fn abort_cut(&mut self) {
        self.command(&change_of(Change::Abort(self.cluster.last_cut() + 1)));
    }

    /// Removes a snapshot at the mons. The subtrees learn of that later.
    pub fn remove_snapshot(&mut self, number: u32) {
        if self.cluster.open_snapshot(number).is_none() {
            return;
        }
        self.check_snapshot(number);
        self.check_changes();
        self.check_summaries();
        self.check_listings();
        let removal = RemoveSnapshots { numbers: vec![number], ..Default::default() };
        self.propose(&change_of(Change::Remove(removal))).unwrap();
    }

    /// Returns the snapshots that are open in the maps of the subtrees.
    pub fn open_snapshots(&mut self) -> Vec<u32> {
        let map = &self.served[&super::ROOT_SUBTREE].map;
        self.snapshots.taken.retain(|number, _| map.open_snapshot(*number).is_some());
        self.snapshots.taken.keys().copied().collect()
    }

    /// Returns the subtree of a snapshot, and the target of a path in it.
    pub fn way_into(&self, number: u32, is_by_name: bool, path: &str) -> (SubtreeId, Target) {
        let Taken { subtree, root, name, .. } = &self.snapshots.taken[&number];
        let name = if is_by_name && !name.is_empty() { name.clone() } else { format!("@{number}") };
        let slash = if path.is_empty() { "" } else { "/" };
        (*subtree, Target { base: root.0, path: format!(".snapshots/{name}{slash}{path}").into() })
    }

    /// Gives a reader the records that it misses.
    pub(super) fn fetch_round(&self, excerpt: &mut Excerpt) {
        let missing = excerpt.take_missing().unwrap();
        self.add_records(excerpt, missing.expect("a reader without a result names records"));
        while let Some(missing) = excerpt.take_missing().unwrap() {
            self.add_records(excerpt, missing);
        }
    }

    fn add_records(&self, excerpt: &mut Excerpt, (keys, reads): (Vec<Key>, Vec<Scan>)) {
        for key in keys {
            excerpt.add_value(key.clone(), self.store.get(&stored_key(&key)).cloned());
        }
        for read in reads {
            // The pool may end a page early, because of its bytes.
            let limit = self.page.min(read.limit as usize);
            let (page, next) = read_page(&self.store, read.shard, read.start.clone(), read.end.clone(), limit);
            excerpt.add_page(read, page, next.is_some());
        }
    }

    /// Runs a reader of the core until it has a result.
    pub fn read_pool<T>(
        &mut self,
        map: &ClusterMap,
        mut read: impl FnMut(&mut ReadContext<'_>) -> Result<Option<T>, Error>,
    ) -> Result<T, Error> {
        let excerpt = &mut Excerpt::default();
        for _ in 0..MAX_RUNS {
            let Snapshots { cache, identity, .. } = &mut self.snapshots;
            let identity = identity.as_deref();
            if let Some(found) = read(&mut ReadContext { excerpt, map, cache, identity, token_epoch: map.epoch })? {
                return Ok(found);
            }
            self.fetch_round(excerpt);
        }
        panic!("a reader makes no progress");
    }

    pub(super) fn answer_from_snapshot(&mut self, subtree: SubtreeId, mut read: PathRead) -> Result<Reply, Error> {
        let map = Arc::clone(&self.at(subtree).map);
        self.read_pool(&map, |context| read.run(context))
    }

    /// Compares a whole snapshot with its copy, from the records.
    pub fn check_snapshot(&mut self, number: u32) {
        self.snapshots.cache = ShownCache::default();
        let model = Rc::clone(&self.snapshots.taken[&number].model);
        let step = Step { x: 0, ..Step::default() };
        let source = Source::Snapshot(number);
        self.look_at_attr(source, step, "", false);
        let mut numbers = BTreeMap::new();
        for (path, dir) in model.paths_below(model.top.unwrap()).into_iter().filter(|(_, id)| model.is_dir(*id)) {
            for DirEntry { name, ino, attr, placement, body, .. } in self.list(source, step, &path) {
                let id = model.node(dir).names[&text(&name)];
                assert_eq!(*numbers.entry(ino).or_insert(id), id, "R107: two inodes show one number");
                if placement.is_some() {
                    assert_eq!(
                        self.content(&attr.unwrap(), placement, body.as_ref()),
                        model.node(id).data,
                        "I10: {path}"
                    );
                }
            }
        }
        assert_eq!(numbers.len() + 1, model.nodes.len(), "R107: all names of a file show one number");
    }

    /// R129: a tree that differs from its watched snapshot has left a mark.
    pub fn check_marks(&mut self) {
        self.flush_all();
        let map = std::sync::Arc::clone(&self.cluster);
        for snapshot in map.watched_snapshots() {
            if self
                .read_pool(&map, |it| pando_mds_core::snapshots::has_change_mark(it.excerpt, &map, snapshot.number))
                .unwrap()
            {
                continue;
            }
            let describe = |model: &crate::model::Model, top| {
                Vec::from_iter(model.paths_below(top).into_iter().map(|(path, id)| {
                    let node = model.node(id);
                    (path, node.data.clone(), node.xattrs.clone(), [node.mode, node.uid, node.gid], node.mtime)
                }))
            };
            let then = &self.snapshots.taken[&snapshot.number].model;
            let top = self.map[&SubtreeId(snapshot.subtree)].id;
            assert_eq!(describe(&self.model, top), describe(then, then.top.unwrap()), "R129: @{}", snapshot.number);
        }
    }

    pub fn check_snapshots(&mut self) {
        self.check_marks();
        self.check_changes();
        self.open_snapshots().into_iter().for_each(|number| self.check_snapshot(number));
    }

    /// Finds an inode of a snapshot again by the number that it shows.
    pub fn look_by_number(&mut self, number: u32, path: &str) {
        // The map says which inode numbers exist.
        self.deliver_map();
        let (subtree, target) = self.way_into(number, false, path);
        let stat = |target| Op::Stat(StatRequest { caller: None, target: Some(target), follow: false });
        let Ok(Reply::Stat(found)) = self.follow(1, 0, stat(target.clone()), subtree, Vec::new()) else { return };
        let path_by_number = format!(".snapshots/{BY_NUMBER}/{}", found.attr.unwrap().ino);
        let again = self.follow(1, 0, stat(Target { path: path_by_number.into(), ..target }), subtree, Vec::new());
        let model = &self.snapshots.taken[&number].model;
        let id = model.find(0, path, false).unwrap();
        match again {
            Ok(Reply::Stat(again)) => assert_eq!(again.attr, found.attr),
            // The primary name may be outside, and the entry of a clone may have no inode.
            Err(error) if error.errno == Errno::ESTALE => {
                let mut way = model.paths_below(model.top.unwrap()).into_iter().filter(|(it, _)| path.starts_with(it));
                let is_cloned = model.node(id).is_cloned || way.any(|(_, dir)| model.node(dir).is_cloned);
                assert!(is_cloned || model.node(id).nlink > 1 && !model.is_dir(id), "R107: `{path}` by its number");
            }
            other => panic!("{other:?}"),
        }
    }

    /// Compares `.snapshots` of a subtree with the named snapshots, page by page.
    pub fn list_snapshots(&mut self, subtree: SubtreeId, limit: u32) {
        self.open_snapshots();
        let of_subtree = Vec::from_iter(self.snapshots.taken.values().filter(|taken| taken.subtree == subtree));
        let is_shown = !of_subtree.is_empty();
        let named = of_subtree.into_iter().filter(|taken| !taken.name.is_empty());
        let mut expected = BTreeMap::from_iter(named.map(|taken| (taken.name.clone(), Rc::clone(&taken.model))));
        let target = Some(Target { base: self.map[&subtree].root.0, path: ".snapshots".into() });
        let mut request = ReaddirRequest { target, limit, want_attrs: true, ..Default::default() };
        loop {
            let page = match self.follow(1, 0, Op::Readdir(request.clone()), subtree, Vec::new()) {
                Ok(Reply::Readdir(page)) if is_shown => page,
                other => return assert!(!is_shown && other.is_err_and(|error| error.errno == Errno::ENOENT)),
            };
            for entry in page.entries {
                let (name, model) = expected.pop_first().unwrap();
                assert_eq!(entry.name, name);
                check_attr(&entry.attr.unwrap(), &model, model.top.unwrap());
                request.after = entry.name;
            }
            if page.end {
                return assert!(expected.is_empty());
            }
        }
    }

    /// Begins a slow read of a file or directory in a snapshot.
    pub fn begin_slow_read(&mut self, number: u32, path: &str) {
        let model = Rc::clone(&self.snapshots.taken[&number].model);
        let Ok(id) = model.find(0, path, true) else { return };
        let (subtree, target) = self.way_into(number, true, path);
        let target = Some(target);
        let op = match model.is_dir(id) {
            true => Op::Readdir(ReaddirRequest { target, want_bodies: true, ..Default::default() }),
            false => Op::ReadFile(ReadFileRequest { target, ..Default::default() }),
        };
        if let Some(read) = self.begin_read(subtree, op) {
            let slow = SlowRead { read, excerpt: Excerpt::default(), number, model, path: path.to_owned() };
            self.snapshots.slow_read.get_or_insert(slow);
        }
    }

    /// Gives the slow read its next round. It ends with the right answer, unless its snapshot was removed.
    pub fn continue_slow_read(&mut self) {
        let Some(mut slow) = self.snapshots.slow_read.take() else { return };
        let map = Arc::clone(&self.at(super::ROOT_SUBTREE).map);
        let cache = &mut ShownCache::default();
        let mut context =
            ReadContext { excerpt: &mut slow.excerpt, map: &map, cache, identity: None, token_epoch: map.epoch };
        let result = slow.read.run(&mut context);
        if map.open_snapshot(slow.number).is_none() {
            return assert_eq!(result.map(drop).map_err(|error| error.errno), Err(Errno::ESTALE), "R107");
        }
        let node = slow.model.node(slow.model.find(0, &slow.path, true).unwrap());
        match result.unwrap() {
            Some(Reply::ReadFile(reply)) => {
                assert_eq!(self.content(&reply.attr.unwrap(), reply.placement, reply.body.as_ref()), node.data, "I10");
            }
            Some(Reply::Readdir(page)) => {
                assert!(page.entries.len() == node.names.len() || !page.end && page.entries.len() < node.names.len());
                for (entry, (name, id)) in page.entries.iter().zip(&node.names) {
                    assert_eq!(entry.name, name);
                    check_attr(&entry.attr.unwrap(), &slow.model, *id);
                }
            }
            _ => {
                self.fetch_round(&mut slow.excerpt);
                self.snapshots.slow_read = Some(slow);
            }
        }
    }

    /// Notes the answer to a read, if it lets the client read shared objects later.
    pub fn note_token(&mut self, attr: &Attr, placement: Option<Placement>, content: Vec<u8>) {
        if let Some(placement) = placement.filter(|placement| placement.shared.is_some() && attr.size > 0) {
            let epoch = self.served[&super::ROOT_SUBTREE].map.epoch;
            self.snapshots.tokens.push(HeldToken { epoch, placement, content });
        }
    }

    /// Checks that a content id has never stood for other bytes.
    pub fn note_content(&mut self, id: Option<ContentId>, content: &[u8]) {
        assert_eq!(id.map_or(0, |id| id.size), content.len() as u64, "R136");
        let known = self.snapshots.contents.entry(format!("{id:?}")).or_insert_with(|| content.to_vec());
        assert_eq!(known, content, "R136: {id:?}");
    }

    /// Reads with all tokens that have not expired.
    pub fn check_tokens(&mut self) {
        self.snapshots.tokens.retain(|token| token.epoch >= self.cluster.oldest_token());
        for HeldToken { placement, content, .. } in &self.snapshots.tokens {
            assert_eq!(self.objects.read(Ino(0), content.len() as u64, placement), *content, "R108: a slow reader");
        }
    }
}
