//! Comparison of clients in directories of their own with clients in one shared directory.
//!
//! The shared directory is the "hard" case of mdtest in the IO500 benchmark (<https://io500.org>): all clients create
//! files of 3901 bytes in one directory.

use serde::{Deserialize, Serialize};

use super::{Directories, Options};
use crate::report::page::Page;
use crate::report::{PhaseReport, Report};
use crate::target::Target;

/// File size of the "hard" case of mdtest.
pub const FILE_BYTES: u64 = 3901;

/// Rates of one phase.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Name of the phase.
    pub phase: String,
    /// Operations per second with one directory for each client.
    pub separate_ops_per_s: f64,
    /// Operations per second with one directory for all clients.
    pub shared_ops_per_s: f64,
    /// Shared rate divided by separate rate.
    pub ratio: f64,
}

/// Runs the phases with one directory for each client, then with one directory for all.
///
/// Errors: those of [`super::run`].
pub fn run<T: Target>(target: &T, options: &Options) -> anyhow::Result<Report> {
    let run = |directories| super::run(target, &Options { directories, ..options.clone() });
    let (separate, shared) = (run(Directories::OnePerClient)?, run(Directories::Shared)?);
    let rows: Vec<Row> = separate.phases.iter().zip(&shared.phases).map(|(a, b)| row(a, b)).collect();
    let mut report = Report::new("small-files", target.describe(), options.clients);
    report.extra.extend(separate.extra.clone());
    for (name, part) in [("separate", separate), ("shared", shared)] {
        report.add_counts(&part);
        let latencies = part.latencies_us.into_iter().map(|(operation, all)| (format!("{operation} {name}"), all));
        report.latencies_us.extend(latencies);
        let phases =
            part.phases.into_iter().map(|phase| PhaseReport { name: format!("{} {name}", phase.name), ..phase });
        report.phases.extend(phases);
    }
    report.sum_up();
    report.set("shared_dir", rows);
    Ok(report)
}

fn row(separate: &PhaseReport, shared: &PhaseReport) -> Row {
    let (separate_ops_per_s, shared_ops_per_s) = (separate.ops_per_s, shared.ops_per_s);
    let ratio = if separate_ops_per_s > 0.0 { shared_ops_per_s / separate_ops_per_s } else { 0.0 };
    Row { phase: separate.name.clone(), separate_ops_per_s, shared_ops_per_s, ratio }
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let rows: Vec<Row> = report.get("shared_dir");
    let cells = |Row { phase, separate_ops_per_s, shared_ops_per_s, ratio }: Row| {
        vec![phase, format!("{separate_ops_per_s:.0}"), format!("{shared_ops_per_s:.0}"), format!("{ratio:.2}")]
    };
    let mut page = Page::new("Clients in one directory");
    page.table(
        &["phase", "one directory each /s", "one for all /s", "ratio"],
        &rows.into_iter().map(cells).collect::<Vec<_>>(),
    );
    page
}
