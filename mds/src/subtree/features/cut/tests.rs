//! The cuts without an actor: each test sends events, and compares the effects and the answers.

use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_cluster_map::snapshots::Snapshots;
use pando_mds_core::api::Reads;
use pando_proto::mds::SynchronizeStep::{Downgrade, Hold, Settle};
use pando_proto::mds::SynchronizedSubtree;
use tokio::sync::oneshot;

use super::CutEffect::{Abort, EndSpill, RecallLeases, ResumeJobs, StartTimer};
use super::CutEvent::{MapChanged, Overdue, TurnEnded};
use super::*;
use crate::subtree::tests::rig::*;

const WHOLE_TIMER: CutEffect = StartTimer(1, Duration::from_millis(17_500));
const HOLD_TIMER: CutEffect = StartTimer(1, Duration::from_millis(2500));
const INSIDE: SynchronizedSubtree = SynchronizedSubtree { subtree: OWN.subtree.0, epoch: OWN.epoch.0, is_inside: true };
const OUTSIDE: SynchronizedSubtree = SynchronizedSubtree { is_inside: false, ..INSIDE };
const DONE: Option<Result<Vec<ClientId>, Reason>> = Some(Ok(Vec::new()));
const REFUSED: Option<Result<Vec<ClientId>, Reason>> = Some(Err(Reason::Unavailable));

struct Coordinator(oneshot::Receiver<Result<Vec<ClientId>, Error>>);

impl Coordinator {
    fn answer(&mut self) -> Option<Result<Vec<ClientId>, Reason>> {
        Some(self.0.try_recv().ok()?.map_err(|error| error.reason))
    }
}

/// The parts of [`CutConditions`] that are plain values.
#[derive(Default)]
struct Flags {
    is_stopped: bool,
    has_freeze: bool,
    has_transaction: bool,
    has_exclusive_lease: bool,
    has_linked_lease: bool,
    unsettled: Option<(u64, u64)>,
}

struct Rig {
    cuts: Cuts,
    view: MapView,
    tree: Tree,
    plain: Ino,
    linked: Ino,
    flags: Flags,
}

impl Rig {
    fn new(flags: Flags) -> Self {
        let (tree, plain, linked) = Tree::with_files();
        Self { cuts: Cuts::default(), view: view(map()), tree, plain, linked, flags }
    }

    /// Returns a subtree that has answered the hold of cut 1.
    fn holding(part: SynchronizedSubtree) -> Self {
        let mut rig = Self::new(Flags::default());
        let (_, mut hold) = rig.ask(Hold, 1, part);
        assert_eq!((rig.step(TurnEnded), hold.answer()), (vec![], DONE));
        rig
    }

    fn is_idle(&self) -> bool {
        self.cuts.ignores(&TurnEnded) && self.cuts.ignores(&MapChanged)
    }

    fn step(&mut self, event: CutEvent) -> Vec<CutEffect> {
        if self.cuts.ignores(&event) {
            return Vec::new();
        }
        let conditions = CutConditions {
            view: &self.view,
            is_stopped: self.flags.is_stopped,
            has_freeze: self.flags.has_freeze,
            has_transaction: self.flags.has_transaction,
            has_exclusive_lease: self.flags.has_exclusive_lease,
            has_linked_lease: self.flags.has_linked_lease,
            unsettled: self.flags.unsettled.map(|(oldest, newest)| (BatchId(oldest), BatchId(newest))),
        };
        self.cuts.handle(event, &conditions)
    }

    fn ask(&mut self, step: SynchronizeStep, number: u32, part: SynchronizedSubtree) -> (Vec<CutEffect>, Coordinator) {
        let (reply, answer) = oneshot::channel();
        (self.step(CutEvent::Request(Synchronize { step, number, part, reply })), Coordinator(answer))
    }

    fn set_last_cut(&mut self, last_number: u32) -> Vec<CutEffect> {
        let snapshots = Some(Arc::new(Snapshots { last_number, ..Snapshots::default() }));
        self.view.replace_map(Arc::new(ClusterMap { snapshots, ..map() }));
        self.step(MapChanged)
    }

    /// Returns which outcomes are held: a read, a change of each file, a spill of each file, and a transaction.
    fn held(&mut self, must_complete: bool) -> [bool; 6] {
        let [read, plain, linked] =
            [stat("linked"), write("plain", b"x"), write("linked", b"x")].map(|op| self.tree.decide(op));
        let transaction = Outcome::CrossSubtree(Box::default(), Reads::new());
        [read, plain, linked, Outcome::NeedSpill(self.plain), Outcome::NeedSpill(self.linked), transaction]
            .map(|outcome| self.cuts.holds(&outcome, must_complete, &self.tree.namespace))
    }
}

const NOTHING: [bool; 6] = [false; 6];
const ALL_CHANGES: [bool; 6] = [false, true, true, true, true, true];
const LINKED_CHANGES: [bool; 6] = [false, false, true, false, true, true];

