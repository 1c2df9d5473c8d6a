//! Statements for commits, fences and reads, and the stored form of records.
//!
//! A stored key is the shard (two bytes) and the key. A stored value is a CRC32C over the stored key and the value, and
//! then the value (I10).

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use pando_osd_core::{Fence, keys};
use pando_proto::checksum::{crc32c, crc32c_append};
use pando_proto::ids::{MIGRATION_SUBTREE, SHARDS};
use pando_proto::osd::CommitRequest;
use pando_proto::{Error, Reason, Result, ShardId, SubtreeId};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Row, Statement};

use crate::Page;

/// Bytes of the values in one answer, as at an OSD.
const MAX_ANSWER_BYTES: i64 = 8 << 20;
/// Approximate bytes of a page, as at an OSD.
const PAGE_BYTES: i64 = 2 << 20;
const SHARD_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 4;

/// The tables. Values are not compressed, because that takes longer than the rest of a commit.
pub(crate) const SCHEMA: &str = "create table pando_cluster (id text primary key, format int not null);
    create table pando_record (key bytea primary key, value bytea not null)
        with (fillfactor = 90, autovacuum_vacuum_scale_factor = 0.02);
    alter table pando_record alter value set storage external;
    create table pando_fence (shard int, subtree bigint, epoch bigint not null, applied_epoch bigint not null,
        applied_batch bigint not null, primary key (shard, subtree)) with (fillfactor = 50)";

/// First part of a commit. `fence` has a row if the batch ($1 shard, $2 subtree, $3 epoch, $4 number) is applied now.
const COMMIT: &str = "with fence as (
    insert into pando_fence as f values ($1::int, $2::bigint, $3::bigint, $3, $4::bigint)
    on conflict (shard, subtree) do update
        set epoch = excluded.epoch, applied_epoch = excluded.epoch, applied_batch = excluded.applied_batch
        where excluded.epoch >= f.epoch and (excluded.epoch, excluded.applied_batch) > (f.applied_epoch, f.applied_batch)
    returning 1),
puts as (
    insert into pando_record select unnest($5::bytea[]), unnest($6::bytea[]) where exists (select from fence)
    on conflict (key) do update set value = excluded.value),
deletes as (delete from pando_record where key = any($7::bytea[]) and exists (select from fence))";
/// Further part of the commit of a migration, which sets the fences of other subtrees (R51).
const COPY_FENCES: &str = "copied as (
    insert into pando_fence
        select $1, * from unnest($8::bigint[], $9::bigint[], $10::bigint[], $11::bigint[]) where exists (select from fence)
    on conflict (shard, subtree) do update
        set epoch = excluded.epoch, applied_epoch = excluded.applied_epoch, applied_batch = excluded.applied_batch)";
/// The statement always writes the row, so that its commit waits for the standby (R50).
const RAISE_FENCE: &str = "insert into pando_fence as f values ($1::int, $2::bigint, $3::bigint, 0, 0)
    on conflict (shard, subtree) do update set epoch = greatest(f.epoch, excluded.epoch)
    returning epoch, applied_epoch, applied_batch";
const FENCES: &str = "select epoch, applied_epoch, applied_batch, subtree from pando_fence where shard = $1 and epoch > 0 order by subtree";
/// First part of a read. A value is null if the values before it have $1 bytes or more.
const SELECT: &str = "select key,
    case when sum(length(value)) over (order by key rows unbounded preceding) - length(value) < $1 then value end";
/// Last part of a scan.
const RANGE: &str = "where key >= $2 and key < $3 order by key limit $4";

type SqlResult<T> = Result<T, tokio_postgres::Error>;
/// Stored keys with their stored values. A value is missing if the answer was too large for it.
pub(crate) type StoredRecords = Vec<(Bytes, Option<Bytes>)>;

/// A connection with its prepared statements.
pub(crate) struct Connection {
    pub client: Client,
    commit: Statement,
    raise_fence: Statement,
    get: Statement,
    scan: Statement,
}

/// One epoch of a subtree in a shard, in the types of the database.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    shard: i32,
    subtree: i64,
    epoch: i64,
}

