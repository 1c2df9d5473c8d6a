//! The names of the snapshots of a mirror, and the status that follows from them. A mirror has no other state (R146).

use std::collections::BTreeMap;
use std::fmt;

use pando_proto::snapshots::number_below;
use pando_proto::{Ino, SubtreeId};

use crate::ClusterMap;

/// A directory in a cluster, as a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndId(pub u32);

/// The source and the target of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

impl fmt::Display for MirrorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:08x}", self.source.0, self.target.0)
    }
}

/// The meaning of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkKind {
    /// The snapshot has a state of the source. Both ends use the same name.
    State,
    /// The state with this time is not complete.
    Unfinished,
    /// A promotion of the target has begun.
    Promoting,
    /// The target was promoted with the state of this time.
    Promoted,
}

impl MarkKind {
    fn word(self) -> &'static str {
        match self {
            Self::State => "mirror",
            Self::Unfinished => "unfinished",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
        }
    }
}

/// The name of a snapshot of a mirror: `KIND-ID-TIME`, and after a loss of disks `-LOSSES.LOSSES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The meaning.
    pub kind: MarkKind,
    /// The mirror.
    pub id: MirrorId,
    /// The time of the state, in milliseconds since the Unix epoch. It rises with each round.
    pub millis: u64,
    /// The loss numbers of the source's and of the target's cluster at that time (R113).
    pub losses: [u64; 2],
}

impl Mark {
    /// Reads the name of a snapshot. Returns `None` for the names of other snapshots.
    pub fn parse(name: &str) -> Option<Self> {
        use MarkKind::{Promoted, Promoting, State, Unfinished};
        let mut parts = name.split('-');
        let word = parts.next()?;
        let kind = [State, Unfinished, Promoting, Promoted].into_iter().find(|kind| kind.word() == word)?;
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let id = MirrorId { source: EndId((id >> 32) as u32), target: EndId(id as u32) };
        let millis = parts.next()?.parse().ok()?;
        let (at_source, at_target) = parts.next().unwrap_or("0.0").split_once('.')?;
        let mark = Self { kind, id, millis, losses: [at_source.parse().ok()?, at_target.parse().ok()?] };
        (mark.to_string() == name).then_some(mark)
    }

    /// Returns another mark for the same state.
    #[must_use]
    pub fn with_kind(self, kind: MarkKind) -> Self {
        Self { kind, ..self }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.kind.word(), self.id, self.millis)?;
        match self.losses {
            [0, 0] => Ok(()),
            [at_source, at_target] => write!(f, "-{at_source}.{at_target}"),
        }
    }
}

/// The part that a directory has in a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The mirror reads the directory.
    Source,
    /// The mirror writes the directory.
    Target,
    /// The directory was a target. Its promotion is under way, or was interrupted.
    Promoting,
    /// The directory was a target, and is free for work.
    Promoted,
}

impl Role {
    /// Returns the word for tables and for JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Target => "target",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
        }
    }
}

/// A mirror, as one of its directories shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorStatus {
    /// The part of the directory.
    pub role: Role,
    /// The state of the last round that has begun. It has the id of the mirror.
    pub newest: Mark,
    /// The last state that is complete at the target.
    pub complete: Option<Mark>,
}

impl MirrorStatus {
    /// Returns the mirrors of a directory. `snapshots` has their names, each with true if the snapshot is locked.
    pub fn all<'a>(own: EndId, snapshots: impl Iterator<Item = (&'a str, bool)>) -> Vec<Self> {
        let mut by_peer = BTreeMap::<EndId, Vec<(Mark, bool)>>::new();
        for (name, is_locked) in snapshots {
            if let Some(mark) = Mark::parse(name).filter(|mark| [mark.id.source, mark.id.target].contains(&own)) {
                let peer = if mark.id.source == own { mark.id.target } else { mark.id.source };
                by_peer.entry(peer).or_default().push((mark, is_locked));
            }
        }
        by_peer.into_values().filter_map(|marks| Self::of_pair(own, marks)).collect()
    }

    fn of_pair(own: EndId, mut marks: Vec<(Mark, bool)>) -> Option<Self> {
        marks.sort_by_key(|(mark, _)| mark.millis);
        let newest = marks.last()?.0.with_kind(MarkKind::State);
        let has = |wanted: Mark| marks.iter().any(|(mark, _)| *mark == wanted);
        let mut states = marks.iter().filter(|(mark, _)| {
            mark.id == newest.id && mark.kind == MarkKind::State && !has(mark.with_kind(MarkKind::Unfinished))
        });
        let last = states.clone().next_back();
        if newest.id.source == own {
            // The source removes a state when the next one is complete, unless an administrator has locked it.
            let complete = states.find(|(_, is_locked)| !is_locked).or(last).map(|(mark, _)| *mark);
            return Some(Self { role: Role::Source, newest, complete });
        }
        // A round of the way back ends the force of an earlier promotion.
        let is_in_force = |kind| {
            let of_this_way = marks.iter().rev().take_while(|(mark, _)| mark.id == newest.id);
            of_this_way
                .map(|(mark, _)| mark)
                .any(|it| it.kind == kind && last.is_none_or(|last| last.0.millis <= it.millis))
        };
        let role = if is_in_force(MarkKind::Promoted) {
            Role::Promoted
        } else if is_in_force(MarkKind::Promoting) {
            Role::Promoting
        } else {
            Role::Target
        };
        Some(Self { role, newest, complete: last.map(|(mark, _)| *mark) })
    }

    /// Returns true if a round is under way, or was interrupted.
    pub fn is_in_round(&self) -> bool {
        matches!(self.role, Role::Source | Role::Target) && self.complete != Some(self.newest)
    }
}

impl ClusterMap {
    /// Returns the id of a directory of this cluster.
    pub fn end_id(&self, dir: Ino) -> EndId {
        EndId(number_below(dir, &self.cluster_id).0 as u32)
    }

    /// Returns the ends of all mirrors in this cluster.
    pub fn mirrors(&self) -> Vec<(SubtreeId, MirrorStatus)> {
        let mut by_directory = BTreeMap::<(u64, u64), Vec<(&str, bool)>>::new();
        for it in self.all_snapshots().filter(|it| Mark::parse(&it.name).is_some() && self.is_open(it)) {
            by_directory.entry((it.subtree, it.root)).or_default().push((&it.name, self.is_locked(it)));
        }
        let mut found = Vec::new();
        for ((subtree, root), snapshots) in by_directory {
            let mirrors = MirrorStatus::all(self.end_id(Ino(root)), snapshots.into_iter());
            found.extend(mirrors.into_iter().map(|status| (SubtreeId(subtree), status)));
        }
        found
    }
}
