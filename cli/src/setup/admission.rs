//! The decision whether a machine may join, and whether it gets a mon (R185). This file does no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use pando_cluster_map::ClusterMap;
use pando_grammar::address::MON_PORT;
use pando_proto::access::identity_of_host;

use super::ledger::{JoinedHost, OpenToken};
use super::protocol::{HostRequest, JoinRequest, Welcome};
use super::time_text;

/// Hosts get a mon until the cluster has so many.
const WANTED_MONS: usize = 3;
/// The largest difference between two clocks, in seconds. The times of files, snapshots and trashes come from all hosts.
const MAX_CLOCK_DIFFERENCE: u64 = 60;

/// The outcome of a join that is not refused.
#[derive(Debug)]
pub enum Decision {
    /// The machine has got this answer before, and was interrupted.
    Repeat(Welcome),
    Client,
    /// The machine becomes a host, with this mon.
    Host(Option<u64>),
}

/// Decides about a request with the secret of `token`. An error is the cause with its cure.
pub fn decide(
    token: &OpenToken,
    request: &JoinRequest,
    map: &ClusterMap,
    joined: &BTreeMap<String, JoinedHost>,
    now: u64,
) -> Result<Decision, String> {
    match (&token.client, &request.host) {
        (Some(_), Some(_)) => return Err("this token is for a client: use `pando join TOKEN --client DIR`".to_owned()),
        (None, None) => return Err("this token is for a host: use `pando join TOKEN --disk DIR`".to_owned()),
        _ => {}
    }
    let address = request.host.as_ref().map(|host| host.address);
    if let Some(earlier) = token.joins.iter().find(|join| join.keys == request.keys) {
        if (&earlier.name, earlier.address) != (&request.name, address) {
            let name = &earlier.name;
            return Err(format!("this machine has begun to join as {name}: repeat that command, or use a new token"));
        }
        let mut certificates = earlier.welcome.certificates.values();
        let is_revoked = certificates.any(|certified| map.access.revoked_serials.contains(&certified.serial));
        if is_revoked || address.is_some() && !joined.contains_key(&earlier.name) {
            return Err(format!("{} was removed after it had used this token: use a new token", earlier.name));
        }
        return Ok(Decision::Repeat(earlier.welcome.clone()));
    }
    if token.joins.len() >= token.uses as usize {
        let name = token.joins.last().map_or("", |join| &join.name);
        return Err(format!("this token was used by {name}: run `pando token create` on the first host for a new one"));
    }
    if request.now.abs_diff(now) > MAX_CLOCK_DIFFERENCE {
        let own = time_text(request.now);
        let other = time_text(now);
        return Err(format!(
            "this machine's clock says {own}, and that of the first host {other}: set both, best by NTP"
        ));
    }
    let Some(host) = &request.host else { return Ok(Decision::Client) };
    if request.feature_level < map.feature_level {
        return Err("this machine has an older Pando than the cluster: install the cluster's version".to_owned());
    }
    check_name(&request.name, host, map, joined)?;
    choose_mon(host, map).map(Decision::Host)
}

/// Refuses a name or an address that belongs to another machine.
fn check_name(
    name: &str,
    host: &HostRequest,
    map: &ClusterMap,
    joined: &BTreeMap<String, JoinedHost>,
) -> Result<(), String> {
    identity_of_host(name)?;
    let address = host.address.to_string();
    let hosts = map.hosts();
    let running = hosts.iter().filter(|(_, it)| !it.osds.is_empty() || !it.ranks.is_empty());
    let running = running.flat_map(|(name, it)| it.addresses.iter().map(move |address| (name, address.clone())));
    let mut places = running.chain(joined.iter().map(|(name, it)| (name, it.address.to_string())));
    if let Some((other, at)) = places.find(|(other, at)| (*other == name) != (*at == address)) {
        let flag = if other == name { "another --name" } else { "another --address" };
        return Err(format!("the host {other} is at {at}: choose {flag}, or run `pando host rm {other}` first"));
    }
    match (host.is_member, hosts.contains_key(name)) {
        (false, true) => Err(format!("the cluster has a host {name} with data: run `pando host rm {name}` first")),
        (true, false) if !joined.contains_key(name) => {
            Err(format!("the host {name} was removed: run `pando leave` here, and empty its disks"))
        }
        _ => Ok(()),
    }
}

fn choose_mon(host: &HostRequest, map: &ClusterMap) -> Result<Option<u64>, String> {
    let address = SocketAddr::new(host.address, MON_PORT).to_string();
    match map.mons.iter().find(|(_, mon)| mon.address == address) {
        Some((id, mon)) if mon.raft_id != 0 && !host.is_member => {
            Err(format!("mon {id} has run at {address}: run `pando mon rm {id}` first"))
        }
        Some((id, _)) => Ok(Some(*id)),
        None if map.mons.len() >= WANTED_MONS => Ok(None),
        None => {
            let highest = map.mons.keys().max().copied().unwrap_or(0);
            Ok((highest + 1..).find(|id| !map.access.revoked_names.contains(&format!("mon.{id}"))))
        }
    }
}
