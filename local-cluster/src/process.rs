//! Daemons as separate processes, for tests that kill them and for measurements with a CPU limit.

mod launch;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use pando_test_support::process::{Process, START};
use rustix::process::Signal;

pub use self::launch::{Launch, open_log, wait_until_serving};

/// Returns the path of a program of the workspace. Cargo puts it beside this one.
///
/// # Errors
/// The program does not exist. The message says how to build it.
pub fn program(name: &str) -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    // A test is in build/<package>/<hash>/out below the programs.
    let above_test = own.ancestors().nth(4).filter(|dir| dir.ends_with("build")).and_then(Path::parent);
    let found = own.parent().into_iter().chain(above_test).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.ok_or_else(|| {
        let place = own.with_file_name(name);
        let text = format!(
            "{} is missing: build it with the same profile, `cargo build [--release] --workspace`",
            place.display()
        );
        io::Error::new(io::ErrorKind::NotFound, text)
    })
}

/// True if this process ignores SIGHUP, as under `nohup`. Its children inherit that.
pub fn ignores_hangups() -> bool {
    pando_rpc::procfs::ignores_hangups()
}

/// Signals that ask a child to stop, with the exit code after each.
pub fn interrupts() -> Vec<(Signal, i32)> {
    let mut signals = vec![(Signal::INT, 130), (Signal::TERM, 143)];
    if !ignores_hangups() {
        signals.push((Signal::HUP, 129));
    }
    signals
}

/// Cluster of separate processes: one mon, three OSDs, and ranks. Data and logs are in a temporary directory.
pub struct Daemons {
    /// Address of the mon.
    pub address: SocketAddr,
    /// The mon.
    pub mon: Process,
    /// Running OSDs. The first one has number 1.
    pub osds: BTreeMap<u32, Process>,
    /// Running ranks.
    pub mds: BTreeMap<u32, Process>,
    /// Further flags for the next starts of an OSD (`osd-1`) or a rank (`mds-0`).
    pub flags: BTreeMap<String, String>,
    /// Further environment variables of OSDs and ranks.
    environment: Vec<(&'static str, String)>,
    // This field is the last one, because the directory is removed after all processes have ended.
    dir: tempfile::TempDir,
}

impl Daemons {
    /// Starts the cluster on free ports of the loopback interface.
    ///
    /// # Errors
    /// A daemon does not start. Its log has the reason.
    pub fn start(ranks: u32) -> io::Result<Self> {
        Self::start_with(ranks, "--replicas 3", Vec::new())
    }

