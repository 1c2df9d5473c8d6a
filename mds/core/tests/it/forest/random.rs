//! Random operations on a forest.

mod features;

use bytes::Bytes;
use pando_mds_core::Config;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Errno, Error, Ino, SubtreeId};
use proptest::prelude::*;

use super::reads::Source;
use super::{Forest, Warmth};
use crate::model::{Model, ROOT};
use crate::random::{MODES, PATHS, RENAMES, TARGETS, bytes_of, caller, check_attr};
use crate::rig::{at, config, mkdir, placement_of};

const HANDLES: u64 = 3;
const MAX_SUBTREES: usize = 6;
/// The kinds of steps for names, handles and subtrees. Those of `features` follow.
const PLAIN_STEPS: u8 = 53;

#[derive(Clone, Copy, Debug, Default)]
pub struct Step {
    pub what: u8,
    /// The two paths, see [`path_of`].
    pub a: usize,
    pub b: usize,
    pub x: u16,
    pub uid: u32,
}

/// Steps of a few random themes, among some of all kinds. So each history has some features meet often.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let themes = prop::sample::subsequence(features::THEMES.to_vec(), 2..=4);
    (themes, prop_oneof![Just(6), Just(1)]).prop_flat_map(|(themes, root_weight)| {
        let kinds = Vec::from_iter(themes.into_iter().flatten().flat_map(Clone::clone));
        let what = prop_oneof![3 => prop::sample::select(kinds), 1 => 0..features::STEPS];
        steps_of(what, 4 * PATHS.len(), root_weight)
    })
}

/// Only names, handles and subtrees, on few paths.
fn plain_steps() -> impl Strategy<Value = Vec<Step>> {
    steps_of(0..PLAIN_STEPS, PATHS.len(), 6)
}

/// Many splits and merges, and no renames.
fn divisions() -> impl Strategy<Value = Vec<Step>> {
    let what = prop_oneof![3 => 0u8..12, 3 => 15u8..34, 1 => 47u8..53, 2 => Just(34), 2 => Just(37), 1 => 38u8..44];
    steps_of(what, PATHS.len(), 6)
}

fn steps_of(what: impl Strategy<Value = u8>, paths: usize, root_weight: u32) -> impl Strategy<Value = Vec<Step>> {
    let uid = prop_oneof![root_weight => Just(0u32), 1 => Just(1), 1 => Just(2)];
    let step = (what, 0..paths, 0..paths, any::<u16>(), uid);
    prop::collection::vec(step.prop_map(|(what, a, b, x, uid)| Step { what, a, b, x, uid }), 1..150)
}

/// Returns one of the fixed paths. A higher number gives a path that exists in the model, or a name in one of its
/// directories.
fn path_of(model: &Model, number: usize) -> String {
    match PATHS.get(number) {
        Some(path) => (*path).to_owned(),
        None if number.is_multiple_of(3) => name_in_directory(model, number),
        None => existing(model, number, |_| true),
    }
}

/// Returns the path of a node that is `wanted`, or the empty path.
fn existing(model: &Model, number: usize, wanted: impl Fn(&crate::model::Node) -> bool) -> String {
    let mut paths = model.paths_below(model.top.unwrap_or(ROOT));
    paths.retain(|(_, id)| wanted(model.node(*id)));
    paths.get(number % paths.len().max(1)).map(|(path, _)| path.clone()).unwrap_or_default()
}

fn name_in_directory(model: &Model, number: usize) -> String {
    let dir = existing(model, number / 3, |node| node.kind == FileKind::Directory);
    format!("{dir}{}{}", if dir.is_empty() { "" } else { "/" }, ["a", "e", "f", "g", "h"][number % 5])
}

impl Forest {
    /// Runs an operation on the forest, then on the model.
    pub fn check(&mut self, step: Step, op: Op, model: impl FnOnce(&mut Self) -> Result<(), Errno>) -> Option<Reply> {
        let result = self.run(1, step.uid, op.clone());
        let got = result.as_ref().map(|_| ()).map_err(|error| error.errno);
        if got.is_err_and(|errno| self.may_refuse(&op, errno)) {
            return None;
        }
        let expected = model(self);
        // Each side of a rename between subtrees checks its own name. If several errors apply, the order may differ.
        // Each subtree on the way to a clone checks its source first.
        let both_refuse = matches!(op, Op::Rename(_) | Op::CloneTree(_)) && got.is_err() && expected.is_err();
        assert!(got == expected || both_refuse, "{step:?} {op:?} gave {result:?}, the model {expected:?}");
        self.note_removed_names();
        self.note_renamed_clones();
        result.ok()
    }

