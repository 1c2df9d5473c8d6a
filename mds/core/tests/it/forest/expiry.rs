//! Expiry rules: nothing goes early, outside of its rule or after a change, and all that is due goes (R164).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::expiry::spared_below;
use pando_cluster_map::{Command, NoteTime};
use pando_mds_core::expiry::{Expirer, MAX_LISTED_FILES, Pass, Slots, check_place, new_rule};
use pando_mds_core::sweep::Moment;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::mon::StoreExpiryRequest;
use pando_proto::{Error, Ino, SubtreeId};

use super::random::{Step, planted};
use super::reads::text;
use super::trash::SECOND;
use super::{Answer, Forest, ROOT_SUBTREE};
use crate::model::Id;

const UPLOADS: &str = ".pando-s3-0";

#[derive(Default)]
pub struct Rules {
    expirers: BTreeMap<SubtreeId, Expirer>,
    slots: Slots,
    /// The files that rules have removed, by their paths from the directories of these.
    removed: Vec<String>,
    /// For each rule: the files by their paths from its directory, each with a time before its arrival there.
    arrivals: BTreeMap<SubtreeId, BTreeMap<(String, Id), i64>>,
    /// For each inode: its links, its ctime, and its last change other than the loss of a name.
    changes: BTreeMap<Id, (u32, i64, i64)>,
    /// The start of the last step.
    noted_at: i64,
    /// The listings and the failed rounds so far.
    listings: usize,
    failures: usize,
    /// The time by which the clock for pauses is ahead.
    rest: Duration,
}

fn aged(prefix: &'static str, file_seconds: u64) -> Expiry {
    Expiry { ages: vec![AgeRule { prefix: prefix.into(), file_seconds, ..Default::default() }], ..Default::default() }
}

impl Forest {
    fn set_expiry(&mut self, subtree: SubtreeId, expiry: Option<Expiry>) {
        self.command(&Command::NoteTime(NoteTime { after: 0, now: 1 }));
        let expiry_since = self.cluster.subtrees[&subtree].expiry_since.0;
        self.command(&Command::StoreExpiry(StoreExpiryRequest { subtree: subtree.0, expiry, expiry_since }));
        // An expirer with an earlier rule may still have a round under way, so it stays for a while.
        if let Some(expirer) = Expirer::new(&self.cluster, subtree, &self.expiry.slots) {
            self.expiry.expirers.entry(subtree).or_insert(expirer);
        }
    }

    pub fn set_expiry_step(&mut self, step: Step, subtree: SubtreeId) {
        let Step { a, b, x, uid, .. } = step;
        let max_bytes = [0, 0, 40, 150][b % 4];
        let prefixes = if max_bytes == 0 { ["", "", "a/", "e"] } else { ["", "none", "a/", "none"] };
        let rule = Expiry { max_bytes, uid, gid: uid, ..aged(prefixes[a % 4], 1 + u64::from(x % 2)) };
        self.set_expiry(subtree, (x % 7 != 0).then_some(rule));
    }

    fn rule_of(&self, subtree: SubtreeId) -> Option<Arc<Expiry>> {
        self.cluster.subtrees.get(&subtree)?.expiry.clone()
    }

    /// Notes the files that have got their paths in the last step.
    pub(super) fn note_arrivals(&mut self) {
        let known = std::mem::take(&mut self.expiry.arrivals);
        for top in self.subtrees().into_iter().filter(|top| self.rule_of(*top).is_some()).collect::<Vec<_>>() {
            let with_time = |file| {
                let time = known.get(&top).map_or(0, |known| known.get(&file).copied().unwrap_or(self.expiry.noted_at));
                (file, time)
            };
            let files = self.model.paths_below(self.map[&top].id).into_iter().map(with_time).collect();
            self.expiry.arrivals.insert(top, files);
        }
        for (id, node) in &self.model.nodes {
            let (nlink, ctime, changed_at) = self.expiry.changes.get(id).copied().unwrap_or_default();
            let is_unchanged = node.nlink < nlink || node.ctime == ctime;
            self.expiry
                .changes
                .insert(*id, (node.nlink, node.ctime, if is_unchanged { changed_at } else { node.ctime }));
        }
        self.expiry.noted_at = self.now;
    }

