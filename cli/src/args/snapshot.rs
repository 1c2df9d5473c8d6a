//! Arguments of `pando snapshot`, `diff`, `clone`, `run`, `backup` and `config`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_grammar::duration::{self, DAY, SECOND};

/// The longest time in a schedule.
const MAX_TIME: Duration = Duration::from_secs(3650 * 24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Subcommand, Clone, Debug)]
pub enum SnapshotCommand {
    /// Make a snapshot of a directory that you own, with everything below it.
    Create {
        /// The directory.
        dir: PathBuf,
        /// The name: letters, digits and `._-+:,=` [default: the time, like 20261230T140000Z].
        name: Option<String>,
    },
    /// List the snapshots of a directory, or of all directories, with the space that each one holds.
    ///
    /// The command also finds the path in the snapshots of the directories above it.
    Ls {
        /// A directory, a file, or a path that does not exist any more.
        #[arg(value_name = "PATH")]
        dir: Option<PathBuf>,
    },
    /// Remove snapshots. Their clones stay whole. The space becomes free in the background.
    Rm {
        /// The directory, or the path of a snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// The names of the snapshots, or their paths.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Return a directory to a snapshot. The present state is first kept as the snapshot `before-rollback-N`.
    ///
    /// The directory keeps its quota, trash, schedule, rights and snapshots. Open files go on as removed ones.
    Rollback {
        /// The directory, or the path of the snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// The name of the snapshot.
        name: Option<String>,
    },
    /// Wait until snapshots have their indexes. Their clones then store only what is changed in them.
    ///
    /// The first clone of a snapshot begins its index too.
    Index {
        /// The directory, or the path of a snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// The names of the snapshots, or their paths.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Let the cluster make snapshots of a directory, and remove them again.
    Schedule {
        /// The directory.
        dir: PathBuf,
        /// The time between two snapshots, such as `15min` or `1d`. A number alone counts hours.
        #[arg(long, value_name = "TIME", required_unless_present = "off", value_parser = duration::within(HOUR, SECOND..=MAX_TIME))]
        every: Option<Duration>,
        /// The time after which each one is removed. A number alone counts days.
        #[arg(long, value_name = "TIME", required_unless_present = "off", value_parser = duration::within(DAY, SECOND..=MAX_TIME))]
        keep: Option<Duration>,
        /// End the schedule. Its snapshots stay for their time.
        #[arg(long, conflicts_with_all = ["every", "keep"])]
        off: bool,
    },
    /// Keep everybody from removing snapshots, or from changing a schedule. Only an administrator may.
    ///
    /// Without names, this locks all present snapshots, and the schedule with all that it makes. These still expire.
    Lock {
        /// The directory.
        dir: PathBuf,
        /// Lock only these snapshots. They do not expire while they are locked.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// End the locks of a directory. Only an administrator may.
    Unlock {
        /// The directory.
        dir: PathBuf,
        /// Unlock only these snapshots.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Args, Clone, Debug)]
pub struct DiffArgs {
    /// The directory with the snapshots. `DIR/.snapshots/NAME` stands for both DIR and OLD. Without OLD: a clone, which is
    /// compared with its source.
    pub dir: PathBuf,
    /// The name or the absolute path of the first snapshot.
    pub old: Option<String>,
    /// The name or the absolute path of the second snapshot [default: the present state].
    pub new: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct CloneArgs {
    /// A directory that you own, or a path in a snapshot: `DIR/.snapshots/NAME`. Without TO: the clone. With --list:
    /// the directory whose clones are listed [default: /].
    #[arg(required_unless_present = "list")]
    pub from: Option<PathBuf>,
    /// The path of the clone, which must not exist.
    #[arg(required_unless_present_any = ["finish", "keep", "list"])]
    pub to: Option<PathBuf>,
    /// Become the owner of everything in the clone. It then has only what you may read. Without --uid, you are the user who
    /// runs the command.
    #[arg(long, requires = "to")]
    pub own: bool,
    /// Copy all that the clone shares, so that its snapshot can free its space.
    #[arg(long)]
    pub finish: bool,
    /// Let the cluster remove the clone after this time, such as `2h`, or never: `forever`. A number alone counts hours.
    #[arg(long, value_name = "TIME", value_parser = parse_keep)]
    pub keep: Option<Keep>,
    /// List the clones, with source, age, creator, own bytes and end.
    #[arg(long, conflicts_with_all = ["to", "finish", "keep"])]
    pub list: bool,
}

/// The time for which a clone stays, if it has an end.
#[derive(Clone, Copy, Debug)]
pub struct Keep(pub Option<Duration>);

fn parse_keep(text: &str) -> Result<Keep, String> {
    let time = (text != "forever").then(|| duration::within(HOUR, SECOND..=MAX_TIME)(text));
    time.transpose().map(Keep)
}

#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// A directory that you own, or one in a snapshot: `DIR/.snapshots/NAME`.
    pub base: PathBuf,
    /// The local directory at which the program sees its tree. Name the one at which the base was built.
    #[arg(long, value_name = "DIR")]
    pub at: PathBuf,
    /// The directory in the cluster that gets the clone [default: the one that contains the base].
    #[arg(long = "in", value_name = "DIR")]
    pub parent: Option<PathBuf>,
    /// Keep the clone for this time if the program fails, or if the command is killed. A number alone counts hours.
    #[arg(long, value_name = "TIME", value_parser = duration::within(HOUR, SECOND..=MAX_TIME))]
    pub keep_on_failure: Option<Duration>,
    /// If the program succeeds, its tree becomes the base. That fails if the base has changed meanwhile.
    #[arg(long)]
    pub promote: bool,
    /// End the program if the cluster does not answer for this time. A number alone counts seconds.
    #[arg(long, value_name = "TIME", default_value = "5min", value_parser = duration::within(SECOND, SECOND..=MAX_TIME))]
    pub max_outage: Duration,
    /// Options of the mount, separated by commas: see `pando mount --help`.
    #[arg(short, long, value_name = "OPTION,…", value_delimiter = ',')]
    pub options: Vec<String>,
    /// The program and its arguments. Its working directory is the one of --at.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub struct BackupArgs {
    /// The directory. A path in a snapshot is used as it is.
    pub dir: PathBuf,
    /// The local directory below which the snapshot is mounted. Keep it the same for each backup [default: /run for root,
    /// else $XDG_RUNTIME_DIR].
    #[arg(long, value_name = "DIR")]
    pub at: Option<PathBuf>,
    /// The program and its arguments. Its working directory is the snapshot.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ConfigCommand {
    /// Print the configuration as JSON. It contains no credentials and no keys.
    Export,
    /// Apply an exported configuration. Missing directories are created, and nothing is removed.
    Import {
        /// The file, or `-` for standard input.
        file: PathBuf,
    },
}
