//! Move of a subtree to another rank (R12).
//!
//! The cache is copied while the subtree is served. Further rounds send what changed meanwhile. Only the few last
//! changes, and the open files, are sent while the subtree is frozen.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, settings};
use pando_proto::mds::{ImportFrame, OpenFiles};
use pando_proto::mon::{CommitMoveRequest, FinishedMove};
use pando_proto::{Error, Rank, Reason};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{FreezeGuard, OwnershipChange, check_no_sleeping_writer, propose_definite, propose_until_accepted};
use crate::ownership::Ownership;
use crate::subtree::{Export, ExportStep, ListOpenFiles, Part, ask};
use crate::supervisor::warm_caches::WarmCache;

/// Longest time for the destination to accept the last changes, while nothing is served.
const DELTA_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes of records in one frame of an import: what one turn can encode (R27).
const FRAME_BYTES: usize = 64 << 10;
/// Open handles in one frame, which then has about as many bytes.
const HANDLES_PER_FRAME: usize = 2048;
/// Frames that may wait to be sent.
const MAX_QUEUED_FRAMES: usize = 4;
/// Rounds of changes that are sent while operations run, at most.
const MAX_ROUNDS: u32 = 8;
/// The subtree is frozen when no more than so many changes are left.
const MAX_FROZEN_DELTA: usize = 64;
/// Bounds of the pause after each frame while operations run. The pause is as long as the frame took, so that clients
/// get half of the time.
const MIN_FRAME_PAUSE: Duration = Duration::from_millis(1);
const MAX_FRAME_PAUSE: Duration = Duration::from_millis(10);

/// A move that the map requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestedMove {
    pub move_id: u64,
    to: Rank,
}

/// Returns the move of this subtree that has begun in the map, unless it is the move `tried`.
pub(crate) fn wanted_move(map: &ClusterMap, own: Ownership, tried: u64) -> Option<RequestedMove> {
    let subtree = map.subtrees.get(&own.subtree)?;
    let is_new = subtree.move_id != 0 && subtree.move_id != tried;
    is_new.then_some(RequestedMove { move_id: subtree.move_id, to: subtree.moving_to })
}

/// Durations of the steps of a move, for the log.
#[derive(Debug, Default)]
struct MoveTimings {
    copy: Duration,
    items: usize,
    rounds: u32,
    round_items: usize,
    rounds_took: Duration,
    drain: Duration,
    delta: Duration,
    delta_items: usize,
    commit: Duration,
    map: Duration,
}

/// Returns milliseconds with one decimal.
pub(crate) fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 10_000.0).round() / 10.0
}

impl MoveTimings {
    /// Returns the time in which clients had to give up their leases, or had to wait.
    fn pause(&self) -> Duration {
        self.drain + self.delta + self.commit + self.map
    }

    fn log(&self, change: &OwnershipChange, wanted: RequestedMove) {
        tracing::info!(
            subtree = %change.own.subtree, to = %wanted.to, move_id = wanted.move_id,
            copy_ms = millis(self.copy), items = self.items,
            rounds = self.rounds, rounds_ms = millis(self.rounds_took), round_items = self.round_items,
            drain_ms = millis(self.drain), delta_ms = millis(self.delta), delta_items = self.delta_items,
            commit_ms = millis(self.commit), map_ms = millis(self.map),
            frozen_ms = millis(self.pause()),
            "a subtree was moved"
        );
    }
}

/// Moves the subtree to another rank. If that fails, the move is cancelled, and this rank serves the subtree as
/// before.
pub(crate) async fn move_subtree(change: OwnershipChange, wanted: RequestedMove) -> Option<WarmCache> {
    let subtree = change.own.subtree;
    let activity = &change.context.deps.loads.activity;
    match change.run_move(wanted).await {
        Ok(timings) => {
            timings.log(&change, wanted);
            let pause_micros = timings.pause().as_micros() as u64;
            activity.lock().count_move(FinishedMove {
                subtree: subtree.0,
                move_id: wanted.move_id,
                to: wanted.to.0,
                pause_micros,
            });
        }
        Err(error) => {
            activity.lock().failed_moves.inc();
            tracing::warn!(%subtree, to = %wanted.to, move_id = wanted.move_id, %error, "a move was given up");
            // R12: a proposed and refused move was cancelled already.
            let cancelled = change.committing.replace(false);
            let _ = change.address.send(Export(ExportStep::Cancel, oneshot::channel().0)).await;
            let mons = Rc::clone(&change.context.deps.backends.mons);
            if !cancelled {
                // The map refuses this only if the move has ended already.
                let _ = propose_definite(|| mons.cancel_move(subtree, wanted.move_id)).await;
            }
        }
    }
    None
}

