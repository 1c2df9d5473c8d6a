//! The state of the hosts, and the warnings about those that are lost or missing.

use std::collections::BTreeSet;

use pando_cluster_map::hosts::Host;
use pando_cluster_map::{ClusterMap, PoolKind};
use pando_mon_client::Daemon;
use pando_proto::mon::{self, HostState};

use crate::input::Status;

/// Describes all hosts, in the order of their names.
pub(super) fn list(map: &ClusterMap, known: &Status) -> Vec<mon::Host> {
    let describe = |(name, host): (String, Host)| {
        let disks = host.osds.iter().filter_map(|osd| known.disks.get(osd));
        // Several OSDs may share a disk.
        let sizes = BTreeSet::from_iter(disks.clone().map(|disk| (disk.disk_id, disk.total_bytes)));
        let copies = map.pgs.values().flat_map(|pg| &pg.members).filter(|osd| host.osds.contains(osd)).count() as u32;
        let subtrees = map.subtrees.values().filter(|subtree| host.ranks.contains(&subtree.owner)).count() as u32;
        mon::Host {
            name,
            state: state_of(map, known, &host, copies + subtrees == 0).into(),
            held_bytes: disks.map(|disk| disk.held_bytes).fold(0, u64::saturating_add),
            total_bytes: sizes.into_iter().map(|(_, bytes)| bytes).fold(0, u64::saturating_add),
            copies,
            subtrees,
            addresses: host.addresses.into_iter().collect(),
            osds: host.osds.iter().map(|osd| osd.0).collect(),
            ranks: host.ranks.iter().map(|rank| rank.0).collect(),
            mons: host.mons,
        }
    };
    map.hosts().into_iter().map(describe).collect()
}

fn state_of(map: &ClusterMap, known: &Status, host: &Host, is_empty: bool) -> HostState {
    let mons = host.mons.iter().map(|id| map.mons[id].raft_id != 0 && !known.mons.unreachable.contains_key(id));
    let osds = host.osds.iter().map(|id| &map.osds[id]);
    let ranks = host.ranks.iter().map(|id| &map.ranks[id]);
    let are_up = Vec::from_iter(mons.chain(osds.clone().map(|osd| osd.up)).chain(ranks.clone().map(|rank| rank.up)));
    let are_drained = Vec::from_iter(osds.map(|osd| osd.draining).chain(ranks.map(|rank| rank.draining)));
    let is_draining = !are_drained.is_empty() && !are_drained.contains(&false);
    match (are_up.contains(&true), are_up.contains(&false)) {
        (false, _) => HostState::Down,
        (true, true) => HostState::Degraded,
        (true, false) if is_draining && is_empty => HostState::Drained,
        (true, false) if is_draining => HostState::Draining,
        (true, false) => HostState::Up,
    }
}

/// The hosts all of whose daemons have fallen silent. One warning for each replaces those about its daemons.
#[derive(Default)]
pub(super) struct LostHosts(Vec<mon::Host>);

impl LostHosts {
    /// Picks the hosts that are down. A single process that is down says nothing about its machine, and neither does a
    /// daemon that has reported a cause.
    pub fn among(hosts: &[mon::Host], known: &Status) -> Self {
        let has_reported = |daemon: Daemon| known.failures.contains_key(&daemon) || known.suspended.contains(&daemon);
        let is_lost = |host: &&mon::Host| {
            let processes = host.mons.len() + host.osds.len() + host.ranks.len().min(1);
            host.state() == HostState::Down && processes > 1 && !daemons_of(host).any(has_reported)
        };
        Self(hosts.iter().filter(is_lost).cloned().collect())
    }

    /// Returns the name of a lost host, if there is one.
    pub fn first(&self) -> Option<&str> {
        self.0.first().map(|host| host.name.as_str())
    }

    pub fn has(&self, daemon: Daemon) -> bool {
        self.0.iter().flat_map(daemons_of).any(|other| other == daemon)
    }

    pub fn has_mon(&self, id: u64) -> bool {
        self.0.iter().any(|host| host.mons.contains(&id))
    }

    pub fn warnings(&self) -> Vec<String> {
        let warning = |host: &mon::Host| {
            format!(
                "host {0} ({1}) is down, with {2}: check that machine and its network; if it is gone for good, run \
                 `pando host rm {0}`",
                host.name,
                host.addresses.join(", "),
                super::health::names(host.daemon_names().into_iter())
            )
        };
        self.0.iter().map(warning).collect()
    }
}

fn daemons_of(host: &mon::Host) -> impl Iterator<Item = Daemon> {
    let osds = host.osds.iter().map(|id| Daemon::Osd(pando_proto::OsdId(*id)));
    osds.chain(host.ranks.iter().map(|id| Daemon::Rank(pando_proto::Rank(*id))))
}

/// Says how many hosts a cluster lacks for its copies.
pub(super) fn missing(map: &ClusterMap) -> Option<String> {
    let replicas = map.replicas()? as usize;
    let osds = map.osds.values().filter(|osd| PoolKind::ON_DISKS.iter().any(|kind| osd.takes(*kind)));
    let count = BTreeSet::from_iter(osds.map(|osd| &osd.host)).len();
    (1..replicas).contains(&count).then(|| {
        format!("{replicas} copies need {replicas} hosts, and the cluster has {count}: add {} more", replicas - count)
    })
}

/// Returns a note if two mons are left of three, and a host could run the third.
pub(super) fn note_about_mons(map: &ClusterMap, hosts: &[mon::Host]) -> Option<String> {
    let spare = hosts.iter().find(|host| host.mons.is_empty() && host.state() == HostState::Up)?;
    (map.mons.len() == 2 && hosts.iter().any(|host| !host.mons.is_empty() && !host.osds.is_empty())).then(|| {
        format!(
            "the cluster stops if one of its two mons fails: for a third one, run `pando join` with a new token on {}",
            spare.name
        )
    })
}
