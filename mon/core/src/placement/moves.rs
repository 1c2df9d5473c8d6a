//! Moves of placement groups that have all their copies: away from drained OSDs, onto different hosts (R80), onto
//! the right kind of disk (R143), and towards equal loads (R66).
//!
//! Only stable PGs take part, so a PG replaces one member at a time. The end of each move starts further ones.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::{OsdId, PgId, PoolId};

use super::hosts::{crowded_members, keeps_hosts, running_hosts};
use super::kinds::{misplaced_members, move_to_right_kind};
use super::{Load, Shares, add, choose_among, choose_osd, compare_ratio, is_stable, loads};
use crate::features::Feature;
use crate::map::{ClusterMap, Osd, Pg};

/// PGs that may join one OSD at a time. Each gets a further copy of all writes of clients meanwhile.
const MAX_JOINS: usize = 4;

/// The moves that are under way, and the choice of further ones.
struct Planner {
    /// The number of PGs that join each OSD.
    joins: BTreeMap<OsdId, usize>,
    max_joins: usize,
}

impl Planner {
    fn new(map: &ClusterMap) -> Self {
        let mut joins = BTreeMap::new();
        for osd in map.pgs.values().flat_map(|pg| &pg.joining) {
            *joins.entry(*osd).or_default() += 1;
        }
        Self { joins, max_joins: if map.supports(Feature::EvenFilling) { MAX_JOINS } else { usize::MAX } }
    }

    fn is_busy(&self, osd: OsdId) -> bool {
        self.joins.get(&osd).is_some_and(|joins| *joins >= self.max_joins)
    }

    /// Starts a move if its destination has room for one. In any case, `loads` become those after the move. So the
    /// following moves are the same as without the limit, and none of them has to be taken back later.
    fn plan(&mut self, map: &mut ClusterMap, loads: &mut BTreeMap<OsdId, Load>, (id, from, to): (PgId, OsdId, OsdId)) {
        add(loads, to);
        let load = loads.entry(from).or_default();
        load.pool -= 1;
        load.all -= 1;
        if let Some(pg) = map.pgs.get_mut(&id).filter(|_| !self.is_busy(to)) {
            pg.joining.push(to);
            pg.leaving.push(from);
            *self.joins.entry(to).or_default() += 1;
        }
    }

    fn empty_osds(&mut self, map: &mut ClusterMap) {
        let is_crowded = |pg| crowded_members(map, pg).next().is_some();
        let may_spread = map.supports(Feature::HostSpread) && map.pgs.values().any(is_crowded);
        if map.osds.values().all(Osd::is_in_service) && !may_spread && !map.has_kinds_of_disks() {
            return;
        }
        for pool in map.pools.keys().copied().collect::<Vec<_>>() {
            self.plan_needed_moves(map, pool);
        }
    }

    /// Plans the moves that are needed whatever the loads are. Returns the loads after them, and the PGs that need one.
    fn plan_needed_moves(&mut self, map: &mut ClusterMap, pool: PoolId) -> (BTreeMap<OsdId, Load>, BTreeSet<PgId>) {
        let mut loads = loads(map, pool);
        let mut needy = BTreeSet::new();
        let kind = map.kind_of_pool(pool);
        let hosts = running_hosts(map, |osd| osd.accepts(kind) && !osd.is_avoided);
        for id in stable_pgs(map, pool) {
            let drained = drained_member(map, id);
            let next = match drained {
                Some(from) => choose_replacement(map, &loads, id, from).map(|to| (id, from, to)),
                None if map.supports(Feature::HostSpread) => move_to_other_host(map, &loads, &hosts, id),
                None => None,
            };
            let next = next.or_else(|| move_to_right_kind(map, &loads, id));
            if drained.is_some() || next.is_some() {
                needy.insert(id);
            }
            if let Some(next) = next {
                self.plan(map, &mut loads, next);
            }
        }
        (loads, needy)
    }

