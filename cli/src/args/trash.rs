//! Arguments of `pando trash`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_cluster_map::MAX_TRASH_TIME;
use pando_grammar::duration::{self, DAY, MINUTE, SECOND};

#[derive(Subcommand, Clone, Debug)]
pub enum TrashCommand {
    /// Keep all later deletions in and below a directory, or change their time.
    ///
    /// That includes files that a rename replaces, but not overwritten bytes. When space is low, the oldest entries end early.
    On {
        /// The directory.
        dir: PathBuf,
        /// The time for which a deletion is kept, such as `12h` or `7d`. A number alone counts days.
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration::within(DAY, SECOND..=MAX_TRASH_TIME))]
        keep: Duration,
    },
    /// Keep no further deletions. Present entries stay for their time.
    Off {
        /// The directory with the trash.
        dir: PathBuf,
    },
    /// List what was deleted at and below a path, the oldest deletion first. Without a path, list the trashes.
    Ls {
        /// A directory, or a path that was deleted.
        path: Option<PathBuf>,
        /// Also list the contents of deleted directories.
        #[arg(short = 'r', short_alias = 'R', long, requires = "path")]
        recursive: bool,
    },
    /// Bring back a deleted file or tree, or what was deleted below a directory. Nothing is replaced.
    ///
    /// Names that other programs had removed earlier stay in the trash, and the command names them.
    Restore(RestoreArgs),
    /// End all entries of a trash, and of the trashes below it, for good.
    Empty {
        /// The directory with the trash.
        dir: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The path that was deleted, or a directory below which something was.
    pub path: PathBuf,
    /// Bring back all that any program has deleted at most so long before the last deletion. A number alone counts minutes
    /// [default: only the last deletion].
    #[arg(long, value_name = "TIME", value_parser = duration::within(MINUTE, Duration::ZERO..=MAX_TRASH_TIME))]
    pub since: Option<Duration>,
    /// Give the copy this path instead. With a last `/`, a file goes into this directory.
    #[arg(long, value_name = "PATH")]
    pub to: Option<PathBuf>,
    /// Leave names that exist as they are, and bring back the others.
    #[arg(long)]
    pub merge: bool,
    /// Choose an earlier deletion of the path, by its number in `pando trash ls`.
    #[arg(long, value_name = "N")]
    pub ino: Option<u64>,
    /// List what would come back and what would be left out, and change nothing.
    #[arg(short = 'n', long)]
    pub dry_run: bool,
    /// Show no progress.
    #[arg(short, long)]
    pub quiet: bool,
}
