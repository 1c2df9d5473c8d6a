//! Checks of options that contradict each other, before a run starts. clap checks only the contradictions that do not
//! depend on values.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::ArgMatches;
use clap::parser::ValueSource;
use pando_local_cluster::EngineKind;

use super::ranks::ExperimentCommand;
use super::{Command, FloorArgs, ReplayArgs, SmallFilesArgs, TargetArgs, TargetName};
use crate::ranks::chaos::Kind;
use crate::ranks::{multi_mds, rename};
use crate::small_files::Phase;
use crate::trace::PhaseName;
use crate::{inline_limit, output};

/// Options of a cluster in this process.
const CLUSTER: [&str; 9] =
    ["mons", "osds", "replicas", "engine", "engines", "mds_cache_mib", "inline_limit", "object_size", "data"];
/// Options for files that a run writes.
const FILES: [&str; 4] = ["json", "html", "record_acks", "chart"];

/// Options that were given on the command line, without defaults.
struct Given<'a>(&'a ArgMatches);

impl<'a> Given<'a> {
    fn new(mut matches: &'a ArgMatches) -> Self {
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        Self(matches)
    }

    /// Returns the first of these options that was given, as on the command line.
    fn first(&self, options: &[&str]) -> Option<String> {
        let known = |option: &&&str| self.0.ids().any(|id| id.as_str() == **option);
        let typed = |option: &&&str| self.0.value_source(option) == Some(ValueSource::CommandLine);
        options.iter().filter(known).find(typed).map(|option| format!("--{}", option.replace('_', "-")))
    }

    fn has(&self, option: &str) -> bool {
        self.first(&[option]).is_some()
    }

    fn file(&self, option: &str) -> Option<&'a PathBuf> {
        self.0.try_get_one(option).ok().flatten()
    }
}

/// Returns an error that names the contradiction and a solution.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> anyhow::Result<()> {
    let given = Given::new(matches);
    match command {
        Command::Replay(args) => replay(args, &given)?,
        Command::VerifyAcks(args) => target(&args.target, &given)?,
        Command::SmallFiles(args) => small_files(args, &given)?,
        Command::Stream(args) => target(&args.common.target, &given)?,
        Command::RandomWrite(args) => target(&args.common.target, &given)?,
        Command::Fill(args) => fill(&args.common.target, &given)?,
        Command::Floor(args) => floor(args, &given)?,
        Command::Experiment(ExperimentCommand::MultiMds(args)) => multi_mds(args, &given)?,
        Command::Experiment(ExperimentCommand::InlineLimit(args)) => inline_limit(args, &given)?,
        Command::Rename(args) => rename(args, &given)?,
        Command::Torture(_)
        | Command::Experiment(ExperimentCommand::All(_))
        | Command::Grow(_)
        | Command::Cold(_)
        | Command::Delay(_)
        | Command::TortureClients
        | Command::TwoMounts(_)
        | Command::ManyClients(_)
        | Command::Migrate(_)
        | Command::Failover(_)
        | Command::Compare { .. } => {}
    }
    files(&given)
}

/// Checks the output files before the run. A run may take hours, and its results must not be lost at the end.
fn files(given: &Given<'_>) -> anyhow::Result<()> {
    let files: Vec<(&str, &PathBuf)> = FILES.iter().filter_map(|option| Some((*option, given.file(option)?))).collect();
    for (at, (option, file)) in files.iter().enumerate() {
        let other = files[..at].iter().find(|(_, other)| other == file).map(|(other, _)| other.replace('_', "-"));
        if let Some(other) = other {
            bail!("--{other} and --{} name the same file, {}", option.replace('_', "-"), file.display());
        }
        output::check(file)?;
    }
    Ok(())
}