    /// Returns true for a refusal that depends on the map. `probe_quota` checks the exact answers of quotas.
    fn may_refuse(&self, op: &Op, errno: Errno) -> bool {
        let is_fixed =
            |id: &SubtreeId| self.cluster.check_not_fixed(*id).is_err() || self.cluster.cover_lost_by_merge(*id) > 0;
        match (op, errno) {
            (Op::Rmdir(_) | Op::Rename(_), Errno::EBUSY) => self.map.keys().any(is_fixed),
            (Op::PutFile(_) | Op::Unlink(UnlinkRequest { condition: Some(_), .. }), Errno::EMLINK) => {
                self.map.len() > 1
            }
            (Op::Rmdir(_) | Op::Unlink(_) | Op::SetXattr(_) | Op::Lend(_) | Op::Stat(_), _) => false,
            (Op::SetAttr(request), _) if request.size.unwrap_or(0) == 0 => false,
            _ => errno == Errno::EDQUOT && self.has_quota(),
        }
    }

    pub(super) fn step(&mut self, step: Step) {
        self.note_arrivals();
        self.now += 1;
        let (now, uid, x) = (self.now, step.uid, step.x);
        let [path, other] = &[step.a, step.b].map(|number| path_of(&self.model, number));
        let path = path.as_str();
        let other = other.as_str();
        let caller = caller(uid);
        match step.what {
            0..=4 => {
                let flags = (OpenFlag::Create as u32) | (OpenFlag::Truncate as u32);
                let data = bytes_of(x, 50);
                let op = Op::WriteFile(WriteFileRequest {
                    caller,
                    target: at(path),
                    flags,
                    mode: 0o644,
                    data: data.clone().into(),
                    umask: 0,
                });
                let in_objects =
                    self.stat(path).and_then(|it| it.placement).is_some_and(|it| it.home() == DataHome::Objects);
                self.check(step, op, |forest| {
                    let how = (true, false, true);
                    forest.model.write_file(now, uid, path, how, &data, 0o644, |_| in_objects).map(|_| ())
                });
            }
            5..=8 => {
                let mode = MODES[usize::from(x) % 3];
                let op = Op::Mkdir(MkdirRequest { caller, target: at(path), mode, umask: 0 });
                self.check(step, op, |forest| forest.model.mkdir(now, uid, path, mode).map(|_| ()));
            }
            9 | 10 | 44 => {
                let op = Op::Unlink(UnlinkRequest { caller, target: at(path), ..Default::default() });
                self.check(step, op, |forest| forest.model.unlink(now, uid, path));
            }
            11 => {
                let op = Op::Rmdir(RmdirRequest { caller, target: at(path), ..Default::default() });
                self.check(step, op, |forest| forest.model.rmdir(now, uid, path));
            }
            12..=14 | 45 | 46 => {
                let mode = RENAMES[usize::from(x) % 4];
                let op = Op::Rename(RenameRequest { caller, from: at(path), to: at(other), mode: mode as i32 });
                self.check(step, op, |forest| forest.model.rename(now, uid, path, other, mode));
            }
            15 | 16 | 47..=49 => {
                let op = Op::Link(LinkRequest { caller, existing: at(path), link: at(other), follow: false });
                self.check(step, op, |forest| forest.model.link(now, uid, path, other));
            }
            17 => {
                let text = TARGETS[usize::from(x) % TARGETS.len()];
                let link_target = Bytes::from_static(text.as_bytes());
                let op = Op::Symlink(SymlinkRequest { caller, target: at(path), link_target });
                self.check(step, op, |forest| forest.model.symlink(now, uid, path, text).map(|_| ()));
            }
            18..=20 => self.look(Source::Living, step, path),
            21 => {
                let mode = MODES[usize::from(x) % MODES.len()];
                let request =
                    SetAttrRequest { caller, target: at(path), follow: true, mode: Some(mode), ..Default::default() };
                self.check(step, Op::SetAttr(request), |forest| forest.model.chmod(now, uid, path, mode).map(|_| ()));
                self.check_access(path);
            }
            22 => {
                let owner = u32::from(x % 3);
                let request =
                    SetAttrRequest { caller, target: at(path), follow: true, uid: Some(owner), ..Default::default() };
                self.check(step, Op::SetAttr(request), |forest| forest.model.chown(now, uid, path, owner).map(|_| ()));
            }
            23 => {
                let size = u64::from(x % 120).saturating_sub(20);
                let request =
                    SetAttrRequest { caller, target: at(path), follow: true, size: Some(size), ..Default::default() };
                self.check(step, Op::SetAttr(request), |forest| {
                    forest.model.truncate(now, uid, path, size as usize).map(|_| ())
                });
            }
            24 | 25 => self.open_step(step, path),
            26 => self.write_step(step),
            27 => {
                let (client, handle) = handle_of(x);
                if self.client.handles.contains_key(&(client, handle)) {
                    self.close(client, handle).unwrap();
                }
            }
            28 => self.by_ino(step, path, other),
            29 | 30 => {
                if let Some(subtree) = self.some_subtree(x) {
                    (0..x % 4).for_each(|_| self.durable(subtree));
                }
            }
            31 => {
                let subtree = self.some_subtree(x / 7).unwrap();
                self.at(subtree).ns.evict(usize::from(x % 1000));
            }
            50..=52 => self.served.values_mut().for_each(|served| served.ns.set_placement(placement_of(x))),
            32 => self.page = [2, 3, 1000][usize::from(x) % 3],
            33 => self.come_back(1 + u64::from(x % 2), x % 4 < 2),
            34..=36 => {
                if self.map.len() < MAX_SUBTREES {
                    self.split(path, x % 4 != 0);
                    self.look_at_all();
                }
            }
            37 => {
                let subtree = self.some_subtree(x).unwrap();
                self.leave_something_unfinished(subtree, path);
                self.merge(subtree, [Warmth::Both, Warmth::Parent, Warmth::Both, Warmth::None][usize::from(x / 8 % 4)]);
                self.look_at_all();
            }
            38..=41 => {
                let subtree = self.some_subtree(x).unwrap();
                self.copy(subtree, [1, 1, 100, 500, 5000][usize::from(x / 16 % 5)]);
            }
            PLAIN_STEPS.. => self.feature_step(step, path),
            _ => {
                let subtree = self.some_subtree(x).unwrap();
                self.move_subtree(subtree, x % 5 == 0);
                self.look_at_all();
            }
        }
    }

