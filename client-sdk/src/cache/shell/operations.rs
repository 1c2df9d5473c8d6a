//! Operations of a cache: each runs on the copy if the leases allow that, and else at the rank (R37).

use std::time::Duration;

use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Caller, Operation, StatRequest, Target};
use pando_proto::{Errno, Ino, SubtreeId};
use pando_rpc::waiting_for;

use super::claim::MappingClaim;
use super::handle::Cache;
use super::read_retry::ReadRetry;
use crate::cache::state::parts::authors::present_author;
use crate::cache::state::parts::losses::lost_changes;
use crate::cache::state::{CacheState, LocalResult, RequestKind, attr_of, is_allowed_while_full};
use crate::cache::types::{Covered, Need, NoSpace};
use crate::session::Destination;
use crate::{Result, path};

/// Requests for leases that one call makes before it asks the rank instead.
const MAX_LEASE_ROUNDS: usize = 12;

fn is_read(op: &Op) -> bool {
    Operation { op: Some(op.clone()) }.is_read()
}

impl Cache {
    /// Repeats an attempt to answer a call about the inode `base` from the copy, until the attempt has all that it needs.
    /// Returns `None` if the call has to go to the rank.
    pub(super) async fn locally<T>(
        &self,
        base: Ino,
        mut attempt: impl FnMut(&mut CacheState) -> Result<T, Need>,
    ) -> Result<Option<T>, NoSpace> {
        let mut rounds = 0;
        while rounds < MAX_LEASE_ROUNDS && !self.client().is_ended() {
            // The wait begins before the attempt, so that no update between the two is missed.
            let changed = self.changed();
            let outcome = {
                let mut state = self.lock();
                // The ordinary request then fails.
                if self.is_author_stopped() {
                    break;
                }
                state.unstored.authors.present = present_author().map(|author| author.session);
                let outcome = attempt(&mut state);
                state.unstored.authors.present = None;
                outcome
            };
            match outcome {
                Ok(answer) => return Ok(Some(answer)),
                Err(Need::Rank) => break,
                Err(Need::Space) => return Err(NoSpace),
                Err(Need::Progress(work)) => waiting_for(work, changed).await,
                Err(Need::Lease(request)) => {
                    rounds += 1;
                    if let Err(reason) = Box::pin(self.acquire(base, request)).await {
                        tracing::trace!(%base, ?reason, "a call gets no lease, and goes to the rank");
                        break;
                    }
                }
                Err(Need::Handle(subtree, ino)) => {
                    // R61: the removal of the file goes on if the log waits for space.
                    let _ = Box::pin(self.sync_logs(&[subtree], Duration::ZERO)).await;
                    Box::pin(self.clone().register_open_files(subtree, vec![ino])).await;
                }
            }
        }
        Ok(None)
    }

    /// Returns true if changes of the present call's author were lost while the call ran. A caller that has the lock
    /// misses no loss (R167).
    fn is_author_stopped(&self) -> bool {
        present_author().zip(self.outer()).is_some_and(|(author, outer)| outer.has_stopped(author))
    }

    /// Runs an operation whose targets begin at the inodes `bases`.
    pub(super) async fn run(&self, bases: &[Ino], op: Op) -> Covered<Result<Answer>> {
        let mut retry = ReadRetry::of(bases[0]);
        let uncovered = |value| Covered { value, coverage: None };
        let LocalResult { answer, duties } = loop {
            let error = match self.locally(bases[0], |state| state.run_on_copy(bases[0], &op)).await {
                Ok(Some(local)) => break local,
                Ok(None) => match Box::pin(self.run_without_lease(bases, &op)).await {
                    // Only these calls are repeated. They may get a lease in the next round.
                    Err(error) if is_read(&op) || self.lock().is_unlink_beside_waiting_data(bases, &op) => error,
                    answer => return uncovered(answer),
                },
                Err(no_space) => return uncovered(Err(no_space.into())),
            };
            if let Err(error) = Box::pin(retry.pause_after(self, error)).await {
                return uncovered(Err(error));
            }
        };
        // No later recall names this file, so the outer cache has to drop it now.
        if let Some(ino) = duties.orphan {
            Box::pin(self.invalidate(Vec::new(), vec![ino.0])).await;
        }
        if duties.awaits_log {
            let subtree = self.lock().subtree_of(bases);
            // The change is made. If it waits for space, no other client can see it yet.
            let is_durable = Box::pin(self.sync_logs(&[subtree], Duration::ZERO)).await.is_ok();
            if let Some(ino) = duties.orphan.filter(|_| is_durable && duties.is_unseen) {
                self.lock().begin_scratch(ino);
            }
        }
        answer
    }

