//! [`RankActivity`]: the counters of a rank's requests, leases and moves, for metrics and heartbeats.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_metrics::{Counter, Histogram, HistogramVec, Latencies, Metrics, Scrape, WorkMeter};
use pando_proto::activity::WAIT_CAUSES;
use pando_proto::mon::{ActivityReport, FinishedMove, LeaseWait, SlowRequest, WaitTimes};
use pando_proto::{ClientId, SubtreeId};
use rustc_hash::FxHashMap;

use crate::trace::Trace;

/// Largest numbers of entries in one report.
const MAX_SLOW_REQUESTS: usize = 8;
const MAX_MOVES: usize = 256;
const MAX_LEASE_WAITS: usize = 64;

/// The leases in one subtree.
#[derive(Default)]
pub(crate) struct LeaseUse {
    /// The sessions, each with whether its leases are exclusive, and with their number.
    pub counts: Vec<(ClientId, bool, usize)>,
    pub waits: Vec<LeaseWait>,
}

/// See the [module](self).
pub(crate) struct RankActivity {
    metrics: Metrics,
    request_times: HistogramVec,
    /// The histograms of `request_times` by operation, which saves its lock for each request.
    times_by_operation: FxHashMap<&'static str, Histogram>,
    move_pauses: Histogram,
    pub failed_moves: Counter,
    pub recalls: Counter,
    pub renewals: Counter,
    pub map_wakeups: Counter,
    pub shared_snapshot_reads: Counter,
    /// The waits of the requests in all earlier reports.
    reported_waits: WaitTimes,
    leases: BTreeMap<SubtreeId, LeaseUse>,
    /// The other fields cover the time since the last report.
    meter: WorkMeter,
    waits: WaitTimes,
    /// The slowest request comes first.
    slow_requests: Vec<SlowRequest>,
    moves: Vec<FinishedMove>,
}

impl RankActivity {
    pub fn new(now: Duration) -> Self {
        let metrics = Metrics::new("mds");
        let help = "Time from the arrival of a request until its answer.";
        Self {
            request_times: metrics.histograms("request_duration_seconds", help, "operation"),
            times_by_operation: FxHashMap::default(),
            move_pauses: metrics.histogram("move_pause_seconds", "Pause of a subtree that has moved to another rank."),
            failed_moves: metrics.counter("failed_moves_total", "Moves that the rank has given up."),
            recalls: metrics.counter("recalls_total", "Recalls of leases."),
            renewals: metrics.counter("renewals_total", "Requests that renew the leases of one or more subtrees."),
            map_wakeups: metrics.counter("map_wakeups_total", "Subtrees that a new cluster map has woken."),
            shared_snapshot_reads: metrics
                .counter("shared_snapshot_reads_total", "Reads in snapshots that clients have spread over the ranks."),
            reported_waits: WaitTimes::default(),
            leases: BTreeMap::new(),
            meter: WorkMeter::new(&metrics, now),
            waits: WaitTimes::default(),
            slow_requests: Vec::new(),
            moves: Vec::new(),
            metrics,
        }
    }

    /// Counts a request whose answer has left.
    pub fn count_request(&mut self, subtree: SubtreeId, trace: &Trace, map: &ClusterMap, now: Duration) {
        let waits = trace.stopwatch.read(now);
        let total_micros: u64 = waits.micros().iter().sum();
        let times = self.times_by_operation.entry(trace.operation);
        times
            .or_insert_with(|| self.request_times.with_label_values(&[trace.operation]))
            .observe(total_micros as f64 / 1e6);
        if let Some(report) = self.meter.add(trace.client, trace.work)
            && report.host.is_empty()
            && let Some(session) = map.sessions.get(&trace.client)
        {
            report.host.clone_from(&session.address);
        }
        self.waits += waits;

        let last_place = self.slow_requests.get(MAX_SLOW_REQUESTS - 1);
        if trace.is_background || last_place.is_some_and(|last| last.total_micros >= total_micros) {
            return;
        }
        let request = SlowRequest {
            operation: trace.operation.to_owned(),
            subtree: subtree.0,
            client: trace.client.0,
            client_description: map.sessions.get(&trace.client).map(|it| it.description.clone()).unwrap_or_default(),
            target: trace.target(),
            total_micros,
            waits: Some(waits),
            lease_holder: trace.stopwatch.lease_holder.0,
            ..SlowRequest::default()
        };
        let place = self.slow_requests.partition_point(|other| other.total_micros >= total_micros);
        self.slow_requests.insert(place, request);
        self.slow_requests.truncate(MAX_SLOW_REQUESTS);
    }

