//! The purges without an actor: each test sends events, and compares the effects.

use super::PurgeEffect::{Admit, DeleteRecord, ReleaseReplies, StartTimer, WakeInode};
use super::PurgeEvent::{Awaited, Ended, Held, Resume, Timer};
use super::*;

const LIMIT: u64 = MAX_PURGES as u64;
const QUEUE: u64 = 10;
const URGENT_LIMIT: u64 = MAX_URGENT_PURGES as u64;

/// Returns a record that differs from those of other files.
fn record(ino: u64) -> PurgeRecord {
    PurgeRecord { generation: ino, ..PurgeRecord::default() }
}

fn durable(ino: u64, is_blocked: bool) -> PurgeEvent {
    PurgeEvent::Durable { ino: Ino(ino), record: record(ino), is_blocked }
}

fn start(ino: u64) -> PurgeEffect {
    PurgeEffect::Start(Ino(ino), record(ino))
}

/// Returns the effects of the end of a purge, after which these purges start.
fn end_then_start(ino: u64, next: &[u64]) -> Vec<PurgeEffect> {
    let mut effects = vec![DeleteRecord(Ino(ino)), ReleaseReplies(Ino(ino)), WakeInode(Ino(ino))];
    effects.extend(next.iter().copied().map(start));
    effects
}

/// Returns the purges of files 1 to `count` after a takeover. The first ones run.
fn at_the_limit(count: u64) -> Purges {
    let mut purges = Purges::new(QUEUE * CACHE_BYTES_PER_PURGE);
    for ino in 1..=count {
        purges.queue(Ino(ino), record(ino));
    }
    assert_eq!(purges.handle(Resume), (1..=LIMIT).map(start).collect::<Vec<_>>());
    purges
}

#[test]
fn i7_the_record_is_deleted_after_the_objects_and_before_operations_run() {
    let mut purges = Purges::new(QUEUE * CACHE_BYTES_PER_PURGE);
    assert_eq!(purges.handle(durable(9, false)), [start(9)]);
    assert_eq!(purges.handle(Ended(Ino(9))), [DeleteRecord(Ino(9)), ReleaseReplies(Ino(9)), WakeInode(Ino(9))]);
}

#[test]
fn i8_purges_beyond_the_limit_start_in_the_order_of_their_arrival() {
    let mut purges = at_the_limit(LIMIT);
    assert_eq!(purges.handle(durable(901, false)), []);
    assert_eq!(purges.handle(durable(900, false)), []);
    assert_eq!(purges.handle(Ended(Ino(5))), end_then_start(5, &[901]));
    assert_eq!(purges.handle(Ended(Ino(1))), end_then_start(1, &[900]));
}

#[test]
fn r86_each_ended_purge_admits_one_operation_to_a_long_queue() {
    let mut purges = at_the_limit(LIMIT + QUEUE - 1);
    assert!(!purges.is_crowded());
    purges.expect(1);
    assert!(purges.is_crowded());
    assert_eq!(purges.handle(durable(900, false)), []);
    assert!(purges.is_crowded());
    assert_eq!(purges.handle(Held), [StartTimer]);
    assert_eq!(purges.handle(Held), []);
    assert!(purges.handle(Ended(Ino(1))).contains(&Admit(1)));
}

#[test]
fn r86_nobody_waits_beyond_the_timer_or_for_purges_that_do_not_end() {
    let mut purges = at_the_limit(LIMIT + 2 * QUEUE);
    assert_eq!(purges.handle(Held), [StartTimer]);
    assert_eq!(purges.handle(Timer), [Admit(1)]);
    assert_eq!(purges.handle(durable(900, true)), [start(900)]);
    assert_eq!(purges.handle(Ended(Ino(900))), end_then_start(900, &[]));
    assert!(!purges.is_crowded(), "only an urgent purge has ended");
    assert_eq!(purges.handle(Ended(Ino(1))), end_then_start(1, &[LIMIT + 1]));
    assert!(purges.is_crowded());

    assert_eq!([Held, Held, Held, Held].map(|event| purges.handle(event).len()), [1, 0, 0, 0]);
    assert!(purges.handle(Ended(Ino(2))).contains(&Admit(1)));
    assert_eq!(purges.handle(Timer), [StartTimer], "nobody has waited for a whole period");
    assert_eq!(purges.handle(Held), []);
    assert!(purges.handle(Ended(Ino(3))).contains(&Admit(1)));
    assert_eq!(purges.handle(Timer), [Admit(2), StartTimer]);
    assert!(purges.is_crowded());
}

#[test]
fn r23_an_awaited_purge_passes_the_queue_and_runs_only_once() {
    let mut purges = at_the_limit(LIMIT + 2);
    assert_eq!(purges.handle(Awaited(Ino(LIMIT + 1))), [start(LIMIT + 1)]);
    assert_eq!(purges.handle(Awaited(Ino(LIMIT + 1))), []);
    assert_eq!(purges.handle(Ended(Ino(1))), end_then_start(1, &[]), "the urgent purge has taken the place");
    assert_eq!(purges.handle(Ended(Ino(2))), end_then_start(2, &[LIMIT + 2]));
}

#[test]
fn a_wait_for_a_file_without_a_queued_purge_starts_nothing() {
    let mut purges = at_the_limit(LIMIT + 1);
    assert_eq!(purges.handle(Awaited(Ino(1))), []);
    assert_eq!(purges.handle(Awaited(Ino(900))), []);
}

#[test]
fn i8_urgent_purges_have_a_higher_limit_and_start_first() {
    let mut purges = at_the_limit(LIMIT);
    assert_eq!(purges.handle(durable(900, false)), []);
    for ino in LIMIT + 1..=URGENT_LIMIT {
        assert_eq!(purges.handle(durable(ino, true)), [start(ino)]);
    }
    assert_eq!(purges.handle(durable(901, true)), []);
    assert_eq!(purges.handle(Ended(Ino(1))), end_then_start(1, &[901]));
    assert_eq!(purges.handle(Ended(Ino(2))), end_then_start(2, &[]));
}

fn range(from: u64, max_size: u64) -> PurgeRecord {
    PurgeRecord { object_size: 100, from, max_size, ..PurgeRecord::default() }
}

fn trim(kind: TrimKind, index: u64, offset: u64) -> Trim {
    Trim { kind, index, offset }
}

#[test]
fn r23_only_an_object_that_contains_the_new_end_is_truncated() {
    let all = |from, max_size| trims(range(from, max_size), |_| None).collect::<Vec<_>>();
    assert_eq!(all(0, 101), [trim(TrimKind::Delete, 0, 0), trim(TrimKind::Delete, 1, 0)]);
    assert_eq!(all(100, 200), [trim(TrimKind::Delete, 1, 0)]);
    assert_eq!(all(130, 300), [trim(TrimKind::Truncate, 1, 30), trim(TrimKind::Delete, 2, 0)]);
    assert_eq!(all(130, 150), [trim(TrimKind::Truncate, 1, 30)]);
    assert_eq!(all(0, 0), []);
}

#[test]
fn r23_a_sparse_file_needs_one_request_for_each_placement_group() {
    let first_index_per_pg = |indexes| {
        assert_eq!(indexes, 2..1 << 40);
        Some(vec![2, 5])
    };
    assert_eq!(
        trims(range(130, 100 << 40), first_index_per_pg).collect::<Vec<_>>(),
        [trim(TrimKind::Truncate, 1, 30), trim(TrimKind::DeleteFrom, 2, 0), trim(TrimKind::DeleteFrom, 5, 0)]
    );
}
