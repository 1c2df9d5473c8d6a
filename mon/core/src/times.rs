//! [`Times`]: the clock of the mons, by which no wrong clock and no outage lets things expire all at once (R156).

use std::ops::Range;

use pando_proto::mon::{self, SkippedTime};

use crate::command::{Command, NoteTime};
use crate::{ClusterMap, Feature};

const NANOS_PER_MINUTE: i64 = 60 * 1_000_000_000;
/// The leader notes its clock when that has moved so far.
const NOTE_INTERVAL_NANOS: i64 = 5 * NANOS_PER_MINUTE;
/// A clock that is further ahead of another time has jumped.
pub const MAX_STEP_NANOS: i64 = 3 * NOTE_INTERVAL_NANOS;
/// The map forgets older jumps.
const MAX_SKIPPED: usize = 16;

/// See the [module](self). All times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// The last reading of the leader's clock; 0 before the first one.
    noted: i64,
    /// The latest time that the clock has reached.
    highest: i64,
    /// The times that the clock has jumped over, or in which no mon has led. The earliest is first.
    skipped: Vec<SkippedTime>,
}

impl Times {
    /// Returns true if an end has come, for a process whose clock shows `now`.
    pub fn has_passed(&self, end: i64, now: i64) -> bool {
        let trusted = if self.noted == 0 { now } else { now.min(self.noted.saturating_add(MAX_STEP_NANOS)) };
        let postpone = |end: i64, SkippedTime { from, to }: &SkippedTime| match *from < end && end <= *to {
            true => end.saturating_add(to - from),
            false => end,
        };
        self.skipped.iter().fold(end, postpone) <= trusted
    }

    /// Returns true if as much time as a span has gone by since its start (R165). Unlike in [`has_passed`](Self::has_passed),
    /// no skipped time counts, and a clock that has jumped ahead gets no credit at all.
    pub fn has_lasted(&self, span: Range<i64>, now: i64) -> bool {
        let has_jumped = self.noted != 0 && now > self.noted.saturating_add(MAX_STEP_NANOS);
        let postpone = |end: i64, SkippedTime { from, to }: &SkippedTime| match *from < end && span.start < *to {
            true => end.saturating_add(to - span.start.max(*from)),
            false => end,
        };
        self.skipped.iter().fold(span.end, postpone) <= if has_jumped { self.noted } else { now }
    }

    /// Does as [`has_lasted`](Self::has_lasted), but trusts no clock before the first note.
    pub fn has_surely_lasted(&self, span: Range<i64>, now: i64) -> bool {
        self.noted != 0 && self.has_lasted(span, now)
    }

    /// Returns the time for a change by a process whose clock shows `now`, and may be behind (R165).
    pub fn time_of_change(&self, now: i64) -> i64 {
        now.max(self.highest)
    }

    /// Returns the command that notes the leader's clock, if that is due and anything can expire.
    pub fn due_command(map: &ClusterMap, now: i64) -> Option<Command> {
        let after = map.history.times.noted;
        // The notes never stop again, because the pause would count as an outage.
        let is_needed = || {
            after != 0
                || map.trash.is_some()
                || map.snapshots.is_some()
                || map.subtrees.values().any(|subtree| subtree.expiry.is_some())
        };
        let is_due = now > 0 && now.abs_diff(after) >= NOTE_INTERVAL_NANOS.unsigned_abs();
        (is_due && map.supports(Feature::NotedTimes) && is_needed())
            .then_some(Command::NoteTime(NoteTime { after, now }))
    }

    /// Applies the command. Returns false if it is outdated.
    pub(crate) fn note(&mut self, NoteTime { after, now }: NoteTime) -> bool {
        if after != self.noted || now == after || now <= 0 {
            return false;
        }
        // A clock that returns from a jump has skipped nothing.
        if let Some(at) = self.skipped.iter().position(|time| (time.from - MAX_STEP_NANOS..time.to).contains(&now)) {
            self.skipped.truncate(at);
            self.highest = now;
        }
        // Neither has a clock that was behind, and catches up.
        if after != 0 && now - self.highest > MAX_STEP_NANOS {
            self.skipped.push(SkippedTime { from: self.highest, to: now });
            self.skipped.drain(..self.skipped.len().saturating_sub(MAX_SKIPPED));
        }
        self.highest = self.highest.max(now);
        self.noted = now;
        true
    }

    pub(crate) fn to_proto(&self) -> Option<mon::Times> {
        (self.noted != 0).then(|| mon::Times {
            noted: self.noted,
            highest: self.highest,
            skipped: self.skipped.clone(),
        })
    }