    /// A subtree and its parent have both begun to look up an inode of one of them, and do not know its owner yet.
    fn leave_something_unfinished(&mut self, subtree: SubtreeId, path: &str) {
        let above = self.map[&subtree].parent.map(|(parent, _)| parent);
        let op = Op::Stat(StatRequest { caller: None, target: at(path), follow: true });
        let Ok(Reply::Stat(reply)) = self.run(1, 0, op) else { return };
        self.flush(self.client.last);
        let ino = Ino(reply.attr.unwrap().ino);
        for subtree in [Some(subtree), above].into_iter().flatten() {
            self.look_at(subtree, ino);
        }
    }

    fn some_subtree(&self, x: u16) -> Option<SubtreeId> {
        self.map.keys().nth(usize::from(x) % self.map.len()).copied()
    }

    /// Compares all fixed paths with the model.
    fn look_at_all(&mut self) {
        PATHS.iter().for_each(|path| self.look(Source::Living, Step::default(), path));
    }

    /// Compares the attributes of all fixed paths, for root and for another user.
    fn stat_all(&mut self) {
        for path in PATHS {
            for uid in [0, 1] {
                self.look_at_attr(Source::Living, Step { uid, ..Step::default() }, path, true);
            }
        }
    }

    fn open_step(&mut self, step: Step, path: &str) {
        let (x, now) = (step.x, self.now);
        let (client, handle) = handle_of(x);
        if self.client.handles.contains_key(&(client, handle)) {
            return;
        }
        let (read, write, create) = (x & 64 == 0, x & 64 != 0, x & 256 == 0);
        let bit = |on: bool, flag: OpenFlag| if on { flag as u32 } else { 0 };
        let flags = bit(read, OpenFlag::Read) | bit(write, OpenFlag::Write) | bit(create, OpenFlag::Create);
        let request = OpenRequest {
            caller: caller(step.uid),
            target: at(path),
            handle,
            flags,
            mode: 0o640,
            ..Default::default()
        };
        let result = self.open_handle(client, step.uid, request);
        let how = (read, write, create, false, false);
        if result.as_ref().is_err_and(|error| error.errno == Errno::EDQUOT && create && self.has_quota()) {
            return;
        }
        let expected = self.model.open(now, step.uid, (client, handle), path, how, 0o640);
        assert_eq!(
            result.as_ref().map(|_| ()).map_err(|error: &Error| error.errno),
            expected.map(|_| ()),
            "{step:?} {path}"
        );
    }