#[test]
fn r105_a_cut_ends_the_leases_then_holds_then_names_the_writers() {
    let mut rig = Rig::new(Flags { has_exclusive_lease: true, has_transaction: true, ..Flags::default() });
    rig.cuts.writers.note_token(CLIENT, rig.plain, rig.view.map.epoch, &rig.tree.namespace);
    let (effects, mut downgrade) = rig.ask(Downgrade, 1, INSIDE);
    assert_eq!(effects, [RecallLeases, WHOLE_TIMER]);
    assert_eq!((rig.step(TurnEnded), downgrade.answer()), (vec![], None));
    rig.flags.has_exclusive_lease = false;
    assert_eq!((rig.step(TurnEnded), downgrade.answer()), (vec![], DONE));
    assert_eq!((rig.cuts.bars_exclusive(), rig.cuts.is_holding(), rig.held(false)), (true, false, NOTHING));

    let (effects, mut hold) = rig.ask(Hold, 1, INSIDE);
    assert_eq!(effects, [HOLD_TIMER]);
    assert_eq!((rig.step(TurnEnded), hold.answer()), (vec![], None));
    assert_eq!((rig.cuts.is_holding(), rig.held(false), rig.held(true)), (true, ALL_CHANGES, NOTHING));

    // The batches that count are those of the moment at which the last transaction has ended.
    rig.flags.has_transaction = false;
    for (unsettled, answer) in [((4, 6), None), ((6, 9), None), ((7, 9), Some(Ok(vec![CLIENT])))] {
        rig.flags.unsettled = Some(unsettled);
        assert_eq!((rig.step(TurnEnded), hold.answer()), (vec![], answer));
    }
    assert_eq!((rig.held(false), rig.held(true)), (ALL_CHANGES, ALL_CHANGES));

    assert_eq!((rig.set_last_cut(0), rig.is_idle()), (vec![], false));
    assert_eq!((rig.set_last_cut(1), rig.is_idle()), (vec![ResumeJobs], true));
    assert_eq!((rig.cuts.bars_exclusive(), rig.cuts.is_holding(), rig.held(false)), (false, false, NOTHING));
}

#[test]
fn r105_a_subtree_outside_keeps_its_leases_and_holds_only_linked_files() {
    let mut rig = Rig::new(Flags { has_exclusive_lease: true, ..Flags::default() });
    rig.cuts.writers.note_token(CLIENT, rig.plain, rig.view.map.epoch, &rig.tree.namespace);
    for (step, timer) in [(Downgrade, WHOLE_TIMER), (Hold, HOLD_TIMER)] {
        let (effects, mut coordinator) = rig.ask(step, 1, OUTSIDE);
        assert_eq!((effects, rig.step(TurnEnded), coordinator.answer()), (vec![timer], vec![], DONE));
    }
    assert_eq!((rig.cuts.bars_exclusive(), rig.held(false)), (false, LINKED_CHANGES));
}

#[test]
fn r105_a_subtree_outside_ends_its_leases_if_linked_files_may_be_written() {
    let mut leased = Rig::new(Flags { has_linked_lease: true, ..Flags::default() });
    assert_eq!(leased.ask(Downgrade, 1, OUTSIDE).0, [RecallLeases, WHOLE_TIMER]);

    // The write begins after the request for the hold has arrived.
    let mut rig = Rig::new(Flags { has_exclusive_lease: true, ..Flags::default() });
    let (_, mut hold) = rig.ask(Hold, 1, OUTSIDE);
    rig.cuts.writers.note_token(CLIENT, rig.linked, rig.view.map.epoch, &rig.tree.namespace);
    assert_eq!((rig.step(TurnEnded), hold.answer()), (vec![RecallLeases, HOLD_TIMER], None));
    assert_eq!((rig.step(TurnEnded), rig.cuts.is_holding()), (vec![], false));
    rig.flags.has_exclusive_lease = false;
    assert_eq!((rig.step(TurnEnded), hold.answer()), (vec![], Some(Ok(vec![CLIENT]))));
    assert_eq!(rig.held(false), LINKED_CHANGES);
}

#[test]
fn r105_a_second_coordinator_widens_the_cut_and_never_narrows_it() {
    let mut rig = Rig::holding(OUTSIDE);
    assert_eq!(rig.ask(Downgrade, 1, INSIDE).0, [RecallLeases]);
    rig.flags.has_transaction = true;
    let (effects, mut hold) = rig.ask(Hold, 1, OUTSIDE);
    assert_eq!((effects, rig.step(TurnEnded), hold.answer()), (vec![HOLD_TIMER], vec![], None));
    assert_eq!(rig.held(true), ALL_CHANGES, "the first coordinator relies on the hold");
    assert_eq!((rig.set_last_cut(1), rig.step(TurnEnded), hold.answer()), (vec![ResumeJobs], vec![], REFUSED));
}