    fn moment(&self) -> Moment {
        Moment { wall: self.now, boottime: Duration::from_nanos(self.now as u64) + self.expiry.rest }
    }

    /// Runs a few rounds of each rule, or lets time pass and runs all of them.
    pub fn expire_step(&mut self, step: Step) {
        let is_whole = step.x.is_multiple_of(3);
        if is_whole {
            self.now += 4 * SECOND;
        }
        for top in Vec::from_iter(self.expiry.expirers.keys().copied()) {
            if !is_whole {
                (0..=step.b % 5).for_each(|_| _ = self.expire_once(top));
                continue;
            }
            if step.b.is_multiple_of(2) {
                self.check_pass(top, step);
            }
            let (began, failures) = (self.now, self.expiry.failures);
            // A walk that began earlier ends first.
            self.expire_fully(top);
            self.expiry.rest += Duration::from_secs(3600);
            self.expire_fully(top);
            if failures == self.expiry.failures {
                self.check_nothing_is_due(top, began - 3 * SECOND);
            }
        }
    }

    /// Returns the files that a dry run lists.
    fn dry_run(&mut self, top: SubtreeId) -> Vec<String> {
        let map = Arc::clone(&self.cluster);
        let spared = Vec::from_iter(spared_below(&map, top).into_iter().map(|id| id.0));
        let mut pass = Pass::new(&map, self.rule_of(top).unwrap(), (top, map.subtrees[&top].root), &spared, self.now);
        let mut found = Vec::new();
        loop {
            if pass.next_round().is_empty() {
                found.extend(pass.settle(true));
            }
            let round = pass.next_round();
            if round.is_empty() {
                return found
                    .into_iter()
                    .filter(|(_, cause)| cause.is_some())
                    .map(|(file, _)| text(&file.path))
                    .collect();
            }
            let results = round.into_iter().map(|(subtree, op)| self.run_for_expiry(top, subtree, op)).collect();
            found.extend(pass.take(&map, results, |span, now| map.history.times.has_lasted(span, now)).unwrap());
        }
    }

    /// Returns the files that the rule of a subtree covers, by their paths from its directory.
    fn covered_files(&self, top: SubtreeId) -> BTreeMap<String, Id> {
        let base = self.path_of_id(self.map[&top].id).unwrap();
        let paths = self.model.paths_below(self.map[&top].id);
        let is_temporary =
            |id| self.clones.get(id).and_then(Option::as_ref).is_some_and(|it| it.has_come || !it.gives_way);
        let spared = paths.iter().filter(|(path, id)| path.ends_with(UPLOADS) || !path.is_empty() && is_temporary(id));
        let spared = Vec::from_iter(spared.map(|(path, _)| format!("{path}/")));
        let is_covered = |(below, id): &(String, Id)| {
            !self.model.is_dir(*id)
                && !spared.iter().any(|dir| below.starts_with(dir))
                && self.rule_over(format!("{base}/{below}").trim_start_matches('/')) == Some(top)
        };
        paths.iter().filter(|file| is_covered(file)).cloned().collect()
    }