/// A batch in the types of the database. The keys are sorted, because different orders could deadlock.
pub(crate) struct Batch {
    pub shard: ShardId,
    pub writer: Writer,
    number: i64,
    keys: Vec<Vec<u8>>,
    values: Vec<Vec<u8>>,
    deletes: Vec<Vec<u8>>,
    /// The columns of the fences that a migration sets: subtree, epoch, applied epoch, applied batch.
    fences: [Vec<i64>; 4],
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::InvalidRequest, message)
}

fn bigint(number: u64) -> Result<i64> {
    number.try_into().map_err(|_| invalid(format!("{number} is too large for a subtree, an epoch or a batch")))
}

impl Writer {
    pub fn new(shard: ShardId, subtree: u64, epoch: u64) -> Result<Self> {
        Ok(Self { shard: shard.0.into(), subtree: bigint(subtree)?, epoch: bigint(epoch)? })
    }
}

impl Batch {
    pub fn new(request: &CommitRequest) -> Result<Self> {
        if request.shard >= SHARDS || [request.subtree, request.epoch, request.batch].contains(&0) {
            return Err(invalid("a commit names a valid shard, and its subtree, epoch and batch count from 1"));
        }
        let shard = ShardId(request.shard as u16);
        let (writer, number) = (Writer::new(shard, request.subtree, request.epoch)?, bigint(request.batch)?);
        let (keys, values, deletes, fences) = Default::default();
        let mut batch = Self { shard, writer, number, keys, values, deletes, fences };
        let puts = request.puts.iter().map(|record| (&record.key, Some(&record.value[..])));
        let changes: BTreeMap<_, _> = puts.chain(request.deletes.iter().map(|key| (key, None))).collect();
        for (key, value) in changes {
            let stored = stored_key(shard, key);
            match value {
                _ if key.first() == Some(&keys::FENCE) => batch.add_fence(key, value)?,
                Some(value) => {
                    batch.values.push([&checksum(&stored, value), value].concat());
                    batch.keys.push(stored);
                }
                None => batch.deletes.push(stored),
            }
        }
        Ok(batch)
    }

    fn add_fence(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let is_migration = self.writer.subtree.cast_unsigned() == MIGRATION_SUBTREE.0;
        let found = keys::parse_fence(key).zip(Fence::decode(value)).filter(|_| is_migration);
        let (subtree, fence) = found.ok_or_else(|| invalid("only a migration writes records of fences (R2)"))?;
        for (column, number) in self.fences.iter_mut().zip([subtree.0, fence.epoch, fence.applied.0, fence.applied.1]) {
            column.push(bigint(number)?);
        }
        Ok(())
    }
}

impl Connection {
    pub async fn prepare(client: Client) -> SqlResult<Self> {
        Ok(Self {
            commit: client.prepare(&format!("{COMMIT} select from fence")).await?,
            raise_fence: client.prepare(RAISE_FENCE).await?,
            get: client.prepare(&format!("{SELECT} from pando_record where key = any($2)")).await?,
            scan: client.prepare(&format!("{SELECT} from pando_record {RANGE}")).await?,
            client,
        })
    }

    /// Returns true if this call has applied the batch.
    pub async fn commit(&self, batch: &Batch) -> SqlResult<bool> {
        let Batch { writer: Writer { shard, subtree, epoch }, number, keys, values, deletes, fences, .. } = batch;
        let mut parameters: Vec<&(dyn ToSql + Sync)> = vec![shard, subtree, epoch, number, keys, values, deletes];
        let rows = if fences[0].is_empty() {
            self.client.execute(&self.commit, &parameters).await?
        } else {
            fences.iter().for_each(|column| parameters.push(column));
            self.client.execute(&format!("{COMMIT}, {COPY_FENCES} select from fence"), &parameters).await?
        };
        Ok(rows == 1)
    }

    pub async fn raise_fence(&self, writer: Writer) -> SqlResult<Fence> {
        fence_of(&self.client.query_one(&self.raise_fence, &[&writer.shard, &writer.subtree, &writer.epoch]).await?)
    }

    /// Returns the fences of a shard as the records that an OSD has for them.
    pub async fn fences(&self, shard: ShardId) -> SqlResult<Vec<(Bytes, Bytes)>> {
        let record = |row: &Row| {
            let key = keys::fence(shard, SubtreeId(row.try_get::<_, i64>(3)?.cast_unsigned()));
            Ok((key.slice(keys::SHARD_PREFIX_BYTES..), fence_of(row)?.encode()))
        };
        self.client.query(FENCES, &[&i32::from(shard.0)]).await?.iter().map(record).collect()
    }

