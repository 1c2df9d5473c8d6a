//! Reports about unreachable OSDs, and the choice of the member that leaves a placement group because of them (R26).
//!
//! Two OSDs that cannot reach each other may both reach the mons, and keep their leases. The primary then waits for the
//! other member, and writes stop. So daemons and clients report which OSDs they cannot reach, and the mon leader
//! chooses the member whose removal leaves the best configuration. The removed member joins again when the primary can
//! reach it. If all members are needed for writes, another OSD first gets a copy of the data, and then takes the place of
//! a member.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::{ClientId, OsdId, PgId, Rank};

use crate::command::{Command, ConfirmMember, ReplaceMember};
use crate::map::{ClusterMap, Pg};
use crate::{placement, settings};

/// Maximum number of clients with a stored report.
const MAX_CLIENTS: usize = 64;
/// The report of a client is valid for this time at least. Clients repeat their reports more often.
const CLIENT_REPORT_TTL: Duration = Duration::from_secs(2);
/// All clients together can name a new OSD once in this time. Otherwise a faulty client could make the mons remove one
/// member after the other.
const CLIENT_NAMING_INTERVAL: Duration = Duration::from_secs(30);

/// A member is replaced when it was unreachable for this time. A replacement copies the whole placement group, so it
/// must not begin at each short disturbance of the network.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(3);
/// Replacements that begin at one heartbeat of a primary. The next ones follow at its next heartbeat.
const MAX_REPLACEMENTS: usize = 32;

/// Sender of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Reporter {
    /// An OSD, which shares placement groups with the unreachable one.
    Osd(OsdId),
    /// A rank, which stores records on the unreachable OSD.
    Rank(Rank),
    /// A client, which reads and writes objects on the unreachable OSD.
    Client(ClientId),
}

#[derive(Debug, Default)]
struct Report {
    /// Arrival time of the last report.
    at: Duration,
    /// OSDs that the sender cannot reach, with the time of the first report that named each.
    since: BTreeMap<OsdId, Duration>,
}

/// Number of connection problems in a configuration; the lowest is the best. Members come first in the order, because
/// writes stop if the primary cannot reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Number of members that the primary cannot reach.
    members: usize,
    /// Number of ranks and clients that cannot reach the primary.
    users: usize,
}

impl Cost {
    const NONE: Self = Self { members: 0, users: 0 };
}

/// The reports of all daemons and clients. All times are from the clock of the caller.
#[derive(Debug, Default)]
pub struct Reachability {
    reports: BTreeMap<Reporter, Report>,
    /// Last time when a client named an OSD that no other client had named.
    named_by_client: Option<Duration>,
    /// Arrival time of each OSD's last report, also of an empty one.
    heard: BTreeMap<OsdId, Duration>,
}

impl Reachability {
    /// Stores a report. It replaces the last one of the same sender.
    pub fn report(&mut self, reporter: Reporter, unreachable: &[OsdId], now: Duration, map: &ClusterMap) {
        if let Reporter::Osd(osd) = reporter {
            self.heard.insert(osd, now);
        }
        let known = unreachable.iter().copied().filter(|osd| is_up(map, *osd) && reporter != Reporter::Osd(*osd));
        let osds = if is_client(&reporter) { self.limit_client_report(known.collect(), now) } else { known.collect() };
        let before = self.reports.remove(&reporter).unwrap_or_default();
        let since = osds.into_iter().map(|osd| (osd, before.since.get(&osd).copied().unwrap_or(now)));
        let since: BTreeMap<_, _> = since.collect();
        let has_room = !is_client(&reporter) || self.reports.keys().filter(|key| is_client(key)).count() < MAX_CLIENTS;
        if !since.is_empty() && has_room {
            self.reports.insert(reporter, Report { at: now, since });
        }
    }