    /// Lets a new owner of the job work on an unchanged tree. It removes what the dry run lists, and leaves the newest files.
    fn check_pass(&mut self, top: SubtreeId, step: Step) {
        let Some(rule) = self.rule_of(top) else { return };
        let Some(base) = self.path_of_id(self.map[&top].id) else { return };
        let uploads = format!("{base}/{UPLOADS}").trim_start_matches('/').to_owned();
        let has_quota = self.cluster.subtrees.values().any(|subtree| subtree.quota.is_set());
        if step.a.is_multiple_of(4) && !has_quota && self.model.find(0, &uploads, false).is_err() {
            self.now += 1;
            self.check(Step::default(), crate::rig::mkdir(&uploads), |it| {
                it.model.mkdir(it.now, 0, &uploads, 0o755).map(drop)
            });
            self.write_plain(&format!("{uploads}/part"), 200);
            self.note_arrivals();
        }
        self.note_renamed_clones();
        self.now += 2 * SECOND;
        self.check_usage();
        self.deliver_map();
        let before = self.covered_files(top);
        let nodes = self.model.nodes.clone();
        // The rank refuses to remove an open file, and a link may belong to another subtree.
        let is_plain = |id: &Id| !self.is_open(*id) && nodes[id].nlink == 1;
        let are_plain = before.values().all(is_plain);
        let mut listed = self.dry_run(top);
        assert!(listed.iter().all(|path| before.contains_key(path)), "R164: {listed:?} are not all in {before:?}");
        self.expiry.expirers.insert(top, Expirer::new(&self.cluster, top, &self.expiry.slots).unwrap());
        self.expiry.removed.clear();
        let failures = self.expiry.failures;
        self.expire_fully(top);
        let mut removed = std::mem::take(&mut self.expiry.removed);
        assert!(removed.iter().all(|path| before.contains_key(path)), "R164: {removed:?} are not all in {before:?}");
        if !are_plain || failures != self.expiry.failures {
            return;
        }
        listed.sort();
        removed.sort();
        assert_eq!(removed, listed, "R164: the dry run differs");
        if rule.uid != 0 || rule.max_bytes == 0 {
            return;
        }
        let size = |id: &Id| (nodes[id].data.len() + nodes[id].target.len()) as u64;
        let kept = self.covered_files(top);
        let kept_bytes: u64 = kept.values().map(size).sum();
        assert!(kept_bytes <= rule.max_bytes, "R164: {kept:?} exceed the size");
        let for_size =
            |path: &&String| rule.file_age(path.as_bytes()).is_none() && size(&before[*path]) <= rule.max_bytes;
        let pushed_out = Vec::from_iter(removed.iter().filter(for_size));
        let largest = pushed_out.iter().map(|path| size(&before[*path])).max();
        assert!(largest.is_none_or(|bytes| kept_bytes + bytes > rule.max_bytes), "R164: {pushed_out:?} would fit");
        for (gone, (path, id)) in pushed_out.iter().flat_map(|gone| kept.iter().map(move |kept| (gone, kept))) {
            let are_neighbours = Path::new(gone).parent() == Path::new(path).parent();
            assert!(
                !are_neighbours || nodes[&before[*gone]].ctime <= nodes[id].ctime,
                "R164: {gone} is newer than {path}"
            );
        }
    }

    fn expire_fully(&mut self, top: SubtreeId) {
        assert!((0..1000).any(|_| !self.expire_once(top)), "R164: the expirer finds no end");
    }

    /// Returns false if the expirer had nothing to do.
    fn expire_once(&mut self, top: SubtreeId) -> bool {
        self.deliver_map();
        let Some(mut expirer) = self.expiry.expirers.remove(&top) else { return false };
        let round = expirer.next_round(&self.cluster, self.moment());
        let has_work = !round.is_empty();
        let results = Vec::from_iter(round.into_iter().map(|(subtree, op)| self.run_for_expiry(top, subtree, op)));
        self.expiry.failures += usize::from(expirer.take(&self.cluster, self.moment(), results).is_err());
        let is_outdated = !expirer.is_in_force(&self.cluster);
        let next = if is_outdated { Expirer::new(&self.cluster, top, &self.expiry.slots) } else { Some(expirer) };
        self.expiry.expirers.extend(next.map(|next| (top, next)));
        has_work || is_outdated
    }