    pub(crate) fn from_proto(proto: &mon::Times) -> Self {
        Self { noted: proto.noted, highest: proto.highest, skipped: proto.skipped.clone() }
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::mds::Retention;
    use pando_proto::random::splitmix;

    use super::*;

    const HOUR: i64 = 60 * NANOS_PER_MINUTE;
    const DAY: i64 = 24 * HOUR;
    const START: i64 = 20_000 * DAY;

    fn map() -> ClusterMap {
        let mut map = ClusterMap { cluster_id: [1; 16], epoch: pando_proto::Epoch(1), ..ClusterMap::default() };
        map.feature_level = crate::FEATURE_LEVEL;
        map.trash = Some(Default::default());
        tick(&mut map, START);
        map
    }

    fn tick(map: &mut ClusterMap, now: i64) {
        if let Some(command) = Times::due_command(map, now) {
            let epoch = map.apply(&command).unwrap().epoch;
            assert_eq!(map.apply(&command).unwrap().epoch, epoch, "a second copy changes nothing");
            assert_eq!(Times::from_proto(&map.history.times.to_proto().unwrap()), map.history.times);
        }
    }

    #[test]
    fn r156_a_clock_that_is_ahead_for_a_while_ends_nothing() {
        let mut map = map();
        let end = START + DAY;
        assert!(!map.history.times.has_passed(end, START + 30 * DAY), "only the clock of a rank is wrong");
        tick(&mut map, START + 30 * DAY);
        assert!(
            map.trash_keeps(&Retention { removed_at: START, expires: end, ..Default::default() }, START + 30 * DAY)
        );
        assert!(map.history.times.has_passed(START + 30 * DAY + 1, START + 30 * DAY + 1), "a new end is not delayed");
        tick(&mut map, START + HOUR);
        assert!(map.history.times.skipped.is_empty());
    }

    #[test]
    fn r165_a_jump_ahead_ends_not_even_a_short_time_and_a_jump_back_dates_nothing_back() {
        let mut map = map();
        let end = START + NANOS_PER_MINUTE;
        let times = &map.history.times;
        assert_eq!(
            [end - 1, end, START + DAY].map(|now| times.has_surely_lasted(START..end, now)),
            [false, true, false]
        );
        assert!(!Times::default().has_surely_lasted(START..end, end), "no mon has noted its clock yet");
        tick(&mut map, START - DAY);
        assert_eq!([START - DAY, end].map(|now| map.history.times.time_of_change(now)), [START, end]);
    }

    #[test]
    fn r165_no_jump_shortens_an_age_and_each_age_ends() {
        for mut seed in 0..200 {
            let mut below = |limit: i64| (splitmix(&mut seed) % limit.unsigned_abs()).cast_signed();
            let mut map = map();
            let [age, arrival] = [below(4 * HOUR), below(60) * NANOS_PER_MINUTE];
            let jumps = [(); 3].map(|()| (below(2 * HOUR), MAX_STEP_NANOS + 1 + below(4 * HOUR)));
            let clock = |real: i64| START + real + jumps.iter().filter(|it| it.0 < real).map(|it| it.1).sum::<i64>();
            let span = clock(arrival)..clock(arrival) + age;
            let slack = 3 * (NOTE_INTERVAL_NANOS + NANOS_PER_MINUTE);
            for real in (0..6 * HOUR).step_by(NANOS_PER_MINUTE as usize) {
                tick(&mut map, clock(real));
                let has_lasted = map.history.times.has_surely_lasted(span.clone(), clock(real));
                assert!(if has_lasted { real >= arrival + age } else { real < arrival + age + slack }, "{real}");
            }
        }
    }

    #[test]
    fn r156_a_clock_that_was_behind_postpones_only_by_the_outage() {
        let mut map = map();
        for now in [START - 9000 * DAY, START + DAY] {
            tick(&mut map, now);
        }
        assert_eq!(map.history.times.skipped, [SkippedTime { from: START, to: START + DAY }]);
    }

    #[test]
    fn r156_each_end_comes_after_the_rest_of_its_time_or_by_the_calendar() {
        for mut seed in 0..50 {
            let mut below = |limit: i64| (splitmix(&mut seed) % limit.unsigned_abs()).cast_signed();
            let mut map = map();
            let [lifetime, before_outage] = [HOUR + below(DAY), below(HOUR / 2)];
            let outage = if below(2) == 0 { 0 } else { lifetime + below(30 * DAY) };
            for running in (0..lifetime + HOUR).step_by(NANOS_PER_MINUTE as usize) {
                let now = START + running + if running > before_outage { outage } else { 0 };
                tick(&mut map, now);
                let slack = if outage == 0 { 0 } else { NOTE_INTERVAL_NANOS + NANOS_PER_MINUTE };
                let has_passed = map.history.times.has_passed(START + lifetime, now);
                assert!(if has_passed { running >= lifetime } else { running < lifetime + slack }, "{running}");
            }
        }
    }
}
