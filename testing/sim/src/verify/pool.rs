//! Check that all records and objects on the primaries form one tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::check::{Finding, TreeCheck};
use pando_mds_core::check::{InodeRecords, inode_in};
use pando_mds_core::pipeline::redo::{Position, decode_record};
use pando_mds_core::records::{Key, Pin, VersionKind};
use pando_osd::engine::Engine;
use pando_proto::generation::original_of_copy;
use pando_proto::ids::METADATA_POOL;
use pando_proto::mds::{
    DentryRecord, FenceRecord, InodeRecord, RedoRecord, RemovedNameRecord, Retention, SavedInodeRecord,
    ShardListRecord, UsageChangesRecord, UsageRecord,
};
use pando_proto::{Epoch, Ino, PgId, ShardId, SubtreeId};

use super::replicas::{engine_of, records};
use crate::shared_state::SharedState;

/// First byte of a record's engine key, before the shard.
const RECORD: u8 = 2;
/// First byte of a fence's key in its shard.
const FENCE: u8 = b'f';

/// Batch over several shards, whose redo record is in the first one (R5).
struct Redo {
    shard: ShardId,
    subtree: SubtreeId,
    position: Position,
    others: Vec<ShardId>,
}

/// All records and objects of the cluster.
#[derive(Default)]
pub(super) struct Pool {
    inodes: BTreeMap<Ino, InodeRecord>,
    dentries: BTreeMap<(Ino, Bytes), DentryRecord>,
    tree: TreeCheck,
    /// The records of the trashes. A doomed inode has no retention.
    kept: Vec<(Key, Option<Retention>)>,
    /// The inodes with an origin, each with its snapshot.
    origins: Vec<(Ino, u32)>,
    pins: Vec<Pin>,
    usages: BTreeMap<Ino, UsageRecord>,
    /// The subtree and the `counted_since` of each record `c/`.
    usage_changes: Vec<(SubtreeId, u64)>,
    orphans: BTreeSet<Ino>,
    /// The last numbers of the records `t/1`.
    ranges: BTreeSet<Ino>,
    /// The records `t/2` and `t/3`.
    clones: BTreeSet<Key>,
    purges: BTreeSet<Ino>,
    transactions: Vec<Key>,
    redos: Vec<Redo>,
    /// Shards that each subtree has listed.
    lists: BTreeMap<SubtreeId, BTreeSet<u32>>,
    /// Last applied batch of each subtree in each shard.
    applied: BTreeMap<(SubtreeId, ShardId), Position>,
    /// Objects that contain data, as (inode, index).
    objects: BTreeSet<(Ino, u64)>,
}

/// Visits each placement group with the engine of its primary, or with the bucket.
fn for_each_pg(
    shared: &SharedState,
    map: &ClusterMap,
    mut visit: impl FnMut(PgId, &dyn Engine) -> Result<(), String>,
) -> Result<(), String> {
    map.pgs.iter().try_for_each(|(id, pg)| {
        let primary = pg.members.first().ok_or_else(|| format!("{id} has no members"))?;
        let engine = engine_of(shared, map, *primary).ok_or_else(|| format!("{id}: there is no {primary}"))?;
        visit(*id, if pg.is_shared { &shared.bucket.content } else { &**engine })
    })
}

fn records_of_shards(engine: &dyn Engine, pg: PgId) -> Result<Vec<(Bytes, Bytes)>, String> {
    Ok(records(engine, pg, &[RECORD])?.into_iter().take_while(|(key, _)| key[0] == RECORD).collect())
}

/// Returns the shard of a stored key, and the key within that shard.
fn split_key(key: &Bytes) -> Option<(ShardId, Bytes)> {
    let &[_, high, low] = key.first_chunk()?;
    Some((ShardId(u16::from_be_bytes([high, low])), key.slice(3..)))
}

/// Returns the number of purge records.
pub(crate) fn count_purges(shared: &SharedState, map: &ClusterMap) -> Result<usize, String> {
    let mut count = 0;
    for_each_pg(shared, map, |id, engine| {
        let keys = records_of_shards(engine, id)?.into_iter().filter_map(|(key, _)| split_key(&key));
        count += keys.filter(|(shard, key)| matches!(Key::decode(*shard, key), Some(Key::Purge(_)))).count();
        Ok(())
    })?;
    Ok(count)
}

