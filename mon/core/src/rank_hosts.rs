//! Queries about the ranks that fail together: those of one process, and those of one host (R13).

use pando_proto::Rank;

use crate::map::{ClusterMap, RankInfo};

impl RankInfo {
    /// True if one process runs both ranks.
    pub fn shares_process_with(&self, other: &Self) -> bool {
        !self.host.is_empty() && self.host == other.host
    }

    /// True if both ranks run on one host. Only its address shows the host of a rank that has a process to itself.
    pub fn shares_host_with(&self, other: &Self) -> bool {
        if !self.host.is_empty() && !other.host.is_empty() {
            return self.host == other.host;
        }
        let hosts = self.address.rsplit_once(':').zip(other.address.rsplit_once(':'));
        hosts.is_some_and(|((own, _), (others, _))| own == others)
    }
}

impl ClusterMap {
    /// Returns the ranks that a host has reserved, in ascending order.
    pub fn ranks_of_host(&self, host: &str) -> impl Iterator<Item = (Rank, &RankInfo)> {
        let reserved = self.ranks.iter().filter(move |(_, info)| !host.is_empty() && info.host == host);
        reserved.map(|(rank, info)| (*rank, info))
    }

    /// Returns the ranks that could take over if the process of `rank` fails.
    pub fn standbys_of(&self, rank: Rank) -> impl Iterator<Item = Rank> {
        let own = self.ranks.get(&rank);
        let is_apart = move |info: &RankInfo| own.is_none_or(|own| !own.shares_process_with(info));
        let standbys = self.ranks.iter().filter(move |(other, info)| **other != rank && info.up && is_apart(info));
        standbys.map(|(other, _)| *other)
    }
}
