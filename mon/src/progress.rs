//! [`Progress`]: the waits that daemons and clients report, and the daemons that lose their lease for lack of progress
//! (R59). All of it is in the memory of the leader. All times are boottime.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::reachability::Reporter;
use pando_cluster_map::{ClusterMap, PgState};
use pando_mon_client::{Awaited, Daemon, MAX_REPORTED_WAITS, MIN_REPORTED_WAIT};
use pando_proto::{OsdId, Rank, mon};

/// A daemon without progress for this time is stalled. Its lease ends about 2 s later.
const STALL_TIMEOUT: Duration = Duration::from_secs(8);
/// An OSD whose disk has waited for this time is too slow to take over from a stalled one.
pub(crate) const SLOW_DISK_WAIT: Duration = Duration::from_secs(2);
/// The time for which a daemon gets no lease after its first stall has ended. Each further stall doubles the time.
const MIN_PROBATION: Duration = Duration::from_secs(5);
const MAX_PROBATION: Duration = Duration::from_secs(600);
/// After this time without a stall, the next one counts as the first.
const STALL_MEMORY: Duration = Duration::from_secs(3600);
/// A report counts for this time. Senders repeat their reports twice a second.
const REPORT_TTL: Duration = Duration::from_secs(2);
/// Largest number of reports that are stored.
const MAX_REPORTS: usize = 8192;

/// A request that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedWait {
    /// The process that has the request.
    pub(crate) reporter: Reporter,
    /// The cause of the wait.
    pub(crate) awaited: Awaited,
    /// The time since the wait began.
    pub(crate) age: Duration,
}

#[derive(Debug)]
struct Report {
    /// The arrival of the report.
    at: Duration,
    /// The waits, with their lengths at the arrival.
    waits: Vec<(Awaited, Duration)>,
}

/// The last stall of a daemon.
#[derive(Debug)]
struct Suspension {
    /// The last heartbeat at which the daemon was stalled.
    stalled_at: Duration,
    /// The time after `stalled_at` for which the daemon gets no lease.
    probation: Duration,
}

/// The reports of all processes, and the stalled daemons.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    reports: BTreeMap<Reporter, Report>,
    suspensions: BTreeMap<Daemon, Suspension>,
    /// For each rank for which a client waits: the first and the last heartbeat in this state.
    awaited_ranks: BTreeMap<Rank, (Duration, Duration)>,
}

impl Progress {
    /// Stores a report. It replaces the last one of the same sender.
    pub(crate) fn report(&mut self, reporter: Reporter, waits: &[mon::Wait], now: Duration) {
        let convert = |wait: &mon::Wait| Some((Awaited::from_proto(wait)?, Duration::from_millis(wait.millis)));
        let waits = waits.iter().filter_map(convert).take(MAX_REPORTED_WAITS).collect();
        if self.reports.len() < MAX_REPORTS || self.reports.contains_key(&reporter) {
            self.reports.insert(reporter, Report { at: now, waits });
        }
    }

