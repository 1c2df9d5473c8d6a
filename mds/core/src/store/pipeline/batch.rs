//! Batch of changes, from its first change until it is settled.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_proto::ShardId;
use pando_proto::mds::{Completed, CompletedRecord, RedoPart, RedoPut, RedoRecord};
use pando_proto::osd::Record;
use prost::Message;
use smallvec::SmallVec;

use crate::api::{BatchId, Reads, Write};
use crate::store::records::{FORMAT, Key};

/// Size at which an open batch takes no more changes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of keys, values and results.
    pub bytes: usize,
    /// Number of changes.
    pub operations: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 1 << 20, operations: 1024 }
    }
}

/// Progress of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The batch takes changes.
    Open,
    /// The batch takes no more changes, and was not sent.
    Closed,
    /// The first part is in flight.
    Sent,
    /// The first part is durable, and the batch cannot fail any more (R5).
    Durable,
}

/// The records for one shard: the last write of each key.
type Part = BTreeMap<Bytes, Option<Bytes>>;

/// True if the writes of a change free space, or are necessary before space can be freed (I9). These are changes with a
/// delete, with one of three kinds of small records (shard lists, transactions and purges), or with nothing but the
/// position of a log. A body that only changes its shard frees nothing.
pub fn frees_space(writes: &[Write]) -> bool {
    let is_body = |write: &Write| write.key.file_of_body().is_some();
    let stores_body = writes.iter().any(|write| is_body(write) && write.value.is_some());
    // R148: a put deletes the earlier file, which may be smaller.
    if stores_body && writes.iter().any(|write| matches!(write.key, Key::Dentry(..)) && write.value.is_some()) {
        return false;
    }
    let frees = |write: &Write| {
        let deletes = write.value.is_none() && !(stores_body && is_body(write));
        deletes || matches!(write.key, Key::ShardList(..) | Key::Transaction(..) | Key::Purge(_))
    };
    writes.iter().any(frees) || writes.iter().all(|write| matches!(write.key, Key::Log(..)))
}

/// Batch that is not settled.
#[derive(Debug)]
pub(super) struct Batch {
    /// The progress of the batch.
    pub stage: Stage,
    /// The shard that takes the first part, `r/` and `q/`. It is final when the batch is sent.
    pub first: ShardId,
    /// Undurable batches on which this one depends. Their numbers are lower.
    pub needs: Reads,
    /// Number of parts that are not in their shard.
    pub outstanding: usize,
    /// Bytes of keys, values and results.
    pub bytes: usize,
    /// One of the changes frees space (I9).
    pub frees_space: bool,
    /// One of the changes frees no space.
    pub needs_space: bool,
    /// The batch may use the reserved space, whatever its changes are.
    pub may_use_reserve: bool,
    operations: usize,
    /// The bytes of the bodies for each shard that gets any.
    body_bytes: SmallVec<(ShardId, usize), 1>,
    parts: SmallVec<(ShardId, Part), 1>,
    completed: Vec<Completed>,
}

/// Result of adding a change.
pub(super) struct AppendResult {
    pub bytes: usize,
    pub remembers: bool,
}

impl Batch {
    /// `shards` in order, at least one.
    pub fn new(shards: &[ShardId]) -> Self {
        Self {
            stage: Stage::Open,
            first: shards[0],
            needs: Reads::new(),
            outstanding: shards.len(),
            bytes: 0,
            frees_space: false,
            needs_space: false,
            may_use_reserve: false,
            operations: 0,
            body_bytes: SmallVec::new(),
            parts: shards.iter().map(|shard| (*shard, Part::new())).collect(),
            completed: Vec::new(),
        }
    }

    pub fn shards(&self) -> SmallShards {
        self.parts.iter().map(|(shard, _)| *shard).collect::<SmallVec<ShardId, 4>>().into_iter()
    }

    pub fn add_shard(&mut self, shard: ShardId) {
        self.parts.push((shard, Part::new()));
        self.outstanding += 1;
    }

    pub fn is_multi(&self) -> bool {
        self.parts.len() > 1
    }

