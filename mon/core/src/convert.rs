//! Conversion between the map and its protobuf form, `pando.mon.v1.ClusterMap`. All values from other processes are
//! checked here.

mod osd;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::access::AccessList;
use pando_proto::ids::{METADATA_POOL, SHARDS};
use pando_proto::{ClientId, Epoch, Error, Ino, OsdId, PgId, PoolId, Rank, Reason, ShardId, SubtreeId, mon};

use crate::history::History;
use crate::map::{
    ClusterMap, Decision, InoGrant, Lineage, Mon, Osd, Pg, Pool, PreviousLeaseLength, RankInfo, Session, Subtree,
    Transaction, TransactionId,
};
use crate::snapshots::Snapshots;
use crate::table::Table;
use crate::token_expiry::TokenExpiry;

/// Reason why a received map is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapError {
    /// An id has the wrong length.
    #[error("the {what} in the cluster map has {got} bytes instead of 16")]
    BadId {
        /// Name of the field.
        what: &'static str,
        /// Received length in bytes.
        got: usize,
    },
    /// A value is out of range.
    #[error("the cluster map has a {what} out of range: {value}")]
    OutOfRange {
        /// Name of the field.
        what: &'static str,
        /// Received value.
        value: u64,
    },
    /// Two entries have the same key.
    #[error("the cluster map lists {what} {id} twice")]
    Duplicate {
        /// Kind of the entry.
        what: &'static str,
        /// Key of the entry.
        id: String,
    },
    /// An entry refers to another one that does not exist.
    #[error("the cluster map names {what} {id}, which it does not list")]
    Dangling {
        /// Kind of the entry.
        what: &'static str,
        /// Key of the entry.
        id: String,
    },
    /// The parents of subtrees form a cycle.
    #[error("the cluster map has subtrees that contain each other")]
    Cycle,
    /// The message contains no map.
    #[error("the answer holds no cluster map")]
    Missing,
}

impl From<MapError> for Error {
    fn from(error: MapError) -> Self {
        Self::new(Reason::InvalidRequest, error.to_string())
    }
}

/// Reads an id of 16 bytes.
pub(crate) fn id16(what: &'static str, bytes: &[u8]) -> Result<[u8; 16], MapError> {
    bytes.try_into().map_err(|_| MapError::BadId { what, got: bytes.len() })
}

fn narrow<T: TryFrom<u64>>(what: &'static str, value: u64) -> Result<T, MapError> {
    T::try_from(value).map_err(|_| MapError::OutOfRange { what, value })
}

fn shard(value: u32) -> Result<ShardId, MapError> {
    if value >= SHARDS {
        return Err(MapError::OutOfRange { what: "shard", value: u64::from(value) });
    }
    narrow("shard", u64::from(value)).map(ShardId)
}

fn ino(value: u64) -> Result<Ino, MapError> {
    let ino = Ino(value);
    ino.is_valid().then_some(ino).ok_or(MapError::OutOfRange { what: "ino", value })
}

fn insert<K: Ord + Copy + std::fmt::Debug, V: Clone>(
    into: &mut Table<K, V>,
    what: &'static str,
    key: K,
    value: V,
) -> Result<(), MapError> {
    once(what, &key, into.insert(key, value))
}

/// Refuses an entry that has replaced another one.
fn once<V>(what: &'static str, key: &impl std::fmt::Debug, replaced: Option<V>) -> Result<(), MapError> {
    replaced.map_or(Ok(()), |_| Err(MapError::Duplicate { what, id: format!("{key:?}") }))
}

