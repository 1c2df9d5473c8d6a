//! Heartbeats of daemons and reports of clients, as the leader handles them.

use std::time::Duration;

use pando_cluster_map::reachability::Reporter;
use pando_cluster_map::{ClusterMap, Command, ConfirmMember, DaemonState, settings};
use pando_mon_client::{Awaited, Daemon};
use pando_proto::mon::{DemoteMemberRequest, HeartbeatResponse, Wait};
use pando_proto::{ClientId, Error, OsdId, Rank, Reason};

use super::Node;
use super::request::RETRY_HINT;
use crate::balancer::Hints;
use crate::input::ReceivedHeartbeat;
use crate::versions::check_level;

/// Retry hint for a daemon that gets no lease for lack of progress.
const SUSPENDED_RETRY_HINT: Duration = Duration::from_millis(500);

impl Node {
    /// Grants a lease (R13). A quorum has confirmed the leadership of this mon after the heartbeat arrived.
    pub(super) fn grant_lease(&mut self, heartbeat: ReceivedHeartbeat) -> Result<HeartbeatResponse, Error> {
        let is_ready = self.is_ready_leader();
        let Some(leader) = self.leading.as_mut().filter(|_| is_ready) else { return Err(self.not_leader()) };
        if let Some(seen) = heartbeat.seen_map {
            self.map.check_continues(seen, &heartbeat.daemon.to_string())?;
        }
        let up = check_incarnation(&self.map, &heartbeat)?;
        check_level(self.map.feature_level, "daemon", heartbeat.version.feature_level)?;
        leader.versions.report(heartbeat.daemon, heartbeat.incarnation, heartbeat.version.clone());
        let reporter = match heartbeat.daemon {
            Daemon::Osd(osd) => Reporter::Osd(osd),
            Daemon::Rank(rank) => Reporter::Rank(rank),
        };
        leader.progress.report(reporter, &heartbeat.waits, heartbeat.arrived);
        if leader.progress.withholds_lease(heartbeat.daemon, heartbeat.client_silence, heartbeat.arrived, &self.map) {
            let error = Error::new(Reason::Unavailable, format!("{} has made no progress", heartbeat.daemon));
            return Err(error.retry_after(SUSPENDED_RETRY_HINT));
        }
        if leader.leases.is_frozen(heartbeat.daemon) {
            let error = Error::new(Reason::Unavailable, format!("a change of {} is under way", heartbeat.daemon));
            return Err(error.retry_after(RETRY_HINT));
        }
        if !up {
            // The daemon is still the same process, but its lease had ended.
            self.propose(&up_command(&heartbeat), None);
            let error = Error::new(Reason::Unavailable, format!("{} was down and is coming back", heartbeat.daemon));
            return Err(error.retry_after(RETRY_HINT));
        }
        let lease = leader.leases.grant(heartbeat.daemon, heartbeat.arrived, &self.map);
        leader.reachability.report(reporter, &heartbeat.unreachable, heartbeat.arrived, &self.map);
        leader.leases.stores.insert(heartbeat.daemon, *heartbeat.store.unwrap_or_default());
        let mut wants_short_logs = false;
        let (Hints { deals, merges }, removals) = match heartbeat.daemon {
            Daemon::Osd(osd) => {
                if let Some(disk) = heartbeat.disk {
                    leader.leases.report_disk(osd, disk);
                    self.storage.report_disk(osd, disk.writable_bytes, heartbeat.arrived);
                }
                self.storage.report_scrub(osd, heartbeat.scrub.unwrap_or_default());
                let mut replacements = leader.reachability.replacements(osd, heartbeat.arrived, &self.map);
                replacements
                    .extend(self.map.move_to_usable_osd(osd, |osd| leader.leases.stores.get(&Daemon::Osd(osd))));
                let unreachable = leader.reachability.removals(osd, &self.map).into_iter().map(removal);
                let removals = unreachable.chain(self.storage.handovers_of(osd)).collect();
                for replacement in replacements {
                    self.propose(&Command::ReplaceMember(replacement), None);
                }
                (Hints::default(), removals)
            }
            Daemon::Rank(rank) => {
                if let Some(load) = heartbeat.load {
                    leader.balancer.report(rank, *load, heartbeat.arrived);
                }
                wants_short_logs = leader.balancer.wants_short_logs(rank, heartbeat.arrived, &self.map);
                (leader.balancer.take_hints(rank), Vec::new())
            }
        };
        let lease_millis = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        // The lease counts only when the daemon has the map of this epoch (R13).
        let (map_epoch, splits) = (self.map.epoch.0, Vec::new());
        Ok(HeartbeatResponse { lease_millis, map_epoch, splits, merges, removals, wants_short_logs, deals })
    }