    pub async fn get(&self, shard: ShardId, keys: &[Bytes]) -> SqlResult<StoredRecords> {
        let keys: Vec<_> = keys.iter().map(|key| stored_key(shard, key)).collect();
        records_of(&self.client.query(&self.get, &[&MAX_ANSWER_BYTES, &keys]).await?)
    }

    /// Returns one record more than `limit`, which is the start of the next page.
    pub async fn scan(
        &self,
        shard: ShardId,
        start: &[u8],
        end: &[u8],
        limit: u32,
        cuts_bodies: bool,
    ) -> SqlResult<StoredRecords> {
        let end = stored_key(ShardId(shard.0.saturating_add(end.is_empty().into())), end);
        let (start, limit) = (stored_key(shard, start), i64::from(limit) + 1);
        let parameters: [&(dyn ToSql + Sync); 4] = [&PAGE_BYTES, &start, &end, &limit];
        if !cuts_bodies {
            return records_of(&self.client.query(&self.scan, &parameters).await?);
        }
        let heads = format!(
            "select key, case when get_byte(key, {SHARD_BYTES}) = {} then substring(value for {}) else value end as value
            from pando_record",
            keys::BODY,
            CHECKSUM_BYTES + keys::BODY_HEAD_BYTES
        );
        records_of(&self.client.query(&format!("{SELECT} from ({heads}) as heads {RANGE}"), &parameters).await?)
    }
}

fn fence_of(row: &Row) -> SqlResult<Fence> {
    let number = |column: usize| row.try_get(column).map(i64::cast_unsigned);
    Ok(Fence { epoch: number(0)?, applied: (number(1)?, number(2)?) })
}

fn records_of(rows: &[Row]) -> SqlResult<StoredRecords> {
    let record = |row: &Row| {
        let (key, value): (Vec<u8>, Option<Vec<u8>>) = (row.try_get(0)?, row.try_get(1)?);
        Ok((key.into(), value.map(Bytes::from)))
    };
    rows.iter().map(record).collect()
}

fn stored_key(shard: ShardId, key: &[u8]) -> Vec<u8> {
    [&shard.0.to_be_bytes(), key].concat()
}

fn without_shard(stored_key: &Bytes) -> Bytes {
    stored_key.slice(SHARD_BYTES.min(stored_key.len())..)
}

fn checksum(stored_key: &[u8], value: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c_append(crc32c(stored_key), value).to_le_bytes()
}

/// Returns the key and the value of a stored record, if the checksum matches.
fn verify(key: &Bytes, stored: &Bytes) -> Result<(Bytes, Bytes)> {
    match stored.split_first_chunk() {
        Some((sum, value)) if *sum == checksum(key, value) => Ok((without_shard(key), stored.slice_ref(value))),
        _ => Err(Error::new(
            Reason::Corrupt,
            format!("the row \\x{key:x} of pando_record is damaged: restore it from a backup"),
        )),
    }
}

/// Returns the verified values in the order of `keys`.
pub(crate) fn to_values(records: &StoredRecords, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
    let too_large = || Error::new(Reason::TooLarge, "the values do not fit into one answer: ask for fewer keys");
    let verified = records.iter().map(|(key, value)| verify(key, value.as_ref().ok_or_else(too_large)?));
    let found: HashMap<Bytes, Bytes> = verified.collect::<Result<_, _>>()?;
    Ok(keys.iter().map(|key| found.get(key).cloned()).collect())
}

/// Returns the verified records of a scan. With `cuts_bodies`, bodies are not verified.
pub(crate) fn to_page(records: &StoredRecords, limit: u32, cuts_bodies: bool) -> Result<Page> {
    let verify = |key: &Bytes, stored: &Bytes| match stored.get(CHECKSUM_BYTES..) {
        Some(head) if cuts_bodies && key.get(SHARD_BYTES) == Some(&keys::BODY) => {
            Ok((without_shard(key), stored.slice_ref(head)))
        }
        _ => verify(key, stored),
    };
    let verified = records.iter().take(limit as usize).map_while(|(key, value)| Some(verify(key, value.as_ref()?)));
    let page: Vec<_> = verified.collect::<Result<_, _>>()?;
    let next = records.get(page.len()).map(|(key, _)| without_shard(key));
    Ok((page, next))
}
