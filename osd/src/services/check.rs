//! Validation of requests. The core gets only requests with a valid form.

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_osd_core::{Batch, Change, Mutation, MutationKind, ObjectKey, ObjectToken, Purge, Request, keys};
use pando_proto::generation::{MAX_VINTAGE, vintage_of};
use pando_proto::ids::SHARDS;
use pando_proto::osd::{
    CommitRequest, GetRequest, ListRequest, Mutation as ProtoMutation, ObjectId, RaiseFenceRequest, ReadRequest,
    ScanRequest, StatRequest, TrimKind, TrimRequest, WriteRequest, record_request,
};
use pando_proto::{ClientId, Epoch, Error, Ino, PgId, PoolId, Reason, Result, ShardId, SubtreeId};

use crate::pg::Call;
use crate::pg::fetch::Fetch;

const MAX_KEY_BYTES: usize = 512;
const MAX_BATCH_BYTES: usize = 8 << 20;
const MAX_BATCH_RECORDS: usize = 64 << 10;
const MAX_KEYS: usize = 4096;
const MAX_SCAN: usize = 4096;
const DEFAULT_SCAN: usize = 1024;
const MAX_LIST: usize = 4096;
/// Largest object, and largest write or read.
pub(super) const MAX_OBJECT_BYTES: u64 = 8 << 20;

/// A valid request, and its placement group.
#[derive(Clone)]
pub(crate) struct Checked {
    pub pg: PgId,
    pub map_epoch: Epoch,
    pub call: Call,
    /// Approximate memory of the request and its answer.
    pub bytes: usize,
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::InvalidRequest, message)
}

fn shard(number: u32) -> Result<ShardId> {
    let shard = u16::try_from(number).ok().filter(|shard| u32::from(*shard) < SHARDS);
    shard.map(ShardId).ok_or_else(|| invalid(format!("{number} is no shard: there are {SHARDS}")))
}

fn key(key: &Bytes) -> Result<()> {
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(invalid(format!("a key has 1 to {MAX_KEY_BYTES} bytes, not {}", key.len())));
    }
    Ok(())
}

fn writable(bytes: &Bytes, subtree: u64) -> Result<()> {
    key(bytes)?;
    if bytes.first() == Some(&keys::FENCE) && subtree != pando_proto::ids::MIGRATION_SUBTREE.0 {
        return Err(invalid("records of fences are written by the OSD only (R2)"));
    }
    Ok(())
}

/// Validates a call of the record service.
pub(crate) fn record(map: &ClusterMap, call: record_request::Call) -> Result<Checked> {
    match call {
        record_request::Call::Commit(request) => commit(map, request),
        record_request::Call::RaiseFence(request) => raise_fence(map, &request),
        record_request::Call::Get(request) => get(map, request),
        record_request::Call::Scan(request) => scan(map, &request),
    }
}

pub(crate) fn commit(map: &ClusterMap, request: CommitRequest) -> Result<Checked> {
    let shard = shard(request.shard)?;
    if request.subtree == 0 || request.epoch == 0 || request.batch == 0 {
        return Err(invalid("subtree, epoch and batch of a commit count from 1"));
    }
    if request.puts.len() + request.deletes.len() > MAX_BATCH_RECORDS {
        return Err(Error::new(Reason::TooLarge, format!("a batch has at most {MAX_BATCH_RECORDS} records")));
    }
    let mut bytes = 0;
    let mut changes = Vec::with_capacity(request.puts.len() + request.deletes.len() + 1);
    for record in request.puts {
        writable(&record.key, request.subtree)?;
        bytes += record.key.len() + record.value.len();
        changes.push(Change::Put { key: keys::record(shard, &record.key), value: record.value });
    }
    for deleted in request.deletes {
        writable(&deleted, request.subtree)?;
        bytes += deleted.len();
        changes.push(Change::Delete { key: keys::record(shard, &deleted) });
    }
    if bytes > MAX_BATCH_BYTES {
        return Err(Error::new(Reason::TooLarge, format!("a batch has at most {MAX_BATCH_BYTES} bytes, not {bytes}")));
    }
    let subtree = SubtreeId(request.subtree);
    let uses_reserve = request.uses_reserve;
    let batch = Batch { shard, subtree, epoch: request.epoch, batch: request.batch, changes, uses_reserve };
    let call = Call::Write(Request::Commit(batch));
    Ok(Checked { pg: map.pg_of_shard(shard), map_epoch: Epoch(request.map_epoch), call, bytes })
}

