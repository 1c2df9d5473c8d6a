//! The freezer without an actor: each test sends events, and compares the effects, the states and the replies.

use pando_mds_core::Config;
use pando_proto::Ino;
use pando_proto::mds::PurgeRecord;
use tokio::sync::oneshot;

use super::FreezeEffect::{RecallLeases, RefusePrepares, RenameRoot};
use super::FreezeEvent::{CheckDrained, CheckRecalled};
use super::*;

const FILE: Ino = Ino(9);

/// The states, as the actor can tell them apart.
#[derive(Debug, PartialEq)]
enum State {
    Running,
    Recalling,
    Draining,
    Frozen,
}
use State::{Draining, Frozen, Recalling, Running};

/// The supervisor's side of a freeze.
struct Request {
    token: FreezeToken,
    reply: oneshot::Receiver<Result<(), Error>>,
}

impl Request {
    fn reply(&mut self) -> Option<Result<(), Reason>> {
        Some(self.reply.try_recv().ok()?.map_err(|error| error.reason))
    }

    fn thaw(&self) -> FreezeEvent {
        FreezeEvent::Thaw(self.token.clone())
    }
}

fn request(purges_may_go_on: bool) -> (FreezeEvent, Request) {
    let (sender, reply) = oneshot::channel();
    let token = FreezeToken::default();
    (FreezeEvent::Freeze(Freeze { reply: sender, token: token.clone(), purges_may_go_on }), Request { token, reply })
}

struct Rig {
    freezer: Freezer,
    namespace: Namespace,
    is_stopped: bool,
    has_leases: bool,
    has_work: bool,
}

impl Rig {
    fn new() -> Self {
        let namespace = Namespace::new(Config::default());
        Self { freezer: Freezer::new(SubtreeId(1)), namespace, is_stopped: false, has_leases: false, has_work: false }
    }

    /// Returns a subtree whose freeze has reached a state.
    fn in_state(state: &State) -> (Self, Request) {
        let mut rig = Self { has_leases: *state == Recalling, has_work: *state == Draining, ..Self::new() };
        let (freeze, request) = request(false);
        rig.step(freeze);
        assert_eq!(rig.step(CheckDrained).1, *state);
        (rig, request)
    }

    /// Returns the effect of an event, and the state after it.
    fn step(&mut self, event: FreezeEvent) -> (Option<FreezeEffect>, State) {
        let Self { is_stopped, has_leases, has_work, .. } = *self;
        let effect = self
            .freezer
            .handle(event, FreezeConditions { namespace: &self.namespace, is_stopped, has_leases, has_work });
        let state = match (self.freezer.has_freeze(), self.freezer.is_running(), self.freezer.is_frozen()) {
            (false, true, false) => Running,
            (true, true, false) => Recalling,
            (true, false, false) => Draining,
            (true, false, true) => Frozen,
            contradiction => panic!("{contradiction:?}"),
        };
        (effect, state)
    }

    /// Blocks the file by a purge from this offset on. Above 0, the purge is a truncate.
    fn block_file(&mut self, from: u64) {
        self.namespace.recover_purge(FILE, &PurgeRecord { from, ..PurgeRecord::default() });
    }
}

#[test]
fn r32_a_freeze_recalls_the_leases_then_drains_then_replies() {
    let mut rig = Rig { has_leases: true, has_work: true, ..Rig::new() };
    let (freeze, mut request) = request(false);
    assert_eq!(rig.step(freeze), (Some(RecallLeases), Recalling));
    assert_eq!(rig.step(CheckRecalled), (None, Recalling));
    rig.has_leases = false;
    assert_eq!(rig.step(CheckRecalled), (Some(RefusePrepares), Draining));
    assert_eq!(rig.step(CheckRecalled), (None, Draining));
    assert_eq!(rig.step(CheckDrained), (None, Draining));
    assert_eq!(request.reply(), None);
    rig.has_work = false;
    assert_eq!(rig.step(CheckDrained), (None, Frozen));
    assert_eq!(request.reply(), Some(Ok(())));
    assert_eq!([rig.step(CheckRecalled), rig.step(CheckDrained)], [(None, Frozen), (None, Frozen)]);
}

#[test]
fn a_second_freeze_is_refused_and_its_thaw_leaves_the_first_alone() {
    for state in [Recalling, Draining, Frozen] {
        let (mut rig, first) = Rig::in_state(&state);
        let (freeze, mut second) = request(false);
        let unchanged = (None, state);
        assert_eq!(rig.step(freeze), unchanged);
        assert_eq!(second.reply(), Some(Err(Reason::InUse)));
        assert_eq!(rig.step(second.thaw()), unchanged);
        assert_eq!(rig.step(first.thaw()), (Some(RenameRoot), Running));
        assert_eq!(rig.step(first.thaw()), (None, Running));
    }
}

#[test]
fn r23_only_a_purge_that_the_next_owner_continues_allows_a_freeze() {
    for (from, purges_may_go_on) in [(0, false), (5, false), (5, true)] {
        let mut rig = Rig { has_leases: true, ..Rig::new() };
        rig.block_file(from);
        let (freeze, mut request) = request(purges_may_go_on);
        assert_eq!(rig.step(freeze), (None, Running));
        assert_eq!(request.reply(), Some(Err(Reason::Unavailable)));
    }
    let mut rig = Rig::new();
    rig.block_file(0);
    let (freeze, _request) = request(true);
    assert_eq!(rig.step(freeze), (Some(RefusePrepares), Draining));
    assert_eq!(rig.step(CheckDrained), (None, Frozen));
}

#[test]
fn a_truncate_that_begins_during_the_recalls_refuses_the_freeze() {
    let (mut rig, mut request) = Rig::in_state(&Recalling);
    rig.block_file(5);
    rig.has_leases = false;
    assert_eq!(rig.step(CheckRecalled), (None, Running));
    assert_eq!(request.reply(), Some(Err(Reason::Unavailable)));
}

#[test]
fn a_purge_that_begins_during_the_drain_delays_the_freeze() {
    let (mut rig, mut request) = Rig::in_state(&Draining);
    rig.block_file(0);
    rig.has_work = false;
    assert_eq!(rig.step(CheckDrained), (None, Draining));
    rig.namespace.unblock(FILE);
    assert_eq!(rig.step(CheckDrained), (None, Frozen));
    assert_eq!(request.reply(), Some(Ok(())));
}

#[test]
fn a_subtree_serves_again_if_the_supervisor_has_timed_out() {
    let (mut rig, request) = Rig::in_state(&Draining);
    drop(request);
    rig.has_work = false;
    assert_eq!(rig.step(CheckDrained), (None, Running));
}

#[test]
fn r7_a_stopped_actor_is_never_frozen() {
    let mut rig = Rig { is_stopped: true, ..Rig::new() };
    let (freeze, mut refused) = request(false);
    assert_eq!(rig.step(freeze), (None, Running));
    assert_eq!(refused.reply(), Some(Err(Reason::InUse)));

    let (mut rig, mut waiting) = Rig::in_state(&Draining);
    rig.is_stopped = true;
    rig.has_work = false;
    assert_eq!(rig.step(CheckDrained), (None, Draining));
    assert_eq!(waiting.reply(), None);
}
