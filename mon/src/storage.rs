//! Storage of a mon: superblock, Raft log, hard state and the newest snapshot, in a redb database with durable commits.
//!
//! The log since the last truncation is also in memory, because it is short and Raft reads it often. The disk has the
//! cluster map only as of the snapshot. At the start, the node applies the later log entries again.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, Feature};
use pando_proto::ids::hex_id;
use pando_rpc::directory::{create_data_directory, sync};
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use crate::{Config, Error, Storage};

/// Rows `superblock`, `hard_state` and `snapshot`.
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
/// Log entries by index.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
pub(crate) const DATABASE_FILE: &str = "mon.redb";
const MAGIC: &[u8] = b"pando-mon";
/// Version of the format of the superblock and all tables. Format 2 is format 1 with a feature level above 0. Programs
/// without feature levels would skip the commands that they do not know; they refuse format 2 (R56).
const FORMAT_VERSION: u32 = 2;
/// Index and term at which the log of a new group begins.
const FIRST_POSITION: u64 = 1;

/// Identity of a data directory.
#[derive(Clone, PartialEq, prost::Message)]
struct Superblock {
    #[prost(uint64, tag = "1")]
    mon_id: u64,
    /// The cluster id. Empty until the mon knows it.
    #[prost(bytes = "vec", tag = "2")]
    cluster_id: Vec<u8>,
    /// The random Raft id of the directory. Directories that are older than this field have 0. Their Raft id is
    /// `mon_id`.
    #[prost(uint64, tag = "3")]
    raft_id: u64,
    /// The highest feature level of a map that this mon has applied.
    #[prost(uint32, tag = "4")]
    feature_level: u32,
}

/// The newest snapshot: the state after one log entry.
#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotRecord {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, repeated, tag = "3")]
    voters: Vec<u64>,
    #[prost(bytes = "vec", tag = "4")]
    map: Vec<u8>,
    /// The last log entry that was truncated.
    #[prost(uint64, tag = "5")]
    truncated_index: u64,
    #[prost(uint64, tag = "6")]
    truncated_term: u64,
    #[prost(uint64, repeated, tag = "7")]
    learners: Vec<u64>,
}

/// Index and term of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// The database, with a copy of the log in memory.
pub(crate) struct RaftStorage {
    /// The open database.
    database: Database,
    /// The identity of the data directory.
    superblock: Superblock,
    /// The members of the Raft group at `applied`. Empty until the group has admitted this directory.
    conf_state: ConfState,
    /// The term, vote and commit index of this mon.
    hard_state: HardState,
    /// The last log entry that was truncated. The log begins after it.
    truncated: Position,
    /// The log entry up to which the newest snapshot on disk goes.
    snapshot: Position,
    /// The log entries after `truncated`.
    log: VecDeque<Entry>,
    /// The last applied log entry.
    applied: Position,
    /// The cluster map at `applied`.
    map: Arc<ClusterMap>,
}

/// A storage backend that the caller has supplied, for simulations.
#[derive(Debug)]
struct BoxedBackend(Box<dyn redb::StorageBackend>);

impl redb::StorageBackend for BoxedBackend {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.0.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.0.write(offset, data)
    }
    fn close(&self) -> Result<(), redb::BackendError> {
        self.0.close()
    }
}

fn open_database(data: Storage) -> Result<Database, Error> {
    let opened = match data {
        Storage::Dir(path) => {
            let directory = |source| Error::Directory { path: path.clone(), source };
            create_data_directory(&path).map_err(directory)?;
            let opened = Database::create(path.join(DATABASE_FILE));
            // A new file is durable only after a sync of its directory.
            sync(&path).map_err(directory)?;
            opened
        }
        Storage::Backend(backend) => Database::builder().create_with_backend(BoxedBackend(backend)),
    };
    opened.map_err(|error| match error {
        redb::DatabaseError::DatabaseAlreadyOpen => Error::InUse,
        redb::DatabaseError::Storage(redb::StorageError::Corrupted(what)) => Error::Damaged(what),
        other => Error::Disk(other.into()),
    })
}