    /// The OSDs of a client's report that count now. See [`CLIENT_NAMING_INTERVAL`].
    fn limit_client_report(&mut self, mut osds: Vec<OsdId>, now: Duration) -> Vec<OsdId> {
        let clients = || self.reports.iter().filter(|(reporter, _)| is_client(reporter));
        let is_named = |osd: &OsdId| clients().any(|(_, report)| report.since.contains_key(osd));
        if osds.iter().all(is_named) {
            return osds;
        }
        if self.named_by_client.is_some_and(|before| now.saturating_sub(before) < CLIENT_NAMING_INTERVAL) {
            osds.retain(is_named);
        } else {
            self.named_by_client = Some(now);
        }
        osds
    }

    /// Forgets reports that were not repeated for the length of a lease. Their senders are down, or can reach all OSDs
    /// again.
    pub fn expire(&mut self, now: Duration, map: &ClusterMap) {
        let lease = Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS));
        self.reports.retain(|_, report| now.saturating_sub(report.at) <= lease.max(CLIENT_REPORT_TTL));
        self.heard.retain(|osd, _| is_up(map, *osd));
    }

    /// All pairs without a connection, with the time of the first report. Two OSDs that report each other are listed
    /// once.
    pub fn pairs(&self, map: &ClusterMap) -> Vec<(Reporter, OsdId, Duration)> {
        let mut pairs = Vec::new();
        for (reporter, report) in &self.reports {
            for (osd, since) in report.since.iter().filter(|(osd, _)| is_up(map, **osd)) {
                let told = matches!(reporter, Reporter::Osd(other) if other > osd && self.reports(Reporter::Osd(*osd), *other));
                if !told {
                    pairs.push((*reporter, *osd, *since));
                }
            }
        }
        pairs
    }

    /// Members that must leave the placement groups of a primary. The primary itself can be one of them.
    pub fn removals(&self, primary: OsdId, map: &ClusterMap) -> Vec<ConfirmMember> {
        if self.reports.is_empty() {
            return Vec::new();
        }
        let led = map.pgs.iter().filter(|(_, pg)| pg.primary() == Some(primary));
        let removal = |(id, pg): (&PgId, &Pg)| {
            let min_size = map.pools.get(&id.pool).map_or(usize::MAX, |pool| pool.min_size as usize);
            let osd = self.member_to_remove(pg, min_size)?;
            Some(ConfirmMember { pool: id.pool.0, index: id.index, config: pg.config, osd_id: osd.0 })
        };
        led.filter_map(removal).collect()
    }

    /// Members of the placement groups of a primary that are needed for writes and cannot be reached, with the OSDs that
    /// take their places. The primary itself can be one of the members. An OSD that was to take the place of a member is
    /// replaced too, if the primary cannot reach it. Reports of clients do not count here, because one faulty client could
    /// make the cluster copy much data.
    pub fn replacements(&self, primary: OsdId, now: Duration, map: &ClusterMap) -> Vec<ReplaceMember> {
        let lasting = self.lasting(now);
        if lasting.reports.is_empty() {
            return Vec::new();
        }
        // The primary copies the data, so it must reach the new OSD.
        let unsuitable: Vec<OsdId> = map.osds.keys().copied().filter(|osd| self.is_cut(primary, *osd)).collect();
        let led = map.pgs.iter().filter(|(_, pg)| pg.primary() == Some(primary));
        // The map after the replacements that were chosen already, so that they do not all choose the same OSD.
        let mut planned: Option<ClusterMap> = None;
        let replacement = |(id, pg): (&PgId, &Pg)| {
            let min_size = map.pools.get(&id.pool)?.min_size as usize;
            // The first joining OSDs are to take the places of leaving members.
            let stuck = pg.joining.iter().take(pg.leaving.len()).copied().find(|osd| lasting.is_cut(primary, *osd));
            let is_changing = !pg.joining.is_empty() || !pg.leaving.is_empty();
            let is_fine = pg.members.len() > min_size || lasting.cost(pg.members.iter().copied()) == Cost::NONE;
            if stuck.is_none() && (is_changing || is_fine) {
                return None;
            }
            let planned = planned.get_or_insert_with(|| map.clone());
            let spare = placement::choose_spare(planned, *id, &unsuitable)?;
            let leaving = stuck.or_else(|| lasting.member_to_replace(pg, spare))?;
            let (pool, index, config) = (id.pool.0, id.index, pg.config);
            let replacement = ReplaceMember { pool, index, config, leaving_osd: leaving.0, joining_osd: spare.0 };
            planned.apply(&Command::ReplaceMember(replacement)).ok()?;
            Some(replacement)
        };
        led.filter_map(replacement).take(MAX_REPLACEMENTS).collect()
    }

    /// The reports of daemons, with the OSDs that were unreachable for a [`REPLACEMENT_DELAY`].
    fn lasting(&self, now: Duration) -> Self {
        let is_lasting = |since: &Duration| now.saturating_sub(*since) >= REPLACEMENT_DELAY;
        let daemons = self.reports.iter().filter(|(reporter, _)| !is_client(reporter));
        let reports = daemons.map(|(reporter, report)| {
            let since = report.since.iter().filter(|(_, since)| is_lasting(since));
            (*reporter, Report { at: report.at, since: since.map(|(osd, since)| (*osd, *since)).collect() })
        });
        Self { reports: reports.filter(|(_, report)| !report.since.is_empty()).collect(), ..Self::default() }
    }

    /// The member whose replacement improves the configuration most.
    fn member_to_replace(&self, pg: &Pg, spare: OsdId) -> Option<OsdId> {
        let without = |leaving: &OsdId| {
            let staying = pg.members.iter().copied().filter(|osd| osd != leaving);
            self.cost(staying.chain([spare]))
        };
        let best = pg.members.iter().rev().min_by_key(|osd| without(osd))?;
        (without(best) < self.cost(pg.members.iter().copied())).then_some(*best)
    }

    /// The member whose removal improves the configuration most, if enough members are left for writes.
    fn member_to_remove(&self, pg: &Pg, min_size: usize) -> Option<OsdId> {
        if pg.members.len() <= min_size.max(1) {
            return None;
        }
        let without = |leaving: &OsdId| self.cost(pg.members.iter().copied().filter(|osd| osd != leaving));
        // Among equal members, the last one is removed, because a new primary would interrupt the clients.
        let best = pg.members.iter().rev().min_by_key(|osd| without(osd))?;
        // Members that have just died look unreachable too. If the primary left for them, no running OSD would be a member.
        if pg.primary() == Some(*best) && pg.members[1..].iter().all(|osd| self.may_be_dead(*osd, *best)) {
            return None;
        }
        (without(best) < self.cost(pg.members.iter().copied())).then_some(*best)
    }

    /// Returns whether an OSD has been silent since the primary reported that it cannot reach it.
    fn may_be_dead(&self, osd: OsdId, primary: OsdId) -> bool {
        let since = self.reports.get(&Reporter::Osd(primary)).and_then(|report| report.since.get(&osd));
        since.is_some_and(|since| self.heard.get(&osd).is_none_or(|heard| heard < since))
    }

    fn cost(&self, mut members: impl Iterator<Item = OsdId>) -> Cost {
        let Some(primary) = members.next() else { return Cost { members: usize::MAX, users: usize::MAX } };
        let complains = |(reporter, report): &(&Reporter, &Report)| {
            !matches!(reporter, Reporter::Osd(_)) && report.since.contains_key(&primary)
        };
        Cost {
            members: members.filter(|osd| self.is_cut(primary, *osd)).count(),
            users: self.reports.iter().filter(complains).count(),
        }
    }

    /// Returns whether one of two OSDs reports that it cannot reach the other.
    fn is_cut(&self, one: OsdId, other: OsdId) -> bool {
        self.reports(Reporter::Osd(one), other) || self.reports(Reporter::Osd(other), one)
    }

    fn reports(&self, reporter: Reporter, osd: OsdId) -> bool {
        self.reports.get(&reporter).is_some_and(|report| report.since.contains_key(&osd))
    }
}

fn is_client(reporter: &Reporter) -> bool {
    matches!(reporter, Reporter::Client(_))
}

fn is_up(map: &ClusterMap, osd: OsdId) -> bool {
    map.osds.get(&osd).is_some_and(|osd| osd.up)
}

#[cfg(test)]
mod tests;