impl OwnershipChange {
    /// Copies the cache, and commits the move to the map.
    async fn run_move(&self, wanted: RequestedMove) -> Result<MoveTimings, Error> {
        let mut timings = MoveTimings::default();
        let guard = self.copy_cache(wanted, &mut timings).await?;
        let request = CommitMoveRequest {
            subtree: self.own.subtree.0,
            from: self.context.registry.rank.0,
            epoch: self.own.epoch.0,
            move_id: wanted.move_id,
        };
        let mons = Rc::clone(&self.context.deps.backends.mons);
        // From here on the subtree stays frozen until the outcome is known.
        self.committing.set(true);
        guard.commit_freeze();
        let began = Instant::now();
        let epoch = match propose_definite(|| mons.commit_move(request)).await {
            Ok(epoch) => epoch,
            Err(error) => {
                self.cancel_refused_move(wanted, guard).await;
                return Err(error);
            }
        };
        timings.commit = began.elapsed();
        self.await_map(epoch).await;
        timings.map = began.elapsed().saturating_sub(timings.commit);
        Ok(timings)
    }

    /// Cancels a move whose commit was refused. R12: an earlier attempt may have been accepted all the same, and the
    /// subtree may have moved on since. So the subtree thaws only when this rank has the map with the outcome.
    async fn cancel_refused_move(&self, wanted: RequestedMove, guard: FreezeGuard) {
        let mons = Rc::clone(&self.context.deps.backends.mons);
        match propose_until_accepted(|| mons.cancel_move(self.own.subtree, wanted.move_id)).await {
            Ok(epoch) => {
                self.await_map(epoch).await;
                guard.thaw();
            }
            // The move was committed, or the subtree no longer exists. The next map ends the actor.
            Err(error) if matches!(error.reason, Reason::StaleEpoch | Reason::UnknownId) => {}
            Err(_) => guard.thaw(),
        }
    }

    /// Copies the cache. The subtree is frozen when this succeeds.
    async fn copy_cache(&self, wanted: RequestedMove, timings: &mut MoveTimings) -> Result<FreezeGuard, Error> {
        let map = self.context.deps.map.current();
        let to = map.ranks.get(&wanted.to).filter(|rank| rank.up);
        let to = to.ok_or_else(|| Error::new(Reason::Unavailable, format!("{} is down", wanted.to)))?;
        let transfer =
            CacheTransfer { change: self, wanted, address: &to.address, frames: Cell::new(0), items: Cell::new(0) };
        check_no_sleeping_writer(&self.address).await?;
        // Before the freeze, the destination has the whole cache and nearly all later changes.
        let began = Instant::now();
        // A saturated rank needs relief soon. The destination can read the bodies from the OSDs.
        let saturation = map.setting_u64(settings::BALANCER_SATURATION_PERMILLE);
        let has_bodies = u64::from(self.context.deps.loads.busy_permille()) < saturation;
        transfer.send(ExportStep::Slice { bytes: FRAME_BYTES, has_bodies }).await?;
        (timings.copy, timings.items) = (began.elapsed(), transfer.items.take());
        let mut pending_changes = self.pending_changes().await?;
        while pending_changes > MAX_FROZEN_DELTA && timings.rounds < MAX_ROUNDS {
            transfer.send(ExportStep::Round(FRAME_BYTES)).await?;
            timings.rounds += 1;
            let before = std::mem::replace(&mut pending_changes, self.pending_changes().await?);
            if pending_changes > before / 2 {
                // Clients change the cache about as fast as it is sent: more rounds gain nothing.
                break;
            }
        }
        (timings.rounds_took, timings.round_items) =
            (began.elapsed().saturating_sub(timings.copy), transfer.items.take());
        let began = Instant::now();
        let guard = FreezeGuard::sparing_sleepers(&self.address, true).await?;
        timings.drain = began.elapsed();
        let sent = tokio::time::timeout(DELTA_TIMEOUT, transfer.send(ExportStep::Delta(FRAME_BYTES))).await;
        sent.map_err(|_| Error::new(Reason::Timeout, "the destination did not take the copy in time"))??;
        (timings.delta, timings.delta_items) = (began.elapsed().saturating_sub(timings.drain), transfer.items.take());
        Ok(guard)
    }

