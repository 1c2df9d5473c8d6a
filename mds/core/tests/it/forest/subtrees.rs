//! Splits, merges, moves and takeovers of subtrees.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_mds_core::api::{Fetch, Located};
use pando_mds_core::clones::check_without_remains;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::{Config, Namespace, SubtreeBounds};
use pando_proto::mds::{CacheItem, OpenFiles, OrphanRecord, Target};
use pando_proto::{ClientId, Errno, Error, Ino, SubtreeId};
use prost::Message as _;

use super::{CLIENTS, Entry, Forest, ROOT_SUBTREE, Served, Warmth};
use crate::model::Id;
use crate::rig::ino_of;

/// Holder of the records that a split needs.
const SPLIT_WAITER: u64 = u64::MAX - 1;

impl Forest {
    /// Raises the route versions of a subtree and of all subtrees below it (R16).
    pub(super) fn raise(&mut self, subtree: SubtreeId) {
        let mut raised = vec![subtree];
        while let Some(subtree) = raised.pop() {
            self.map.get_mut(&subtree).unwrap().route += 1;
            let below = |entry: &Entry| entry.parent.is_some_and(|(parent, _)| parent == subtree);
            raised.extend(self.map.iter().filter(|(_, entry)| below(entry)).map(|(id, _)| *id));
        }
    }

    /// Gives the current map to all subtrees.
    pub(super) fn map_changed(&mut self) {
        let roots = self.map.iter().map(|(id, entry)| (entry.root, *id)).collect();
        let forest = Arc::new(pando_mds_core::SubtreeIndex { roots, merged: self.merged.clone() });
        for (subtree, served) in &mut self.served {
            let children = self.map.iter().filter_map(|(id, entry)| {
                let (parent, dir) = entry.parent?;
                (parent == *subtree).then_some((*id, dir))
            });
            served.ns.set_bounds(SubtreeBounds {
                subtree: *subtree,
                parent: self.map[subtree].parent,
                index: Arc::clone(&forest),
                children: children.collect(),
                inherited_limit: None,
            });
        }
        self.deliver_map();
    }

    /// Opens a subtree under a new epoch. Without the open files of the previous owner, it waits for all sessions (R19).
    pub(super) fn open(&mut self, subtree: SubtreeId, ns: Namespace, inherited: Option<OpenFiles>) {
        let mut served = Served::new(ns);
        let inherited = inherited.unwrap_or(OpenFiles { unknown_sessions: CLIENTS.into(), ..OpenFiles::default() });
        assert_eq!(served.ns.inherit_handles(&inherited.handles), BTreeSet::new());
        served.unknown = inherited.unknown_sessions.into_iter().collect();
        if !served.unknown.is_empty() {
            served.ns.begin_grace();
        }
        let with_handles = served.ns.sessions_with_handles().into_iter().map(|client| client.0);
        served.awaited = with_handles.chain(served.unknown.iter().copied()).collect();
        self.served.insert(subtree, served);
    }

    /// Returns what the owner of a subtree passes on in a split, merge or move.
    fn open_files(&self, subtree: SubtreeId) -> OpenFiles {
        let Served { ns, unknown, .. } = &self.served[&subtree];
        let unknown_sessions = unknown.iter().copied().collect();
        OpenFiles { handles: ns.open_handles(), unknown_sessions, ..OpenFiles::default() }
    }

    /// Marks the handles of a session as reclaimed. After the last unknown one, orphans without handles are removed.
    pub fn reclaimed(&mut self, subtree: SubtreeId, client: u64) {
        let served = self.at(subtree);
        served.awaited.remove(&client);
        let handles = served.ns.open_handles();
        served.ns.close_unconfirmed(ClientId(client));
        assert_eq!(
            served.ns.open_handles(),
            handles,
            "R19: a handle has gone to the wrong subtree, or outlived its close"
        );
        if !served.unknown.remove(&client) || !served.unknown.is_empty() {
            return;
        }
        let mut orphans: BTreeSet<Ino> = served.ns.end_grace().into_iter().collect();
        let records = self.store.range(bytes::Bytes::from_static(b"o")..bytes::Bytes::from_static(b"p"));
        for (key, value) in records {
            let tag = OrphanRecord::decode(&value[1..]).unwrap().subtree;
            let mut owner = SubtreeId(tag.max(1));
            while let Some(into) = self.merged.get(&owner) {
                owner = *into;
            }
            if owner == subtree {
                orphans.insert(ino_of(key));
            }
        }
        orphans.into_iter().for_each(|ino| self.remove_orphan(subtree, ino));
    }

