//! [`EventWatch`]: the events that follow from changes of the map and of the health.

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::ClusterMap;
use pando_proto::{Epoch, Rank, SubtreeId};

use super::subtree_text;

/// A problem becomes an event at this look. The reports about a wait end one after the other, and name wrong causes
/// meanwhile.
const CONFIRMING_LOOK: u32 = 2;

/// The state of the cluster at the last look. A reference to that map would force the node to copy it at its next change.
pub(crate) struct EventWatch {
    epoch: Epoch,
    owners: BTreeMap<SubtreeId, Rank>,
    running_daemons: BTreeSet<String>,
    /// The problems without their counts and times, each with the number of looks that have found it.
    problems: BTreeMap<String, u32>,
    /// An event has named a problem, and none has named its end yet.
    is_unhealthy: bool,
}

impl EventWatch {
    pub fn new(map: &ClusterMap) -> Self {
        let osds = map.osds.iter().filter(|(_, osd)| osd.up).map(|(id, _)| id.to_string());
        let ranks = map.ranks.iter().filter(|(_, rank)| rank.up).map(|(id, _)| id.to_string());
        Self {
            epoch: map.epoch,
            owners: map.subtrees.iter().map(|(id, subtree)| (*id, subtree.owner)).collect(),
            running_daemons: osds.chain(ranks).collect(),
            problems: BTreeMap::new(),
            is_unhealthy: false,
        }
    }

    /// Returns the events since the last look, each with whether it is a problem. The ranks report their moves themselves.
    pub fn look(&mut self, map: &ClusterMap, problems: &[String]) -> Vec<(String, bool)> {
        let mut events = Vec::new();
        let known = std::mem::take(&mut self.problems);
        for problem in problems {
            let key = without_numbers(problem);
            let looks = known.get(&key).map_or(1, |looks| looks.saturating_add(1));
            self.problems.insert(key, looks);
            if looks == CONFIRMING_LOOK {
                events.push((problem.clone(), true));
                self.is_unhealthy = true;
            }
        }
        if map.epoch != self.epoch {
            let next = Self {
                problems: std::mem::take(&mut self.problems),
                is_unhealthy: self.is_unhealthy,
                ..Self::new(map)
            };
            let before = std::mem::replace(self, next);
            let started =
                self.running_daemons.difference(&before.running_daemons).map(|daemon| format!("{daemon} is up"));
            events.extend(started.chain(before.changes_of_subtrees(map)).map(|text| (text, false)));
        }
        if problems.is_empty() && std::mem::take(&mut self.is_unhealthy) {
            events.push(("the cluster is healthy".to_owned(), false));
        }
        events
    }

    fn changes_of_subtrees(&self, map: &ClusterMap) -> Vec<String> {
        let mut changes: BTreeMap<String, Vec<SubtreeId>> = BTreeMap::new();
        for (id, subtree) in &map.subtrees {
            let change = match (self.owners.get(id), subtree.taken_from) {
                (None, _) if subtree.parent.is_some() => "split off".to_owned(),
                (Some(owner), Some(from)) if *owner != subtree.owner => {
                    format!("taken over from {from}, which went down")
                }
                _ => continue,
            };
            changes.entry(change).or_default().push(*id);
        }
        for id in self.owners.keys().filter(|id| !map.subtrees.contains_key(id)) {
            changes.entry("merged".to_owned()).or_default().push(*id);
        }
        let describe = |(change, ids): (String, Vec<SubtreeId>)| match ids[..] {
            [only] => format!("{} was {change}", subtree_text(map, only)),
            _ => format!("{} subtrees were {change}", ids.len()),
        };
        changes.into_iter().map(describe).collect()
    }
}

/// Removes the words that change while a problem lasts. The number in `mon 2` is a name.
fn without_numbers(problem: &str) -> String {
    problem.replace("mon ", "mon.").split(' ').filter(|word| word.parse::<u64>().is_err()).collect()
}
