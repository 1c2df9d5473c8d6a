//! [`MirrorStatus`]: what the snapshots of one directory say about a mirror (R146).

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::mds::SnapshotInfo;
use pando_proto::mon::{MirrorReport, Snapshot};
use pando_proto::{Errno, Error, Ino, SubtreeId};

use super::{EndId, LOCK_NAME, Mark, MarkKind, millis_of};
use crate::{ClusterMap, MAX_STEP_NANOS};

/// A state may be so much older than two intervals of its mirror.
const MAX_DELAY: Duration = Duration::from_secs(30);

/// The part that a directory has in a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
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

/// The verdict about a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Condition {
    /// The last state is complete, and not overdue.
    Current,
    /// The first round is not complete, and not overdue.
    Starting,
    /// The first round has failed, or is overdue.
    #[strum(serialize = "never completed")]
    NeverCompleted,
    /// The last complete state is too old for the interval.
    Late,
    /// The mirror has ended with a refusal.
    Stopped,
    /// The last round has skipped files.
    Partial,
    /// A promotion has begun, and nobody works on it.
    Interrupted,
    /// A promotion is under way or done, or another mirror writes the target.
    #[strum(serialize = "-")]
    Ended,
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
    /// The last partial state, if it is later than that.
    pub partial: Option<Mark>,
    /// The time of the complete state, or else of the first mark.
    state_millis: u64,
    /// The begin of the round that is under way, or was interrupted.
    round_millis: Option<u64>,
    /// The interval of the mirror that has made the newest mark.
    interval: Option<Duration>,
    has_stopped: bool,
    has_lock: bool,
    /// The target has another source now.
    is_replaced: bool,
}

impl MirrorStatus {
    /// Returns the mirrors of a directory that has these snapshots.
    pub fn all(own: EndId, snapshots: &[SnapshotInfo]) -> Vec<Self> {
        let mut by_peer = BTreeMap::<EndId, Vec<(Mark, &SnapshotInfo)>>::new();
        for snapshot in snapshots {
            if let Some(mark) = Mark::parse(&snapshot.name).filter(|it| [it.id.source, it.id.target].contains(&own)) {
                let peer = if mark.id.source == own { mark.id.target } else { mark.id.source };
                by_peer.entry(peer).or_default().push((mark, snapshot));
            }
        }
        let has_lock = snapshots.iter().any(|it| it.is_temporary && it.name.starts_with(LOCK_NAME));
        let last_writer = snapshots.iter().filter_map(|it| Mark::parse(&it.name)).rfind(|it| it.id.target == own);
        let of_pair = |marks| {
            let status = Self::of_pair(own, marks, has_lock)?;
            let is_replaced = status.role != Role::Source && last_writer.is_some_and(|it| it.id != status.newest.id);
            Some(Self { is_replaced, ..status })
        };
        by_peer.into_values().filter_map(of_pair).collect()
    }

    fn of_pair(own: EndId, mut marks: Vec<(Mark, &SnapshotInfo)>, has_lock: bool) -> Option<Self> {
        marks.sort_by_key(|(mark, _)| mark.millis);
        let &(newest, last_snapshot) = marks.last()?;
        let is_source = newest.id.source == own;
        let of_kind = |kind| marks.iter().filter(move |(mark, _)| mark.id == newest.id && mark.kind == kind);
        let is_finished = |mark: &Mark| marks.iter().all(|(other, _)| *other != mark.with_kind(MarkKind::Unfinished));
        let mut states = of_kind(MarkKind::State).filter(|(mark, _)| is_finished(mark));
        let last = states.clone().next_back();
        let complete = if is_source {
            // The source removes a state when the next one is complete, unless an administrator has locked it.
            states.find(|(_, it)| !it.is_locked).or(last)
        } else {
            // The newest state may be one that the target has sent on the way back.
            marks.iter().rfind(|(mark, _)| mark.kind == MarkKind::State && is_finished(mark))
        };
        let is_after = |mark: &Mark, other: Option<&(Mark, _)>| other.is_none_or(|it| it.0.millis < mark.millis);
        let partial = of_kind(MarkKind::Partial).rfind(|(mark, _)| is_after(mark, complete) && is_finished(mark));

        // A round of the way back ends the force of an earlier promotion.
        let of_this_way = &marks[marks.iter().rposition(|(mark, _)| mark.id != newest.id).map_or(0, |at| at + 1)..];
        let is_in_force = |kind| {
            of_this_way.iter().any(|(it, _)| it.kind == kind && last.is_none_or(|last| last.0.millis <= it.millis))
        };
        let role = match is_source {
            true => Role::Source,
            false if is_in_force(MarkKind::Promoted) => Role::Promoted,
            false if is_in_force(MarkKind::Promoting) => Role::Promoting,
            false => Role::Target,
        };
        let round = of_this_way.iter().rfind(|(mark, _)| {
            matches!(mark.kind, MarkKind::State | MarkKind::Unfinished) && is_after(mark, partial.or(complete))
        });
        let time_of = |(mark, snapshot): &(Mark, &SnapshotInfo)| mark.millis_in(snapshot);
        Some(Self {
            role,
            newest: newest.with_kind(MarkKind::State),
            complete: complete.map(|it| it.0),
            partial: partial.map(|it| it.0),
            state_millis: time_of(complete.or(of_this_way.first())?),
            round_millis: if matches!(role, Role::Source | Role::Target) { round.map(time_of) } else { None },
            interval: Some(Duration::from_secs(last_snapshot.mirror_interval_seconds)).filter(|it| !it.is_zero()),
            has_stopped: of_kind(MarkKind::Stopped).any(|(mark, _)| is_after(mark, complete)),
            has_lock,
            is_replaced: false,
        })
    }