impl ClusterMap {
    /// Converts to the protobuf form.
    pub fn to_proto(&self) -> mon::ClusterMap {
        mon::ClusterMap {
            cluster_id: Bytes::copy_from_slice(&self.cluster_id),
            epoch: self.epoch.0,
            osds: self.osds.iter().map(|(id, osd)| osd.to_proto(*id)).collect(),
            pools: self.pools.iter().map(|(id, pool)| pool.to_proto(*id)).collect(),
            pgs: self.pgs.iter().map(|(id, pg)| pg.to_proto(*id)).collect(),
            ranks: self.ranks.iter().map(|(id, rank)| rank.to_proto(*id)).collect(),
            subtrees: self.subtrees.iter().map(|(id, subtree)| subtree.to_proto(*id)).collect(),
            sessions: self.sessions.iter().map(|(id, session)| session.to_proto(*id)).collect(),
            next_client_id: self.next_client_id,
            next_subtree_id: self.next_subtree_id,
            settings: settings_to_proto(&self.settings),
            mons: self.mons.iter().map(|(id, mon)| mon.to_proto(*id)).collect(),
            ino_cursors: (self.ino_cursors.iter())
                .map(|(shard, next)| mon::InoCursor { shard: u32::from(shard.0), next: *next })
                .collect(),
            shard_bindings: (self.shard_bindings.iter())
                .map(|(shard, index)| mon::ShardBinding { shard: u32::from(shard.0), pg_index: *index })
                .collect(),
            lineage: self.lineage.iter().map(Lineage::to_proto).collect(),
            next_osd_id: self.next_osd_id,
            ino_grants: self.ino_grants.iter().map(InoGrant::to_proto).collect(),
            expected_osds: self.expected_osds,
            rank_incarnation_floor: self.rank_incarnation_floor,
            transactions: self.transactions.iter().map(|(id, known)| known.to_proto(*id)).collect(),
            longer_lease: self.longer_lease.map(PreviousLeaseLength::to_proto),
            stores: (self.stores.version > 0).then(|| self.stores.clone()),
            feature_level: self.feature_level,
            history: self.history.to_proto(),
            token_expiry: self.token_expiry.to_proto(),
            scrub_round: self.scrub_round,
            trash: self.trash.clone(),
            snapshots: self.snapshots.as_deref().map(Snapshots::to_proto),
            first_metadata_pgs: self.first_metadata_pgs,
            access: (*self.access != AccessList::default()).then(|| self.access.to_proto()),
            token_key: self.token_key.clone(),
            reduced_for: self.reduced_for.map_or(0, |client| client.0),
        }
    }

    /// Converts from the protobuf form.
    ///
    /// # Errors
    /// The map is invalid: see [`MapError`].
    pub fn from_proto(proto: &mon::ClusterMap) -> Result<Self, MapError> {
        let map = Self::from_partial_proto(proto)?;
        map.check_placement()?;
        let parents = map.subtrees.values().filter_map(|subtree| subtree.parent);
        map.check_parents(parents)?;
        if !map.subtrees_are_a_forest() {
            return Err(MapError::Cycle);
        }
        Ok(map)
    }

    /// Converts a map whose entries may refer to others that it does not list.
    pub(crate) fn from_partial_proto(proto: &mon::ClusterMap) -> Result<Self, MapError> {
        let mut map = Self {
            cluster_id: id16("cluster id", &proto.cluster_id)?,
            epoch: Epoch(proto.epoch),
            next_client_id: proto.next_client_id,
            next_subtree_id: proto.next_subtree_id,
            next_osd_id: proto.next_osd_id,
            expected_osds: proto.expected_osds,
            rank_incarnation_floor: proto.rank_incarnation_floor,
            longer_lease: proto.longer_lease.as_ref().map(PreviousLeaseLength::from_proto),
            stores: proto.stores.clone().unwrap_or_default(),
            feature_level: proto.feature_level,
            history: proto.history.as_ref().map(History::from_proto).unwrap_or_default(),
            scrub_round: proto.scrub_round,
            trash: proto.trash.clone(),
            snapshots: proto.snapshots.as_ref().map(|snapshots| Arc::new(Snapshots::from_proto(snapshots))),
            first_metadata_pgs: proto.first_metadata_pgs,
            access: Arc::new(proto.access.as_ref().map(AccessList::from_proto).unwrap_or_default()),
            token_key: proto.token_key.clone(),
            reduced_for: (proto.reduced_for != 0).then_some(ClientId(proto.reduced_for)),
            token_expiry: proto.token_expiry.map(TokenExpiry::from_proto).unwrap_or_default(),
            lineage: proto.lineage.iter().map(Lineage::from_proto).collect(),
            ino_grants: proto.ino_grants.iter().map(InoGrant::from_proto).collect::<Result<_, _>>()?,
            ..Self::default()
        };
        map.read_data_tier(proto)?;
        map.read_metadata_tier(proto)?;
        for session in &proto.sessions {
            insert(&mut map.sessions, "client", ClientId(session.client_id), Session::from_proto(session)?)?;
        }
        for transaction in &proto.transactions {
            let (id, known) = Transaction::from_proto(transaction)?;
            insert(&mut map.transactions, "transaction", id, known)?;
        }
        for setting in &proto.settings {
            once("setting", &setting.name, map.settings.insert(setting.name.clone(), setting.value.clone()))?;
        }
        for mon in &proto.mons {
            once("mon", &mon.id, map.mons.insert(mon.id, Mon::from_proto(mon)))?;
        }
        Ok(map)
    }

