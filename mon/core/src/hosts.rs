//! Hosts: the daemons of the map, grouped by the machines that run them.
//!
//! OSDs name their host, and so do the ranks of `--ranks`. A mon belongs to the only host that has its address, and so does
//! a rank unless an OSD has the same name for its host. Any other daemon without a name is on a host named by its address.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::{OsdId, Rank};

use crate::holds::PoolKind;
use crate::map::ClusterMap;

/// The daemons of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The addresses of the daemons, without their ports.
    pub addresses: BTreeSet<String>,
    /// The numbers of the mons.
    pub mons: Vec<u64>,
    /// The OSDs.
    pub osds: Vec<OsdId>,
    /// The ranks.
    pub ranks: Vec<Rank>,
}

/// Returns an address without its port and brackets.
pub fn machine_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(machine, _)| machine).trim_matches(['[', ']'])
}

/// Returns the name of the only host with an address.
pub fn host_at<'h>(hosts: &'h BTreeMap<String, Host>, machine: &str) -> Option<&'h str> {
    let mut found = hosts.iter().filter(|(_, host)| host.addresses.contains(machine));
    match (found.next(), found.next()) {
        (Some((name, _)), None) => Some(name),
        _ => None,
    }
}

/// Returns the host of a daemon, and adds it if it is new. `name` is empty for a daemon that names no host.
fn host_of<'h>(hosts: &'h mut BTreeMap<String, Host>, name: &str, address: &str) -> &'h mut Host {
    let machine = machine_of(address);
    let name = if name.is_empty() { host_at(hosts, machine).unwrap_or(machine) } else { name }.to_owned();
    let host = hosts.entry(name).or_default();
    // A reserved rank has no address before its first start.
    if !machine.is_empty() {
        host.addresses.insert(machine.to_owned());
    }
    host
}

impl ClusterMap {
    /// Returns the hosts by their names.
    pub fn hosts(&self) -> BTreeMap<String, Host> {
        let mut hosts = BTreeMap::new();
        for (id, osd) in &self.osds {
            host_of(&mut hosts, &osd.host, &osd.address).osds.push(*id);
        }
        let (named, unnamed): (Vec<_>, Vec<_>) = self.ranks.iter().partition(|(_, rank)| !rank.host.is_empty());
        for (id, rank) in named.into_iter().chain(unnamed) {
            // The OSDs and the ranks of a machine may be configured with different names.
            let is_beside_osds =
                host_at(&hosts, machine_of(&rank.address)).is_some_and(|at| !hosts[at].osds.is_empty());
            let name = if is_beside_osds && !hosts.contains_key(&rank.host) { "" } else { &rank.host };
            host_of(&mut hosts, name, &rank.address).ranks.push(*id);
        }
        for (id, mon) in &self.mons {
            host_of(&mut hosts, "", &mon.address).mons.push(*id);
        }
        hosts
    }

    /// Returns the number of copies that the OSDs keep, or `None` if all pools are in external stores.
    pub fn replicas(&self) -> Option<u32> {
        let mut on_disks = self.pools.iter().filter(|(id, _)| self.kind_of_pool(**id) != PoolKind::External);
        on_disks.next().map(|(_, pool)| pool.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mon, Osd, RankInfo};

    #[test]
    fn a_daemon_without_a_host_belongs_to_the_only_one_with_its_address() {
        let osd = |host: &str, address: &str| Osd { host: host.into(), address: address.into(), ..Osd::default() };
        let rank =
            |host: &str, address: &str| RankInfo { host: host.into(), address: address.into(), ..RankInfo::default() };
        let mon = |address: &str| Mon { address: address.into(), raft_id: 1 };
        let map = ClusterMap {
            osds: (1..).map(OsdId).zip([osd("a", "[::1]:1"), osd("b", "x:1"), osd("c", "x:2")]).collect(),
            ranks: (0..)
                .map(Rank)
                .zip([rank("", "y:1"), rank("d", "y:2"), rank("a", ""), rank("e", "[::1]:2")])
                .collect(),
            mons: (1..).zip([mon("[::1]:7100"), mon("x:7100")]).collect(),
            ..ClusterMap::default()
        };
        let hosts = map.hosts();
        let counts = hosts.iter().map(|(name, it)| (name.as_str(), [it.mons.len(), it.osds.len(), it.ranks.len()]));
        assert_eq!(
            Vec::from_iter(counts),
            [("a", [1, 1, 2]), ("b", [0, 1, 0]), ("c", [0, 1, 0]), ("d", [0, 0, 2]), ("x", [1, 0, 0])]
        );
        assert_eq!([host_at(&hosts, "::1"), host_at(&hosts, "x")], [Some("a"), None]);
    }
}