    fn rebalance(&mut self, map: &mut ClusterMap) {
        let is_even = map.supports(Feature::EvenFilling);
        for pool in map.pools.keys().copied().collect::<Vec<_>>() {
            let (mut loads, needy) =
                if is_even { self.plan_needed_moves(map, pool) } else { (loads(map, pool), BTreeSet::new()) };
            // The loads are not final before all copies are on the right kind of disk. A copy could move twice.
            let is_on_its_way = |(id, pg): (&PgId, &Pg)| {
                id.pool == pool
                    && misplaced_members(map, *id).any(|osd| needy.contains(id) || pg.leaving.contains(&osd))
            };
            if map.has_kinds_of_disks() && map.pgs.iter().any(is_on_its_way) {
                continue;
            }
            let mut movable: BTreeMap<OsdId, Vec<PgId>> = BTreeMap::new();
            for id in stable_pgs(map, pool).into_iter().filter(|id| !needy.contains(id)) {
                for osd in &map.pgs[&id].members {
                    movable.entry(*osd).or_default().push(id);
                }
            }
            while let Some(next @ (id, ..)) = self.next_move(map, pool, &loads, &movable) {
                for osd in &map.pgs[&id].members {
                    movable.entry(*osd).or_default().retain(|other| *other != id);
                }
                self.plan(map, &mut loads, next);
            }
        }
    }

    /// The best replacement of a member: from the OSD with the highest load for its share to the one with the lowest.
    /// `movable` has the PGs of each OSD that may move.
    fn next_move(
        &self,
        map: &ClusterMap,
        pool: PoolId,
        loads: &BTreeMap<OsdId, Load>,
        movable: &BTreeMap<OsdId, Vec<PgId>>,
    ) -> Option<(PgId, OsdId, OsdId)> {
        let shares = Shares::of(map, pool);
        let kind = map.kind_of_pool(pool);
        let usable = map.osds.iter().filter(|(_, osd)| osd.up && osd.takes(kind) && !osd.is_avoided);
        let mut osds: Vec<(OsdId, u64, u64)> =
            usable.map(|(id, osd)| (*id, loads[id].pool, shares.share(osd))).collect();
        osds.sort_by(|a, b| compare_ratio(a.1, a.2, b.1, b.2).then(a.0.cmp(&b.0)));
        // Afterwards, the new OSD must have less load than the old one has now. Otherwise the PG would move back.
        let helps =
            |from: &(OsdId, u64, u64), to: &(OsdId, u64, u64)| compare_ratio(to.1 + 1, to.2, from.1, from.2).is_lt();
        let fullest = osds.last()?;
        if osds.iter().all(|to| self.is_busy(to.0) || !helps(fullest, to)) {
            return None;
        }
        let is_even = map.supports(Feature::EvenFilling);
        for from in osds.iter().rev() {
            // A small disk without a PG comes first in the order, and must not end the search.
            for (to, ..) in osds.iter().take_while(|to| is_even || helps(from, to)).filter(|to| helps(from, to)) {
                let pgs = movable.get(&from.0).into_iter().flatten().map(|id| (*id, &map.pgs[id]));
                let fitting =
                    pgs.filter(|(_, pg)| !pg.members.contains(to) && keeps_hosts(map, pg, from.0, &map.osds[to].host));
                if let Some((id, _)) = fitting.min_by_key(|(id, pg)| (pg.primary() == Some(from.0), *id)) {
                    return Some((id, from.0, *to));
                }
            }
        }
        None
    }
}

fn stable_pgs(map: &ClusterMap, pool: PoolId) -> Vec<PgId> {
    let pgs = map.pgs.iter().filter(|(id, pg)| id.pool == pool && is_stable(map, pg, map.pg_size(**id)));
    pgs.map(|(id, _)| *id).collect()
}

