//! [`MountMetrics`]: the counters of a mount, and its page `/metrics`.

use std::time::Duration;

use fuser::Errno;
use pando_client::{Cache, SnapshotCache};
use pando_metrics::{Counter, CounterVec, HistogramVec, Metrics, Scrape};
use pando_proto::Error;
use pando_rpc::{HttpCaller, HttpPort, HttpRefusal};

use crate::options::MountOptions;

/// The errors that show a fault of the cluster. Programs cause all others in their normal work.
const FAULTS: [(Errno, &str); 3] = [(Errno::EIO, "EIO"), (Errno::ENOSPC, "ENOSPC"), (Errno::ESTALE, "ESTALE")];

/// See the [module](self).
pub struct MountMetrics {
    metrics: Metrics,
    request_times: HistogramVec,
    errors: CounterVec,
    /// The requests that could not be answered from memory, by operation.
    pub misses: CounterVec,
    /// The seconds that requests have waited, by cause.
    pub waits: CounterVec,
    pub read_bytes: Counter,
    pub written_bytes: Counter,
}

/// Listens on the port for metrics, if the options name one.
pub async fn bind(options: &MountOptions) -> Result<Option<HttpPort>, Error> {
    let cure = "the metrics of a secured mount need TLS: add the option http_cert=FILE, or use http=127.0.0.1:PORT";
    pando_metrics::bind_for_client(options.http.as_ref(), options.credential.as_deref(), cure).await
}

impl MountMetrics {
    pub fn new() -> Self {
        let metrics = Metrics::new("mount");
        let errors = metrics.counters("errors_total", "Requests that have failed with EIO, ENOSPC or ESTALE.", "errno");
        for (_, name) in FAULTS {
            // Prometheus sees an increase only if the counter has existed before.
            errors.with_label_values(&[name]);
        }
        let time_help = "Time of a request of the kernel.";
        Self {
            request_times: metrics.histograms("request_duration_seconds", time_help, "operation"),
            misses: metrics.counters("cache_misses_total", "Requests that could not be answered at once.", "operation"),
            waits: metrics.counters("wait_seconds_total", "Time for which requests have waited.", "cause"),
            read_bytes: metrics.counter("read_bytes_total", "Bytes that the kernel has read."),
            written_bytes: metrics.counter("written_bytes_total", "Bytes that the kernel has written."),
            errors,
            metrics,
        }
    }

    /// Counts a request that has its answer.
    pub fn count_request(&self, operation: &str, time: Duration, error: Option<&Errno>) {
        self.request_times.with_label_values(&[operation]).observe(time.as_secs_f64());
        if let Some((_, name)) = FAULTS.iter().find(|(fault, _)| Some(fault) == error) {
            self.errors.with_label_values(&[name]).inc();
        }
    }

    /// Returns all figures, if the caller may read them. `waiting` is the number of requests without an answer.
    pub fn scrape(
        &self,
        caller: &HttpCaller,
        cache: &Cache,
        snapshot: &SnapshotCache,
        waiting: usize,
    ) -> Result<Scrape, HttpRefusal> {
        pando_metrics::check_member(caller, &cache.client().map().access)?;
        let mut scrape = self.metrics.scrape();
        let contents = cache.contents();
        let kinds = [
            ("inodes", contents.inode_bytes),
            ("names", contents.name_bytes),
            ("bodies", contents.body_bytes),
            ("snapshot", snapshot.bytes()),
        ];
        let values = kinds.map(|(kind, bytes)| (kind, bytes as f64));
        scrape.values("cache_bytes", "Memory of cached records.", "kind", values);
        scrape.value("dirty_bytes", "Changes and data that are not durable yet.", contents.dirty_bytes as f64);
        scrape.value("leases", "Leased directories.", contents.leases as f64);
        scrape.value("waiting_requests", "Requests that wait now.", waiting as f64);
        Ok(scrape)
    }
}
