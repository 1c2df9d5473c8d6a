//! The comparison of the placement groups of the metadata pool by the free space of their disks (R82).
//!
//! The *room* of a disk is its free part, from 0 to 1. Data fill all disks by the same part, so disks with equal room
//! become full together. The room of a placement group is the harmonic mean over its members. It falls with each
//! member, and most with the fullest one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_cluster_map::{ClusterMap, PoolKind};
use pando_proto::ids::METADATA_POOL;
use pando_proto::random::mix;
use pando_proto::{OsdId, PgId, ShardId, SubtreeId};

/// A placement group with less than this part of the mean room is crowded.
const CROWDED_RATIO: f64 = 0.9;
/// A fill shard is given up below this part of the mean room.
const FILL_RATIO: f64 = 0.95;
/// A disk is overfull if it has less than this part of the mean room, and lacks so much room. The second limit keeps
/// bodies from moving while all disks are nearly full.
const OVERFULL_RATIO: f64 = 0.8;
const MIN_LACKING_ROOM: f64 = 0.05;
/// Relief brings a disk to this part of the mean room.
const RELIEVED_RATIO: f64 = 0.95;
/// A subtree alternates between so many fill shards while they have room. Each takeover reads all its shards.
const MAX_SHARDS_IN_TURN: usize = 16;
/// The room of a full disk. It is not 0, so that placement groups with full members can be compared.
const LEAST_ROOM: f64 = 0.001;

/// The space of the disk of an OSD.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Disk {
    fn room(self) -> f64 {
        (self.free_bytes as f64 / self.total_bytes.max(1) as f64).max(LEAST_ROOM)
    }
}

/// See the [module](self). The default has no choice.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The used shards that get no new inodes and bodies.
    pub crowded: Arc<BTreeSet<ShardId>>,
    /// The crowded shards whose bodies move elsewhere.
    pub overfull: BTreeSet<ShardId>,
    /// The bytes that have to leave the overfull disks.
    pub(super) lacking_bytes: u64,
    /// The direct shards that can become fill shards.
    roomy: Vec<ShardId>,
    /// The direct shards that can stay fill shards.
    sufficient: BTreeSet<ShardId>,
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0), |(sum, count), value| (sum + value, count + 1));
    (count > 0).then(|| sum / f64::from(count))
}

impl Survey {
    pub(super) fn of(map: &ClusterMap, disks: &BTreeMap<OsdId, Disk>) -> Self {
        let pgs = || map.pgs.iter().filter(|(id, _)| id.pool == METADATA_POOL);
        // R143: the room of a hard disk that stands in for an SSD must not attract files.
        let is_meant = |osd: &OsdId| map.osds.get(osd).is_none_or(|osd| osd.is_meant_for(PoolKind::Metadata));
        let usual_room =
            mean(disks.iter().filter(|(osd, _)| is_meant(osd)).map(|(_, disk)| disk.room())).unwrap_or(1.0);
        let room_of_osd =
            |osd: &OsdId| Some(disks.get(osd)?.room().min(if is_meant(osd) { f64::MAX } else { usual_room }));
        let room_of = |members: &[OsdId]| mean(members.iter().filter_map(room_of_osd).map(f64::recip)).map(f64::recip);
        let rooms: BTreeMap<PgId, f64> = pgs().filter_map(|(id, pg)| Some((*id, room_of(&pg.members)?))).collect();
        let Some(mean_room) = mean(rooms.values().copied()) else { return Self::default() };

        // A placement group that lacks a copy gets nothing that it could avoid.
        let whole = || rooms.iter().filter(|(id, _)| map.pg_state(**id) == pando_cluster_map::PgState::Healthy);
        let best_room = whole().map(|(_, room)| *room).fold(0.0, f64::max);
        let shards_with = |least: f64| {
            let least = least.min(best_room).max(CROWDED_RATIO * mean_room);
            whole().filter(move |(_, room)| **room >= least).map(|(id, _)| ShardId::direct(id.index))
        };
        let is_crowded =
            |shard: &ShardId| rooms.get(&map.pg_of_shard(*shard)).is_some_and(|room| *room < CROWDED_RATIO * mean_room);
        let crowded: BTreeSet<ShardId> = map.used_shards().into_iter().filter(is_crowded).collect();

        let mut lacking = lacking_bytes(map, disks);
        // Running moves free the space of disks by themselves. One to an overfull disk may never end.
        let moving = map.pgs.values().filter(|pg| pg.joining.iter().chain(&pg.leaving).any(is_meant));
        if moving.flat_map(|pg| &pg.joining).any(|osd| !lacking.contains_key(osd)) {
            lacking.clear();
        }
        let is_overfull = |shard: &&ShardId| {
            map.pgs
                .get(&map.pg_of_shard(**shard))
                .is_some_and(|pg| pg.members.iter().any(|osd| lacking.contains_key(osd)))
        };
        let overfull: BTreeSet<ShardId> = crowded.iter().filter(is_overfull).copied().collect();
        // A body leaves all members of its group, which may all be overfull.
        let copies = map.pg_size(PgId { pool: METADATA_POOL, index: 0 }).min(lacking.len()).max(1) as u64;
        Self {
            lacking_bytes: if overfull.is_empty() { 0 } else { lacking.values().sum::<u64>() / copies },
            crowded: Arc::new(crowded),
            overfull,
            roomy: shards_with(mean_room).collect(),
            sufficient: shards_with(FILL_RATIO * mean_room).collect(),
        }
    }

    /// Returns true if a shard has enough room to stay a fill shard.
    pub fn can_fill(&self, shard: ShardId) -> bool {
        self.sufficient.contains(&shard)
    }

    /// Returns the fill shard for a subtree's choice with this number. Each subtree has its own order of the shards, and
    /// takes the first ones in turn.
    pub fn choose_fill_shard(&self, subtree: SubtreeId, choice: u64) -> Option<ShardId> {
        let mut shards = self.roomy.clone();
        shards.sort_unstable_by_key(|shard| mix(mix(subtree.0) ^ u64::from(shard.0)));
        shards.truncate(MAX_SHARDS_IN_TURN);
        shards.get(choice.checked_rem(shards.len() as u64)? as usize).copied()
    }
}

/// Returns the overfull disks, each with the bytes that it has to lose.
fn lacking_bytes(map: &ClusterMap, disks: &BTreeMap<OsdId, Disk>) -> BTreeMap<OsdId, u64> {
    let used =
        || disks.iter().filter(|(id, _)| map.osds.get(id).is_some_and(|osd| osd.up && osd.takes(PoolKind::Metadata)));
    let sum = |bytes: fn(&Disk) -> u64| used().fold(0, |sum: u64, (_, disk)| sum.saturating_add(bytes(disk)));
    let mean_room = Disk { free_bytes: sum(|disk| disk.free_bytes), total_bytes: sum(|disk| disk.total_bytes) }.room();
    let overfull = used()
        .filter(|(_, disk)| disk.room() < OVERFULL_RATIO * mean_room && mean_room - disk.room() >= MIN_LACKING_ROOM);
    overfull
        .map(|(id, disk)| (*id, ((RELIEVED_RATIO * mean_room - disk.room()) * disk.total_bytes as f64) as u64))
        .collect()
}

#[cfg(test)]
mod tests;