    /// Records which OSDs a client cannot reach, and for what it waits.
    pub(super) fn report_client(&mut self, client: ClientId, osds: &[OsdId], waits: &[Wait]) -> Result<(), Error> {
        let is_ready = self.is_ready_leader();
        let Some(leader) = self.leading.as_mut().filter(|_| is_ready) else { return Err(self.not_leader()) };
        if !self.map.session_is_live(client) {
            return Err(Error::new(Reason::StaleSession, format!("session {client} was closed or evicted")));
        }
        leader.reachability.report(Reporter::Client(client), osds, self.clock.boottime(), &self.map);
        leader.progress.report(Reporter::Client(client), waits, self.clock.boottime());
        Ok(())
    }

    /// Records the wait of an OSD that cannot send heartbeats (R59).
    pub(super) fn report_hanging_disk(&mut self, osd: OsdId, age: Duration) -> Result<(), Error> {
        let is_ready = self.is_ready_leader();
        let Some(leader) = self.leading.as_mut().filter(|_| is_ready) else { return Err(self.not_leader()) };
        if self.map.osds.contains_key(&osd) {
            leader.progress.report(Reporter::Osd(osd), &[Awaited::Disk.to_proto(age)], self.clock.boottime());
        }
        Ok(())
    }

    /// Broken connections that `pando status` reports. Connections to an OSD that has died are not among them, because
    /// the OSD is down after the time of a lease.
    pub(super) fn broken_links(&self) -> Vec<(Reporter, OsdId)> {
        let now = self.clock.boottime();
        let lease = self.map.setting_u64(settings::LEASE_MILLIS);
        let is_old = |since: Duration| now.saturating_sub(since) > Duration::from_millis(lease);
        let pairs = self.latest_leader().reachability.pairs(&self.map).into_iter();
        pairs.filter(|(_, _, since)| is_old(*since)).map(|(reporter, osd, _)| (reporter, osd)).collect()
    }
}

/// Returns whether the daemon is up. Refuses heartbeats of older incarnations (R13).
fn check_incarnation(map: &ClusterMap, heartbeat: &ReceivedHeartbeat) -> Result<bool, Error> {
    let known = match heartbeat.daemon {
        Daemon::Osd(osd) => map.osds.get(&osd).map(|osd| (osd.up, osd.incarnation)),
        Daemon::Rank(rank) => map.ranks.get(&rank).map(|rank| (rank.up, rank.incarnation)),
    };
    let daemon = heartbeat.daemon;
    let Some((up, incarnation)) = known else {
        return Err(Error::new(Reason::UnknownId, format!("the cluster map knows no {daemon}: register first")));
    };
    if incarnation != heartbeat.incarnation {
        let message = format!("a newer process of {daemon} has registered: this one has to stop");
        return Err(Error::new(Reason::StaleEpoch, message).with_epoch(incarnation));
    }
    Ok(up)
}

fn up_command(heartbeat: &ReceivedHeartbeat) -> Command {
    match heartbeat.daemon {
        Daemon::Osd(OsdId(id)) => Command::OsdUp(DaemonState { id, incarnation: heartbeat.incarnation }),
        Daemon::Rank(Rank(id)) => Command::RankUp(DaemonState { id, incarnation: heartbeat.incarnation }),
    }
}

fn removal(member: ConfirmMember) -> DemoteMemberRequest {
    let ConfirmMember { pool, index, config, osd_id } = member;
    DemoteMemberRequest { pool, index, config, osd_id, next_primary: 0 }
}
