//! `pando rank ls`. JSON: `rank`, `state` (`up`, `down`), `draining`, `address`, `host` (null without
//! `--ranks`), `incarnation`, `subtrees` (number of owned subtrees), `ops_per_s`, `busy_permille`,
//! `load_age_ms` (null without a report).
//!
//! `pando rank rm|drain|undrain`. JSON: `rank`, `map_epoch`.

use std::collections::BTreeMap;

use pando_proto::mon::{self, RankState};
use pando_proto::{Epoch, Error, Rank, Reason};
use serde_json::{Value, json};

use crate::args::{RankCommand, Ranks};
use crate::failure::Result;
use crate::output::{self, or_dash};
use crate::session::Session;

pub async fn run(session: &Session, command: RankCommand) -> Result<()> {
    let (named, draining) = match command {
        RankCommand::Ls => return ls(session).await,
        RankCommand::Rm(args) => (args.rank, None),
        RankCommand::Drain(args) => (args.rank, Some(true)),
        RankCommand::Undrain(args) => (args.rank, Some(false)),
    };
    for rank in numbers(session, named).await? {
        let epoch = match draining {
            Some(draining) => drain(session, rank, draining).await?,
            None => remove(session, Rank(rank)).await?,
        };
        session.confirm(json!({"rank": rank, "map_epoch": epoch.0}))?;
    }
    Ok(())
}

async fn numbers(session: &Session, named: Ranks) -> Result<Vec<u32>> {
    let host = match named {
        Ranks::One(rank) => return Ok(vec![rank]),
        Ranks::OfHost(host) => host,
    };
    let all = session.admin()?.list_ranks().await?;
    let numbers: Vec<u32> = all.iter().filter(|rank| rank.host == host).map(|rank| rank.rank).collect();
    if numbers.is_empty() {
        let message = format!("no rank belongs to a host {host}: `pando rank ls` lists the ranks and their hosts");
        return Err(Error::new(Reason::UnknownId, message).into());
    }
    Ok(numbers)
}

/// The call succeeds for ranks that do not exist. Here that is an error, because the user has probably mistyped.
async fn remove(session: &Session, rank: Rank) -> Result<Epoch> {
    let admin = session.admin()?;
    if !admin.list_ranks().await?.iter().any(|known| known.rank == rank.0) {
        return Err(Error::new(Reason::UnknownId, format!("there is no {rank}")).into());
    }
    Ok(admin.remove_rank(rank).await?)
}

async fn drain(session: &Session, rank: u32, draining: bool) -> Result<Epoch> {
    let admin = session.admin()?;
    let before = admin.list_ranks().await?;
    let epoch = admin.drain_rank(Rank(rank), draining).await?;
    let (ranks, subtrees) = (admin.list_ranks().await?, admin.list_subtrees().await?);
    let warning = match draining {
        true => nowhere_to_go(&ranks, &subtrees),
        false => before
            .iter()
            .any(|known| known.rank == rank && !known.draining)
            .then(|| format!("{} was not being drained: nothing has changed", Rank(rank))),
    };
    if let Some(warning) = warning {
        pando_rpc::complain!("pando: warning: {warning}");
    }
    Ok(epoch)
}

/// Returns the reason why ranks that are being drained keep their subtrees.
pub fn nowhere_to_go(ranks: &[mon::Rank], subtrees: &[mon::Subtree]) -> Option<String> {
    if ranks.iter().any(|rank| rank.state() == RankState::Up && !rank.draining) {
        return None;
    }
    let owns = |rank: &&mon::Rank| rank.draining && subtrees.iter().any(|subtree| subtree.owner == rank.rank);
    let stuck: Vec<_> = ranks.iter().filter(owns).map(|rank| Rank(rank.rank).to_string()).collect();
    let text = format!(
        "the subtrees of {} stay where they are: no rank is up that may take them; start another pando-mds, or \
         `pando rank undrain` one",
        stuck.join(" and ")
    );
    (!stuck.is_empty()).then_some(text)
}

async fn ls(session: &Session) -> Result<()> {
    let admin = session.admin()?;
    let ranks = admin.list_ranks().await?;
    let mut owned: BTreeMap<u32, u64> = BTreeMap::new();
    for subtree in admin.list_subtrees().await? {
        *owned.entry(subtree.owner).or_default() += 1;
    }
    let loads = session.admin()?.list_loads().await?;
    let has_hosts = ranks.iter().any(|rank| !rank.host.is_empty());
    let mut rows = Vec::new();
    for rank in ranks {
        let subtrees = owned.get(&rank.rank).copied().unwrap_or_default();
        let told = loads.iter().find(|of| of.rank == rank.rank && of.load.is_some());
        if session.json {
            output::line(fields(&rank, subtrees, told).to_string())?;
        } else {
            let mut row = row(&rank, subtrees, told);
            if has_hosts {
                row.push(or_dash(host(&rank)));
            }
            rows.push(row);
        }
    }
    let mut head = vec!["RANK", "STATE", "SUBTREES", "OPS/S", "BUSY", "INCARNATION", "ADDRESS"];
    if has_hosts {
        head.push("HOST");
    }
    if session.json { Ok(()) } else { output::table(&head, &rows) }
}

pub fn state(rank: &mon::Rank) -> &'static str {
    if rank.state() == RankState::Up { "up" } else { "down" }
}

fn host(rank: &mon::Rank) -> Option<String> {
    (!rank.host.is_empty()).then(|| rank.host.clone())
}

fn fields(rank: &mon::Rank, subtrees: u64, told: Option<&mon::RankLoadOf>) -> Value {
    let load = told.and_then(|of| of.load.as_ref());
    json!({
        "rank": rank.rank,
        "state": state(rank),
        "draining": rank.draining,
        "address": rank.address,
        "host": host(rank),
        "incarnation": rank.incarnation,
        "subtrees": subtrees,
        "ops_per_s": load.map(|load| load.ops_per_s),
        "busy_permille": load.map(|load| load.busy_permille),
        "load_age_ms": told.map(|of| of.age_millis),
    })
}

fn row(rank: &mon::Rank, subtrees: u64, told: Option<&mon::RankLoadOf>) -> Vec<String> {
    let load = told.and_then(|of| of.load.as_ref());
    let draining = if rank.draining { ", draining" } else { "" };
    vec![
        Rank(rank.rank).to_string(),
        format!("{}{draining}", state(rank)),
        subtrees.to_string(),
        or_dash(load.map(|load| format!("{:.0}", load.ops_per_s))),
        or_dash(load.map(|load| output::share_text(load.busy_permille))),
        rank.incarnation.to_string(),
        rank.address.clone(),
    ]
}
