//! [`RecentReports`]: the reports of the last seconds, and the rates that follow from them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, settings};
use pando_metrics::{Latencies, MAX_REPORTED_CLIENTS};
use pando_mon_client::Daemon;
use pando_proto::ClientId;
use pando_proto::mon::{ActivityReport, Traffic, WaitTimes, Work};

use super::history::SAMPLE_INTERVAL;

/// Largest number of reports of one daemon. With the default lease, it sends ten in the time of a sample.
const MAX_REPORTS: usize = 64;

/// See the [module](self). Each report has the length of its interval, so a lost one falsifies no rate.
#[derive(Default)]
pub(crate) struct RecentReports(BTreeMap<Daemon, DaemonReports>);

/// The reports of one daemon, oldest first, each with the boottime of its arrival.
#[derive(Default)]
pub(crate) struct DaemonReports(VecDeque<(Duration, ActivityReport)>);

impl RecentReports {
    pub fn add(&mut self, daemon: Daemon, mut report: ActivityReport, now: Duration) {
        report.clients.truncate(MAX_REPORTED_CLIENTS);
        let DaemonReports(reports) = self.0.entry(daemon).or_default();
        reports.retain(|(arrival, _)| now < *arrival + SAMPLE_INTERVAL);
        if reports.len() == MAX_REPORTS {
            reports.pop_front();
        }
        reports.push_back((now, report));
    }

    /// Forgets the daemons that are down, or were silent for the time of a lease.
    pub fn expire(&mut self, map: &ClusterMap, now: Duration) {
        let lease = Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS));
        self.0.retain(|daemon, reports| {
            let is_up = match daemon {
                Daemon::Osd(osd) => map.osds.get(osd).is_some_and(|osd| osd.up),
                Daemon::Rank(rank) => map.ranks.get(rank).is_some_and(|rank| rank.up),
            };
            is_up && reports.0.back().is_some_and(|(arrival, _)| now < *arrival + lease)
        });
    }

    pub fn of(&self, daemon: Daemon) -> Option<&DaemonReports> {
        self.0.get(&daemon)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Daemon, &DaemonReports)> {
        self.0.iter().map(|(daemon, reports)| (*daemon, reports))
    }

    /// Returns the requests of all ranks, and the bytes of all daemons.
    pub fn traffic(&self) -> Option<Traffic> {
        if self.0.is_empty() {
            return None;
        }
        let mut sum = Traffic::default();
        let mut latencies = Latencies::default();
        for (daemon, reports) in self.iter() {
            let mut traffic = reports.traffic();
            match daemon {
                Daemon::Rank(_) => reports.add_latencies(&mut latencies),
                Daemon::Osd(_) => traffic.requests_per_s = 0.0,
            }
            add_rates(&mut sum, traffic);
        }
        Some(with_quantiles(sum, &latencies))
    }
}

/// Adds requests and bytes. Quantiles cannot be added.
pub(crate) fn add_rates(sum: &mut Traffic, traffic: Traffic) {
    sum.requests_per_s += traffic.requests_per_s;
    sum.read_bytes_per_s += traffic.read_bytes_per_s;
    sum.written_bytes_per_s += traffic.written_bytes_per_s;
}

fn with_quantiles(traffic: Traffic, latencies: &Latencies) -> Traffic {
    Traffic { p50_seconds: latencies.quantile(0.5), p99_seconds: latencies.quantile(0.99), ..traffic }
}

impl DaemonReports {
    fn reports(&self) -> impl Iterator<Item = &ActivityReport> {
        self.0.iter().map(|(_, report)| report)
    }

    pub fn last(&self) -> Option<&ActivityReport> {
        self.0.back().map(|(_, report)| report)
    }

    fn rates(&self, work: Work) -> Traffic {
        let seconds = self.reports().map(|report| report.interval_micros as f64).sum::<f64>().max(1.0) / 1e6;
        Traffic {
            requests_per_s: work.requests as f64 / seconds,
            read_bytes_per_s: work.read_bytes as f64 / seconds,
            written_bytes_per_s: work.written_bytes as f64 / seconds,
            ..Traffic::default()
        }
    }

    fn add_latencies(&self, latencies: &mut Latencies) {
        for report in self.reports() {
            latencies.add(&report.latency_buckets);
        }
    }

    pub fn traffic(&self) -> Traffic {
        let mut work = Work::default();
        for report in self.reports() {
            work += report.work.unwrap_or_default();
        }
        let mut latencies = Latencies::default();
        self.add_latencies(&mut latencies);
        with_quantiles(self.rates(work), &latencies)
    }

    pub fn waits(&self) -> WaitTimes {
        let mut sum = WaitTimes::default();
        for report in self.reports() {
            sum += report.waits.unwrap_or_default();
        }
        sum
    }

    /// Returns the sessions in the reports, each with its host.
    pub fn hosts(&self) -> impl Iterator<Item = (u64, &str)> {
        let clients = self.reports().flat_map(|report| &report.clients);
        clients.filter(|it| !it.host.is_empty()).map(|it| (it.client, it.host.as_str()))
    }

    pub fn traffic_by_client(&self) -> impl Iterator<Item = (ClientId, Traffic)> {
        let mut sums: BTreeMap<u64, Work> = BTreeMap::new();
        for report in self.reports().flat_map(|report| &report.clients) {
            *sums.entry(report.client).or_default() += report.work.unwrap_or_default();
        }
        sums.into_iter().map(|(client, work)| (ClientId(client), self.rates(work)))
    }
}
