//! Warnings about ranks that are down, and a note about ranks without a standby.

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::ClusterMap;
use pando_mon_client::Daemon;
use pando_proto::Rank;

use super::health::names;
use super::hosts::LostHosts;
use crate::input::Status;

/// Returns one warning for each process with ranks that are down.
pub(super) fn warnings(map: &ClusterMap, known: &Status, lost: &LostHosts) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut of_hosts: BTreeMap<&str, Vec<Rank>> = BTreeMap::new();
    for (rank, info) in map.ranks.iter().filter(|(rank, info)| !info.up && !lost.has(Daemon::Rank(**rank))) {
        if info.host.is_empty() {
            let advice = advice(map, known, &[*rank], &rank.0.to_string());
            warnings.push(format!("{rank} (last at {}) is down: {advice}", info.address));
        } else {
            of_hosts.entry(&info.host).or_default().push(*rank);
        }
    }
    for (host, ranks) in of_hosts {
        let listed = names(ranks.iter().map(ToString::to_string));
        warnings.push(format!("the host {host} has {listed} down: {}", advice(map, known, &ranks, host)));
    }
    warnings
}

/// Returns why the ranks of a process are down, or what to do. `pando rank rm` knows them as `name`.
fn advice(map: &ClusterMap, known: &Status, ranks: &[Rank], name: &str) -> String {
    if let Some(failure) = ranks.iter().find_map(|rank| known.failures.get(&Daemon::Rank(*rank))) {
        format!("it has exited: {failure}")
    } else if ranks.iter().any(|rank| known.suspended.contains(&Daemon::Rank(*rank))) {
        "the mons reach it, but no client did: check the network and its --advertise address".to_owned()
    } else if map.subtrees.values().any(|subtree| ranks.contains(&subtree.owner)) {
        "start its pando-mds; its files wait".to_owned()
    } else if has_lost_subtrees(map, ranks) {
        "its subtrees were taken over: start its pando-mds".to_owned()
    } else {
        format!("no files wait for it: start its pando-mds, or run `pando rank rm {name}` if you have retired it")
    }
}

/// Returns true if other ranks have taken over subtrees from one of these, and no administrator is retiring that one.
fn has_lost_subtrees(map: &ClusterMap, ranks: &[Rank]) -> bool {
    let is_wanted = |rank: &Rank| ranks.contains(rank) && map.ranks.get(rank).is_some_and(|info| !info.draining);
    map.subtrees.values().any(|subtree| subtree.taken_from.as_ref().is_some_and(is_wanted))
}

/// Returns a note if one process runs all ranks of a cluster with several hosts. They look like standbys for each
/// other, but fail together.
pub(super) fn standby_note(map: &ClusterMap) -> Option<String> {
    let mut running = map.ranks.iter().filter(|(_, info)| info.up);
    let (rank, info) = running.nth(1)?;
    let hosts_of_osds: BTreeSet<_> = map.osds.values().map(|osd| &osd.host).collect();
    if hosts_of_osds.len() < 2 || map.standbys_of(*rank).next().is_some() {
        return None;
    }
    Some(format!("no rank is a standby, because one process on {} runs them all: start another pando-mds", info.host))
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{Osd, RankInfo, Subtree};
    use pando_proto::{OsdId, SubtreeId};

    use super::*;

    #[test]
    fn a_rank_whose_subtrees_were_taken_over_is_to_be_started_not_removed() {
        let advice_for = |owner, taken_from: Option<u32>, draining| {
            let mut map = ClusterMap::default();
            map.ranks.insert(Rank(1), RankInfo { draining, ..RankInfo::default() });
            let subtree = Subtree { owner: Rank(owner), taken_from: taken_from.map(Rank), ..Subtree::default() };
            map.subtrees.insert(SubtreeId(1), subtree);
            advice(&map, &Status::default(), &[Rank(1)], "1")
        };
        assert_eq!(advice_for(0, Some(1), false), "its subtrees were taken over: start its pando-mds");
        assert_eq!(advice_for(1, None, false), "start its pando-mds; its files wait");
        assert!(advice_for(0, Some(1), true).contains("`pando rank rm 1`"));
        assert!(advice_for(0, Some(2), false).starts_with("no files wait for it: start"));
    }

    #[test]
    fn r13_ranks_of_one_process_are_no_standbys_in_a_cluster_of_several_hosts() {
        let has_note = |osds: &[&str], ranks: &[&str]| {
            let osd = |host: &&str| Osd { host: host.to_string(), ..Osd::default() };
            let rank = |host: &&str| RankInfo { host: host.to_string(), up: true, ..RankInfo::default() };
            let osds = (1..).map(OsdId).zip(osds.iter().map(osd)).collect();
            let ranks = (0..).map(Rank).zip(ranks.iter().map(rank)).collect();
            standby_note(&ClusterMap { osds, ranks, ..ClusterMap::default() }).is_some()
        };
        assert!(has_note(&["a", "b"], &["a", "a"]));
        assert!(!has_note(&["a", "b"], &["a", "a", "b"]) && !has_note(&["a", "a"], &["a", "a"]));
    }
}
