//! A cluster of real daemons, its mounts behind a delay, and the counts of one piece of work.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use pando_local_cluster::process::{START, open_log};
use pando_test_support::ports::reserve_port;
use parking_lot::Mutex;

use crate::delay::{FarNetwork, Traffic};
use crate::leftovers::{MountPoint, Program, Scratch, give_up, run_tool};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The options of `setpriv` with which a program ends with the thread that has started it, also after SIGKILL.
const ENDS_WITH_PARENT: [&str; 3] = ["--pdeathsig", "KILL", "--"];
/// Longest time of one script, in seconds.
const SCRIPT_SECONDS: &str = "900";

/// The cost of one piece of work.
pub struct Cost {
    pub seconds: f64,
    pub traffic: Traffic,
}

/// One mon, OSD and rank, each in a process. Dropping the value ends them, and then removes all files.
pub struct Lab {
    daemons: Arc<Mutex<Vec<Program>>>,
    pub network: FarNetwork,
    /// The program that runs the daemons, the mounts and the commands.
    pando: PathBuf,
    pub mons: String,
    rank_http: SocketAddr,
    dir: Scratch,
}

/// A mount that reaches the cluster through the delay.
pub struct FarMount {
    // The mount ends before its process.
    _point: MountPoint,
    program: Program,
    pub dir: PathBuf,
}

