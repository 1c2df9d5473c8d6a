//! Arguments of `pando quota`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pando_grammar::limit::{parse_bytes, parse_files, parse_snapshots};

#[derive(Subcommand, Clone, Debug)]
pub enum QuotaCommand {
    /// Set or change a directory's quota. It covers all subdirectories, which can have their own quotas too.
    ///
    /// Writes fail with EDQUOT a few seconds after a limit is reached, but deletes always work. Limits that you omit
    /// stay unchanged.
    Set {
        /// The directory.
        dir: PathBuf,
        #[command(flatten)]
        limits: Limits,
    },
    /// List quotas and their usage: all that your credential may see, or those that apply to a path.
    Ls {
        /// A file or directory.
        path: Option<PathBuf>,
    },
    /// Remove a directory's quota.
    Rm {
        /// The directory.
        dir: PathBuf,
    },
}

#[derive(Args, Clone, Copy, Debug)]
#[group(required = true, multiple = true)]
pub struct Limits {
    /// Maximum total file size, such as `500G`, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub bytes: Option<u64>,
    /// Maximum number of files and directories, such as `5000000` or `5M`, or `none`.
    #[arg(long, value_name = "N", value_parser = parse_files)]
    pub files: Option<u64>,
    /// Maximum number of snapshots in and below the directory, including deleted and hidden ones, or `none`.
    #[arg(long, value_name = "N", value_parser = parse_snapshots)]
    pub snapshots: Option<u64>,
    /// Refuse new snapshots while existing ones hold this much space, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub snapshot_bytes: Option<u64>,
    /// Stop all files from growing while open files without a name (deleted or `O_TMPFILE`) total this size, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub unnamed_bytes: Option<u64>,
}
