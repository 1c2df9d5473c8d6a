//! Reclaims: the client registers its open handles with new owners of subtrees (R19).
//!
//! 1. A subtree gets a new owner, a new epoch, or its rank gets a new process. The new owner asks each session that may
//!    have handles there. After a failover it knows none of them, and keeps unlinked files until all have answered.
//! 2. The client sends its handles in the subtree, in Reclaim requests.
//! 3. The client ends the reclaim with an empty request, also if it has no handles there. The owner then closes the
//!    handles that the client has not named.
//!
//! Reclaims run in the background. Only operations by handle wait for them.

use std::sync::Arc;
use std::time::Duration;

use pando_proto::mds::{
    KeepAlive, Operation, OperationResult, ReclaimRequest, ReclaimResponse, ReclaimedHandle, Request, operation::Op,
    operation_result::Result as Answer,
};
use pando_proto::{Epoch, Errno, Error, Reason, SubtreeId};
use pando_rpc::Backoff;

use super::call::{CallResult, Destination};
use super::connection::Reply;
use super::handles::{NextStep, OwnerIncarnation, Readiness, unknown_subtree_error};
use super::outgoing::Message;
use super::{ConnectedOwner, Session, not_owner_error};

/// Time limit for one Reclaim request, with its retries.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Largest number of handles in one Reclaim request.
pub(super) const HANDLES_PER_RECLAIM: usize = 4096;
/// Largest number of subtrees that a new handle is followed through.
const MAX_HOPS: usize = 16;

impl Session {
    /// Starts the reclaims that a new map or a Welcome has made necessary.
    pub(super) fn start_due_reclaims(self: &Arc<Self>) {
        let map = self.map.current();
        let due = self.handles.lock().take_due(&map);
        for subtree in due {
            self.start_reclaim(subtree);
        }
    }

    pub(super) fn start_reclaim(self: &Arc<Self>, subtree: SubtreeId) {
        let session = Arc::clone(self);
        pando_rpc::spawn(async move { session.shutdown.run_until_stopped(session.reclaim(subtree)).await });
    }

    /// Waits until the owner of a subtree knows our handles.
    ///
    /// Errors: the map does not have the subtree; the session has ended.
    pub(super) async fn wait_until_reclaimed(self: &Arc<Self>, subtree: SubtreeId) -> Result<(), Error> {
        loop {
            let map = self.map.current();
            let readiness = self.handles.lock().readiness(&map, subtree);
            let mut finished_round = match readiness {
                Readiness::Ready => return Ok(()),
                Readiness::Unknown => return Err(unknown_subtree_error(subtree)),
                Readiness::Wait { finished_round, start } => {
                    if start {
                        self.start_reclaim(subtree);
                    }
                    finished_round
                }
            };
            tokio::select! {
                _ = finished_round.changed() => {}
                () = self.shutdown.stopped() => return Err(self.closed_error()),
            }
        }
    }