    /// Converts from an optional protobuf field.
    pub fn from_proto_field(proto: Option<&mon::ClusterMap>) -> Result<Self, MapError> {
        Self::from_proto(proto.ok_or(MapError::Missing)?)
    }

    fn read_data_tier(&mut self, proto: &mon::ClusterMap) -> Result<(), MapError> {
        for osd in &proto.osds {
            insert(&mut self.osds, "OSD", OsdId(osd.id), Osd::from_proto(osd)?)?;
        }
        for pool in &proto.pools {
            once("pool", &PoolId(pool.id), self.pools.insert(PoolId(pool.id), Pool::from_proto(pool)?))?;
        }
        for pg in &proto.pgs {
            let id = PgId { pool: PoolId(pg.pool), index: pg.index };
            insert(&mut self.pgs, "PG", id, Pg::from_proto(pg))?;
        }
        Ok(())
    }

    fn read_metadata_tier(&mut self, proto: &mon::ClusterMap) -> Result<(), MapError> {
        for rank in &proto.ranks {
            insert(&mut self.ranks, "rank", Rank(rank.rank), RankInfo::from_proto(rank)?)?;
        }
        for subtree in &proto.subtrees {
            insert(&mut self.subtrees, "subtree", SubtreeId(subtree.id), Subtree::from_proto(subtree)?)?;
        }
        for cursor in &proto.ino_cursors {
            insert(&mut self.ino_cursors, "ino cursor", shard(cursor.shard)?, cursor.next)?;
        }
        for binding in &proto.shard_bindings {
            insert(&mut self.shard_bindings, "shard binding", shard(binding.shard)?, binding.pg_index)?;
        }
        Ok(())
    }

    /// Makes those checks of [`from_proto`](Self::from_proto) that the changes since a valid map call for.
    pub(crate) fn check_references_since(&self, older: &Self) -> Result<(), MapError> {
        let has_same_groups = self.pools == older.pools && self.pgs == older.pgs;
        if !has_same_groups || self.osds != older.osds || self.shard_bindings != older.shard_bindings {
            self.check_placement()?;
        }
        if self.subtrees.removed_since(&older.subtrees).next().is_some() {
            self.check_parents(self.subtrees.values().filter_map(|subtree| subtree.parent))?;
        }
        let changed = || self.subtrees.changed_since(&older.subtrees);
        self.check_parents(changed().filter_map(|(_, subtree)| subtree.parent))?;
        // A new cycle has a changed subtree in it.
        let is_rooted = |id: &SubtreeId| self.with_ancestors(*id).any(|above| self.subtrees[&above].parent.is_none());
        if changed().all(|(id, _)| is_rooted(id)) { Ok(()) } else { Err(MapError::Cycle) }
    }

    fn check_parents(&self, mut parents: impl Iterator<Item = SubtreeId>) -> Result<(), MapError> {
        let missing = parents.find(|parent| !self.subtrees.contains_key(parent));
        missing.map_or(Ok(()), |parent| Err(MapError::Dangling { what: "subtree", id: parent.to_string() }))
    }

