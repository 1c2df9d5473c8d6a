//! The decisions before a transaction, without an actor.
//!
//! Subtree 2 decides. Its parent is 1, its sibling is 5, its child is 3, and the child of 3 is 4.

use std::rc::Rc;

use pando_mds_core::api::Reads;
use pando_mds_core::cross_subtree::{InsertMode, RemoteName};
use pando_mds_core::records::Key;
use pando_mds_core::{Config, SubtreeBounds};
use pando_proto::mds::{Crossing, NameInsertion, RenameResponse};
use pando_proto::{Epoch, Reason};
use smallvec::SmallVec;

use super::super::MAX_OPEN;
use super::super::prepare_round::Prepared;
use super::*;
use crate::ownership::Ownership;

const OWN: Ownership = Ownership { subtree: SubtreeId(2), epoch: Epoch(3), root: Ino(20) };
/// The directory that contains the name of the root of subtree 3. Its inode is not in memory.
const DIR: Ino = Ino(21);
const DENIED: Refusal = Refusal { errno: Errno::EACCES, after: CheckStage::Slash };
const CYCLE: Refusal = Refusal { errno: Errno::EINVAL, after: CheckStage::Permission };

struct Rig {
    transactions: Transactions,
    can_park_job: bool,
    is_pool_full: bool,
}

impl Rig {
    fn new() -> Self {
        Self {
            transactions: Transactions::restore(OWN, Rc::default(), Vec::new()),
            can_park_job: true,
            is_pool_full: false,
        }
    }

    /// Returns the first step of an operation, and the refusal that the operation has afterwards.
    fn start(&self, mut op: CrossSubtreeOp) -> (Start, Option<Refusal>) {
        let mut map = ClusterMap::default();
        for (id, parent) in [(1, None), (2, Some(1)), (3, Some(2)), (4, Some(3)), (5, Some(1))] {
            let subtree = pando_cluster_map::Subtree { parent: parent.map(SubtreeId), ..Default::default() };
            map.subtrees.insert(SubtreeId(id), subtree);
        }
        let mut namespace = Namespace::new(Config { subtree: OWN.subtree, root: OWN.root, ..Config::default() });
        let children = vec![(SubtreeId(3), DIR)];
        namespace.set_bounds(SubtreeBounds { subtree: OWN.subtree, children, ..SubtreeBounds::default() });
        let conditions =
            StartConditions { map: &map, can_park_job: self.can_park_job, is_pool_full: self.is_pool_full };
        let start = self.transactions.decide_start(&mut op, &conditions, &mut namespace);
        (start, op.refusal)
    }
}

fn rename(directory: Directory, to: u64) -> CrossSubtreeOp {
    let name = RemoteName {
        subtree: SubtreeId(to),
        mode: InsertMode::Replace,
        slash: false,
        insertion: NameInsertion::default(),
        links: SmallVec::new(),
    };
    let reply = Some(OpReply::Rename(RenameResponse {}));
    CrossSubtreeOp { reply, directory, remote_name: Some(name), ..CrossSubtreeOp::default() }
}

fn denied(op: CrossSubtreeOp) -> CrossSubtreeOp {
    CrossSubtreeOp { refusal: Some(DENIED), ..op }
}

#[test]
fn r17_a_plain_directory_or_a_refusal_needs_a_probe() {
    let rig = Rig::new();
    assert_eq!(rig.start(rename(Directory::None, 4)), (Start::Transaction, None));
    assert_eq!(rig.start(rename(Directory::Root(SubtreeId(3)), 5)), (Start::Transaction, None));
    assert_eq!(rig.start(rename(Directory::Plain(DIR), 5)), (Start::Probe, None));
    assert_eq!(rig.start(denied(rename(Directory::None, 5))), (Start::Probe, Some(DENIED)));
}

#[test]
fn r17_a_directory_cannot_move_into_a_subtree_below_it() {
    let rig = Rig::new();
    for directory in [Directory::Root(SubtreeId(3)), Directory::Plain(DIR)] {
        for to in [3, 4] {
            assert_eq!(rig.start(rename(directory, to)), (Start::Probe, Some(CYCLE)));
            assert_eq!(rig.start(denied(rename(directory, to))), (Start::Probe, Some(DENIED)), "the earlier error");
        }
    }
}

