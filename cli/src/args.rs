//! Command-line arguments. The doc comments are the text of `--help`.

mod activity;
mod bench;
mod csi;
mod daemon;
mod expiry;
pub(crate) mod files;
pub(crate) mod find;
mod fsck;
mod host;
mod job;
pub(crate) mod mirror;
pub(crate) mod mount;
mod pool;
pub(crate) mod quota;
pub mod s3;
mod scrub;
mod security;
mod setting;
mod size;
mod snapshot;
pub(crate) mod subtree;
mod trash;
pub(crate) mod up;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use pando_grammar::duration::{self, DAY, MILLISECOND, SECOND};

pub use activity::{SlowArgs, TopArgs};
pub use bench::BenchArgs;
pub use csi::CsiCommand;
pub use daemon::{CacheArgs, MonCommand, OsdArgs, OsdCommand, PgCommand, RankArgs, RankCommand, Ranks, SessionCommand};
pub use expiry::{Consent, ExpiryCommand, ExpiryLimits};
pub use files::{
    CatArgs, ChmodArgs, ChownArgs, CpArgs, DuArgs, GetArgs, LnArgs, LsArgs, MkdirArgs, MvArgs, PutArgs, RmArgs,
    StatArgs, XattrCommand,
};
pub use find::{Comparison, FileType, FindArgs, with_long_flags};
pub use fsck::FsckArgs;
pub use host::{CreateTokenArgs, HostCommand, InitArgs, JoinArgs, LeaveArgs, MachineArgs, TokenCommand};
pub use job::{CloseArgs, OpenArgs, RunArgs, WorkspaceCommand};
pub use mirror::{MirrorArgs, MirrorCommand};
pub use mount::{MountArgs, UmountArgs, UpdateMountArgs, WarmArgs, as_mount_options};
pub use pool::{PoolCommand, PoolName, ReplicasArgs};
pub use quota::{Limits as QuotaLimits, QuotaCommand};
pub use scrub::ScrubCommand;
pub use security::{AuthorityArgs, RightArgs, SecureCommand, UserCommand};
pub use setting::{InlineCommand, SettingCommand};
pub use snapshot::{BackupArgs, CloneArgs, ConfigCommand, DiffArgs, SnapshotCommand};
pub use subtree::{BalancerCommand, SubtreeArgs, SubtreeCommand, SubtreeName};
pub use trash::{RestoreArgs, TrashCommand};
pub use up::{Engine, UpArgs};

/// Pando, a distributed file system.
///
/// Without a command, runs `pando up`. Exit codes: 0 success, 1 an operation failed, 2 usage error, 3 cluster
/// unreachable.
#[derive(Parser, Clone, Debug)]
#[command(name = "pando", version)]
pub struct Args {
    /// Comma-separated addresses of the mons (monitors); for `up`, how many to start [default: $PANDO_MONS, else
    /// the cluster that this machine has joined, else 127.0.0.1:7100].
    #[arg(long, global = true, value_name = "HOST[:PORT],…")]
    pub mons: Option<String>,
    /// Credential file for a secured cluster [default: $PANDO_CREDENTIAL, else the one that this machine has got by
    /// joining].
    #[arg(long, global = true, value_name = "FILE")]
    pub credential: Option<PathBuf>,
    /// Print JSON, one object per line. Fields are stable across versions.
    #[arg(long, global = true)]
    pub json: bool,
    /// Timeout for connecting and for each call [default: 5s to connect, 30s per call].
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    pub timeout: Option<Duration>,
    /// Act as this user; 0 is root [default: you, or root for administrative commands].
    #[arg(long, global = true)]
    pub uid: Option<u32>,
    /// Act as this group [default: your group, or 0 for root and for administrative commands].
    #[arg(long, global = true)]
    pub gid: Option<u32>,
    /// Log to standard error.
    #[arg(short, long, global = true)]
    pub verbose: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Args {
    /// Returns a global flag that was given, but that a daemon would ignore.
    pub(crate) fn flag_without_effect_on(&self, daemon: &DaemonCommand) -> Option<&'static str> {
        let flags = [
            ("--mons", self.mons.is_some() && matches!(daemon, DaemonCommand::Mon(_))),
            ("--json", self.json),
            ("--timeout", self.timeout.is_some()),
            ("--uid", self.uid.is_some_and(|uid| uid != 0)),
            ("--gid", self.gid.is_some_and(|gid| gid != 0)),
            ("--verbose", self.verbose),
        ];
        flags.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }
}

