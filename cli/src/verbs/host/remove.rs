//! `pando host rm`: the checks, and then the removal of a host's mons, credentials, OSDs and ranks. Each step can be
//! repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_cluster_map::hosts::{Host, host_at};
use pando_cluster_map::{ClusterMap, Command, RemoveDaemon};
use pando_proto::mon::RevokeRequest;
use pando_proto::{Epoch, Error, Reason};
use pando_rpc::Retry;
use serde_json::json;

use crate::failure::Result;
use crate::output::text_of;
use crate::session::Session;
use crate::setup::ledger::{JoinedHost, Ledger};
use crate::setup::machine::Machine;

/// The wait for the leases of daemons whose credentials were revoked.
const LEASE_END: Retry = Retry::every(Duration::from_millis(200)).for_time(Duration::from_secs(120));

fn refused(text: String) -> Error {
    Error::new(Reason::InUse, text)
}

pub async fn run(session: &Session, name: &str, keeps_credentials: bool) -> Result<()> {
    let machine = Machine::current();
    let mons = session.mon()?;
    let admin = session.admin()?;
    let map = mons.get_map(Epoch(0)).await?;
    // The authority on this machine may be that of another cluster.
    let has_own_authority = machine.has_authority() && session.credential == Some(machine.admin_credential());
    let joined = if has_own_authority { Ledger::open(&machine)?.hosts()?.remove(name) } else { None };
    let host = find(&map, name, joined.as_ref())?;
    let is_this_machine = machine.membership()?.and_then(|known| known.host).is_some_and(|own| own.name == name);
    let dir = text_of(&machine.authority_dir());
    if is_this_machine && machine.has_authority() {
        return Err(refused(format!(
            "{name} has the authority's key and the administrator's credential: copy {dir} to another host with \
             `scp -rp`, and run this command there"
        ))
        .into());
    }
    if map.access.is_secured && joined.is_none() && !keeps_credentials {
        return Err(refused(format!(
            "this machine cannot revoke the credentials of {name}: run this where a current copy of {dir} is, or pass \
             --keep-credentials if {name} was set up by hand"
        ))
        .into());
    }
    let mut serials = BTreeSet::new();
    if let Some(joined) = joined
        && !keeps_credentials
    {
        // The credentials of the daemons may have been renewed by hand.
        let mons = host.mons.iter().map(|id| format!("mon.{id}"));
        let daemons = Vec::from_iter(mons.chain([format!("osd.{name}"), format!("mds.{name}")]));
        serials.extend(Ledger::open(&machine)?.serials_of(&daemons)?.into_iter().chain(joined.serials));
    }
    check(&map, name, &host, !serials.is_empty())?;

    for id in &host.mons {
        admin.remove_mon(*id).await?;
    }
    let others = map.mons.iter().filter(|(id, _)| !host.mons.contains(id));
    let others = Vec::from_iter(others.map(|(_, mon)| mon.address.clone()));
    // The removed mon may have been the one that this command has used.
    let admin = session.elsewhere(others.clone(), session.credential.clone()).admin()?;
    for serial in serials {
        admin.revoke(RevokeRequest { serial, ..RevokeRequest::default() }).await?;
    }
    let is_passing = |error: &Error| error.reason == Reason::InUse || error.is_retryable();
    for osd in &host.osds {
        LEASE_END.run(is_passing, || admin.remove_osd(*osd)).await?;
    }
    for rank in &host.ranks {
        LEASE_END.run(is_passing, || admin.remove_rank(*rank)).await?;
    }
    if has_own_authority {
        Ledger::open(&machine)?.remove_host(name)?;
        machine.update_mons(others)?;
    }
    let text = format!("{name} is removed. If that machine still works, run `pando leave` there.");
    let notes =
        admin.status().await.ok().and_then(|status| status.health).map(|it| [vec![it.verdict], it.notes].concat());
    session.report(json!({"name": name}), [vec![text], notes.unwrap_or_default()].concat().join("\n"))
}

/// Returns the daemons of a host. After an interrupted join, the map has at most a mon, which only its address names.
fn find(map: &ClusterMap, name: &str, joined: Option<&JoinedHost>) -> Result<Host, Error> {
    let hosts = map.hosts();
    match (hosts.get(name), joined) {
        (Some(host), _) => Ok(host.clone()),
        (None, Some(joined)) => {
            let address = joined.address.to_string();
            let is_unnamed = host_at(&hosts, &address) == Some(&address);
            Ok(if is_unnamed { hosts[&address].clone() } else { Host::default() })
        }
        (None, None) => Err(super::unknown(name)),
    }
}

/// Refuses a host that the cluster needs, so that a removal does not stop halfway. `can_stop` is true if the revocation
/// of its credentials ends its daemons.
fn check(map: &ClusterMap, name: &str, host: &Host, can_stop: bool) -> Result<(), Error> {
    let osds = Vec::from_iter(host.osds.iter().filter(|id| map.osds[*id].up));
    let ranks = Vec::from_iter(host.ranks.iter().filter(|id| map.ranks[*id].up));
    let is_used = osds.iter().any(|id| !map.osds[*id].draining || !map.pgs_of_osd(**id).is_empty())
        || ranks.iter().any(|id| !map.ranks[*id].draining || map.subtrees.values().any(|it| it.owner == **id));
    if is_used {
        return Err(refused(format!("{name} is in use: run `pando host drain {name}` first")));
    }
    if !can_stop && osds.len() + ranks.len() > 0 {
        return Err(refused(format!("the daemons of {name} still run: stop them first")));
    }
    let unserved = map.pgs.iter().filter(|(id, _)| map.primary(**id).is_none());
    if unserved.flat_map(|(_, pg)| &pg.absent).any(|osd| host.osds.contains(osd)) {
        return Err(refused(format!(
            "{name} may have the newest copies that are left: `pando status` says what to do"
        )));
    }
    // The mons decide about the daemons that are down, so their commands run on a copy of the map.
    let mut future = map.clone();
    for osd in host.osds.iter().filter(|id| !osds.contains(id)) {
        future.apply(&Command::RemoveOsd(RemoveDaemon { id: osd.0 }))?;
    }
    for rank in host.ranks.iter().filter(|id| !ranks.contains(id)) {
        future.apply(&Command::RemoveRank(RemoveDaemon { id: rank.0 }))?;
    }
    Ok(())
}
