//! Arguments of `pando trash`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use pando_cluster_map::MAX_TRASH_TIME;
use pando_grammar::duration::{self, DAY, MINUTE, SECOND};

#[derive(Subcommand, Clone, Debug)]
pub enum TrashCommand {
    /// Start keeping files deleted in and below a directory, or change how long they are kept.
    ///
    /// This includes files that a rename replaces, but not overwritten data.
    On {
        /// The directory.
        dir: PathBuf,
        /// How long to keep deleted files, such as `12h` or `7d`. Default unit: days [default: as before, or 1d].
        #[arg(long, value_name = "TIME", value_parser = duration::within(DAY, SECOND..=MAX_TRASH_TIME))]
        keep: Option<Duration>,
        /// Let the oldest entries expire early when space is low, and keep no deletion in a full cluster.
        #[arg(long)]
        expire_early: bool,
    },
    /// Stop keeping deleted files. Existing entries stay until they expire.
    Off {
        /// The directory with the trash.
        dir: PathBuf,
    },
    /// List what was deleted at and below a path, oldest first. Without a path, list the trashes.
    Ls {
        /// A directory, or a path that was deleted.
        path: Option<PathBuf>,
        /// Also list the contents of deleted directories.
        #[arg(short = 'r', short_alias = 'R', long, requires = "path")]
        recursive: bool,
    },
    /// Restore a deleted file or tree, or what was deleted below a directory. Nothing is overwritten.
    ///
    /// Files that other programs deleted earlier, or may have, stay in the trash. The command lists them.
    Restore(RestoreArgs),
    /// Permanently delete everything in a trash and the trashes below it.
    Empty {
        /// The directory with the trash.
        dir: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The deleted path, or a directory below which something was deleted.
    pub path: PathBuf,
    /// Restore everything that any program deleted within this time before the last deletion. Default unit: minutes
    /// [default: only the last deletion].
    #[arg(long, value_name = "TIME", value_parser = duration::within(MINUTE, Duration::ZERO..=MAX_TRASH_TIME))]
    pub since: Option<Duration>,
    /// Also restore the names that only may belong to the last deletion, such as earlier deletes through S3.
    #[arg(long)]
    pub uncertain: bool,
    /// Restore to this path instead. With a trailing `/`, a file is restored into that directory.
    #[arg(long, value_name = "PATH")]
    pub to: Option<PathBuf>,
    /// Skip names that already exist, and restore the rest.
    #[arg(long)]
    pub merge: bool,
    /// Choose an earlier deletion of the path, by its number in `pando trash ls`.
    #[arg(long, value_name = "N")]
    pub ino: Option<u64>,
    /// Only list what would be restored and what would be skipped.
    #[arg(short = 'n', long)]
    pub dry_run: bool,
    /// Do not show progress.
    #[arg(short, long)]
    pub quiet: bool,
}
