//! The errors of a mirror.

use std::collections::BTreeSet;
use std::fmt;

use pando_proto::{Errno, Reason, shown};

pub(crate) type Result<T, E = MirrorError> = std::result::Result<T, E>;

/// The paths that an error lists.
const MAX_LISTED: usize = 20;

/// The reason why a round has failed.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// A call has failed. A later round may succeed.
    #[error(transparent)]
    Call(#[from] pando_client::Error),
    /// The next round finds out whether the target has changes to keep.
    #[error("somebody has changed the target during the round: {0}")]
    Interference(String),
    /// No round succeeds until a person acts.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl MirrorError {
    pub(crate) fn lacks_space(&self) -> bool {
        matches!(self.errno(), Some(Errno::ENOSPC | Errno::EDQUOT | Errno::EMLINK))
    }

    /// Returns true if a file cannot be read for good.
    pub(crate) fn is_damage(&self) -> bool {
        self.reason() == Some(Reason::Corrupt)
    }

    pub(crate) fn reason(&self) -> Option<Reason> {
        if let Self::Call(error) = self { Some(error.reason()) } else { None }
    }

    /// Returns the error of a failed call.
    pub fn errno(&self) -> Option<Errno> {
        if let Self::Call(error) = self { Some(error.errno()) } else { None }
    }
}

impl From<pando_proto::Error> for MirrorError {
    fn from(error: pando_proto::Error) -> Self {
        Self::Call(error.into())
    }
}

/// A state in which the mirror must not go on. Each text names the cure.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Refusal {
    #[error(
        "the target is not empty, and has no state in common with the source: name an empty directory, or add \
         --discard-changes, which keeps the present files in a snapshot"
    )]
    NotEmpty,
    #[error(
        "the target has changes that are not from this mirror: copy what you need, and run one round with \
         --discard-changes, which keeps them in a snapshot; `pando diff DIR STATE` at the target lists all{0}"
    )]
    Changed(PathList),
    #[error(
        "the target was promoted, so this mirror has stopped: mirror in the other direction; to undo the promotion, \
         run one round with --discard-changes and without --every"
    )]
    Promoted,
    #[error(
        "the source is the target of a mirror, so its tree may have half of a round: check the order of the arguments, \
         mirror from its own source, or run `pando mirror promote` for it first"
    )]
    SourceIsTarget,
    #[error(
        "the cluster of the {0} has lost data (`pando osd lost`): run `pando fsck --repair` there, and check the \
         files; to continue from the source as it is then, run one round with --discard-changes and without --every"
    )]
    Loss(&'static str),
    #[error(
        "another mirror is running for the target: stop that one; if it hangs, evict its session there with \
         `pando session ls` and `pando session evict`"
    )]
    Locked,
    #[error("{0} has an ACL, and the target's cluster has them off: run `pando setting set acl on` there")]
    NoAcls(String),
    #[error("the source has a real entry `.snapshots`, which no target can take: rename it")]
    SnapshotsEntry,
    #[error(
        "{0}: only root can read all files and keep their owners: leave --uid out, and use a credential without \
         --root-squash and --as-user"
    )]
    NotRoot(String),
    #[error("{0} is in a snapshot: name a live directory")]
    InSnapshot(String),
    #[error("the directory is not the target of a mirror: `pando mirror status` lists those that are")]
    NoTarget,
    #[error(
        "the target has no complete state: --state promotes a snapshot `partial-…`, --keep-changes promotes the files \
         as they are, and a snapshot `before-mirror-N` may have the earlier tree"
    )]
    NoState,
    #[error(
        "the target has no finished state `{0}` of its mirror: `pando snapshot ls` lists `mirror-…` and `partial-…`"
    )]
    UnknownState(String),
    #[error("the rest of the tree is restored: repair these and repeat, or accept them with --keep-changes{0}")]
    NotRestored(PathList),
}

/// The first paths of a list, each with a line for the user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathList {
    first: BTreeSet<(String, String)>,
    /// The number of all paths.
    pub count: usize,
}

impl PathList {
    /// Returns the first paths in their order.
    pub fn paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.first.iter().map(|(path, _)| path.as_str())
    }

    pub(crate) fn add(&mut self, path: &[u8], line: impl FnOnce(&str) -> String) {
        let path = if path.is_empty() { ".".to_owned() } else { shown(path) };
        let line = line(&path);
        self.count += 1;
        self.first.insert((path, line));
        if self.first.len() > MAX_LISTED {
            self.first.pop_last();
        }
    }
}

impl fmt::Display for PathList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (_, line) in &self.first {
            write!(f, "\n{line}")?;
        }
        match self.count.saturating_sub(MAX_LISTED) {
            0 => Ok(()),
            more => write!(f, "\nand {more} more"),
        }
    }
}