    /// Does what the owner of a subtree does with a request, and repeats a removal in the model.
    fn run_for_expiry(&mut self, top: SubtreeId, subtree: SubtreeId, op: Op) -> Result<Reply, Error> {
        self.now += 1;
        if !self.map.contains_key(&subtree) {
            return Err(Error::new(pando_proto::Reason::NotOwner, "merged"));
        }
        let mut removed = None;
        if let Op::Unlink(request) = &op {
            check_place(&self.cluster, subtree, request.expired.as_ref().unwrap())?;
            let base = self.path_of_id(self.map[&subtree].id).expect("R164: the subtree is in a replaced tree");
            let below = text(&request.target.as_ref().unwrap().path);
            let path = if base.is_empty() { below } else { format!("{base}/{below}") };
            self.note_numbers_on(&path);
            // The request begins at the root of the subtree, whatever lies above it.
            let uid = request.caller.as_ref().unwrap().uid;
            let remover = if self.model.find(uid, &base, false).is_ok() { uid } else { 0 };
            removed = Some((path, (remover, uid), request.parents));
        }
        self.expiry.listings += usize::from(matches!(op, Op::Readdir(_)));
        let reply = match removed {
            None => self.follow(0, 0, op, subtree, vec![None])?,
            Some(_) => match self.run_at(subtree, 0, &Operation { op: Some(op) }) {
                Answer::Done(result) => result?,
                Answer::Cross(_) => return Err(Error::new(pando_proto::Reason::StaleRoute, "split")),
            },
        };
        if let Some((path, users, parents)) = removed {
            let below = self.check_expired(top, &path);
            self.expiry.removed.push(below);
            self.unlink_with_parents_in_model(users, &path, parents).unwrap();
            self.note_removed_names();
            self.note_renamed_clones();
        }
        Ok(reply)
    }

    /// Returns the subtree whose rule is in force for a path.
    fn rule_over(&self, path: &str) -> Option<SubtreeId> {
        let dir = self.model.find(0, path.rsplit_once('/').map_or("", |(dir, _)| dir), false).unwrap();
        self.cluster.with_ancestors(self.subtree_of(dir)).find(|id| self.rule_of(*id).is_some())
    }

    fn is_open(&self, id: Id) -> bool {
        self.model.handles.values().any(|open| open.id == id)
    }

    /// Returns the path from the directory of the rule.
    fn check_expired(&self, top: SubtreeId, path: &str) -> String {
        assert_eq!(self.rule_over(path), Some(top), "R164: {path} is outside of the rule");
        let id = self.model.find(0, path, false).unwrap();
        assert!(!self.is_open(id), "R164: {path} is open");
        let rule = self.rule_of(top).unwrap();
        let base = self.path_of_id(self.map[&top].id).unwrap();
        let below = path[base.len()..].trim_start_matches('/');
        let arrival = self.expiry.arrivals.get(&top).map_or(0, |known| known[&(below.to_owned(), id)]);
        let since = self.expiry.changes[&id].2.max(arrival);
        let is_due = rule.file_age(below.as_bytes()).is_some_and(|age| since + age.as_nanos() as i64 <= self.now);
        assert!(is_due || rule.max_bytes > 0, "R164: {path} has gone early");
        below.to_owned()
    }

    /// Checks that a rule of root has left no plain file that was changed before a time.
    fn check_nothing_is_due(&self, top: SubtreeId, before: i64) {
        let Some(rule) = self.rule_of(top).filter(|rule| rule.uid == 0) else { return };
        if self.path_of_id(self.map[&top].id).is_none() {
            return;
        }
        for (below, id) in self.covered_files(top) {
            let node = self.model.node(id);
            let is_plain = node.nlink == 1 && !self.is_open(id) && node.ctime < before;
            assert!(!is_plain || rule.file_age(below.as_bytes()).is_none(), "R164: {below} has not expired");
        }
    }

    fn write_plain(&mut self, path: &str, length: usize) {
        self.note_arrivals();
        self.now += 1;
        self.write_as_program(path, 0, &vec![7; length]);
    }

    fn expire_after(&mut self, seconds: i64) {
        self.note_arrivals();
        self.now += seconds * SECOND;
        self.check_usage();
        self.expire_fully(ROOT_SUBTREE);
    }

    fn files(&self) -> Vec<String> {
        let paths = self.model.paths_below(crate::model::ROOT).into_iter();
        let mut files = Vec::from_iter(paths.filter(|(_, id)| !self.model.is_dir(*id)).map(|(path, _)| path));
        files.sort();
        files
    }
}

