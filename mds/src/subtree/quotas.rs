//! Quotas (R97): the room that they leave to a subtree, and the reports about the quota of its own root.

use std::time::Duration;

use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::cross_subtree::{CrossSubtreeOp, InsertMode};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{DataHome, Operation, ReachedLimits};
use pando_proto::mon::ReportQuotaRequest;
use pando_proto::{Error, SubtreeId};

use super::actor::Subtree;
use super::job::{Job, Work};
use super::messages::Event;

/// Least time between two reports, because each one changes the map.
const REPORT_PAUSE: Duration = Duration::from_secs(1);
/// The names of the two limits of a quota.
const LIMITS: [&str; 2] = ["bytes", "files"];

impl Subtree {
    /// Returns each quota in force, with the bytes and the inodes that may still be added under it.
    fn quota_rooms(&self) -> impl Iterator<Item = (SubtreeId, [u64; 2])> {
        let is_counting = self.namespace.ledger().is_counting();
        let quotas = is_counting.then(|| self.map.quotas_over(self.own.subtree)).into_iter().flatten();
        quotas.map(|(id, subtree)| {
            // The subtree knows its own usage. Of the usage above, it only knows which limits are reached.
            let totals = self.namespace.ledger().totals().filter(|_| id == self.own.subtree);
            let usage = totals.map(|totals| totals.to_usage()).unwrap_or_default();
            let [bytes, inodes] = subtree.quota.room(&usage);
            let reached = if usage.is_complete { ReachedLimits::default() } else { subtree.reached };
            (id, [if reached.bytes { 0 } else { bytes }, if reached.files { 0 } else { inodes }])
        })
    }

    /// Returns true if a quota leaves no room, so that the subtree grants no exclusive leases.
    pub(super) fn is_over_quota(&self) -> bool {
        self.quota_rooms().any(|(_, room)| room.contains(&0))
    }

    /// Refuses the outcome of an ordinary request that adds more than a quota allows.
    pub(super) fn check_quotas(&self, outcome: &Outcome) -> Result<(), Error> {
        match outcome {
            Outcome::Done(Done { change: Some(change), .. }) => {
                for (id, room) in self.quota_rooms() {
                    let growth = self.namespace.growth(change);
                    let added = [growth.bytes, growth.inodes];
                    if let Some(limit) = (0..2).find(|limit| added[*limit] > room[*limit]) {
                        return Err(self.map.quota_error(id, LIMITS[limit]));
                    }
                }
                Ok(())
            }
            // R106: a shared content begins to count when it is copied.
            Outcome::NeedSpill(ino) => {
                let shared = self
                    .namespace
                    .cached_inode(*ino)
                    .filter(|inode| inode.origin.is_some() && inode.home() == DataHome::Objects);
                let lacking =
                    self.quota_rooms().find(|(_, [bytes, _])| shared.is_some_and(|inode| inode.size > *bytes));
                lacking.map_or(Ok(()), |(id, _)| Err(self.map.quota_error(id, LIMITS[0])))
            }
            Outcome::CrossSubtree(op, _) if op.refusal.is_none() => self.check_quotas_for_transaction(op),
            _ => Ok(()),
        }
    }

    /// Fails a job. The data of a refused report are in objects already, where no quota would count them.
    pub(super) fn refuse_by_quota(&mut self, job: Job, outcome: &Outcome, error: Error) {
        if let Work::Operation(Operation { op: Some(Op::ReportSize(_) | Op::Close(_)) }) = &job.work
            && let Outcome::Done(Done { change: Some(change), .. }) = outcome
            && let Some((ino, _)) = change.inodes().next()
            && let Some(truncation) = self.namespace.drop_unreported(ino, &self.context(&job))
            && !self.space().is_lacking_for(&truncation.writes)
        {
            self.admit_internal(truncation);
        }
        self.fail(job, error);
    }

    fn check_quotas_for_transaction(&self, op: &CrossSubtreeOp) -> Result<(), Error> {
        let Some(there) = &op.remote_name else { return Ok(()) };
        match there.mode {
            // R98: the file has not counted anywhere.
            InsertMode::Link if !there.insertion.inode.is_empty() => {
                return self.map.check_quotas_for_rename(ROOT_SUBTREE, there.subtree);
            }
            // An inode that follows its remaining name is part of a delete. So the link before it is checked instead.
            InsertMode::Adopt => return Ok(()),
            InsertMode::Exchange => self.map.check_quotas_for_rename(there.subtree, self.own.subtree)?,
            InsertMode::Link | InsertMode::Replace | InsertMode::NoReplace => {}
        }
        self.map.check_quotas_for_rename(self.own.subtree, there.subtree)
    }

    /// Tells the mons which limits of the root's quota are reached, if the map says something else.
    pub(super) fn check_quota(&mut self) {
        let Some(own) = self.map.subtrees.get(&self.own.subtree).filter(|own| own.quota.is_set()) else { return };
        let Some((_, [bytes, inodes])) = self.quota_rooms().next().filter(|_| !self.is_reporting_quota) else { return };
        let reached = ReachedLimits { bytes: bytes == 0, files: inodes == 0 };
        if reached == own.reached {
            return;
        }
        self.is_reporting_quota = true;
        let request =
            ReportQuotaRequest { subtree: self.own.subtree.0, epoch: self.own.epoch.0, reached: Some(reached) };
        let reporting = self.backends.mons.report_quota(request);
        self.spawn(async move {
            if let Err(error) = reporting.await {
                tracing::debug!(%error, "the mons did not store the state of a quota");
            }
            tokio::time::sleep(REPORT_PAUSE).await;
            Event::QuotaReported
        });
    }

    pub(super) fn quota_reported(&mut self) {
        self.is_reporting_quota = false;
        self.check_quota();
    }
}