#[test]
fn r105_a_request_for_another_actor_or_cut_begins_nothing() {
    let stopped = Flags { is_stopped: true, ..Flags::default() };
    let frozen = Flags { has_freeze: true, ..Flags::default() };
    let cases = [
        (stopped, 1, INSIDE),
        (frozen, 1, INSIDE),
        (Flags::default(), 1, SynchronizedSubtree { epoch: OWN.epoch.0 + 1, ..INSIDE }),
        (Flags::default(), 1, SynchronizedSubtree { subtree: 9, ..INSIDE }),
        (Flags::default(), 0, INSIDE),
        (Flags::default(), 2, INSIDE),
    ];
    for (flags, number, part) in cases {
        let mut rig = Rig::new(flags);
        let (effects, mut hold) = rig.ask(Hold, number, part);
        assert_eq!((effects, rig.step(TurnEnded), hold.answer()), (vec![], vec![], REFUSED));
        assert!(rig.is_idle());
    }
    let mut rig = Rig::holding(INSIDE);
    let (_, mut later) = rig.ask(Hold, 2, INSIDE);
    assert_eq!((rig.step(TurnEnded), later.answer()), (vec![], REFUSED));
}

#[test]
fn r108_a_request_to_settle_waits_for_the_earlier_batches_also_during_a_freeze() {
    let mut rig = Rig::new(Flags { has_freeze: true, has_transaction: true, ..Flags::default() });
    let (effects, mut settle) = rig.ask(Settle, 1, INSIDE);
    assert_eq!(effects, []);
    for (unsettled, answer) in [((1, 2), None), ((2, 5), None), ((3, 5), DONE)] {
        rig.flags.unsettled = Some(unsettled);
        assert_eq!((rig.step(TurnEnded), settle.answer()), (vec![], answer));
    }
    drop(rig.ask(Settle, 0, INSIDE));
    assert_eq!((rig.is_idle(), rig.step(TurnEnded), rig.is_idle()), (false, vec![], true));

    let (_, mut settle) = rig.ask(Settle, 0, INSIDE);
    rig.flags.is_stopped = true;
    assert_eq!((rig.step(TurnEnded), settle.answer()), (vec![], REFUSED));
}

#[test]
fn r105_an_overdue_cut_is_aborted_until_the_map_has_ended_it() {
    let mut rig = Rig::holding(INSIDE);
    assert_eq!((rig.step(Overdue(1)), rig.cuts.is_holding()), (vec![Abort(1)], true));
    assert_eq!((rig.set_last_cut(1), rig.step(Overdue(1))), (vec![ResumeJobs], vec![]));
}

#[test]
fn r105_the_end_of_a_spill_waits_as_a_change_of_its_file_does() {
    let mut downgrading = Rig::new(Flags::default());
    drop(downgrading.ask(Downgrade, 1, INSIDE));
    for (mut rig, held) in [(downgrading, 0), (Rig::holding(OUTSIDE), 1), (Rig::holding(INSIDE), 2)] {
        let mut expected = Vec::new();
        for (at, (ino, end)) in [(rig.linked, Ok(())), (rig.plain, Err(Error::no_space()))].into_iter().enumerate() {
            let passed = rig.cuts.hold_spill(ino, end.clone(), &rig.tree.namespace);
            if at < held {
                assert_eq!(passed, None);
                expected.push(EndSpill(ino, end));
            } else {
                assert_eq!(passed, Some(end));
            }
        }
        expected.push(ResumeJobs);
        assert_eq!(rig.set_last_cut(1), expected);
    }
}

#[test]
fn r105_a_token_for_writes_and_a_truncation_are_held_as_changes_are() {
    for (part, expected) in [(INSIDE, [true, true]), (OUTSIDE, [false, true])] {
        let mut rig = Rig::holding(part);
        for ((path, ino), expected) in [("plain", rig.plain), ("linked", rig.linked)].into_iter().zip(expected) {
            let truncation = Outcome::TruncateFirst(ino, rig.tree.change(write(path, b"")));
            assert_eq!(rig.cuts.holds(&truncation, false, &rig.tree.namespace), expected);
            let Outcome::Done(opened) = rig.tree.decide(open_large(path, 1)) else { panic!("no open") };
            let unchanged = Outcome::Done(Done { change: None, ..opened });
            assert_eq!(rig.cuts.holds(&unchanged, false, &rig.tree.namespace), expected);
        }
    }
}

#[test]
fn r105_no_lease_on_a_linked_file_begins_during_a_cut_that_ends_no_leases() {
    let held = |mut rig: Rig| {
        let grants = [(Ino(50), rig.plain), (Ino(51), rig.linked), (Ino(51), rig.plain)];
        grants.map(|(dir, ino)| {
            rig.cuts.holds_grant(dir, &[LeasedInode { ino: ino.0, ..LeasedInode::default() }], &rig.tree.namespace)
        })
    };
    assert_eq!(held(Rig::holding(OUTSIDE)), [false, true, true]);
    assert_eq!(held(Rig::holding(INSIDE)), [false; 3], "the leases refuse exclusive grants themselves");
    assert_eq!(held(Rig::new(Flags::default())), [false; 3]);
}
