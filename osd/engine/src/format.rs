//! Disk format of keys, headers and checksums, the same for all engines.
//!
//! Every stored value is *sealed*: a CRC32C over its space, its full key and its bytes precedes it. So a value under a
//! wrong key is detected, and so are flipped bits (I10).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use pando_proto::checksum::crc32c_append;
use pando_proto::{Ino, PgId, PoolId};

use super::{EngineError, ObjectHeader, ObjectKey};
use crate::Result;

/// Bytes of an object block, fixed in the disk format. The size is a compromise: key, checksum and tree entry of a
/// block cost 0.3 %, and a change of a few bytes rewrites little.
pub const BLOCK_BYTES: usize = 16 * 1024;
/// Largest record key, without the PG. Names have at most 255 bytes; fjall's limit is 65536.
pub const MAX_KEY_BYTES: usize = 4096;
/// Largest record value.
pub const MAX_VALUE_BYTES: usize = 64 * 1024 * 1024;
/// Largest object: far above any stripe, and far below the limits of block numbers (32 bits) and files (16 TiB in
/// ext4).
pub const MAX_OBJECT_BYTES: u64 = 1 << 40;
/// Largest result of one [`super::Engine::read`]. Holes need memory too.
pub const MAX_READ_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of the checksum before a value.
pub(crate) const SEAL_BYTES: usize = 4;
const PG_BYTES: usize = 8;
const OBJECT_BYTES: usize = PG_BYTES + 16;
const HEADER_BYTES: usize = 25;

/// Kind of a stored value. The byte is a part of the checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Space {
    /// Records.
    Records = b'r',
    /// Object headers.
    Headers = b'h',
    /// Object blocks.
    Blocks = b'b',
}

impl Space {
    /// Returns the position of this space in an array with one item for each.
    pub(crate) fn index(self) -> usize {
        match self {
            Self::Records => 0,
            Self::Headers => 1,
            Self::Blocks => 2,
        }
    }

    /// Returns the space of this byte.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Records, Self::Headers, Self::Blocks].into_iter().find(|space| *space as u8 == byte)
    }
}

pub(crate) fn pg_key(pg: PgId) -> [u8; PG_BYTES] {
    pg_number(pg).to_be_bytes()
}

/// Returns a PG as a number. Numbers have the order of the keys.
pub(crate) fn pg_number(pg: PgId) -> u64 {
    u64::from(pg.pool.0) << 32 | u64::from(pg.index)
}

pub(crate) fn pg_from_number(number: u64) -> PgId {
    PgId { pool: PoolId((number >> 32) as u32), index: number as u32 }
}

/// Returns the first key after all keys of `pg`; `None` for the last possible PG.
pub(crate) fn pg_end(pg: PgId) -> Option<Vec<u8>> {
    pg_number(pg).checked_add(1).map(|next| next.to_be_bytes().to_vec())
}

pub(crate) fn record_key(pg: PgId, key: &[u8]) -> Vec<u8> {
    let mut full = Vec::with_capacity(PG_BYTES + key.len());
    full.extend_from_slice(&pg_key(pg));
    full.extend_from_slice(key);
    full
}

/// Returns whether the full key of a record belongs to the body of a small file.
pub(crate) fn is_body(key: &[u8]) -> bool {
    key.get(PG_BYTES..).is_some_and(pando_osd_core::keys::is_body)
}

/// Returns the bounds `[start, end)` of full keys. An empty `end` means the end of the PG.
pub(crate) fn record_range(pg: PgId, start: &[u8], end: &[u8]) -> (Vec<u8>, Option<Vec<u8>>) {
    let end = if end.is_empty() { pg_end(pg) } else { Some(record_key(pg, end)) };
    (record_key(pg, start), end)
}

pub(crate) fn object_key(pg: PgId, object: ObjectKey) -> Vec<u8> {
    let mut full = Vec::with_capacity(OBJECT_BYTES + 4);
    full.put_u64(pg_number(pg));
    full.put_u64(object.ino.0);
    full.put_u64(object.index);
    full
}

pub(crate) fn block_key(pg: PgId, object: ObjectKey, block: u32) -> Vec<u8> {
    let mut full = object_key(pg, object);
    full.put_u32(block);
    full
}

/// Returns the PG of a full key.
pub(crate) fn decode_pg(key: &[u8]) -> Result<PgId> {
    key.get(..PG_BYTES).map(|mut pg| pg_from_number(pg.get_u64())).ok_or_else(|| corrupt_key(key))
}

/// Returns the record key without the PG.
pub(crate) fn decode_record_key(key: &Bytes) -> Result<Bytes> {
    if key.len() < PG_BYTES {
        return Err(corrupt_key(key));
    }
    Ok(key.slice(PG_BYTES..))
}

pub(crate) fn decode_object_key(key: &[u8]) -> Result<ObjectKey> {
    if key.len() < OBJECT_BYTES {
        return Err(corrupt_key(key));
    }
    let mut rest = &key[PG_BYTES..];
    Ok(ObjectKey { ino: Ino(rest.get_u64()), index: rest.get_u64() })
}

