//! The cluster map, and the types of its entries.

mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_proto::access::AccessList;
use pando_proto::mon::{Holds, Stores};
use pando_proto::{ClientId, Epoch, Ino, OsdId, PoolId, Rank, ShardId, SubtreeId};

use crate::history::History;
use crate::pgs::Pgs;
use crate::table::Table;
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
    pub osds: Table<OsdId, Osd>,
    /// The pools: `metadata` (1), `data` (2), and `bucket` (3) after a migration of the data.
    pub pools: BTreeMap<PoolId, Pool>,
    /// The placement groups of all pools.
    pub pgs: Pgs,
    /// All ranks that have registered and were not removed.
    pub ranks: Table<Rank, RankInfo>,
    /// All subtrees. Their parents form one tree.
    pub subtrees: Table<SubtreeId, Subtree>,
    /// Sessions that have not ended. Servers refuse the requests of all others (R9).
    pub sessions: Table<ClientId, Session>,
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
    pub ino_cursors: Table<ShardId, u64>,
    /// Shards that are stored by another placement group than number `shard % pg_count` of the metadata pool (R1).
    pub shard_bindings: Table<ShardId, u32>,
    /// The number of placement groups that the metadata pool had before it grew; 0 if it has not grown (R1).
    pub first_metadata_pgs: u32,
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
    pub transactions: Table<TransactionId, Transaction>,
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
    /// The state that all trashes share. `None` while no directory has ever had a trash (R99).
    pub trash: Option<pando_proto::mon::TrashHistory>,
    /// The snapshots. `None` while no content has ever been kept or shared (R104). Copies of the map share them.
    pub snapshots: Option<Arc<crate::snapshots::Snapshots>>,
    /// The users, and the revoked credentials (R72). Copies of the map share the list.
    pub access: Arc<AccessList>,
    /// The key for object tokens (R76). Only the daemons of a secured cluster have it.
    pub token_key: Option<pando_proto::mon::TokenKey>,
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
    /// Absolute path of the data directory; empty if there is none, or if the OSD has not named it (R81).
    pub data_dir: String,
    /// Mount point of the file system that contains the data directory.
    pub mount_point: String,
    /// The disk is meant for these pools (R143).
    pub holds: Holds,
}

impl Osd {
    /// True if placement groups may be stored here. An OSD that is drained or has weight 0 must become empty.
    pub fn is_in_service(&self) -> bool {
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

impl Pool {
    /// The largest number of replicas.
    pub const MAX_SIZE: u32 = 3;

    /// Returns the `min_size` for a number of replicas: no write is acknowledged on one disk if there should be more.
    pub fn usual_min_size(size: u32) -> u32 {
        size.min(2)
    }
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
    /// Value of `forgiven` at the last clean check of the tree. With a lower value, data may be lost (R113).
    pub checked: u64,
    /// Loss number of the map after the last override; 0 if that came before feature level 3.
    pub loss_number: u64,
    /// Epoch since which each file that this loss has damaged has a mark; 0 until then (R125).
    pub marked_in: Epoch,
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
    /// The host that has reserved the number, and runs all its ranks in one process. Empty if an administrator has
    /// chosen the number.
    pub host: String,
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
    /// Path from the root of the parent subtree to `parent_dir`, as `/a/b`; empty if not known. The owner of the parent
    /// subtree keeps it up to date, for administrators (R124).
    pub parent_dir_path: Vec<u8>,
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
    /// Quota of the root directory (R97).
    pub quota: pando_proto::mds::Quota,
    /// The limits of that quota which the owner has found reached.
    pub reached: pando_proto::mds::ReachedLimits,
    /// An administrator wants the usage of the root directory counted, also without a quota.
    pub is_tracked: bool,
    /// Epoch of the map since which the usage in the subtree is counted; 0 if it is not counted. The value is lower
    /// than that of the parent only if the subtree has a quota or is tracked (R96).
    pub counted_since: Epoch,
    /// Time for which the trash of the root directory keeps deletions; 0 if there is no trash (R99).
    pub trash_seconds: u64,
    /// Entries of this trash have ended if they were removed under a map before this epoch. The value is 0 until the root
    /// directory gets its first trash.
    pub emptied_at: Epoch,
    /// The oldest entries of this trash end when space is low (R100).
    pub trash_expires_early: bool,
    /// The entries that were removed until this time have ended in that way.
    pub trash_dropped_until: i64,
    /// The relation to a replacement of the parent subtree's tree. The owner of that subtree keeps it up to date (R132).
    pub standing: crate::Standing,
    /// The rule by which the files of the root directory expire (R164).
    pub expiry: Option<std::sync::Arc<pando_proto::mds::Expiry>>,
    /// Epoch of the map in which that rule was last set or removed.
    pub expiry_since: Epoch,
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
    /// End of that credential, in seconds since the Unix epoch; 0 if there was none.
    pub credential_expires: u64,
    /// Time from which its renewal is overdue; 0 if that is not known.
    pub credential_due: u64,
    /// For a mount: the beginning of the path that it has mounted. Empty for a session from before feature level 3.
    pub mounted_path: Vec<u8>,
}

impl Session {
    /// Returns true for a mount of the directory with this absolute path, or of a directory below it.
    pub fn has_mounted(&self, dir: &str) -> bool {
        fn names(path: &[u8]) -> Vec<&[u8]> {
            path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect()
        }
        !self.mounted_path.is_empty() && names(&self.mounted_path).starts_with(&names(dir.as_bytes()))
    }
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

#[cfg(test)]
mod tests;