    pub fn remove_orphan(&mut self, subtree: SubtreeId, ino: Ino) {
        self.run_own(subtree, |ns, context| ns.remove_orphan(ino, context));
    }

    pub(super) fn cancel_export(&mut self, subtree: SubtreeId) {
        let served = self.at(subtree);
        if let Some((export, _)) = served.export.take() {
            served.ns.cancel_export(export);
        }
    }

    /// Splits off the directory at a path, in whatever subtree it is. Returns false if that is not possible.
    pub fn split(&mut self, path: &str, warm: bool) -> bool {
        let mut target = Target { base: 0, path: path.to_owned().into() };
        let mut subtree = ROOT_SUBTREE;
        for _ in 0..400 {
            let context = self.context(subtree, 0);
            let located = self.at(subtree).ns.locate(&target, &context);
            if !matches!(located, Located::Missing(_)) {
                self.at(subtree).ns.unpin(SPLIT_WAITER);
            }
            match located {
                Located::Missing(fetches) => self.fetch(subtree, &fetches, Some(SPLIT_WAITER)),
                Located::Cross(crossings) => {
                    let crossing = &crossings[0];
                    subtree = crossing.subtree;
                    target = Target { base: crossing.base.0, path: crossing.path.clone() };
                }
                Located::Refused(_) => return false,
                Located::Directory { ino, parent_dir, .. } => {
                    let id = self.model.find(0, path, true).unwrap();
                    self.split_at(subtree, ino, parent_dir, id, warm);
                    return true;
                }
            }
        }
        false
    }

    pub(super) fn split_at(&mut self, parent: SubtreeId, root: Ino, parent_dir: Ino, id: Id, warm: bool) {
        // A fetch begins and never ends.
        let fetch = Fetch::Record(Key::Inode(root));
        let ns = &mut self.at(parent).ns;
        ns.begin_fetch(&fetch);
        ns.pin(u64::MAX, &fetch);
        let mut rounds = 0;
        let adopted = loop {
            match self.at(parent).ns.children_below(root) {
                Ok(children) => break children,
                Err(fetches) => self.fetch(parent, &fetches, Some(SPLIT_WAITER)),
            }
            rounds += 1;
            assert!(rounds < 5000, "the fetched records stay in memory until the split has used them");
        };
        self.cancel_export(parent);
        self.drain(parent);
        let below = loop {
            match self.at(parent).ns.open_inodes_below(&[root].into()) {
                Ok(below) => break below,
                Err(fetches) => self.fetch(parent, &fetches, Some(SPLIT_WAITER)),
            }
            rounds += 1;
            assert!(rounds < 5000, "the fetched records stay in memory until the split has used them");
        };
        self.at(parent).ns.unpin(SPLIT_WAITER);
        let (mut of_parent, mut of_child) = (self.open_files(parent), self.open_files(parent));
        of_parent.handles.retain(|handle| !below.contains_key(&Ino(handle.ino)));
        of_child.handles.retain(|handle| below.contains_key(&Ino(handle.ino)));
        assert!(self.at(parent).ns.is_unblocked());
        let child = self.split_in_map(parent, (parent_dir, root), id, &adopted);
        self.map.insert(child, Entry { root, id, parent: Some((parent, parent_dir)), route: 1 });
        for adopted in adopted {
            self.map.get_mut(&adopted).unwrap().parent.as_mut().unwrap().0 = child;
        }
        let config = Config { subtree: child, root, ..self.config.clone() };
        let mut old = self.served.remove(&parent).unwrap().ns;
        let (old, new) = if warm {
            let before = old.usage();
            let mut splitting = old.begin_split(vec![config]);
            while old.split_slice(&mut splitting, 3) {}
            let new = old.finish_split(splitting).remove(0);
            old.begin_epoch();
            let after = old.usage().inodes + new.usage().inodes;
            assert!(after <= before.inodes, "nothing is in both");
            (old, new)
        } else {
            (Namespace::new(old.config().clone()), Namespace::new(config))
        };
        self.open(parent, old, warm.then_some(of_parent));
        self.open(child, new, warm.then_some(of_child));
        self.map_changed();
    }

