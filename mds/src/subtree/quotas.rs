//! Refusals by a quota, and the reports about the quota of the subtree's root (R97).

use std::time::Duration;

use pando_mds_core::api::Outcome;
use pando_mds_core::usage::file_of_refused_report;
use pando_proto::Error;
use pando_proto::mon::ReportQuotaRequest;

use super::actor::Subtree;
use super::job::Job;
use super::messages::Event;

/// Least time between two reports, because each one changes the map.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl Subtree {
    /// Fails a job, and deletes the data that a refused report would have added.
    pub(super) fn refuse_by_quota(&mut self, job: Job, outcome: &Outcome, error: Error) {
        if let Some(ino) = job.op().and_then(|op| file_of_refused_report(op, outcome))
            && let Some(truncation) = self.namespace.drop_unreported(ino, &self.context(&job))
            && !self.space().is_lacking_for(&truncation.writes)
        {
            self.admit_internal(truncation);
        }
        self.fail(job, error);
    }

    /// Tells the mons which limits of the root's quota are reached, if the map says something else.
    pub(super) fn check_quota(&mut self) {
        let reached = self.namespace.unreported_limits(&self.map);
        if reached.is_none() || self.is_reporting_quota {
            return;
        }
        self.is_reporting_quota = true;
        let request = ReportQuotaRequest { subtree: self.own.subtree.0, epoch: self.own.epoch.0, reached };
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
