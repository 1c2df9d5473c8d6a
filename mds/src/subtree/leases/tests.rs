//! The leases without an actor: each test sends events, and compares the effects and the messages to the clients.

mod joint_renewals;

use std::sync::Arc;

use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, Session};
use pando_mds_core::api::{BatchId, Outcome, Write};
use pando_mds_core::leases::{Access, EXCLUSIVE_LEASE_TIME, TURN_TIME};
use pando_mds_core::records::Key;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{Attach, DirectoryLease, LogDurable, LogEntries, LogEntry, Recall, Renew, ReserveObjects};
use pando_proto::{Epoch, Ino};
use tokio::sync::{mpsc, watch};

use super::*;
use crate::subtree::actor::messages::{AttachHolder, HolderRequest};

const SUBTREE: SubtreeId = SubtreeId(1);
const A: ClientId = ClientId(1);
const B: ClientId = ClientId(2);
const DIR: Ino = Ino(7);
const STREAM: u64 = 1;

struct Rig {
    leases: Leases,
    conditions: Conditions,
    streams: BTreeMap<ClientId, mpsc::Receiver<Result<pando_proto::mds::LeaseEvent, tonic::Status>>>,
}

impl Rig {
    fn restored(records: Vec<(ShardId, ClientId, LogRecord)>) -> Self {
        let sessions = (1..=8).map(|id| (ClientId(id), Session::default())).collect();
        let conditions = Conditions {
            now: Duration::from_secs(100),
            map: Arc::new(ClusterMap { sessions, feature_level: FEATURE_LEVEL, ..ClusterMap::default() }),
            is_freezing: false,
            is_pool_full: false,
            bars_exclusive: false,
            rank_lease_left: Duration::from_secs(2),
            is_owner: true,
            token: Epoch(5),
            has_transaction: false,
            budget_bytes: 1 << 20,
        };
        Self { leases: Leases::restore(SUBTREE, records, conditions.now), conditions, streams: BTreeMap::new() }
    }

    /// Returns the leases of a subtree to which A and B have streams.
    fn new() -> Self {
        let mut rig = Self::restored(Vec::new());
        for client in [A, B] {
            rig.attach(client, Attach::default());
            rig.receive(client, Request::Renew(Renew::default()));
            rig.sent(client);
        }
        rig
    }

    fn handle(&mut self, event: LeaseEvent) -> Vec<LeaseEffect> {
        self.leases.handle(event, &self.conditions)
    }

    fn attach(&mut self, client: ClientId, attach: Attach) -> Vec<LeaseEffect> {
        let (events, receiver) = mpsc::channel(64);
        self.streams.insert(client, receiver);
        let attach = Attach { stream: STREAM, ..attach };
        let stop_guard = watch::channel(()).1;
        self.handle(LeaseEvent::Attach(AttachHolder { client, attach, events, stop_guard, time: Arc::default() }))
    }

    fn receive(&mut self, client: ClientId, request: Request) -> Vec<LeaseEffect> {
        self.handle(LeaseEvent::Request(HolderRequest { client, stream: STREAM, request, memory: None }))
    }

    fn timer_after(&mut self, time: Duration) -> Vec<LeaseEffect> {
        self.conditions.now += time;
        self.handle(LeaseEvent::Timer)
    }

    /// Asks for a lease, and opens the log as the actor does.
    fn ask(&mut self, client: ClientId, exclusive: bool) -> GrantDecision {
        let mut lease = DirectoryLease { dir: DIR.0, exclusive, ..DirectoryLease::default() };
        let decision = self.leases.decide_grant(client, STREAM, &mut lease, &self.conditions);
        if decision == GrantDecision::Granted && exclusive {
            self.leases.position_record(client, DIR.shard());
        }
        decision
    }

    fn change(&mut self, client: ClientId) -> Option<Ino> {
        let access = Access { changed: [DIR][..].into(), ..Access::default() };
        self.leases.recall_for(client, &access, self.conditions.now)
    }

    fn queue(&mut self, client: ClientId, entry: LogEntry) -> Vec<LeaseEffect> {
        self.receive(client, Request::Log(LogEntries { entries: vec![entry] }))
    }

