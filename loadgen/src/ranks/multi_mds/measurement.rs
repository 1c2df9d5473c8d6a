//! One run of a generated workload on a new cluster.
//!
//! The ranks have their CPU limits only while the run is measured, so that neither the set-up nor the last syncs of the
//! clients take long.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use loadgen_harness::runtime::Runtime;
use loadgen_harness::tree::Tree;
use pando_cluster_map::settings;
use pando_proto::{Epoch, Rank, mon};

use super::figures::{Case, Decision, Figures, Placement, Sample};
use super::jobs::Base;
use super::load::{Load, TOP};
use super::workload::{Layout, Workload};
use super::{Options, client};
use crate::clients;
use crate::ranks::cluster::{Cluster, Plan};
use crate::ranks::run::Balancer;
use crate::ranks::usage::Usage;
use crate::report::{PhaseReport, Report};
use crate::target::cached::Cached;
use crate::target::pando::Pando;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The moves by hand that run at the same time.
const PARALLEL_MOVES: usize = 8;

/// Measures one case, and adds its counts and mismatches to the report.
///
/// # Errors
/// The run could not start.
pub(super) fn measure(options: &Options, case: Case, report: &mut Report) -> anyhow::Result<Figures> {
    let plan = Plan { ranks: case.ranks, processes: options.cpu_percent().is_some(), cpu_percent: None };
    let mut cluster = Cluster::start(options.common.cluster.options(), plan)?;
    let mons = cluster.mons();
    let duration = match case.placement {
        Placement::Hand => options.generated.seconds.min(options.generated.hand_seconds),
        Placement::Balancer => options.generated.seconds,
    };
    let load = Load::new(case.workload, case.clients, options.seed, duration);
    let runtime = Runtime::new()?;
    let tree = runtime.block_on(Tree::connect(&mons, options.deadline))?;
    let base = runtime.block_on(prepare(options, case, &load, &tree, &mons)).context("cannot prepare the tree")?;

    let target = Pando::new(&mons).with_deadline(options.deadline);
    let run_client = async |number| {
        let outcome = match &base {
            Some(base) => base.run_jobs(&load, number).await,
            None if case.cache => client::run(&Cached(&target), &load, number).await,
            None => client::run(&target, &load, number).await,
        };
        if let Err(error) = outcome {
            load.mismatches.of(number).wrong(case.to_string(), "success", format!("{error:#}"));
        }
        load.finish_client();
    };
    let (mut figures, phase) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| clients::run(case.clients, options.common.threads(), run_client));
        let observed = runtime.block_on(observe(options, case, &load, &tree, &mut cluster));
        load.end();
        let lifted = cluster.lift_cpu_limits();
        clients.join().map_err(|_| anyhow::anyhow!("the thread of the clients panicked"))??;
        lifted.and(observed)
    })?;
    runtime.block_on(tree.close());

    figures.longest_stall_ms = load.longest_stall().as_secs_f64() * 1e3;
    figures.mismatches = load.mismatches.count();
    report.phases.push(phase);
    report.bytes_verified += load.bytes_verified.load(Relaxed);
    report.bytes_written += load.bytes_written.load(Relaxed);
    load.mismatches.report(report);
    Ok(figures)
}

async fn set_balancer(tree: &Tree, balancer: Balancer) -> anyhow::Result<()> {
    tree.admin.set_setting(settings::BALANCER_MODE, &balancer.mode().to_string()).await?;
    Ok(())
}

