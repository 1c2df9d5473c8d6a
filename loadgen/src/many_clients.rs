//! Experiments on a running cluster with many sessions, and with a client that floods its rank.

mod flood;
mod sessions;

use std::time::{Duration, Instant};

use loadgen_harness::runtime::Runtime;

use crate::figures::Figures;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report};

/// Options of the experiments.
#[derive(Clone, Debug)]
pub struct Options {
    /// Addresses of the mons, separated by commas.
    pub mons: String,
    /// The process of the leading mon, if it runs on this machine.
    pub mon_pid: Option<u32>,
    /// Numbers of idle sessions, in rising order.
    pub sessions: Vec<usize>,
    /// Number of clients that start and end beside each number of sessions.
    pub starts: u32,
    /// Duration of each measurement of the latency.
    pub duration: Duration,
}

/// Runs the experiments.
///
/// # Errors
/// A client could not connect, or a call has failed.
pub fn run(options: &Options) -> anyhow::Result<(Report, Page)> {
    let most = options.sessions.last().copied().unwrap_or_default();
    let mut report = Report::new("many-clients", format!("pando:{}", options.mons), most);
    let mut figures = Figures::default();
    let runtime = Runtime::new()?;
    let began = Instant::now();
    let calls = runtime.block_on(flood::run(options, &mut figures))?;
    report.phases.push(PhaseReport::new("flood", began.elapsed().as_secs_f64(), calls));
    let began = Instant::now();
    let starts = runtime.block_on(sessions::run(options, &mut figures))?;
    report.phases.push(PhaseReport::new("sessions", began.elapsed().as_secs_f64(), starts));
    let page = figures.publish("Many clients", &mut report)?;
    Ok((report, page))
}