    /// Repeats a reclaim until the present owner has received everything, or the subtree does not exist any more.
    async fn reclaim(self: &Arc<Self>, subtree: SubtreeId) {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let reached = self.try_reclaim(subtree).await;
            let reached =
                reached.inspect_err(|error| tracing::debug!(%subtree, %error, "handles are not reclaimed yet"));
            let map = self.map.current();
            if self.handles.lock().finish_reclaim(&map, subtree, reached.ok()) {
                return;
            }
            self.wait_for_newer_map(backoff.next_pause()).await;
        }
    }

    /// Sends all handles, and then the empty request that ends the reclaim.
    async fn try_reclaim(self: &Arc<Self>, subtree: SubtreeId) -> Result<OwnerIncarnation, Error> {
        let owner = self.connect_to_owner(subtree).await?;
        if owner.subtree != subtree {
            return Err(unknown_subtree_error(subtree));
        }
        let incarnation =
            OwnerIncarnation { rank: owner.rank, incarnation: owner.stream.incarnation, epoch: owner.epoch };
        // The epoch stays the same during the reclaim. So two reclaims that wait for each other end also while maps
        // change.
        let since_epoch = self.map.current().epoch;
        loop {
            let handles = self.handles.lock().begin_round(&self.map.current(), subtree);
            for handles in handles.chunks(HANDLES_PER_RECLAIM) {
                self.send_handles(&owner, handles).await?;
            }
            if !self.handles.lock().finish_round(subtree, incarnation) {
                continue;
            }
            match self.wait_for_other_owners(subtree, incarnation, since_epoch).await {
                NextStep::RepeatRound => {}
                NextStep::SendEnd => {
                    self.send_handles(&owner, &[]).await?;
                    return Ok(incarnation);
                }
                NextStep::Done => return Ok(incarnation),
                NextStep::WaitForOthers(_) | NextStep::OwnerChanged => return Err(not_owner_error(owner.rank)),
            }
        }
    }

    /// Waits for the reclaims of other subtrees where the session has handles.
    /// [`Handles::next_step`](super::handles::Handles::next_step) explains why.
    async fn wait_for_other_owners(
        self: &Arc<Self>,
        subtree: SubtreeId,
        incarnation: OwnerIncarnation,
        since_epoch: Epoch,
    ) -> NextStep {
        let next_step = || self.handles.lock().next_step(&self.map.current(), subtree, incarnation, since_epoch);
        let (mut map, mut unprotected_since) = (self.map.clone(), None);
        loop {
            let change = Arc::clone(&self.handles.lock().changed);
            let changed = change.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let (step, pause) = match next_step() {
                NextStep::SendEnd if self.awaits_leased_files(&mut unprotected_since) => {
                    (NextStep::WaitForOthers(Vec::new()), MIN_RETRY_DELAY)
                }
                // The last of these files may have got its handle just now.
                NextStep::SendEnd => (next_step(), MAX_RETRY_DELAY),
                other => (other, MAX_RETRY_DELAY),
            };
            match step {
                NextStep::WaitForOthers(start) => start.into_iter().for_each(|other| self.start_reclaim(other)),
                step => return step,
            }
            tokio::select! {
                () = changed => {}
                _ = map.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Waits until no Reclaim requests are under way. A Close that overtakes one would be undone by it.
    pub(super) async fn wait_while_sending(&self, subtree: SubtreeId) {
        let change = Arc::clone(&self.handles.lock().changed);
        loop {
            let changed = change.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if !self.handles.lock().is_sending(subtree) {
                return;
            }
            changed.await;
        }
    }

    /// Sends handles to an owner, and records which of them are lost or belong to other subtrees.
    async fn send_handles(self: &Arc<Self>, owner: &ConnectedOwner, handles: &[ReclaimedHandle]) -> Result<(), Error> {
        let answer = tokio::time::timeout(RECLAIM_TIMEOUT, self.send_reclaim_with_retry(owner, handles)).await;
        let timeout = |_| Error::new(Reason::Timeout, "the rank did not take our handles back in time");
        self.apply_reclaim_response(owner.subtree, answer.map_err(timeout)??);
        Ok(())
    }

    /// Handles the keep-alive of a rank, which names the subtrees that wait for this session.
    pub(super) fn on_awaited(self: &Arc<Self>, keep_alive: &KeepAlive) {
        if keep_alive.awaiting.is_empty() {
            return;
        }
        let epoch = Epoch(keep_alive.map_epoch);
        for subtree in &keep_alive.awaiting {
            self.handles.lock().ask(SubtreeId(*subtree), epoch);
        }
        if self.map.current().epoch < epoch {
            // R70: a reduced map skips epochs that nobody waits for. The new map then starts the reclaims.
            let map = self.map.clone();
            pando_rpc::spawn(async move { map.wait_for(epoch, MAX_RETRY_DELAY).await.map(drop) });
        }
        self.start_due_reclaims();
    }

    pub(super) fn apply_reclaim_response(self: &Arc<Self>, subtree: SubtreeId, answer: ReclaimResponse) {
        if answer.lost.is_empty() && answer.elsewhere.is_empty() {
            return;
        }
        {
            let mut handles = self.handles.lock();
            for lost in answer.lost {
                tracing::warn!(handle = lost, "an open file is gone: the rank has no such inode");
                handles.mark_lost(lost);
            }
            for moved in answer.elsewhere {
                if moved.subtree != subtree.0 {
                    handles.move_and_reclaim(moved.handle, SubtreeId(moved.subtree));
                }
            }
        }
        self.start_due_reclaims();
    }

    /// Repeats a Reclaim request while the rank is not ready. Each send gets a new number, outside of the limit of open
    /// requests: see [`Window::take_beyond_limit`](super::window::Window::take_beyond_limit).
    async fn send_reclaim_with_retry(
        &self,
        owner: &ConnectedOwner,
        handles: &[ReclaimedHandle],
    ) -> Result<ReclaimResponse, Error> {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let error = match self.send_reclaim(owner, handles).await {
                Err(error) if error.is_retryable() && error.reason != Reason::NotOwner => error,
                other => return other,
            };
            let map = self.map.current();
            let now = map.subtrees.get(&owner.subtree).map(|subtree| (subtree.owner, subtree.epoch));
            if owner.stream.pipe.is_closed() || now != Some((owner.rank, owner.epoch)) {
                return Err(error);
            }
            tokio::time::sleep(error.retry_after.unwrap_or(backoff.next_pause()).min(MAX_RETRY_DELAY)).await;
        }
    }

    async fn send_reclaim(
        &self,
        owner: &ConnectedOwner,
        handles: &[ReclaimedHandle],
    ) -> Result<ReclaimResponse, Error> {
        let number = self.window.take_beyond_limit();
        let id = number.id();
        let operation = Some(Operation { op: Some(Op::Reclaim(ReclaimRequest { handles: handles.to_vec() })) });
        let request = Request {
            id,
            subtree: owner.subtree.0,
            subtree_epoch: owner.epoch.0,
            retry: false,
            operation,
            to_subtree: owner.subtree.0,
            to_epoch: owner.epoch.0,
            ..Default::default()
        };
        match owner.stream.pipe.call(id, Message::Request(request)).await? {
            Reply::Result(OperationResult { result: Some(Answer::Reclaim(answer)) }) => Ok(answer),
            Reply::Result(OperationResult { result: Some(Answer::Error(status)) }) => {
                Err(Error::from_rpc_status(status))
            }
            Reply::Result(OperationResult { result: Some(Answer::Redirect(_)) }) => {
                Err(Error::new(Reason::NotOwner, "the rank does not own the subtree"))
            }
            _ => Err(Error::new(Reason::Internal, "the rank's answer to Reclaim makes no sense")),
        }
    }

    /// Adds the handle of a new open file. A reclaim that has begun since the first send of the open could not name it,
    /// so the present owner of the file may lack it. Then the client registers the handle again.
    ///
    /// Errors: ESTALE if the file was lost.
    pub async fn keep_handle(
        self: &Arc<Self>,
        handle: ReclaimedHandle,
        result: &CallResult,
        limit: Duration,
    ) -> crate::Result<()> {
        let mut subtree = result.subtree;
        let reclaim_round = self.handles.lock().insert(handle, subtree);
        if result.first_send == (subtree, reclaim_round) {
            return Ok(());
        }
        for _ in 0..MAX_HOPS {
            let operation = Operation { op: Some(Op::Reclaim(ReclaimRequest { handles: vec![handle] })) };
            let result = self.run(operation, Destination::Subtree(subtree), limit).await?;
            let Answer::Reclaim(answer) = result.answer else {
                return Err(crate::Error::protocol("the result of another operation"));
            };
            if answer.lost.contains(&handle.handle) {
                break;
            }
            let elsewhere = answer.elsewhere.iter().find(|moved| moved.handle == handle.handle);
            let Some(moved) = elsewhere else { return Ok(()) };
            subtree = SubtreeId(moved.subtree);
            self.handles.lock().transfer(handle.handle, subtree);
        }
        self.forget_handle(handle.handle);
        Err(crate::Error::posix(Errno::ESTALE))
    }
}