    pub fn count_move(&mut self, finished: FinishedMove) {
        self.move_pauses.observe(finished.pause_micros as f64 / 1e6);
        if self.moves.len() < MAX_MOVES {
            self.moves.push(finished);
        }
    }

    pub fn set_leases(&mut self, subtree: SubtreeId, leases: LeaseUse) {
        if leases.counts.is_empty() && leases.waits.is_empty() {
            self.leases.remove(&subtree);
        } else {
            self.leases.insert(subtree, leases);
        }
    }

    /// Returns the work since the last call.
    pub fn take_report(&mut self, now: Duration) -> ActivityReport {
        for (client, is_exclusive, count) in self.leases.values().flat_map(|leases| &leases.counts) {
            if let Some(report) = self.meter.client_mut(*client) {
                let sum = if *is_exclusive { &mut report.exclusive_leases } else { &mut report.shared_leases };
                *sum += *count as u64;
            }
        }
        let mut lease_waits: Vec<_> = self.leases.values().flat_map(|leases| &leases.waits).copied().collect();
        lease_waits.sort_by_key(|wait| Reverse(wait.millis));
        lease_waits.truncate(MAX_LEASE_WAITS);
        self.reported_waits += self.waits;
        ActivityReport {
            waits: Some(std::mem::take(&mut self.waits)),
            slow_requests: std::mem::take(&mut self.slow_requests),
            moves: std::mem::take(&mut self.moves),
            lease_waits,
            ..self.meter.take_report(now, Latencies::of(&self.request_times))
        }
    }

    pub fn scrape(&self) -> Scrape {
        let mut scrape = self.metrics.scrape();
        let mut waits = self.reported_waits;
        waits += self.waits;
        let seconds = WAIT_CAUSES.into_iter().zip(waits.micros().map(|micros| micros as f64 / 1e6));
        scrape.values("wait_seconds_total", "Time for which answered requests have waited.", "cause", seconds);
        let mut leases = [("shared", 0.0), ("exclusive", 0.0)];
        for (_, is_exclusive, count) in self.leases.values().flat_map(|leases| &leases.counts) {
            leases[usize::from(*is_exclusive)].1 += *count as f64;
        }
        scrape.values("leases", "Leases of clients on directories.", "kind", leases);
        scrape
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::mds::operation::Op;
    use pando_proto::mds::{MkdirRequest, Operation, OperationResult, ReclaimRequest, ReclaimedHandle};

    use super::*;
    use crate::trace::Stopwatch;

    #[test]
    fn the_empty_reclaims_after_a_move_displace_no_slow_request() {
        let mut activity = RankActivity::new(Duration::ZERO);
        let reclaim = |handles| Op::Reclaim(ReclaimRequest { handles: vec![ReclaimedHandle::default(); handles] });
        let mut requests = vec![(reclaim(0), 100); MAX_SLOW_REQUESTS];
        requests.extend([(Op::Mkdir(MkdirRequest::default()), 5), (reclaim(1), 50)]);
        for (op, micros) in requests {
            let operation = Operation { op: Some(op) };
            let trace = Trace::of_operation(ClientId(1), Stopwatch::default(), &operation, &OperationResult::default());
            activity.count_request(SubtreeId(1), &trace, &ClusterMap::default(), Duration::from_micros(micros));
        }
        let report = activity.take_report(Duration::from_secs(1));
        let listed: Vec<_> = report.slow_requests.iter().map(|it| (it.operation.as_str(), it.total_micros)).collect();
        assert_eq!(listed, [("reclaim", 50), ("mkdir", 5)]);
    }
}