#[test]
fn r164_the_oldest_files_go_until_the_size_fits() {
    let mut forest = planted(64 << 20);
    for path in ["d/1", "a/b/2", "3", "a/4", "b/5"] {
        forest.write_plain(path, 10);
    }
    forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 40, ..Default::default() }));
    forest.expire_after(1);
    assert_eq!(forest.files(), ["3", "a/4", "a/b/2", "b/5"]);
    // The oldest file becomes the youngest one.
    forest.write_plain("a/b/2", 10);
    forest.write_plain("6", 10);
    forest.expire_after(1);
    assert_eq!(forest.files(), ["6", "a/4", "a/b/2", "b/5"]);
}

#[test]
fn r164_a_file_that_alone_exceeds_the_size_pushes_no_other_one_out() {
    let mut forest = planted(64 << 20);
    for (path, length) in [("a/small", 10), ("large", 41)] {
        forest.write_plain(path, length);
    }
    forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 40, ..Default::default() }));
    forest.expire_after(1);
    assert_eq!(forest.files(), ["a/small"]);
}

#[test]
fn r164_a_pass_begins_again_if_a_directory_has_left_before_its_removals() {
    let mut forest = planted(64 << 20);
    forest.split("a", true);
    for path in ["a/old", "a/b/staged"] {
        forest.write_plain(path, 30);
    }
    let top = forest.subtree_of(forest.model.find(0, "a", false).unwrap());
    forest.set_expiry(top, Some(Expiry { max_bytes: 40, ..Default::default() }));
    forest.now += 2 * SECOND;
    forest.check_usage();
    while forest.expiry.listings < 2 {
        assert!(forest.expire_once(top));
    }
    let rename = |it: &mut Forest| it.model.rename(it.now, 0, "a/b", "out", RenameMode::Replace);
    forest.check(Step::default(), crate::rig::mv("a/b", "out"), rename);
    forest.expire_fully(top);
    assert_eq!(forest.files(), ["a/old", "out/staged"]);
}

#[test]
fn r164_the_second_walk_of_a_large_tree_finds_the_oldest_files() {
    let map = planted(64 << 20).cluster;
    let count = MAX_LISTED_FILES as u64 + 1000;
    let rule = Arc::new(Expiry { max_bytes: 10_000, ..Default::default() });
    let mut pass = Pass::new(&map, rule, (ROOT_SUBTREE, Ino::ROOT), &[], 100 * SECOND);
    let entry = |ino: u64| {
        let attr = Attr { ino, size: 1, nlink: 1, ctime: (count - ino) as i64, ..Default::default() };
        DirEntry {
            name: ino.to_string().into(),
            ino,
            kind: FileKind::File.into(),
            attr: Some(attr),
            ..Default::default()
        }
    };
    let page = ReaddirResponse { entries: (0..count).map(entry).collect(), end: true, ..Default::default() };
    let walk = |pass: &mut Pass| pass.take(&map, vec![Ok(Reply::Readdir(page.clone()))], |_, _| false).unwrap();
    assert!(walk(&mut pass).is_empty() && pass.settle(true).is_empty());
    let gone = walk(&mut pass).into_iter().map(|(file, _)| text(&file.path));
    assert!(gone.eq((9500..count).map(|ino| ino.to_string())) && pass.next_round().is_empty());
}

#[test]
fn r164_a_removal_in_a_subtree_below_counts_before_the_totals_have_it() {
    let mut forest = planted(64 << 20);
    forest.split("a", true);
    for path in ["a/1", "a/2", "3"] {
        forest.write_plain(path, 10);
    }
    forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 20, ..Default::default() }));
    (0..4).for_each(|_| forest.expire_after(3));
    assert_eq!(forest.files(), ["3", "a/2"]);
}