impl RaftStorage {
    /// Opens the storage of a mon. An empty directory gets a new Raft id, and waits for its admission to the group.
    ///
    /// Errors: an empty directory if the group has only this mon; a directory of another mon or cluster; damaged data.
    pub(crate) fn open(config: &Config, data: Storage, raft_id: impl FnOnce() -> u64) -> Result<Self, Error> {
        if config.members().len() == 1 && is_missing(&data) {
            return Err(Error::NoCluster);
        }
        let database = open_database(data)?;
        if is_unformatted(&database)? {
            if config.members().len() == 1 {
                return Err(Error::NoCluster);
            }
            let superblock = superblock(config, config.cluster_id, raft_id());
            format(&database, &superblock, &SnapshotRecord::of_empty_directory())?;
        }
        let storage = Self::load(database)?;
        storage.check(config)?;
        Ok(storage)
    }

    /// Creates the storage of the only member of a new group, with the map of a new cluster.
    ///
    /// Errors: the directory already belongs to a mon.
    pub(crate) fn create(config: &Config, data: Storage, raft_id: u64, map: &ClusterMap) -> Result<(), Error> {
        let database = open_database(data)?;
        if !is_unformatted(&database)? {
            let found = Self::load(database)?.superblock;
            return Err(Error::Exists { mon: found.mon_id, cluster: hex_id(&found.cluster_id) });
        }
        let record = SnapshotRecord {
            index: FIRST_POSITION,
            term: FIRST_POSITION,
            voters: vec![raft_id],
            map: write_map(map),
            truncated_index: FIRST_POSITION,
            truncated_term: FIRST_POSITION,
            learners: Vec::new(),
        };
        let superblock = superblock(config, Some(map.cluster_id), raft_id);
        format(&database, &Superblock { feature_level: map.feature_level, ..superblock }, &record)
    }

    /// Reads the newest map that a data directory knows to be committed. `None` if the directory has no cluster.
    ///
    /// Errors: the directory is in use or damaged.
    pub(crate) fn read_committed_map(dir: &std::path::Path) -> Result<Option<ClusterMap>, Error> {
        let data = Storage::Dir(dir.to_owned());
        if is_missing(&data) {
            return Ok(None);
        }
        let database = open_database(data)?;
        if is_unformatted(&database)? {
            return Ok(None);
        }
        let storage = Self::load(database)?;
        let mut map = ClusterMap::clone(&storage.map);
        let committed = storage.applied.index + 1..=storage.hard_state.commit;
        for entry in storage.log.iter().filter(|entry| committed.contains(&entry.index)) {
            if let Some(command) = crate::node::decode_entry(entry)?.command {
                // A command that failed for the group fails here too.
                let _ = map.apply(&command);
            }
        }
        Ok(map.exists().then_some(map))
    }

    /// Reads the whole state from the database.
    fn load(database: Database) -> Result<Self, Error> {
        let transaction = database.begin_read()?;
        let meta = transaction.open_table(META)?;
        let read = |name: &str| -> Result<Vec<u8>, Error> {
            let value = meta.get(name)?.ok_or_else(|| Error::Damaged(format!("no {name}")))?;
            Ok(value.value().to_vec())
        };
        let damaged = |what: &str| Error::Damaged(format!("the {what} cannot be read"));
        let mut superblock = read_superblock(&read("superblock")?)?;
        if superblock.raft_id == 0 {
            superblock.raft_id = superblock.mon_id;
        }
        let record = SnapshotRecord::decode(read("snapshot")?.as_slice()).map_err(|_| damaged("snapshot"))?;
        let mut hard_state = HardState::default();
        hard_state.merge_from_bytes(&read("hard_state")?).map_err(|_| damaged("hard state"))?;
        let mut log = VecDeque::new();
        for row in transaction.open_table(LOG)?.iter()? {
            let (index, bytes) = row?;
            let entry = Entry::parse_from_bytes(bytes.value()).map_err(|_| damaged("log"))?;
            if entry.index != index.value() || entry.index != record.truncated_index + 1 + log.len() as u64 {
                return Err(damaged("log (entries are missing)"));
            }
            log.push_back(entry);
        }
        let snapshot = Position { index: record.index, term: record.term };
        drop(meta);
        drop(transaction);
        Ok(Self {
            database,
            superblock,
            conf_state: ConfState { voters: record.voters, learners: record.learners, ..ConfState::default() },
            hard_state,
            truncated: Position { index: record.truncated_index, term: record.truncated_term },
            snapshot,
            log,
            applied: snapshot,
            map: Arc::new(read_map(&record.map).ok_or_else(|| damaged("snapshot's map"))?),
        })
    }