#[test]
fn r17_ancestors_are_fetched_only_if_the_map_allows_a_cycle() {
    let rig = Rig::new();
    let other = Directory::Plain(Ino(22));
    assert_eq!(rig.start(rename(other, 4)), (Start::Fetch(SmallVec::from([Fetch::Record(Key::Inode(DIR))])), None));
    // The parent, the sibling, and a subtree that the map does not have yet.
    for to in [1, 5, 99] {
        assert_eq!(rig.start(rename(other, to)), (Start::Probe, None));
    }
}

#[test]
fn i9_a_full_pool_refuses_a_link_but_no_rename() {
    let link = || CrossSubtreeOp { reply: Some(OpReply::Link(Default::default())), ..rename(Directory::None, 5) };
    assert_eq!(Rig::new().start(link()), (Start::Transaction, None));
    let rig = Rig { is_pool_full: true, ..Rig::new() };
    assert_eq!(rig.start(link()), (Start::Refuse(Error::no_space()), None));
    assert_eq!(rig.start(denied(link())), (Start::Probe, Some(DENIED)));
    assert_eq!(rig.start(rename(Directory::None, 5)), (Start::Transaction, None));
}

#[test]
fn i8_transactions_and_waiting_jobs_are_limited() {
    let op = || rename(Directory::None, 5);
    let refused = (Start::Overloaded(overloaded("too many operations between subtrees are under way")), None);
    assert_eq!(Rig { can_park_job: false, ..Rig::new() }.start(op()), refused);
    let mut rig = Rig::new();
    for _ in 0..MAX_OPEN {
        assert_eq!(rig.start(op()), (Start::Transaction, None));
        let record = rig.transactions.new_record(&op(), 0);
        let _ = rig.transactions.begin(record, None, Box::new(op()), Reads::new());
    }
    assert_eq!(rig.start(op()), refused);
}

/// Returns the decisions about the rename of a directory that this subtree allows, and about one that it refuses.
fn after_probe(outcome: impl Fn() -> RoundOutcome) -> [ProbeDecision; 2] {
    let op = rename(Directory::Plain(DIR), 5);
    [op.clone(), denied(op)].map(|op| Probe::new(&op).decide(outcome()))
}

#[test]
fn r17_a_directory_is_split_only_if_both_subtrees_allow_the_operation() {
    assert_eq!(
        after_probe(|| RoundOutcome::Prepared(Prepared::default())),
        [ProbeDecision::Split(DIR), ProbeDecision::End(Ending::Refused(Error::posix(Errno::EACCES)))]
    );
}

#[test]
fn an_error_or_redirect_of_the_other_subtree_comes_before_the_own_refusal() {
    let both = |ending: &dyn Fn() -> Ending| [ending(), ending()].map(ProbeDecision::End);
    let missing = || Error::posix(Errno::ENOENT);
    assert_eq!(after_probe(|| RoundOutcome::Refused(missing(), SmallVec::new())), both(&|| Ending::Refused(missing())));
    let timeout = || Error::new(Reason::Timeout, "no answer");
    assert_eq!(
        after_probe(|| RoundOutcome::TimedOut(timeout(), SmallVec::new())),
        both(&|| Ending::Refused(timeout()))
    );
    let crossing = || Box::new(Crossing { subtree: 7, ..Crossing::default() });
    assert_eq!(
        after_probe(|| RoundOutcome::Elsewhere(crossing(), SmallVec::new())),
        both(&|| Ending::Elsewhere(crossing()))
    );
    assert_eq!(after_probe(|| RoundOutcome::Busy(SmallVec::new())), both(&|| Ending::Retry));
}

#[test]
fn a_refused_rename_between_two_names_of_one_inode_succeeds() {
    let result = Box::new(OperationResult { result: Some(OpReply::Rename(RenameResponse {})) });
    assert_eq!(
        after_probe(|| RoundOutcome::Unchanged(SmallVec::new())),
        [Ending::Retry, Ending::Unchanged(result)].map(ProbeDecision::End)
    );
}
