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

use super::chaos::{Chaos, Deeds, Kind};
use super::cluster::Cluster;
use super::html;
use super::observe::{Observed, Observer};
use super::rotate::Rotation;
use super::usage::{Usage, Used};
use crate::replay;
use crate::report::{Mismatch, Report};
use crate::target::cached::Cached;
use crate::target::pando::Pando;
use crate::trace::Trace;

/// Longest time for each step of the preparation.
const LIMIT: Duration = Duration::from_secs(60);

/// Mode of the balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Balancer {
    /// The balancer only moves subtrees away from ranks that are being drained.
    #[value(name = "off")]
    Off,
    /// The balancer obeys pins. It records moves for load, but does not make them.
    #[value(name = "manual")]
    Manual,
    /// The balancer moves, splits and merges subtrees according to their load.
    #[value(name = "auto")]
    Auto,
}

impl Balancer {
    fn mode(self) -> u64 {
        match self {
            Self::Off => settings::BALANCER_OFF,
            Self::Manual => settings::BALANCER_MANUAL,
            Self::Auto => settings::BALANCER_AUTO,
        }
    }
}

/// Options of a run besides those of the replay.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Makes the tree of each client a subtree before the run, and distributes these subtrees over the ranks.
    pub spread: bool,
    /// If the distribution is uneven, one tree moves to the next rank after each such time.
    pub rotate: Option<Duration>,
    /// Mode of the balancer. `None` keeps the current one.
    pub balancer: Option<Balancer>,
    /// Each client has a cache under leases, as a mount does.
    pub cache: bool,
    /// Disturbances during the run.
    pub chaos: Vec<Kind>,
    /// File for the report as a page.
    pub html: Option<PathBuf>,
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
    let observer = Observer::start(mons)?;
    let chaos = Chaos::start(&options.chaos, replayed.seed, replayed.clients, mons, cluster)?;
    let rotation = Rotation::start(options.rotate.filter(|_| options.spread), replayed.clients, mons)?;
    let usage = Usage::now();
    let outcome = if options.cache {
        replay::run(&Cached(target), trace, replayed)
    } else {
        replay::run(target, trace, replayed)
    };
    let used = Usage::now().since(&usage);
    rotation.finish();
    let deeds = chaos.finish();
    let observed = observer.finish();
    let mut report = outcome?;
    let cpu = match (before, cpu()) {
        (Some(before), Some(after)) => {
            after.into_iter().map(|(rank, cpu)| (rank, cpu - before.get(&rank).copied().unwrap_or_default())).collect()
        }
        _ => observed.cpu_seconds(),
    };
    report.extra.insert("cache".into(), options.cache.into());
    note_usage(&mut report, &used);
    note(&mut report, &observed, &cpu, (!options.chaos.is_empty()).then_some(&deeds))?;
    if let Some(file) = &options.html {
        html::replay(&report, &observed)?.write(file)?;
    }
    Ok((report, observed))
}

fn note_usage(report: &mut Report, used: &Used) {
    report.extra.insert("own_cpu_seconds".into(), used.own_cpu.as_secs_f64().into());
    report.extra.insert("machine_busy_percent".into(), used.machine_busy_percent.into());
}

/// Adds the observations to the report.
fn note(
    report: &mut Report,
    observed: &Observed,
    cpu: &BTreeMap<u32, f64>,
    deeds: Option<&Deeds>,
) -> anyhow::Result<()> {
    let cpu_of: BTreeMap<String, f64> = cpu.iter().map(|(rank, cpu)| (rank.to_string(), *cpu)).collect();
    let extra = &mut report.extra;
    extra.insert("ranks".into(), serde_json::to_value(&observed.ranks)?);
    extra.insert("migrations".into(), serde_json::to_value(&observed.owner_changes)?);
    extra.insert("splits".into(), observed.splits.into());
    extra.insert("merges".into(), observed.merges.into());
    extra.insert("rank_cpu_seconds".into(), serde_json::to_value(cpu_of)?);
    let Some(deeds) = deeds else { return Ok(()) };
    extra.insert("chaos".into(), serde_json::to_value(deeds)?);
    report.mismatches += deeds.errors.len() as u64;
    report.first_mismatches.extend(deeds.errors.iter().map(|error| Mismatch {
        client: 0,
        line: 0,
        operation: "chaos".to_owned(),
        expected: "done, or refused for the moment".to_owned(),
        got: error.clone(),
    }));
    Ok(())
}