    fn check_placement(&self) -> Result<(), MapError> {
        for (id, pg) in &self.pgs {
            let pool = self.pools.get(&id.pool);
            if pool.is_none_or(|pool| id.index >= pool.pg_count) {
                return Err(MapError::Dangling { what: "the pool of PG", id: id.to_string() });
            }
            let named = pg.members.iter().chain(&pg.joining).chain(&pg.absent).chain(&pg.leaving);
            if let Some(osd) = named.into_iter().find(|osd| !self.osds.contains_key(osd)) {
                return Err(MapError::Dangling { what: "OSD", id: osd.to_string() });
            }
        }
        let pgs = self.pools.get(&METADATA_POOL).map_or(0, |pool| pool.pg_count);
        if let Some(index) = self.shard_bindings.values().find(|index| **index >= pgs) {
            return Err(MapError::Dangling { what: "metadata PG", id: index.to_string() });
        }
        Ok(())
    }
}

/// Converts settings to the protobuf form.
fn settings_to_proto(settings: &BTreeMap<String, String>) -> Vec<mon::Setting> {
    settings.iter().map(|(name, value)| mon::Setting { name: name.clone(), value: value.clone() }).collect()
}

fn raw(osds: &[OsdId]) -> Vec<u32> {
    osds.iter().map(|osd| osd.0).collect()
}

fn typed(osds: &[u32]) -> Vec<OsdId> {
    osds.iter().copied().map(OsdId).collect()
}

fn bad_state(what: &'static str, value: i32) -> MapError {
    MapError::OutOfRange { what, value: u64::from(value.unsigned_abs()) }
}

impl Pool {
    fn to_proto(&self, id: PoolId) -> mon::Pool {
        let kind = if id == METADATA_POOL { mon::PoolKind::Metadata } else { mon::PoolKind::Data };
        mon::Pool {
            id: id.0,
            name: self.name.clone(),
            kind: kind.into(),
            size: self.size,
            min_size: self.min_size,
            pg_count: self.pg_count,
        }
    }

    fn from_proto(proto: &mon::Pool) -> Result<Self, MapError> {
        if proto.pg_count == 0 {
            return Err(MapError::OutOfRange { what: "PG count", value: 0 });
        }
        Ok(Self { name: proto.name.clone(), size: proto.size, min_size: proto.min_size, pg_count: proto.pg_count })
    }
}

impl Pg {
    /// Converts to the protobuf form.
    pub fn to_proto(&self, id: PgId) -> mon::PlacementGroup {
        mon::PlacementGroup {
            pool: id.pool.0,
            index: id.index,
            config: self.config,
            members: raw(&self.members),
            joining: raw(&self.joining),
            absent: raw(&self.absent),
            leaving: raw(&self.leaving),
            forgiven: self.forgiven,
            checked: self.checked,
            loss_number: self.loss_number,
            marked_in: self.marked_in.0,
            is_shared: self.is_shared,
            has_database: self.has_database,
        }
    }

    fn from_proto(proto: &mon::PlacementGroup) -> Self {
        Self {
            config: proto.config,
            members: typed(&proto.members),
            joining: typed(&proto.joining),
            absent: typed(&proto.absent),
            leaving: typed(&proto.leaving),
            forgiven: proto.forgiven,
            checked: proto.checked,
            loss_number: proto.loss_number,
            marked_in: Epoch(proto.marked_in),
            is_shared: proto.is_shared,
            has_database: proto.has_database,
        }
    }
}

impl RankInfo {
    /// Converts to the protobuf form.
    pub fn to_proto(&self, rank: Rank) -> mon::Rank {
        let state = if self.up { mon::RankState::Up } else { mon::RankState::Down };
        mon::Rank {
            rank: rank.0,
            address: self.address.clone(),
            state: state.into(),
            incarnation: self.incarnation,
            boot_id: self.boot_id.clone().into(),
            draining: self.draining,
            host: self.host.clone(),
        }
    }

    fn from_proto(proto: &mon::Rank) -> Result<Self, MapError> {
        Ok(Self {
            address: proto.address.clone(),
            up: match proto.state() {
                mon::RankState::Up => true,
                mon::RankState::Down => false,
                mon::RankState::Unspecified => return Err(bad_state("rank state", proto.state)),
            },
            incarnation: proto.incarnation,
            boot_id: proto.boot_id.to_vec(),
            draining: proto.draining,
            host: proto.host.clone(),
        })
    }
}