/// Returns the records and objects that exist only for snapshots and clones.
pub(crate) fn kept_for_snapshots(shared: &SharedState, map: &ClusterMap) -> Result<Vec<String>, String> {
    let mut kept = Vec::new();
    for_each_pg(shared, map, |id, engine| {
        let keys = records_of_shards(engine, id)?.into_iter().filter_map(|(key, _)| split_key(&key));
        let keys = keys.filter_map(|(shard, key)| Key::decode(shard, &key));
        let is_kept = |key: &Key| {
            matches!(
                key,
                Key::Version(..) | Key::NameVersion(..) | Key::Pin(_) | Key::Holdings | Key::Index(..) | Key::Range(_)
            ) || matches!(key, Key::ChangeMark(..))
        };
        kept.extend(keys.filter(is_kept).map(|key| format!("{key:?}")));
        let copies = objects_with_data(engine, id)?.into_iter().filter_map(|(ino, index)| original_of_copy(ino, index));
        kept.extend(copies.map(|(ino, index)| format!("a copy of object {index} of {ino}")));
        Ok(())
    })?;
    Ok(kept)
}

/// Returns the number of objects that contain data.
pub(crate) fn count_objects(shared: &SharedState, map: &ClusterMap) -> Result<usize, String> {
    let mut count = 0;
    for_each_pg(shared, map, |id, engine| {
        count += objects_with_data(engine, id)?.len();
        Ok(())
    })?;
    Ok(count)
}

fn objects_with_data(engine: &dyn Engine, pg: PgId) -> Result<Vec<(Ino, u64)>, String> {
    let listed = engine.list_objects(pg, None, usize::MAX).map_err(|error| error.to_string())?;
    let alive = listed.iter().filter(|(_, header)| !header.deleted && header.size > 0);
    Ok(alive.map(|(object, _)| (object.ino, object.index)).collect())
}

impl Pool {
    pub fn load(shared: &SharedState, map: &ClusterMap) -> Result<Self, String> {
        let mut pool = Self::default();
        for_each_pg(shared, map, |id, engine| {
            if id.pool == METADATA_POOL {
                return records_of_shards(engine, id)?.iter().try_for_each(|(key, value)| pool.add(key, value));
            }
            pool.objects.extend(objects_with_data(engine, id)?);
            Ok(())
        })?;
        Ok(pool)
    }

    fn add(&mut self, key: &Bytes, value: &Bytes) -> Result<(), String> {
        let (shard, key) = split_key(key).ok_or_else(|| format!("{key:?} is no key"))?;
        let failed = |error: pando_proto::Error| error.to_string();
        let decoded = Key::decode(shard, &key);
        if let Some(key) = &decoded {
            self.tree.add(key, value).map_err(failed)?;
            let origin = inode_in(key, value).map_err(failed)?.and_then(|inode| inode.origin);
            // Nobody reads a leftover.
            let sharer = InodeRecords::owner(key).filter(|_| !matches!(key, Key::Version(_, VersionKind::Leftover(_))));
            self.origins.extend(sharer.zip(origin.map(|origin| origin.snapshot)));
        }
        match decoded {
            Some(Key::Inode(ino)) => drop(self.inodes.insert(ino, decode_record(value).map_err(failed)?)),
            Some(Key::Dentry(dir, name)) => {
                self.dentries.insert((dir, name), decode_record(value).map_err(failed)?);
            }
            Some(Key::Orphan(ino)) => drop(self.orphans.insert(ino)),
            Some(Key::Purge(ino)) => drop(self.purges.insert(ino)),
            Some(Key::Redo(shard, subtree, epoch, batch)) => {
                let record: RedoRecord = decode_record(value).map_err(failed)?;
                let others = record.parts.iter().map(|part| ShardId(part.shard as u16)).collect();
                self.redos.push(Redo { shard, subtree, position: (epoch, batch), others });
            }
            Some(Key::ShardList(_, subtree)) => {
                let list: ShardListRecord = decode_record(value).map_err(failed)?;
                self.lists.insert(subtree, list.shards.into_iter().collect());
            }
            Some(key @ Key::Transaction(..)) => self.transactions.push(key),
            Some(Key::BackLink(..) | Key::Body(_) | Key::MovedBody(..) | Key::Completed(..)) => {}
            Some(Key::KeptBody { .. } | Key::Version(..) | Key::NameVersion(..) | Key::Holdings) => {}
            Some(Key::Index(..) | Key::ChangeMark(..)) => {}
            Some(key @ (Key::Clone(_) | Key::CloneEnd(_))) => drop(self.clones.insert(key)),
            Some(Key::Range(last)) => drop(self.ranges.insert(last)),
            Some(Key::Pin(pin)) => self.pins.push(pin),
            Some(Key::Usage(dir)) => drop(self.usages.insert(dir, decode_record(value).map_err(failed)?)),
            Some(key @ Key::RemovedName(..)) => {
                self.kept.push((key, decode_record::<RemovedNameRecord>(value).map_err(failed)?.retention));
            }
            Some(key @ Key::SavedInode(_)) => {
                let SavedInodeRecord { inode, is_doomed, .. } = decode_record(value).map_err(failed)?;
                self.kept.push((key, inode.and_then(|inode| Some(*inode.retention?)).filter(|_| !is_doomed)));
            }
            Some(Key::ChildUsage(..)) => {}
            Some(Key::UsageChanges(_, subtree, ..)) => {
                self.usage_changes.push((subtree, decode_record::<UsageChangesRecord>(value).map_err(failed)?.since));
            }
            Some(key @ Key::Log(..)) => return Err(format!("R36: {key:?} is left")),
            None => self.add_fence(shard, &key, value)?,
        }
        Ok(())
    }