#[derive(Subcommand, Clone, Debug)]
pub enum Command {
    /// Run a whole cluster in this process until interrupted.
    Up(Box<UpArgs>),
    /// Create a secured cluster with this machine as its first host.
    ///
    /// Writes the credentials and the configuration, starts the units, and prints a line for the next host. If the command
    /// is interrupted, repeat it.
    Init(InitArgs),
    /// Add this machine to a cluster, as a host or as a client.
    ///
    /// The first three hosts get a mon. If the command is interrupted, repeat it. On a host that has joined before, a new
    /// token adds a mon if the cluster has fewer than three.
    Join(JoinArgs),
    /// Undo `init` or `join` on this machine.
    ///
    /// Stops the units and deletes the credentials. The data stay on the disks.
    Leave(LeaveArgs),
    /// Manage the tokens with which machines join.
    ///
    /// These commands run on the host that has the cluster's authority.
    #[command(subcommand)]
    Token(TokenCommand),
    /// List, drain and remove hosts.
    #[command(subcommand)]
    Host(HostCommand),
    /// Run one daemon of a multi-machine cluster.
    ///
    /// Of the global options, daemons accept only --mons and --credential. $RUST_LOG controls their logging.
    #[command(subcommand)]
    Daemon(DaemonCommand),
    /// Mount the file system on a local directory.
    Mount(MountArgs),
    /// Unmount the file system.
    Umount(UmountArgs),
    /// Switch running mounts to this binary without unmounting.
    ///
    /// Programs keep running, with their open files and locks.
    UpdateMount(UpdateMountArgs),
    /// Run a component of the Kubernetes CSI driver.
    ///
    /// The Helm chart starts all three.
    #[command(subcommand)]
    Csi(CsiCommand),
    /// Prefetch directory trees into a mount's caches.
    ///
    /// Files are read in parallel, and stay in the mount's `cache_dir` and, while memory lasts, in this machine's page
    /// cache. The command stays on the mount and does not follow symlinks inside a tree.
    Warm(WarmArgs),
    /// Benchmark a mount against a local directory.
    Bench(BenchArgs),
    /// List directories.
    Ls(LsArgs),
    /// Print files.
    Cat(CatArgs),
    /// Copy local files or standard input into the cluster.
    Put(PutArgs),
    /// Copy files out of the cluster.
    Get(GetArgs),
    /// Create directories.
    Mkdir(MkdirArgs),
    /// Delete files or directories.
    Rm(RmArgs),
    /// Move or rename a file or directory.
    Mv(MvArgs),
    /// Copy a file within the cluster.
    Cp(CpArgs),
    /// Change permission bits.
    Chmod(ChmodArgs),
    /// Change owner and group.
    Chown(ChownArgs),
    /// Create a hard link or symlink.
    Ln(LnArgs),
    /// Show file attributes.
    Stat(StatArgs),
    /// Show used and free space.
    Df,
    /// Show the total file size of each directory.
    Du(DuArgs),
    /// Limit the bytes and files below a directory.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Keep deleted files for a time, and restore them.
    #[command(subcommand)]
    Trash(TrashCommand),
    /// Delete a directory's files by age, or the oldest above a size.
    #[command(subcommand)]
    Expiry(ExpiryCommand),
    /// Create, list and roll back snapshots.
    ///
    /// A snapshot is a read-only copy of a directory tree at one moment, found at `DIR/.snapshots/NAME`.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Compare a snapshot with another one or with the live tree.
    ///
    /// `+` marks an added path, `-` a deleted one, and `M` a modified one.
    Diff(DiffArgs),
    /// Create a writable copy of a tree, without copying its contents.
    ///
    /// The clone shares unchanged files with its source.
    Clone(CloneArgs),
    /// Run a program in a private, temporary copy of a tree.
    ///
    /// The copy is deleted when the program exits. The exit code is the program's, 125 if this command fails, or 126
    /// or 127 if the program cannot start.
    Run(RunArgs),
    /// Mount a private copy of a tree for the steps of a CI job.
    #[command(subcommand)]
    Workspace(WorkspaceCommand),
    /// Run a backup program in a temporary snapshot of a directory.
    ///
    /// The snapshot is deleted when the program exits, and the exit code is the program's. $PANDO_BACKUP_CONFIG names a
    /// file with the output of `pando config export`.
    Backup(BackupArgs),
    /// Mirror a directory to another cluster for disaster recovery.
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Serve files to S3 clients.
    ///
    /// A bucket is a directory, and an object key is a path.
    #[command(subcommand)]
    S3(s3::S3Command),
    /// Export or import the cluster's configuration.
    ///
    /// It covers settings, users, rights, quotas, trashes, expiry rules and snapshot schedules.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Find files by name, type, size or time.
    Find(FindArgs),
    /// Read and change extended attributes.
    #[command(subcommand)]
    Xattr(XattrCommand),
    /// Show the cluster's status.
    Status,
    /// Report in one sentence whether the cluster is healthy.
    ///
    /// Exit codes: 0 healthy, 1 something is wrong or no mon answers.
    Health,
    /// Watch the load on ranks, OSDs, subtrees and clients.
    ///
    /// Press `q` to quit.
    Top(TopArgs),
    /// List the slowest recent requests and where they waited.
    Slow(SlowArgs),
    /// Print the URL of the web console.
    ///
    /// In a secured cluster, it includes a login ticket valid for 12 hours.
    Console,
    /// Check or repair the file system while it is in use.
    ///
    /// Covers the whole tree and all objects. Exit codes: 0 clean, 1 damaged, 3 cluster unreachable.
    Fsck(FsckArgs),
    /// Verify all replicas on disk and repair damaged ones.
    #[command(subcommand)]
    Scrub(ScrubCommand),
    /// Show and change cluster settings.
    #[command(subcommand)]
    Setting(SettingCommand),
    /// Set the size up to which files are stored with their inodes.
    #[command(subcommand)]
    Inline(InlineCommand),
    /// Manage OSDs (storage servers).
    #[command(subcommand)]
    Osd(OsdCommand),
    /// Change the number of copies, or grow or migrate a pool.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// List and recover placement groups.
    #[command(subcommand)]
    Pg(PgCommand),
    /// Manage mons (monitors), which hold the cluster map.
    #[command(subcommand)]
    Mon(MonCommand),
    /// Manage ranks (metadata servers).
    #[command(subcommand)]
    Rank(RankCommand),
    /// Show the ranks' cache usage and hit rates.
    ///
    /// Also shows how much more memory would help.
    Cache(CacheArgs),
    /// Manage subtrees and the ranks that serve them.
    #[command(subcommand)]
    Subtree(SubtreeCommand),
    /// Control the balancer, which moves subtrees between ranks.
    #[command(subcommand)]
    Balancer(BalancerCommand),
    /// List and evict client sessions.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Create a certificate authority and issue credentials.
    ///
    /// These commands need no running cluster. To secure one, run `pando secure init`, then start each daemon with its
    /// own --credential file.
    #[command(subcommand)]
    Secure(SecureCommand),
    /// Manage users and rights, and revoke credentials.
    #[command(subcommand)]
    User(UserCommand),
    /// Print a shell completion script.
    ///
    /// Load it with `source <(pando completion bash)`, for example.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command into a directory.
    Man {
        /// The directory.
        dir: PathBuf,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub enum DaemonCommand {
    /// Run a mon (monitor), which holds the cluster map. Same as `pando-mon`.
    Mon(Box<pando_mon::program::Flags>),
    /// Run an OSD (storage server) for one disk. Same as `pando-osd`.
    Osd(Box<pando_osd::program::Flags>),
    /// Run ranks (metadata servers), which serve names and small files. Same as `pando-mds`.
    Mds(Box<pando_mds::program::Flags>),
}