impl Subtree {
    /// Converts to the protobuf form.
    pub fn to_proto(&self, id: SubtreeId) -> mon::Subtree {
        mon::Subtree {
            id: id.0,
            root_ino: self.root.0,
            parent: self.parent.map_or(0, |parent| parent.0),
            owner: self.owner.0,
            epoch: self.epoch.0,
            path_hint: self.path_hint.clone().into(),
            path: String::new(),
            move_id: self.move_id,
            parent_dir: self.parent_dir.map_or(0, |dir| dir.0),
            name: self.name.clone().into(),
            route: self.route,
            moving_to: self.moving_to.0,
            pin: self.pin.map(|rank| rank.0),
            split_from: self.split_from.map_or(0, |(subtree, _)| subtree.0),
            split_epoch: self.split_from.map_or(0, |(_, epoch)| epoch.0),
            spread: self.spread,
            last_move: self.last_move,
            automatic: self.automatic,
            since: self.since.0,
            taken_from: self.taken_from.map(|rank| rank.0),
            inherited_limit: self.inherited_limit.map(|(bytes, _)| bytes),
            limit_directory: self.inherited_limit.map_or(0, |(_, directory)| directory.0),
            quota: self.quota.is_set().then_some(self.quota),
            reached: self.reached.is_any().then_some(self.reached),
            is_tracked: self.is_tracked,
            counted_since: self.counted_since.0,
            trash_seconds: self.trash_seconds,
            emptied_at: self.emptied_at.0,
            trash_expires_early: self.trash_expires_early,
            trash_dropped_until: self.trash_dropped_until,
            parent_dir_path: self.parent_dir_path.clone().into(),
            standing: self.standing.into(),
            expiry: self.expiry.as_deref().cloned(),
            expiry_since: self.expiry_since.0,
        }
    }

    fn from_proto(proto: &mon::Subtree) -> Result<Self, MapError> {
        Ok(Self {
            root: ino(proto.root_ino)?,
            parent: (proto.parent != 0).then_some(SubtreeId(proto.parent)),
            owner: Rank(proto.owner),
            epoch: Epoch(proto.epoch),
            path_hint: proto.path_hint.to_vec(),
            move_id: proto.move_id,
            moving_to: Rank(proto.moving_to),
            parent_dir: (proto.parent_dir != 0).then(|| ino(proto.parent_dir)).transpose()?,
            name: proto.name.to_vec(),
            route: proto.route,
            pin: proto.pin.map(Rank),
            split_from: (proto.split_from != 0).then_some((SubtreeId(proto.split_from), Epoch(proto.split_epoch))),
            spread: proto.spread,
            last_move: proto.last_move,
            automatic: proto.automatic,
            since: Epoch(proto.since),
            taken_from: proto.taken_from.map(Rank),
            inherited_limit: proto.inherited_limit.map(|bytes| Ok((bytes, ino(proto.limit_directory)?))).transpose()?,
            quota: proto.quota.unwrap_or_default(),
            reached: proto.reached.unwrap_or_default(),
            is_tracked: proto.is_tracked,
            counted_since: Epoch(proto.counted_since),
            trash_seconds: proto.trash_seconds,
            emptied_at: Epoch(proto.emptied_at),
            trash_expires_early: proto.trash_expires_early,
            trash_dropped_until: proto.trash_dropped_until,
            parent_dir_path: proto.parent_dir_path.to_vec(),
            standing: proto.standing.into(),
            expiry: proto.expiry.clone().map(Into::into),
            expiry_since: Epoch(proto.expiry_since),
        })
    }
}

impl Transaction {
    fn to_proto(&self, id: TransactionId) -> mon::Transaction {
        mon::Transaction {
            id: Some(id.to_proto()),
            decision: self.decision.to_proto().into(),
            participants: self.participants.iter().map(|subtree| subtree.0).collect(),
            finished: self.finished.iter().map(|subtree| subtree.0).collect(),
        }
    }