    fn write_step(&mut self, step: Step) {
        let x = step.x;
        let (client, handle) = handle_of(x);
        self.write_at((client, handle), usize::from(x / 16 % 80), &bytes_of(x, 40));
        let Some(open) = self.model.handles.get(&(client, handle)).cloned() else { return };
        let read = |handle, ino| Op::Read(ReadRequest { handle, ino, offset: 0, length: 1000 });
        match self.run_held(client, handle, read) {
            Ok(Reply::Read(reply)) => {
                let content = self.content(&reply.attr.unwrap(), reply.placement, reply.data.as_ref());
                assert_eq!(content, self.model.node(open.id).data, "I10");
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => assert!(!open.read || self.model.node(open.id).kind == FileKind::Directory, "{error}"),
        }
    }

    /// Finds an inode by its number, beginning in any subtree.
    fn by_ino(&mut self, step: Step, path: &str, other: &str) {
        let op = Op::Stat(StatRequest { caller: None, target: at(path), follow: true });
        let found = self.model.find(0, path, true);
        let Ok(Reply::Stat(reply)) = self.run(1, 0, op) else { return assert!(found.is_err()) };
        // The client learns the number from a reply, which waits until it is durable (I2).
        self.flush(self.client.last);
        let base = reply.attr.unwrap().ino;
        assert!(Ino(base).is_valid());
        let subtree = self.some_subtree(step.x).unwrap();
        for below in ["", other] {
            let target = Some(Target { base, path: Bytes::copy_from_slice(below.as_bytes()) });
            let op = Op::Stat(StatRequest { caller: None, target, follow: true });
            let result = self.follow(1, 0, op, subtree, vec![None]);
            let whole = if below.is_empty() { path.to_owned() } else { format!("./{path}/{below}") };
            match (&result, self.model.find(0, &whole, true)) {
                (Ok(Reply::Stat(reply)), Ok(id)) => check_attr(&reply.attr.unwrap(), &self.model, id),
                (Err(error), Err(errno)) => assert_eq!(error.errno, errno, "{whole}"),
                (result, expected) => panic!("{step:?} {whole}: {result:?}, the model {expected:?}"),
            }
        }
    }
}

fn handle_of(x: u16) -> (u64, u64) {
    (u64::from(x % 2) + 1, u64::from(x / 2) % HANDLES + 1)
}

/// Returns a forest with some directories.
pub fn planted(budget_bytes: u64) -> Forest {
    let mut forest = Forest::new(Config { budget_bytes, spread_shards: 4, ..config() });
    for dir in ["a", "a/b", "a/b/c", "b", "d", "d/a"] {
        forest.run(1, 0, mkdir(dir)).unwrap();
        forest.model.mkdir(0, 0, dir, 0o755).unwrap();
    }
    forest
}

fn run(mut forest: Forest, steps: Vec<Step>) {
    for step in steps {
        let changes_ways = matches!(step.what, 12..=14 | 21 | 22 | 45 | 46) && forest.map.len() > 1;
        // The comparison of all paths fills the clones on them, so a part of the steps goes without it.
        let changes_ways = changes_ways && step.a < PATHS.len();
        // R16: routes that were remembered before the change must not lead to wrong results after it.
        if changes_ways {
            forest.stat_all();
        }
        forest.step(step);
        // The check fetches records, so most steps go without it.
        if step.x.is_multiple_of(8) {
            forest.check_child_paths();
        }
        if changes_ways {
            forest.stat_all();
        }
        forest.note_removed_names();
        forest.note_ended_entries();
        forest.continue_slow_read();
        forest.continue_slow_changes(1 + usize::from(step.x % 4));
        for subtree in forest.subtrees() {
            while forest.at(subtree).ns.evict(100) {}
        }
    }
    // So each history with a snapshot has two to compare.
    if let Some(first) = forest.open_snapshots().into_iter().find(|it| forest.cluster.open_snapshot(*it).is_some()) {
        forest.take_snapshot(forest.snapshots.taken[&first].subtree, false);
        forest.check_changes();
        forest.check_summaries();
        forest.check_listings();
    }
    forest.end();
}

/// Two symlinks lead the first path of a link into another subtree, where the rest of the path has the same text.
#[test]
fn a_link_reports_the_error_of_its_first_path() {
    let steps = [(17, 14, 0, 30742), (17, 2, 0, 12007), (34, 1, 0, 0), (47, 21, 23, 0)];
    run(planted(64 << 20), steps.map(|(what, a, b, x)| Step { what, a, b, x, uid: 0 }).to_vec());
}

/// The trash ends a file while the sweep of the snapshots probes it. The leftover then outlives its content for a pass.
#[test]
fn r108_a_leftover_needs_no_content() {
    let removal = [
        (11, 2, 0),
        (58, 22, 0),
        (69, 0, 0),
        (11, 2, 0),
        (11, 2, 0),
        (103, 0, 0),
        (102, 0, 1),
        (107, 0, 4045),
        (58, 56, 0),
    ];
    let trash = [(12, 0, 0), (74, 0, 0), (58, 0, 0), (11, 2, 0), (58, 0, 0), (12, 0, 0), (12, 0, 0), (112, 0, 30295)];
    let sweeps = [(11, 2, 0), (112, 0, 2971), (112, 0, 16515), (107, 0, 57374), (103, 0, 16468), (112, 0, 1970)];
    let steps = [&removal[..], &trash, &sweeps].concat();
    let step = |(what, a, x)| Step { what, a, x, ..Step::default() };
    run(planted(6000).with_features(9728), steps.into_iter().map(step).collect());
}

/// The copy of the cache has all names of the root. Then a clone with an index replaces the root, and the subtree moves.
#[test]
fn r130_a_move_forgets_the_names_of_a_replaced_root() {
    let first = [(86, 32, 4, 2342), (94, 0, 0, 0), (0, 0, 0, 0), (86, 0, 6, 0), (86, 0, 10, 0), (94, 0, 0, 0)];
    let second = [(53, 0, 0, 0), (86, 8, 0, 0), (86, 0, 10, 0), (86, 0, 0, 0), (86, 0, 27, 0), (94, 11, 0, 0)];
    let third = [(146, 99, 40, 16652), (116, 0, 0, 0), (94, 0, 0, 0), (86, 35, 6, 0), (86, 6, 1, 0), (86, 0, 1, 0)];
    let last = [(94, 0, 0, 0), (38, 0, 0, 50128), (135, 0, 53, 0), (86, 0, 1, 0), (86, 0, 1, 0), (146, 102, 65, 31248)];
    let steps = [first, second, third, last].concat().into_iter().map(|(what, a, b, x)| Step { what, a, b, x, uid: 0 });
    run(planted(11293).with_features(26084), steps.collect());
}

/// The budget for the cache of each subtree: so little that most operations fetch, or plenty.
fn budgets() -> impl Strategy<Value = u64> {
    prop_oneof![6_000u64..20_000, Just(64 << 20)]
}

/// Returns so many cases, unless PROPTEST_CASES asks for others.
fn cases(cases: u32) -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if std::env::var_os("PROPTEST_CASES").is_some() { config } else { ProptestConfig { cases, ..config } }
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn all_features_agree_with_the_model(steps in steps(), budget in budgets(), start: u16) {
        run(planted(budget).with_features(start), steps);
    }
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn all_features_agree_with_the_model_in_more_histories(steps in steps(), budget in budgets(), start: u16) {
        run(planted(budget).with_features(start), steps);
    }

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn a_forest_agrees_with_one_tree(steps in plain_steps(), budget in budgets()) {
        run(planted(budget), steps);
    }

    /// R11: the result does not depend on what the joined caches contained, or on unfinished look-ups.
    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn r11_joined_caches_agree_with_one_tree(steps in divisions(), budget in budgets()) {
        run(planted(budget), steps);
    }
}
