//! Arguments of the commands on mons, OSDs, placement groups, metadata servers and sessions.

use clap::Subcommand;
use pando_proto::access::{Role, identity_of_host};
use pando_proto::{PgId, PoolId};

#[derive(Subcommand, Clone, Debug)]
pub enum OsdCommand {
    /// List OSDs.
    Ls,
    /// Remove an OSD that will never return from the cluster map.
    Rm(OsdArgs),
    /// Move an OSD's data to other OSDs, and store nothing new on it. Waits until it is empty.
    Drain {
        #[command(flatten)]
        osd: OsdArgs,
        /// Do not wait until the OSD is empty.
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop draining an OSD, so that it receives data again.
    Undrain(OsdArgs),
    /// Change which kind of data OSDs hold. Replicas then move in the background. Name all disks of one kind together,
    /// so that nothing moves twice.
    Set {
        /// OSD numbers, such as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required = true)]
        osds: Vec<u32>,
        /// `metadata` (names and inline files), `data` (larger files) or `all`.
        #[arg(long, value_name = "KIND")]
        holds: pando_proto::mon::Holds,
        /// Only show what would move.
        #[arg(long)]
        dry_run: bool,
        /// Continue even if a disk seems to lack the space.
        #[arg(long)]
        force: bool,
    },
    /// Check whether all files would stay writable if you stopped these OSDs now. Exits with 0 if so, and 1 if not.
    OkToStop {
        /// OSD numbers, such as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required_unless_present = "host")]
        osds: Vec<u32>,
        /// All OSDs on this host, as named in `pando osd ls`. Can be repeated.
        #[arg(long, value_name = "NAME")]
        host: Vec<String>,
    },
    /// Declare OSDs permanently lost, even though they held the only up-to-date copies of placement groups. Without
    /// --accept-data-loss, this only shows each group's newest remaining copy.
    Lost {
        /// OSD numbers, such as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required = true)]
        osds: Vec<u32>,
        /// Continue with the newest copies, lose the writes that they lack, and remove the OSDs.
        #[arg(long)]
        accept_data_loss: bool,
    },
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct OsdArgs {
    /// OSD number, such as `3` or `osd.3`.
    #[arg(value_parser = parse_osd, value_name = "OSD")]
    pub osd: u32,
}

#[derive(Subcommand, Clone, Debug)]
pub enum PgCommand {
    /// List placement groups.
    Ls {
        /// List only this pool: `metadata`, `data`, `bucket`, or `data-N` after `pando pool grow`.
        #[arg(long)]
        pool: Option<String>,
    },
    /// Choose which copy of a placement group to use after its complete copies are lost. You lose the writes that it
    /// lacks. Without --accept-data-loss, this only reports what would be lost, as an error.
    Override {
        /// The placement group, as `pando pg ls` shows it: POOL.INDEX.
        #[arg(value_parser = parse_pg, value_name = "PG")]
        pg: PgId,
        /// The OSD with the copy to use, such as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD")]
        osd: u32,
        /// Accept the loss of writes that this copy lacks.
        #[arg(long)]
        accept_data_loss: bool,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub enum MonCommand {
    /// Add a mon, which joins when you start it with an empty data directory. Aim for 3 or 5 mons.
    Add {
        /// Number of the new mon.
        mon: u64,
        /// Address at which other daemons and clients reach the mon.
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Remove a mon from the cluster. A majority must still be running without it.
    Rm {
        /// Number of the mon.
        mon: u64,
    },
    /// Declare a mon's data directory lost, so that it can rejoin with an empty one.
    Replace {
        /// Number of the mon.
        mon: u64,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub enum RankCommand {
    /// List ranks.
    Ls,
    /// Remove a rank from the cluster map. It must not own any subtrees.
    Rm(RanksArgs),
    /// Move a rank's subtrees to other ranks, and give it no new ones.
    Drain(RanksArgs),
    /// Stop draining a rank, so that it receives subtrees again.
    Undrain(RanksArgs),
}

#[derive(clap::Args, Clone, Debug)]
pub struct RanksArgs {
    /// Rank number, such as `5` or `mds.5`, or a host that `pando rank ls` shows, for all its ranks.
    #[arg(value_parser = parse_ranks, value_name = "RANK")]
    pub rank: Ranks,
}

/// The ranks that a command concerns.
#[derive(Clone, Debug)]
pub enum Ranks {
    One(u32),
    OfHost(String),
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct RankArgs {
    /// Rank number, such as `5` or `mds.5`.
    #[arg(value_parser = parse_rank, value_name = "RANK")]
    pub rank: u32,
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct CacheArgs {
    /// Show only this rank, such as `5` or `mds.5`.
    #[arg(value_parser = parse_rank, value_name = "RANK")]
    pub rank: Option<u32>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SessionCommand {
    /// List sessions, and the ranks that are waiting for one to report its open files.
    Ls,
    /// Evict a client that no longer exists. Its files are closed, and its later requests are refused.
    Evict {
        /// Client ID, such as `7` or `client.7`.
        #[arg(value_parser = parse_session, value_name = "SESSION")]
        session: u64,
    },
}

fn parse_osd(text: &str) -> Result<u32, String> {
    text.strip_prefix("osd.").unwrap_or(text).parse().map_err(|_| "an OSD is named as `3` or `osd.3`".to_owned())
}

fn parse_pg(text: &str) -> Result<PgId, String> {
    let (pool, index) = text.split_once('.').unwrap_or_default();
    match (pool.parse(), index.parse()) {
        (Ok(pool), Ok(index)) => Ok(PgId { pool: PoolId(pool), index }),
        _ => Err("a placement group is named as `pando pg ls` shows it: `1.7`".to_owned()),
    }
}

fn parse_rank(text: &str) -> Result<u32, String> {
    text.strip_prefix("mds.").unwrap_or(text).parse().map_err(|_| "a rank is named as `5` or `mds.5`".to_owned())
}

fn parse_ranks(text: &str) -> Result<Ranks, String> {
    let name = text.strip_prefix("mds.").unwrap_or(text);
    let is_other_daemon = matches!(Role::in_name(name), Ok(Some(_)));
    if identity_of_host(name).is_ok() && !is_other_daemon {
        return Ok(Ranks::OfHost(name.to_owned()));
    }
    parse_rank(text).map(Ranks::One)
}

fn parse_session(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("client.").unwrap_or(text).parse().ok().filter(|id| *id != 0);
    number.ok_or_else(|| "a session is named by its number, as `7` or `client.7`".to_owned())
}
