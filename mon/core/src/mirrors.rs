//! The names of the snapshots of a mirror. A mirror has no other state (R146).

mod status;

use std::fmt;

use pando_proto::Ino;
use pando_proto::mds::SnapshotInfo;
use pando_proto::snapshots::number_below;

pub use self::status::{Condition, MirrorStatus, Role, check_removal, is_target};
use crate::ClusterMap;

/// The start of the name of the temporary snapshot by which one process alone changes a target.
pub const LOCK_NAME: &str = "lock-of-mirror";
/// The name of that snapshot for a promotion.
pub const LOCK_OF_PROMOTION: &str = "lock-of-mirror-promotion";
/// The start of the name of the snapshot that keeps the tree from before a promotion.
pub const BEFORE_PROMOTION: &str = "before-promotion";

/// Returns a time in the unit of the marks.
pub fn millis_of(nanos: i64) -> u64 {
    (nanos / 1_000_000).cast_unsigned()
}

/// Returns true for the name of a snapshot that a promotion makes.
pub(crate) fn is_of_promotion(name: &str) -> bool {
    [LOCK_OF_PROMOTION, BEFORE_PROMOTION].iter().any(|start| name.starts_with(start))
        || Mark::parse(name).is_some_and(|mark| matches!(mark.kind, MarkKind::Promoting | MarkKind::Promoted))
}

/// A directory in a cluster, as a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndId(pub u32);

impl EndId {
    /// Stands for a target that a mirror has never reached.
    pub const UNREACHED: Self = Self(0);
}

/// The source and the target of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{:08x}{:08x}", source.0, target.0)]
pub struct MirrorId {
    /// The directory that is read.
    pub source: EndId,
    /// The directory that is written.
    pub target: EndId,
}

impl MirrorId {
    /// Returns the id of the way back.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { source: self.target, target: self.source }
    }
}

/// The meaning of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum MarkKind {
    /// The snapshot has a state of the source. Both ends use the same name.
    #[strum(serialize = "mirror")]
    State,
    /// The state with this time is not complete.
    Unfinished,
    /// The target has the state with this time, except for some files.
    Partial,
    /// The mirror has failed. Its next round that gets as far as the changes removes the mark.
    Stopped,
    /// A promotion of the target has begun.
    Promoting,
    /// The target was promoted with the state of this time.
    Promoted,
}

/// The name of a snapshot of a mirror: `KIND-ID-TIME`, and after a loss of disks `-LOSSES.LOSSES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The meaning.
    pub kind: MarkKind,
    /// The mirror.
    pub id: MirrorId,
    /// The time of the state, in milliseconds since the Unix epoch. It rises with each round, even if the clock returns.
    pub millis: u64,
    /// The loss numbers of the source's and of the target's cluster at that time (R113).
    pub losses: [u64; 2],
}

impl Mark {
    /// Reads the name of a snapshot. Returns `None` for the names of other snapshots.
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('-');
        let kind = parts.next()?.parse().ok()?;
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let id = MirrorId { source: EndId((id >> 32) as u32), target: EndId(id as u32) };
        let millis = parts.next()?.parse().ok()?;
        let (at_source, at_target) = parts.next().unwrap_or("0.0").split_once('.')?;
        let mark = Self { kind, id, millis, losses: [at_source.parse().ok()?, at_target.parse().ok()?] };
        (mark.to_string() == name).then_some(mark)
    }

    /// Returns the time of the mark in its snapshot. The name keeps the time of a clock that was ahead, and a target
    /// creates the snapshot late.
    pub fn millis_in(self, snapshot: &SnapshotInfo) -> u64 {
        self.millis.min(millis_of(snapshot.created))
    }

    /// Returns another mark for the same state.
    #[must_use]
    pub fn with_kind(self, kind: MarkKind) -> Self {
        Self { kind, ..self }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.kind, self.id, self.millis)?;
        match self.losses {
            [0, 0] => Ok(()),
            [at_source, at_target] => write!(f, "-{at_source}.{at_target}"),
        }
    }
}

impl ClusterMap {
    /// Returns the id of a directory of this cluster.
    pub fn end_id(&self, dir: Ino) -> EndId {
        EndId(number_below(dir, &self.cluster_id).0 as u32)
    }
}
