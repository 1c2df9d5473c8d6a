//! Relief of overfull disks: a walk over the subtree that moves inline bodies to the fill shard (R83).
//!
//! 1. The subtree waits for its turn, and reads the next names of its walk from the pool.
//! 2. Each file becomes a job, which moves the body if it lies in an overfull shard.
//! 3. When these changes are durable, the turn ends. So the subtrees of a rank alternate, and clients work in between.
//!
//! The walk reads the pool and not the cache, so it may miss names or meet old ones. The next walk finds the former, and
//! the jobs check the latter.
//!
//! [`Relief`] takes events, and returns the effects that the actor has to carry out.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::Pacer;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::mds::{DentryRecord, FileKind};
use pando_proto::{Error, Ino};
use tokio::sync::OwnedSemaphorePermit;

use crate::backends::Page;
use crate::background::JobStatus;

/// Names in one page, and pages in one turn. A turn ends earlier when it has as many files as a page has names.
pub(in crate::subtree) const PAGE_NAMES: u32 = 64;
const MAX_PAGES_PER_TURN: usize = 32;
/// The pause when no shard can take bodies.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The end of the last effect of the relief.
pub(crate) enum ReliefEvent {
    /// The actor has started, or a rest is over.
    Resume,
    /// The subtree has the turn. The walk does not enter these roots of child subtrees.
    TurnBegan(Option<OwnedSemaphorePermit>, BTreeSet<Ino>),
    Scanned(Result<Page, Error>),
    /// No shard can take the bodies of these files at the moment.
    NoTarget(Vec<Ino>),
    Moved,
}

/// The next work of the actor for the relief.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum ReliefEffect {
    /// Wait until a disk needs relief, and no other subtree of the rank has the turn.
    AwaitTurn,
    /// Read the names of a directory after this one.
    Scan(Ino, Bytes),
    MoveBodies(Vec<Ino>),
    Rest(Duration),
}

/// The turn of a subtree.
#[derive(Default)]
struct Turn {
    _permit: Option<OwnedSemaphorePermit>,
    borders: BTreeSet<Ino>,
    began: Duration,
    pages: usize,
}

/// A depth-first walk over the names of a subtree.
#[derive(Default)]
struct Walk {
    /// The directories that are not done, each with the last name that was read. The walk continues with the last one.
    open: Vec<(Ino, Bytes)>,
    /// The files that were found, and have no job yet.
    files: Vec<Ino>,
    /// The time of all turns of this walk.
    time: Duration,
    has_failed: bool,
}

/// See the [module](self).
pub(in crate::subtree) struct Relief {
    root: Ino,
    status: JobStatus,
    walk: Walk,
    turn: Turn,
}

impl Relief {
    pub fn new(root: Ino, status: JobStatus) -> Self {
        Self { root, status, walk: Walk::default(), turn: Turn::default() }
    }

    /// Handles an event. The effect leads to the next event.
    #[must_use]
    pub fn handle(&mut self, event: ReliefEvent, now: Duration) -> ReliefEffect {
        match event {
            ReliefEvent::Resume => return ReliefEffect::AwaitTurn,
            ReliefEvent::TurnBegan(permit, borders) => {
                self.turn = Turn { _permit: permit, borders, began: now, pages: 0 };
                if self.walk.open.is_empty() && self.walk.files.is_empty() {
                    self.walk = Walk { open: vec![(self.root, Bytes::new())], ..Walk::default() };
                }
            }
            ReliefEvent::Scanned(Ok(page)) => self.add_page(page),
            ReliefEvent::Scanned(Err(error)) => {
                // The walk skips the directory.
                self.status.note_failure(&error);
                self.walk.has_failed = true;
                self.walk.open.pop();
                self.turn.pages = MAX_PAGES_PER_TURN;
            }
            ReliefEvent::NoTarget(files) => {
                self.walk.files = files;
                self.end_turn(now);
                return ReliefEffect::Rest(RETRY_DELAY);
            }
            ReliefEvent::Moved => return self.end_turn(now),
        }
        self.status.note_progress();
        let has_room = self.turn.pages < MAX_PAGES_PER_TURN && self.walk.files.len() < PAGE_NAMES as usize;
        match self.walk.open.last() {
            Some((dir, after)) if has_room => ReliefEffect::Scan(*dir, after.clone()),
            _ if self.walk.files.is_empty() => self.end_turn(now),
            _ => ReliefEffect::MoveBodies(std::mem::take(&mut self.walk.files)),
        }
    }

    /// Takes a page of the last open directory.
    fn add_page(&mut self, (records, next): Page) {
        let Walk { open, files, .. } = &mut self.walk;
        let Some((dir, _)) = open.pop() else { return };
        self.turn.pages += 1;
        if let Some(Key::Dentry(_, last)) = next.and(records.last()).and_then(|(key, _)| Key::decode(dir.shard(), key))
        {
            open.push((dir, last));
        }
        for dentry in records.iter().filter_map(|(_, value)| decode_record::<DentryRecord>(value).ok()) {
            let ino = Ino(dentry.ino);
            match dentry.kind() {
                FileKind::File => files.push(ino),
                FileKind::Directory if !self.turn.borders.contains(&ino) => open.push((ino, Bytes::new())),
                _ => {}
            }
        }
    }

    /// Leaves the turn to the other subtrees. A rest follows the last turn of a walk.
    fn end_turn(&mut self, now: Duration) -> ReliefEffect {
        self.walk.time += now.saturating_sub(std::mem::take(&mut self.turn).began);
        self.status.note_idle();
        if !self.walk.open.is_empty() || !self.walk.files.is_empty() {
            return ReliefEffect::AwaitTurn;
        }
        if !self.walk.has_failed {
            self.status.note_whole_pass();
        }
        ReliefEffect::Rest(Pacer::RELIEF.rest_after(self.walk.time))
    }
}

#[cfg(test)]
mod tests;
