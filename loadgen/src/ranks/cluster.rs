//! Cluster in this process. Its ranks are threads or separate processes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use pando_local_cluster::Options;
use pando_local_cluster::process::{self, Launch};

use super::quota::{Quota, Quotas};
use super::usage::cpu_of;
use crate::leftovers::Program;
use crate::target::embedded::Embedded;

/// Number and kind of ranks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Number of ranks.
    pub ranks: u32,
    /// Each rank is a separate process.
    pub processes: bool,
    /// CPU limit of each rank, in percent of one CPU. With a limit, ranks are separate processes.
    pub cpu_percent: Option<u32>,
}

/// Running cluster. Dropping it stops all daemons.
pub struct Cluster {
    // This field is before `embedded`, so that the ranks end first.
    processes: Option<Processes>,
    embedded: Embedded,
    plan: Plan,
}

struct Processes {
    cache_bytes: u64,
    // This field is before `quotas`, because a cgroup can be removed only after its process has ended.
    running: BTreeMap<u32, Program>,
    quotas: BTreeMap<u32, Quota>,
    /// CPU time of killed processes.
    spent: BTreeMap<u32, Duration>,
}

impl Cluster {
    /// Starts all daemons.
    pub fn start(options: Options, plan: Plan) -> anyhow::Result<Self> {
        if !plan.processes && plan.cpu_percent.is_none() {
            let embedded = Embedded::start(Options { mds: plan.ranks, ..options })?;
            return Ok(Self { processes: None, embedded, plan });
        }
        // A missing program is reported before anything starts.
        process::program("pando-mds")?;
        let mut quotas = BTreeMap::new();
        if let Some(percent) = plan.cpu_percent {
            let found = Quotas::find()?;
            for rank in 0..plan.ranks {
                quotas.insert(rank, found.make(&rank.to_string(), percent)?);
            }
        }
        let cache_bytes = options.mds_cache_bytes;
        let embedded = Embedded::start(Options { mds: 0, ..options })?;
        let processes = Processes { cache_bytes, running: BTreeMap::new(), quotas, spent: BTreeMap::new() };
        let mut cluster = Self { processes: Some(processes), embedded, plan };
        for rank in 0..plan.ranks {
            cluster.start_rank(rank)?;
        }
        Ok(cluster)
    }

    /// Returns the addresses of the mons, as `HOST:PORT,HOST:PORT`.
    pub fn mons(&self) -> String {
        self.embedded.mons()
    }

    /// Returns the numbers of all ranks, with killed ones.
    pub fn ranks(&self) -> Vec<u32> {
        (0..self.plan.ranks).collect()
    }

    /// Stops a rank like a crash. A process gets SIGKILL.
    ///
    /// # Errors
    /// The rank is not running.
    pub fn kill_rank(&mut self, rank: u32) -> anyhow::Result<()> {
        let Some(processes) = &mut self.processes else { return self.embedded.kill_rank(rank) };
        let killed = processes.running.remove(&rank);
        let killed = killed.ok_or_else(|| anyhow::anyhow!("rank {rank} does not run"))?;
        *processes.spent.entry(rank).or_default() += cpu_of(killed.process().id());
        drop(killed);
        Ok(())
    }

    /// Starts a rank that is not running, and waits until it serves.
    pub fn start_rank(&mut self, rank: u32) -> anyhow::Result<()> {
        let mons = self.mons();
        let Some(processes) = &mut self.processes else { return self.embedded.start_rank(rank) };
        // The rank stops by itself if this process is killed.
        let launch = Launch::rank(&mons, rank).words("--stop-with-stdin");
        let mut command = launch.option("--cache-bytes", processes.cache_bytes.to_string()).command()?;
        let started = Program::start(&mut command)
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        // The limit for the CPU applies from the start.
        if let Some(quota) = processes.quotas.get(&rank) {
            quota.add(started.process().id())?;
        }
        process::wait_until_serving(started.process()).with_context(|| format!("rank {rank}"))?;
        processes.running.insert(rank, started);
        Ok(())
    }

    /// Limits each running rank to a share of one CPU, if the ranks are processes that have started without a limit.
    pub fn limit_cpu(&mut self, percent: u32) -> anyhow::Result<()> {
        let Some(processes) = &mut self.processes else { return Ok(()) };
        let found = Quotas::find()?;
        for (rank, program) in &processes.running {
            let quota = found.make(&rank.to_string(), percent)?;
            quota.add(program.process().id())?;
            processes.quotas.insert(*rank, quota);
        }
        Ok(())
    }

    /// Lets the ranks use any amount of CPU time from now on.
    pub fn lift_cpu_limits(&self) -> anyhow::Result<()> {
        self.processes.iter().flat_map(|processes| processes.quotas.values()).try_for_each(Quota::lift)
    }

    /// Returns the CPU time of each rank until now, if the ranks are processes.
    pub fn cpu_seconds(&self) -> Option<BTreeMap<u32, f64>> {
        let processes = self.processes.as_ref()?;
        let mut seconds: BTreeMap<u32, f64> = BTreeMap::new();
        let spent = processes.spent.iter().map(|(rank, cpu)| (*rank, *cpu));
        let running = processes.running.iter().map(|(rank, program)| (*rank, cpu_of(program.process().id())));
        for (rank, cpu) in spent.chain(running) {
            *seconds.entry(rank).or_default() += cpu.as_secs_f64();
        }
        Some(seconds)
    }
}
