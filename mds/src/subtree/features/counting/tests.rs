//! The counting without an actor: each test sends events, and compares the effects. Times are in milliseconds.

use pando_cluster_map::Subtree;
use pando_mds_core::SubtreeBounds;
use pando_proto::mds::Totals;
use pando_proto::{Epoch, SubtreeId};

use super::CountingEffect::{ReadBorders, ReportUsage, Step};
use super::CountingEvent::{BordersRead, Restarted, StepDone, StepFailed, Timer, TurnEnded};
use super::*;
use crate::background::{Job, JobBoard};
use crate::subtree::tests::rig::*;

const BATCH: BatchId = BatchId(77);

fn wake_at(millis: u64) -> CountingEffect {
    CountingEffect::WakeAt(Duration::from_millis(millis))
}

fn failure() -> Error {
    Error::new(Reason::Unavailable, "the pool is down")
}

struct Rig {
    counting: Counting,
    tree: Tree,
    board: JobBoard,
}

impl Rig {
    /// Returns a subtree with a directory, whose counting has just been switched on.
    fn uncounted() -> Self {
        let mut tree = Tree::new();
        tree.run(mkdir("d", 0o755));
        tree.namespace.ledger_mut().set_since(Epoch(1));
        let board = board();
        Self { counting: Counting::new(board.add(Job::Counting, OWN.subtree)), tree, board }
    }

    fn counted() -> Self {
        let mut rig = Self::uncounted();
        rig.tree.count_all();
        rig
    }

    fn with_child() -> Self {
        let mut rig = Self::counted();
        let children = vec![(SubtreeId(2), OWN.root)];
        rig.tree.namespace.set_bounds(SubtreeBounds { subtree: OWN.subtree, children, ..SubtreeBounds::default() });
        rig
    }

    fn send(&mut self, millis: u64, event: CountingEvent) -> Vec<CountingEffect> {
        self.counting.handle(event, &mut self.tree.namespace, Duration::from_millis(millis))
    }

    fn turn(&mut self, millis: u64) -> Vec<CountingEffect> {
        self.send(millis, TurnEnded { is_draining: false })
    }

    fn drain(&mut self, millis: u64) -> Vec<CountingEffect> {
        self.send(millis, TurnEnded { is_draining: true })
    }

    fn end_timer(&mut self, millis: u64) {
        assert_eq!(self.send(millis, Timer(Duration::from_millis(millis))), []);
    }

    /// Makes a step that does not walk, and reports it.
    fn step(&mut self, millis: u64, batch: Option<BatchId>, has_more: bool, may_walk: bool) {
        self.tree.count(false);
        assert_eq!(self.send(millis, StepDone { batch, has_more, may_walk }), [ReportUsage]);
    }

    fn change(&mut self) {
        self.tree.run(write("f", b"1"));
        self.tree.run(unlink("f"));
    }

    fn delays_freeze(&self) -> bool {
        self.counting.delays_freeze(&self.tree.namespace)
    }
}

#[test]
fn r96_a_step_follows_the_batch_of_the_last_one_after_a_second() {
    let mut rig = Rig::counted();
    assert_eq!((rig.turn(0), rig.delays_freeze()), (vec![], false));
    rig.change();
    assert_eq!([rig.turn(0), rig.turn(0)], [vec![Step], vec![]]);
    assert_eq!(status_on(&rig.board), (false, String::new()));
    rig.step(100, Some(BATCH), false, true);
    assert_eq!((rig.delays_freeze(), status_on(&rig.board)), (true, (false, String::new())));
    assert_eq!((rig.counting.batch_settled(BatchId(76)), rig.delays_freeze()), (false, true));
    assert_eq!((rig.counting.batch_settled(BATCH), rig.delays_freeze()), (true, false));
    assert!(status_on(&rig.board).0, "the pass ends with its last batch");

    rig.change();
    assert_eq!([rig.turn(200), rig.turn(1099)], [vec![wake_at(1100)], vec![]]);
    rig.end_timer(1100);
    assert_eq!(rig.turn(1100), [Step]);
    rig.step(1200, Some(BATCH), true, true);
    rig.change();
    assert_eq!(rig.turn(1200), [], "the batch is not settled");
    rig.counting.batch_settled(BATCH);
    assert_eq!(rig.turn(1200), [Step], "the last step has left work");
}

#[test]
fn r96_a_freeze_shortens_the_pause_except_after_a_failure() {
    let mut rig = Rig::counted();
    rig.step(0, None, false, true);
    rig.change();
    assert!(rig.delays_freeze());
    assert_eq!(rig.drain(1), [Step]);
    assert_eq!(rig.send(5, StepFailed(failure())), []);
    assert_eq!(status_on(&rig.board).1, failure().to_string());
    assert_eq!([rig.drain(6), rig.drain(1005)], [[wake_at(1005)], [Step]]);
    rig.tree.count(false);
    assert!(rig.delays_freeze(), "the step has not ended");
}

