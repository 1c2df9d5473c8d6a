//! Placement: the choice of the OSDs that store a placement group (PG).
//!
//! The map lists the members of each PG, so only a command moves data. A new place goes to the OSD with the lowest load
//! for its share, if possible on a host that the PG does not use yet. The load is the number of PGs: first those of
//! the same pool, which have about the same size, then those of all pools.
//! A free host counts more than the kind of a disk, and the kind more than the load (R143).
//!
//! A PG has as many places as the pool has replicas. They belong to members that stay, to joining OSDs, and to absent
//! members that are expected to return.

mod hosts;
mod kinds;
mod moves;
mod primaries;
mod surplus;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use pando_proto::random::mix;
use pando_proto::{OsdId, PgId, PoolId};

pub use self::hosts::{Crowding, StopEffect, crowded_hosts, shares_hosts, stop_effect, used_pgs};
pub use self::kinds::{Arrivals, Misplacement, arrivals, misplacement};
pub(crate) use self::moves::{empty_osds, rebalance};
pub use self::moves::{optional_moves_to, remaining_moves};
pub use self::primaries::plan_primaries;
pub(crate) use self::surplus::drop_surplus_members;
use crate::features::Feature;
use crate::map::{ClusterMap, Osd, Pg};

/// Returns the bytes of files whose copies take so many bytes of a pool. With n replicas, one byte of a file takes n.
pub fn file_bytes(map: &ClusterMap, pool: PoolId, held_bytes: u64) -> u64 {
    held_bytes / map.pg_size(PgId { pool, index: 0 }).max(1) as u64
}

/// Relative shares of the OSDs in the data.
#[derive(Clone, Copy)]
enum Shares {
    ByWeight,
    /// No administrator has given the OSDs different weights, so that each fills the same fraction of its disk (R66).
    ByCapacity,
}

impl Shares {
    fn of(map: &ClusterMap, pool: PoolId) -> Self {
        if map.pgs.get(&PgId { pool, index: 0 }).is_some_and(|pg| pg.is_shared) {
            return Self::ByWeight;
        }
        let kind = map.kind_of_pg(PgId { pool, index: 0 });
        let mut osds = map.osds.values().filter(|osd| osd.takes(kind)).peekable();
        let weight = osds.peek().map(|osd| osd.weight);
        let is_uniform = osds.all(|osd| Some(osd.weight) == weight && osd.total_bytes > 0);
        if is_uniform && map.supports(Feature::EvenFilling) { Self::ByCapacity } else { Self::ByWeight }
    }

    fn share(self, osd: &Osd) -> u64 {
        match self {
            Self::ByWeight => osd.weight.into(),
            Self::ByCapacity => osd.total_bytes,
        }
    }
}

/// Load of an OSD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of PGs of one pool.
    pub pool: u64,
    /// Number of PGs of all pools.
    pub all: u64,
    /// Number of PGs of one pool whose primary is this OSD.
    pub primaries: u64,
}

/// The OSDs to which the places of a PG belong.
pub fn places(pg: &Pg) -> impl Iterator<Item = OsdId> {
    let staying = pg.members.iter().filter(|osd| !pg.leaving.contains(osd));
    staying.chain(&pg.joining).chain(&pg.absent).copied()
}

/// The load of each OSD. `pool` is the pool of [`Load::pool`] and [`Load::primaries`].
pub fn loads(map: &ClusterMap, pool: PoolId) -> BTreeMap<OsdId, Load> {
    let mut loads: BTreeMap<OsdId, Load> = map.osds.keys().map(|osd| (*osd, Load::default())).collect();
    for (id, pg) in &map.pgs {
        for osd in places(pg) {
            let load = loads.entry(osd).or_default();
            load.all += 1;
            load.pool += u64::from(id.pool == pool);
        }
        if let Some(primary) = pg.primary().filter(|_| id.pool == pool) {
            loads.entry(primary).or_default().primaries += 1;
        }
    }
    loads
}

/// Compares `left / left_weight` with `right / right_weight`, without rounding.
fn compare_ratio(left: u64, left_weight: u64, right: u64, right_weight: u64) -> Ordering {
    let product = |load: u64, weight: u64| u128::from(load) * u128::from(weight);
    product(left, right_weight).cmp(&product(right, left_weight))
}