pub(crate) fn raise_fence(map: &ClusterMap, request: &RaiseFenceRequest) -> Result<Checked> {
    let shard = shard(request.shard)?;
    if request.subtree == 0 {
        return Err(invalid("subtrees count from 1"));
    }
    let subtree = SubtreeId(request.subtree);
    let call = Call::Write(Request::RaiseFence { shard, subtree, epoch: request.epoch });
    Ok(Checked { pg: map.pg_of_shard(shard), map_epoch: Epoch(request.map_epoch), call, bytes: 0 })
}

pub(crate) fn get(map: &ClusterMap, request: GetRequest) -> Result<Checked> {
    let shard = shard(request.shard)?;
    if request.keys.len() > MAX_KEYS {
        return Err(Error::new(Reason::TooLarge, format!("a get has at most {MAX_KEYS} keys")));
    }
    request.keys.iter().try_for_each(key)?;
    let keys: Vec<_> = request.keys.iter().map(|key| keys::record(shard, key)).collect();
    let bytes = keys.iter().map(Bytes::len).sum();
    let call = Call::Read(Fetch::Get { keys });
    Ok(Checked { pg: map.pg_of_shard(shard), map_epoch: Epoch(request.map_epoch), call, bytes })
}

pub(crate) fn scan(map: &ClusterMap, request: &ScanRequest) -> Result<Checked> {
    let shard = shard(request.shard)?;
    if request.start.len() > MAX_KEY_BYTES + 1 || request.end.len() > MAX_KEY_BYTES + 1 {
        return Err(invalid(format!("a key has at most {MAX_KEY_BYTES} bytes")));
    }
    let limit = match request.limit as usize {
        0 => DEFAULT_SCAN,
        limit => limit.min(MAX_SCAN),
    };
    let end = if request.end.is_empty() { keys::shard_end(shard) } else { keys::record(shard, &request.end) };
    let start = keys::record(shard, &request.start);
    let call = Call::Read(Fetch::Scan { start, end, limit, cuts_bodies: request.cuts_bodies });
    Ok(Checked { pg: map.pg_of_shard(shard), map_epoch: Epoch(request.map_epoch), call, bytes: 0 })
}

pub(super) fn object(map: &ClusterMap, id: Option<ObjectId>) -> Result<(PgId, ObjectKey)> {
    let id = id.ok_or_else(|| invalid("the request names no object"))?;
    let pool = PoolId(id.pool);
    if !map.pools.contains_key(&pool) {
        return Err(Error::new(Reason::UnknownId, format!("there is no pool {}", id.pool)));
    }
    if pool == pando_proto::ids::METADATA_POOL {
        return Err(invalid("the metadata pool stores no objects"));
    }
    let ino = Ino(id.ino);
    ino.is_valid().ok_or_else(|| invalid(format!("{} is no inode number", id.ino)))?;
    let object = ObjectKey { ino, index: id.index };
    if object.is_floor() || id.vintage.is_some() && !object.can_have_copies() {
        return Err(invalid(format!("no object has the index {}", id.index)));
    }
    if id.vintage > Some(MAX_VINTAGE) {
        return Err(invalid(format!("a vintage is at most {MAX_VINTAGE}")));
    }
    Ok((map.pg_of_object(pool, ino, id.index), object))
}

fn mutation(
    map: &ClusterMap,
    id: Option<ObjectId>,
    mutation: Option<ProtoMutation>,
    kind: MutationKind,
) -> Result<(PgId, Epoch, Mutation)> {
    let (pg, object) = object(map, id)?;
    let mutation = mutation.ok_or_else(|| invalid("the request lacks the session and number of its mutation (R22)"))?;
    if mutation.sequence == 0 {
        return Err(invalid("mutations of a session count from 1"));
    }
    if id.is_some_and(|id| id.vintage.is_some()) {
        return Err(invalid("an earlier vintage of an object cannot be changed"));
    }
    let vintage = vintage_of(mutation.generation);
    if vintage > MAX_VINTAGE || vintage > 0 && !object.can_have_copies() {
        return Err(invalid("no file has this generation and this object"));
    }
    let map_epoch = Epoch(mutation.map_epoch);
    let token = match mutation.token {
        Some(token) => ObjectToken::Issued(Epoch(token.epoch)),
        None => ObjectToken::Missing { map_epoch },
    };
    let checked = Mutation {
        session: ClientId(mutation.session),
        sequence: mutation.sequence,
        low_water: mutation.low_water,
        generation: mutation.generation,
        token,
        object,
        kind,
    };
    Ok((pg, map_epoch, checked))
}

