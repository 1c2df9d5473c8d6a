//! [`Figures`]: the results of a run of a generated workload, and their ratios to other runs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::workload::Workload;
use crate::measure::{self, rate};
use crate::report::counted;

/// The ranks count as busy once they use this part of their CPU shares for so many seconds.
const BUSY_PART: f64 = 0.9;
const BUSY_SECONDS: f64 = 2.0;
/// The number of equal parts of a run for which the use of the ranks is reported.
const PARTS: usize = 6;

/// The way in which the directories get to their ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// Subtrees are made and moved before the run, as an administrator who knows the workload would do it.
    Hand,
    /// One rank starts with everything, and the balancer spreads the load.
    Balancer,
}

/// The conditions of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    /// The work of the clients.
    pub workload: Workload,
    /// The clients have caches.
    pub cache: bool,
    /// Number of clients.
    pub clients: usize,
    /// Number of ranks.
    pub ranks: u32,
    /// It is always `Balancer` with one rank, which needs no subtrees.
    pub placement: Placement,
}

impl Case {
    /// Returns the name of the workload, with the kind and the number of its clients.
    pub(super) fn load_name(self) -> String {
        let caches = if self.cache { " with caches" } else { "" };
        format!("{}, {}{caches}", self.workload, counted(self.clients, "client"))
    }

    /// Returns the case with the same load on one rank.
    pub(super) fn on_one_rank(self) -> Self {
        Self { ranks: 1, placement: Placement::Balancer, ..self }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let placement = if self.placement == Placement::Hand { " by hand" } else { "" };
        write!(f, "{}, {}{placement}", self.load_name(), counted(self.ranks, "rank"))
    }
}

/// The counters at one moment of a run.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Seconds since the start.
    pub second: f64,
    /// Calls of all clients so far.
    pub operations: u64,
    /// CPU time of all ranks so far.
    pub cpu_seconds: f64,
}

/// An entry of the balancer's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// Seconds since the start of the run.
    pub second: f64,
    /// Number of equal decisions in a row.
    pub times: u32,
    /// Number of subtrees to move.
    pub moves: usize,
    /// Number of subtrees to merge.
    pub merges: usize,
    /// The balancer's explanation.
    pub reason: String,
}

/// The results of one run, or the medians of several.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// The conditions.
    #[serde(flatten)]
    pub case: Case,
    /// Rate of the whole run.
    pub ops_per_s: f64,
    /// Rate of its last two thirds.
    pub late_ops_per_s: f64,
    /// `ops_per_s` divided by the `late_ops_per_s` of as many ranks by hand, if that case has run.
    pub hand_ratio: Option<f64>,
    /// `ops_per_s` divided by that of one rank, if that case has run.
    pub one_rank_ratio: Option<f64>,
    /// Time until the ranks were busy. `None` if they never were, or have no limit.
    pub busy_after_seconds: Option<f64>,
    /// Longest time in which a client got no result.
    pub longest_stall_ms: f64,
    /// Number of changes of the cluster map.
    pub map_epochs: u64,
    /// Number of subtrees at the end.
    pub subtrees: usize,
    /// CPU time of all ranks in shares of one rank, for each sixth of the run. It is empty without a limit.
    pub ranks_used: Vec<f64>,
    /// CPU time of this process: clients, OSDs and mons.
    pub other_cpu_seconds: f64,
    /// Load of all processors, by all processes.
    pub machine_busy_percent: Option<f64>,
    /// Number of wrong results and failed clients.
    pub mismatches: u64,
    /// The balancer's log, oldest first.
    pub decisions: Vec<Decision>,
}

fn median(runs: &[&Figures], value: fn(&Figures) -> f64) -> f64 {
    measure::median(&runs.iter().copied().map(value).collect::<Vec<_>>())
}

impl Figures {
    /// Returns the figures that follow from the samples. There must be one at least, and their intervals equal.
    pub fn of_samples(case: Case, samples: &[Sample], cpu_percent: Option<u32>) -> Self {
        let at = |part: usize, parts: usize| &samples[(samples.len() - 1) * part / parts];
        let last = at(1, 1);
        let rate_since = |from: &Sample| rate(last.operations - from.operations, last.second - from.second);
        let mut busy_after_seconds = None;
        let mut ranks_used = Vec::new();
        if let Some(percent) = cpu_percent {
            let used = |from: &Sample, to: &Sample| {
                let share_seconds = (to.second - from.second) * f64::from(percent) / 100.0;
                if share_seconds > 0.0 { (to.cpu_seconds - from.cpu_seconds) / share_seconds } else { 0.0 }
            };
            let is_busy = |from: &&Sample| {
                let to = samples.iter().find(|to| to.second >= from.second + BUSY_SECONDS);
                to.is_some_and(|to| used(from, to) >= BUSY_PART * f64::from(case.ranks))
            };
            busy_after_seconds = samples.iter().find(is_busy).map(|sample| sample.second);
            ranks_used = (0..PARTS).map(|part| used(at(part, PARTS), at(part + 1, PARTS))).collect();
        }
        Self {
            case,
            ops_per_s: rate(last.operations, last.second),
            late_ops_per_s: rate_since(at(1, 3)),
            hand_ratio: None,
            one_rank_ratio: None,
            busy_after_seconds,
            longest_stall_ms: 0.0,
            map_epochs: 0,
            subtrees: 0,
            ranks_used,
            other_cpu_seconds: 0.0,
            machine_busy_percent: None,
            mismatches: 0,
            decisions: Vec::new(),
        }
    }

    /// Sets the ratios to the newest runs by hand and on one rank.
    pub fn compare_with(&mut self, runs: &[Self]) {
        let ratio = |case: Case, rate: fn(&Self) -> f64| {
            let reference = runs.iter().rfind(|run| run.case == case).map(rate);
            reference.filter(|rate| *rate > 0.0).map(|rate| self.ops_per_s / rate)
        };
        let hand_ratio = ratio(Case { placement: Placement::Hand, ..self.case }, |run| run.late_ops_per_s);
        self.one_rank_ratio = ratio(self.case.on_one_rank(), |run| run.ops_per_s);
        self.hand_ratio = hand_ratio;
    }

    /// Returns one row for each case. Its rates, times and epochs are medians, its mismatches the sum, and the rest is
    /// from the run with the middle rate.
    pub fn medians(runs: &[Self]) -> Vec<Self> {
        let mut rows: Vec<Self> = Vec::new();
        for run in runs {
            if rows.iter().any(|row| row.case == run.case) {
                continue;
            }
            let mut same: Vec<&Self> = runs.iter().filter(|other| other.case == run.case).collect();
            same.sort_by(|a, b| a.ops_per_s.total_cmp(&b.ops_per_s));
            let busy_after_seconds = median(&same, |run| run.busy_after_seconds.unwrap_or(f64::INFINITY));
            rows.push(Self {
                ops_per_s: median(&same, |run| run.ops_per_s),
                late_ops_per_s: median(&same, |run| run.late_ops_per_s),
                busy_after_seconds: busy_after_seconds.is_finite().then_some(busy_after_seconds),
                longest_stall_ms: median(&same, |run| run.longest_stall_ms),
                map_epochs: median(&same, |run| run.map_epochs as f64) as u64,
                mismatches: same.iter().map(|run| run.mismatches).sum(),
                ..same[same.len() / 2].clone()
            });
        }
        let references = rows.clone();
        for row in &mut rows {
            row.compare_with(&references);
        }
        rows
    }
}
