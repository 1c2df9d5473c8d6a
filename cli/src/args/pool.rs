//! Arguments of `pando pool`.

use clap::{Subcommand, ValueEnum};

#[derive(Subcommand, Clone, Debug)]
pub enum PoolCommand {
    /// Move a pool to another store while the cluster runs.
    ///
    /// To and from PostgreSQL: changes wait during the copy, and an interrupted command changes nothing. To a bucket: the
    /// OSDs copy in the background, also after the command has ended, and there is no way back.
    Migrate {
        /// The pool that gets another store.
        pool: PoolName,
        /// `osds`, postgres://USER@HOST/DATABASE or s3://BUCKET/PREFIX.
        url: String,
        /// The URL is a new address of the current database, whose old address does not work any more.
        #[arg(long)]
        same_database: bool,
    },
    /// Give new files a data pool with enough placement groups for all OSDs.
    ///
    /// Existing files stay in their pool. A pool cannot be removed again.
    Grow {
        /// The number of placement groups [default: 48 copies for each OSD].
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(pando_cluster_map::MAX_PGS)))]
        pgs: Option<u32>,
    },
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolName {
    /// Names, attributes and small files.
    Metadata,
    /// The content of larger files.
    Data,
}