    fn add_fence(&mut self, shard: ShardId, key: &Bytes, value: &Bytes) -> Result<(), String> {
        let number = key.strip_prefix(&[FENCE]).and_then(|rest| rest.try_into().ok()).map(u64::from_be_bytes);
        let subtree = SubtreeId(number.ok_or_else(|| format!("{key:?} is no key"))?);
        let fence: FenceRecord = decode_record(value).map_err(|error| error.to_string())?;
        self.applied.insert((subtree, shard), (Epoch(fence.applied_epoch), fence.applied_batch));
        Ok(())
    }

    /// R127: each stored directory with a range has its record, and no other record is left.
    fn check_ranges(&self) -> Result<(), String> {
        let ranges = self.inodes.values().filter_map(|inode| Some(inode.origin.as_ref()?.range?.last()));
        let ranges: BTreeSet<Ino> = ranges.collect();
        if ranges == self.ranges { Ok(()) } else { Err(format!("R127: {ranges:?} have the records {:?}", self.ranges)) }
    }

    /// R128: each clone and each end has its record, and no other record is left.
    fn check_clones(&self) -> Result<(), String> {
        let mut expected = BTreeSet::new();
        for (ino, inode) in self.inodes.iter().filter(|(_, inode)| !inode.dead) {
            let Some(state) = &inode.clone_state else { continue };
            expected.insert(Key::Clone(*ino));
            expected.extend(state.end.as_ref().map(|_| Key::CloneEnd(*ino)));
        }
        if expected == self.clones { Ok(()) } else { Err(format!("R128: {:?} instead of {expected:?}", self.clones)) }
    }

    pub fn check(mut self, map: &ClusterMap) -> Result<(), String> {
        self.check_tree()?;
        self.check_kinds()?;
        self.check_ranges()?;
        self.check_clones()?;
        self.check_trash(map)?;
        self.check_pins(map)?;
        self.check_forest(map)?;
        // A crash just before the end of the counting leaves void records.
        for (subtree, since) in &self.usage_changes {
            if map.successor(*subtree).is_some_and(|id| map.subtrees[&id].counted_since.0 == *since) {
                return Err(format!("R96: changes of {subtree} are not applied"));
            }
        }
        super::usage::check(map, &self.inodes, &self.usages)?;
        self.check_batches(map)
    }

    /// Checks that nothing is missing, and that nothing is left over (I6, I7, R15).
    fn check_tree(&mut self) -> Result<(), String> {
        let mut tree = std::mem::take(&mut self.tree);
        if let Some(finding) = tree.end_records().into_iter().next() {
            return Err(format!("I6: {finding}"));
        }
        if let Some(ino) = self.orphans.first() {
            return Err(format!("I7: orphan {ino} was not removed"));
        }
        if let Some(ino) = self.purges.first() {
            return Err(format!("I7: {ino} was not purged"));
        }
        match self.objects.iter().find(|(ino, index)| !tree.add_object(*ino, *index)) {
            Some((ino, index)) => Err(format!("I7: {}", Finding::LeakedObject(*ino, *index))),
            None => Ok(()),
        }
    }