    /// Merges the subtree if it is empty, as a shell does before the root of a subtree is removed or replaced.
    pub(super) fn merge_if_empty(&mut self, child: SubtreeId) -> Result<(), Error> {
        let entry = self.map[&child].clone();
        let parents = self.map.values().any(|entry| entry.parent.is_some_and(|(above, _)| above == child));
        if parents || !self.model.node(entry.id).names.is_empty() {
            return Err(Error::posix(Errno::ENOTEMPTY));
        }
        let warm = [Warmth::Both, Warmth::Parent, Warmth::None][self.now as usize % 3];
        // A directory with a quota, a trash or snapshots stays.
        if self.merge(child, warm) { Ok(()) } else { Err(Error::posix(Errno::EBUSY)) }
    }

    /// Merges a subtree without children into its parent, with the caches of both, of the parent, or of none. Returns false
    /// if the map refuses that.
    pub fn merge(&mut self, child: SubtreeId, warm: Warmth) -> bool {
        let Some((parent, _)) = self.map[&child].parent else { return false };
        if self.map.values().any(|entry| entry.parent.is_some_and(|(above, _)| above == child)) {
            return false;
        }
        self.flush(child);
        let root = decode_record(&self.store[&Key::Inode(self.map[&child].root).encode()]).unwrap();
        if check_without_remains(&root).is_err() {
            return false;
        }
        self.flush(parent);
        self.rename_root(child);
        if !self.merge_in_map(child, parent) {
            return false;
        }
        self.cancel_export(parent);
        let (mut open_files, of_child) = (self.open_files(parent), self.open_files(child));
        open_files.handles.extend(of_child.handles);
        open_files.unknown_sessions.extend(of_child.unknown_sessions);
        self.map.remove(&child);
        let part = self.served.remove(&child).unwrap().ns;
        self.merged.insert(child, parent);
        let mut whole = self.served.remove(&parent).unwrap().ns;
        let part = if warm == Warmth::Both { part } else { Namespace::new(part.config().clone()) };
        if warm == Warmth::None {
            whole = Namespace::new(whole.config().clone());
        } else {
            let before = whole.usage().inodes + part.usage().inodes;
            let mut joining = whole.begin_merge(part);
            while whole.merge_slice(&mut joining, 3) {}
            whole.finish_merge(joining);
            whole.begin_epoch();
            assert!(whole.usage().inodes <= before, "nothing is made up");
        }
        self.open(parent, whole, (warm == Warmth::Both).then_some(open_files));
        self.map_changed();
        true
    }

    /// Begins or continues a copy of the cache. After the first pass, the rounds copy what has changed.
    pub fn copy(&mut self, subtree: SubtreeId, max_bytes: usize) {
        let served = self.at(subtree);
        let mut copying = served.export.take().unwrap_or_else(|| (served.ns.begin_export(), Vec::new()));
        let slice = served.ns.export_slice(&mut copying.0, max_bytes);
        let slice = slice.or_else(|| served.ns.export_round(&mut copying.0, max_bytes));
        copying.1.extend(slice.unwrap_or_default());
        served.export = Some(copying);
    }

    /// Moves the subtree to another rank, with the copied cache and the last changes.
    pub fn move_subtree(&mut self, subtree: SubtreeId, cramped: bool) {
        self.drain(subtree);
        let served = self.at(subtree);
        let (export, mut items) = served.export.take().unwrap_or_else(|| (served.ns.begin_export(), Vec::new()));
        let mut delta = served.ns.export_delta(export);
        while let Some(slice) = delta.next(&mut served.ns, 100) {
            items.extend(slice);
        }
        let budget_bytes = served.ns.config().budget_bytes;
        let mut ns = Namespace::new(served.ns.config().clone());
        if cramped {
            let usage = served.ns.usage();
            ns.set_budget((usage.meta_bytes + usage.body_bytes) / 2);
        }
        for item in items {
            // Each item is encoded and decoded, as on the way to the other rank.
            let item = CacheItem::decode(item.encode_to_vec().as_slice()).unwrap();
            ns.import(vec![item]).unwrap();
        }
        ns.set_budget(budget_bytes);
        self.open(subtree, ns, Some(self.open_files(subtree)));
        self.map_changed();
    }

    /// Lets another rank take over a subtree, with nothing but the records.
    pub fn take_over(&mut self, subtree: SubtreeId) {
        self.flush(subtree);
        let ns = Namespace::new(self.at(subtree).ns.config().clone());
        self.open(subtree, ns, None);
        self.map_changed();
        self.recover_usage_changes(subtree);
    }
}