fn target(args: &TargetArgs, given: &Given<'_>) -> anyhow::Result<()> {
    let TargetArgs { target, .. } = args;
    let (embedded, running) = (*target == TargetName::Embedded, matches!(target, TargetName::Pando(_)));
    if let Some(option) = given.first(&CLUSTER).filter(|_| !embedded) {
        bail!("{option} is for a cluster in this process: leave out either it or --target");
    }
    if let Some(option) = given.first(&["mds_pid"]).filter(|_| !running) {
        bail!("{option} is for a running cluster: name it with --target pando:HOST:PORT");
    }
    if let (Some(option), TargetName::Posix(_)) = (given.first(&["client_threads", "deadline"]), target) {
        bail!("{option} is for clients of Pando: those of a directory have a thread each, and wait for the system");
    }
    Ok(())
}

fn trace_phases(phases: &[PhaseName], target: &TargetName) -> anyhow::Result<()> {
    ensure!(
        phases.windows(2).all(|pair| pair[0] < pair[1]),
        "phases come once each, in the order unpack, build, remove"
    );
    begins_with(phases.first() == Some(&PhaseName::ALL[0]), PhaseName::ALL[0].as_str(), target)
}

/// A new cluster has no data.
fn begins_with(first: bool, phase: &str, target: &TargetName) -> anyhow::Result<()> {
    ensure!(
        first || *target != TargetName::Embedded,
        "a cluster in this process holds nothing of an earlier run: start with the phase {phase}, or name a running \
         cluster with --target pando:HOST:PORT"
    );
    Ok(())
}

fn replay(args: &ReplayArgs, given: &Given<'_>) -> anyhow::Result<()> {
    let place = &args.target.target;
    args.ranks.check(place)?;
    target(&args.target, given)?;
    trace_phases(&args.options.phases, place)?;
    let moves = args.ranks.run.chaos.contains(&Kind::Moves);
    ensure!(
        !moves || *place != TargetName::Embedded || args.ranks.plan().ranks > 1,
        "with one rank nothing can move: --chaos moves needs --ranks 2 or more"
    );
    Ok(())
}

fn small_files(args: &SmallFilesArgs, given: &Given<'_>) -> anyhow::Result<()> {
    target(&args.target, given)?;
    begins_with(args.phases.first() == Some(&Phase::Create), Phase::Create.as_str(), &args.target.target)
}

fn fill(args: &TargetArgs, given: &Given<'_>) -> anyhow::Result<()> {
    ensure!(
        args.target != TargetName::Embedded || given.has("data") || args.cluster.engine == EngineKind::Memory,
        "the run fills a disk: name a directory on a small one with --data, or use --engine memory"
    );
    target(args, given)
}

fn floor(args: &FloorArgs, given: &Given<'_>) -> anyhow::Result<()> {
    ensure!(
        !given.has("replicas") || args.cluster.replicas == 1,
        "creates are measured on one replica: leave --replicas out"
    );
    Ok(())
}

fn multi_mds(args: &multi_mds::Options, given: &Given<'_>) -> anyhow::Result<()> {
    trace_phases(&args.phases, &TargetName::Embedded)?;
    ensure!(
        args.cache.len() == 1 || args.generated.workloads.is_some(),
        "a replay has one kind of clients: give --cache one value, or choose --workloads"
    );
    ensure!(
        args.spread || args.rotate.is_zero() || !given.has("rotate"),
        "trees that are not spread over the ranks cannot rotate: leave --rotate out, or use --spread true"
    );
    Ok(())
}

fn inline_limit(args: &inline_limit::Options, given: &Given<'_>) -> anyhow::Result<()> {
    if let Some(option) = given.first(&["mds_cache_mib", "inline_limit"]) {
        bail!("the experiment sets {option} itself: use --budgets and --limits");
    }
    let scale = args.scale.unwrap_or(1.0);
    ensure!((0.001..=1000.0).contains(&scale), "--scale is {scale}: use 0.001 to 1000");
    Ok(())
}

fn rename(args: &rename::Options, given: &Given<'_>) -> anyhow::Result<()> {
    let rename::Options { entries, flat, warm, .. } = args;
    ensure!(
        !given.has("flat") || flat < entries,
        "--flat {flat}: the big directory has {entries} entries only, one of them the flat one"
    );
    ensure!(!given.has("warm") || warm <= entries, "--warm {warm}: the big directory has {entries} entries only");
    Ok(())
}
