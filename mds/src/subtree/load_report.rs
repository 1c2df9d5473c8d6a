//! Reports of a subtree's load to the balancer.

use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::Namespace;
use pando_proto::ClientId;

use super::reclaims::Reclaims;
use crate::load::Gauge;

/// Pause between two reports of the load of the root's child directories.
const HEAT_PAUSE: Duration = Duration::from_millis(200);

/// The gauge of a subtree, and the reports that it got.
pub(super) struct LoadReport {
    gauge: Arc<Gauge>,
    heat_reported_at: Duration,
    /// Operations since then.
    operations: u64,
    /// Number of awaited sessions in the last report.
    awaited_sessions: Option<usize>,
}

impl LoadReport {
    pub fn new(gauge: Arc<Gauge>) -> Self {
        Self { gauge, heat_reported_at: Duration::ZERO, operations: 0, awaited_sessions: None }
    }

    /// Reports the holder of a lease for which operations have waited longest, and the beginning of that wait (R59).
    pub fn awaits_holder(&self, holder: Option<(ClientId, Duration)>) {
        self.gauge.awaits_holder(holder);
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
        if self.awaited_sessions.replace(reclaims.len()) != Some(reclaims.len()) {
            self.gauge.awaits(reclaims.clients());
        }
        self.operations += operations;
        if now.saturating_sub(self.heat_reported_at) > HEAT_PAUSE {
            self.heat_reported_at = now;
            self.gauge.add_heat(namespace.heat(std::mem::take(&mut self.operations)));
        }
    }
}