    /// Checks that the sweep has deleted all entries that the map has ended (R100).
    fn check_trash(&self, map: &ClusterMap) -> Result<(), String> {
        match self.kept.iter().find(|(_, retention)| !retention.is_some_and(|it| map.trash_keeps(&it, it.removed_at))) {
            Some((key, _)) => Err(format!("R100: {key:?} was not swept")),
            None => Ok(()),
        }
    }

    /// Checks that each origin has a pin, and that the map still has its snapshot (R108).
    fn check_pins(&self, map: &ClusterMap) -> Result<(), String> {
        for (ino, snapshot) in &self.origins {
            let covers =
                |pin: &Pin| pin.snapshot == *snapshot && (pin.first.0..pin.first.0 + pin.count).contains(&ino.0);
            if !self.pins.iter().any(covers) || *snapshot > 0 && map.all_snapshots().all(|it| it.number != *snapshot) {
                return Err(format!("R108: nothing keeps snapshot {snapshot}, which {ino} shares"));
            }
        }
        Ok(())
    }

    /// Checks that the names say the right kind of their inodes.
    fn check_kinds(&self) -> Result<(), String> {
        for ((dir, name), dentry) in &self.dentries {
            let ino = Ino(dentry.ino);
            let inode = self.inodes.get(&ino).ok_or_else(|| format!("I6: {ino} is not there"))?;
            if inode.kind != dentry.kind {
                return Err(format!("R15: {} in {dir} says that {ino} is {:?}", name.escape_ascii(), dentry.kind()));
            }
        }
        Ok(())
    }

    /// Checks that the subtrees in the map agree with the names (R15, R17).
    fn check_forest(&self, map: &ClusterMap) -> Result<(), String> {
        let roots: BTreeMap<Ino, SubtreeId> = map.subtrees.iter().map(|(id, subtree)| (subtree.root, *id)).collect();
        if roots.len() != map.subtrees.len() {
            return Err("R15: two subtrees have one root".to_owned());
        }
        for (id, subtree) in &map.subtrees {
            let Some(dir) = subtree.parent_dir else { continue };
            let dentry = self.dentries.get(&(dir, Bytes::copy_from_slice(&subtree.name)));
            if dentry.map(|dentry| Ino(dentry.ino)) != Some(subtree.root) {
                return Err(format!("R17: the name of {id} does not lead to its root: {subtree:?}"));
            }
            let mut at = dir;
            while !roots.contains_key(&at) {
                at = self.inodes.get(&at).map(|inode| Ino(inode.parent)).ok_or("I6: a directory is not there")?;
            }
            if roots.get(&at).copied() != subtree.parent {
                return Err(format!("R15: {id} hangs below {:?}: {subtree:?}", roots.get(&at)));
            }
        }
        Ok(())
    }

    /// Checks that no transaction is open, that all batches are complete, and that all used shards are listed (R3, R5,
    /// R18).
    fn check_batches(&self, map: &ClusterMap) -> Result<(), String> {
        if let Some(key) = self.transactions.first() {
            return Err(format!("R18: {key:?} is left"));
        }
        for redo in &self.redos {
            let lacks = |shard: &&ShardId| self.applied.get(&(redo.subtree, **shard)) < Some(&redo.position);
            if let Some(shard) = redo.others.iter().find(lacks) {
                let Redo { shard: first, subtree, position, .. } = redo;
                return Err(format!("R5: batch {position:?} of {subtree} is in {first:?} and not in {shard:?}"));
            }
        }
        for (id, shard) in self.applied.iter().filter(|(_, applied)| applied.1 > 0).map(|(key, _)| key) {
            let Some(subtree) = map.subtrees.get(id) else { continue };
            let listed = self.lists.get(id).is_some_and(|list| list.contains(&u32::from(shard.0)));
            if !listed && subtree.root.shard() != *shard {
                return Err(format!("R3: {id} uses {shard:?}, which it has not listed"));
            }
        }
        Ok(())
    }
}
