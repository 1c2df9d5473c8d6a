//! Engine keys of the records of a PG. The first byte names the kind of the record, so that no client can reach the
//! records of the OSD.
//!
//! - `00 "position"`: the state record of this copy; never replicated
//! - `01 <session be64>`: the window of a session (R22)
//! - `02 <shard be16> <key>`: the records of a shard
//! - `03 "scrub"`: the result of the last scrub (R65)
//! - `03 "scrubbing"`: the point that the running scrub has reached (R79)
//! - `04 <number be64>`: the row of a write in the journal (R78)

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_proto::{ClientId, Ino, ShardId, SubtreeId};

/// Key of [`Stored`](crate::Stored).
pub const POSITION: Bytes = Bytes::from_static(b"\0position");
/// First key of the replicated records, which are equal on all members.
pub const REPLICATED: Bytes = Bytes::from_static(&[SESSION]);
/// First key after the windows of the sessions.
pub const SESSIONS_END: Bytes = Bytes::from_static(&[SHARD]);
/// Key of the result of the last scrub.
pub const SCRUB: Bytes = Bytes::from_static(b"\x03scrub");
/// Key of the checkpoint of the running scrub.
pub const SCRUB_CHECKPOINT: Bytes = Bytes::from_static(b"\x03scrubbing");
/// First key of the journal.
pub const JOURNAL: Bytes = Bytes::from_static(&[ROW]);
/// First key after the journal.
pub const JOURNAL_END: Bytes = Bytes::from_static(&[ROW + 1]);
/// First byte of a fence record's key within its shard. Only a migration may write such records (R51).
pub const FENCE: u8 = b'f';
/// First byte of the key of a small file's body within its shard.
pub const BODY: u8 = b'b';
/// Bytes at the start of a body's value that have its version and its length.
pub const BODY_HEAD_BYTES: usize = 28;

const SESSION: u8 = 1;
const SHARD: u8 = 2;
const ROW: u8 = 4;
/// Bytes of the engine key before a shard's own key.
pub const SHARD_PREFIX_BYTES: usize = 3;

/// Returns the key of a session's window.
pub fn session(client: ClientId) -> Bytes {
    let mut key = BytesMut::with_capacity(9);
    key.put_u8(SESSION);
    key.put_u64(client.0);
    key.freeze()
}

/// Returns the session of a window's key.
pub fn parse_session(key: &[u8]) -> Option<ClientId> {
    let (first, rest) = key.split_first()?;
    let number = rest.try_into().ok().map(u64::from_be_bytes)?;
    (*first == SESSION).then_some(ClientId(number))
}

/// Returns the key of the journal's row for the write with this number.
pub fn journal(seq: u64) -> Bytes {
    let mut key = BytesMut::with_capacity(9);
    key.put_u8(ROW);
    key.put_u64(seq);
    key.freeze()
}

/// Returns the number of the write in the key of a row.
pub fn parse_journal(key: &[u8]) -> Option<u64> {
    key.strip_prefix(&[ROW])?.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the engine key of a shard's record.
pub fn record(shard: ShardId, key: &[u8]) -> Bytes {
    let mut full = BytesMut::with_capacity(SHARD_PREFIX_BYTES + key.len());
    full.put_u8(SHARD);
    full.put_u16(shard.0);
    full.put_slice(key);
    full.freeze()
}

/// Returns whether an engine key belongs to the body of a small file.
pub fn is_body(key: &[u8]) -> bool {
    matches!(key, [SHARD, _, _, BODY, ..])
}

/// Returns the file of a body's engine key.
pub fn file_of_body(key: &[u8]) -> Option<Ino> {
    let [SHARD, _, _, BODY, rest @ ..] = key else { return None };
    rest.first_chunk().map(|number| Ino(u64::from_be_bytes(*number)))
}

/// Returns whether a record stands for a body that could not be read (R183). No rank stores an empty one.
pub fn is_lost_body(key: &[u8], value: &[u8]) -> bool {
    value.is_empty() && is_body(key)
}

/// Returns the first engine key after all records of a shard.
pub fn shard_end(shard: ShardId) -> Bytes {
    let mut key = BytesMut::with_capacity(5);
    key.put_u8(SHARD);
    // Shards have 15 bits, so this does not overflow for valid ones.
    key.put_u16(shard.0.saturating_add(1));
    key.freeze()
}

/// Returns the engine key of `f/<subtree>` in a shard.
pub fn fence(shard: ShardId, subtree: SubtreeId) -> Bytes {
    let mut key = [FENCE; 9];
    key[1..].copy_from_slice(&subtree.0.to_be_bytes());
    record(shard, &key)
}

/// Returns the subtree of a fence record's key within its shard.
pub fn parse_fence(key: &[u8]) -> Option<SubtreeId> {
    key.strip_prefix(&[FENCE])?.try_into().ok().map(|number| SubtreeId(u64::from_be_bytes(number)))
}