#[test]
fn r164_a_subtree_with_its_own_rule_does_not_count_for_the_size() {
    let mut forest = planted(64 << 20);
    forest.split("a", true);
    for (path, length) in [("a/1", 100), ("2", 10), ("3", 10)] {
        forest.write_plain(path, length);
    }
    forest.set_expiry(forest.subtree_of(forest.model.find(0, "a", false).unwrap()), Some(aged("", 1000)));
    forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 10, ..Default::default() }));
    (0..4).for_each(|_| forest.expire_after(3));
    assert_eq!(forest.files(), ["3", "a/1"]);
}

#[test]
fn r164_all_names_of_a_file_go_before_a_younger_one() {
    let mut forest = planted(64 << 20);
    forest.write_plain("old", 10);
    let link = |it: &mut Forest| it.model.link(it.now, 0, "old", "old2");
    forest.check(Step::default(), crate::rig::link("old", "old2"), link);
    forest.write_plain("new", 10);
    forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 10, ..Default::default() }));
    forest.expire_after(1);
    assert_eq!(forest.files(), ["new"]);
}

#[test]
fn r164_root_leaves_a_rule_to_its_user_while_a_part_of_it_stays() {
    let present = Expiry { uid: 7, ..aged("", 1) };
    for (uid, ages, remover) in [(0, None, 7), (8, None, 8), (0, Some(AgeRules::default()), 0)] {
        let request =
            SetExpiryRequest { caller: crate::random::caller(uid), ages, max_bytes: Some(1), ..Default::default() };
        assert_eq!(new_rule(Some(&present), &request, String::new()).unwrap().unwrap().uid, remover);
    }
}

#[test]
fn r164_an_unchanged_tree_with_nothing_due_is_not_listed_again() {
    for (rule, remaining) in
        [(aged("", 100), &["a/1", "b/2"][..]), (aged("d/", 1), &["a/1", "b/2"]), (aged("a/", 1), &["b/2"])]
    {
        let mut forest = planted(64 << 20);
        forest.write_plain("a/1", 10);
        forest.write_plain("b/2", 10);
        forest.set_expiry(ROOT_SUBTREE, Some(Expiry { max_bytes: 1000, ..rule }));
        (0..3).for_each(|_| forest.expire_after(3));
        let listings = forest.expiry.listings;
        (0..10).for_each(|_| forest.expire_after(3));
        assert!(listings > 0 && forest.expiry.listings == listings);
        assert_eq!(forest.files(), remaining);
    }
}

#[test]
fn r164_a_file_that_was_open_when_it_was_due_does_not_stay_for_another_age() {
    let mut forest = planted(64 << 20);
    forest.write_plain("f", 10);
    forest.set_expiry(ROOT_SUBTREE, Some(aged("", 700)));
    let flags = OpenFlag::Read as u32;
    forest
        .open_handle(1, 0, OpenRequest { target: crate::rig::at("f"), handle: 1, flags, ..Default::default() })
        .unwrap();
    forest.model.open(forest.now, 0, (1, 1), "f", (true, false, false, false, false), 0).unwrap();
    forest.expire_after(710);
    assert_eq!(forest.files(), ["f"]);
    forest.close(1, 1).unwrap();
    forest.expiry.rest += Duration::from_secs(600);
    forest.expire_after(1);
    assert!(forest.files().is_empty());
}

#[test]
fn r164_a_file_stays_if_it_or_its_directory_has_changed_since_the_listing() {
    let mut forest = planted(64 << 20);
    for path in ["a/written", "a/untouched", "b/moved"] {
        forest.write_plain(path, 10);
    }
    forest.set_expiry(ROOT_SUBTREE, Some(aged("", 10)));
    forest.expire_after(8);
    forest.write_plain("a/written", 10);
    for (from, to) in [("b", "away"), ("away", "b")] {
        forest.note_arrivals();
        forest.now += 1;
        let rename = |it: &mut Forest| it.model.rename(it.now, 0, from, to, RenameMode::Replace);
        forest.check(Step::default(), crate::rig::mv(from, to), rename);
    }
    forest.expire_after(4);
    assert_eq!(forest.files(), ["a/written", "b/moved"]);
    forest.expire_after(10);
    assert!(forest.files().is_empty());
}
