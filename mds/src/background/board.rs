//! The status of the background jobs of a rank. The heartbeats report it to the mons.
//!
//! A job is *stalled* for as long as its pass has made no progress, or for as long as it has failed again and again
//! without a whole pass. The mons warn when that time is long. A job that rests is not stalled, however long the rest.

use std::sync::{Arc, Weak};
use std::time::Duration;

use pando_proto::mon::JobReport;
use pando_proto::{Error, SubtreeId};
use pando_rpc::Clock;
use parking_lot::Mutex;

/// Characters of an error in a report.
const MAX_ERROR_CHARS: usize = 256;
/// The failures of an idle job end as a stall after this time. Its work may be gone, so no whole pass may follow.
const IDLE_FAILURE_TIME: Duration = Duration::from_secs(900);

/// The kinds of background jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Job {
    TrashSweep,
    SnapshotSweep,
    Schedules,
    Index,
    CloneEnds,
    Expiry,
    Counting,
    Relief,
}

#[derive(Debug, Default)]
struct Entry {
    report: JobReport,
    /// The time of the last progress, while a pass runs.
    progress_at: Option<Duration>,
    /// The last progress before the first failure since the last whole pass, and the time of the latest failure.
    failing: Option<(Duration, Duration)>,
}

/// The jobs of a rank.
pub(crate) struct JobBoard {
    clock: Arc<dyn Clock>,
    entries: Mutex<Vec<Weak<Mutex<Entry>>>>,
}

impl JobBoard {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, entries: Mutex::default() }
    }

    /// Adds a job of a subtree. The job leaves the board when the last clone of its status is dropped.
    pub fn add(&self, job: Job, subtree: SubtreeId) -> JobStatus {
        let report = JobReport { name: job.to_string(), subtree: subtree.0, ..JobReport::default() };
        let entry = Arc::new(Mutex::new(Entry { report, ..Entry::default() }));
        self.entries.lock().push(Arc::downgrade(&entry));
        JobStatus { clock: Arc::clone(&self.clock), entry }
    }

    /// Returns the jobs that have begun a pass.
    pub fn report(&self) -> Vec<JobReport> {
        let now = self.clock.boottime();
        let mut reports = Vec::new();
        self.entries.lock().retain(|entry| {
            let Some(entry) = entry.upgrade() else { return false };
            let Entry { report, progress_at, failing } = &mut *entry.lock();
            if progress_at.is_none() {
                failing.take_if(|(_, latest)| now > *latest + IDLE_FAILURE_TIME);
            }
            if progress_at.is_some() || report.last_pass_at != 0 || report.last_error_at != 0 {
                let hanging_time = progress_at.map_or(Duration::ZERO, |time| now.saturating_sub(time));
                let failing_time = failing.map_or(Duration::ZERO, |(since, latest)| latest.saturating_sub(since));
                reports.push(JobReport { stalled_seconds: hanging_time.max(failing_time).as_secs(), ..report.clone() });
            }
            true
        });
        reports
    }
}

/// The line of one job on the board. No call waits or does I/O.
#[derive(Clone)]
pub(crate) struct JobStatus {
    clock: Arc<dyn Clock>,
    entry: Arc<Mutex<Entry>>,
}

impl JobStatus {
    /// Notes that a pass begins, or has made progress. A further call of this type has to follow soon.
    pub fn note_progress(&self) {
        self.entry.lock().progress_at = Some(self.clock.boottime());
    }

    /// Notes that the job has nothing to do, or waits for its turn.
    pub fn note_idle(&self) {
        self.entry.lock().progress_at = None;
    }

    /// Notes the end of a whole pass.
    pub fn note_whole_pass(&self) {
        let mut entry = self.entry.lock();
        entry.progress_at = None;
        entry.failing = None;
        entry.report.last_pass_at = self.clock.wall_nanos();
    }

    /// Notes the outcome of a part of a pass, and returns it.
    pub fn note(&self, outcome: Result<(), Error>) -> Result<(), Error> {
        if let Err(error) = &outcome {
            self.note_failure(error);
        }
        self.note_progress();
        outcome
    }

    /// Notes a failure of a pass, or of a part of it. The log gets only the first one after each whole pass.
    pub fn note_failure(&self, error: &Error) {
        let now = self.clock.boottime();
        let Entry { report, progress_at, failing } = &mut *self.entry.lock();
        if failing.is_none() {
            let subtree = SubtreeId(report.subtree);
            tracing::warn!(job = report.name, %subtree, %error, "a pass of a background job has failed; it is repeated");
        }
        let last_progress = progress_at.take().unwrap_or(now);
        *failing = Some((failing.map_or(last_progress, |(since, _)| since), now));
        report.last_error = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
        report.last_error_at = self.clock.wall_nanos();
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::Reason;
    use pando_rpc::TokioClock;

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn board_with_job() -> (JobBoard, JobStatus) {
        let board = JobBoard::new(Arc::new(TokioClock::new(0)));
        let status = board.add(Job::TrashSweep, SubtreeId(1));
        (board, status)
    }

    /// Lets seconds pass on the paused clock, and returns the stall of the job.
    async fn stall_after(board: &JobBoard, seconds: u64) -> u64 {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        board.report()[0].stalled_seconds
    }

    #[tokio::test(start_paused = true)]
    async fn a_pass_is_stalled_while_it_hangs_and_not_while_it_advances_or_rests() {
        let (board, status) = board_with_job();
        assert_eq!(board.report(), [], "the job has not begun");
        status.note_progress();
        assert_eq!(stall_after(&board, 500).await, 500);
        status.note_progress();
        assert_eq!(stall_after(&board, 3).await, 3);
        status.note_whole_pass();
        assert_eq!((stall_after(&board, 9000).await, board.report()[0].last_pass_at), (0, 503 * SECOND));
        drop(status);
        assert_eq!(board.report(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_failures_are_a_stall_until_a_whole_pass_and_one_failure_is_none() {
        let (board, status) = board_with_job();
        let fail = |text: &str| status.note_failure(&Error::new(Reason::Unavailable, text));
        status.note_progress();
        stall_after(&board, 2).await;
        fail("first");
        assert_eq!(stall_after(&board, 500).await, 2);
        status.note_progress();
        fail("second");
        status.note_progress();
        assert_eq!(stall_after(&board, 1).await, 502);
        status.note_whole_pass();
        let JobReport { stalled_seconds, last_error, last_error_at, .. } = board.report().remove(0);
        assert_eq!((stalled_seconds, last_error.starts_with("second"), last_error_at), (0, true, 502 * SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn the_failures_of_a_job_count_across_its_turns_until_it_is_idle_for_long() {
        let (board, status) = board_with_job();
        tokio::time::advance(Duration::from_secs(1)).await;
        for stall in [0, 600, 1200] {
            status.note_progress();
            status.note_failure(&Error::new(Reason::Unavailable, "away"));
            status.note_idle();
            assert_eq!(stall_after(&board, 600).await, stall);
        }
        status.note_progress();
        assert_eq!(stall_after(&board, 600).await, 1200, "the job is at work");
        status.note_idle();
        assert_eq!(stall_after(&board, 0).await, 0);
    }
}
