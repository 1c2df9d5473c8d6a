//! Metrics for Prometheus, and the reports of daemons about their activity. Both read the same counters.
//!
//! | module | contents |
//! |---|---|
//! | `registry` | the metrics of one daemon or mount, and their text |
//! | `latencies` | the buckets of all histograms, and quantiles |
//! | `work_meter` | the work of each client between two heartbeats |
//! | `routes` | the page `/metrics`, and who may read it |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod latencies;
mod registry;
mod routes;
mod work_meter;

pub use latencies::Latencies;
pub use prometheus::{Counter, CounterVec, Histogram, HistogramVec};
pub use registry::{Metrics, Scrape};
pub use routes::{bind_for_client, check_member, check_viewer, routes, serve};
pub use work_meter::{MAX_REPORTED_CLIENTS, WorkMeter};
