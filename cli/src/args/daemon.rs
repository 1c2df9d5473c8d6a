//! Arguments of the commands on mons, OSDs, placement groups, metadata servers and sessions.

use clap::Subcommand;
use pando_proto::{PgId, PoolId};

#[derive(Subcommand, Clone, Debug)]
pub enum OsdCommand {
    /// List OSDs.
    Ls,
    /// Remove an OSD from the cluster map, if it will never return.
    Rm(OsdArgs),
    /// Drain an OSD: copy its data to other OSDs, and store nothing new on it. Waits until the OSD is empty.
    Drain {
        #[command(flatten)]
        osd: OsdArgs,
        /// Return at once, without waiting for the end.
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop draining an OSD, so that it gets data again.
    Undrain(OsdArgs),
    /// Change what OSDs hold. Their copies then move in the background. Name all disks of one kind at once, so that no
    /// copy moves twice.
    Set {
        /// Numbers of the OSDs, as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required = true)]
        osds: Vec<u32>,
        /// `metadata` (names and inline files), `data` (larger files) or `all`.
        #[arg(long, value_name = "KIND")]
        holds: pando_proto::mon::Holds,
        /// Only say what would move.
        #[arg(long)]
        dry_run: bool,
        /// Go on although a disk seems to lack the space.
        #[arg(long)]
        force: bool,
    },
    /// Say whether OSDs can be stopped now, so that all files stay writable. Exits with 0 if they can, and with 1 if not.
    OkToStop {
        /// Numbers of OSDs, as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required_unless_present = "host")]
        osds: Vec<u32>,
        /// All OSDs of this host, as `pando osd ls` names it. May be repeated.
        #[arg(long, value_name = "NAME")]
        host: Vec<String>,
    },
    /// Give up OSDs whose disks are gone for good, although they had the only latest copy of placement groups. Without
    /// --accept-data-loss, nothing changes, and the command shows the newest remaining copy of each group.
    Lost {
        /// Numbers of the OSDs, as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD", required = true)]
        osds: Vec<u32>,
        /// Go on with the newest copies, lose the writes that they lack, and remove the OSDs.
        #[arg(long)]
        accept_data_loss: bool,
    },
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct OsdArgs {
    /// Number of the OSD, as `3` or `osd.3`.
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
    /// Declare one copy to be the valid one, if the complete copies are lost. Writes that this copy lacks are lost,
    /// too. Without --accept-data-loss, nothing changes, and the error says what would be lost.
    Override {
        /// The placement group, as `pando pg ls` shows it: POOL.INDEX.
        #[arg(value_parser = parse_pg, value_name = "PG")]
        pg: PgId,
        /// The OSD with the valid copy, as `3` or `osd.3`.
        #[arg(value_parser = parse_osd, value_name = "OSD")]
        osd: u32,
        /// Accept the loss of writes that this copy lacks.
        #[arg(long)]
        accept_data_loss: bool,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub enum MonCommand {
    /// Add a mon. It joins when it starts with an empty data directory. Use 3 or 5 mons in the end.
    Add {
        /// Number of the new mon.
        #[arg(value_name = "MON")]
        mon: u64,
        /// Address at which the other daemons and the clients reach the mon.
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Remove a mon from the cluster. The other mons that run must be a majority.
    Rm {
        /// Number of the mon.
        #[arg(value_name = "MON")]
        mon: u64,
    },
    /// Declare the data directory of a mon lost, so that the mon joins again with an empty one.
    Replace {
        /// Number of the mon.
        #[arg(value_name = "MON")]
        mon: u64,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub enum RankCommand {
    /// List metadata servers.
    Ls,
    /// Remove a metadata server from the cluster map. It must not own subtrees.
    Rm(RankArgs),
    /// Drain a metadata server: move its subtrees to others, and give it no new ones.
    Drain(RankArgs),
    /// Stop draining a metadata server, so that it gets subtrees again.
    Undrain(RankArgs),
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct RankArgs {
    /// Number of the metadata server, as `5` or `mds.5`.
    #[arg(value_parser = parse_rank, value_name = "RANK")]
    pub rank: u32,
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct CacheArgs {
    /// Show only this metadata server, as `5` or `mds.5`.
    #[arg(value_parser = parse_rank, value_name = "RANK")]
    pub rank: Option<u32>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SessionCommand {
    /// List sessions, and the ranks that wait until a session has reported its open files.
    Ls,
    /// End the session of a client that does not exist any more. Its files are closed, and its later requests are
    /// refused.
    Evict {
        /// Number of the client, as `7` or `client.7`.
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

fn parse_session(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("client.").unwrap_or(text).parse().ok().filter(|id| *id != 0);
    number.ok_or_else(|| "a session is named by its number, as `7` or `client.7`".to_owned())
}