fn drained_member(map: &ClusterMap, id: PgId) -> Option<OsdId> {
    map.pgs[&id].members.iter().copied().find(|osd| !map.osds[osd].is_in_service())
}

/// Chooses the OSD that takes the place of a drained member.
fn choose_replacement(map: &ClusterMap, loads: &BTreeMap<OsdId, Load>, id: PgId, from: OsdId) -> Option<OsdId> {
    let mut taken = map.pgs[&id].members.clone();
    // The host of the leaving member is free again.
    if map.supports(Feature::EvenFilling) {
        taken.retain(|osd| *osd != from);
    }
    choose_osd(map, loads, id, &taken)
}

/// Chooses a move from a host with several members to one of `hosts` that has none.
fn move_to_other_host(
    map: &ClusterMap,
    loads: &BTreeMap<OsdId, Load>,
    hosts: &BTreeSet<String>,
    id: PgId,
) -> Option<(PgId, OsdId, OsdId)> {
    let pg = &map.pgs[&id];
    let is_used = |host: &String| pg.members.iter().any(|member| map.osds[member].host == *host);
    if crowded_members(map, pg).next().is_none() || hosts.iter().all(is_used) {
        return None;
    }
    let shares = Shares::of(map, id.pool);
    let share = |osd: &OsdId| shares.share(&map.osds[osd]);
    let is_misplaced = |osd: &OsdId| misplaced_members(map, id).any(|member| member == *osd);
    let from = crowded_members(map, pg).max_by(|a, b| {
        is_misplaced(a).cmp(&is_misplaced(b)).then(compare_ratio(loads[a].pool, share(a), loads[b].pool, share(b)))
    })?;
    let to = choose_among(map, loads, id, &pg.members, |osd| !osd.is_avoided && !is_used(&osd.host))?;
    Some((id, from, to))
}

/// Starts to replace members that are drained, have weight 0, share their host with another member, or are on the
/// wrong kind of disk.
pub(crate) fn empty_osds(map: &mut ClusterMap) {
    Planner::new(map).empty_osds(map);
}

/// Starts to move PGs from OSDs with a high load to others, as long as this makes the loads more equal.
pub(crate) fn rebalance(map: &mut ClusterMap) {
    Planner::new(map).rebalance(map);
}

/// Returns the moves to an OSD whose sources can keep their copies: each PG, and the OSD's index among its joiners.
pub fn optional_moves_to(map: &ClusterMap, to: OsdId) -> Vec<(PgId, usize)> {
    let can_stay = |from: &OsdId| map.osds.get(from).is_some_and(|osd| osd.is_in_service() && !osd.is_avoided);
    let optional = |(id, pg): (&PgId, &Pg)| {
        let at = pg.joining.iter().zip(&pg.leaving).position(|(joiner, from)| *joiner == to && can_stay(from))?;
        (!pg.is_shared && pg.absent.is_empty()).then_some((*id, at))
    };
    map.pgs.iter().filter_map(optional).collect()
}

/// Estimates the number of copies that OSDs still have to get, including those under way.
pub fn remaining_moves(map: &ClusterMap) -> usize {
    if map.pgs.values().all(|pg| pg.joining.is_empty()) {
        return 0;
    }
    let mut future = map.clone();
    let first_moves = start_all_moves(&mut future);
    // A group replaces one member at a time, and may have several on the wrong kind of disk.
    let moving = future.pgs.iter().filter(|(_, pg)| !pg.leaving.is_empty());
    let later = moving.flat_map(|(id, pg)| misplaced_members(&future, *id).filter(|osd| !pg.leaving.contains(osd)));
    first_moves + later.count()
}

/// Starts the next move of each PG, without a limit. Returns the number of all joins.
pub(super) fn start_all_moves(map: &mut ClusterMap) -> usize {
    let mut planner = Planner { max_joins: usize::MAX, ..Planner::new(map) };
    planner.rebalance(map);
    planner.joins.values().sum()
}