    /// Checks that the directory belongs to the configured mon, cluster and group.
    fn check(&self, config: &Config) -> Result<(), Error> {
        if self.superblock.feature_level > FEATURE_LEVEL {
            return Err(Error::NewerFeatures(self.superblock.feature_level));
        }
        if self.superblock.mon_id != config.id {
            return Err(Error::WrongMon { found: self.superblock.mon_id, wanted: config.id });
        }
        if let (Some(wanted), Some(found)) = (config.cluster_id, self.cluster_id())
            && wanted != found
        {
            return Err(Error::WrongCluster { found: hex_id(&found), wanted: hex_id(&wanted) });
        }
        let members: Vec<u64> = if self.map.exists() {
            self.map.mons.keys().copied().collect()
        } else {
            // The directory is older than Raft ids and has no snapshot with a map, or the mon has not joined yet.
            self.conf_state.voters.clone()
        };
        // If mons can be added and removed, the configuration may name those of another time.
        let is_fixed = self.superblock.feature_level == 0 && !self.map.supports(Feature::MonChanges);
        if is_fixed && !members.is_empty() && members != config.members() {
            return Err(Error::OtherMembers { found: members, wanted: config.members() });
        }
        Ok(())
    }

    /// The Raft id of this data directory.
    pub(crate) fn raft_id(&self) -> u64 {
        self.superblock.raft_id
    }

    /// The id of the cluster that this directory belongs to. `None` until the mon knows it.
    pub(crate) fn cluster_id(&self) -> Option<[u8; 16]> {
        self.superblock.cluster_id.as_slice().try_into().ok()
    }

    /// Binds the directory to the cluster and to the feature level of a map, unless that was done before.
    pub(crate) fn bind(&mut self, map: &ClusterMap) -> Result<(), Error> {
        if self.cluster_id() == Some(map.cluster_id) && self.superblock.feature_level >= map.feature_level {
            return Ok(());
        }
        self.superblock.cluster_id = map.cluster_id.to_vec();
        self.superblock.feature_level = self.superblock.feature_level.max(map.feature_level);
        let transaction = self.database.begin_write()?;
        transaction.open_table(META)?.insert("superblock", write_superblock(&self.superblock).as_slice())?;
        transaction.commit()?;
        Ok(())
    }

    /// The last applied log entry, and the cluster map after it.
    pub(crate) fn applied(&self) -> (Position, Arc<ClusterMap>) {
        (self.applied, Arc::clone(&self.map))
    }

    /// Records the last applied log entry, and the cluster map after it. The next snapshot contains them.
    pub(crate) fn set_applied(&mut self, applied: Position, map: Arc<ClusterMap>) {
        self.applied = applied;
        self.map = map;
    }

    /// Records the members of the group after an applied change of members.
    ///
    /// The commit index becomes durable, so that a start applies the change again. The earlier members may have no
    /// majority by then, and could not tell this mon of the commit (R45).
    pub(crate) fn persist_members(
        &mut self,
        applied: Position,
        map: Arc<ClusterMap>,
        members: ConfState,
    ) -> Result<(), Error> {
        self.set_applied(applied, map);
        self.conf_state = members;
        self.persist(Vec::new(), None, &Snapshot::default()).map(drop)
    }

