//! The orphans without an actor: each test sends events, and compares the effects.

use super::OrphanEffect::{EndGrace, EndReclaims, Pause, Remove};
use super::OrphanEvent::{CheckGrace, Failed, GraceEnded, PauseOver, Removed, Unused};
use super::*;

const LIMIT: u64 = MAX_ORPHAN_REMOVALS as u64;

/// Returns orphans 1 to `count`, of which the first ones are being removed.
fn at_the_limit(count: u64) -> Orphans {
    let mut orphans = Orphans::restore((1..=count).map(Ino).collect());
    let first: Vec<_> = (1..=LIMIT).map(Ino).map(Remove).collect();
    assert_eq!(orphans.handle(GraceEnded(Vec::new())), first);
    orphans
}

#[test]
fn r19_found_orphans_wait_for_all_reclaims_and_silent_holders() {
    let mut orphans = Orphans::restore([Ino(7), Ino(3)].into());
    assert_eq!(orphans.handle(CheckGrace { awaits_reclaims: true, has_silent_holders: false }), []);
    assert_eq!(orphans.handle(CheckGrace { awaits_reclaims: true, has_silent_holders: true }), []);
    assert_eq!(orphans.handle(CheckGrace { awaits_reclaims: false, has_silent_holders: true }), [EndReclaims]);
    assert_eq!(orphans.handle(CheckGrace { awaits_reclaims: false, has_silent_holders: false }), [EndGrace]);
    assert_eq!(orphans.handle(GraceEnded(vec![Ino(5), Ino(7)])), [Remove(Ino(3)), Remove(Ino(5)), Remove(Ino(7))]);
    assert_eq!(orphans.handle(GraceEnded(Vec::new())), [], "a second grace period finds nothing");
}

#[test]
fn r19_an_unused_orphan_does_not_start_the_removal_of_found_ones() {
    let mut orphans = Orphans::restore([Ino(3)].into());
    assert_eq!(orphans.handle(Unused(Ino(9))), [Remove(Ino(9))]);
    assert_eq!(orphans.handle(Removed), []);
}

#[test]
fn i8_a_removal_beyond_the_limit_waits_for_the_end_of_another() {
    let mut orphans = at_the_limit(LIMIT + 1);
    assert_eq!(orphans.handle(Unused(Ino(900))), []);
    assert_eq!(orphans.handle(Removed), [Remove(Ino(LIMIT + 1))]);
    assert_eq!(orphans.handle(Removed), [Remove(Ino(900))]);
    assert_eq!(orphans.handle(Removed), []);
}

#[test]
fn i7_failures_share_one_pause_in_which_no_removal_begins() {
    let mut orphans = Orphans::default();
    assert_eq!(orphans.handle(GraceEnded(vec![Ino(1), Ino(2), Ino(3)])), [1, 2, 3].map(Ino).map(Remove));
    assert_eq!(orphans.handle(Failed(Ino(2))), [Pause(ORPHAN_RETRY_DELAY)]);
    assert_eq!(orphans.handle(Failed(Ino(1))), []);
    assert_eq!(orphans.handle(Unused(Ino(9))), []);
    assert_eq!(orphans.handle(Removed), []);
    assert_eq!(orphans.handle(PauseOver), [9, 1, 2].map(Ino).map(Remove));
    assert_eq!(orphans.handle(Failed(Ino(1))), [Pause(ORPHAN_RETRY_DELAY)], "the next failure pauses again");
}

#[test]
fn i7_a_failed_orphan_is_tried_again_after_all_others() {
    let mut orphans = at_the_limit(LIMIT + 2);
    assert_eq!(orphans.handle(Failed(Ino(1))), [Pause(ORPHAN_RETRY_DELAY)]);
    assert_eq!(orphans.handle(PauseOver), [Remove(Ino(LIMIT + 1))]);
    assert_eq!(orphans.handle(Removed), [Remove(Ino(LIMIT + 2))]);
    assert_eq!(orphans.handle(Removed), [Remove(Ino(1))]);
}
