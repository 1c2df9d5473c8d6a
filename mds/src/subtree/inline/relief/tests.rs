//! The relief without an actor: each test sends events, and compares the effects. Times are in seconds.

use std::sync::Arc;

use pando_proto::Reason;
use tokio::sync::Semaphore;

use super::ReliefEffect::{AwaitTurn, MoveBodies};
use super::ReliefEvent::{Moved, NoTarget, Resume, Scanned, TurnBegan};
use super::*;
use crate::background::{Job, JobBoard};
use crate::subtree::tests::rig::*;

const ROOT: u64 = OWN.root.0;
const BORDER: u64 = 66;

fn scan(dir: u64, after: &'static str) -> ReliefEffect {
    ReliefEffect::Scan(Ino(dir), after.into())
}

fn rest(seconds: u64) -> ReliefEffect {
    ReliefEffect::Rest(Duration::from_secs(seconds))
}

/// Returns a page whose names are the inode numbers.
fn page(dir: u64, entries: &[(u64, FileKind)], has_more: bool) -> ReliefEvent {
    let record = |(ino, kind): &(u64, FileKind)| {
        let dentry = DentryRecord { ino: *ino, kind: *kind as i32, ..DentryRecord::default() };
        (Key::Dentry(Ino(dir), ino.to_string().into()).encode(), encode(&dentry))
    };
    Scanned(Ok((entries.iter().map(record).collect(), has_more.then(Bytes::new))))
}

struct Rig {
    relief: Relief,
    board: JobBoard,
    turn: Arc<Semaphore>,
}

impl Rig {
    /// Returns a subtree whose first turn has begun.
    fn new() -> Self {
        let board = board();
        let relief = Relief::new(OWN.root, board.add(Job::Relief, OWN.subtree));
        let mut rig = Self { relief, board, turn: Arc::new(Semaphore::new(1)) };
        assert_eq!(rig.begin_turn(0), scan(ROOT, ""));
        rig
    }

    fn send(&mut self, seconds: u64, event: ReliefEvent) -> ReliefEffect {
        let effect = self.relief.handle(event, Duration::from_secs(seconds));
        let is_waiting = matches!(effect, AwaitTurn | ReliefEffect::Rest(_));
        assert_eq!(self.turn.available_permits(), usize::from(is_waiting), "the turn during {effect:?}");
        effect
    }

    fn begin_turn(&mut self, seconds: u64) -> ReliefEffect {
        assert_eq!(self.send(seconds, Resume), AwaitTurn);
        self.send(seconds, TurnBegan(Arc::clone(&self.turn).try_acquire_owned().ok(), [Ino(BORDER)].into()))
    }
}

#[test]
fn r83_a_walk_finds_the_files_of_its_subtree_and_rests_for_a_multiple_of_its_turns() {
    use FileKind::{Directory, File, Symlink};
    let mut rig = Rig::new();
    let first = page(ROOT, &[(10, File), (11, Directory), (12, Symlink), (BORDER, Directory)], true);
    assert_eq!(rig.send(0, first), scan(11, ""));
    let many: Vec<_> = (101..=163).map(|ino| (ino, File)).collect();
    assert_eq!(rig.send(0, page(11, &many, false)), MoveBodies([10].into_iter().chain(101..=163).map(Ino).collect()));
    assert_eq!((rig.send(2, Moved), status_on(&rig.board).0), (AwaitTurn, false));

    assert_eq!(rig.begin_turn(100), scan(ROOT, "66"));
    assert_eq!(rig.send(100, page(ROOT, &[(70, File)], false)), MoveBodies(vec![Ino(70)]));
    assert_eq!((rig.send(101, Moved), status_on(&rig.board)), (rest(60), (true, String::new())));

    assert_eq!(rig.begin_turn(200), scan(ROOT, ""));
    assert_eq!(rig.send(200, page(ROOT, &[], false)), rest(30));
}

#[test]
fn r83_a_turn_without_files_ends_after_some_pages() {
    let mut rig = Rig::new();
    for _ in 1..MAX_PAGES_PER_TURN {
        assert_eq!(rig.send(0, page(ROOT, &[(12, FileKind::Symlink)], true)), scan(ROOT, "12"));
    }
    assert_eq!(rig.send(0, page(ROOT, &[(13, FileKind::Symlink)], true)), AwaitTurn);
    assert_eq!(rig.begin_turn(0), scan(ROOT, "13"));
}

#[test]
fn r83_files_without_a_target_wait_for_the_next_turn() {
    let mut rig = Rig::new();
    assert_eq!(rig.send(0, page(ROOT, &[(10, FileKind::File)], false)), MoveBodies(vec![Ino(10)]));
    assert_eq!((rig.send(0, NoTarget(vec![Ino(10)])), status_on(&rig.board).0), (rest(1), false));
    assert_eq!(rig.begin_turn(1), MoveBodies(vec![Ino(10)]));
    assert_eq!(rig.send(1, Moved), rest(30));
}

#[test]
fn r83_a_walk_skips_an_unreadable_directory_and_is_not_whole() {
    let mut rig = Rig::new();
    let failure = Error::new(Reason::Unavailable, "the pool is down");
    assert_eq!(rig.send(0, page(ROOT, &[(10, FileKind::Directory), (11, FileKind::Directory)], false)), scan(11, ""));
    assert_eq!(rig.send(0, Scanned(Err(failure.clone()))), AwaitTurn);
    assert_eq!(rig.begin_turn(0), scan(10, ""));
    assert_eq!((rig.send(0, page(10, &[], false)), status_on(&rig.board)), (rest(30), (false, failure.to_string())));
}
