//! The cluster map, with the questions that its readers ask most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_proto::access::AccessList;
use pando_proto::ids::{METADATA_POOL, MIGRATION_SUBTREE, ROOT_SUBTREE};
use pando_proto::mon::Stores;
use pando_proto::random::{GOLDEN, mix};
use pando_proto::{ClientId, Epoch, Ino, OsdId, PgId, PoolId, Rank, ShardId, SubtreeId};

use crate::history::History;
use crate::token_expiry::TokenExpiry;

/// The replicated record of all members of the cluster, of the owners of subtrees, and of the settings. Only a
/// [`Command`](crate::Command) changes the map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// Random id of the cluster. It never changes.
    pub cluster_id: [u8; 16],
    /// Each change of the map raises the epoch by one.
    pub epoch: Epoch,
    /// All OSDs that have registered and were not removed.
    pub osds: BTreeMap<OsdId, Osd>,
    /// The pools: `metadata` (1), `data` (2), and `bucket` (3) after a migration of the data.
    pub pools: BTreeMap<PoolId, Pool>,
    /// The placement groups of all pools.
    pub pgs: BTreeMap<PgId, Pg>,
    /// All ranks that have registered and were not removed.
    pub ranks: BTreeMap<Rank, RankInfo>,
    /// All subtrees. Their parents form one tree.
    pub subtrees: BTreeMap<SubtreeId, Subtree>,
    /// Sessions that have not ended. Servers refuse the requests of all others (R9).
    pub sessions: BTreeMap<ClientId, Session>,
    /// The next new session gets this client id; ids are never reused (R9).
    pub next_client_id: u64,
    /// The next new subtree gets this id; ids are never reused (R11).
    pub next_subtree_id: u64,
    /// The next new OSD gets this id; ids are never reused (R26).
    pub next_osd_id: u32,
    /// Settings that were changed. All others have their default value.
    pub settings: BTreeMap<String, String>,
    /// All mons. They are the members of the Raft group.
    pub mons: BTreeMap<u64, Mon>,
    /// Next free inode number of each shard from which numbers were allocated (R20).
    pub ino_cursors: BTreeMap<ShardId, u64>,
    /// Shards that are stored by another placement group than number `shard % pg_count` of the metadata pool (R1).
    pub shard_bindings: BTreeMap<ShardId, u32>,
    /// Splits and merges that are younger than the oldest session of a client (R10).
    pub lineage: Vec<Lineage>,
    /// The latest allocated ranges of inode numbers, oldest first. A repeated call gets the same range (R20).
    pub ino_grants: Vec<InoGrant>,
    /// The placement groups get their first members when this number of OSDs is up.
    pub expected_osds: u32,
    /// Highest incarnation of all removed ranks. The incarnations of new ranks begin above it, so that an old process
    /// is not mistaken for a new one (R13).
    pub rank_incarnation_floor: u64,
    /// Decided transactions that not all participants have applied yet (R18).
    pub transactions: BTreeMap<TransactionId, Transaction>,
    /// Set for a while after `lease_millis` was lowered, because daemons may still hold longer leases (R13).
    pub longer_lease: Option<PreviousLeaseLength>,
    /// The external stores, and the pools that use them.
    pub stores: Stores,
    /// All daemons support the features up to this level. The level never falls (R56).
    pub feature_level: u32,
    /// The eras through which the map has passed (R57).
    pub history: History,
    /// The periods whose object tokens are valid (R55).
    pub token_expiry: TokenExpiry,
    /// The number of scrubs that administrators have started (R65).
    pub scrub_round: u64,
    /// The users, and the revoked credentials (R72). Copies of the map share the list.
    pub access: Arc<AccessList>,
    /// The client for which the map is reduced (R70). Such a map has no other sessions.
    pub reduced_for: Option<ClientId>,
}

