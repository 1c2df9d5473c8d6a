//! Reports of a subtree's load to the balancer, and of its requests and leases to administrators.

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, settings};
use pando_mds_core::{Divisible, Namespace};
use pando_proto::SubtreeId;

use crate::activity::LeaseUse;
use crate::load::{Gauge, Loads};
use crate::subtree::files::reclaims::Reclaims;
use crate::trace::Trace;

/// Pause between two reports of the load of the root's child directories.
const HEAT_PAUSE: Duration = Duration::from_millis(200);
/// Pause between two measurements of the load that a deal could give away.
const SURVEY_PAUSE: Duration = Duration::from_millis(500);

/// The gauge of a subtree, and the reports that it got.
pub(in crate::subtree) struct LoadReport {
    subtree: SubtreeId,
    loads: Arc<Loads>,
    pub gauge: Arc<Gauge>,
    /// Number of recalls in the reports so far.
    recalls: u64,
    heat_reported_at: Duration,
    surveyed_at: Duration,
    /// Operations since then.
    operations: u64,
    /// Number of awaited sessions in the last report.
    awaited_sessions: Option<usize>,
}

impl LoadReport {
    pub fn new(loads: Arc<Loads>, subtree: SubtreeId) -> Self {
        let gauge = loads.gauge(subtree);
        gauge.set_divisible(Divisible::default());
        Self {
            subtree,
            loads,
            gauge,
            recalls: 0,
            heat_reported_at: Duration::ZERO,
            surveyed_at: Duration::ZERO,
            operations: 0,
            awaited_sessions: None,
        }
    }

    /// Reports the present leases, and the number of recalls since the actor has started.
    pub fn set_leases(&mut self, leases: LeaseUse, recalls: u64) {
        let mut activity = self.loads.activity.lock();
        activity.set_leases(self.subtree, leases);
        activity.recalls.inc_by(recalls.saturating_sub(self.recalls) as f64);
        self.recalls = recalls;
    }

    /// Reports requests whose answers have left.
    pub fn count_requests(&self, traces: impl Iterator<Item = Trace>, map: &ClusterMap, now: Duration) {
        let mut activity = self.loads.activity.lock();
        for trace in traces {
            activity.count_request(self.subtree, &trace, map, now);
        }
    }

    /// Reports a turn that began and ended at these times, and ran so many operations.
    pub fn turn(
        &mut self,
        began: Duration,
        now: Duration,
        operations: u64,
        namespace: &mut Namespace,
        reclaims: &Reclaims,
    ) {
        self.gauge.turn(operations, now.saturating_sub(began), namespace.usage().inodes);
        // Sessions are only removed after the takeover, so an equal number means the same sessions.
        let unknown = reclaims.unknown();
        if self.awaited_sessions.replace(unknown.len()) != Some(unknown.len()) {
            self.gauge.awaits(unknown.iter().copied());
        }
        if namespace.take_refused_transfer() {
            self.gauge.note_refused_transfer(now);
        }
        self.operations += operations;
        if now.saturating_sub(self.heat_reported_at) > HEAT_PAUSE {
            self.heat_reported_at = now;
            self.gauge.add_heat(namespace.heat(std::mem::take(&mut self.operations)));
        }
    }

    /// Reports how much of the load a deal could give away, if the rank may soon need one. `wall` is the wall clock.
    pub fn survey_if_due(&mut self, now: Duration, wall: i64, namespace: &mut Namespace, map: &ClusterMap) {
        if now.saturating_sub(self.surveyed_at) < SURVEY_PAUSE {
            return;
        }
        self.surveyed_at = now;
        namespace.age_traffic(wall);
        let is_busy =
            u64::from(self.loads.busy_permille()) >= map.setting_u64(settings::BALANCER_SATURATION_PERMILLE) / 2;
        let divisible = if is_busy && map.ranks.len() > 1 { namespace.divisible_load() } else { Divisible::default() };
        self.gauge.set_divisible(divisible);
    }
}