pub(crate) fn decode_block_number(key: &[u8]) -> Result<u32> {
    if key.len() != OBJECT_BYTES + 4 {
        return Err(corrupt_key(key));
    }
    Ok((&key[OBJECT_BYTES..]).get_u32())
}

pub(crate) fn encode_header(header: &ObjectHeader) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    let mut out = &mut bytes[..];
    out.put_u64_le(header.size);
    out.put_u64_le(header.generation);
    out.put_u8(u8::from(header.deleted));
    out.put_u64_le(header.sessions_before);
    bytes
}

pub(crate) fn decode_header(key: &[u8], mut bytes: &[u8]) -> Result<ObjectHeader> {
    if bytes.len() != HEADER_BYTES {
        return Err(corrupt(Space::Headers, key));
    }
    Ok(ObjectHeader {
        size: bytes.get_u64_le(),
        generation: bytes.get_u64_le(),
        deleted: bytes.get_u8() != 0,
        sessions_before: bytes.get_u64_le(),
    })
}

/// Returns the CRC32C of a value and its key.
pub(crate) fn checksum(space: Space, key: &[u8], value: &[u8]) -> u32 {
    let crc = crc32c_append(space as u32, key);
    crc32c_append(crc, value)
}

/// Returns the stored form of a value: checksum and bytes.
pub(crate) fn seal(space: Space, key: &[u8], value: &[u8]) -> Bytes {
    let mut sealed = BytesMut::with_capacity(SEAL_BYTES + value.len());
    seal_into(&mut sealed, space, key, value);
    sealed.freeze()
}

/// Appends the stored form of a value to `buffer`.
pub(crate) fn seal_into(buffer: &mut BytesMut, space: Space, key: &[u8], value: &[u8]) {
    buffer.put_u32_le(checksum(space, key, value));
    buffer.extend_from_slice(value);
}

/// Returns the length of the stored form of a value.
pub(crate) fn sealed_len(value: &[u8]) -> u32 {
    // Values have at most `MAX_VALUE_BYTES`.
    (SEAL_BYTES + value.len()) as u32
}

/// Returns the checksum that precedes a stored value.
pub(crate) fn checksum_in(mut sealed: &[u8]) -> Option<u32> {
    sealed.try_get_u32_le().ok()
}

/// Returns the bytes of a stored value, if they were sealed under this key, and are no lost body.
pub(crate) fn unseal(space: Space, key: &[u8], sealed: &Bytes) -> Result<Bytes> {
    if checksum_in(sealed).is_none_or(|stored| stored != checksum(space, key, &sealed[SEAL_BYTES..])) {
        return Err(corrupt(space, key));
    }
    if sealed.len() == SEAL_BYTES && space == Space::Records && is_body(key) {
        return Err(lost(&describe(space, key)));
    }
    Ok(sealed.slice(SEAL_BYTES..))
}

/// Returns a block, unless it is lost. An empty block stands for one that another copy could not read (R183).
pub(crate) fn unless_lost(key: &[u8], block: Bytes) -> Result<Bytes> {
    if block.is_empty() { Err(lost(&describe(Space::Blocks, key))) } else { Ok(block) }
}

/// Returns the error for a page or a body that is stored as lost.
pub(crate) fn lost(what: &str) -> EngineError {
    EngineError::Corrupt { what: format!("{what} (unreadable on the OSD that it was copied from)") }
}

/// Returns the length of the value in a stored value of this length.
pub(crate) fn unsealed_len(sealed: usize) -> u32 {
    sealed.saturating_sub(SEAL_BYTES) as u32
}

/// Returns the error for a damaged value.
pub(crate) fn corrupt(space: Space, key: &[u8]) -> EngineError {
    EngineError::Corrupt { what: describe(space, key) }
}

/// Returns the name of a value for people.
pub(crate) fn describe(space: Space, key: &[u8]) -> String {
    let pg = decode_pg(key).map_or_else(|_| "?".to_owned(), |pg| pg.to_string());
    match (space, decode_object_key(key)) {
        (Space::Records, _) | (_, Err(_)) => {
            let name = key.get(PG_BYTES..).unwrap_or(key);
            format!("record {} of pg {pg}", name.escape_ascii())
        }
        (Space::Headers, Ok(object)) => format!("the header of object {object} of pg {pg}"),
        (Space::Blocks, Ok(object)) => {
            let block = decode_block_number(key).unwrap_or_default();
            format!("block {block} of object {object} of pg {pg}")
        }
    }
}

fn corrupt_key(key: &[u8]) -> EngineError {
    EngineError::Corrupt { what: format!("the stored key {}", key.escape_ascii()) }
}

/// Returns the block that contains this offset. Offsets are below [`MAX_OBJECT_BYTES`].
pub(crate) fn block_of(offset: u64) -> u32 {
    (offset / BLOCK_BYTES as u64) as u32
}

/// Returns the offset of a block's first byte.
pub(crate) fn block_start(block: u32) -> u64 {
    u64::from(block) * BLOCK_BYTES as u64
}

#[cfg(test)]
mod tests;
