//! `pando host ls`. JSON: `name`, `state` (`up`, `degraded`, `down`, `draining`, `drained`), `addresses`, `mons`, `osds`,
//! `ranks`, `held_bytes`, `total_bytes`, `copies` (of placement groups), `subtrees`. `drain` prints such a line whenever
//! the last two change.
//!
//! `pando host undrain|rm`. JSON: `name`.

mod remove;

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_cluster_map::hosts::Host;
use pando_cluster_map::{ClusterMap, Command, DrainOsd, PoolKind, placement};
use pando_mon_client::AdminClient;
use pando_proto::mon::{self, HostState};
use pando_proto::{Epoch, Error, Reason, shown};
use serde_json::{Value, json};

use crate::args::HostCommand;
use crate::failure::Result;
use crate::follow::{Stage, follow};
use crate::output::{self, bytes_text};
use crate::session::Session;
use crate::verbs::osd::set::Forecast;

pub async fn run(session: &Session, command: HostCommand) -> Result<()> {
    match command {
        HostCommand::Ls => ls(session).await,
        HostCommand::Drain { host, no_wait, force } => drain(session, &host, !no_wait, force).await,
        HostCommand::Undrain { host } => {
            let map = session.mon()?.get_map(Epoch(0)).await?;
            set_draining(&session.admin()?, &find(&map, &host)?, false).await?;
            session.report(json!({"name": host}), format!("{host} gets its share of the data again."))
        }
        HostCommand::Rm { host, keep_credentials } => remove::run(session, &host, keep_credentials).await,
    }
}

fn unknown(name: &str) -> Error {
    Error::new(Reason::UnknownId, format!("there is no host {}: see `pando host ls`", shown(name.as_bytes())))
}

fn find(map: &ClusterMap, name: &str) -> Result<Host, Error> {
    map.hosts().remove(name).ok_or_else(|| unknown(name))
}

fn fields(host: &mon::Host) -> Value {
    json!({
        "name": host.name,
        "state": host.state_word(),
        "addresses": host.addresses,
        "mons": host.mons,
        "osds": host.osds,
        "ranks": host.ranks,
        "held_bytes": host.held_bytes,
        "total_bytes": host.total_bytes,
        "copies": host.copies,
        "subtrees": host.subtrees,
    })
}

async fn list(admin: &AdminClient) -> Result<Vec<mon::Host>, Error> {
    let hosts = admin.status().await?.hosts;
    // Each cluster has the host of a mon.
    if hosts.is_empty() {
        return Err(Error::new(Reason::InUse, "the leading mon is too old to list hosts: update the mons first"));
    }
    Ok(hosts)
}

async fn ls(session: &Session) -> Result<()> {
    let hosts = list(&session.admin()?).await?;
    if session.json {
        return hosts.iter().map(fields).try_for_each(output::object);
    }
    let row = |host: &mon::Host| {
        vec![
            shown(host.name.as_bytes()),
            host.state_word().to_owned(),
            shown(host.addresses.join(",").as_bytes()),
            bytes_text(host.held_bytes),
            bytes_text(host.total_bytes),
            host.daemon_names().join(" "),
        ]
    };
    output::table(&["HOST", "STATE", "ADDRESS", "STORED", "DISKS", "DAEMONS"], &Vec::from_iter(hosts.iter().map(row)))
}

async fn set_draining(admin: &AdminClient, host: &Host, is_draining: bool) -> Result<(), Error> {
    for osd in &host.osds {
        admin.drain_osd(*osd, is_draining).await?;
    }
    for rank in &host.ranks {
        admin.drain_rank(*rank, is_draining).await?;
    }
    Ok(())
}

/// Refuses a drain that could not end, or would put several copies on one host.
fn check_others_can_take_over(map: &ClusterMap, name: &str, host: &Host) -> Result<(), Error> {
    let refuse = |cause: String| Err(Error::new(Reason::InUse, format!("{name} cannot be drained: {cause}")));
    for (id, pool) in &map.pools {
        let kind = map.kind_of_pool(*id);
        let others = map.osds.iter().filter(|(id, osd)| osd.up && osd.takes(kind) && !host.osds.contains(id));
        let count = BTreeSet::from_iter(others.map(|(_, osd)| &osd.host)).len();
        let needed = if kind == PoolKind::External { 1 } else { pool.size as usize };
        if !host.osds.is_empty() && count < needed {
            return refuse(format!(
                "{needed} copies need {needed} other running hosts, and there are {count}: add a host first, or keep \
                 fewer copies with `pando pool replicas`"
            ));
        }
    }
    let mut others = map.ranks.iter().filter(|(id, _)| !host.ranks.contains(id));
    if !host.ranks.is_empty() && !others.any(|(_, rank)| rank.up && !rank.draining) {
        return refuse("no rank runs on another host: start one first".to_owned());
    }
    Ok(())
}

async fn drain(session: &Session, name: &str, waits: bool, is_forced: bool) -> Result<()> {
    let mons = session.mon()?;
    let admin = session.admin()?;
    let listed = async || list(&admin).await?.into_iter().find(|host| host.name == name).ok_or_else(|| unknown(name));
    let lost = || {
        let text = format!("{name} is down, so nothing can be copied from it: start it, or run `pando host rm {name}`");
        Error::new(Reason::InUse, text)
    };
    (listed().await?.state() != HostState::Down).ok_or_else(lost)?;
    let mut map = Arc::unwrap_or_clone(mons.get_map(Epoch(0)).await?);
    let host = find(&map, name)?;
    check_others_can_take_over(&map, name, &host)?;
    if !is_forced {
        for osd in &host.osds {
            map.apply(&Command::DrainOsd(DrainOsd { osd_id: osd.0, draining: true })).map_err(Error::from)?;
        }
        Forecast::new(placement::arrivals(&map), admin.list_osds().await?).check_space()?;
    }
    set_draining(&admin, &host, true).await?;
    follow(session, async || {
        let now = listed().await?;
        (now.state() != HostState::Down).ok_or_else(lost)?;
        let is_empty = now.copies + now.subtrees == 0;
        let text = if is_empty {
            format!("{name} is empty: `pando host rm {name}` removes it.")
        } else {
            check_others_can_take_over(&*mons.get_map(Epoch(0)).await?, name, &host)?;
            format!("{name} still has {} copies of placement groups, and {} subtrees", now.copies, now.subtrees)
        };
        Ok(Stage { object: fields(&now), text, is_last: is_empty || !waits })
    })
    .await
}
