//! [`RaftMetrics`]: the counters of the node.

use pando_metrics::{Counter, Histogram, Metrics};

/// See the [module](self).
pub(super) struct RaftMetrics {
    pub all: Metrics,
    pub sync_times: Histogram,
    pub applied_entries: Counter,
    pub leader_changes: Counter,
}

impl RaftMetrics {
    pub fn new() -> Self {
        let all = Metrics::new("mon");
        Self {
            sync_times: all.histogram("raft_sync_duration_seconds", "Time of a write of the Raft log to the disk."),
            applied_entries: all.counter("raft_applied_entries_total", "Entries of the Raft log that were applied."),
            leader_changes: all.counter("raft_leader_changes_total", "Leaders of which the mon has learnt."),
            all,
        }
    }
}