    fn from_proto(proto: &mon::Transaction) -> Result<(TransactionId, Self), MapError> {
        let id = proto.id.as_ref().ok_or(MapError::OutOfRange { what: "transaction id", value: 0 })?;
        let decision = Decision::from_proto(proto.decision());
        let decision = decision.ok_or_else(|| bad_state("decision", proto.decision))?;
        let subtrees = |ids: &[u64]| -> BTreeSet<SubtreeId> { ids.iter().copied().map(SubtreeId).collect() };
        let known = Self { decision, participants: subtrees(&proto.participants), finished: subtrees(&proto.finished) };
        Ok((TransactionId::from_proto(id), known))
    }
}

impl TransactionId {
    /// Converts to the protobuf form.
    pub fn to_proto(self) -> mon::TransactionId {
        mon::TransactionId { coordinator: self.coordinator.0, epoch: self.epoch.0, number: self.number }
    }

    /// Converts from the protobuf form.
    pub fn from_proto(proto: &mon::TransactionId) -> Self {
        Self { coordinator: SubtreeId(proto.coordinator), epoch: Epoch(proto.epoch), number: proto.number }
    }
}

impl Decision {
    /// Converts to the protobuf form.
    pub fn to_proto(self) -> mon::Decided {
        match self {
            Self::Aborted => mon::Decided::Aborted,
            Self::Committed => mon::Decided::Committed,
            Self::Cycle => mon::Decided::Cycle,
        }
    }

    /// Converts from the protobuf form. `None` for a value that only newer versions know.
    pub fn from_proto(proto: mon::Decided) -> Option<Self> {
        Some(match proto {
            mon::Decided::Aborted => Self::Aborted,
            mon::Decided::Committed => Self::Committed,
            mon::Decided::Cycle => Self::Cycle,
            mon::Decided::Unspecified => return None,
        })
    }
}

impl Lineage {
    fn to_proto(&self) -> mon::Lineage {
        mon::Lineage {
            child: self.child.0,
            parent: self.parent.0,
            map_epoch: self.epoch.0,
            merged: self.merged,
            child_fence: self.child_fence.0,
            child_root: self.child_root.0,
            is_settled: self.is_settled,
        }
    }

    fn from_proto(proto: &mon::Lineage) -> Self {
        Self {
            child: SubtreeId(proto.child),
            parent: SubtreeId(proto.parent),
            epoch: Epoch(proto.map_epoch),
            merged: proto.merged,
            child_fence: Epoch(proto.child_fence),
            child_root: Ino(proto.child_root),
            is_settled: proto.is_settled,
        }
    }
}

impl Mon {
    /// Converts to the protobuf form.
    pub fn to_proto(&self, id: u64) -> mon::Mon {
        mon::Mon { id, address: self.address.clone(), raft_id: Some(self.raft_id) }
    }

    fn from_proto(proto: &mon::Mon) -> Self {
        let legacy = Self::legacy(proto.id, proto.address.clone());
        Self { raft_id: proto.raft_id.unwrap_or(legacy.raft_id), ..legacy }
    }
}

impl PreviousLeaseLength {
    fn to_proto(self) -> mon::LongerLease {
        mon::LongerLease { millis: self.millis, since_epoch: self.since.0 }
    }

    fn from_proto(proto: &mon::LongerLease) -> Self {
        Self { millis: proto.millis, since: Epoch(proto.since_epoch) }
    }
}

impl InoGrant {
    fn to_proto(&self) -> mon::InoGrant {
        mon::InoGrant {
            nonce: self.nonce.clone().into(),
            first_ino: self.first.0,
            count: self.count,
            rank: self.rank.0,
            incarnation: self.incarnation,
        }
    }

    fn from_proto(proto: &mon::InoGrant) -> Result<Self, MapError> {
        Ok(Self {
            nonce: proto.nonce.to_vec(),
            first: ino(proto.first_ino)?,
            count: proto.count,
            rank: Rank(proto.rank),
            incarnation: proto.incarnation,
        })
    }
}

#[cfg(test)]
mod tests;
