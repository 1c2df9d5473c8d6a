//! The ends that are due, and the time of the next pass over them (R128).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::CloneEnd;
use pando_proto::{ClientId, Error, Ino, ShardId};

use crate::features::sweep::{Moment, Page};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// The longest rest. A session that lives on may have set an end since the last pass.
const MAX_REST: Duration = Duration::from_secs(20);
/// The rest of a clone after its first failure, which doubles up to the second time. An error that may pass stops
/// at [`MAX_REST`].
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// A clone whose removal has failed.
#[derive(Debug)]
struct Failure {
    error: Error,
    pause: Duration,
    until: Duration,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct EndPace {
    /// The start of the last pass.
    began: Duration,
    /// The earliest end that the pass has seen and not finished, by the wall clock.
    next_end: Option<i64>,
    /// The clones that the pass has seen.
    seen: BTreeSet<Ino>,
    failures: BTreeMap<Ino, Failure>,
}

impl EndPace {
    /// Begins a pass.
    pub fn begin_pass(&mut self, now: Moment) {
        self.began = now.boottime;
        self.next_end = None;
        self.seen.clear();
    }

    /// Returns the clones in a page whose owners have to check the end, each with its holder if that has ended.
    pub fn due_in(&mut self, map: &ClusterMap, now: Moment, shard: ShardId, page: Page) -> Vec<(Ino, u64)> {
        let mut due = Vec::new();
        for (key, value) in page {
            let (Some(Key::CloneEnd(top)), Ok(end)) = (Key::decode(shard, &key), decode_record::<CloneEnd>(&value))
            else {
                continue;
            };
            self.seen.insert(top);
            let ended = if map.session_has_ended(ClientId(end.holder)) { end.holder } else { 0 };
            if self.failures.get(&top).is_some_and(|failure| now.boottime < failure.until) {
                continue;
            }
            if ended != 0 || end.has_come || end.holder == 0 && map.history.times.has_passed(end.at, now.wall) {
                due.push((top, ended));
            } else {
                self.note_end(&end);
            }
        }
        due
    }

    /// Notes an end that is left for a later pass.
    pub fn note_end(&mut self, end: &CloneEnd) {
        if end.holder == 0 {
            self.next_end = Some(self.next_end.map_or(end.at, |next| next.min(end.at)));
        }
    }

    /// Notes the outcome of the work on a clone.
    pub fn note_outcome(&mut self, top: Ino, outcome: Result<(), Error>, now: Moment) {
        let earlier = self.failures.remove(&top);
        if let Err(error) = outcome {
            let max_pause = if error.is_retryable() { MAX_REST } else { MAX_PAUSE };
            let pause = earlier.map_or(FIRST_PAUSE, |failure| max_pause.min(2 * failure.pause));
            self.failures.insert(top, Failure { error, pause, until: now.boottime + pause });
        }
    }

    /// Ends a pass that has seen all shards. Returns the failure of a clone that is still there.
    ///
    /// # Errors
    /// That failure.
    pub fn end_pass(&mut self) -> Result<(), Error> {
        self.failures.retain(|top, _| self.seen.contains(top));
        self.failures.values().next().map_or(Ok(()), |failure| Err(failure.error.clone()))
    }

    /// Returns true if the next pass is due. `before` is the map from the start of the last one.
    pub fn is_due(&self, before: &ClusterMap, map: &ClusterMap, now: Moment) -> bool {
        // A session that has ended may have been a holder, or may have set an end.
        let ended_sessions = |map: &ClusterMap| map.next_client_id.wrapping_sub(map.sessions.len() as u64);
        ended_sessions(before) != ended_sessions(map)
            // R130: a cut comes before each replacement.
            || before.last_cut() != map.last_cut()
            || self.next_end.is_some_and(|end| map.history.times.has_passed(end, now.wall))
            || self.failures.values().any(|failure| failure.until <= now.boottime)
            || self.began + MAX_REST <= now.boottime
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::Errno;

    use super::*;
    use crate::store::inode::encode;

    fn at(seconds: u64) -> Moment {
        Moment { wall: super::super::after_seconds(0, seconds), boottime: Duration::from_secs(seconds) }
    }

    fn pass(pace: &mut EndPace, map: &ClusterMap, seconds: u64, end: &CloneEnd) -> Vec<(Ino, u64)> {
        pace.begin_pass(at(seconds));
        pace.due_in(map, at(seconds), ShardId(0), vec![(Key::CloneEnd(Ino(7)).encode(), encode(end))])
    }

    #[test]
    fn r128_a_pass_follows_a_known_end_an_ended_session_and_the_longest_rest() {
        let mut pace = EndPace::default();
        let map = ClusterMap::default();
        let end = CloneEnd { at: at(5).wall, ..CloneEnd::default() };
        assert_eq!(pass(&mut pace, &map, 0, &end), []);
        assert_eq!([4, 5].map(|seconds| pace.is_due(&map, &map, at(seconds))), [false, true]);
        assert_eq!(pass(&mut pace, &map, 5, &end), [(Ino(7), 0)]);

        // The session is newer than the map, and then ends.
        let held = CloneEnd { holder: map.next_client_id + 1, ..CloneEnd::default() };
        assert_eq!(pass(&mut pace, &map, 10, &held), []);
        assert_eq!([29, 30].map(|seconds| pace.is_due(&map, &map, at(seconds))), [false, true]);
        let mut later = map.clone();
        later.next_client_id += 2;
        assert!(pace.is_due(&map, &later, at(10)));
        assert_eq!(pass(&mut pace, &later, 11, &held), [(Ino(7), held.holder)]);
    }

    #[test]
    fn r156_a_clock_that_is_ahead_of_the_mons_ends_no_clone() {
        let mut map = ClusterMap { cluster_id: [1; 16], epoch: pando_proto::Epoch(1), ..ClusterMap::default() };
        map.feature_level = pando_cluster_map::FEATURE_LEVEL;
        let note = pando_cluster_map::NoteTime { after: 0, now: at(1).wall };
        map.apply(&pando_cluster_map::Command::NoteTime(note)).unwrap();
        let end = CloneEnd { at: at(86_400).wall, ..CloneEnd::default() };
        assert_eq!(pass(&mut EndPace::default(), &map, 30 * 86_400, &end), []);
    }

    #[test]
    fn r128_a_clone_is_tried_soon_after_a_long_outage() {
        let mut pace = EndPace::default();
        for _ in 0..10 {
            pace.note_outcome(Ino(7), Err(Error::new(pando_proto::Reason::Unavailable, "away")), at(0));
        }
        assert_eq!(pass(&mut pace, &ClusterMap::default(), 20, &CloneEnd::default()), [(Ino(7), 0)]);
    }

    #[test]
    fn r128_a_failure_rests_longer_each_time_and_ends_with_its_clone() {
        let mut pace = EndPace::default();
        let map = ClusterMap::default();
        let mut attempts = Vec::new();
        for seconds in 0..10 {
            for (top, _) in pass(&mut pace, &map, seconds, &CloneEnd::default()) {
                attempts.push(seconds);
                pace.note_outcome(top, Err(Error::posix(Errno::EBUSY)), at(seconds));
            }
            assert!(pace.end_pass().is_err());
        }
        assert_eq!(attempts, [0, 1, 3, 7]);
        pace.begin_pass(at(10));
        assert_eq!(pace.end_pass(), Ok(()));
    }
}