fn too_large() -> Error {
    Error::new(Reason::TooLarge, format!("an object has at most {MAX_OBJECT_BYTES} bytes"))
}

pub(crate) fn write(map: &ClusterMap, request: WriteRequest) -> Result<Checked> {
    let end = request.offset.checked_add(request.data.len() as u64);
    if end.is_none_or(|end| end > MAX_OBJECT_BYTES) {
        return Err(too_large());
    }
    let bytes = request.data.len();
    let WriteRequest { offset, data, checksums, .. } = request;
    if !pando_proto::checksum::matches_pages(offset, &data, &checksums) {
        return Err(Error::new(Reason::Unavailable, pando_proto::checksum::DAMAGE));
    }
    let kind = MutationKind::Write { offset, data, checksums };
    let (pg, map_epoch, mutation) = mutation(map, request.object, request.mutation, kind)?;
    Ok(Checked { pg, map_epoch, call: Call::Write(Request::Mutate(mutation)), bytes })
}

pub(crate) fn trim(map: &ClusterMap, request: &TrimRequest) -> Result<Checked> {
    let kind = match request.kind() {
        TrimKind::Unspecified => return Err(invalid("the kind of the trim is missing or unknown")),
        TrimKind::Zero => MutationKind::Zero { offset: request.offset, length: request.length },
        TrimKind::Truncate => MutationKind::Truncate { size: request.offset },
        TrimKind::Delete | TrimKind::DeleteFrom => MutationKind::Delete,
    };
    let (pg, map_epoch, mutation) = mutation(map, request.object, request.mutation, kind)?;
    let request = match request.kind() {
        TrimKind::DeleteFrom => Request::Purge(Box::new(Purge::new(mutation))),
        _ => Request::Mutate(mutation),
    };
    Ok(Checked { pg, map_epoch, call: Call::Write(request), bytes: 0 })
}

pub(crate) fn read(map: &ClusterMap, request: &ReadRequest) -> Result<Checked> {
    if request.length > MAX_OBJECT_BYTES {
        return Err(Error::new(Reason::TooLarge, format!("a read has at most {MAX_OBJECT_BYTES} bytes")));
    }
    let (pg, object) = object(map, request.object)?;
    let token = request.token.map(|token| (ClientId(request.session), Epoch(token.epoch)));
    let ReadRequest { offset, length, generation, .. } = *request;
    let fetch = match request.object.and_then(|id| id.vintage) {
        Some(vintage) => Fetch::ReadKept { object, vintage, offset, length, token },
        None => Fetch::Read { object, offset, length, generation, token },
    };
    let bytes = request.length as usize;
    Ok(Checked { pg, map_epoch: Epoch(request.map_epoch), call: Call::Read(fetch), bytes })
}

pub(crate) fn stat(map: &ClusterMap, request: &StatRequest) -> Result<Checked> {
    let (pg, object) = object(map, request.object)?;
    let vintage = request.object.and_then(|id| id.vintage);
    Ok(Checked { pg, map_epoch: Epoch(request.map_epoch), call: Call::Read(Fetch::Stat { object, vintage }), bytes: 0 })
}

pub(crate) fn list(map: &ClusterMap, request: &ListRequest) -> Result<Checked> {
    let pg = PgId { pool: PoolId(request.pool), index: request.pg_index };
    if !map.pgs.contains_key(&pg) {
        return Err(Error::new(Reason::UnknownId, format!("the map knows no placement group {pg}")));
    }
    let after = request.after.map(|id| ObjectKey { ino: Ino(id.ino), index: id.index });
    let limit = match request.limit as usize {
        0 => MAX_LIST,
        limit => limit.min(MAX_LIST),
    };
    let fetch = Fetch::List { pool: request.pool, after, limit };
    Ok(Checked { pg, map_epoch: Epoch(request.map_epoch), call: Call::Read(fetch), bytes: 0 })
}
