//! Quotas (R97): the room that they leave to a subtree, and the reports about the quota of its own root.

use std::time::Duration;

use pando_cluster_map::Feature;
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::cross_subtree::{CrossSubtreeOp, InsertMode};
use pando_mds_core::usage::Room;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Operation;
use pando_proto::mds::operation::Op;
use pando_proto::mon::ReportQuotaRequest;
use pando_proto::usage::Limit;
use pando_proto::{Error, SubtreeId};

use super::actor::Subtree;
use super::job::{Job, Work};
use super::messages::Event;

/// Least time between two reports, because each one changes the map.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl Subtree {
    /// Returns each quota in force, with the room that it leaves.
    fn quota_rooms(&self) -> impl Iterator<Item = (SubtreeId, Room)> {
        let is_counting = self.namespace.ledger().is_counting();
        let quotas = is_counting.then(|| self.map.quotas_over(self.own.subtree)).into_iter().flatten();
        quotas.map(|(id, subtree)| {
            // The subtree knows its own usage. Of the usage above, it only knows which limits are reached.
            let usage = self.namespace.counted_usage().filter(|_| id == self.own.subtree);
            (id, Room::under(&subtree.quota, usage, subtree.reached))
        })
    }

    /// Returns true if a quota leaves no room, so that the subtree grants no exclusive leases.
    pub(super) fn is_over_quota(&self) -> bool {
        self.quota_rooms().any(|(_, room)| room.reached().is_any())
    }

    /// Refuses the outcome of an ordinary request that adds more than a quota allows.
    pub(super) fn check_quotas(&self, job: &Job, outcome: &Outcome) -> Result<(), Error> {
        let Work::Operation(Operation { op: Some(op) }) = &job.work else { return Ok(()) };
        let growth = match outcome {
            Outcome::CrossSubtree(op, _) if op.refusal.is_none() => return self.check_quotas_for_transaction(op),
            _ if self.quota_rooms().next().is_none() => return Ok(()),
            Outcome::Done(Done { result: Ok(_), change, .. }) => self.namespace.growth(job.client, op, change.as_ref()),
            // R106: a shared content begins to count when it is copied. The copies under way need their room too.
            Outcome::NeedSpill(ino) if self.namespace.growth_by_copies([*ino]).bytes > 0 => {
                self.namespace.growth_by_copies(self.spills.files().filter(|other| other != ino).chain([*ino]))
            }
            _ => return Ok(()),
        };
        let refusal = self.quota_rooms().find_map(|(id, room)| Some((id, room.refusing(&growth)?)));
        refusal.map_or(Ok(()), |(id, limit)| Err(self.map.quota_error(id, limit)))
    }

    /// Refuses to give a cloned directory its entries far beyond a limit for files.
    pub(super) fn check_quotas_for_fill(&self) -> Result<(), Error> {
        let Some((id, _)) = self.quota_rooms().find(|(_, room)| !room.allows_fills()) else { return Ok(()) };
        let error = self.map.quota_error(id, Limit::Files);
        Err(Error { message: format!("{}. `pando rm -r` removes a clone without that room", error.message), ..error })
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
        let Some((_, room)) = self.quota_rooms().next().filter(|_| !self.is_reporting_quota) else { return };
        let mut reached = room.reached();
        reached.is_exceeded &= self.map.supports(Feature::TeamLimits);
        reached.files_doubled &= self.map.supports(Feature::TeamLimits);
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
