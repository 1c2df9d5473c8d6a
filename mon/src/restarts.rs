//! The leader's count of the restarts of OSDs, which shows an OSD that ends again and again. All times are boottime.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::OsdId;

/// An OSD with so many restarts within `WINDOW` is in a loop.
pub(crate) const LOOP_RESTARTS: usize = 4;
const WINDOW: Duration = Duration::from_secs(30 * 60);
/// A loop has ended when the OSD has run for this multiple of its longest earlier run, and at least for this time.
const CALM_FACTOR: u32 = 2;
const MIN_CALM_TIME: Duration = Duration::from_secs(15);

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Restarts {
    /// The incarnation of each OSD, and the times of its latest restarts.
    osds: BTreeMap<OsdId, (u64, VecDeque<Duration>)>,
}

impl Restarts {
    /// Notes the restarts since the last call.
    pub fn observe(&mut self, now: Duration, map: &ClusterMap) {
        self.osds.retain(|id, _| map.osds.contains_key(id));
        for (id, osd) in &map.osds {
            let (incarnation, times) = self.osds.entry(*id).or_insert((osd.incarnation, VecDeque::new()));
            let count = osd.incarnation.saturating_sub(std::mem::replace(incarnation, osd.incarnation));
            times.extend(std::iter::repeat_n(now, LOOP_RESTARTS.min(count as usize)));
            times.drain(..times.len().saturating_sub(LOOP_RESTARTS));
        }
    }

    /// Forgets the times, because this mon has not watched for a while.
    pub fn forget(&mut self) {
        self.osds.clear();
    }

    /// Returns the OSDs that are in a loop, each with the time since the first of its latest restarts.
    pub fn loops(&self, now: Duration) -> BTreeMap<OsdId, Duration> {
        let age_of_loop = |times: &VecDeque<Duration>| {
            let (first, last) = times.front().zip(times.get(LOOP_RESTARTS - 1))?;
            let runs = times.iter().zip(times.iter().skip(1)).map(|(start, next)| next.saturating_sub(*start));
            let calm_time = (runs.max()? * CALM_FACTOR).max(MIN_CALM_TIME);
            (last.saturating_sub(*first) <= WINDOW && now < *last + calm_time).then(|| now.saturating_sub(*first))
        };
        self.osds.iter().filter_map(|(id, (_, times))| Some((*id, age_of_loop(times)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which an OSD that restarts at these seconds counts as being in a loop.
    fn seconds_in_loop(starts: &[u64]) -> Vec<u64> {
        let mut map = ClusterMap::default();
        let mut restarts = Restarts::default();
        let is_in_loop = |now: &u64| {
            map.osds.entry(OsdId(1)).or_default().incarnation += u64::from(starts.contains(now));
            restarts.observe(Duration::from_secs(*now), &map);
            !restarts.loops(Duration::from_secs(*now)).is_empty()
        };
        (0..5000).filter(is_in_loop).collect()
    }

    #[test]
    fn a_loop_shows_from_the_fourth_restart_until_the_osd_keeps_running() {
        assert_eq!(seconds_in_loop(&[5, 10, 15]), [0; 0]);
        assert_eq!(seconds_in_loop(&[5, 10, 15, 20, 25]), Vec::from_iter(20..40));
        assert_eq!(seconds_in_loop(&[100, 200, 300, 400, 500]), Vec::from_iter(400..700));
        assert_eq!(seconds_in_loop(&[1000, 2000, 3000, 4000]), [0; 0]);
    }
}