    pub fn is_full(&self, limits: &Limits) -> bool {
        self.bytes >= limits.bytes || self.operations >= limits.operations
    }

    pub fn add(
        &mut self,
        own: BatchId,
        writes: &[Write],
        needs: &[BatchId],
        completed: Option<Completed>,
    ) -> AppendResult {
        debug_assert!(needs.iter().all(|need| *need <= own), "R6: a batch depends on lower numbers only");
        for need in needs.iter().filter(|need| **need != own) {
            if !self.needs.contains(need) {
                self.needs.push(*need);
            }
        }
        if frees_space(writes) {
            self.frees_space = true;
        } else {
            self.needs_space = true;
        }
        let mut bytes = 0;
        for write in writes {
            let (shard, key) = (write.key.shard(), write.key.encode());
            bytes += key.len() + write.value.as_ref().map_or(0, Bytes::len);
            if let Some((_, part)) = self.parts.iter_mut().find(|(known, _)| *known == shard) {
                part.insert(key, write.value.clone());
            }
            if let Write { key: Key::Body(_) | Key::MovedBody(..) | Key::KeptBody { .. }, value: Some(body) } = write {
                self.count_body(shard, body.len());
            }
        }
        let remembers = completed.is_some();
        if let Some(completed) = completed {
            bytes += completed.result.len() + 24;
            self.completed.push(completed);
        }
        self.bytes += bytes;
        self.operations += 1;
        AppendResult { bytes, remembers }
    }

    /// Lets the shard with the most bytes of bodies take the first part. The redo record copies all other parts, and
    /// would else carry the bodies through the shard that they avoid (R82).
    fn count_body(&mut self, shard: ShardId, bytes: usize) {
        match self.body_bytes.iter_mut().find(|(known, _)| *known == shard) {
            Some((_, sum)) => *sum += bytes,
            None => self.body_bytes.push((shard, bytes)),
        }
        self.first = self.body_bytes.iter().max_by_key(|(_, sum)| *sum).map_or(shard, |(largest, _)| *largest);
    }

    /// Takes the records of one part.
    pub fn take_part(&mut self, shard: ShardId) -> (Vec<Record>, Vec<Bytes>) {
        let (mut puts, mut deletes) = (Vec::new(), Vec::new());
        if let Some((_, part)) = self.parts.iter_mut().find(|(known, _)| *known == shard) {
            for (key, value) in std::mem::take(part) {
                match value {
                    Some(value) => puts.push(Record { key, value }),
                    None => deletes.push(key),
                }
            }
        }
        (puts, deletes)
    }

    /// The `r/` record with the other parts. `None` for a batch in one shard.
    pub fn redo_record(&self, loss_number: u64) -> Option<Bytes> {
        if !self.is_multi() {
            return None;
        }
        let others = self.parts.iter().filter(|(shard, _)| *shard != self.first);
        let parts = others.map(|(shard, part)| redo_part(*shard, part)).collect();
        Some(encode(&RedoRecord { parts, loss_number }))
    }

    /// The `q/` record. `None` if the batch answers no requests.
    pub fn completed_record(&mut self) -> Option<Bytes> {
        let completed = std::mem::take(&mut self.completed);
        (!completed.is_empty()).then(|| encode(&CompletedRecord { completed }))
    }
}

pub(super) type SmallShards = smallvec::IntoIter<ShardId, 4>;

fn redo_part(shard: ShardId, part: &Part) -> RedoPart {
    let put = |(key, value): (&Bytes, &Option<Bytes>)| {
        value.as_ref().map(|value| RedoPut { key: key.clone(), value: value.clone() })
    };
    let puts = part.iter().filter_map(put).collect();
    let deletes = part.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.clone()).collect();
    RedoPart { shard: u32::from(shard.0), puts, deletes }
}

/// A record value: the format byte and the message.
pub(super) fn encode(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + message.encoded_len());
    bytes.put_u8(FORMAT);
    bytes.put_slice(&message.encode_to_vec());
    bytes.freeze()
}
