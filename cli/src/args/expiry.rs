//! Arguments of `pando expiry`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pando_cluster_map::expiry::MAX_AGE;
use pando_grammar::limit;

#[derive(Subcommand, Clone, Debug)]
pub enum ExpiryCommand {
    /// Set or change the rule that deletes files in and below a directory. It applies to existing files too.
    ///
    /// Files are deleted with your permissions. A limit that you omit stays unchanged. The command lists the files that
    /// are due at once, and on a terminal asks before it goes ahead.
    Set {
        /// The directory. You must be its owner, or root.
        dir: PathBuf,
        #[command(flatten)]
        limits: ExpiryLimits,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the rules of all directories that you may read, or the rule of one.
    Ls {
        /// The directory.
        dir: Option<PathBuf>,
    },
    /// List the files that a directory's rule would delete now, and count those that it cannot delete.
    Preview {
        /// The directory with the rule.
        dir: PathBuf,
    },
    /// Remove a directory's rule, including its S3 lifecycle rules. A rule above the directory then applies.
    Rm {
        /// The directory with the rule.
        dir: PathBuf,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub struct Consent {
    /// Only list the files that this change would delete now.
    #[arg(short = 'n', long)]
    pub dry_run: bool,
    /// Do not ask, and remove a rule even if the rule above it then deletes files.
    #[arg(short, long)]
    pub yes: bool,
}

/// The value 0 removes a limit.
#[derive(Args, Clone, Copy, Debug)]
#[group(required = true, multiple = true)]
pub struct ExpiryLimits {
    /// Delete files this long after their arrival or last change, such as `12h` or `7d`, or `none`. This replaces the
    /// directory's S3 lifecycle rules. Default unit: days.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| limit::parse_expiry_age(text, MAX_AGE))]
    pub age: Option<u64>,
    /// Delete the oldest files when the files that the rule may delete exceed this, such as `400G`, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = limit::parse_expiry_size)]
    pub size: Option<u64>,
}
