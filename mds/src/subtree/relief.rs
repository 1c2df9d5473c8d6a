//! Relief of overfull disks: a walk over the subtree that moves inline bodies to the fill shard (R83).
//!
//! 1. The subtree waits for its turn, and reads the next names of its walk from the pool.
//! 2. Each file becomes a job, which moves the body if it lies in an overfull shard.
//! 3. When these changes are durable, the turn ends. So the subtrees of a rank alternate, and clients work in between.
//!
//! The walk reads the pool and not the cache, so it may miss names or meet old ones. The next walk finds the former, and
//! the jobs check the latter.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{DentryRecord, FileKind, OperationResult};
use pando_proto::{ClientId, Error, Ino};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep};

use super::actor::Subtree;
use super::job::{ReplyTo, Work};
use super::messages::Event;
use crate::backends::Records;

/// Names in one page, and pages in one turn. A turn ends earlier when it has as many files as a page has names.
const PAGE_NAMES: u32 = 64;
const MAX_PAGES_PER_TURN: usize = 32;
/// The pause when the pool fails, or when no shard can take bodies.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// After a whole walk, the subtree rests for this multiple of the time of its turns, and at least for this time. A disk
/// may be overfull because of other things than bodies.
const REST_FACTOR: u32 = 20;
const MIN_REST_TIME: Duration = Duration::from_secs(30);

/// A depth-first walk over the names of a subtree.
#[derive(Default)]
pub(crate) struct Walk {
    /// The directories that are not done, each with the last name that was read. The walk continues with the last one.
    open: Vec<(Ino, Bytes)>,
    /// The time of all turns of this walk.
    time: Duration,
}

/// The turn of a subtree, with the files that it has to look at.
pub(crate) struct ReliefTurn {
    walk: Walk,
    files: Vec<Ino>,
    began: Instant,
    permit: Option<OwnedSemaphorePermit>,
}

impl Walk {
    /// Returns the next files. The walk does not enter the directories in `borders`.
    async fn next_files(&mut self, records: &dyn Records, borders: &BTreeSet<Ino>) -> Result<Vec<Ino>, Error> {
        let mut files = Vec::new();
        for _ in 0..MAX_PAGES_PER_TURN {
            let Some((dir, after)) = self.open.last().cloned().filter(|_| files.len() < PAGE_NAMES as usize) else {
                break;
            };
            let (start, end) = Key::dentries_after(dir, &after);
            let (page, next) = records.scan(dir.shard(), start, end, PAGE_NAMES).await?;
            self.open.pop();
            if let Some(Key::Dentry(_, last)) = next.and(page.last()).and_then(|(key, _)| Key::decode(dir.shard(), key))
            {
                self.open.push((dir, last));
            }
            for dentry in page.iter().filter_map(|(_, value)| decode_record::<DentryRecord>(value).ok()) {
                let ino = Ino(dentry.ino);
                match dentry.kind() {
                    FileKind::File => files.push(ino),
                    FileKind::Directory if !borders.contains(&ino) => self.open.push((ino, Bytes::new())),
                    _ => {}
                }
            }
        }
        Ok(files)
    }
}

/// Returns the bytes of the body that a job has moved.
fn moved_bytes(result: &OperationResult) -> u64 {
    match &result.result {
        Some(Reply::Stat(reply)) => reply.attr.map_or(0, |attr| attr.size),
        _ => 0,
    }
}

impl Subtree {
    /// Waits for the next turn, and reads its files. A walk that is done begins anew.
    pub(super) fn await_relief_turn(&mut self, mut walk: Walk) {
        if walk.open.is_empty() {
            walk = Walk { open: vec![(self.own.root, Bytes::new())], time: Duration::ZERO };
        }
        let room = Rc::clone(&self.room);
        let records = Rc::clone(&self.backends.records);
        let maps = self.maps.clone();
        let subtree = self.own.subtree;
        self.spawn(async move {
            let permit = room.wait_for_relief_turn().await;
            let began = Instant::now();
            let borders = maps.current().children(subtree).map(|(_, child)| child.root).collect();
            let files = walk.next_files(&*records, &borders).await.unwrap_or_else(|error| {
                tracing::debug!(%subtree, %error, "the relief of a disk skips a directory");
                walk.open.pop();
                Vec::new()
            });
            Event::ReliefTurn(Box::new(ReliefTurn { walk, files, began, permit }))
        });
    }

    /// Starts the jobs of a turn, if a shard can take the bodies.
    pub(super) fn relieve(&mut self, mut turn: Box<ReliefTurn>) {
        self.update_placement();
        // These batches may use the reserve, so a full placement group would not refuse them (I9).
        if self.namespace.placement().fill_shard.is_none_or(|shard| self.space().is_full(shard)) {
            turn.permit = None;
            return self.spawn_timer(RETRY_DELAY, Event::ReliefTurn(turn));
        }
        let mut replies = Vec::new();
        for ino in std::mem::take(&mut turn.files) {
            let (sender, reply) = oneshot::channel();
            let job = self.new_job(Work::MoveBody(ino), ClientId(0), 0, ReplyTo::Unary(sender));
            self.enqueue(job);
            replies.push(reply);
        }
        let room = Rc::clone(&self.room);
        self.spawn(async move {
            room.note_relief(join_all(replies).await.iter().flatten().map(moved_bytes).sum());
            let ReliefTurn { mut walk, began, permit, .. } = *turn;
            drop(permit);
            walk.time += began.elapsed();
            if walk.open.is_empty() {
                sleep((walk.time * REST_FACTOR).max(MIN_REST_TIME)).await;
            }
            Event::ReliefTurnOver(walk)
        });
    }
}
