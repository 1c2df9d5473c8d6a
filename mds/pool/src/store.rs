//! [`RecordStore`]: the records in the placement groups, or in a database.

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_osd_client::RecordClient;
use pando_proto::osd::{CommitRequest, CommitResponse, RaiseFenceResponse};
use pando_proto::{Epoch, Result, ShardId, SubtreeId};
use pando_sql_records::{Database, Owner, Page};

use crate::Pages;

/// One store of records. The calls are those of [`RecordClient`].
#[derive(Clone)]
pub enum RecordStore {
    /// The placement groups of the metadata pool, on disks or in a bucket.
    Osds(RecordClient),
    /// A PostgreSQL database.
    Database(Database),
}

/// Begins to connect to a database on behalf of a cluster.
pub(crate) fn open_database(url: &str, map: &ClusterMap) -> Database {
    Database::new(url, owner_of(map))
}

/// Returns the cluster of a map as the owner of a database.
pub(crate) fn owner_of(map: &ClusterMap) -> Owner {
    Owner { cluster_id: map.cluster_id, has_records: map.is_database_in_use() }
}

/// Connects to a database on behalf of a cluster.
///
/// Errors: the cluster cannot use the database; the message has the cure.
pub async fn connect_database(url: &str, map: &ClusterMap) -> Result<RecordStore> {
    let database = open_database(url, map);
    database.connected().await?;
    Ok(RecordStore::Database(database))
}

impl RecordStore {
    /// Commits a batch.
    pub async fn commit(&self, request: &CommitRequest) -> Result<CommitResponse> {
        match self {
            Self::Osds(osds) => osds.commit(request).await,
            Self::Database(database) => database.commit(request).await,
        }
    }

    /// Raises a subtree's fence in a shard.
    pub async fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Result<RaiseFenceResponse> {
        match self {
            Self::Osds(osds) => osds.raise_fence(shard, subtree, epoch).await,
            Self::Database(database) => database.raise_fence(shard, subtree, epoch).await,
        }
    }

    /// Returns the values of `keys`, in the same order.
    pub async fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Result<Vec<Option<Bytes>>> {
        match self {
            Self::Osds(osds) => osds.get(shard, keys).await,
            Self::Database(database) => database.get(shard, &keys).await,
        }
    }

    /// Returns records from `start` to before `end`. Only OSDs include the records of fences.
    pub async fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Result<Page> {
        match self {
            Self::Osds(osds) => osds.scan(shard, start, end, limit).await,
            Self::Database(database) => database.scan(shard, &start, &end, limit).await,
        }
    }

    /// Returns all records from `start` to before `end`.
    pub async fn scan_all(&self, shard: ShardId, start: Bytes, end: Bytes) -> Result<Vec<(Bytes, Bytes)>> {
        Pages::new(start, |from| self.scan(shard, from, end.clone(), 0)).collect().await
    }

    /// Returns one page of a range, in which the values of bodies may end after their length.
    pub async fn scan_heads(&self, shard: ShardId, start: Bytes, end: Bytes) -> Result<Page> {
        match self {
            Self::Osds(osds) => osds.scan_heads(shard, start, end).await,
            Self::Database(database) => database.scan_heads(shard, &start, &end).await,
        }
    }
}
