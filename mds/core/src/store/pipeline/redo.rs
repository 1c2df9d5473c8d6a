//! Repair of batches over several shards whose owner died (R5).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::mds::RedoRecord;
use pando_proto::osd::Record;
use pando_proto::{Epoch, Error, Reason, ShardId};

use crate::store::records::FORMAT;

/// Position of a batch: epoch and number. All shards use this order (R4).
pub type Position = (Epoch, u64);

/// Redo record that was found in a shard.
#[derive(Clone, Debug)]
pub struct Redo {
    /// The shard that contains the record.
    pub shard: ShardId,
    /// The batch of the record.
    pub position: Position,
    /// The parts for the other shards.
    pub parts: RedoRecord,
}

impl Redo {
    /// Drops the parts for shards that have lost data since the batch. Such a shard has also lost its position, so the
    /// part may have been applied, and replaced by later batches. `last_loss` returns the number of a shard's last loss.
    pub fn drop_lost_parts(&mut self, last_loss: impl Fn(ShardId) -> u64) {
        let RedoRecord { parts, loss_number } = &mut self.parts;
        parts.retain(|part| last_loss(ShardId(part.shard as u16)) <= *loss_number);
    }

    /// Returns the shards of the parts.
    pub fn targets(&self) -> impl Iterator<Item = ShardId> {
        self.parts.parts.iter().map(|part| ShardId(part.shard as u16))
    }
}

/// Missing records of one shard, for one commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Repair {
    /// Records to write.
    pub puts: Vec<Record>,
    /// Keys to delete.
    pub deletes: Vec<Bytes>,
}

/// Reads a redo record's value.
///
/// Errors: bytes that are none ([`Reason::Corrupt`], [`Reason::NewerFormat`]).
pub fn decode(value: &Bytes) -> Result<RedoRecord, Error> {
    decode_record(value)
}

/// Reads a record's value: the format byte, then the message.
///
/// Errors: bytes that are none ([`Reason::Corrupt`], [`Reason::NewerFormat`]).
pub fn decode_record<M: prost::Message + Default>(value: &Bytes) -> Result<M, Error> {
    match value.first() {
        Some(&FORMAT) => M::decode(value.slice(1..))
            .map_err(|error| Error::new(Reason::Corrupt, format!("a metadata record cannot be read: {error}"))),
        Some(format) if *format > FORMAT => Err(Error::new(
            Reason::NewerFormat,
            format!("a metadata record has format {format}, this program knows {FORMAT}: use a newer one"),
        )),
        _ => Err(Error::new(Reason::Corrupt, "a metadata record has no format byte")),
    }
}

/// Finds the missing records of each shard. `positions` are the last batches that the shards have applied. They must be
/// read after the fence of the new epoch was raised, because they can change before.
///
/// All missing parts of a shard are applied in one commit under the new epoch. So a part is never applied twice: the
/// commit is atomic, and afterwards the position of the shard is higher than that of these parts.
pub fn plan(positions: &BTreeMap<ShardId, Position>, mut redos: Vec<Redo>) -> BTreeMap<ShardId, Repair> {
    redos.sort_by_key(|redo| redo.position);
    let mut lacking: BTreeMap<ShardId, BTreeMap<Bytes, Option<Bytes>>> = BTreeMap::new();
    for redo in redos {
        for part in redo.parts.parts {
            let shard = ShardId(part.shard as u16);
            if positions.get(&shard).is_some_and(|applied| *applied >= redo.position) {
                continue;
            }
            let records = lacking.entry(shard).or_default();
            records.extend(part.puts.into_iter().map(|put| (put.key, Some(put.value))));
            records.extend(part.deletes.into_iter().map(|key| (key, None)));
        }
    }
    lacking.into_iter().map(|(shard, records)| (shard, repair(records))).collect()
}

fn repair(records: BTreeMap<Bytes, Option<Bytes>>) -> Repair {
    let mut repair = Repair::default();
    for (key, value) in records {
        match value {
            Some(value) => repair.puts.push(Record { key, value }),
            None => repair.deletes.push(key),
        }
    }
    repair
}
