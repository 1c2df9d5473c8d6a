//! Heartbeats: they renew the lease of a daemon (R13), and report its state. Also the reports of clients.

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{MapVersion, settings};
use pando_proto::{ClientId, Error, OsdId, Rank, Reason, mon};
use pando_rpc::{Env, Lease, Shutdown};
use tokio::time::Instant;

use crate::client::service;
use crate::{Awaited, Daemon, MonClient};

/// Pause before a retry.
const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Pause before a retry, if the mons do not know the daemon. It was registered with other mons, or these have lost
/// their data.
const UNKNOWN_ID_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause between two looks for a map that is under way.
const MAP_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Time limit for one attempt. The next attempt goes to another mon.
const MAX_ATTEMPT_TIME: Duration = Duration::from_secs(2);

/// Interval of a client's reports about its waits, and about OSDs that it cannot reach.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The part of a heartbeat that an OSD supplies.
pub struct OsdReport {
    /// The space of the disk.
    pub disk: mon::DiskUsage,
    /// The time for which the disk has completed nothing, although it had work.
    pub disk_wait: Duration,
    /// The scrubs of the placement groups that the OSD leads.
    pub scrub: Option<mon::ScrubReport>,
    /// The work since the last heartbeat.
    pub activity: Option<mon::ActivityReport>,
}

/// The part of a heartbeat that a rank supplies.
#[derive(Default)]
pub struct RankReport {
    /// The load of the rank and of its subtrees.
    pub load: mon::RankLoad,
    /// The oldest waits for clients, with their lengths.
    pub client_waits: Vec<(Awaited, Duration)>,
    /// The time since the last message of any client.
    pub client_silence: Duration,
    /// The work since the last heartbeat.
    pub activity: Option<mon::ActivityReport>,
}

/// Content of a heartbeat, and receivers for the requests in the answer.
enum Report {
    /// An OSD reports on its disk. It gets the members that have to leave its placement groups.
    Usage {
        usage: Arc<dyn Fn() -> OsdReport + Send + Sync>,
        removals: Arc<dyn Fn(Vec<mon::DemoteMemberRequest>) + Send + Sync>,
    },
    /// A rank reports its load. It gets the requests of the balancer.
    Load { load: Arc<dyn Fn() -> RankReport + Send + Sync>, hints: Arc<dyn Fn(mon::HeartbeatResponse) + Send + Sync> },
}

/// The task that sends the heartbeats of one daemon.
struct HeartbeatTask {
    client: MonClient,
    daemon: Daemon,
    incarnation: u64,
    lease: Arc<Lease>,
    env: Env,
    report: Report,
}

impl MonClient {
    /// Spawns the heartbeat task of an OSD. `removals` gets the unreachable members that have to leave the placement
    /// groups of which this OSD is the primary. This OSD may be one of them. Each answer repeats the members that are
    /// not removed yet.
    pub fn heartbeat_osd(
        &self,
        osd: OsdId,
        incarnation: u64,
        lease: Arc<Lease>,
        env: &Env,
        usage: Arc<dyn Fn() -> OsdReport + Send + Sync>,
        removals: Arc<dyn Fn(Vec<mon::DemoteMemberRequest>) + Send + Sync>,
    ) {
        let report = Report::Usage { usage, removals };
        spawn(self.clone(), Daemon::Osd(osd), incarnation, lease, env.clone(), report);
    }

    /// Spawns the heartbeat task of a rank. `load` returns the load. `hints` gets each answer, which has the requests
    /// of the balancer. Both functions run on the caller's runtime and must be quick.
    pub fn heartbeat_rank(
        &self,
        rank: Rank,
        incarnation: u64,
        lease: Arc<Lease>,
        env: &Env,
        load: Arc<dyn Fn() -> RankReport + Send + Sync>,
        hints: Arc<dyn Fn(mon::HeartbeatResponse) + Send + Sync>,
    ) {
        let report = Report::Load { load, hints };
        spawn(self.clone(), Daemon::Rank(rank), incarnation, lease, env.clone(), report);
    }

    /// Reports a disk that has blocked the heartbeats of its OSD for this time.
    pub async fn report_hanging_disk(&self, osd: OsdId, age: Duration) -> Result<(), Error> {
        let request = mon::ReportHangingDiskRequest { osd_id: osd.0, millis: age.as_millis() as u64 };
        self.targets().call(MAX_ATTEMPT_TIME, attempt!(report_hanging_disk, request)).await.map(drop)
    }

    /// Spawns a task that reports the broken [`osd_links`](Self::osd_links) and the [`waits`](Self::waits) of a client,
    /// until `shutdown`. Daemons report theirs with heartbeats.
    pub fn report_links(&self, client: ClientId, shutdown: Shutdown) {
        let this = self.clone();
        let reporting = async move {
            let mut had_waits = false;
            loop {
                tokio::time::sleep(REPORT_INTERVAL).await;
                let osds: Vec<u32> = this.osd_links().unreachable().into_iter().map(|osd| osd.0).collect();
                let waits = this.waits().report();
                // The end of the waits is reported too. Otherwise the mons would blame a rank that has answered.
                let have_waits_ended = std::mem::replace(&mut had_waits, !waits.is_empty());
                if osds.is_empty() && waits.is_empty() && !have_waits_ended {
                    continue;
                }
                let request = mon::ReportUnreachableRequest { client_id: client.0, osds, waits };
                if let Err(error) = this.call(attempt!(report_unreachable, request)).await {
                    tracing::debug!(%error, "the mons did not get the report of this client");
                }
            }
        };
        pando_rpc::spawn(async move { shutdown.run_until_stopped(reporting).await });
    }
}

