//! The daemons of the experiment as processes, and their counters.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use pando_local_cluster::process::{self, Launch};
use rustix::fs::{Advice, fadvise};

use super::Options;
use crate::leftovers::{Program, Scratch, run_tool};

pub const RANKS: u32 = 2;
/// The unit of the times in `/proc/PID/stat`, in seconds.
const TICK_SECONDS: f64 = 0.01;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Daemon {
    Mon,
    Osd(u32),
    Rank(u32),
}

impl Daemon {
    pub fn name(self) -> String {
        match self {
            Self::Mon => "mon".to_owned(),
            Self::Osd(number) => format!("osd_{number}"),
            Self::Rank(rank) => format!("rank_{rank}"),
        }
    }
}

/// Sums over the running daemons, since their start.
#[derive(Clone, Copy, Default)]
pub struct Counters {
    pub osd_cpu_seconds: f64,
    pub rank_cpu_seconds: f64,
    /// Bytes that the OSDs have sent to their disks.
    pub written_bytes: f64,
}

/// Running cluster. Dropping it ends the processes, and then removes their data.
pub struct Cluster<'o> {
    running: BTreeMap<Daemon, Program>,
    /// The most memory that each daemon had before it was killed.
    peak_bytes: BTreeMap<Daemon, f64>,
    pub mons: String,
    options: &'o Options,
    dir: Scratch,
}

impl<'o> Cluster<'o> {
    pub fn start(options: &'o Options) -> anyhow::Result<Self> {
        let dir = Scratch::new(options.data.as_deref())?;
        // The port has to stay free while the mon is down.
        let mons = format!("127.0.0.1:{}", pando_test_support::ports::reserve_port());
        let mut cluster = Self { running: BTreeMap::new(), peak_bytes: BTreeMap::new(), mons, options, dir };
        let pools = format!("--bootstrap --replicas {} --expected-osds {}", options.replicas, options.osds);
        run_tool(&mut cluster.launch(Daemon::Mon).words(&pools).command()?).context("cannot create the cluster")?;
        cluster.start_missing()?;
        Ok(cluster)
    }

    pub fn daemons(&self) -> Vec<Daemon> {
        let osds = (1..=self.options.osds).map(Daemon::Osd);
        [Daemon::Mon].into_iter().chain(osds).chain((0..RANKS).map(Daemon::Rank)).collect()
    }

    fn launch(&self, daemon: Daemon) -> Launch {
        let dir = self.dir.path().join(daemon.name());
        let cache = |launch: Launch, mib: u64| launch.option("--cache-bytes", (mib << 20).to_string());
        match daemon {
            Daemon::Mon => Launch::mon().option("--listen", &self.mons).option("--data-dir", dir),
            Daemon::Osd(_) => {
                cache(Launch::osd(&self.mons, &daemon.name()), self.options.osd_cache_mib).option("--data-dir", dir)
            }
            Daemon::Rank(rank) => cache(Launch::rank(&self.mons, rank), self.options.mds_cache_mib),
        }
    }

    /// Starts all daemons that do not run, side by side, and waits until they serve.
    pub fn start_missing(&mut self) -> anyhow::Result<()> {
        let missing: Vec<_> = self.daemons().into_iter().filter(|daemon| !self.running.contains_key(daemon)).collect();
        for daemon in &missing {
            let log = process::open_log(self.dir.path(), &daemon.name())?;
            self.running.insert(*daemon, Program::start(self.launch(*daemon).command()?.stderr(log))?);
        }
        for daemon in missing {
            let log = || fs::read_to_string(self.dir.path().join(daemon.name() + ".log")).unwrap_or_default();
            process::wait_until_serving(self.running[&daemon].process())
                .with_context(|| format!("{} does not start: {}", daemon.name(), log()))?;
        }
        Ok(())
    }

    /// Sends SIGKILL to a daemon, and waits for its end.
    pub fn kill(&mut self, daemon: Daemon) {
        self.note_peak(daemon);
        self.running.remove(&daemon);
    }

    fn note_peak(&mut self, daemon: Daemon) {
        let bytes = 1024.0 * self.field(daemon, "status", "VmHWM:");
        let peak = self.peak_bytes.entry(daemon).or_default();
        *peak = peak.max(bytes);
    }

    /// Returns the most memory that each daemon has had since the last call, or since its start if that was earlier.
    pub fn take_peak_bytes(&mut self) -> BTreeMap<Daemon, f64> {
        self.daemons().into_iter().for_each(|daemon| self.note_peak(daemon));
        std::mem::take(&mut self.peak_bytes)
    }

    pub fn counters(&self) -> Counters {
        let mut sums = Counters::default();
        for daemon in self.daemons() {
            // proc(5): the fields 14 and 15 are the ticks in the program and in the kernel, also of ended threads.
            let stat = self.proc_file(daemon, "stat");
            let ticks: f64 = stat.split(' ').skip(13).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum();
            match daemon {
                Daemon::Mon => {}
                Daemon::Rank(_) => sums.rank_cpu_seconds += ticks * TICK_SECONDS,
                Daemon::Osd(_) => {
                    sums.osd_cpu_seconds += ticks * TICK_SECONDS;
                    sums.written_bytes += self.field(daemon, "io", "write_bytes:");
                }
            }
        }
        sums
    }

    fn proc_file(&self, daemon: Daemon, file: &str) -> String {
        let read = |program: &Program| fs::read_to_string(format!("/proc/{}/{file}", program.process().id())).ok();
        self.running.get(&daemon).and_then(read).unwrap_or_default()
    }

    /// Returns the number after a label in a file of `/proc/PID`, or 0.
    fn field(&self, daemon: Daemon, file: &str, label: &str) -> f64 {
        let text = self.proc_file(daemon, file);
        text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok()).unwrap_or(0.0)
    }

    /// Removes the files of all daemons from the kernel's cache.
    pub fn drop_page_cache(&self) -> io::Result<()> {
        drop_pages_below(self.dir.path())
    }

    /// Runs `pando` with these arguments.
    pub fn pando(&self, arguments: &[&str]) -> io::Result<()> {
        let mut command = Command::new(process::program("pando")?);
        run_tool(command.args(["--mons", &self.mons]).args(arguments).env("TMPDIR", self.dir.path()))
    }
}

fn drop_pages_below(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            drop_pages_below(&path)?;
        } else if let Ok(file) = File::open(path) {
            // A daemon may have deleted the other files meanwhile.
            fadvise(file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