fn tie_break(pg: PgId, osd: OsdId) -> u64 {
    mix(mix(u64::from(pg.pool.0) << 32 | u64::from(pg.index)) ^ u64::from(osd.0))
}

/// Chooses the OSD for a free place of a PG, among those that are up and not in `taken`.
fn choose_osd(map: &ClusterMap, loads: &BTreeMap<OsdId, Load>, id: PgId, taken: &[OsdId]) -> Option<OsdId> {
    choose_among(map, loads, id, taken, |_| true)
}

/// Chooses as [`choose_osd`], among the OSDs that suit.
fn choose_among(
    map: &ClusterMap,
    loads: &BTreeMap<OsdId, Load>,
    id: PgId,
    taken: &[OsdId],
    suits: impl Fn(&Osd) -> bool,
) -> Option<OsdId> {
    let hosts: Vec<&str> = taken.iter().filter_map(|osd| map.osds.get(osd)).map(|osd| osd.host.as_str()).collect();
    let kind = map.kind_of_pg(id);
    let candidates =
        map.osds.iter().filter(|(osd, info)| info.up && info.accepts(kind) && !taken.contains(osd) && suits(info));
    let shares = Shares::of(map, id.pool);
    let order = |(left, a): &(&OsdId, &Osd), (right, b): &(&OsdId, &Osd)| {
        let (x, y) = (loads[*left], loads[*right]);
        (hosts.contains(&a.host.as_str()).cmp(&hosts.contains(&b.host.as_str())))
            .then_with(|| b.is_meant_for(kind).cmp(&a.is_meant_for(kind)))
            .then_with(|| compare_ratio(x.pool + 1, shares.share(a), y.pool + 1, shares.share(b)))
            .then_with(|| compare_ratio(x.all + 1, shares.share(a), y.all + 1, shares.share(b)))
            .then_with(|| tie_break(id, **left).cmp(&tie_break(id, **right)))
    };
    candidates.min_by(order).map(|(osd, _)| *osd)
}

/// Chooses an OSD that can take the place of a member of a PG, except those in `unsuitable`.
pub fn choose_spare(map: &ClusterMap, id: PgId, unsuitable: &[OsdId]) -> Option<OsdId> {
    let mut taken = all_osds(map.pgs.get(&id)?);
    taken.extend_from_slice(unsuitable);
    choose_osd(map, &loads(map, id.pool), id, &taken)
}

fn add(loads: &mut BTreeMap<OsdId, Load>, osd: OsdId) {
    let load = loads.entry(osd).or_default();
    load.pool += 1;
    load.all += 1;
}

/// Chooses the first members of all PGs, when `expected_osds` OSDs are up.
pub(crate) fn place_new_pgs(map: &mut ClusterMap) {
    let up = map.osds.values().filter(|osd| osd.up).count();
    // A pool that is added later does not wait for OSDs.
    if up < map.expected_osds as usize && map.pgs.values().all(|pg| pg.config == 0) {
        return;
    }
    for pool in map.pools.keys().copied().collect::<Vec<_>>() {
        // R143: a pool waits for its first disk, so that a new cluster does not begin with all metadata on hard disks.
        let kind = map.kind_of_pool(pool);
        if !map.osds.values().any(|osd| osd.up && osd.takes(kind)) {
            continue;
        }
        let mut loads = loads(map, pool);
        for id in pgs_of_pool(map, pool) {
            if !map.pgs[&id].members.is_empty() {
                continue;
            }
            let mut members = Vec::new();
            while members.len() < map.pg_size(id) {
                let Some(osd) = choose_osd(map, &loads, id, &members) else { break };
                add(&mut loads, osd);
                members.push(osd);
            }
            choose_primary(map, &mut loads, &mut members);
            if !members.is_empty() {
                let is_shared = map.pgs[&id].is_shared;
                map.pgs.insert(id, Pg { config: 1, members, is_shared, ..Pg::default() });
            }
        }
    }
}

