//! Processes of a run: mons, OSDs, ranks and mounts, all with their default settings.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use loadgen_harness::leftovers::{MountPoint, Program, run_tool, worker_of};
use loadgen_harness::network;
use loadgen_harness::runtime::Runtime;
use loadgen_harness::tree::Tree;
use pando_local_cluster::process::{self, Launch, START};
use pando_mon_client::MonClient;
use pando_proto::Rank;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::User;
use pando_proto::rights::Right;
use pando_rpc::tls::{Authority, DEFAULT_LIFETIME};
use rustix::process::Signal;

use super::clients::files::{self, RANKS, ROOT};
use super::disk::Disk;
use super::messages::{MOUNTS, client_group, client_name};
use super::programs::Programs;
use super::sandbox::{Sandbox, child_command};
use super::status::remove_osd;

const MONS: u32 = 3;
/// The daemons of each kind are dealt out to so many hosts.
pub const HOSTS: u32 = 3;
/// OSDs that faults add in one run.
pub const MAX_ADDED_OSDS: u32 = 4;
/// Distance between the first ports of two processes of ranks.
const PORTS_PER_RANK_PROCESS: u32 = 20;
/// The identities of the run itself and of the mounts, if the cluster is secured.
const ADMIN: &str = "admin.torture";
const USER: &str = "torture";

/// The processes that run the ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RankLayout {
    /// Each of three ranks has its own process.
    Separate,
    /// Two processes run so many ranks each.
    Shared(u32),
}

impl RankLayout {
    fn processes(self) -> u32 {
        if self == Self::Separate { RANKS } else { 2 }
    }

    /// Returns the number of all ranks.
    pub fn ranks(self) -> u32 {
        match self {
            Self::Separate => RANKS,
            Self::Shared(each) => self.processes() * each,
        }
    }
}

/// Daemon of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Daemon {
    Mon(u32),
    Osd(u32),
    /// The process with this index. It runs the rank with the same number, or several ranks.
    Rank(u32),
}

impl Daemon {
    /// Returns all daemons of a cluster with so many OSDs, in the order of their start.
    pub fn all(osds: u32, ranks: RankLayout) -> Vec<Self> {
        let mons = (1..=MONS).map(Self::Mon);
        mons.chain((1..=osds).map(Self::Osd)).chain((0..ranks.processes()).map(Self::Rank)).collect()
    }

    /// Returns the number of the daemon's host, from 1.
    fn host(self) -> u32 {
        match self {
            Self::Mon(id) | Self::Osd(id) => 1 + (id - 1) % HOSTS,
            Self::Rank(rank) => 1 + rank % HOSTS,
        }
    }

    fn host_name(self) -> String {
        format!("host-{}", self.host())
    }

    /// Returns the name in the daemon's credential.
    fn identity(self, ranks: RankLayout) -> String {
        match self {
            Self::Mon(id) => format!("mon.{id}"),
            Self::Osd(id) => format!("osd.{id}"),
            Self::Rank(rank) if ranks == RankLayout::Separate => format!("mds.{rank}"),
            Self::Rank(_) => format!("mds.{}", self.host_name()),
        }
    }

    /// Returns the address in the network of the run, where all ports are free.
    pub fn address(self) -> String {
        let port = match self {
            Self::Mon(id) => 7100 + id,
            Self::Osd(id) => 7200 + id,
            Self::Rank(rank) => 7300 + rank * PORTS_PER_RANK_PROCESS,
        };
        format!("127.0.0.1:{port}")
    }
}

impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mon(id) => write!(f, "mon-{id}"),
            Self::Osd(id) => write!(f, "osd-{id}"),
            Self::Rank(rank) => write!(f, "rank-{rank}"),
        }
    }
}

/// Returns the addresses of the mons, separated by commas.
pub fn mon_addresses() -> String {
    (1..=MONS).map(|id| Daemon::Mon(id).address()).collect::<Vec<_>>().join(",")
}

struct Mount {
    // This field is before `program`, because the forced unmount ends calls for which the process may wait.
    _mount_point: MountPoint,
    program: Program,
    dir: PathBuf,
}

/// Running cluster. Dropping it ends all processes, in the order of the fields. No disk may be frozen then.
pub struct Cluster {
    mounts: Vec<Mount>,
    running: BTreeMap<Daemon, Program>,
    disks: BTreeMap<Daemon, Disk>,
    pub sandbox: Sandbox,
    programs: Programs,
    authority: Option<Authority>,
    osds: u32,
    ranks: RankLayout,
    has_mixed_disks: bool,
    dir: PathBuf,
    logs: PathBuf,
}