/// The longest lease that was granted before `lease_millis` was lowered. The mon leader waits until all such leases
/// have ended before it gives a daemon's work away. Then it proposes [`ForgetLongerLease`](crate::ForgetLongerLease).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousLeaseLength {
    /// Length of the lease in milliseconds.
    pub millis: u64,
    /// Epoch of the map since which no lease of that length has been granted.
    pub since: Epoch,
}

/// Id of a transaction between subtrees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// Subtree that coordinates the transaction.
    pub coordinator: SubtreeId,
    /// Epoch of the coordinator when the transaction began.
    pub epoch: Epoch,
    /// Number that the coordinator uses once in that epoch.
    pub number: u64,
}

/// Decision about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The participants change nothing.
    Aborted,
    /// The participants apply their parts.
    Committed,
    /// Aborted, because a subtree would have been below itself after the commit (R17).
    Cycle,
}

impl Decision {
    pub(crate) fn number(self) -> u64 {
        match self {
            Self::Aborted => 0,
            Self::Committed => 1,
            Self::Cycle => 2,
        }
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        [Self::Aborted, Self::Committed, Self::Cycle].into_iter().find(|decision| decision.number() == number)
    }
}

/// A decided transaction between subtrees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The first decision, which stands.
    pub decision: Decision,
    /// Subtrees that take part, the coordinator included.
    pub participants: BTreeSet<SubtreeId>,
    /// Participants that have durably applied the decision.
    pub finished: BTreeSet<SubtreeId>,
}

/// A range of inode numbers that one process of a rank may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InoGrant {
    /// Random bytes that identify the call.
    pub nonce: Vec<u8>,
    /// First inode number of the range.
    pub first: Ino,
    /// Length of the range.
    pub count: u64,
    /// Rank that got the range.
    pub rank: Rank,
    /// Process start of that rank.
    pub incarnation: u64,
}

/// A member of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mon {
    /// `host:port` of the mon. Empty until the mon has started for the first time.
    pub address: String,
    /// Raft id of the mon's data directory. Each new directory draws a random id, so that a mon with a lost disk is not
    /// mistaken for the member that voted before (R45). 0: the mon has no directory, and may join with an empty one.
    pub raft_id: u64,
}

impl Mon {
    /// A mon with a data directory of an old version, where the number of the mon is also the Raft id.
    pub fn legacy(id: u64, address: String) -> Self {
        Self { address, raft_id: id }
    }
}

/// A process that stores placement groups on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Osd {
    /// Random id of the data directory. An OSD that lost its disk gets a new one (R26).
    pub uuid: [u8; 16],
    /// `host:port` of the OSD.
    pub address: String,
    /// Failure domain: copies of a placement group are on different hosts if possible.
    pub host: String,
    /// Relative share of the data; the default is 1000.
    pub weight: u32,
    /// The OSD holds a lease, or may still hold one.
    pub up: bool,
    /// Number of the process start.
    pub incarnation: u64,
    /// Random bytes that identify the process start.
    pub boot_id: Vec<u8>,
    /// Capacity of the disk in bytes, as the OSD reported it last.
    pub total_bytes: u64,
    /// Used bytes of the disk, as the OSD reported them last.
    pub used_bytes: u64,
    /// An administrator drains the OSD: its placement groups move to other OSDs.
    pub draining: bool,
    /// A placement group had to leave the OSD since its start, so balancing moves none to it (R66).
    pub is_avoided: bool,
}

impl Osd {
    /// True if placement groups may be stored here. An OSD that is drained or has weight 0 must become empty.
    pub fn takes_data(&self) -> bool {
        self.weight > 0 && !self.draining
    }
}

/// A set of placement groups with one policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Name of the pool: `metadata`, `data`, `bucket`, or `data-N` for a further data pool with the id N.
    pub name: String,
    /// Number of replicas: 1 to 3.
    pub size: u32,
    /// Smallest number of members with which a placement group accepts writes.
    pub min_size: u32,
    /// Number of placement groups in the pool.
    pub pg_count: u32,
}

