//! [`WorkMeter`]: the part of a daemon's report that ranks and OSDs have in common.

use std::time::Duration;

use pando_proto::ClientId;
use pando_proto::activity::weight;
use pando_proto::mon::{ActivityReport, ClientReport, Work};
use prometheus::Counter;
use rustc_hash::FxHashMap;

use crate::{Latencies, Metrics};

/// Largest number of sessions in a report.
pub const MAX_REPORTED_CLIENTS: usize = 256;
/// Largest number of sessions that are counted between two reports. The number in a request need not be that of a session.
const MAX_COUNTED_CLIENTS: usize = 32 << 10;

/// The work since the last report, in total and for each client.
pub struct WorkMeter {
    read_bytes: Counter,
    written_bytes: Counter,
    /// The boottime of the last report.
    reported_at: Duration,
    /// The counts of the daemon's histogram at that time.
    reported_latencies: Latencies,
    work: Work,
    clients: FxHashMap<ClientId, ClientReport>,
}

impl WorkMeter {
    /// Begins to count, and adds the counters of bytes to the metrics.
    pub fn new(metrics: &Metrics, now: Duration) -> Self {
        Self {
            read_bytes: metrics.counter("read_bytes_total", "Contents of files that clients have read."),
            written_bytes: metrics.counter("written_bytes_total", "Contents of files that clients have written."),
            reported_at: now,
            reported_latencies: Latencies::default(),
            work: Work::default(),
            clients: FxHashMap::default(),
        }
    }

    /// Counts work. The client 0 stands for callers without a session. Returns the entry of any other.
    pub fn add(&mut self, client: ClientId, work: Work) -> Option<&mut ClientReport> {
        self.work += work;
        if work.read_bytes > 0 {
            self.read_bytes.inc_by(work.read_bytes as f64);
        }
        if work.written_bytes > 0 {
            self.written_bytes.inc_by(work.written_bytes as f64);
        }
        let report = self.client_mut(client)?;
        *report.work.get_or_insert_default() += work;
        Some(report)
    }

    /// Returns the entry of a session in the next report.
    pub fn client_mut(&mut self, client: ClientId) -> Option<&mut ClientReport> {
        if client.0 == 0 || self.clients.len() >= MAX_COUNTED_CLIENTS {
            return None;
        }
        Some(self.clients.entry(client).or_insert_with(|| ClientReport { client: client.0, ..ClientReport::default() }))
    }

    /// Returns the work since the last call. `latencies` are those since the start of the daemon.
    pub fn take_report(&mut self, now: Duration, latencies: Latencies) -> ActivityReport {
        let mut clients: Vec<_> = std::mem::take(&mut self.clients).into_values().collect();
        clients.sort_by_cached_key(|report| {
            let work = report.work.unwrap_or_default();
            let load = weight(work.requests as f64, (work.read_bytes + work.written_bytes) as f64) as u64;
            std::cmp::Reverse((load, report.exclusive_leases, report.shared_leases, report.client))
        });
        clients.truncate(MAX_REPORTED_CLIENTS);
        let report = ActivityReport {
            interval_micros: now.saturating_sub(self.reported_at).as_micros() as u64,
            work: Some(std::mem::take(&mut self.work)),
            latency_buckets: latencies.since(&self.reported_latencies),
            clients,
            ..ActivityReport::default()
        };
        self.reported_at = now;
        self.reported_latencies = latencies;
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_all_work_once_and_the_busiest_clients() {
        let metrics = Metrics::new("test");
        let mut meter = WorkMeter::new(&metrics, Duration::ZERO);
        for client in 0..1000 {
            meter.add(ClientId(client), Work { requests: 1, read_bytes: 2, written_bytes: 0 });
        }
        meter.add(ClientId(7), Work { requests: 5, ..Work::default() });
        meter.add(ClientId(8), Work { written_bytes: 1 << 20, ..Work::default() });
        let report = meter.take_report(Duration::from_secs(1), Latencies::default());
        assert_eq!(report.work, Some(Work { requests: 1005, read_bytes: 2000, written_bytes: 1 << 20 }));
        assert_eq!((report.clients[0].client, report.clients[1].client, report.clients.len()), (8, 7, 256));
        let next = meter.take_report(Duration::from_secs(3), Latencies::default());
        assert_eq!((next.work, next.interval_micros), (Some(Work::default()), 2_000_000));
        assert!(metrics.scrape().text().contains("pando_test_read_bytes_total 2000"));
    }
}