    /// Returns the messages that a client gets while all batches are durable.
    fn sent(&mut self, client: ClientId) -> Vec<Outgoing> {
        self.sent_up_to(client, BatchId(u64::MAX))
    }

    fn sent_up_to(&mut self, client: ClientId, durable: BatchId) -> Vec<Outgoing> {
        self.leases.send_durable(|reads| reads.iter().all(|batch| *batch <= durable), Epoch(5));
        let stream = self.streams.get_mut(&client).unwrap();
        std::iter::from_fn(|| stream.try_recv().ok()).map(|event| event.unwrap().event.unwrap()).collect()
    }
}

fn recall(id: u64) -> Recall {
    Recall { id, dirs: vec![DIR.0], ..Recall::default() }
}

fn close_log(client: ClientId) -> LeaseEffect {
    LeaseEffect::CloseLog(client, vec![Write { key: Key::Log(DIR.shard(), SUBTREE, client), value: None }])
}

#[test]
fn r29_a_change_waits_for_the_last_reader() {
    let mut rig = Rig::new();
    assert_eq!([rig.ask(A, false), rig.ask(B, false)], [GrantDecision::Granted, GrantDecision::Granted]);
    assert_eq!(rig.change(B), Some(DIR));
    assert_eq!(
        [rig.sent(A), rig.sent(B)],
        [1, 2].map(|id| [Outgoing::Recall(Recall { keeps_copy: true, ..recall(id) })])
    );
    assert_eq!(rig.receive(A, Request::Release(1)), [LeaseEffect::BeginJournal(A, DIR, 1)]);
    let of_last = [LeaseEffect::BeginJournal(B, DIR, 2), LeaseEffect::ResumeDirectory(DIR)];
    assert_eq!(rig.receive(B, Request::Release(2)), of_last);
    assert_eq!(rig.change(B), None);
    assert_eq!(rig.ask(A, false), GrantDecision::Denied);
}

#[test]
fn r127_a_discard_recalls_its_whole_range_at_once() {
    let mut rig = Rig::new();
    let dirs = Vec::from_iter(100..120);
    for &dir in &dirs {
        rig.leases.decide_guess(A, STREAM, &mut DirectoryLease { dir, ..DirectoryLease::default() }, &rig.conditions);
    }
    let discarded = Some(pando_proto::mds::DerivedRange { first: 100, count: 20, loss_number: 0 });
    let access = Access { discarded, ..Access::default() };
    assert_eq!(rig.leases.recall_for(B, &access, rig.conditions.now), Some(Ino(100)));
    assert_eq!(rig.sent(A), [Outgoing::Recall(Recall { dirs, ..recall(1) })]);
    rig.receive(A, Request::Release(1));
    assert_eq!(rig.leases.recall_for(B, &access, rig.conditions.now), None);
}

#[test]
fn r39_a_reader_downgrades_the_writer_whose_log_stays_open_for_its_next_turn() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask(A, true), GrantDecision::Granted);
    rig.conditions.now += pando_mds_core::leases::TURN_TIME;
    assert_eq!(rig.ask(B, false), GrantDecision::Wait);
    assert_eq!(rig.sent(A), [Outgoing::Recall(Recall { keeps_shared: true, keeps_copy: true, ..recall(1) })]);
    assert_eq!(rig.receive(A, Request::Release(1)), [LeaseEffect::ResumeDirectory(DIR)]);
    assert_eq!(rig.ask(B, false), GrantDecision::Granted);
}

#[test]
fn r33_removed_files_are_kept_for_a_reader_until_its_late_answer() {
    let mut rig = Rig::new();
    rig.ask(A, false);
    rig.change(B);
    assert_eq!(rig.timer_after(Duration::from_secs(1)), []);
    let effects = rig.timer_after(Duration::from_secs(2));
    assert_eq!(effects, [LeaseEffect::KeepRemovedFiles, LeaseEffect::ResumeDirectory(DIR)]);
    assert_eq!(rig.receive(A, Request::Release(1)), [LeaseEffect::ReleaseRemovedFiles]);
}

