//! Replay on a Pando cluster: prepares the ranks, observes them, and causes disturbances.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use loadgen_harness::runtime::Runtime;
use loadgen_harness::tree::Tree;
use pando_cluster_map::settings;
use parking_lot::Mutex;

use super::background::Background;
use super::chaos::{Chaos, Deeds, Kind};
use super::cluster::Cluster;
use super::html;
use super::observe::{self, Observed};
use super::rotate::rotate;
use super::usage::Usage;
use crate::mismatches::Mismatches;
use crate::replay;
use crate::report::Report;
use crate::target::cached::Cached;
use crate::target::pando::Pando;
use crate::trace::Trace;

/// Longest time for each step of the preparation.
const LIMIT: Duration = Duration::from_secs(60);

/// Mode of the balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Balancer {
    /// The balancer only moves subtrees away from ranks that are being drained.
    Off,
    /// The balancer obeys pins, but only logs moves based on load.
    Manual,
    /// The balancer moves, splits and merges subtrees according to their load.
    Auto,
}

impl Balancer {
    /// Returns the value of the setting `balancer_mode`.
    pub(super) fn mode(self) -> u64 {
        match self {
            Self::Off => settings::BALANCER_OFF,
            Self::Manual => settings::BALANCER_MANUAL,
            Self::Auto => settings::BALANCER_AUTO,
        }
    }
}

/// Options of a run besides those of the replay.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Options {
    /// Makes each client's tree a subtree before the run, and spreads these over the ranks.
    #[arg(long)]
    pub spread: bool,
    /// Gives each client a lease-based cache, like a mount. Changes return before they are durable, and each phase ends
    /// with a sync.
    #[arg(long, conflicts_with = "record_acks")]
    pub cache: bool,
    /// Mode of the balancer [default: `auto` for a cluster in this process; a running cluster keeps its mode].
    #[arg(long, value_enum)]
    pub balancer: Option<Balancer>,
    /// Moves, splits and merges subtrees during the run, or kills ranks. Killing needs a cluster started by this
    /// command, whose ranks are threads, or processes with --processes or --rank-cpu.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub chaos: Vec<Kind>,
    /// Writes the report as a self-contained web page.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    pub html: Option<PathBuf>,
    /// If the distribution is uneven, one tree moves to the next rank after each such time.
    #[arg(skip)]
    pub rotate: Option<Duration>,
}

/// Sets the mode of the balancer, and creates the subtrees.
pub fn prepare(mons: &str, clients: usize, options: &Options) -> anyhow::Result<()> {
    let runtime = Runtime::new()?;
    runtime.block_on(async {
        let tree = Tree::connect(mons, LIMIT).await?;
        anyhow::ensure!(
            !options.chaos.contains(&Kind::Moves) || tree.ranks().len() > 1,
            "nothing can move: --chaos moves needs two ranks that are up and not being drained"
        );
        if let Some(balancer) = options.balancer {
            tree.admin.set_setting(settings::BALANCER_MODE, &balancer.mode().to_string()).await?;
        }
        if options.spread {
            tree.spread(clients).await?;
        } else if !options.chaos.is_empty() {
            // The disturbances need subtrees.
            for client in 0..clients {
                let path = format!("/client-{client}");
                tree.make_dir(&path).await?;
                tree.split(&path).await?;
            }
        }
        tree.close().await;
        Ok(())
    })
}

/// Replays `trace` on the cluster of these mons. `cluster` is the same cluster if this process has started it.
pub fn replay(
    mons: &str,
    cluster: Option<&Arc<Mutex<Cluster>>>,
    target: &Pando,
    trace: &Trace,
    replayed: &replay::Options,
    options: &Options,
) -> anyhow::Result<(Report, Observed)> {
    prepare(mons, replayed.clients, options)?;
    let cpu = || cluster.and_then(|cluster| cluster.lock().cpu_seconds());
    let before = cpu();
    let observer = observe::start(mons)?;
    let chaos = Chaos::start(&options.chaos, replayed.seed, replayed.clients, mons, cluster)?;
    let start_rotation = |every| {
        let mons = mons.to_owned();
        let clients = replayed.clients;
        Background::start("rotation", Runtime::new()?, async move |stop| rotate(&mons, clients, every, stop).await)
    };
    let rotation = options.rotate.filter(|_| options.spread).map(start_rotation).transpose()?;
    let usage = Usage::now();
    let outcome = if options.cache {
        replay::run(&Cached(target), trace, replayed)
    } else {
        replay::run(target, trace, replayed)
    };
    let used = Usage::now().since(&usage);
    if rotation.is_some_and(|rotation| rotation.finish().is_none()) {
        tracing::warn!("the thread that rotates trees panicked");
    }
    let deeds = chaos.finish();
    let observed = observer.finish().unwrap_or_default();
    let mut report = outcome?;
    let cpu = match (before, cpu()) {
        (Some(before), Some(after)) => {
            after.into_iter().map(|(rank, cpu)| (rank, cpu - before.get(&rank).copied().unwrap_or_default())).collect()
        }
        _ => observed.cpu_seconds(),
    };
    report.set("cache", options.cache);
    report.set("own_cpu_seconds", used.own_cpu.as_secs_f64());
    report.set("machine_busy_percent", used.machine_busy_percent);
    note(&mut report, &observed, &cpu, (!options.chaos.is_empty()).then_some(&deeds));
    if let Some(file) = &options.html {
        html::replay(&report, &observed).write(file)?;
    }
    Ok((report, observed))
}

/// Adds the observations to the report.
fn note(report: &mut Report, observed: &Observed, cpu: &BTreeMap<u32, f64>, deeds: Option<&Deeds>) {
    report.set("ranks", &observed.ranks);
    report.set("migrations", &observed.owner_changes);
    report.set("splits", observed.splits);
    report.set("merges", observed.merges);
    report.set("rank_cpu_seconds", cpu);
    let Some(deeds) = deeds else { return };
    report.set("chaos", deeds);
    let failures = Mismatches::default();
    for error in &deeds.errors {
        failures.of(0).wrong("chaos", "done, or refused for the moment", error);
    }
    failures.report(report);
}