impl Cluster {
    /// Creates a cluster in `dir` with the directories of the load, and mounts it.
    pub fn start(options: &crate::Options, dir: &Path, logs: &Path) -> anyhow::Result<Self> {
        let crate::Options { ref programs, osds, ranks, is_secured, .. } = *options;
        let authority = is_secured.then(|| issue_credentials(&dir.join("credentials"), osds, ranks)).transpose()?;
        network::use_credential(authority.as_ref().map(|authority| authority.path_of(ADMIN)).as_deref())?;
        let mut cluster = Self {
            mounts: Vec::new(),
            running: BTreeMap::new(),
            disks: BTreeMap::new(),
            sandbox: Sandbox::enter(dir, logs)?,
            programs: programs.clone(),
            authority,
            osds,
            ranks,
            has_mixed_disks: options.has_mixed_disks,
            dir: dir.to_owned(),
            logs: logs.to_owned(),
        };
        for daemon in Daemon::all(osds, ranks) {
            if !matches!(daemon, Daemon::Rank(_)) {
                let disk = Disk::create(dir, &daemon.to_string()).context("cannot make a disk")?;
                cluster.disks.insert(daemon, disk);
            }
        }
        let creation = ["--bootstrap", "--replicas", "3", "--expected-osds", &osds.to_string()];
        run_tool(cluster.command(Daemon::Mon(1)).args(creation)).context("cannot create the cluster")?;
        cluster.start_missing_daemons()?;
        distribute_directories(ranks).context("cannot create the directories of the load")?;
        if is_secured {
            add_user().context("cannot add the user of the mounts")?;
        }
        // The clients have another group than the mount.
        let mut mount_options = "allow_other".to_owned();
        if options.has_all_features {
            // A mount reads the setting at its start.
            crate::admin::Admin(programs.admin.clone()).run(&["setting", "set", "acl", "on"])?;
            mount_options = format!("allow_other,reflink,cache_dir={}", dir.join("disk-cache").display());
        }
        for client in 0..MOUNTS {
            cluster.mount(client, dir.join(client_name(client)), &mount_options)?;
        }
        Ok(cluster)
    }

    fn command(&self, daemon: Daemon) -> Command {
        let (program, launch) = match daemon {
            Daemon::Mon(id) => {
                let mut launch = Launch::mon().option("--id", id.to_string());
                for peer in 1..=MONS {
                    launch = launch.option("--peer", format!("{peer}={}", Daemon::Mon(peer).address()));
                }
                (&self.programs.mon, launch)
            }
            Daemon::Osd(_) => (&self.programs.osd, Launch::osd(&mon_addresses(), &daemon.host_name())),
            Daemon::Rank(rank) => match self.ranks {
                RankLayout::Separate => (&self.programs.mds, Launch::rank(&mon_addresses(), rank)),
                RankLayout::Shared(each) => {
                    (&self.programs.mds, Launch::ranks(&mon_addresses(), &daemon.host_name(), each))
                }
            },
        };
        let mut command = child_command(program, None);
        command.args(launch.option("--listen", daemon.address()).args);
        self.add_credential(&mut command, &daemon.identity(self.ranks));
        if let Daemon::Osd(id) = daemon
            && self.has_mixed_disks
        {
            // Each host begins with one disk of each kind. Further disks take turns.
            let is_for_metadata = id <= HOSTS || id > 2 * HOSTS && id.is_multiple_of(2);
            command.args(["--holds", if is_for_metadata { "metadata" } else { "data" }]);
        }
        if let Some(disk) = self.disks.get(&daemon) {
            command.arg("--data-dir").arg(disk.data_dir());
        }
        command
    }

    fn add_credential(&self, command: &mut Command, name: &str) {
        if let Some(authority) = &self.authority {
            command.arg("--credential").arg(authority.path_of(name));
        }
    }

    /// Opens the log of a process. A restarted process continues it.
    pub fn open_log(&self, name: &str) -> std::io::Result<File> {
        process::open_log(&self.logs, name)
    }

    /// Starts each daemon that does not run, and waits until it serves.
    pub fn start_missing_daemons(&mut self) -> anyhow::Result<()> {
        self.running.retain(|_, program| !program.has_ended());
        for daemon in self.daemons() {
            if self.running.contains_key(&daemon) {
                continue;
            }
            let program = Program::start(self.command(daemon).stderr(self.open_log(&daemon.to_string())?))?;
            process::wait_until_serving(program.process()).with_context(|| format!("{daemon} does not start"))?;
            self.running.insert(daemon, program);
        }
        Ok(())
    }

    /// Returns all daemons, also those that do not run.
    pub fn daemons(&self) -> Vec<Daemon> {
        Daemon::all(self.osds, self.ranks)
    }

    pub fn daemons_of_host(&self, host: u32) -> Vec<Daemon> {
        self.daemons().into_iter().filter(|daemon| daemon.host() == host).collect()
    }

    /// Starts the OSD with the next number on a new disk.
    pub fn add_osd(&mut self) -> anyhow::Result<()> {
        self.osds += 1;
        let osd = Daemon::Osd(self.osds);
        self.disks.insert(osd, Disk::create(&self.dir, &osd.to_string()).context("cannot make a disk")?);
        self.start_missing_daemons()
    }

