//! Arguments of `pando pool`.

use clap::{Subcommand, ValueEnum};

#[derive(Subcommand, Clone, Debug)]
pub enum PoolCommand {
    /// Move a pool to another store while the cluster runs.
    ///
    /// To or from PostgreSQL, writes wait during the copy, and interrupting the command changes nothing. To a bucket,
    /// the OSDs copy in the background, even after the command exits, and there is no way back.
    Migrate {
        /// The pool to move.
        pool: PoolName,
        /// `osds`, postgres://USER@HOST/DATABASE or s3://BUCKET/PREFIX.
        url: String,
        /// Treat the URL as the current database's new address, because the old one no longer works.
        #[arg(long)]
        same_database: bool,
    },
    /// Create a data pool for new files, with enough placement groups for all OSDs.
    ///
    /// Existing files stay in their pool. You cannot remove a pool.
    Grow {
        /// The number of placement groups [default: enough for 48 replicas per OSD].
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(pando_cluster_map::MAX_PGS)))]
        pgs: Option<u32>,
    },
    /// Change the number of copies of each file while the cluster runs, and wait until they exist.
    Replicas(ReplicasArgs),
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct ReplicasArgs {
    /// The number of copies, 1 to 3. Each needs a host of its own.
    #[arg(value_parser = clap::value_parser!(u32).range(1..=3))]
    pub count: u32,
    /// Allow a lower number, which deletes copies.
    #[arg(short, long)]
    pub yes: bool,
    /// Raise the number even if copies then share a host, or the estimate says that they do not fit.
    #[arg(long)]
    pub force: bool,
    /// Return as soon as the copying has begun.
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolName {
    /// Names, attributes and small files.
    Metadata,
    /// The contents of larger files.
    Data,
}
