//! Random removals of the names of a few files, in many trashes that are emptied one by one (R99).

use std::collections::BTreeMap;

use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::trash::{Keeping, retentions_of};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Retention, SavedInodeRecord};
use pando_proto::{ClientId, Ino};
use proptest::prelude::*;

use crate::rig::{Rig, config, link, mv, stat, unlink, write_file};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The trashes, which are more than an inode has retentions.
const TRASHES: std::ops::Range<u64> = 100..116;
const MAX_KEEP_TIME: i64 = 300;

/// The trash in which a name is removed, with its time.
type Trash = Option<(u64, i64)>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Create(usize),
    Link(usize, usize),
    Unlink(usize, Trash),
    Rename(usize, usize, Trash),
    /// The file gets a further name, and loses it.
    Visit(usize, Trash),
    Empty(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let name = || 0..NAMES.len();
    let trash = || prop::option::weighted(0.9, (TRASHES, 1..MAX_KEEP_TIME));
    let step = prop_oneof![
        2 => name().prop_map(Step::Create),
        3 => (name(), name()).prop_map(|(from, to)| Step::Link(from, to)),
        1 => (name(), trash()).prop_map(|(name, trash)| Step::Unlink(name, trash)),
        1 => (name(), name(), trash()).prop_map(|(from, to, trash)| Step::Rename(from, to, trash)),
        12 => (name(), trash()).prop_map(|(name, trash)| Step::Visit(name, trash)),
        2 => TRASHES.prop_map(Step::Empty),
    ];
    prop::collection::vec(step, 1..120)
}

/// A namespace, and a model that keeps the retention of each removed name.
struct Trashes {
    rig: Rig,
    removed: Vec<(Ino, Retention)>,
    /// The time at which each trash was emptied last. The time also serves as the epoch of the map.
    emptied_at: BTreeMap<u64, u64>,
}

impl Trashes {
    fn ino_of(&mut self, name: &str) -> Option<Ino> {
        let Ok(Reply::Stat(found)) = self.rig.run_as(ClientId(1), stat(name)) else { return None };
        Some(Ino(found.attr.unwrap().ino))
    }

    /// Runs an operation that may fail, and may remove `name`.
    fn run(&mut self, op: Op, name: &str, trash: Trash) {
        let now = self.rig.now;
        let retention =
            trash.map(|(trash, time)| Retention { removed_at: now, expires: now + time, trash, map_epoch: now as u64 });
        self.rig.keeping = Some(Keeping { now, retention, fixed_subtree: ROOT_SUBTREE, subtrees: [].into() });
        let before = self.ino_of(name);
        let _ = self.rig.run_as(ClientId(1), op);
        if self.ino_of(name) != before {
            self.removed.extend(before.zip(retention));
        }
    }

    fn step(&mut self, step: Step) {
        self.rig.now += 1;
        match step {
            Step::Create(name) => self.run(write_file(NAMES[name], b"content"), NAMES[name], None),
            Step::Link(from, to) => self.run(link(NAMES[from], NAMES[to]), NAMES[to], None),
            Step::Unlink(name, trash) => self.run(unlink(NAMES[name]), NAMES[name], trash),
            Step::Rename(from, to, trash) => self.run(mv(NAMES[from], NAMES[to]), NAMES[to], trash),
            Step::Visit(name, trash) => {
                self.run(link(NAMES[name], "visit"), "visit", None);
                self.run(unlink("visit"), "visit", trash);
            }
            Step::Empty(trash) => drop(self.emptied_at.insert(trash, self.rig.now as u64)),
        }
        self.check();
    }

    fn lasts(&self, retention: &Retention) -> bool {
        let is_emptied = self.emptied_at.get(&retention.trash).is_some_and(|epoch| retention.map_epoch < *epoch);
        self.rig.now < retention.expires && !is_emptied
    }

    /// Checks that each kept name has its content, and that no inode outlasts the time of all its names.
    fn check(&mut self) {
        self.rig.flush();
        for (ino, name) in self.removed.iter().filter(|(_, name)| self.lasts(name)) {
            if self.rig.inode(*ino).is_some() {
                continue;
            }
            let saved = self.rig.store.get(&Key::SavedInode(*ino).encode()).expect("R99: the inode is saved");
            let inode = decode_record::<SavedInodeRecord>(saved).unwrap().inode.unwrap();
            assert!(retentions_of(&inode).any(|it| self.lasts(it)), "R99: {name:?} outlasts {inode:?}");
            assert!(self.rig.store.contains_key(&Key::body_of(*ino, &inode).encode()), "R99: the body stays");
            let last_end = self.removed.iter().filter(|(of, _)| of == ino).map(|(_, name)| name.expires).max();
            assert_eq!(retentions_of(&inode).map(|it| it.expires).max(), last_end);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn r99_an_inode_stays_while_any_trash_keeps_one_of_its_names(
        steps in steps(),
        last_trashes in Just(Vec::from_iter(TRASHES)).prop_shuffle(),
    ) {
        let mut trashes = Trashes { rig: Rig::new(config()), removed: Vec::new(), emptied_at: BTreeMap::new() };
        let removals = (0..NAMES.len()).map(|name| Step::Unlink(name, None));
        let emptyings = last_trashes.into_iter().map(Step::Empty);
        for step in [Step::Create(0)].into_iter().chain(steps).chain(removals).chain(emptyings) {
            trashes.step(step);
        }
    }
}
