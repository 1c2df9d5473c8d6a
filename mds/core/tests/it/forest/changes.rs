//! The lists of changes: a walk that they guide finds all that the whole walk finds (R145).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_mds_core::excerpt::{Excerpt, ReadContext};
use pando_mds_core::snapshots::{Changes, PathRead, Scope, ShownCache};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Errno, SubtreeId};

use super::Forest;
use super::reads::text;

/// A list that gets a few rounds of records in each step, while the tree changes.
pub struct SlowChanges {
    numbers: [u32; 2],
    read: PathRead,
    excerpt: Excerpt,
}

/// Returns all that a mirror or a diff compares.
fn facts(entry: &DirEntry) -> impl PartialEq {
    let attr = entry.attr.map(|it| Attr { ino: 0, lasting_ino: 0, origin_id: 0, ..it });
    (attr, &entry.details, &entry.body, entry.placement.and_then(|placement| placement.shared))
}

impl Forest {
    fn request_for(&self, [since, later]: [u32; 2]) -> (SubtreeId, Op) {
        let (subtree, target) = self.way_into(later, false, "");
        (subtree, Op::ListChanges(ListChangesRequest { target: Some(target), since, ..Default::default() }))
    }

    /// Returns all pairs of open snapshots of one directory.
    fn pairs_of_snapshots(&mut self) -> Vec<[u32; 2]> {
        let open = self.open_snapshots();
        let pairs = open.iter().flat_map(|one| open.iter().map(|other| [*one, *other]));
        let taken = &self.snapshots.taken;
        pairs.filter(|[one, other]| one < other && taken[one].subtree == taken[other].subtree).collect()
    }

    pub fn check_changes(&mut self) {
        for numbers in self.pairs_of_snapshots() {
            let (subtree, op) = self.request_for(numbers);
            let answer = self.follow(1, 0, op, subtree, Vec::new()).unwrap();
            self.check_answer(numbers, answer);
        }
    }

    pub fn begin_slow_changes(&mut self, later: u32) {
        let Some(numbers) = self.pairs_of_snapshots().into_iter().rfind(|pair| pair[1] == later) else { return };
        let (subtree, op) = self.request_for(numbers);
        if let Some(read) = self.begin_read(subtree, op) {
            self.snapshots.slow_changes.get_or_insert(SlowChanges { numbers, read, excerpt: Excerpt::default() });
        }
    }

    pub fn continue_slow_changes(&mut self, rounds: usize) {
        let Some(mut slow) = self.snapshots.slow_changes.take() else { return };
        let map = Arc::clone(&self.at(super::ROOT_SUBTREE).map);
        let cache = &mut ShownCache::default();
        let has_ended = slow.numbers.iter().any(|number| map.open_snapshot(*number).is_none());
        for _ in 0..rounds {
            let excerpt = &mut slow.excerpt;
            match slow.read.run(&mut ReadContext { excerpt, map: &map, cache, identity: None, token_epoch: map.epoch })
            {
                Ok(None) => self.fetch_round(excerpt),
                outcome if has_ended => return assert_eq!(outcome.unwrap_err().errno, Errno::ESTALE),
                answer => return self.check_answer(slow.numbers, answer.unwrap().unwrap()),
            }
        }
        self.snapshots.slow_changes = Some(slow);
    }

    fn check_answer(&mut self, numbers: [u32; 2], answer: Reply) {
        let Reply::ListChanges(answer) = answer else { panic!("wrong reply") };
        assert!(answer.is_complete || self.cluster.has_unchecked_loss());
        let [old, new] = numbers.map(|number| {
            let (subtree, target) = self.way_into(number, false, "");
            let op = Op::Stat(StatRequest { target: Some(target), ..Default::default() });
            let Ok(Reply::Stat(top)) = self.follow(1, 0, op, subtree, Vec::new()) else { panic!("no top") };
            top.attr.unwrap()
        });
        let [quick, whole] = [answer.clone().into(), Changes::default()]
            .map(|changes| self.differences(numbers, ".", &changes, changes.scope(&old, &new)));
        assert_eq!(quick, whole, "R145: {numbers:?} {answer:?}");
    }

    /// Returns the paths that differ, as a client finds them.
    fn differences(&mut self, numbers: [u32; 2], dir: &str, changes: &Changes, scope: &Scope) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let path = |name: &Bytes| format!("{dir}/{}", text(name));
        for name in scope.passages.keys() {
            found.extend(self.differences(numbers, &path(name), changes, changes.scope_below(scope, name)));
        }
        let [old, new] = numbers.map(|number| self.entries_in(number, dir, scope));
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            if old.get(name).map(facts) != new.get(name).map(facts) {
                found.insert(path(name));
            }
            let dirs = [&old, &new].map(|it| it.get(name)?.attr.filter(|attr| attr.kind() == FileKind::Directory));
            if let [Some(old), Some(new)] = dirs {
                found.extend(self.differences(numbers, &path(name), changes, changes.scope(&old, &new)));
            }
        }
        found
    }

    fn entries_in(&mut self, number: u32, dir: &str, scope: &Scope) -> BTreeMap<Bytes, DirEntry> {
        let (subtree, target) = self.way_into(number, false, dir);
        let only_names = scope.names.iter().cloned().collect();
        let mut request = ReaddirRequest {
            target: Some(target),
            only_names,
            limit: 3,
            want_bodies: true,
            want_details: true,
            ..Default::default()
        };
        let mut entries = BTreeMap::<Bytes, _>::new();
        let mut has_more = scope.is_whole || !scope.names.is_empty();
        while has_more {
            let answer = self.follow(1, 0, Op::Readdir(request.clone()), subtree, Vec::new());
            let Ok(Reply::Readdir(page)) = answer else { panic!("{dir} in @{number}: {answer:?}") };
            entries.extend(page.entries.into_iter().map(|entry| (entry.name.clone(), entry)));
            request.after = entries.keys().last().cloned().unwrap_or_default();
            has_more = !page.end;
        }
        assert!(scope.is_whole || entries.keys().all(|name| scope.names.contains(name)));
        entries
    }
}
