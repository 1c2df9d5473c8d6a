//! The table and the chart of the generated workloads.

use super::figures::{Case, Figures, Placement};
use crate::report::chart::{self, Series};
use crate::report::page::Page;
use crate::report::{Report, counted};

/// The headings of the columns, with their widths in rows that are printed one by one.
const COLUMNS: [(&str, usize); 16] = [
    ("workload", 9),
    ("cache", 5),
    ("clients", 7),
    ("ranks", 5),
    ("placement", 9),
    ("ops/s", 6),
    ("late", 6),
    ("/ hand", 6),
    ("/ 1 rank", 8),
    ("busy s", 6),
    ("stall s", 7),
    ("epochs", 6),
    ("subtrees", 8),
    ("machine %", 9),
    ("wrong", 5),
    ("ranks used", 0),
];

fn cells(row: &Figures) -> Vec<String> {
    let number = |value: Option<f64>, decimals: usize| value.map_or("-".to_owned(), |it| format!("{it:.decimals$}"));
    let Case { workload, cache, clients, ranks, placement } = row.case;
    let placement = match placement {
        _ if ranks == 1 => "-",
        Placement::Hand => "hand",
        Placement::Balancer => "balancer",
    };
    vec![
        workload.to_string(),
        if cache { "yes" } else { "no" }.to_owned(),
        clients.to_string(),
        ranks.to_string(),
        placement.to_owned(),
        format!("{:.0}", row.ops_per_s),
        format!("{:.0}", row.late_ops_per_s),
        number(row.hand_ratio, 2),
        number(row.one_rank_ratio, 2),
        number(row.busy_after_seconds, 1),
        format!("{:.2}", row.longest_stall_ms / 1e3),
        row.map_epochs.to_string(),
        row.subtrees.to_string(),
        number(row.machine_busy_percent, 0),
        row.mismatches.to_string(),
        row.ranks_used.iter().map(|used| format!("{used:.1}")).collect::<Vec<_>>().join(" "),
    ]
}

fn print_line<T: std::fmt::Display>(cells: impl IntoIterator<Item = T>) {
    let padded: Vec<String> =
        cells.into_iter().zip(COLUMNS).map(|(cell, (_, width))| format!("{cell:>width$}")).collect();
    pando_rpc::complain!("{}", padded.join("  "));
}

/// Prints the headings for [`print_run`].
pub(super) fn print_head() {
    print_line(COLUMNS.map(|(heading, _)| heading));
}

/// Prints the row of a run that has just ended to standard error.
pub(super) fn print_run(run: &Figures, with_timeline: bool) {
    print_line(cells(run));
    if !with_timeline {
        return;
    }
    for decision in &run.decisions {
        let moves = counted(decision.moves, "move");
        let merges = counted(decision.merges, "merge");
        let times = if decision.times > 1 { format!(" ({} times)", decision.times) } else { String::new() };
        pando_rpc::complain!("{:7.1} s  {moves}, {merges}: {}{times}", decision.second, decision.reason);
    }
}

/// Returns the chart of the rate against the number of ranks, with one curve for each load and placement.
pub(super) fn chart(rows: &[Figures]) -> String {
    let most_ranks = rows.iter().map(|row| row.case.ranks).max().unwrap_or_default();
    let mut series: Vec<Series> = Vec::new();
    for Figures { case, .. } in rows.iter().filter(|row| row.case.ranks == most_ranks) {
        let is_by_hand = case.placement == Placement::Hand;
        let rate_on = |ranks| {
            let wanted = if ranks == 1 { case.on_one_rank() } else { Case { ranks, ..*case } };
            let row = rows.iter().find(|row| row.case == wanted)?;
            Some(if is_by_hand { row.late_ops_per_s } else { row.ops_per_s })
        };
        let name = format!("{}: {}", case.load_name(), if is_by_hand { "by hand" } else { "balancer" });
        series.push(Series { name, values: (1..=most_ranks).map(rate_on).collect() });
    }
    let categories: Vec<String> = (1..=most_ranks).map(|ranks| ranks.to_string()).collect();
    chart::rising("operations per second", "ranks", &categories, &series)
}

/// Returns the page with the table and the chart.
pub(super) fn page(report: &Report, rows: &[Figures], chart: &str) -> Page {
    let mut page = Page::new("Generated workloads on many metadata servers");
    let environment = &report.environment;
    page.line(&format!("{}; {}, {} build.", report.target, counted(environment.cores, "core"), environment.build));
    page.text(
        "\"ops/s\" is the rate of the whole run, and \"late\" that of its last two thirds. \"/ hand\" divides the \
         first by the late rate by hand, and \"/ 1 rank\" by the rate of one rank. \"busy s\" is the time until the \
         ranks use 90 % of their CPU shares. \"ranks used\" is their CPU time in shares, for each sixth of the run.",
    );
    page.table(&COLUMNS.map(|(heading, _)| heading), &rows.iter().map(cells).collect::<Vec<_>>());
    page.picture(chart);
    page
}
