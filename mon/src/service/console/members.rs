//! The daemons and users of the cluster, for the page Members.

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::access::{Role, reported_due};
use pando_proto::mon::{GetStatusResponse, HostState};
use pando_proto::rights::Right;
use serde::Serialize;

use crate::observer::{short_text, subtree_text};

#[derive(Serialize)]
pub(super) struct Members {
    feature_level: u32,
    is_secured: bool,
    hosts: Vec<Host>,
    daemons: Vec<Daemon>,
    users: Vec<User>,
}

#[derive(Serialize)]
struct Host {
    name: String,
    address: String,
    state: &'static str,
    daemons: Vec<String>,
    held_bytes: u64,
    total_bytes: u64,
}

#[derive(Serialize)]
struct Daemon {
    name: String,
    address: String,
    host: String,
    state: &'static str,
    version: Option<String>,
    credential: Option<Credential>,
}

/// The times of a credential, in seconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Credential {
    expires: u64,
    /// The renewal is overdue from this time on.
    due: u64,
}

impl Credential {
    fn new(expires: u64, due: u64) -> Option<Self> {
        (expires != 0).then(|| Self { expires, due: reported_due(due, expires) })
    }
}

#[derive(Default, Serialize)]
struct User {
    name: String,
    role: &'static str,
    /// The paths of the rights, each with whether it allows writes.
    rights: Vec<(String, bool)>,
    sessions: u32,
    /// The newest credential in the sessions. The cluster does not know the others.
    credential: Option<Credential>,
}

pub(super) fn list(map: &ClusterMap, status: &GetStatusResponse) -> Members {
    Members {
        feature_level: map.feature_level,
        is_secured: map.access.is_secured,
        hosts: status.hosts.iter().map(describe_host).collect(),
        daemons: list_daemons(map, status),
        users: list_users(map),
    }
}

fn describe_host(host: &pando_proto::mon::Host) -> Host {
    Host {
        name: short_text(&host.name),
        address: short_text(host.addresses.join(", ")),
        state: host.state_word(),
        daemons: host.daemon_names(),
        held_bytes: host.held_bytes,
        total_bytes: host.total_bytes,
    }
}

fn list_daemons(map: &ClusterMap, status: &GetStatusResponse) -> Vec<Daemon> {
    // The status calls a mon `mon 1`.
    let versions: BTreeMap<String, _> =
        status.versions.iter().filter_map(|it| Some((it.daemon.replace(' ', "."), it.version.as_ref()?))).collect();
    let hosts: BTreeMap<String, &str> =
        status.hosts.iter().flat_map(|host| host.daemon_names().into_iter().map(|name| (name, &*host.name))).collect();
    let describe = |name: String, address: &str, state| {
        let version = versions.get(&name);
        Daemon {
            address: short_text(address),
            host: short_text(hosts.get(&name).copied().unwrap_or_default()),
            state,
            version: version.map(|version| short_text(&version.number)),
            credential: version.and_then(|it| Credential::new(it.credential_expires, it.credential_due)),
            name,
        }
    };
    let problems = status.health.iter().flat_map(|health| &health.problems);
    let is_on_lost_host = |id| status.hosts.iter().any(|it| it.mons.contains(&id) && it.state() == HostState::Down);
    let mon_state = |id: u64| match id {
        _ if id == status.leader_id => "leader",
        _ if is_on_lost_host(id) => "absent",
        _ if problems.clone().any(|problem| problem.starts_with(&format!("mon {id} at "))) => "absent",
        _ => "up",
    };
    let up_or_down = |is_up| if is_up { "up" } else { "down" };
    let mons = map.mons.iter().map(|(id, mon)| describe(format!("mon.{id}"), &mon.address, mon_state(*id)));
    let ranks = map.ranks.iter().map(|(id, rank)| describe(id.to_string(), &rank.address, up_or_down(rank.up)));
    let osds = map.osds.iter().map(|(id, osd)| describe(id.to_string(), &osd.address, up_or_down(osd.up)));
    mons.chain(ranks).chain(osds).collect()
}

fn list_users(map: &ClusterMap) -> Vec<User> {
    let mut users = BTreeMap::<&str, User>::new();
    for (name, user) in &map.access.users {
        let rights = user.rights.iter().map(|(id, right)| (subtree_text(map, *id), *right == Right::Write)).collect();
        let role = if user.role == Role::Viewer { "viewer" } else { "client" };
        users.insert(name, User { name: short_text(name), role, rights, ..User::default() });
    }
    // Administrators are in no list, so only their sessions show them.
    for session in map.sessions.values().filter(|session| !session.is_of_rank() && !session.identity.is_empty()) {
        let administrator = || User { name: short_text(&session.identity), role: "administrator", ..User::default() };
        let user = users.entry(&session.identity).or_insert_with(administrator);
        user.sessions += 1;
        user.credential = user.credential.max(Credential::new(session.credential_expires, session.credential_due));
    }
    users.into_values().collect()
}
