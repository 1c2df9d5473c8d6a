//! The table that compares numbers of ranks.

use loadgen::ranks::multi_mds::figures::{Case, Figures, Placement, Sample};
use loadgen::ranks::multi_mds::workload::Workload;
use loadgen::ranks::multi_mds::{Run, row};
use loadgen::ranks::observe::Observed;
use loadgen::report::Report;

#[test]
fn ratios_are_to_the_first_ranks_of_as_many_clients() {
    let report = |clients, seconds, sum: f64| {
        let mut report = Report::new("replay", String::new(), clients);
        report.seconds = seconds;
        report.extra.insert("client_latency_sum_seconds".into(), sum.into());
        report.extra.insert("rank_cpu_seconds".into(), serde_json::json!({"0": 1.5, "1": 2.0}));
        report
    };
    let mut runs: Vec<Run> = Vec::new();
    for (clients, ranks, seconds, sum) in [(8, 1, 10.0, 80.0), (8, 2, 6.0, 40.0), (16, 1, 20.0, 300.0)] {
        let observed = Observed::default();
        let row = row(&report(clients, seconds, sum), &observed, ranks, Some(20), &runs);
        runs.push(Run { row, observed, distribution: Vec::new() });
    }
    let ratios: Vec<_> = runs.iter().map(|run| (run.row.time_ratio, run.row.latency_ratio)).collect();
    assert_eq!(ratios, [(1.0, 1.0), (0.6, 0.5), (1.0, 1.0)]);
    assert_eq!([runs[0].row.heading(), runs[1].row.heading()], ["8 clients, 1 rank", "8 clients, 2 ranks"]);
    assert_eq!(runs[0].row.rank_cpu_seconds, 3.5);
    let shares: Vec<_> = runs.iter().map(|run| run.row.share_used_percent.unwrap().round()).collect();
    assert_eq!(shares, [175.0, 146.0, 88.0], "3.5 s of 20 % of 10 s, of twice 6 s, of 20 s");
}

/// Returns a run of 12 s. One rank works until `spread_at`, and all ranks after that. Each manages 100 calls a second.
fn run_of(ranks: u32, placement: Placement, spread_at: u32) -> Figures {
    let sample = |second: u32| {
        let rank_seconds = second + (ranks - 1) * second.saturating_sub(spread_at);
        Sample {
            second: second.into(),
            operations: 100 * u64::from(rank_seconds),
            cpu_seconds: 7.0 + f64::from(rank_seconds) / 4.0,
        }
    };
    let case = Case { workload: Workload::Even, cache: false, clients: 8, ranks, placement };
    Figures::of_samples(case, &(0..=12).map(sample).collect::<Vec<_>>(), Some(25))
}

#[test]
fn the_median_run_is_compared_with_the_late_rate_by_hand_and_with_one_rank() {
    let mut runs = vec![run_of(1, Placement::Balancer, 0), run_of(4, Placement::Hand, 2)];
    runs.extend([12, 4, 2].map(|spread_at| run_of(4, Placement::Balancer, spread_at)));
    assert_eq!(runs[2].busy_after_seconds, None, "one of four ranks works");
    let [one, by_hand, balanced] = &Figures::medians(&runs)[..] else { panic!("there are three cases") };
    assert_eq!((one.ops_per_s, one.hand_ratio), (100.0, None));
    assert_eq!((by_hand.ops_per_s, by_hand.late_ops_per_s), (350.0, 400.0));
    assert_eq!((balanced.hand_ratio, balanced.one_rank_ratio), (Some(0.75), Some(3.0)));
    assert_eq!(balanced.busy_after_seconds, Some(4.0));
    assert_eq!(balanced.ranks_used, [1.0, 1.0, 4.0, 4.0, 4.0, 4.0]);
}