#[test]
fn r54_a_silent_writer_is_fenced_then_loses_its_log_then_its_leases() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    let reservation = Action::ReserveObjects(ReserveObjects::default());
    assert_eq!(rig.queue(A, LogEntry { action: Some(reservation), ..LogEntry::default() }), [LeaseEffect::RunLog(A)]);
    rig.leases.take_entry(A).unwrap();
    rig.change(B);
    assert_eq!(rig.timer_after(EXCLUSIVE_LEASE_TIME), []);
    assert_eq!(rig.timer_after(Duration::from_millis(1)), [LeaseEffect::KeepRemovedFiles, LeaseEffect::Fence(A)]);
    assert_eq!(rig.handle(LeaseEvent::Fenced(A)), [close_log(A), LeaseEffect::AwaitLog(A, STREAM)]);
    assert_eq!(rig.change(B), Some(DIR));
    assert_eq!(rig.handle(LeaseEvent::LogClosed(A, STREAM)), [LeaseEffect::ResumeDirectory(DIR)]);
    assert!(rig.leases.is_empty());
}

#[test]
fn r36_operations_wait_until_the_writer_has_named_its_leases() {
    let mut rig = Rig::restored(vec![(DIR.shard(), A, LogRecord { position: 9, ..LogRecord::default() })]);
    assert!(rig.leases.awaits_holders());
    let effects = rig.attach(A, Attach { exclusive: vec![DIR.0], position: 4, ..Attach::default() });
    assert_eq!(effects, [LeaseEffect::ResumeAfterTakeover]);
    assert_eq!(rig.sent(A), [Outgoing::Attached(9)]);
    assert_eq!(rig.change(B), Some(DIR));
}

#[test]
fn r61_each_recall_of_an_exclusive_lease_may_be_declined() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    for (id, requester) in [(1, A), (2, B)] {
        assert_eq!(rig.change(requester), Some(DIR));
        assert_eq!(
            rig.sent(A),
            [Outgoing::Recall(Recall { is_optional: requester == A, keeps_copy: true, ..recall(id) })]
        );
        assert_eq!(rig.receive(A, Request::Keep(id)), [LeaseEffect::FailRequests(A, DIR)]);
    }
    assert!(rig.leases.has_exclusive() && !rig.leases.is_needed_back(A));
    // A request that meets the recall of all leases asks again.
    rig.conditions.is_pool_full = true;
    rig.handle(LeaseEvent::RecallAll);
    assert_eq!(rig.change(B), Some(DIR));
    assert_eq!(rig.receive(A, Request::Keep(3)), [LeaseEffect::ResumeDirectory(DIR)]);
}

#[test]
fn r61_the_recall_of_a_shared_lease_may_not_be_declined() {
    let mut rig = Rig::new();
    rig.ask(A, false);
    rig.change(B);
    assert_eq!(rig.receive(A, Request::Keep(1)), []);
    assert!(matches!(rig.sent(A)[..], [Outgoing::Recall(_), Outgoing::Revoked(_)]));
}

#[test]
fn r32_a_freeze_recalls_all_leases_and_denies_new_ones() {
    let mut rig = Rig::new();
    rig.ask(A, false);
    rig.conditions.is_freezing = true;
    assert_eq!(rig.handle(LeaseEvent::RecallAll), []);
    assert_eq!(rig.ask(B, false), GrantDecision::Denied);
    assert_eq!(rig.sent(A), [Outgoing::Recall(Recall { ends_all: true, ..recall(1) })]);
    rig.receive(A, Request::Release(1));
    assert!(rig.leases.is_empty());
}

#[test]
fn r38_an_entry_needs_its_leases_and_an_inode_number_of_its_log() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    rig.leases.set_inos(A, DIR.shard(), 10..20);
    let check = |rig: &mut Rig, new_ino: u64, dir: Ino| {
        rig.queue(A, LogEntry { new_ino, ..LogEntry::default() });
        let access = Access { changed: [dir][..].into(), ..Access::default() };
        let checked = rig.leases.check_entry(A, &Outcome::Wait(dir), &access);
        rig.leases.take_entry(A);
        checked
    };
    assert_eq!(check(&mut rig, 10, DIR), Ok(()));
    assert!(check(&mut rig, 10, DIR).unwrap_err().contains("outside its range"));
    assert!(check(&mut rig, 11, Ino(8)).unwrap_err().contains("without an exclusive lease"));
}

