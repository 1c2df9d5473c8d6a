//! The questions that readers of the map ask most.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::ids::{METADATA_POOL, MIGRATION_SUBTREE, ROOT_SUBTREE, SWEEP_SUBTREE};
use pando_proto::random::{GOLDEN, mix};
use pando_proto::{ClientId, Ino, OsdId, PgId, PoolId, Rank, ShardId, SubtreeId};

use super::{ClusterMap, Pg, PgState, Subtree, TransactionId};

impl ClusterMap {
    /// The placement group that stores the records of a shard (R1).
    pub fn pg_of_shard(&self, shard: ShardId) -> PgId {
        let count = self.pools.get(&METADATA_POOL).map_or(1, |pool| pool.pg_count.max(1));
        let hashed_count = if self.first_metadata_pgs == 0 { count } else { self.first_metadata_pgs };
        let bound = self.shard_bindings.get(&shard).copied();
        let index = bound.or(shard.direct_index()).unwrap_or(u32::from(shard.0) % hashed_count);
        PgId { pool: METADATA_POOL, index }
    }

    /// The placement group that stores object `index` of a file. The objects of a file are spread over all placement
    /// groups.
    pub fn pg_of_object(&self, pool: PoolId, ino: Ino, index: u64) -> PgId {
        let count = self.pools.get(&pool).map_or(1, |pool| pool.pg_count.max(1));
        let mixed = mix(ino.0 ^ mix(index.wrapping_add(GOLDEN)));
        PgId { pool, index: (mixed % u64::from(count)) as u32 }
    }

    /// Number of members that a placement group should have.
    pub fn pg_size(&self, id: PgId) -> usize {
        let is_shared = self.pgs.get(&id).is_some_and(|pg| pg.is_shared);
        if is_shared { 1 } else { self.pools.get(&id.pool).map_or(0, |pool| pool.size as usize) }
    }

    /// True if a placement group is on the disks of its members, and has to be copied to the bucket (R53).
    pub fn needs_upload(&self, id: PgId) -> bool {
        let stores = &self.stores;
        let in_bucket = if id.pool == METADATA_POOL { stores.metadata_in_bucket } else { stores.data_in_bucket };
        in_bucket && self.pgs.get(&id).is_some_and(|pg| !pg.is_shared)
    }

    /// The shards that can contain records: that of the root, and those with allocated inode numbers (R20).
    pub fn used_shards(&self) -> BTreeSet<ShardId> {
        self.ino_cursors.keys().copied().chain([Ino::ROOT.shard()]).collect()
    }

    /// True if the bucket may have content of this cluster.
    pub fn is_bucket_in_use(&self) -> bool {
        self.pgs.iter().any(|(id, pg)| pg.config > 0 && (pg.is_shared || self.needs_upload(*id)))
    }

    /// True if the database has the records of files, so that an empty database is the wrong one.
    pub fn is_database_in_use(&self) -> bool {
        self.stores.metadata_in_database && !self.ino_cursors.is_empty()
    }

    /// True if users may set POSIX ACLs (R101).
    pub fn allows_acls(&self) -> bool {
        self.setting_u64(crate::settings::ACL) == 1
    }

    /// True if the OSDs compress what they store (R144).
    pub fn compresses(&self) -> bool {
        self.setting_u64(crate::settings::COMPRESSION) == 1
    }

    /// True if this subtree epoch was given to somebody (R2). A fence with another epoch would lock the owner out for
    /// good. All epochs of subtrees that have left the map are accepted.
    pub fn has_granted(&self, subtree: SubtreeId, epoch: u64) -> bool {
        match self.subtrees.get(&subtree) {
            Some(found) => epoch <= found.epoch.0,
            None if subtree == MIGRATION_SUBTREE => self.stores.migration != 0 && epoch <= self.stores.version,
            None if subtree == SWEEP_SUBTREE => {
                self.subtrees.get(&ROOT_SUBTREE).is_some_and(|root| epoch <= root.epoch.0)
            }
            None => subtree.0 < self.next_subtree_id,
        }
    }