    /// Records a higher commit index. The next write makes it durable.
    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.hard_state.commit = commit;
    }

    /// Makes the content of a Raft `Ready` durable. Returns the map if the `Ready` had a snapshot.
    pub(crate) fn persist(
        &mut self,
        entries: Vec<Entry>,
        hard_state: Option<&HardState>,
        snapshot: &Snapshot,
    ) -> Result<Option<Arc<ClusterMap>>, Error> {
        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state.clone();
        }
        let transaction = self.database.begin_write()?;
        let mut installed = None;
        if !snapshot.is_empty() {
            installed = Some(self.install(&transaction, snapshot)?);
        }
        if let Some(first) = entries.first() {
            let keep = first.index.saturating_sub(self.truncated.index + 1) as usize;
            self.log.truncate(keep);
            let mut table = transaction.open_table(LOG)?;
            table.retain_in(first.index.., |_, _| false)?;
            for entry in &entries {
                table.insert(entry.index, encode(entry)?.as_slice())?;
            }
            self.log.extend(entries);
        }
        transaction.open_table(META)?.insert("hard_state", encode(&self.hard_state)?.as_slice())?;
        transaction.commit()?;
        Ok(installed)
    }

    /// Replaces log and state by a snapshot from the leader.
    fn install(&mut self, transaction: &redb::WriteTransaction, snapshot: &Snapshot) -> Result<Arc<ClusterMap>, Error> {
        let metadata = snapshot.get_metadata();
        let position = Position { index: metadata.index, term: metadata.term };
        let map = read_map(snapshot.get_data())
            .ok_or_else(|| Error::Damaged("a snapshot that came from the leader cannot be read".to_owned()))?;
        self.conf_state = metadata.get_conf_state().clone();
        self.log.clear();
        (self.truncated, self.snapshot, self.applied) = (position, position, position);
        self.map = Arc::new(map);
        // Otherwise the commit index would lie before the log at the next start, and Raft would panic.
        self.hard_state.commit = self.hard_state.commit.max(position.index);
        transaction.open_table(LOG)?.retain(|_, _| false)?;
        self.write_snapshot(transaction)?;
        Ok(Arc::clone(&self.map))
    }

    fn write_snapshot(&self, transaction: &redb::WriteTransaction) -> Result<(), Error> {
        let record = SnapshotRecord {
            index: self.snapshot.index,
            term: self.snapshot.term,
            voters: self.conf_state.voters.clone(),
            learners: self.conf_state.learners.clone(),
            map: write_map(&self.map),
            truncated_index: self.truncated.index,
            truncated_term: self.truncated.term,
        };
        transaction.open_table(META)?.insert("snapshot", record.encode_to_vec().as_slice())?;
        Ok(())
    }

    /// Writes a snapshot at the last applied entry, and truncates the log before it. The last `keep` entries remain, so
    /// that a mon that lacks only a few entries needs no snapshot.
    pub(crate) fn compact(&mut self, keep: u64) -> Result<(), Error> {
        self.snapshot = self.applied;
        let end = self.applied.index.saturating_sub(keep);
        if end > self.truncated.index {
            let count = (end - self.truncated.index) as usize;
            if let Some(last) = self.log.drain(..count).next_back() {
                self.truncated = Position { index: last.index, term: last.term };
            }
        }
        // The snapshot must not be newer than the commit index on disk.
        self.hard_state.commit = self.hard_state.commit.max(self.applied.index);
        let transaction = self.database.begin_write()?;
        transaction.open_table(LOG)?.retain_in(..=self.truncated.index, |_, _| false)?;
        transaction.open_table(META)?.insert("hard_state", encode(&self.hard_state)?.as_slice())?;
        self.write_snapshot(&transaction)?;
        transaction.commit()?;
        Ok(())
    }

    /// Number of log entries that were applied after the last snapshot.
    pub(crate) fn entries_since_snapshot(&self) -> u64 {
        self.applied.index - self.snapshot.index
    }

    fn last_log_index(&self) -> u64 {
        self.truncated.index + self.log.len() as u64
    }
}