    /// Returns true if a round is under way, or was interrupted.
    pub fn is_in_round(&self) -> bool {
        self.round_millis.is_some()
    }

    /// Returns the time of the state. After a clock that was ahead, nothing is known about it.
    fn known_state_millis(&self, now: i64) -> Option<u64> {
        (self.state_millis <= millis_of(now.saturating_add(MAX_STEP_NANOS))).then_some(self.state_millis)
    }

    /// Judges the mirror. `now` is the clock of the directory's cluster.
    pub fn condition(&self, now: i64) -> Condition {
        let now_millis = millis_of(now);
        let age = self.known_state_millis(now).map(|millis| Duration::from_millis(now_millis.saturating_sub(millis)));
        let limit = self.interval.map(|interval| interval.saturating_mul(2).saturating_add(MAX_DELAY));
        let is_late = limit.is_some_and(|limit| age.is_none_or(|age| age > limit));
        match (self.role, self.complete, self.partial) {
            _ if self.is_replaced => Condition::Ended,
            (Role::Promoting, ..) if !self.has_lock => Condition::Interrupted,
            (Role::Promoting | Role::Promoted, ..) => Condition::Ended,
            (_, None, None) if self.has_stopped || is_late => Condition::NeverCompleted,
            (_, None, None) => Condition::Starting,
            _ if self.has_stopped => Condition::Stopped,
            (.., Some(_)) => Condition::Partial,
            _ if is_late => Condition::Late,
            _ => Condition::Current,
        }
    }

    /// Returns the status for commands, the console and the metrics.
    pub fn report(&self, path: String, now: i64) -> MirrorReport {
        let condition = self.condition(now);
        let name = |mark: Option<Mark>| mark.map(|mark| mark.to_string()).unwrap_or_default();
        MirrorReport {
            path,
            id: self.newest.id.to_string(),
            role: self.role.to_string(),
            state_millis: self.known_state_millis(now).unwrap_or(0),
            has_state: self.complete.is_some(),
            is_in_round: self.is_in_round(),
            state: name(self.complete),
            partial_state: name(self.partial),
            round_millis: self.round_millis.unwrap_or(0),
            condition: condition.to_string(),
            is_failing: !matches!(condition, Condition::Current | Condition::Starting | Condition::Ended),
        }
    }
}

/// Returns the mirrors of the directory that has these open snapshots.
fn mirrors_of<'m>(map: &ClusterMap, root: u64, snapshots: impl Iterator<Item = &'m Snapshot>) -> Vec<MirrorStatus> {
    let describe = |snapshot: &Snapshot| SnapshotInfo {
        name: snapshot.name.clone(),
        created: snapshot.created,
        is_temporary: snapshot.holder != 0,
        is_locked: map.is_locked(snapshot),
        mirror_interval_seconds: snapshot.mirror_interval_seconds,
        ..SnapshotInfo::default()
    };
    MirrorStatus::all(map.end_id(Ino(root)), &Vec::from_iter(snapshots.map(describe)))
}

/// Returns true if a mirror writes the root directory of a subtree.
pub fn is_target(map: &ClusterMap, subtree: SubtreeId) -> bool {
    let root = map.subtrees.get(&subtree).map_or(0, |it| it.root.0);
    mirrors_of(map, root, map.snapshots_of(subtree)).iter().any(|it| matches!(it.role, Role::Target | Role::Promoting))
}

/// Refuses to remove the last complete state of a target, and a later partial one.
///
/// # Errors
/// EBUSY, with the cure.
pub fn check_removal(map: &ClusterMap, subtree: SubtreeId, name: &str) -> Result<(), Error> {
    let Some(snapshot) = map.find_snapshot(subtree, name.as_bytes()) else { return Ok(()) };
    let Some(mark) = Mark::parse(&snapshot.name) else { return Ok(()) };
    let is_needed = |it: &MirrorStatus| {
        matches!(it.role, Role::Target | Role::Promoting)
            && !it.is_replaced
            && [it.complete, it.partial].contains(&Some(mark))
    };
    if !mirrors_of(map, snapshot.root, map.snapshots_of(subtree)).iter().any(is_needed) {
        return Ok(());
    }
    let text = format!(
        "`{mark}` is the last good copy of the mirror's source: run `pando mirror promote` first, or give the copy up \
         with `pando snapshot rm --force`"
    );
    Err(Error::explained(Errno::EBUSY, text))
}

impl ClusterMap {
    /// Returns the ends of all mirrors in this cluster.
    pub fn mirrors(&self) -> Vec<(SubtreeId, MirrorStatus)> {
        let mut by_directory = BTreeMap::<(u64, u64), Vec<&Snapshot>>::new();
        let is_of_mirror = |it: &Snapshot| Mark::parse(&it.name).is_some() || it.name.starts_with(LOCK_NAME);
        for it in self.all_snapshots().filter(|it| is_of_mirror(it) && self.is_open(it)) {
            by_directory.entry((it.subtree, it.root)).or_default().push(it);
        }
        let mut found = Vec::new();
        for ((subtree, root), snapshots) in by_directory {
            let mirrors = mirrors_of(self, root, snapshots.into_iter());
            found.extend(mirrors.into_iter().map(|status| (SubtreeId(subtree), status)));
        }
        found
    }
}

#[cfg(test)]
mod tests;