    /// Availability of a placement group. An unknown one is down.
    pub fn pg_state(&self, id: PgId) -> PgState {
        let (Some(pg), Some(pool)) = (self.pgs.get(&id), self.pools.get(&id.pool)) else { return PgState::Down };
        let live = pg.members.iter().filter(|osd| self.osds.get(osd).is_some_and(|osd| osd.up)).count() as u64;
        match live {
            live if live >= self.pg_size(id) as u64 => PgState::Healthy,
            live if live >= u64::from(pool.min_size.max(1)) => PgState::Degraded,
            _ => PgState::Down,
        }
    }

    /// The primary of a placement group and its address, if the primary is up.
    pub fn primary(&self, pg: PgId) -> Option<(OsdId, &str)> {
        let id = self.pgs.get(&pg)?.primary()?;
        let osd = self.osds.get(&id).filter(|osd| osd.up)?;
        Some((id, &osd.address))
    }

    /// The owner of a subtree and its address, if the owner is up.
    pub fn owner(&self, subtree: SubtreeId) -> Option<(Rank, &str)> {
        let owner = self.subtrees.get(&subtree)?.owner;
        let rank = self.ranks.get(&owner).filter(|rank| rank.up)?;
        Some((owner, &rank.address))
    }

    /// The root subtree, once a rank has registered.
    pub fn root_subtree(&self) -> Option<&Subtree> {
        self.subtrees.get(&ROOT_SUBTREE)
    }

    /// Path of a subtree's root directory, for administrators. `...` stands for directories that no rank has reported
    /// yet (R124): those between the root of the parent subtree and the name.
    pub fn path_of(&self, id: SubtreeId) -> Vec<u8> {
        let mut line = Vec::new();
        let mut next = Some(id);
        // The parents form no cycle (R17), but a map from another process could contain one.
        while let Some(subtree) = next.and_then(|id| self.subtrees.get(&id))
            && line.len() <= self.subtrees.len()
        {
            line.push(subtree);
            next = subtree.parent;
        }
        let mut path = Vec::new();
        let mut above: Option<&Subtree> = None;
        for subtree in line.into_iter().rev() {
            if let Some(above) = above {
                let named = [b"/", &subtree.name[..]].concat();
                let hint = subtree.path_hint.strip_prefix(&path[..]);
                // The hint is from the time of the split. It is used if its beginning and its end are still right.
                let hint = hint.filter(|rest| rest.starts_with(b"/") && rest.ends_with(&named));
                match hint {
                    _ if subtree.parent_dir == Some(above.root) => path.extend(named),
                    _ if !subtree.parent_dir_path.is_empty() => {
                        path.extend([&subtree.parent_dir_path[..], &named[..]].concat())
                    }
                    Some(rest) => path.extend_from_slice(rest),
                    None => path.extend([b"/...", &named[..]].concat()),
                }
            }
            above = Some(subtree);
        }
        if path.is_empty() { b"/".to_vec() } else { path }
    }

    /// The subtrees whose parent is `parent`.
    pub fn children(&self, parent: SubtreeId) -> impl Iterator<Item = (SubtreeId, &Subtree)> {
        let children = self.subtrees.iter().filter(move |(_, subtree)| subtree.parent == Some(parent));
        children.map(|(id, subtree)| (*id, subtree))
    }

    /// True if the cluster has `max_subtrees` subtrees, so that no directory can become one.
    pub fn is_full(&self) -> bool {
        self.subtrees.len() as u64 >= self.setting_u64(crate::settings::MAX_SUBTREES)
    }

    /// The subtree that serves requests for `subtree`: `subtree` itself, or the one that it was merged into (R10).
    pub fn successor(&self, mut subtree: SubtreeId) -> Option<SubtreeId> {
        // Each step leads to a subtree that existed longer, so the loop meets none twice.
        for _ in 0..=self.lineage.len() {
            if self.subtrees.contains_key(&subtree) {
                return Some(subtree);
            }
            subtree = self.lineage.iter().find(|lineage| lineage.merged && lineage.child == subtree)?.parent;
        }
        None
    }

