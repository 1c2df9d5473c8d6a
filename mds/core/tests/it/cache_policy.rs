//! Which records the cache keeps: inodes are not displaced by bodies, and scans displace nothing that is in use.

use pando_mds_core::api::{CacheCounters, RecordCounters};
use pando_mds_core::{Config, Namespace};

use crate::cache_traces::*;
use crate::rig::*;

const KERNEL_SMALL: &str = "../../loadgen/traces/kernel-small.trace.zst";
const KERNEL_MEDIUM: &str = "../../loadgen/traces/kernel-medium.trace.zst";
/// Bodies may cost the inodes so many percentage points of their hit rate.
const MAX_LOSS: f64 = 2.0;

/// Runs accesses. Files above the inline limit are empty here, because the cache has no body of them.
fn run(rig: &mut Rig, accesses: &Accesses, inline_limit: usize) {
    let bytes = vec![7; inline_limit];
    for (access, path) in accesses {
        // Some recorded accesses fail, and so do these.
        let _ = match access {
            Access::Mkdir => rig.run(mkdir(path)),
            Access::Write(size) => rig.run(write_file(path, bytes.get(..*size).unwrap_or_default())),
            Access::Read => rig.run(read_file(path)),
            Access::Stat => rig.run(stat(path)),
            Access::Remove => rig.run(unlink(path)),
        };
        rig.flush();
        while rig.ns.evict(64) {}
    }
}

fn config(budget_bytes: u64, inline_limit: usize) -> Config {
    Config { budget_bytes, inline_limit: inline_limit as u64, object_size: 1 << 20, ..Config::default() }
}

/// Hits in percent.
fn hits(counters: &RecordCounters) -> f64 {
    100.0 * (1.0 - counters.misses as f64 / counters.lookups.max(1) as f64)
}

/// Runs a trace with an empty cache for each budget.
fn measure(trace: &Trace, inline_limit: usize, budgets: &[u64]) -> Vec<CacheCounters> {
    let mut rig = Rig::new(config(1 << 30, inline_limit));
    run(&mut rig, &trace.tree, inline_limit);
    let tree = rig.store.clone();
    let one = |budget: &u64| {
        rig.store = tree.clone();
        rig.ns = Namespace::new(config(*budget, inline_limit));
        run(&mut rig, &trace.accesses, inline_limit);
        let usage = rig.ns.usage();
        assert!(usage.meta_bytes + usage.body_bytes <= *budget, "I8: {usage:?}");
        rig.ns.take_counters()
    };
    budgets.iter().map(one).collect()
}

fn check_loss(trace: &Trace) {
    const BUDGET: u64 = 1 << 20;
    let without = hits(&measure(trace, 0, &[BUDGET])[0].inodes);
    for limit in [4 << 10, 256 << 10] {
        let with = hits(&measure(trace, limit, &[BUDGET])[0].inodes);
        assert!(with > without - MAX_LOSS, "{}, limit {limit}: {with:.1} % instead of {without:.1} %", trace.name);
    }
}

#[test]
fn bodies_cost_the_inodes_of_a_build_few_hits() {
    check_loss(&recorded(KERNEL_SMALL));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn bodies_cost_popular_inodes_few_hits() {
    check_loss(&zipf(5000, 1.0, 15_000));
}

#[test]
fn images_that_are_read_once_an_epoch_displace_no_inodes() {
    check_loss(&images(600, 5));
}

#[test]
fn a_scan_does_not_evict_what_was_in_use_before() {
    const HOT: usize = 150;
    let trace = backup(4000, HOT);
    let mut rig = Rig::new(config(1 << 30, 4096));
    run(&mut rig, &trace.tree, 4096);
    rig.ns = Namespace::new(config(512 << 10, 4096));
    for _ in 0..3 {
        run(&mut rig, &scan(0..HOT), 4096);
        // Some other files are used in between.
        run(&mut rig, &scan(HOT..HOT + 100), 4096);
    }
    // Nobody uses the first files during this scan of 15 times what fits.
    run(&mut rig, &scan(HOT + 100..4000), 4096);
    rig.ns.take_counters();
    run(&mut rig, &scan(0..HOT), 4096);
    let counters = rig.ns.take_counters();
    assert!(hits(&counters.inodes) > 95.0, "{counters:?}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_counters_tell_how_many_misses_more_memory_saves() {
    let measured = measure(&zipf(5000, 1.0, 15_000), 0, &[1 << 20, 2 << 20]);
    let counters = [measured[0].inodes, measured[1].inodes];
    let saved = counters[0].misses - counters[1].misses;
    let estimate = counters[0].saved_misses;
    assert!(saved > 500 && estimate > saved / 2 && estimate < saved * 2, "{estimate} instead of {saved}");
}

/// Prints hit rates for many traces, limits and budgets:
/// `cargo test --workspace --test mds-core -- --ignored --nocapture hit_rates_of_all_traces`.
/// `PANDO_TRACE` names another recorded build.
#[test]
#[ignore = "takes minutes, and prints a table"]
fn hit_rates_of_all_traces() {
    const LIMITS: [usize; 5] = [0, 4 << 10, 16 << 10, 64 << 10, 256 << 10];
    const BUDGETS: [u64; 3] = [1 << 20, 2 << 20, 4 << 20];
    let traces = match std::env::var("PANDO_TRACE") {
        Ok(path) => vec![recorded(&path)],
        Err(_) => vec![
            recorded(KERNEL_MEDIUM),
            recorded(KERNEL_SMALL),
            zipf(10_000, 1.0, 30_000),
            zipf(10_000, 0.8, 30_000),
            backup(10_000, 2000),
            images(1500, 6),
            shifting(10_000, 30_000),
            repeated_scan(3000, 4),
        ],
    };
    println!("{:24} {:>6}  hits of inodes, and of bodies, with limit 0, 4, 16, 64, 256 KiB", "trace", "budget");
    let mut worst = 0.0_f64;
    for trace in &traces {
        let rows = LIMITS.map(|limit| measure(trace, limit, &BUDGETS));
        for (at, budget) in BUDGETS.iter().enumerate() {
            let inodes = rows.each_ref().map(|row| hits(&row[at].inodes));
            let bodies = rows.each_ref().map(|row| hits(&row[at].bodies));
            let text = |rates: &[f64]| rates.iter().map(|rate| format!("{rate:6.1}")).collect::<String>();
            println!("{:24} {:>2} MiB {}  | {}", trace.name, budget >> 20, text(&inodes), text(&bodies[1..]));
            worst = inodes.iter().fold(worst, |worst, with| worst.max(inodes[0] - with));
        }
    }
    println!("largest loss of inodes: {worst:.1} percentage points");
    assert!(worst <= MAX_LOSS);
}