/// A placement group with its current configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pg {
    /// Number of the configuration. It rises when members change, and when a member or joining OSD restarts.
    pub config: u64,
    /// OSDs that hold all data. The first one is the primary.
    pub members: Vec<OsdId>,
    /// OSDs to which the primary copies the data. They become members when the copy is complete.
    pub joining: Vec<OsdId>,
    /// Former members that are down. Other OSDs get their places only after `down_out_millis`.
    pub absent: Vec<OsdId>,
    /// Members that leave the placement group when a joining OSD has become a member.
    pub leaving: Vec<OsdId>,
    /// Last configuration that began with the override of an administrator; 0 if there was none. Acknowledged writes of
    /// earlier configurations are lost if its primary did not have them (R26).
    pub forgiven: u64,
    /// The content is in the bucket. The placement group has one member, and any OSD can take its place (R52).
    pub is_shared: bool,
    /// The database in the bucket was created. An OSD that does not find it serves nothing.
    pub has_database: bool,
}

/// Availability of a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgState {
    /// All replicas are up.
    Healthy,
    /// Some replicas are missing, but there are enough for writes.
    Degraded,
    /// There are too few replicas for writes.
    Down,
}

impl Pg {
    /// The OSD that orders writes and answers reads.
    pub fn primary(&self) -> Option<OsdId> {
        self.members.first().copied()
    }
}

/// The slot of one metadata server process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RankInfo {
    /// `host:port` of the process.
    pub address: String,
    /// The rank holds a lease, or may still hold one.
    pub up: bool,
    /// Number of the process start.
    pub incarnation: u64,
    /// Random bytes that identify the process start.
    pub boot_id: Vec<u8>,
    /// An administrator drains the rank: it gets no more subtrees, and its subtrees move to other ranks.
    pub draining: bool,
}

/// A directory and everything below it, down to the roots of other subtrees. One rank owns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtree {
    /// Root directory of the subtree.
    pub root: Ino,
    /// Subtree that contains the name of the root directory; `None` for the root subtree.
    pub parent: Option<SubtreeId>,
    /// Rank that serves the subtree.
    pub owner: Rank,
    /// The epoch rises each time the subtree is opened anew. OSDs refuse commits of earlier epochs (R2).
    pub epoch: Epoch,
    /// Path of the root directory at the time of the split, for administrators. No decision depends on it.
    pub path_hint: Vec<u8>,
    /// Id of the move that is under way (R12); 0 if there is none.
    pub move_id: u64,
    /// Destination of the move that is under way; 0 if there is none.
    pub moving_to: Rank,
    /// Directory in the parent subtree that contains the name of the root directory; `None` for the root subtree.
    pub parent_dir: Option<Ino>,
    /// Name of the root directory in `parent_dir`.
    pub name: Vec<u8>,
    /// Version of the route, from 1 on. It rises when the path from `/` to the root directory, or a permission on it,
    /// changes (R16).
    pub route: u64,
    /// Rank to which an administrator pinned the subtree.
    pub pin: Option<Rank>,
    /// Subtree from which this one was split, and the epoch of that subtree after the split. Batches of its earlier
    /// epochs are refused in the shards of this subtree (R11).
    pub split_from: Option<(SubtreeId, Epoch)>,
    /// The balancer makes each child directory of the root a subtree, and spreads these over the ranks.
    pub spread: bool,
    /// Id of the last completed move, so that a repeated `CommitMove` succeeds (R12).
    pub last_move: u64,
    /// The balancer or a rename needed the subtree. The balancer may merge it again when it is idle.
    pub automatic: bool,
    /// Epoch of the map in which `epoch` began; 0 if not known. Sessions that began later have no handles from an
    /// earlier owner (R19).
    pub since: Epoch,
    /// Previous owner, if this subtree was taken over because that rank went down, and has not moved since. For
    /// administrators.
    pub taken_from: Option<Rank>,
    /// Inline limit in bytes, or [`AUTOMATIC_INLINE_LIMIT`](pando_proto::AUTOMATIC_INLINE_LIMIT), that the root directory
    /// inherits from a directory above it, and that directory. `None` if no directory above has a limit. The owner of the parent subtree keeps this copy up to date.
    pub inherited_limit: Option<(u64, Ino)>,
}