/// Creates the tree and its subtrees. Returns the base, if the workload has one.
async fn prepare(options: &Options, case: Case, load: &Load, tree: &Tree, mons: &str) -> anyhow::Result<Option<Base>> {
    // The balancer must not react to the load of the set-up.
    set_balancer(tree, Balancer::Manual).await?;
    let layout = &load.layout;
    tree.make_dir(TOP).await?;
    for dir in layout.all_dirs() {
        tree.make_dir(&format!("{TOP}/{dir}")).await?;
    }
    let files = layout.files.iter().chain(&layout.progress_files);
    let files = files.map(|path| (format!("{TOP}/{path}"), bytes::Bytes::from(load.body(path).piece(0, u64::MAX))));
    for written in tree.client.write_many(files).await {
        written?;
    }
    if case.placement == Placement::Hand {
        place_by_hand(tree, layout, case.ranks).await?;
    }
    if case.workload != Workload::Jobs {
        return Ok(None);
    }
    Base::prepare(&tree.client, mons, options.deadline).await.map(Some)
}

async fn place_by_hand(tree: &Tree, layout: &Layout, ranks: u32) -> anyhow::Result<()> {
    let mut subtrees = Vec::new();
    for dir in &layout.subtrees {
        subtrees.push(tree.split(&format!("{TOP}/{dir}")).await?);
    }
    let moves = subtrees.into_iter().zip((0..ranks).cycle()).map(|(subtree, rank)| tree.move_to(subtree, Rank(rank)));
    stream::iter(moves).buffer_unordered(PARALLEL_MOVES).try_collect::<()>().await?;
    if let Some(dir) = layout.spread {
        tree.admin.spread_subtree(tree.split(&format!("{TOP}/{dir}")).await?, true).await?;
    }
    Ok(())
}

/// Starts the clients, and samples their progress and the CPU time of the ranks until the end of the run.
async fn observe(
    options: &Options,
    case: Case,
    load: &Load,
    tree: &Tree,
    cluster: &mut Cluster,
) -> anyhow::Result<(Figures, PhaseReport)> {
    tokio::time::timeout(options.deadline, load.await_clients()).await.context("the clients have not connected")?;
    let balancer = if case.placement == Placement::Hand { Balancer::Manual } else { Balancer::Auto };
    set_balancer(tree, options.balancer.unwrap_or(balancer)).await?;
    let mon = tree.client.mon().context("a client without mons")?;
    let first_epoch = mon.get_map(Epoch(0)).await?.epoch;
    if let Some(percent) = options.cpu_percent() {
        cluster.limit_cpu(percent)?;
    }

    let usage = Usage::now();
    let start_time = SystemTime::now();
    let started = load.start();
    let mut samples = Vec::new();
    let intervals = load.duration.div_duration_f64(SAMPLE_INTERVAL).ceil() as u32;
    for interval in (0..).take_while(|interval| *interval <= intervals || load.has_unfinished_jobs()) {
        tokio::time::sleep_until((started + load.duration * interval / intervals).into()).await;
        let cpu_seconds = cluster.cpu_seconds().map_or(0.0, |seconds| seconds.values().sum());
        samples.push(Sample { second: started.elapsed().as_secs_f64(), operations: load.operations(), cpu_seconds });
    }
    let phase = PhaseReport::new(case.to_string(), started.elapsed().as_secs_f64(), load.operations());
    load.end();

    let used = Usage::now().since(&usage);
    let map = mon.get_map(first_epoch).await?;
    let decisions = tree.admin.list_decisions(0).await?;
    let figures = Figures {
        map_epochs: map.epoch.0 - first_epoch.0,
        subtrees: map.subtrees.len(),
        other_cpu_seconds: used.own_cpu.as_secs_f64(),
        machine_busy_percent: used.machine_busy_percent,
        decisions: decisions.into_iter().rev().map(|decision| timed(decision, start_time)).collect(),
        ..Figures::of_samples(case, &samples, options.cpu_percent())
    };
    Ok((figures, phase))
}

/// Returns a decision with its time since the start of the run.
fn timed(decision: mon::Decision, start: SystemTime) -> Decision {
    let start = start.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Decision {
        second: decision.at as f64 / 1e9 - start.as_secs_f64(),
        times: decision.times,
        moves: decision.moves.len(),
        merges: decision.merges.len(),
        reason: decision.reason,
    }
}
