//! Report of a run: a table for people, JSON for programs (fields: `loadgen/README.md`).

pub mod chart;
pub mod page;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::measure::{Latency, rate};
use crate::output;

/// Largest number of mismatches that a report describes.
pub const DESCRIBED: usize = 20;

/// Phase of a workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PhaseReport {
    /// Name of the phase.
    pub name: String,
    /// Time from the first client's start to the last client's end.
    pub seconds: f64,
    /// Operations of all clients.
    pub operations: u64,
    /// Operations per second.
    pub ops_per_s: f64,
}

impl PhaseReport {
    /// Creates a phase, and calculates its rate.
    pub fn new(name: impl Into<String>, seconds: f64, operations: u64) -> Self {
        Self { name: name.into(), seconds, operations, ops_per_s: rate(operations, seconds) }
    }
}

/// Machine and build on which the workload ran.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Environment {
    /// Processors that this process may use.
    pub cores: usize,
    /// Version of this program.
    pub version: String,
    /// Operating system.
    pub os: String,
    /// `debug` or `release`.
    pub build: String,
}

impl Environment {
    /// Describes the machine and the build of this process.
    pub fn here() -> Self {
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            os: std::env::consts::OS.to_owned(),
            build: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
        }
    }
}

/// Wrong result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mismatch {
    /// Number of the client.
    pub client: usize,
    /// Line of the trace, or 0 if there is none.
    pub line: u32,
    /// Description of the operation.
    pub operation: String,
    /// Expected result.
    pub expected: String,
    /// Actual result.
    pub got: String,
}

/// Report of a whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Name of the workload: `replay`, `small-files`, `floor`, ...
    pub workload: String,
    /// File system on which the workload ran.
    pub target: String,
    /// Number of clients.
    pub clients: usize,
    /// Duration of all phases.
    pub seconds: f64,
    /// Number of wrong results, wrong bytes included.
    pub mismatches: u64,
    /// Number of all operations.
    pub operations: u64,
    /// Operations per second.
    pub ops_per_s: f64,
    /// Bytes read and compared.
    pub bytes_verified: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// A client stopped early because the target was gone.
    pub interrupted: bool,
    /// Percentiles in microseconds by operation.
    pub latencies_us: BTreeMap<String, Latency>,
    /// Phases in their order.
    pub phases: Vec<PhaseReport>,
    /// The first mismatches.
    pub first_mismatches: Vec<Mismatch>,
    /// Machine and build.
    pub environment: Environment,
    /// Memory of the metadata server's process, if it is known.
    pub mds_rss_bytes: Option<u64>,
    /// Memory of this process, which includes an embedded cluster.
    pub rss_bytes: Option<u64>,
    /// Fields of one workload only.
    #[serde(flatten)]
    pub extra: BTreeMap<String, serde_json::Value>,
}

impl Report {
    /// Creates an empty report.
    pub fn new(workload: &str, target: String, clients: usize) -> Self {
        let environment = Environment::here();
        Self {
            workload: workload.to_owned(),
            target,
            clients,
            environment,
            rss_bytes: rss_bytes("self"),
            ..Self::default()
        }
    }

    /// Adds up the phases.
    pub fn sum_up(&mut self) {
        self.seconds = self.phases.iter().map(|phase| phase.seconds).sum();
        self.operations = self.phases.iter().map(|phase| phase.operations).sum();
        self.ops_per_s = rate(self.operations, self.seconds);
    }

    /// Adds the bytes and the mismatches of another run. Phases and latencies are left to the caller.
    pub fn add_counts(&mut self, part: &Self) {
        self.bytes_verified += part.bytes_verified;
        self.bytes_written += part.bytes_written;
        self.mismatches += part.mismatches;
        self.first_mismatches.extend_from_slice(&part.first_mismatches);
        self.first_mismatches.truncate(DESCRIBED);
        self.interrupted |= part.interrupted;
    }

    /// Sets a field of this workload.
    pub fn set(&mut self, name: &str, value: impl Serialize) {
        self.extra.insert(name.to_owned(), serde_json::json!(value));
    }

    /// Returns a field of this workload, or the default if there is no such field of this type.
    pub fn get<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.extra.get(name).and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
    }

    /// Writes the JSON form.
    pub fn write(&self, file: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)?;
        output::write(file, &(text + "\n"))
    }

    /// Reads the JSON form.
    pub fn read(file: &Path) -> anyhow::Result<Self> {
        let text =
            std::fs::read_to_string(file).with_context(|| format!("cannot read the report {}", file.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is no report of loadgen", file.display()))
    }

    /// Prints the table.
    pub fn print(&self) {
        let mut out = std::io::stdout().lock();
        // The reader may close the pipe early.
        let _ = out.write_all(self.to_string().as_bytes());
    }

    /// Returns the workload, its target and the number of clients.
    pub fn heading(&self) -> String {
        format!("{} on {}, {}", self.workload, self.target, counted(self.clients, "client"))
    }
}

/// The table for people.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.heading())?;
        let names = self.latencies_us.keys().chain(self.phases.iter().map(|phase| &phase.name));
        let width = names.map(|name| name.chars().count()).max().unwrap_or(0).max(12);
        if !self.latencies_us.is_empty() {
            writeln!(
                f,
                "{:<width$} {:>11} {:>11} {:>11} {:>11} {:>11}",
                "operation", "count", "p50 us", "p90 us", "p99 us", "max us"
            )?;
        }
        for (name, l) in &self.latencies_us {
            writeln!(
                f,
                "{name:<width$} {:>11} {:>11.1} {:>11.1} {:>11.1} {:>11.1}",
                l.count, l.p50, l.p90, l.p99, l.max
            )?;
        }
        for phase in &self.phases {
            writeln!(
                f,
                "{:<width$} {:>11} operations in {:>8.2} s: {:>9.0} /s",
                phase.name, phase.operations, phase.seconds, phase.ops_per_s
            )?;
        }
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        writeln!(
            f,
            "{:<width$} {:>11} operations in {:>8.2} s: {:>9.0} /s; {:.1} MiB read and compared, {:.1} MiB written",
            "all",
            self.operations,
            self.seconds,
            self.ops_per_s,
            mib(self.bytes_verified),
            mib(self.bytes_written)
        )?;
        if let Some(rss) = self.mds_rss_bytes {
            writeln!(f, "memory of the metadata server: {:.0} MiB", mib(rss))?;
        }
        for m in &self.first_mismatches {
            writeln!(
                f,
                "MISMATCH client {} line {}: {}: expected {}, got {}",
                m.client, m.line, m.operation, m.expected, m.got
            )?;
        }
        if self.interrupted {
            writeln!(f, "INTERRUPTED: the target was gone before the end")?;
        }
        writeln!(f, "mismatches: {}", self.mismatches)
    }
}

/// Returns a number with a noun: `1 rank`, `3 ranks`.
pub fn counted(number: impl fmt::Display, what: &str) -> String {
    let number = number.to_string();
    let plural = if number == "1" { "" } else { "s" };
    format!("{number} {what}{plural}")
}

/// Resident memory of a process (`self` or a number). `None` if `/proc` does not have it.
pub fn rss_bytes(process: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}
