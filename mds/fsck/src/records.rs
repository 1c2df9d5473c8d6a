//! Direct reads of records, for commands that must work without a metadata server.

use std::sync::Arc;

use bytes::Bytes;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_metadata_pool::{RecordStore, connect_database};
use pando_mon_client::MapWatch;
use pando_osd_client::RecordClient;
use pando_proto::mds::{InodeRecord, SavedInodeRecord, VersionRecord};
use pando_proto::{Ino, Result, ShardId};
use pando_rpc::{Net, Shutdown};

/// A longer chain of parents is taken for a loop.
const MAX_DEPTH: usize = 1000;

/// Connects to the store that has the records according to the present map.
pub async fn connect(net: Arc<dyn Net>, map: &MapWatch, shutdown: &Shutdown) -> Result<RecordStore> {
    let current = map.current();
    if current.stores.metadata_in_database {
        return connect_database(&current.stores.database, &current).await;
    }
    Ok(RecordStore::Osds(RecordClient::new(net, map.clone(), shutdown.clone())))
}

pub(crate) async fn get(records: &RecordStore, key: Key) -> Result<Option<Bytes>> {
    Ok(records.get(key.shard(), vec![key.encode()]).await?.into_iter().flatten().next())
}

/// Returns all records of the namespace in a range.
pub(crate) async fn scan_all(
    records: &RecordStore,
    shard: ShardId,
    (start, end): (Bytes, Bytes),
) -> Result<Vec<(Key, Bytes)>> {
    let found = records.scan_all(shard, start, end).await?;
    Ok(found.into_iter().filter_map(|(key, value)| Some((Key::decode(shard, &key)?, value))).collect())
}

pub(crate) async fn get_inode(records: &RecordStore, ino: Ino) -> Result<Option<InodeRecord>> {
    get(records, Key::Inode(ino)).await?.map(|value| decode_record(&value)).transpose()
}

/// Returns the inode to which a body or objects belong: the living one, or else the one in the trash.
pub(crate) async fn get_owner(records: &RecordStore, ino: Ino) -> Result<Option<InodeRecord>> {
    match get_inode(records, ino).await? {
        None => Ok(get_saved(records, ino).await?.and_then(|saved| saved.inode)),
        living => Ok(living),
    }
}

pub(crate) async fn get_saved(records: &RecordStore, ino: Ino) -> Result<Option<SavedInodeRecord>> {
    get(records, Key::SavedInode(ino)).await?.map(|value| decode_record(&value)).transpose()
}

/// Returns all versions of an inode (R104).
pub(crate) async fn get_versions(records: &RecordStore, ino: Ino) -> Result<Vec<(VersionKind, VersionRecord)>> {
    let mut versions = Vec::new();
    for (key, value) in scan_all(records, ino.shard(), Key::versions_of(ino)).await? {
        if let Key::Version(_, kind) = key {
            versions.push((kind, decode_record(&value)?));
        }
    }
    Ok(versions)
}

/// Returns the path of an inode, if its names lead to the root.
pub async fn path(records: &RecordStore, ino: Ino) -> Result<Option<Vec<u8>>> {
    let mut at = ino;
    let mut names = Vec::new();
    while at != Ino::ROOT {
        let inode = get_inode(records, at).await?.filter(|inode| !inode.dead && names.len() < MAX_DEPTH);
        let Some(inode) = inode else { return Ok(None) };
        names.push(inode.name);
        at = Ino(inode.parent);
    }
    Ok(Some(names.iter().rev().fold(Vec::new(), |path, name| [&path[..], b"/", name].concat())))
}
