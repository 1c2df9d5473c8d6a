//! The leader's observations of the stored data: scrubs, the filling of disks, the progress of moves, restarts, and the
//! spread of primaries. All of it is in memory. All times are boottime.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Command, DaemonState, Osd, PoolKind, add_scrub_report, placement};
use pando_proto::ids::METADATA_POOL;
use pando_proto::mon::{DemoteMemberRequest, PoolOutlook, ScrubReport};
use pando_proto::{OsdId, PgId};

use crate::copy_progress::{CopyCount, CopyProgress};
use crate::disk_history::DiskHistory;
use crate::restarts::Restarts;

/// The time between two looks at the placement groups.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Primaries change only when no copy was missing and no connection was broken for this time.
const CALM_TIME: Duration = Duration::from_secs(10);
/// The calm time after which avoided OSDs get copies again. It doubles with each try, because a broken connection or
/// a lack of space shows only during a move.
const MIN_AVOIDANCE_TIME: Duration = Duration::from_secs(30);
const MAX_AVOIDANCE_DOUBLINGS: u32 = 7;
/// Placement groups that one OSD hands over at a time.
const MAX_HANDOVERS: usize = 4;

/// The observations for `pando status`.
#[derive(Clone, Debug, Default)]
pub(crate) struct StorageStatus {
    pub scrub: ScrubReport,
    pub pools: Vec<PoolOutlook>,
    pub copies: CopyProgress,
    /// The time until each disk is full, if it is filling.
    pub disks_full_in: BTreeMap<OsdId, Duration>,
    /// The OSDs that restart again and again, with the time that their latest restarts have taken.
    pub restart_loops: BTreeMap<OsdId, Duration>,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct StorageWatch {
    scrubs: BTreeMap<OsdId, ScrubReport>,
    disks: BTreeMap<OsdId, DiskHistory>,
    restarts: Restarts,
    /// The tries to use avoided OSDs again, since the last long time without need for one.
    retries: u32,
    /// The OSDs that may be avoided only because a move has filled their disks.
    filled_by_moves: BTreeSet<OsdId>,
    checked_at: Option<Duration>,
    /// The time since which nothing has disturbed the placement groups.
    calm_since: Duration,
    /// The changes of primaries that are due.
    handovers: Vec<DemoteMemberRequest>,
    copies: CopyCount,
}

impl StorageWatch {
    pub fn report_scrub(&mut self, osd: OsdId, report: ScrubReport) {
        self.scrubs.insert(osd, report);
    }

    pub fn report_disk(&mut self, osd: OsdId, writable_bytes: u64, at: Duration) {
        self.disks.entry(osd).or_insert_with(|| DiskHistory::new(writable_bytes, at)).report(writable_bytes, at);
    }

    /// Follows the placement groups. The leader calls this on each tick; `has_broken_links` is called now and then.
    pub fn tick(&mut self, now: Duration, map: &ClusterMap, has_broken_links: impl FnOnce() -> bool) {
        let age = self.checked_at.map(|at| now.saturating_sub(at));
        if age.is_some_and(|age| age < CHECK_INTERVAL) {
            return;
        }
        self.checked_at = Some(now);
        self.scrubs.retain(|osd, _| map.osds.contains_key(osd));
        self.disks.retain(|osd, _| map.osds.contains_key(osd));
        self.copies.observe(now, map);
        // This mon did not lead all the time, so it knows nothing about the last seconds.
        let has_gap = age.is_none_or(|age| age > CALM_TIME);
        if has_gap {
            self.restarts.forget();
            // The map does not say why an OSD is avoided.
            self.filled_by_moves = map.osds.iter().filter(|(_, osd)| osd.is_avoided).map(|(id, _)| *id).collect();
        }
        self.restarts.observe(now, map);
        if has_gap || !self.copies.joiners().is_empty() || has_broken_links() {
            self.calm_since = now;
        }
        self.handovers.clear();
        if now.saturating_sub(self.calm_since) >= CALM_TIME {
            let request = |(id, next): (PgId, OsdId)| {
                let pg = map.pgs.get(&id)?;
                let osd_id = pg.primary()?.0;
                Some(DemoteMemberRequest {
                    pool: id.pool.0,
                    index: id.index,
                    config: pg.config,
                    osd_id,
                    next_primary: next.0,
                })
            };
            self.handovers.extend(placement::plan_primaries(map).into_iter().filter_map(request));
        }
    }

