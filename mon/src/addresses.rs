//! [`Addresses`]: the address at which this mon looks for each other mon.
//!
//! The configuration and the map can disagree: `pando mon add` changes only the map, and a mon that moves to another
//! host appears in the configuration first. So a mon that does not answer is tried at both addresses in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::ClusterMap;

/// The time for which a mon that does not answer is tried at one address.
const TURN: Duration = Duration::from_secs(3);

/// The sources of addresses beside the map, and the present choice.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// The other mons in the configuration.
    configured: BTreeMap<u64, String>,
    /// The last mon that has sent a message and is neither configured nor in the map of this mon.
    stranger: Option<(u64, String)>,
    /// The chosen address of each mon, with the time of the choice.
    chosen: BTreeMap<u64, (String, Duration)>,
}

impl Addresses {
    pub(crate) fn new(configured: BTreeMap<u64, String>) -> Self {
        Self { configured, ..Self::default() }
    }

    /// Notes the address that an unknown mon has named. The mon may have been added while this one was down.
    pub(crate) fn add_stranger(&mut self, mon: u64, address: String) {
        self.stranger = Some((mon, address));
    }

    /// Returns the address of each mon except `own`. `is_silent` tells whether the last call to a mon has failed.
    pub(crate) fn choose(
        &mut self,
        own: u64,
        map: &ClusterMap,
        is_silent: impl Fn(u64) -> bool,
        now: Duration,
    ) -> BTreeMap<u64, &str> {
        let mut candidates: BTreeMap<u64, Vec<&String>> = BTreeMap::new();
        let of_map = map.mons.iter().map(|(id, mon)| (id, &mon.address));
        for (id, address) in self.configured.iter().chain(of_map).filter(|(_, address)| !address.is_empty()) {
            candidates.entry(*id).or_default().push(address);
        }
        if let Some((id, address)) = &self.stranger {
            candidates.entry(*id).or_insert_with(|| vec![address]);
        }
        candidates.remove(&own);
        self.chosen.retain(|id, (address, _)| candidates.get(id).is_some_and(|all| all.contains(&&*address)));
        for (id, all) in candidates {
            let (address, since) = self.chosen.entry(id).or_insert_with(|| (all[0].clone(), now));
            if is_silent(id)
                && now >= *since + TURN
                && let Some(other) = all.into_iter().find(|other| *other != address)
            {
                address.clone_from(other);
                *since = now;
            }
        }
        self.chosen.iter().map(|(id, (address, _))| (*id, address.as_str())).collect()
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::Mon;

    use super::*;

    #[test]
    fn a_silent_mon_is_tried_at_its_configured_address_and_at_that_of_the_map() {
        let mut addresses = Addresses::new(BTreeMap::from([(2, "old:1".to_owned())]));
        let mut map = ClusterMap::default();
        map.mons.extend([(1, "own:1"), (2, "new:1"), (3, "added:1")].map(|(id, at)| (id, Mon::legacy(id, at.into()))));
        addresses.add_stranger(3, "forged:1".to_owned());
        let mut choose = |is_silent: bool, turn: u32| {
            addresses.choose(1, &map, |_| is_silent, TURN * turn).into_values().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(choose(false, 0), "old:1 added:1");
        assert_eq!(choose(false, 5), "old:1 added:1");
        assert_eq!(choose(true, 6), "new:1 added:1");
        assert_eq!(choose(true, 7), "old:1 added:1");
    }
}