    /// Starts the cluster with flags of `pando-mon` for its pools, and with environment variables for the other daemons.
    ///
    /// # Errors
    /// A daemon does not start. Its log has the reason.
    pub fn start_with(ranks: u32, pool_flags: &str, environment: Vec<(&'static str, String)>) -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        let pools = format!("--expected-osds 3 --metadata-pgs 4 --data-pgs 4 {pool_flags}");
        // The port has to stay free while the mon is down.
        let listen = format!("127.0.0.1:{}", pando_test_support::ports::reserve_port());
        let launch = mon_launch(dir.path(), &listen).words(&pools);
        bootstrap(Command::new(program(launch.program)?).args(&launch.args))?;
        let (mon, address) = start(dir.path(), "mon", &launch, &[])?;
        let (osds, mds, flags) = Default::default();
        let mut daemons = Self { address, mon, osds, mds, flags, environment, dir };
        for osd in 1..=3 {
            daemons.start_osd(osd)?;
        }
        for rank in 0..ranks {
            daemons.start_mds(rank)?;
        }
        Ok(daemons)
    }

    /// Kills all daemons with SIGKILL.
    pub fn kill_all(&mut self) {
        self.mds.values_mut().chain(self.osds.values_mut()).chain([&mut self.mon]).for_each(Process::kill);
    }

    /// Starts all daemons again after [`kill_all`](Self::kill_all). The mon keeps its address.
    ///
    /// # Errors
    /// A daemon does not start.
    pub fn restart_all(&mut self) -> io::Result<()> {
        let launch = mon_launch(self.dir.path(), &self.address.to_string());
        self.mon = start(self.dir.path(), "mon", &launch, &[])?.0;
        self.osds.keys().copied().collect::<Vec<_>>().into_iter().try_for_each(|osd| self.start_osd(osd))?;
        std::mem::take(&mut self.mds).into_keys().try_for_each(|rank| self.start_mds(rank))
    }

    /// Returns the data directory of the mon (`mon`) or of an OSD (`osd-1`).
    pub fn data_dir(&self, part: &str) -> PathBuf {
        self.dir.path().join(part)
    }

    /// Kills all daemons, runs `pando-mon --recover` with further flags while the OSDs start, and starts the mon and the
    /// ranks afterwards. Returns the last line of the recovery.
    ///
    /// # Errors
    /// The recovery fails, or a daemon does not start.
    pub fn recover_mon(&mut self, flags: &[&str]) -> io::Result<String> {
        self.kill_all();
        let dir = self.dir.path();
        let mon = mon_launch(dir, &self.address.to_string());
        let recover = mon.clone().words("--recover").words(&flags.join(" "));
        let mut recovery = spawn(dir, "recovery", &recover, &self.environment)?;
        for osd in self.osds.keys().copied().collect::<Vec<_>>() {
            let process = spawn(dir, &format!("osd-{osd}"), &self.osd_launch(osd), &self.environment)?;
            self.osds.insert(osd, process);
        }
        let summary = recovery.wait_for_line(START, |line| line.starts_with("recovered").then(|| line.to_owned()));
        let summary = summary
            .map_err(|_| io::Error::other(std::fs::read_to_string(dir.join("recovery.log")).unwrap_or_default()))?;
        recovery.wait(START)?;
        self.mon = start(dir, "mon", &mon, &[])?.0;
        for osd in self.osds.values() {
            osd.wait_for_line(START, |_| Some(()))?;
        }
        std::mem::take(&mut self.mds).into_keys().try_for_each(|rank| self.start_mds(rank))?;
        Ok(summary)
    }

    fn osd_launch(&self, osd: u32) -> Launch {
        let launch = Launch::osd(&self.address.to_string(), &format!("host-{osd}"));
        launch.option("--data-dir", self.data_dir(&format!("osd-{osd}")))
    }

    /// Starts an OSD on its directory. A running process of this OSD is killed before.
    ///
    /// # Errors
    /// The OSD does not start.
    pub fn start_osd(&mut self, osd: u32) -> io::Result<()> {
        if let Some(running) = self.osds.get_mut(&osd) {
            running.kill();
        }
        let part = format!("osd-{osd}");
        self.osds.insert(osd, self.start_part(&part, self.osd_launch(osd))?);
        Ok(())
    }

    /// Starts a rank. A running process of this rank is killed before.
    ///
    /// # Errors
    /// The rank does not start.
    pub fn start_mds(&mut self, rank: u32) -> io::Result<()> {
        drop(self.mds.remove(&rank));
        let launch = Launch::rank(&self.address.to_string(), rank).words("--stop-with-stdin");
        self.mds.insert(rank, self.start_part(&format!("mds-{rank}"), launch)?);
        Ok(())
    }

    fn start_part(&self, part: &str, launch: Launch) -> io::Result<Process> {
        let launch = launch.words(self.flags.get(part).map_or("", String::as_str));
        Ok(start(self.dir.path(), part, &launch, &self.environment)?.0)
    }
}

fn mon_launch(dir: &Path, address: &str) -> Launch {
    Launch::mon().option("--listen", address).option("--data-dir", dir.join("mon"))
}

/// Creates a cluster in the data directory of the mon, with these flags.
///
/// # Errors
/// The mon refuses. The message has the reason.
pub fn create_cluster(mon_flags: &[String]) -> io::Result<()> {
    bootstrap(Command::new(program("pando-mon")?).args(mon_flags))
}

fn bootstrap(mon: &mut Command) -> io::Result<()> {
    let output = mon.arg("--bootstrap").output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}

/// Starts a daemon whose log is in `dir`.
fn spawn(dir: &Path, part: &str, launch: &Launch, environment: &[(&str, String)]) -> io::Result<Process> {
    Process::spawn(launch.command()?.envs(environment.to_vec()).stderr(open_log(dir, part)?))
}

/// Starts a daemon, and waits until it prints its address.
fn start(dir: &Path, part: &str, launch: &Launch, environment: &[(&str, String)]) -> io::Result<(Process, SocketAddr)> {
    let process = spawn(dir, part, launch, environment)?;
    let address = wait_until_serving(&process).map_err(|error| {
        let log = dir.join(format!("{part}.log"));
        io::Error::new(error.kind(), format!("{}: {error}; its log is {}", launch.program, log.display()))
    })?;
    Ok((process, address))
}