fn wait_for(subject: &str, mut is_done: impl FnMut() -> bool) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_done() {
        anyhow::ensure!(began.elapsed() < START, "waited {START:?} in vain for {subject}");
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

impl Drop for Lab {
    /// The daemons end before their files are removed, even if the watching thread has them at that moment.
    fn drop(&mut self) {
        self.daemons.lock().clear();
    }
}

impl Lab {
    pub fn start(pando: &Path, data: Option<&Path>) -> anyhow::Result<Self> {
        let network = FarNetwork::start()?;
        let [mon, osd, rank, rank_http] = [(); 4].map(|()| SocketAddr::from(([127, 0, 0, 1], reserve_port())));
        // No work waits for the mon, which sends maps at any time.
        for (server, is_counted) in [(mon, false), (osd, true), (rank, true)] {
            network.forward(server, is_counted)?;
        }
        let dir = Scratch::new(data)?;
        let lab =
            Self { daemons: Arc::default(), network, pando: pando.to_owned(), mons: mon.to_string(), rank_http, dir };
        let mon = format!("mon --listen {mon} --data-dir mon");
        lab.run(&format!("$PANDO daemon {mon} --bootstrap --expected-osds 1 --replicas 1"))?;
        let osd = format!("osd --listen {osd} --data-dir osd --host one");
        for words in [mon, osd, format!("mds --listen {rank} --http {rank_http}")] {
            let mut command = Command::new("setpriv");
            lab.prepare(&mut command).args(ENDS_WITH_PARENT).arg(pando).arg("daemon").args(words.split(' '));
            let daemon = Program::start(command.stderr(open_log(lab.path(), "daemons")?))?;
            lab.daemons.lock().push(daemon);
        }
        wait_for("the cluster", || lab.run("$PANDO mkdir -p /d").is_ok()).with_context(|| lab.log("daemons"))?;
        lab.watch_daemons()?;
        Ok(lab)
    }

    /// Ends this process if a daemon ends. Otherwise a call on a mount would wait for that daemon for ever.
    fn watch_daemons(&self) -> std::io::Result<()> {
        let daemons = Arc::downgrade(&self.daemons);
        let log = self.path().join("daemons.log");
        let watch = move || {
            while let Some(has_ended) = daemons.upgrade().map(|all| all.lock().iter().any(Program::has_ended)) {
                if has_ended {
                    let log = fs::read_to_string(&log).unwrap_or_default();
                    give_up(&format!("a daemon has ended, there is no report. The daemons have logged:\n{log}"), 1);
                }
                std::thread::sleep(WATCH_INTERVAL);
            }
        };
        std::thread::Builder::new().name("daemons".to_owned()).spawn(watch).map(drop)
    }

    /// Returns the directory for local files, in which the scripts run.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(format!("{name}.log"))).unwrap_or_default()
    }

    fn prepare<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.current_dir(self.path()).env("PANDO", &self.pando).env("PANDO_MONS", &self.mons);
        // Ctrl-C must not reach the daemons: a thread that waits for their mount could not take the signal.
        command.process_group(0);
        command.env("LC_ALL", "C").env_remove("PANDO_CREDENTIAL")
    }

    /// Runs a script of bash, in which `$PANDO` is the program. The script reaches the cluster without delay.
    pub fn run(&self, script: &str) -> anyhow::Result<()> {
        self.run_in(Command::new("timeout"), script)
    }

    /// Runs a script that reaches the cluster through the delay.
    pub fn run_far(&self, script: &str) -> anyhow::Result<()> {
        self.run_in(self.network.command("timeout"), script)
    }

    fn run_in(&self, mut timeout: Command, script: &str) -> anyhow::Result<()> {
        Ok(run_tool(self.prepare(&mut timeout).args([SCRIPT_SECONDS, "bash", "-eo", "pipefail", "-c", script]))?)
    }

    /// Mounts the cluster on a new directory. The mount has the directory `/d` in its caches, and nothing else.
    pub fn mount(&self, name: &str) -> anyhow::Result<FarMount> {
        self.mount_with(name, "defaults")
    }

    /// Starts such a mount with further options.
    pub fn mount_with(&self, name: &str, options: &str) -> anyhow::Result<FarMount> {
        // A mount that spins would count its polls as requests.
        self.start_mount(self.network.command("setpriv"), name, &format!("nospin,{options}"))
    }

    /// Starts a mount with the default options. Only a far one passes the proxy.
    pub fn mount_plainly(&self, name: &str, is_far: bool) -> anyhow::Result<FarMount> {
        let command = if is_far { self.network.command("setpriv") } else { Command::new("setpriv") };
        self.start_mount(command, name, "defaults")
    }

    /// Starts a mount with a command that runs `setpriv`.
    fn start_mount(&self, mut command: Command, name: &str, options: &str) -> anyhow::Result<FarMount> {
        let dir = self.path().join(name);
        let point = MountPoint::new(&dir, || Ok(()))?;
        self.prepare(&mut command)
            .args(ENDS_WITH_PARENT)
            .arg(&self.pando)
            .args(["mount", "--options", options, "/"])
            .arg(&dir);
        let program = Program::start(command.stderr(open_log(self.path(), "mounts")?))?;
        let is_mounted = || dir.join("d").is_dir();
        wait_for("a mount", || is_mounted() || program.has_ended())?;
        anyhow::ensure!(is_mounted(), "a mount has failed: {}", self.log("mounts"));
        Ok(FarMount { _point: point, program, dir })
    }

    /// Ends a mount in order, so that no later work waits for its leases.
    pub fn unmount(&self, mount: FarMount) -> anyhow::Result<()> {
        run_tool(Command::new(&self.pando).arg("umount").arg(&mount.dir))?;
        wait_for("a mount to exit", || mount.program.has_ended())?;
        let dir = mount.dir.clone();
        drop(mount);
        Ok(fs::remove_dir(dir)?)
    }

    /// Does some work with a delay in each direction.
    pub fn measure(&self, delay: Duration, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Cost> {
        self.network.set_delay(delay);
        let before = self.network.traffic();
        let began = Instant::now();
        work()?;
        let seconds = began.elapsed().as_secs_f64();
        let after = self.network.traffic();
        self.network.set_delay(Duration::ZERO);
        let traffic = Traffic {
            trips: after.trips - before.trips,
            reply_bytes: after.reply_bytes - before.reply_bytes,
            marks: after.marks - before.marks,
        };
        Ok(Cost { seconds, traffic })
    }

    /// Returns the number of requests and entries of logs that the rank has run, and of the requests for leases apart.
    pub fn rank_requests(&self) -> anyhow::Result<(f64, f64)> {
        let mut connection = TcpStream::connect(self.rank_http)?;
        connection.set_read_timeout(Some(START))?;
        write!(connection, "GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", self.rank_http)?;
        let mut text = String::new();
        connection.read_to_string(&mut text)?;
        let count = |is_lease: bool| {
            let lines = text.lines().filter(|line| line.starts_with("pando_mds_request_duration_seconds_count"));
            let chosen = lines.filter(|line| line.contains("\"lease\"") == is_lease);
            chosen.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
        };
        Ok((count(false), count(true)))
    }
}

impl FarMount {
    /// Returns the number of requests that the mount has read from the kernel.
    pub fn kernel_requests(&self) -> anyhow::Result<u64> {
        for thread in fs::read_dir(format!("/proc/{}/task", crate::leftovers::worker_of(self.program.process().id())))?
        {
            let thread = thread?.path();
            if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("fuser")) {
                let counters = fs::read_to_string(thread.join("io"))?;
                return Ok(counters
                    .lines()
                    .find_map(|line| line.strip_prefix("syscr: "))
                    .unwrap_or_default()
                    .parse()?);
            }
        }
        anyhow::bail!("the mount has no thread for the requests of the kernel")
    }
}