    /// Returns the commands that follow from the last check.
    pub fn due_commands(&mut self, now: Duration, map: &ClusterMap) -> Vec<Command> {
        if self.checked_at != Some(now) {
            return Vec::new();
        }
        let mut commands = self.due_retries(now, map);
        // The planner counts placement groups, and one of them may be too large for its destination (R66).
        let joining: BTreeSet<OsdId> = self.copies.joiners().iter().map(|(_, osd)| *osd).collect();
        for id in joining {
            if self.is_full(id) && !placement::optional_moves_to(map, id).is_empty() {
                self.filled_by_moves.insert(id);
                commands.push(Command::CancelMoves(DaemonState { id: id.0, incarnation: map.osds[&id].incarnation }));
            }
        }
        commands
    }

    fn is_full(&self, osd: OsdId) -> bool {
        self.disks.get(&osd).is_some_and(DiskHistory::is_full)
    }

    /// Returns the commands that let copies move to avoided OSDs, if it is time for a try (R66, R80, R143).
    fn due_retries(&mut self, now: Duration, map: &ClusterMap) -> Vec<Command> {
        if now.saturating_sub(self.calm_since) < MIN_AVOIDANCE_TIME * (1 << self.retries) {
            return Vec::new();
        }
        self.filled_by_moves.retain(|id| map.osds.get(id).is_some_and(|osd| osd.is_avoided));
        let avoided: Vec<_> =
            map.osds.iter().filter(|(id, osd)| osd.is_avoided && osd.up && !self.is_full(**id)).collect();
        let are_wanted = !avoided.is_empty()
            && (placement::crowded_hosts(map).values().any(|host| host.movable > 0)
                || PoolKind::ON_DISKS.into_iter().any(|kind| placement::misplacement(map, kind).movable > 0));
        let needed = avoided.into_iter().filter(|(id, _)| are_wanted || self.filled_by_moves.contains(id));
        let retry = |(id, osd): (&OsdId, &Osd)| {
            Command::StopAvoidingOsd(DaemonState { id: id.0, incarnation: osd.incarnation })
        };
        let commands: Vec<Command> = needed.map(retry).collect();
        if commands.is_empty() {
            self.retries = 0;
        } else {
            // An OSD that is still full has not had its try.
            self.filled_by_moves.retain(|id| self.disks.get(id).is_some_and(DiskHistory::is_full));
            self.retries = MAX_AVOIDANCE_DOUBLINGS.min(self.retries + 1);
            self.calm_since = now;
        }
        commands
    }

    /// Returns the placement groups that an OSD has to hand over.
    pub fn handovers_of(&self, osd: OsdId) -> impl Iterator<Item = DemoteMemberRequest> {
        self.handovers.iter().filter(move |request| request.osd_id == osd.0).take(MAX_HANDOVERS).copied()
    }

    pub fn status(&self, now: Duration, map: &ClusterMap) -> StorageStatus {
        StorageStatus {
            scrub: self.scrub(map),
            restart_loops: self.restarts.loops(now),
            pools: self.outlooks(map),
            copies: self.copies.progress(now, map),
            disks_full_in: self.disks.iter().filter_map(|(osd, disk)| Some((*osd, disk.time_until_full()?))).collect(),
        }
    }

    fn scrub(&self, map: &ClusterMap) -> ScrubReport {
        let mut sum = ScrubReport { round: map.scrub_round, ..ScrubReport::default() };
        let leads = |osd: &OsdId| map.osds.get(osd).is_some_and(|osd| osd.up);
        for (_, report) in self.scrubs.iter().filter(|(osd, _)| leads(osd)) {
            let scrubbed_pgs = if report.round == map.scrub_round { report.scrubbed_pgs } else { 0 };
            add_scrub_report(&mut sum, &ScrubReport { scrubbed_pgs, ..report.clone() });
        }
        // The placement groups of an OSD that is down count as not scrubbed.
        sum.pgs = map.pgs.values().filter(|pg| !pg.is_shared).count() as u32;
        sum.scrubbed_pgs = sum.scrubbed_pgs.min(sum.pgs);
        sum
    }

