//! [`Metrics`]: the counters and histograms of one daemon or mount. Each has its own, because `pando up` runs several
//! daemons in one process.

use prometheus::core::Collector;
use prometheus::proto::{self, LabelPair, MetricFamily, MetricType};
use prometheus::{Counter, CounterVec, Histogram, HistogramOpts, HistogramVec, Opts, Registry, TextEncoder};

use crate::latencies::BOUNDS;

/// The counters and histograms of one daemon or mount. Clones share the metrics.
#[derive(Clone)]
pub struct Metrics {
    part: &'static str,
    registry: Registry,
}

impl Metrics {
    /// Starts without metrics. Their names begin with `pando_` and the part.
    pub fn new(part: &'static str) -> Self {
        Self { part, registry: Registry::new() }
    }

    fn options(&self, name: &str, help: &str) -> Opts {
        Opts::new(name, help).namespace("pando").subsystem(self.part)
    }

    fn register<T: Collector + Clone + 'static>(&self, metric: prometheus::Result<T>) -> T {
        let metric = metric.expect("the names in the code are valid");
        self.registry.register(Box::new(metric.clone())).expect("the names in the code differ");
        metric
    }

    /// Adds a counter.
    pub fn counter(&self, name: &'static str, help: &'static str) -> Counter {
        self.register(Counter::with_opts(self.options(name, help)))
    }

    /// Adds a counter for each value of a label.
    pub fn counters(&self, name: &'static str, help: &'static str, label: &'static str) -> CounterVec {
        self.register(CounterVec::new(self.options(name, help), &[label]))
    }

    /// Adds a histogram of seconds.
    pub fn histogram(&self, name: &'static str, help: &'static str) -> Histogram {
        self.register(Histogram::with_opts(HistogramOpts::from(self.options(name, help)).buckets(BOUNDS.to_vec())))
    }

    /// Adds a histogram of seconds for each value of a label.
    pub fn histograms(&self, name: &'static str, help: &'static str, label: &'static str) -> HistogramVec {
        let options = HistogramOpts::from(self.options(name, help)).buckets(BOUNDS.to_vec());
        self.register(HistogramVec::new(options, &[label]))
    }

    /// Returns the present values.
    pub fn scrape(&self) -> Scrape {
        let mut scrape = Scrape { part: self.part, families: self.registry.gather() };
        scrape.values("build_info", "The version of the program.", "version", [(env!("CARGO_PKG_VERSION"), 1.0)]);
        let help = "Messages that this process has refused, because they had changed on their way.";
        scrape.value("damaged_messages_total", help, pando_proto::checksum::damaged_messages() as f64);
        scrape
    }
}

/// The answer to one request for metrics. The owner adds the figures that it keeps elsewhere. A name that ends with
/// `_total` is that of a counter, and any other that of a gauge.
pub struct Scrape {
    /// The part in the names of the figures that are added from now on.
    pub part: &'static str,
    families: Vec<MetricFamily>,
}

impl Scrape {
    /// Adds a figure.
    pub fn value(&mut self, name: &str, help: &str, value: f64) {
        self.add_family(name, help, vec![(Vec::new(), value)]);
    }

    /// Adds a figure for each value of a label.
    pub fn values(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (impl ToString, f64)>,
    ) {
        let labelled = values.into_iter().map(|(text, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(label.to_owned());
            pair.set_value(text.to_string());
            (vec![pair], value)
        });
        self.add_family(name, help, labelled.collect());
    }

    fn add_family(&mut self, name: &str, help: &str, values: Vec<(Vec<LabelPair>, f64)>) {
        // The encoder refuses an empty family.
        if values.is_empty() {
            return;
        }
        let is_counter = name.ends_with("_total");
        let mut family = MetricFamily::default();
        family.set_name(format!("pando_{}_{name}", self.part));
        family.set_help(help.to_owned());
        family.set_field_type(if is_counter { MetricType::COUNTER } else { MetricType::GAUGE });
        for (labels, value) in values {
            let mut metric = proto::Metric::from_label(labels);
            if is_counter {
                let mut counter = proto::Counter::default();
                counter.set_value(value);
                metric.set_counter(counter);
            } else {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(value);
                metric.set_gauge(gauge);
            }
            family.mut_metric().push(metric);
        }
        self.families.push(family);
    }

    /// Returns the text format of Prometheus.
    pub fn text(&self) -> String {
        TextEncoder::new().encode_to_string(&self.families).expect("each family has a name and a value")
    }
}