    /// Forgets old reports and stalls.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.reports.retain(|_, report| now.saturating_sub(report.at) < REPORT_TTL);
        self.awaited_ranks.retain(|_, (_, last)| now.saturating_sub(*last) < REPORT_TTL);
        self.suspensions.retain(|_, suspension| now.saturating_sub(suspension.stalled_at) < STALL_MEMORY);
    }

    /// Returns all waits, with their lengths at the time of their reports.
    pub(crate) fn waits(&self) -> impl Iterator<Item = ReportedWait> {
        self.reports.iter().flat_map(|(reporter, report)| {
            report.waits.iter().map(|(awaited, age)| ReportedWait { reporter: *reporter, awaited: *awaited, age: *age })
        })
    }

    /// Returns the daemons that get no lease at the moment.
    pub(crate) fn suspended(&self, now: Duration) -> Vec<Daemon> {
        self.suspensions.keys().copied().filter(|daemon| self.is_suspended(*daemon, now)).collect()
    }

    /// Decides at a heartbeat whether a daemon gets no lease, so that others take over its work. `client_silence` is the
    /// time for which a rank has had no message from any client.
    pub(crate) fn withholds_lease(
        &mut self,
        daemon: Daemon,
        client_silence: Duration,
        now: Duration,
        map: &ClusterMap,
    ) -> bool {
        let is_suspended = self.is_suspended(daemon, now);
        let is_stalled = match daemon {
            // The lease stays withheld while the disk hangs, also when the OSD has left all placement groups.
            Daemon::Osd(osd) if is_suspended => self.disk_wait(osd).is_some_and(|wait| wait >= STALL_TIMEOUT),
            Daemon::Osd(osd) => self.is_osd_stalled(osd, map),
            Daemon::Rank(rank) => self.is_rank_stalled(rank, client_silence, now, map),
        };
        if is_stalled {
            self.suspend(daemon, now);
            return true;
        }
        // A daemon that works again does not wait for the end of its probation while nobody else can do its work.
        if is_suspended
            && is_needed(daemon, map)
            && let Some(suspension) = self.suspensions.get_mut(&daemon)
        {
            suspension.stalled_at = now.saturating_sub(suspension.probation);
            return false;
        }
        is_suspended
    }

    fn suspend(&mut self, daemon: Daemon, now: Duration) {
        let probation = match self.suspensions.get(&daemon) {
            None => MIN_PROBATION,
            Some(last) if self.is_suspended(daemon, now) => last.probation,
            Some(last) => (last.probation * 2).min(MAX_PROBATION),
        };
        if !self.is_suspended(daemon, now) {
            tracing::warn!(%daemon, "the daemon makes no progress: it gets no lease, so that others take over");
        }
        self.suspensions.insert(daemon, Suspension { stalled_at: now, probation });
    }

    fn is_suspended(&self, daemon: Daemon, now: Duration) -> bool {
        self.suspensions.get(&daemon).is_some_and(|last| now < last.stalled_at + last.probation)
    }

    /// The time for which the disk of an OSD has completed nothing. `None` without a current report.
    fn disk_wait(&self, osd: OsdId) -> Option<Duration> {
        let waits = &self.reports.get(&Reporter::Osd(osd))?.waits;
        Some(waits.iter().find(|(awaited, _)| *awaited == Awaited::Disk).map_or(Duration::ZERO, |(_, age)| *age))
    }

    /// True if the disk of an OSD hangs, and a placement group would take writes without the OSD. If all disks are slow,
    /// the loss of one would only add the work of a recovery.
    fn is_osd_stalled(&self, osd: OsdId, map: &ClusterMap) -> bool {
        if self.disk_wait(osd).is_none_or(|wait| wait < STALL_TIMEOUT) {
            return false;
        }
        let works = |other: &&OsdId| self.disk_wait(**other).is_some_and(|wait| wait < SLOW_DISK_WAIT);
        let mut own = map.pgs.iter().filter(|(_, pg)| pg.members.contains(&osd) || pg.joining.contains(&osd));
        own.any(|(id, pg)| {
            if pg.is_shared {
                // Any other OSD can serve a placement group in the bucket.
                return map.osds.keys().any(|other| works(&other));
            }
            let min_size = map.pools.get(&id.pool).map_or(1, |pool| pool.min_size as usize);
            pg.members.iter().filter(works).count() >= min_size
        })
    }

    /// True if a client has long waited for a rank that hears no client, and another rank could take over.
    fn is_rank_stalled(&mut self, rank: Rank, client_silence: Duration, now: Duration, map: &ClusterMap) -> bool {
        let is_owned = |wait: &ReportedWait| match wait.awaited {
            Awaited::Subtree(subtree) => {
                map.successor(subtree).and_then(|id| map.owner(id)).is_some_and(|(owner, _)| owner == rank)
            }
            _ => false,
        };
        let Some(longest) = self.waits().filter(is_owned).map(|wait| wait.age).max() else {
            self.awaited_ranks.remove(&rank);
            return false;
        };
        // A wait keeps its age when the subtree gets another owner, which must get the full time too.
        let (first, last) = self.awaited_ranks.entry(rank).or_insert((now, now));
        *last = now;
        let own_wait = longest.min(now.saturating_sub(*first) + MIN_REPORTED_WAIT);
        // Clients that cannot reach this rank cannot reach the others of its process either.
        let has_successor = map.standbys_of(rank).any(|other| !self.is_suspended(Daemon::Rank(other), now));
        // A rank that waits for others may have stopped reading from its clients.
        let is_blocked = self.waits().any(|wait| wait.reporter == Reporter::Rank(rank));
        has_successor && !is_blocked && own_wait.min(client_silence) >= STALL_TIMEOUT
    }
}

/// True if files cannot be used without a daemon that has no lease.
fn is_needed(daemon: Daemon, map: &ClusterMap) -> bool {
    match daemon {
        Daemon::Osd(osd) => map.pgs.iter().any(|(id, pg)| {
            let has_place = pg.members.contains(&osd) || pg.absent.contains(&osd);
            has_place && map.pg_state(*id) == PgState::Down
        }),
        Daemon::Rank(rank) => !map.ranks.iter().any(|(other, info)| *other != rank && info.up),
    }
}

#[cfg(test)]
mod tests;