    fn outlooks(&self, map: &ClusterMap) -> Vec<PoolOutlook> {
        let stores = &map.stores;
        let pools = [
            (METADATA_POOL, stores.metadata_in_bucket || stores.metadata_in_database),
            (map.data_pool(), stores.data_in_bucket),
        ];
        let outlook = |(pool, _)| {
            let loads = placement::loads(map, pool);
            let is_in_pool = |osd: &OsdId| loads.get(osd).is_some_and(|load| load.pool > 0) && map.osds[osd].up;
            let disks = self.disks.iter().filter(|(osd, _)| is_in_pool(osd));
            let seconds_until_full =
                disks.filter_map(|(_, disk)| disk.time_until_full()).min().map(|time| time.as_secs_f64().ceil() as u64);
            Some(PoolOutlook {
                pool: pool.0,
                name: map.pools.get(&pool)?.name.clone(),
                seconds_until_full,
                ..PoolOutlook::default()
            })
        };
        pools.into_iter().filter(|(_, is_external)| !is_external).filter_map(outlook).collect()
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{FEATURE_LEVEL, Pg, Pool};
    use pando_proto::ids::DATA_POOL;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Two OSDs with the same 8 placement groups. The first one leads all.
    fn map() -> ClusterMap {
        let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
        map.pools.insert(DATA_POOL, Pool { name: "data".into(), size: 2, min_size: 2, pg_count: 8 });
        map.osds.extend([1, 2].map(|id| (OsdId(id), Osd { up: true, weight: 1000, ..Osd::default() })));
        let pg = Pg { config: 1, members: vec![OsdId(1), OsdId(2)], ..Pg::default() };
        map.pgs.extend((0..8).map(|index| (PgId { pool: DATA_POOL, index }, pg.clone())));
        map
    }

    #[test]
    fn a_pool_is_full_with_its_first_disk_at_the_recent_rate() {
        let (map, mut watch) = (map(), StorageWatch::default());
        let mut until_full_after = |times: std::ops::Range<u64>, writable: &dyn Fn(u64) -> u64| {
            for at in times {
                watch.report_disk(OsdId(1), 5000 * GIB - at * GIB / 1000, seconds(at));
                watch.report_disk(OsdId(2), writable(at), seconds(at));
            }
            watch.outlooks(&map)[0].seconds_until_full
        };
        assert_eq!(until_full_after(0..2, &|at| (1000 - at) * GIB), None);
        assert_eq!(until_full_after(2..201, &|at| (1000 - at) * GIB), Some(800));
        let after_the_writes = until_full_after(201..400, &|_| 800 * GIB);
        assert!(after_the_writes.unwrap() > 4_000_000, "only the slow disk fills");
    }

    #[test]
    fn r66_a_move_that_fills_its_destination_is_cancelled_and_tried_again_later() {
        let mut map = map();
        let mut watch = StorageWatch::default();
        map.osds.entry(OsdId(2)).or_default().host = "second".into();
        map.osds.insert(OsdId(3), Osd { up: true, weight: 1000, host: "third".into(), ..Osd::default() });
        let pg = map.pgs.values_mut().next().unwrap();
        pg.joining.push(OsdId(3));
        pg.leaving.push(OsdId(2));
        let mut due = |map: &ClusterMap, now: u64, writable_bytes: u64| {
            watch.report_disk(OsdId(3), writable_bytes, seconds(now));
            watch.tick(seconds(now), map, || false);
            watch.due_commands(seconds(now), map)
        };
        let state = DaemonState { id: 3, incarnation: 0 };
        assert_eq!(due(&map, 0, 1), []);
        assert_eq!(due(&map, 1, 0), [Command::CancelMoves(state)]);

        map.pgs.values_mut().for_each(|pg| *pg = Pg { members: pg.members.clone(), ..Pg::default() });
        map.osds.entry(OsdId(3)).or_default().is_avoided = true;
        assert!((2..31).all(|now| due(&map, now, 1).is_empty()));
        assert_eq!(due(&map, 31, 1), [Command::StopAvoidingOsd(state)]);
    }

    #[test]
    fn r80_an_avoided_osd_gets_further_tries_while_copies_share_a_host() {
        let mut map = map();
        let mut watch = StorageWatch::default();
        let avoided = Osd { up: true, weight: 1000, host: "other".into(), is_avoided: true, ..Osd::default() };
        map.osds.insert(OsdId(3), avoided);
        let mut tries = |map: &ClusterMap, times: std::ops::Range<u64>| {
            let is_try = |now: &u64| {
                watch.tick(seconds(*now), map, || false);
                !watch.due_commands(seconds(*now), map).is_empty()
            };
            times.filter(is_try).collect::<Vec<_>>()
        };
        assert_eq!(tries(&map, 0..300), [30, 90, 210]);
        map.osds.get_mut(&OsdId(2)).unwrap().host = "third".into();
        assert_eq!(tries(&map, 300..1000), [0; 0]);
        assert_eq!(tries(&map, 2000..3000), [2030], "a new leader tries once");
    }

    #[test]
    fn r66_primaries_change_only_in_a_calm_cluster() {
        let (map, mut watch) = (map(), StorageWatch::default());
        for now in 0..30 {
            watch.tick(seconds(now), &map, || now == 5);
            assert_eq!(watch.handovers_of(OsdId(1)).count(), if now < 15 { 0 } else { 3 }, "at {now} s");
        }
        assert!(watch.handovers_of(OsdId(1)).all(|request| request.next_primary == 2));
    }
}