/// A client, or the process of a rank, from connect to close.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// Program, host and process id, for administrators.
    pub description: String,
    /// Epoch of the map in which the session began.
    pub since: Epoch,
    /// Random bytes that identify the registration, so that a repeated one returns the same client id.
    pub nonce: Vec<u8>,
    /// Rank to which the session belongs; `None` for a client.
    pub rank: Option<Rank>,
    /// The client has never opened a file, so no rank waits for its handles after a takeover (R19).
    ///
    /// A new owner can rely on this flag. Before its first open, a client has the flag cleared, and a rank refuses
    /// opens while its map still shows the flag. So every open that an earlier owner accepted came after the flag was
    /// cleared, and the map of the takeover shows it cleared. The flag is never set again.
    pub without_handles: bool,
    /// Address from which the session was registered; empty if not known.
    pub address: String,
    /// Feature level of the client's program; 0 if the program or the cluster had none at the registration.
    pub feature_level: u32,
    /// OSDs refuse object writes of this session whose token is older than this epoch; 0 if there is no fence.
    pub fenced_at: Epoch,
    /// Name in the credential with which the session was registered; empty if there was none (R73).
    pub identity: String,
}

/// A split or merge. Older sessions may still send requests to the subtrees of before (R10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// Subtree that was split off or merged.
    pub child: SubtreeId,
    /// Subtree from which `child` was split, or into which `child` was merged.
    pub parent: SubtreeId,
    /// Epoch of the map in which this happened.
    pub epoch: Epoch,
    /// True for a merge, false for a split.
    pub merged: bool,
    /// For a merge: last epoch of `child`, plus one. The owner of `parent` raises the fence of `child` to this epoch
    /// (R11).
    pub child_fence: Epoch,
    /// For a merge: root directory of `child`. Its shard contains the shard list of `child` (R3).
    pub child_root: Ino,
    /// For a merge: `child` is fenced, and has no records left in the pool. Only clients still need the entry, until they
    /// have seen it.
    pub is_settled: bool,
}

impl Session {
    /// True if the session belongs to a rank. Such a session reads and writes objects, but sends no metadata requests.
    pub fn is_of_rank(&self) -> bool {
        self.rank.is_some()
    }
}

/// The rank in a description of the form `mds.N`. In old maps and commands, only this description shows that a session
/// belongs to a rank. Clients must not use this form.
pub(crate) fn rank_in_description(description: &str) -> Option<Rank> {
    let number = description.rsplit_once('.').and_then(|(_, number)| number.parse().ok());
    number.map(Rank).filter(|rank| rank.to_string() == description)
}

impl ClusterMap {
    /// The placement group that stores the records of a shard (R1).
    pub fn pg_of_shard(&self, shard: ShardId) -> PgId {
        let count = self.pools.get(&METADATA_POOL).map_or(1, |pool| pool.pg_count.max(1));
        let index = self.shard_bindings.get(&shard).copied().unwrap_or(u32::from(shard.0) % count);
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

    /// True if this subtree epoch was given to somebody (R2). A fence with another epoch would lock the owner out for
    /// good. All epochs of subtrees that have left the map are accepted.
    pub fn has_granted(&self, subtree: SubtreeId, epoch: u64) -> bool {
        match self.subtrees.get(&subtree) {
            Some(found) => epoch <= found.epoch.0,
            None if subtree == MIGRATION_SUBTREE => self.stores.migration != 0 && epoch <= self.stores.version,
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

    /// Path of a subtree's root directory, for administrators. `...` stands for directories that the map does not know:
    /// those between the root of the parent subtree and the name.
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

#[cfg(test)]
mod tests;