#[test]
fn r38_entries_of_one_batch_get_one_acknowledgement_when_it_is_durable() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    for batch in [1, 1, 2] {
        rig.queue(A, LogEntry::default());
        rig.leases.take_entry(A);
        rig.leases.set_last_batch(A, BatchId(batch));
        rig.leases.acknowledge(A, LogDurable::default(), Reads::new());
    }
    let durable = |position| Outgoing::Durable(LogDurable { position, ..LogDurable::default() });
    assert_eq!(rig.sent_up_to(A, BatchId(0)), []);
    assert_eq!(rig.sent_up_to(A, BatchId(1)), [durable(2)]);
    assert_eq!(rig.sent_up_to(A, BatchId(2)), [durable(3)]);
}

#[test]
fn r71_a_request_for_a_short_log_causes_no_further_acknowledgements() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    let short = |position| LogDurable { position, wants_short_log: true, ..LogDurable::default() };
    for _ in 0..3 {
        rig.queue(A, LogEntry::default());
        rig.leases.take_entry(A);
        rig.leases.acknowledge(A, short(0), Reads::new());
    }
    assert_eq!(rig.sent(A), [Outgoing::Durable(short(3))]);
}

#[test]
fn r67_a_busy_writer_is_recalled_when_its_turn_is_over_and_keeps_its_log() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    assert_eq!([rig.ask(B, true), rig.ask(B, true)], [GrantDecision::WaitForTurn(TURN_TIME), GrantDecision::Wait]);
    assert_eq!(rig.sent(A), [Outgoing::Wanted(Recall { keeps_copy: true, ..recall(0) })]);
    assert_eq!(rig.ask(A, false), GrantDecision::Granted, "the holder still gets records");
    rig.conditions.now += TURN_TIME;
    assert_eq!(rig.handle(LeaseEvent::TurnOver(DIR)), [LeaseEffect::ResumeDirectory(DIR)]);
    assert_eq!(rig.ask(B, true), GrantDecision::Wait);
    assert_eq!(rig.sent(A), [Outgoing::Recall(Recall { keeps_copy: true, ..recall(1) })]);
    let effects = rig.receive(A, Request::Release(1));
    assert_eq!(effects, [LeaseEffect::BeginJournal(A, DIR, 1), LeaseEffect::ResumeDirectory(DIR)]);
    assert!(rig.leases.is_log_open(A));
    assert_eq!(rig.timer_after(Duration::from_secs(1)), [close_log(A)]);
}

#[test]
fn r67_a_writer_that_gives_its_turn_back_and_stays_silent_loses_its_lease() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    rig.ask(B, true);
    rig.receive(A, Request::GiveBack(Recall { keeps_copy: true, ..recall(0) }));
    rig.conditions.now += TURN_TIME;
    assert_eq!(rig.handle(LeaseEvent::TurnOver(DIR)), [LeaseEffect::ResumeDirectory(DIR)]);
    assert_eq!(rig.ask(B, true), GrantDecision::Wait);
    assert_eq!(rig.timer_after(Duration::ZERO), []);
    assert!(rig.timer_after(EXCLUSIVE_LEASE_TIME).contains(&LeaseEffect::AwaitLog(A, STREAM)));
}

#[test]
fn r32_a_freeze_closes_the_log_of_a_writer_between_two_turns() {
    let mut rig = Rig::new();
    rig.ask(A, true);
    rig.change(B);
    rig.receive(A, Request::Release(1));
    assert!(!rig.leases.is_empty());
    rig.conditions.is_freezing = true;
    assert_eq!(rig.handle(LeaseEvent::RecallAll), [close_log(A)]);
    assert!(rig.leases.is_empty());
}

#[test]
fn r68_a_lease_that_ends_by_time_gets_no_journal() {
    let mut rig = Rig::new();
    rig.ask(A, false);
    rig.change(B);
    let effects = rig.timer_after(Duration::from_secs(3));
    assert_eq!(effects, [LeaseEffect::KeepRemovedFiles, LeaseEffect::ResumeDirectory(DIR)]);
    assert_eq!(rig.receive(A, Request::Release(1)), [LeaseEffect::ReleaseRemovedFiles]);
}
