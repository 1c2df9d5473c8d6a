//! Events and effects of the counting and of the quotas (R96, R97).

use std::rc::Rc;
use std::sync::Arc;

use pando_mds_core::api::Outcome;
use pando_mds_core::usage::{StepOutcome, file_of_refused_report, read_borders};
use pando_proto::Error;
use pando_proto::mon::ReportQuotaRequest;

use crate::excerpts::read_pool;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::messages::Event;
use crate::subtree::features::counting::{CountingEffect, CountingEvent, INTERVAL};
use crate::subtree::features::quotas::{QuotaEvent, REPORT_PAUSE};

impl Subtree {
    /// Passes an event to the counting, and carries out its effects.
    pub(in crate::subtree) fn drive_counting(&mut self, event: CountingEvent) {
        let now = self.deps.clock.boottime();
        for effect in self.counting.handle(event, &mut self.namespace, now) {
            match effect {
                CountingEffect::ReadBorders => {
                    let map = Arc::clone(&self.view.map);
                    let own = self.own.subtree;
                    let records = Rc::clone(&self.deps.backends.records);
                    self.tasks.spawn(async move {
                        let borders = read_pool(&*records, |excerpt| read_borders(excerpt, &map, own)).await;
                        if borders.is_err() {
                            // A subtree that drains reads again at once.
                            tokio::time::sleep(INTERVAL).await;
                        }
                        Event::Counting(CountingEvent::BordersRead(borders))
                    });
                }
                CountingEffect::Step => self.start_job(Work::CountUsage),
                CountingEffect::WakeAt(time) => {
                    self.tasks.spawn_timer(time.saturating_sub(now), Event::Counting(CountingEvent::Timer(time)));
                }
                CountingEffect::ReportUsage => {
                    self.load.gauge.set_usage(self.namespace.counted_usage());
                    self.drive_quota_reports(QuotaEvent::Changed);
                }
            }
        }
    }

    /// Begins the counting that is due. Called at the end of each turn.
    pub(in crate::subtree) fn count_if_due(&mut self) {
        let is_draining = !self.freezer.is_running();
        // The files of a subtree that drains are counted again by its next actor.
        if !is_draining {
            self.namespace.note_unnamed_files();
        }
        let ledger = self.namespace.ledger();
        if (ledger.is_counting() || ledger.has_work()) && !self.freezer.is_frozen() && self.stop_reason.is_none() {
            self.drive_counting(CountingEvent::TurnEnded { is_draining });
        }
    }

    /// Runs a step. Returns the job if records are missing.
    pub(in crate::subtree) fn run_usage_step(&mut self, job: Job) -> Option<(Job, Outcome)> {
        // I9: a step also follows deletes, so it may use the reserve. A walk would add a record for each directory.
        let may_walk = self.freezer.is_running() && !self.deps.full_pgs.was_any_full(self.deps.clock.boottime());
        let outcome = self.namespace.count_usage(may_walk, |writes, reads| {
            let batch = self.commits.admit(writes, reads, None);
            self.commits.allow_reserve(batch);
            batch
        });
        match outcome {
            StepOutcome::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            StepOutcome::Failed(error) => self.fail(job, error),
            StepOutcome::Done { batch, has_more } => {
                self.end_job(&job);
                self.drive_counting(CountingEvent::StepDone { batch, has_more, may_walk });
            }
        }
        None
    }

    /// Passes an event to the reports about the root's quota, and sends the report that is due.
    pub(in crate::subtree) fn drive_quota_reports(&mut self, event: QuotaEvent) {
        let unreported = self.namespace.unreported_limits(&self.view.map);
        let reached @ Some(_) = self.quota_reports.handle(event, unreported) else { return };
        let request = ReportQuotaRequest { subtree: self.own.subtree.0, epoch: self.own.epoch.0, reached };
        let reporting = self.deps.backends.mons.report_quota(request);
        self.tasks.spawn(async move {
            if let Err(error) = reporting.await {
                tracing::debug!(%error, "the mons did not store the state of a quota");
            }
            tokio::time::sleep(REPORT_PAUSE).await;
            Event::QuotaReported
        });
    }

    /// Fails a job, and deletes the data that a refused report would have added.
    pub(in crate::subtree) fn refuse_by_quota(&mut self, job: Job, outcome: &Outcome, error: Error) {
        if let Some(ino) = job.work.op().and_then(|op| file_of_refused_report(op, outcome))
            && let Some(truncation) = self.namespace.drop_unreported(ino, &self.context(&job))
            && !self.space().is_lacking_for(&truncation.writes)
        {
            self.admit_internal(truncation);
        }
        self.fail(job, error);
    }
}