    async fn export_part(&self, step: ExportStep) -> Result<Part, Error> {
        ask(&self.address, |reply| Export(step, reply)).await
    }

    /// Returns the number of changes that were not sent yet.
    async fn pending_changes(&self) -> Result<usize, Error> {
        Ok(self.export_part(ExportStep::Look).await?.pending_changes)
    }
}

/// A copy of the cache that is being sent.
struct CacheTransfer<'a> {
    change: &'a OwnershipChange,
    wanted: RequestedMove,
    address: &'a str,
    /// Number of frames that were sent.
    frames: Cell<u64>,
    items: Cell<usize>,
}

impl CacheTransfer<'_> {
    /// Sends a part of the cache, and waits until the destination has it.
    async fn send(&self, step: ExportStep) -> Result<(), Error> {
        let (frames, receiver) = mpsc::channel(MAX_QUEUED_FRAMES);
        let importing = self.change.context.deps.backends.peers.import(self.address.to_owned(), receiver);
        tokio::pin!(importing);
        tokio::select! {
            taken = &mut importing => {
                taken?;
                return Err(Error::new(Reason::Internal, "the destination closed the copy early"));
            }
            sent = self.send_part(&frames, step) => sent?,
        }
        drop(frames);
        importing.await.map(drop)
    }

    async fn send_part(&self, frames: &mpsc::Sender<ImportFrame>, step: ExportStep) -> Result<(), Error> {
        let last = matches!(step, ExportStep::Delta(_));
        loop {
            let began = Instant::now();
            let Some(items) = self.change.export_part(step).await?.items else {
                return if last { self.send_open_files(frames).await } else { Ok(()) };
            };
            self.send_frame(frames, ImportFrame { items, ..ImportFrame::default() }).await?;
            if !last {
                tokio::time::sleep(began.elapsed().clamp(MIN_FRAME_PAUSE, MAX_FRAME_PAUSE)).await;
            }
        }
    }

    /// Sends the open files of the frozen subtree, and ends the copy (R19).
    async fn send_open_files(&self, frames: &mpsc::Sender<ImportFrame>) -> Result<(), Error> {
        let mut rest = ask(&self.change.address, ListOpenFiles).await?;
        for handles in std::mem::take(&mut rest.handles).chunks(HANDLES_PER_FRAME) {
            let open_files = Some(OpenFiles { handles: handles.to_vec(), ..OpenFiles::default() });
            self.send_frame(frames, ImportFrame { open_files, ..ImportFrame::default() }).await?;
        }
        self.send_frame(frames, ImportFrame { open_files: Some(rest), last: true, ..ImportFrame::default() }).await
    }

    /// Adds the identity of the copy and the next number to a frame, and sends it.
    async fn send_frame(&self, frames: &mpsc::Sender<ImportFrame>, frame: ImportFrame) -> Result<(), Error> {
        let Ownership { subtree, epoch, .. } = self.change.own;
        let number = self.frames.replace(self.frames.get() + 1);
        self.items.set(self.items.get() + frame.items.len());
        let frame = ImportFrame { subtree: subtree.0, epoch: epoch.0, move_id: self.wanted.move_id, number, ..frame };
        let lost = |_| Error::new(Reason::Unavailable, "the destination takes no more of the copy");
        frames.send(frame).await.map_err(lost)
    }
}
