use pando_proto::mds::operation::Op;
use pando_proto::mds::{FileLock, LockKind, LockRequest, Operation, Target};

use super::*;
use crate::cache::state::parts::mappings::{ClaimLock, claim_request};

fn with_deferred_claim() -> Fixture {
    let mut cache = Fixture::with_lease(true);
    assert_eq!(cache.step(|state| assert_eq!(Claims::begin(state, FILE), Some(ClaimLock::Deferred))), []);
    cache
}

#[test]
fn r168_a_claim_under_an_exclusive_lease_costs_no_entry() {
    let mut cache = with_deferred_claim();
    assert_eq!(cache.step(|state| Claims::of(state).end(FILE)), []);
    assert_eq!((cache.state.mappings.lock_of(FILE), cache.state.last_batch), (None, BatchId(0)));
}

#[test]
fn r168_a_recall_stores_the_claim_and_its_last_open_releases_it() {
    let mut cache = with_deferred_claim();
    cache.receive(Event::Recall(Recall { id: 1, dirs: vec![DIR.0], ..Recall::default() }));
    let op = Some(Op::Lock(claim_request(FILE, LockKind::Write, 0)));
    assert_eq!(
        cache.step(|state| state.send_log(SUBTREE)),
        [send_log([entry(0, Action::Operation(Operation { op }))])]
    );
    assert_eq!(Claims::begin(&mut cache.state, FILE), Some(ClaimLock::Stored));
    assert_eq!(cache.step(|state| Claims::of(state).end(FILE)), []);
    assert_eq!(cache.step(|state| Claims::of(state).end(FILE)), [Effect::ReleaseClaim(FILE)]);
    assert_eq!(Claims::begin(&mut cache.state, FILE), None, "the next claim waits for the release");
}

#[test]
fn r168_the_periodic_work_stores_a_claim() {
    let mut cache = with_deferred_claim();
    cache.state.tick();
    assert_eq!(cache.state.mappings.lock_of(FILE), Some(ClaimLock::Stored));
}

#[test]
fn r168_the_lock_of_a_program_stores_the_claim() {
    let mut cache = with_deferred_claim();
    let lock = Some(FileLock { owner: 1, kind: LockKind::Read.into(), end: 9, ..FileLock::default() });
    let target = Some(Target { base: FILE.0, ..Target::default() });
    cache.state.run_on_copy(FILE, &Op::Lock(LockRequest { target, lock, ..LockRequest::default() })).unwrap();
    assert_eq!(cache.state.mappings.lock_of(FILE), Some(ClaimLock::Stored));
    assert_eq!(cache.state.copy.inode(FILE).unwrap().locks.len(), 2);
}

#[test]
fn r168_a_lost_log_takes_a_claim_along_and_is_no_loss() {
    for is_in_log in [false, true] {
        let mut cache = with_deferred_claim();
        if is_in_log {
            cache.state.store_claim(FILE);
        }
        cache.state.receive(SUBTREE, 1, Event::Revoked("silent".into())).unwrap_err();
        assert_eq!(cache.state.mappings.lock_of(FILE), Some(ClaimLock::Lost));
        assert!(!cache.state.has_losses());
    }
}