#[test]
fn r96_a_walk_begins_at_once_and_is_repeated_after_a_rest() {
    let mut rig = Rig::uncounted();
    assert_eq!(rig.turn(0), [Step]);
    rig.step(0, None, false, true);
    assert_eq!((rig.turn(100), rig.tree.namespace.ledger().is_walking()), (vec![Step], true));
    rig.step(100, None, false, false);
    assert_eq!(rig.turn(100), [wake_at(1100)], "a full pool allows no walk");
    rig.step(200, None, false, true);
    assert_eq!([rig.turn(200), rig.drain(210)], [vec![wake_at(210)], vec![]], "a lock stops the walk");
    rig.end_timer(210);

    // The walk ends after 500 ms, and has counted nothing.
    rig.tree.namespace.ledger_mut().set_since(Epoch(2));
    rig.tree.count(false);
    assert_eq!(rig.turn(600), [wake_at(5600)]);
    rig.end_timer(1100);
    assert_eq!([rig.turn(5599), rig.turn(5600)], [vec![], vec![Step]]);
}

#[test]
fn r96_a_new_counting_forgets_the_times_but_not_the_running_step() {
    let mut rig = Rig::counted();
    rig.step(0, Some(BATCH), false, true);
    rig.change();
    assert_eq!((rig.send(1, Restarted), rig.turn(1)), (vec![ReportUsage], vec![]));
    rig.counting.batch_settled(BATCH);
    assert_eq!(rig.turn(2), [Step]);
}

#[test]
fn r96_the_totals_of_children_are_read_once_a_second() {
    let mut rig = Rig::with_child();
    assert_eq!([rig.turn(0), rig.turn(2000)], [vec![ReadBorders], vec![]]);
    assert_eq!(rig.send(2000, BordersRead(Err(failure()))), []);
    assert_eq!(status_on(&rig.board), (false, failure().to_string()));
    assert_eq!([rig.turn(2999), rig.turn(3000)], [[wake_at(3000)], [ReadBorders]]);
    assert_eq!((rig.send(3000, BordersRead(Ok(BTreeMap::new()))), status_on(&rig.board).0), (vec![], true));

    let border = Border { dir: OWN.root, name: "child".into(), totals: Totals::of_file(5, 0), unnamed_bytes: 9 };
    assert_eq!(rig.turn(4000), [ReadBorders]);
    assert_eq!(rig.send(4000, BordersRead(Ok([(Ino(500), border.clone())].into()))), []);
    assert_eq!(rig.turn(4000), [Step]);
    assert_eq!(rig.tree.namespace.counted_usage().unwrap().unnamed_bytes, 9);

    rig.tree.namespace.ledger_mut().set_since(Epoch(0));
    assert_eq!(rig.send(5000, BordersRead(Ok([(Ino(500), border)].into()))), []);
    assert_eq!((rig.tree.namespace.ledger().has_work(), rig.turn(9000)), (false, vec![]));
}

#[test]
fn r96_a_freeze_waits_for_a_read_that_has_begun_while_it_drains() {
    let mut rig = Rig::with_child();
    assert_eq!([rig.turn(0), rig.drain(0)], [vec![ReadBorders], vec![]]);
    for earlier_read in [Ok(BTreeMap::new()), Err(failure())] {
        assert_eq!((rig.send(1, BordersRead(earlier_read)), rig.delays_freeze()), (vec![], true));
        assert_eq!((rig.drain(1), rig.delays_freeze()), (vec![ReadBorders], true));
    }
    assert_eq!(rig.send(2, BordersRead(Ok(BTreeMap::new()))), []);
    assert_eq!((rig.drain(5000), rig.delays_freeze()), (vec![], false));
    assert_eq!((rig.turn(3), rig.delays_freeze()), (vec![wake_at(1002)], true), "the subtree has thawed");
}

#[test]
fn r96_a_subtree_with_records_of_another_counting_merges_only_when_it_is_counted() {
    let refusal = |tree: &Tree, since_of_parent| {
        let mut map = map();
        map.subtrees.insert(SubtreeId(9), Subtree { counted_since: Epoch(since_of_parent), ..Subtree::default() });
        own_in(&mut map).parent = Some(SubtreeId(9));
        own_in(&mut map).counted_since = Epoch(1);
        check_merge(&tree.namespace, &map).err().map(|error| error.reason)
    };
    let mut tree = Rig::uncounted().tree;
    tree.count(false);
    assert_eq!([1, 2].map(|since| refusal(&tree, since)), [None, Some(Reason::InUse)]);
    tree.count_all();
    assert_eq!(refusal(&tree, 2), None);

    let mut empty = Tree::new();
    empty.namespace.ledger_mut().set_since(Epoch(1));
    empty.count(false);
    assert_eq!(refusal(&empty, 2), None);
}
