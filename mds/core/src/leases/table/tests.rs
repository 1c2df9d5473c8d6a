use super::LeaseRequest::{Denied, Recall, Wait};
use super::*;

const A: ClientId = ClientId(1);
const B: ClientId = ClientId(2);
const C: ClientId = ClientId(3);
const DIR: Ino = Ino(7);
const NOW: Duration = Duration::from_secs(5);

fn conflict(holder: ClientId, keeps_shared: bool) -> Conflict {
    Conflict { dir: DIR, holder, keeps_shared }
}

fn read() -> Access {
    Access { read: [DIR][..].into(), ..Access::default() }
}

fn change() -> Access {
    Access { changed: [DIR][..].into(), ..read() }
}

/// Returns a table in which A has just got a lease.
fn with_turn_of_a(exclusive: bool) -> LeaseTable {
    let mut table = LeaseTable::default();
    table.grant(A, DIR, exclusive, NOW);
    table
}

#[test]
fn r29_a_change_ends_all_leases_and_delays_new_ones() {
    let mut table = LeaseTable::default();
    [A, B].into_iter().for_each(|holder| table.insert(holder, DIR, false));
    assert_eq!(table.conflicts(B, &read(), NOW), []);
    assert_eq!(table.conflicts(B, &change(), NOW), [conflict(A, false), conflict(B, false)]);
    assert!(table.remove(A, DIR) && table.remove(B, DIR));
    assert_eq!(table.request(A, DIR, false, NOW), Denied);
    assert_eq!(table.request(A, DIR, false, NOW + SHORT_BACKOFF), Recall(vec![]));
    table.forget_backoffs(NOW + SHORT_BACKOFF);
    assert_eq!(table.bytes(), 0);
}

#[test]
fn r67_a_lease_is_wanted_once_during_its_turn_and_recalled_after_it() {
    let mut table = with_turn_of_a(true);
    let end = NOW + TURN_TIME;
    assert_eq!(table.request(B, DIR, true, NOW), Wait(end, vec![conflict(A, false)]));
    assert_eq!(table.request(B, DIR, true, NOW), Wait(end, vec![]));
    assert_eq!(table.request(B, DIR, true, end), Recall(vec![conflict(A, false)]));
    table.remove(A, DIR);
    table.grant(B, DIR, true, end);
    assert_eq!(table.request(A, DIR, false, end), Wait(end + TURN_TIME, vec![conflict(B, true)]));
}

#[test]
fn r67_a_new_reader_does_not_overtake_a_writer_that_waits() {
    let mut table = with_turn_of_a(false);
    assert_eq!(table.request(C, DIR, false, NOW), Recall(vec![]));
    assert_eq!(table.request(B, DIR, true, NOW), Wait(NOW + TURN_TIME, vec![conflict(A, false)]));
    assert_eq!(table.request(C, DIR, false, NOW), Wait(NOW + TURN_TIME, vec![]));
    assert_eq!(table.request(A, DIR, true, NOW), Wait(NOW + TURN_TIME, vec![]));
}

#[test]
fn r67_turns_get_shorter_with_more_writers_and_end_with_too_many() {
    let mut table = with_turn_of_a(true);
    for client in 2..=5 {
        assert!(matches!(table.request(ClientId(client), DIR, true, NOW), Wait(..)));
    }
    assert_eq!(table.contended[&DIR].turn_time(NOW), TURN_TIME / 2);
    for client in 6..=17 {
        assert!(matches!(table.request(ClientId(client), DIR, true, NOW), Wait(..)));
    }
    assert_eq!(table.contended[&DIR].turn_time(NOW), TURN_TIME / 4);
    assert_eq!(table.request(ClientId(18), DIR, true, NOW), Denied);
    assert_eq!(table.request(B, DIR, true, NOW + TURN_TIME), Denied);
}

#[test]
fn r67_more_than_four_writers_take_turns_only_while_these_have_many_changes() {
    for (writers, changes, goes_on) in [(8, 50, true), (8, 2, false), (4, 2, true)] {
        let mut table = with_turn_of_a(true);
        let mut answers = Vec::new();
        for _ in 0..20 {
            answers.extend((2..2 + writers).map(|client| table.request(ClientId(client), DIR, true, NOW)));
            (0..changes).for_each(|_| table.note_change(DIR));
            table.grant(A, DIR, true, NOW);
        }
        assert_eq!(!answers.contains(&Denied), goes_on);
    }
}

#[test]
fn r67_an_ordinary_request_waits_for_no_turn() {
    let mut table = with_turn_of_a(true);
    assert_eq!(table.conflicts(B, &read(), NOW), [conflict(A, true)]);
    table.insert(A, DIR, false);
    assert_eq!(table.request(A, DIR, true, NOW), Denied, "the reader came at once, so it will come again");

    let mut table = with_turn_of_a(true);
    let later = NOW + STEADY_READ_TIME;
    assert_eq!(table.conflicts(B, &read(), later), [conflict(A, true)]);
    table.insert(A, DIR, false);
    assert_eq!(table.request(A, DIR, true, later), Wait(later + READ_BACKOFF, vec![]));
}

#[test]
fn r29_a_slow_recall_delays_the_next_lease_for_longer() {
    for (recall_millis, backoff_millis) in [(1, 100), (30, 300), (2000, 1000)] {
        let mut table = with_turn_of_a(false);
        table.conflicts(B, &change(), NOW);
        table.remove(A, DIR);
        let ended = NOW + Duration::from_millis(recall_millis);
        table.delay_backoff(DIR, NOW, ended);
        let allowed = ended + Duration::from_millis(backoff_millis);
        assert_eq!(table.request(A, DIR, false, allowed - Duration::from_nanos(1)), Denied);
        assert_eq!(table.request(A, DIR, false, allowed), Recall(vec![]));
    }
}

#[test]
fn r67_a_reader_that_comes_at_the_end_of_a_wanted_turn_gets_none() {
    let mut table = with_turn_of_a(false);
    let end = NOW + TURN_TIME;
    assert_eq!(table.request(B, DIR, true, NOW), Wait(end, vec![conflict(A, false)]));
    table.grant(C, DIR, false, end);
    assert_eq!(table.request(B, DIR, true, end), Recall(vec![conflict(A, false), conflict(C, false)]));
}

#[test]
fn r67_the_first_lock_shortens_the_pause_after_too_many_writers() {
    let mut table = with_turn_of_a(true);
    let answers = Vec::from_iter((2..20).map(|client| table.request(ClientId(client), DIR, true, NOW)));
    assert_eq!(answers.last(), Some(&Denied));
    table.remove(A, DIR);
    assert_eq!(table.request(B, DIR, true, NOW + SHORT_BACKOFF), Denied);
    table.note_lock(DIR, NOW);
    assert_eq!(table.request(B, DIR, true, NOW + SHORT_BACKOFF), Recall(vec![]));
}

#[test]
fn r67_a_slow_recall_interrupts_the_turns_of_locking_writers_only_briefly() {
    for (has_locks, has_turns, expected) in [(true, true, Recall(vec![])), (false, true, Denied), (true, false, Denied)]
    {
        let mut table = with_turn_of_a(true);
        if has_turns {
            table.request(B, DIR, true, NOW);
        }
        table.conflicts(A, &change(), NOW);
        if has_locks {
            table.note_lock(DIR, NOW);
        }
        table.remove(A, DIR);
        let end = NOW + TURN_TIME;
        table.delay_backoff(DIR, NOW, end);
        assert_eq!(table.request(B, DIR, true, end + SHORT_BACKOFF), expected);
    }
}