    /// True if a subtree was merged so long ago that the map does not know into what (R10).
    pub fn has_forgotten(&self, subtree: SubtreeId) -> bool {
        subtree != ROOT_SUBTREE && subtree.0 < self.next_subtree_id && self.successor(subtree).is_none()
    }

    /// The given subtrees and all subtrees below them, without those that do not exist.
    pub fn with_descendants(&self, of: impl IntoIterator<Item = SubtreeId>) -> BTreeSet<SubtreeId> {
        let mut children: BTreeMap<SubtreeId, Vec<SubtreeId>> = BTreeMap::new();
        for (id, subtree) in &self.subtrees {
            if let Some(parent) = subtree.parent {
                children.entry(parent).or_default().push(*id);
            }
        }
        let mut found = BTreeSet::new();
        let mut open: Vec<SubtreeId> = of.into_iter().filter(|id| self.subtrees.contains_key(id)).collect();
        while let Some(id) = open.pop() {
            if found.insert(id) {
                open.extend(children.get(&id).into_iter().flatten());
            }
        }
        found
    }

    /// True if every chain of parents ends at a subtree without a parent.
    pub fn subtrees_are_a_forest(&self) -> bool {
        let roots = self.subtrees.iter().filter(|(_, subtree)| subtree.parent.is_none()).map(|(id, _)| *id);
        self.with_descendants(roots).len() == self.subtrees.len()
    }

    /// True if a subtree still has to apply the decision of a transaction.
    pub fn is_unfinished(&self, transaction: TransactionId, subtree: SubtreeId) -> bool {
        let known = self.transactions.get(&transaction);
        let open = known.is_some_and(|it| it.participants.contains(&subtree) && !it.finished.contains(&subtree));
        open && self.subtrees.contains_key(&subtree)
    }

    /// The mon whose data directory has this Raft id.
    pub fn mon_with_raft_id(&self, raft_id: u64) -> Option<u64> {
        self.mons.iter().find(|(_, mon)| mon.raft_id == raft_id && raft_id != 0).map(|(id, _)| *id)
    }

    /// True if the session has not ended. Servers refuse the requests of all others (R9).
    pub fn session_is_live(&self, client: ClientId) -> bool {
        self.sessions.contains_key(&client)
    }

    /// Returns true if a session has ended. A session that is newer than this map has not, nor one that a reduced map
    /// leaves out.
    pub fn session_has_ended(&self, client: ClientId) -> bool {
        self.covers_session(client) && client.0 < self.next_client_id && !self.session_is_live(client)
    }

    /// True if there are so many sessions that idle ones end early, because each session makes the map larger (R19).
    pub fn is_crowded(&self) -> bool {
        const MANY_SESSIONS: usize = 1000;
        self.sessions.len() > MANY_SESSIONS
    }

    /// The placement groups of which an OSD is a member, or which it is joining.
    pub fn pgs_of_osd(&self, osd: OsdId) -> BTreeSet<PgId> {
        let holds = |pg: &Pg| pg.members.contains(&osd) || pg.joining.contains(&osd);
        self.pgs.iter().filter(|(_, pg)| holds(pg)).map(|(id, _)| *id).collect()
    }

    /// Value of a setting, or its default. `name` must be one of [`settings`](crate::settings).
    pub fn setting_u64(&self, name: &str) -> u64 {
        let value = self.settings.get(name).map(String::as_str);
        crate::settings::number(name, value)
    }

    /// Number of shards over which new directories near the root are spread: enough to keep every OSD busy, but few
    /// enough that a batch contains more than one operation.
    pub fn spread_shards(&self) -> u32 {
        const SHARDS_PER_OSD: u32 = 4;
        const MAX_SHARDS: u32 = 1024;
        (self.osds.len() as u32).saturating_mul(SHARDS_PER_OSD).clamp(SHARDS_PER_OSD, MAX_SHARDS)
    }

    /// Size of the largest inline body in bytes.
    pub fn inline_limit(&self) -> u64 {
        self.setting_u64(crate::settings::INLINE_LIMIT)
    }

    /// Size of the objects of new files in bytes.
    pub fn object_size(&self) -> u64 {
        self.setting_u64(crate::settings::OBJECT_SIZE)
    }
}