    /// Does what the manual says for the dead disk of a killed OSD. The next start of the OSD finds an empty directory.
    pub fn replace_disk(&self, osd: Daemon) -> anyhow::Result<()> {
        std::fs::remove_dir_all(self.disk(osd)?.data_dir())?;
        remove_osd(&self.programs.admin, &osd.address()).with_context(|| format!("cannot remove {osd}"))
    }

    fn mount(&mut self, client: usize, dir: PathBuf, options: &str) -> anyhow::Result<()> {
        let name = client_name(client);
        let mount_point = MountPoint::new(&dir, || Ok(()))?;
        let mut command = child_command(&self.programs.mount, Some(client_group(client)));
        command.args(["mount", "--options", options, &format!("{}:/", mon_addresses())]).arg(&dir);
        self.add_credential(&mut command, USER);
        let program = Program::start(command.stderr(self.open_log(&name)?))?;
        let is_mounted = |line: &str| line.contains("is mounted").then_some(());
        program.process().wait_for_line(START, is_mounted).with_context(|| format!("{name} does not start"))?;
        self.mounts.push(Mount { _mount_point: mount_point, program, dir });
        Ok(())
    }

    pub fn mount_points(&self) -> Vec<PathBuf> {
        self.mounts.iter().map(|mount| mount.dir.clone()).collect()
    }

    /// Returns the disk of a mon or an OSD.
    pub fn disk(&self, daemon: Daemon) -> anyhow::Result<&Disk> {
        self.disks.get(&daemon).with_context(|| format!("{daemon} has no disk"))
    }

    /// Kills daemons at the same moment, and waits for their end.
    pub fn kill_daemons(&mut self, daemons: &[Daemon]) {
        self.signal_daemons(daemons, Signal::KILL);
        self.running.retain(|daemon, _| !daemons.contains(daemon));
    }

    pub fn signal_daemons(&self, daemons: &[Daemon], signal: Signal) {
        for program in daemons.iter().filter_map(|daemon| self.running.get(daemon)) {
            program.process().signal(signal);
        }
    }

    pub fn signal_mount(&self, client: usize, signal: Signal) {
        if let Some(worker) =
            rustix::process::Pid::from_raw(worker_of(self.mounts[client].program.process().id()).cast_signed())
        {
            let _ = rustix::process::kill_process(worker, signal);
        }
    }

    pub fn update_command(&self, client: usize) -> std::process::Command {
        let mut command = child_command(&self.programs.mount, None);
        command.arg("update-mount").arg(&self.mounts[client].dir);
        command
    }

    /// Returns the name of a process that has ended by itself, other than `excused`.
    pub fn find_ended_process(&self, excused: Option<Daemon>) -> Option<String> {
        let daemon = self.running.iter().find(|(daemon, program)| Some(**daemon) != excused && program.has_ended());
        let mount = self.mounts.iter().position(|mount| mount.program.has_ended());
        daemon.map(|(daemon, _)| daemon.to_string()).or(mount.map(client_name))
    }
}

fn issue_credentials(dir: &Path, osds: u32, ranks: RankLayout) -> anyhow::Result<Authority> {
    let authority = Authority::create(dir)?;
    let daemons = Daemon::all(osds + MAX_ADDED_OSDS, ranks).into_iter().map(|daemon| daemon.identity(ranks));
    for name in daemons.chain([ADMIN, USER].map(str::to_owned)) {
        authority.issue(&name, DEFAULT_LIFETIME)?;
    }
    Ok(authority)
}

/// Adds a user that may write only in the directory of the load. Its mounts need signed tokens.
fn add_user() -> anyhow::Result<()> {
    let runtime = Runtime::new()?;
    runtime.block_on(async {
        let mons = MonClient::new(network::net(), vec![mon_addresses()])?;
        let tree = Tree::connect(&mon_addresses(), START).await?;
        let rights = vec![Right::Read.to(ROOT_SUBTREE), Right::Write.to(tree.split(ROOT).await?)];
        tree.close().await;
        mons.admin().add_user(User { rights, ..User::client(USER) }).await?;
        Ok(())
    })
}

/// Creates the directories of the load if they are missing, and moves each subtree to its rank. After a failover, one
/// rank has all subtrees.
pub fn distribute_directories(ranks: RankLayout) -> anyhow::Result<()> {
    let distribute = async {
        let tree = Tree::connect(&mon_addresses(), START).await?;
        tree.make_dir(ROOT).await?;
        for subtree in 0..RANKS {
            // Each process gets at least one subtree.
            let owner = Rank(subtree * ranks.ranks() / RANKS);
            tree.place(&format!("{ROOT}/{}", files::subtree(subtree)), owner).await?;
        }
        for dir in files::directories().into_iter().chain((0..RANKS).map(files::journal_dir)) {
            tree.make_dir(&format!("{ROOT}/{dir}")).await?;
        }
        tree.close().await;
        Ok(())
    };
    let runtime = Runtime::new()?;
    runtime.block_on(async { tokio::time::timeout(START, distribute).await })?
}
