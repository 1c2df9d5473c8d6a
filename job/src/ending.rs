//! How a job ends: what becomes of its tree, and whether its command fails (R178).

use std::time::Duration;

use pando_client::Errno;
use pando_cluster_map::snapshots::is_lack_of_snapshots;
use pando_proto::Reason;

use crate::error::JobError;
use crate::report::Report;

/// The time for which a result stays that could not be promoted, unless the user names one.
pub const UNPROMOTED_TIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// The things to do with the tree at the end of a job.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Finish {
    /// The program has exited with 0, or the workspace is closed without `--force`.
    pub has_succeeded: bool,
    /// The tree should replace the base.
    pub promotes: bool,
    /// A change of the base is no failure.
    pub skips_if_changed: bool,
    /// The time for which the cluster keeps a tree that is not promoted.
    pub kept_for: Option<Duration>,
    /// The command that ends the job prints JSON.
    pub is_json: bool,
    /// The reason why a job with `--best-effort` has given up its promotion already.
    pub skipped: Option<String>,
}

/// The kinds of reasons why a tree is not promoted or kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setback {
    /// Somebody else has changed or created the base.
    LostRace,
    /// The user lacks a right, or has made a mistake. No later job would fare better.
    Refused,
    /// Any other reason, such as an outage or a quota.
    Unstored,
}

impl Setback {
    /// Returns the kind of a failure.
    pub fn of(failure: &JobError) -> Self {
        match failure {
            JobError::Usage(_) => Self::Refused,
            JobError::Operation(error, _) => match error.errno {
                Errno::ECANCELED => Self::LostRace,
                Errno::EACCES | Errno::EPERM | Errno::EROFS => Self::Refused,
                _ => Self::Unstored,
            },
            JobError::Local(_) => Self::Unstored,
        }
    }
}

/// The end of a job whose tree is not promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The time for which the tree stays, if the cluster has all of it.
    pub kept_for: Option<Duration>,
    /// The command fails, whatever the exit code of the program is.
    pub fails: bool,
}

impl Finish {
    /// Returns true if the tree has to be stored in the cluster.
    pub fn needs_clone(&self) -> bool {
        self.promotes || self.kept_for.is_some()
    }

    /// Lets the job end without storing its tree.
    pub fn give_up(&mut self, cause: String, report: &dyn Report) {
        if self.kept_for.take().is_some() {
            report.note(&format!("warning: the tree was not kept: {cause}"));
        }
        if std::mem::take(&mut self.promotes) {
            self.skipped = Some(cause);
        }
    }

    /// Decides the end after a setback.
    pub fn verdict(&self, setback: Setback, is_best_effort: bool) -> Verdict {
        match setback {
            Setback::LostRace if self.skips_if_changed => Verdict { kept_for: None, fails: false },
            Setback::LostRace | Setback::Unstored if is_best_effort => {
                Verdict { kept_for: self.kept_for, fails: false }
            }
            _ => Verdict { kept_for: self.kept_for.or(Some(UNPROMOTED_TIME)), fails: true },
        }
    }
}

/// Returns true if a job cannot get its base only because the cluster is away, or has no room for its snapshot.
pub fn is_passing(failure: &JobError) -> bool {
    matches!(failure, JobError::Operation(error, _) if error.is_retryable()
        || error.reason == Reason::StaleSession
        || error.errno == Errno::ENOSPC
        || is_lack_of_snapshots(&error.message))
}

/// Returns true if a quota has no room for the files or the bytes of a tree.
pub fn is_over_quota(failure: &JobError) -> bool {
    failure.errno() == Some(Errno::EDQUOT) && !is_passing(failure)
}