    async fn run_without_lease(&self, bases: &[Ino], op: &Op) -> Result<Answer> {
        let denied_file = self.lock().denied_file(bases[0], op);
        if let (Some(file), Op::Stat(request)) = (denied_file, op) {
            let by_number = StatRequest { target: Some(path::by_ino(file.0)), ..request.clone() };
            // If the file was removed meanwhile, only a request by the name has the right answer.
            if let Ok(mut answer) = self.run_at_rank(&[file], Op::Stat(by_number)).await
                && attr_of(&mut answer).is_some_and(|attr| attr.nlink > 0)
            {
                return Ok(answer);
            }
        }
        let at_rank = self.run_at_rank(bases, op.clone());
        // R94: a file must not become a scratch file while a change of it is on its way.
        if !is_read(op) {
            self.lock().note_uncached(bases[0]);
        }
        match self.scratch_file(bases[0]) {
            // R98: other sessions can read the file from its first name on.
            Some(scratch) if matches!(op, Op::Link(_)) => {
                scratch.bypass().await?;
                at_rank.await.inspect(|_| self.lock().end_scratch(bases[0]))
            }
            Some(scratch) => scratch.run(self, at_rank, op).await,
            None => at_rank.await,
        }
    }

    /// Waits until the rank knows the inodes of an ordinary request, and returns the subtree of the first one.
    pub(super) async fn prepare_request(&self, bases: &[Ino], kind: RequestKind) -> Result<SubtreeId> {
        let plan = self.lock().plan_request(bases, kind)?;
        // Without an exclusive lease, the log has no change of these inodes.
        if kind == RequestKind::Read && plan.exclusive.is_empty() {
            return Ok(plan.subtrees[0]);
        }
        // R61: the request recalls the exclusive leases, which cannot end while changes wait for space.
        self.write_back(&plan.dirty, Duration::ZERO).await?;
        // While the log waits for space, a read or delete still goes on if its own directories have no unstored
        // changes.
        if self.sync_logs(&plan.subtrees, Duration::ZERO).await.is_err()
            && (kind == RequestKind::Change || self.lock().has_unstored_changes(&plan.exclusive))
        {
            return Err(NoSpace.into());
        }
        // R167: these waits also end if the earlier changes are lost. A marker must not be created then.
        if kind != RequestKind::Read && self.is_author_stopped() {
            return Err(lost_changes(Errno::EIO));
        }
        Ok(plan.subtrees[0])
    }

    pub(super) async fn run_at_rank(&self, bases: &[Ino], op: Op) -> Result<Answer> {
        match &op {
            Op::Rename(request) => self.check_complete(bases[0], &request.caller, &request.from).await?,
            Op::Link(request) => {
                self.check_complete(bases[0], &request.caller, &request.existing).await?;
                // R168: other sessions can open a file from its first name on. After a failure, the next write of a
                // mapped page tries again.
                if let Some(storing) = MappingClaim::store(self, bases[0]) {
                    storing.await;
                }
            }
            _ => {}
        }
        let change = if is_allowed_while_full(&op) { RequestKind::AllowedWhileFull } else { RequestKind::Change };
        let operation = Operation { op: Some(op) };
        let start = self.prepare_request(bases, if operation.is_read() { RequestKind::Read } else { change }).await?;
        let mut result =
            self.client().session().run(operation, Destination::Path(start), self.client().deadline()).await?;
        if let Some(attr) = attr_of(&mut result.answer) {
            self.lock().note_subtree(Ino(attr.ino), result.subtree);
        }
        Ok(result.answer)
    }

    /// Waits until the data of a file that is about to get a new name are durable, and fails if they were lost (R41).
    async fn check_complete(&self, base: Ino, caller: &Option<Caller>, target: &Option<Target>) -> Result<()> {
        self.prepare_request(&[base], RequestKind::Change).await?;
        if !self.lock().has_losses() {
            return Ok(());
        }
        // The request names the file by its path, and losses are recorded by inode number.
        let stat = Op::Stat(StatRequest { caller: caller.clone(), target: target.clone(), follow: false });
        let ino = attr_of(&mut Box::pin(self.run_at_rank(&[base], stat)).await?).map_or(0, |attr| attr.ino);
        self.lock().report_loss(Ino(ino)).map_or(Ok(()), |errno| Err(lost_changes(errno)))
    }
}
