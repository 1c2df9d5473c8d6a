//! [`CopyCount`]: the copies to joining OSDs, and the time that the rest takes. All times are boottime.

use std::time::Duration;

use pando_cluster_map::{ClusterMap, placement};
use pando_proto::{OsdId, PgId};

/// The time between two counts of the remaining copies. A count plans all moves, which takes long in a large cluster.
const PLAN_INTERVAL: Duration = Duration::from_secs(10);
/// The estimate uses the rate of the last one to two periods, because the pace changes: a recovery makes the missing
/// copies at full speed, and all others with pauses for the clients. A period without an ended copy is extended.
const RATE_PERIOD: Duration = Duration::from_secs(30);

/// Progress of the copies to joining OSDs, since the last time without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyProgress {
    pub done: usize,
    pub remaining: usize,
    pub time_left: Option<Duration>,
}

/// A number of copies at one time.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Duration,
    copies: usize,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct CopyCount {
    /// The joiners at the last check.
    joiners: Vec<(PgId, OsdId)>,
    done: usize,
    /// The ended copies at the starts of the previous and of the present period.
    previous: Sample,
    present: Sample,
    /// The last count of all copies, with those that have ended.
    planned: Option<Sample>,
}

impl CopyCount {
    pub fn joiners(&self) -> &[(PgId, OsdId)] {
        &self.joiners
    }

    pub fn observe(&mut self, now: Duration, map: &ClusterMap) {
        let joiners = Vec::from_iter(served_joiners(map));
        if joiners.is_empty() || self.joiners.is_empty() {
            let start = Sample { at: now, copies: 0 };
            *self = Self { previous: start, present: start, ..Self::default() };
        }
        let has_joined = |(id, osd): &&(PgId, OsdId)| map.pgs.get(id).is_some_and(|pg| pg.members.contains(osd));
        self.done += self.joiners.iter().filter(has_joined).count();
        self.joiners = joiners;
        if now >= self.present.at + RATE_PERIOD && self.done > self.present.copies {
            self.previous = std::mem::replace(&mut self.present, Sample { at: now, copies: self.done });
        }
        if !self.joiners.is_empty() && self.planned.is_none_or(|planned| now >= planned.at + PLAN_INTERVAL) {
            self.planned = Some(Sample { at: now, copies: self.done + placement::remaining_moves(map) });
        }
    }

    pub fn progress(&self, now: Duration, map: &ClusterMap) -> CopyProgress {
        let joining = served_joiners(map).count();
        let planned = self.planned.filter(|_| joining > 0).map_or(0, |planned| planned.copies);
        let remaining = planned.saturating_sub(self.done).max(joining);
        let recent = self.done - self.previous.copies;
        let time = now.saturating_sub(self.previous.at);
        let time_left = (recent > 0).then(|| time.mul_f64(remaining as f64 / recent as f64));
        CopyProgress { done: self.done, remaining, time_left }
    }
}

/// Returns the joiners that get their copy now. Nothing is copied from a primary that is down.
fn served_joiners(map: &ClusterMap) -> impl Iterator<Item = (PgId, OsdId)> {
    let served = map.pgs.iter().filter(|(id, _)| map.primary(**id).is_some());
    served.flat_map(|(id, pg)| pg.joining.iter().map(|osd| (*id, *osd)))
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{Osd, Pg, Pool};
    use pando_proto::ids::DATA_POOL;

    use super::*;

    #[test]
    fn the_time_left_follows_the_recent_rate() {
        let mut map = ClusterMap::default();
        map.pools.insert(DATA_POOL, Pool { name: "data".into(), size: 2, min_size: 1, pg_count: 200 });
        map.osds.extend([1, 2].map(|id| (OsdId(id), Osd { up: true, weight: 1000, ..Osd::default() })));
        let pg = Pg { config: 1, members: vec![OsdId(1)], joining: vec![OsdId(2)], ..Pg::default() };
        map.pgs.extend((0..200).map(|index| (PgId { pool: DATA_POOL, index }, pg.clone())));
        let mut count = CopyCount::default();
        let mut now = Duration::from_secs(1000);
        count.observe(now, &map);
        assert_eq!(count.progress(now, &map), CopyProgress { done: 0, remaining: 200, time_left: None });

        // Ends so many copies with the same time for each, and returns the estimate.
        let mut seconds_left_after = |copies, seconds| {
            for _ in 0..copies {
                let pg = map.pgs.values_mut().find(|pg| !pg.joining.is_empty()).unwrap();
                pg.members.append(&mut pg.joining);
                now += Duration::from_secs(seconds);
                count.observe(now, &map);
            }
            count.progress(now, &map).time_left.map(|time| time.as_secs_f64().round() as u64)
        };
        assert_eq!(seconds_left_after(100, 1), Some(100));
        assert_eq!(seconds_left_after(20, 10), Some(800));
        assert_eq!(seconds_left_after(2, 600), Some(78 * 600), "a copy may take longer than a period");
        assert_eq!(seconds_left_after(78, 1), None);
    }
}