/// Gives each shared PG whose member is down to another OSD. The lease of the member has ended (R52).
pub(crate) fn take_over_shared_pgs(map: &mut ClusterMap) {
    let is_unserved = |(id, pg): &(&PgId, &Pg)| pg.is_shared && pg.config > 0 && map.primary(**id).is_none();
    for id in map.pgs.iter().filter(is_unserved).map(|(id, _)| *id).collect::<Vec<_>>() {
        let next = map.pgs[&id].joining.first().copied().or_else(|| choose_osd(map, &loads(map, id.pool), id, &[]));
        if let (Some(next), Some(pg)) = (next, map.pgs.get_mut(&id)) {
            pg.config += 1;
            pg.members = vec![next];
            pg.joining.clear();
            pg.leaving.clear();
        }
    }
}

/// Moves the member with the fewest primaries for its weight to the front, so that it becomes the primary.
fn choose_primary(map: &ClusterMap, loads: &mut BTreeMap<OsdId, Load>, members: &mut [OsdId]) {
    let order = |a: &&OsdId, b: &&OsdId| {
        let weight = |osd: &OsdId| u64::from(map.osds[osd].weight);
        compare_ratio(loads[*a].primaries + 1, weight(a), loads[*b].primaries + 1, weight(b))
    };
    let Some(first) = members.iter().min_by(order).copied() else { return };
    if let Some(at) = members.iter().position(|member| *member == first) {
        members[..=at].rotate_right(1);
        loads.entry(first).or_default().primaries += 1;
    }
}

fn pgs_of_pool(map: &ClusterMap, pool: PoolId) -> Vec<PgId> {
    map.pgs.keys().copied().filter(|id| id.pool == pool).collect()
}

/// Gives free places to OSDs that are up. Places of absent members are not free. Returns true if the map has changed.
pub(crate) fn fill_free_places(map: &mut ClusterMap) -> bool {
    let mut changed = false;
    for pool in map.pools.keys().copied().collect::<Vec<_>>() {
        let mut loads = loads(map, pool);
        for id in pgs_of_pool(map, pool) {
            while !map.pgs[&id].members.is_empty() && places(&map.pgs[&id]).count() < map.pg_size(id) {
                let taken = all_osds(&map.pgs[&id]);
                let Some(osd) = choose_osd(map, &loads, id, &taken) else { break };
                add(&mut loads, osd);
                if let Some(pg) = map.pgs.get_mut(&id) {
                    pg.joining.push(osd);
                }
                changed = true;
            }
        }
    }
    changed
}

/// All OSDs that have anything to do with a PG, including the leaving ones.
fn all_osds(pg: &Pg) -> Vec<OsdId> {
    pg.members.iter().chain(&pg.joining).chain(&pg.absent).copied().collect()
}

/// True if another OSD could take a place that is reserved for this OSD.
pub fn can_replace(map: &ClusterMap, osd: OsdId) -> bool {
    map.pgs.iter().any(|(id, pg)| pg.absent.contains(&osd) && has_spare(map, *id))
}

/// True if a further OSD could join a PG.
fn has_spare(map: &ClusterMap, id: PgId) -> bool {
    let taken = all_osds(&map.pgs[&id]);
    let kind = map.kind_of_pg(id);
    map.osds.iter().any(|(osd, info)| info.up && info.accepts(kind) && !taken.contains(osd))
}

/// Gives the places of an absent OSD to other OSDs, if possible. Returns true if the map has changed.
pub(crate) fn replace_absent(map: &mut ClusterMap, osd: OsdId) -> bool {
    let mut changed = false;
    for id in map.pgs.keys().copied().collect::<Vec<_>>() {
        if !map.pgs[&id].absent.contains(&osd) || !has_spare(map, id) {
            continue;
        }
        if let Some(pg) = map.pgs.get_mut(&id) {
            pg.absent.retain(|absent| *absent != osd);
            changed = true;
        }
    }
    if changed {
        fill_free_places(map);
    }
    changed
}

/// True if a PG has all its members, all of them are up, and no change is under way.
fn is_stable(map: &ClusterMap, pg: &Pg, size: usize) -> bool {
    let quiet = pg.joining.is_empty() && pg.absent.is_empty() && pg.leaving.is_empty();
    quiet && pg.members.len() == size && pg.members.iter().all(|osd| map.osds[osd].up)
}

#[cfg(test)]
mod tests;