impl raft::Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last_log_index() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let at = |index: u64| (index - self.truncated.index - 1) as usize;
        let mut entries: Vec<Entry> =
            self.log.range((Bound::Included(at(low)), Bound::Excluded(at(high)))).cloned().collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated.index {
            return Ok(self.truncated.term);
        }
        if index < self.truncated.index {
            return Err(StorageError::Compacted.into());
        }
        let entry = self.log.get((index - self.truncated.index - 1) as usize);
        entry.map(|entry| entry.term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_log_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A mon refuses a snapshot whose members do not include it.
        let is_member = self.conf_state.voters.contains(&to) || self.conf_state.learners.contains(&to);
        if self.applied.index < request_index || !is_member {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = Snapshot { data: write_map(&self.map).into(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.index;
        metadata.term = self.applied.term;
        metadata.set_conf_state(self.conf_state.clone());
        Ok(snapshot)
    }
}

impl SnapshotRecord {
    /// The snapshot of a directory that the group has not admitted yet: no members, and an empty log.
    fn of_empty_directory() -> Self {
        Self { map: write_map(&ClusterMap::default()), ..Self::default() }
    }
}

fn superblock(config: &Config, cluster_id: Option<[u8; 16]>, raft_id: u64) -> Superblock {
    let cluster_id = cluster_id.map(|id| id.to_vec()).unwrap_or_default();
    Superblock { mon_id: config.id, cluster_id, raft_id, feature_level: 0 }
}

/// Returns whether the data directory does not exist or has no database.
fn is_missing(data: &Storage) -> bool {
    matches!(data, Storage::Dir(path) if !path.exists() || path.is_dir() && !path.join(DATABASE_FILE).exists())
}

/// Returns whether the database has no superblock.
fn is_unformatted(database: &Database) -> Result<bool, Error> {
    match database.begin_read()?.open_table(META) {
        Ok(table) => Ok(table.get("superblock")?.is_none()),
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Writes the first state to an empty database.
fn format(database: &Database, superblock: &Superblock, record: &SnapshotRecord) -> Result<(), Error> {
    let hard_state = HardState { term: record.term, commit: record.index, ..HardState::default() };
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        meta.insert("superblock", write_superblock(superblock).as_slice())?;
        meta.insert("snapshot", record.encode_to_vec().as_slice())?;
        meta.insert("hard_state", encode(&hard_state)?.as_slice())?;
        transaction.open_table(LOG)?;
    }
    transaction.commit()?;
    Ok(())
}

fn encode(message: &impl protobuf::Message) -> Result<Vec<u8>, Error> {
    message.write_to_bytes().map_err(|error| Error::Raft(error.into()))
}

fn write_superblock(superblock: &Superblock) -> Vec<u8> {
    let format = if superblock.feature_level == 0 { 1 } else { FORMAT_VERSION };
    [MAGIC, &format.to_le_bytes(), &superblock.encode_to_vec()].concat()
}

fn read_superblock(bytes: &[u8]) -> Result<Superblock, Error> {
    let damaged = || Error::Damaged("its superblock cannot be read".to_owned());
    let rest = bytes.strip_prefix(MAGIC).ok_or_else(damaged)?;
    let (format, body) = rest.split_first_chunk::<4>().ok_or_else(damaged)?;
    let found = u32::from_le_bytes(*format);
    if found > FORMAT_VERSION {
        return Err(Error::NewerFormat { found, known: FORMAT_VERSION });
    }
    Superblock::decode(body).map_err(|_| damaged())
}

/// Encodes a map: a version byte, then the protobuf message.
pub(crate) fn write_map(map: &ClusterMap) -> Vec<u8> {
    let mut bytes = vec![1];
    map.to_proto().encode_raw(&mut bytes);
    bytes
}

/// Decodes a map that [`write_map`] has encoded. `None` if the bytes are invalid.
pub(crate) fn read_map(bytes: &[u8]) -> Option<ClusterMap> {
    let (1, body) = bytes.split_first().map(|(format, body)| (*format, body))? else { return None };
    let proto = pando_proto::mon::ClusterMap::decode(Bytes::copy_from_slice(body)).ok()?;
    ClusterMap::from_proto(&proto).ok()
}

#[cfg(test)]
mod tests;
