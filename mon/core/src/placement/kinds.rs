//! Copies on the wrong kind of disk, and their moves (R143).

use std::collections::BTreeMap;

use pando_proto::{OsdId, PgId};

use super::hosts::keeps_hosts;
use super::moves::start_all_moves;
use super::{Load, choose_among, places};
use crate::holds::PoolKind;
use crate::map::{ClusterMap, Osd};

/// A forecast replaces one member of each placement group in a round. Three rounds replace all, and the others even
/// out the loads.
const MAX_FORECAST_ROUNDS: usize = 8;

/// Returns the members whose disks are meant for the other pool. The primary is last, because its move pauses the group.
pub(super) fn misplaced_members(map: &ClusterMap, id: PgId) -> impl Iterator<Item = OsdId> {
    let kind = map.kind_of_pg(id);
    map.pgs[&id].members.iter().rev().copied().filter(move |osd| !map.osds[osd].is_meant_for(kind))
}

/// True if an OSD is the right kind of disk for the place of a member, and costs the group no host.
fn can_relieve(map: &ClusterMap, id: PgId, from: OsdId, to: &Osd) -> bool {
    to.up && to.takes(map.kind_of_pg(id)) && keeps_hosts(map, &map.pgs[&id], from, &to.host)
}

/// Chooses a move of a misplaced member.
pub(super) fn move_to_right_kind(
    map: &ClusterMap,
    loads: &BTreeMap<OsdId, Load>,
    id: PgId,
) -> Option<(PgId, OsdId, OsdId)> {
    misplaced_members(map, id).find_map(|from| {
        let staying: Vec<OsdId> = map.pgs[&id].members.iter().copied().filter(|osd| *osd != from).collect();
        let to = choose_among(map, loads, id, &staying, |osd| !osd.is_avoided && can_relieve(map, id, from, osd))?;
        Some((id, from, to))
    })
}

/// The copies of one kind of pool that are on the other kind of disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Misplacement {
    /// The number of these copies on each OSD.
    pub copies: BTreeMap<OsdId, usize>,
    /// The number of these copies for which a suitable OSD runs.
    pub movable: usize,
}

impl Misplacement {
    /// Returns the number of all copies.
    pub fn count(&self) -> usize {
        self.copies.values().sum()
    }
}

/// Returns the copies of such pools that are on the other kind of disk.
pub fn misplacement(map: &ClusterMap, kind: PoolKind) -> Misplacement {
    let mut found = Misplacement::default();
    if !map.has_kinds_of_disks() {
        return found;
    }
    for (id, pg) in map.pgs.iter().filter(|(id, _)| map.kind_of_pg(**id) == kind) {
        for from in misplaced_members(map, *id) {
            *found.copies.entry(from).or_default() += 1;
            let mut others = map.osds.iter().filter(|(osd, _)| !pg.members.contains(osd));
            found.movable += usize::from(others.any(|(_, to)| can_relieve(map, *id, from, to)));
        }
    }
    found
}

/// The copies of one kind of pool on one OSD, before and after all moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrivals {
    /// The OSD has so many copies now.
    pub present: u64,
    /// The OSD gets so many further copies.
    pub coming: u64,
    /// The OSD gives up so many copies.
    pub leaving: u64,
}

/// Forecasts the end of all moves that follow from a map, if absent members return, and no OSD is avoided.
pub fn arrivals(map: &ClusterMap) -> BTreeMap<(OsdId, PoolKind), Arrivals> {
    let mut future = map.clone();
    for pg in future.pgs.values_mut() {
        pg.joining.append(&mut pg.absent);
        for osd in places(pg) {
            future.osds.entry(osd).and_modify(|osd| osd.up = true);
        }
    }
    for osd in future.osds.values_mut() {
        osd.is_avoided = false;
    }
    for _ in 0..MAX_FORECAST_ROUNDS {
        if start_all_moves(&mut future) == 0 {
            break;
        }
        for pg in future.pgs.values_mut() {
            pg.members = places(pg).collect();
            pg.joining.clear();
            pg.leaving.clear();
        }
    }
    let mut found: BTreeMap<_, Arrivals> = BTreeMap::new();
    for (id, pg) in map.pgs.iter().filter(|(id, _)| map.kind_of_pg(**id) != PoolKind::External) {
        let kind = map.kind_of_pg(*id);
        let after = &future.pgs[id].members;
        let before = [&pg.members[..], &pg.absent].concat();
        for osd in &before {
            let counts = found.entry((*osd, kind)).or_default();
            counts.present += 1;
            counts.leaving += u64::from(!after.contains(osd));
        }
        for osd in after.iter().filter(|osd| !before.contains(osd)) {
            found.entry((*osd, kind)).or_default().coming += 1;
        }
    }
    found
}
