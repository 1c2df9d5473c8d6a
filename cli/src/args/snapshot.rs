//! Arguments of `pando snapshot`, `diff`, `clone`, `backup` and `config`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_grammar::duration::{self, HOUR, SECOND};
use pando_grammar::limit::{self, MAX_TIME};

#[derive(Subcommand, Clone, Debug)]
pub enum SnapshotCommand {
    /// Create a snapshot of a directory tree that you own.
    Create {
        /// The directory.
        dir: PathBuf,
        /// The name: letters, digits and `._-+:,=` [default: the current time, like 20261230T140000Z].
        name: Option<String>,
    },
    /// List the snapshots of one or all directories, with the space that each holds.
    ///
    /// Also searches the snapshots of ancestor directories for the path.
    Ls {
        /// A directory, a file, or a path that no longer exists.
        #[arg(value_name = "PATH")]
        dir: Option<PathBuf>,
    },
    /// Delete snapshots. Their clones stay intact, and space is freed in the background.
    Rm {
        /// The directory, or the path of a snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// Snapshot names or paths.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Delete even the last state of a mirror's target.
        #[arg(long)]
        force: bool,
    },
    /// Roll a directory back to a snapshot, first saving its current state as the snapshot `before-rollback-N`.
    ///
    /// The directory keeps its quota, trash, schedule, rights and snapshots. Open files behave as if they had been
    /// deleted.
    Rollback {
        /// The directory, or the path of the snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// The name of the snapshot.
        name: Option<String>,
        /// Turn hard links into separate files instead of restoring them, which takes time and space.
        #[arg(long)]
        split_links: bool,
    },
    /// Index snapshots and wait until that is done, so that their clones store only their own changes.
    ///
    /// Cloning a snapshot for the first time also starts indexing it.
    Index {
        /// The directory, or the path of a snapshot: `DIR/.snapshots/NAME`.
        dir: PathBuf,
        /// Snapshot names or paths.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Create and expire snapshots of a directory on a schedule.
    Schedule {
        /// The directory.
        dir: PathBuf,
        /// Time between snapshots, such as `15min` or `1d`. Default unit: hours.
        #[arg(long, value_name = "TIME", required_unless_present = "off", value_parser = limit::parse_every)]
        every: Option<Duration>,
        /// How long to keep each snapshot. Default unit: days.
        #[arg(long, value_name = "TIME", required_unless_present = "off", value_parser = limit::parse_keep)]
        keep: Option<Duration>,
        /// Remove the schedule. Its snapshots stay until they expire.
        #[arg(long, conflicts_with_all = ["every", "keep"])]
        off: bool,
    },
    /// Prevent anyone from deleting snapshots or changing a schedule. Administrators only.
    ///
    /// Without names, this locks all existing snapshots, the schedule and its future snapshots. Scheduled snapshots
    /// still expire.
    Lock {
        /// The directory.
        dir: PathBuf,
        /// Lock only these snapshots, which do not expire while locked.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Unlock a directory's snapshots and schedule. Administrators only.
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
    /// The directory with the snapshots. `DIR/.snapshots/NAME` gives both DIR and OLD. Without OLD, a clone to compare
    /// with its source.
    pub dir: PathBuf,
    /// Name or absolute path of the first snapshot.
    pub old: Option<String>,
    /// Name or absolute path of the second snapshot [default: the live tree].
    pub new: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct CloneArgs {
    /// The source: a directory that you own, or a path in a snapshot (`DIR/.snapshots/NAME`). Without TO, an existing
    /// clone. With --list, the directory whose clones to list [default: /].
    #[arg(required_unless_present = "list")]
    pub from: Option<PathBuf>,
    /// The path of the new clone, which must not exist.
    #[arg(required_unless_present_any = ["finish", "keep", "list"])]
    pub to: Option<PathBuf>,
    /// Become the owner of everything in the clone, which then contains only what you may read.
    #[arg(long, requires = "to")]
    pub own: bool,
    /// Turn hard links into separate files instead of restoring them, which takes time and space.
    #[arg(long, requires = "to")]
    pub split_links: bool,
    /// Copy everything that the clone still shares, so that its snapshot's space can be freed.
    #[arg(long)]
    pub finish: bool,
    /// Delete the clone after this time, such as `2h`, or keep it `forever`. Default unit: hours.
    #[arg(long, value_name = "TIME", value_parser = parse_keep)]
    pub keep: Option<Keep>,
    /// List clones with their source, age, creator, own bytes and expiry.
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
pub struct BackupArgs {
    /// The directory to back up. A path in an existing snapshot is used as is.
    pub dir: PathBuf,
    /// The local directory under which the snapshot is mounted. Use the same for every backup [default: /run for root,
    /// else $XDG_RUNTIME_DIR].
    #[arg(long, value_name = "DIR")]
    pub at: Option<PathBuf>,
    /// The program and its arguments. It starts in the snapshot.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ConfigCommand {
    /// Print the configuration as JSON, without credentials or keys.
    Export,
    /// Apply an exported configuration. Creates missing directories, and removes no setting.
    ///
    /// Expiry rules are set last, the deepest first. They also apply to the files that are already there.
    Import {
        /// The file, or `-` for standard input.
        file: PathBuf,
        /// Do not ask before a rule deletes files.
        #[arg(short, long)]
        yes: bool,
    },
}
