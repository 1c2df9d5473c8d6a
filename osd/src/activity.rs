//! [`OsdActivity`]: the counters of an OSD's requests and commits.

use std::sync::Arc;
use std::time::Duration;

use pando_metrics::{CounterVec, Histogram, HistogramVec, Latencies, Metrics, WorkMeter};
use pando_proto::ClientId;
use pando_proto::mon::{ActivityReport, Work};
use pando_rpc::Clock;
use parking_lot::Mutex;

/// See the [module](self).
pub struct OsdActivity {
    pub(crate) metrics: Metrics,
    /// The durations of the commits to the disk or the bucket.
    pub(crate) commit_times: Histogram,
    requests: CounterVec,
    request_times: HistogramVec,
    meter: Mutex<WorkMeter>,
    clock: Arc<dyn Clock>,
}

impl OsdActivity {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let metrics = Metrics::new("osd");
        let time_help = "Time of a read or write of an object, with its other copies.";
        Self {
            commit_times: metrics.histogram("commit_duration_seconds", "Time of a commit to the disk or the bucket."),
            requests: metrics.counters("requests_total", "Requests for records and objects.", "operation"),
            request_times: metrics.histograms("object_duration_seconds", time_help, "operation"),
            meter: Mutex::new(WorkMeter::new(&metrics, clock.boottime())),
            metrics,
            clock,
        }
    }

    pub(crate) fn count_request(&self, operation: &str) {
        self.requests.with_label_values(&[operation]).inc();
        self.meter.lock().add(ClientId(0), Work { requests: 1, ..Work::default() });
    }

    /// Counts the bytes and the time of a read or write that has succeeded.
    pub(crate) fn count_transfer(&self, operation: &str, client: ClientId, bytes: Work, time: Duration) {
        self.request_times.with_label_values(&[operation]).observe(time.as_secs_f64());
        self.meter.lock().add(client, bytes);
    }

    /// Returns the work since the last call.
    pub(crate) fn take_report(&self) -> ActivityReport {
        self.meter.lock().take_report(self.clock.boottime(), Latencies::of(&self.commit_times))
    }
}