/// Spawns a task that renews the lease of a daemon four times per lease length, until `env.shutdown`. The task stops
/// the daemon through `env.shutdown` if a newer process of the daemon has registered.
fn spawn(client: MonClient, daemon: Daemon, incarnation: u64, lease: Arc<Lease>, env: Env, report: Report) {
    let task = HeartbeatTask { client, daemon, incarnation, lease, env, report };
    pando_rpc::spawn(async move {
        let shutdown = task.env.shutdown.clone();
        shutdown.run_until_stopped(task.run()).await;
    });
}

impl HeartbeatTask {
    async fn run(self) {
        // The first answer contains the real length.
        let mut length = Duration::from_millis(settings::number(settings::LEASE_MILLIS, None));
        // The number of attempts in sequence that reached another cluster.
        let mut foreign = 0;
        loop {
            let outcome = self.send(length).await;
            let is_foreign = outcome.as_ref().is_err_and(|error| error.reason == Reason::WrongCluster);
            foreign = if is_foreign { foreign + 1 } else { 0 };
            match outcome {
                Ok(granted) => {
                    length = granted;
                    tokio::time::sleep(length / 4).await;
                }
                Err(error) if error.reason == Reason::StaleEpoch => {
                    tracing::error!(daemon = %self.daemon, %error, "another process has taken over: stopping");
                    self.env.shutdown.stop();
                    return;
                }
                // Each attempt goes to another mon. If all belong to another cluster, this cluster does not exist any
                // more.
                Err(error) if is_foreign && foreign >= self.client.targets().count() => {
                    tracing::error!(daemon = %self.daemon, %error, "stopping");
                    self.env.shutdown.stop();
                    return;
                }
                Err(error) if error.reason == Reason::UnknownId => {
                    tracing::error!(daemon = %self.daemon, %error, "no lease");
                    tokio::time::sleep(UNKNOWN_ID_RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::debug!(daemon = %self.daemon, %error, "heartbeat failed");
                    tokio::time::sleep(error.retry_after.unwrap_or(HEARTBEAT_RETRY_DELAY).min(length / 4)).await;
                }
            }
        }
    }

    async fn send(&self, length: Duration) -> Result<Duration, Error> {
        let (address, channel) = self.client.targets().current();
        let request = self.request();
        // R13: the lease counts from the time of the sending, so that the holder always stops before the mon expects
        // it.
        let sent = self.env.clock.boottime();
        let mut service = service(channel);
        let deadline = Instant::now() + (length / 2).min(MAX_ATTEMPT_TIME);
        let answered = self.client.targets().wait_for_answer(&address, deadline, service.heartbeat(request)).await;
        let response = answered.map_err(|status| {
            let error = Error::from_tonic(&status);
            let has_leader_hint = self.client.targets().redirect(&address, &status);
            if has_leader_hint { error.retry_after(Duration::from_millis(1)) } else { error }
        })?;
        let response = response.into_inner();
        let granted = Duration::from_millis(response.lease_millis);
        self.wait_for_map(response.map_epoch, sent, granted).await?;
        self.lease.renew(sent, granted);
        match &self.report {
            Report::Load { hints, .. } => hints(response),
            Report::Usage { removals, .. } if !response.removals.is_empty() => removals(response.removals),
            _ => {}
        }
        Ok(granted.max(HEARTBEAT_RETRY_DELAY))
    }

    /// Waits for the map of the time of the grant (R13, R14). The daemon may have lost its work while it was silent,
    /// and an old map does not show that. The same grant stays valid during the wait. A new heartbeat would require an
    /// even newer map, and no lease would ever count while the map changes quickly.
    async fn wait_for_map(&self, epoch: u64, sent: Duration, granted: Duration) -> Result<(), Error> {
        let is_outdated = |newest_epoch: u64| newest_epoch != 0 && newest_epoch < epoch;
        while is_outdated(self.client.newest_epoch()) {
            let waited = self.env.clock.boottime().saturating_sub(sent);
            if waited >= granted / 4 {
                self.client.late_map().notify_waiters();
            }
            if waited >= granted / 2 {
                let message = "the cluster map under which the lease was granted has not arrived";
                return Err(Error::new(Reason::Unavailable, message).retry_after(MAP_CHECK_INTERVAL));
            }
            tokio::time::sleep(MAP_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn request(&self) -> mon::HeartbeatRequest {
        let daemon = match self.daemon {
            Daemon::Osd(osd) => mon::heartbeat_request::Daemon::OsdId(osd.0),
            Daemon::Rank(rank) => mon::heartbeat_request::Daemon::Rank(rank.0),
        };
        let mut request = mon::HeartbeatRequest {
            daemon: Some(daemon),
            incarnation: self.incarnation,
            map_epoch: self.client.newest_epoch(),
            unreachable_osds: self.client.osd_links().unreachable().into_iter().map(|osd| osd.0).collect(),
            store: self.client.store_report(),
            version: Some(crate::version_on(&*self.env.net)),
            seen_map: self.client.seen_map().map(MapVersion::to_proto),
            waits: self.client.waits().report(),
            ..mon::HeartbeatRequest::default()
        };
        match &self.report {
            Report::Usage { usage, .. } => {
                let OsdReport { disk, disk_wait, scrub, activity } = usage();
                request.activity = activity;
                request.scrub = scrub;
                request.disk = Some(disk);
                request.waits.insert(0, Awaited::Disk.to_proto(disk_wait));
            }
            Report::Load { load, .. } => {
                let RankReport { load, client_waits, client_silence, activity } = load();
                request.activity = activity;
                request.load = Some(load);
                request.client_silence_millis = u64::try_from(client_silence.as_millis()).unwrap_or(u64::MAX);
                for (awaited, age) in client_waits {
                    request.waits.insert(0, awaited.to_proto(age));
                }
            }
        }
        request
    }
}
