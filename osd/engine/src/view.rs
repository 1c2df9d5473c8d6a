//! Reads of one consistent state of a store.
//!
//! All engines share the semantics: reads are in this module, changes in [`super::stage`]. An engine implements
//! [`View`], and a way to make a set of values durable together.

use bytes::{Bytes, BytesMut};
use pando_osd_core::keys;
use pando_proto::PgId;

use super::format::{self, BLOCK_BYTES, MAX_READ_BYTES, Space, block_of, block_start};
use super::read_pool::note_progress;
use super::{EngineError, ObjectHeader, ObjectKey, ScanPage};
use crate::Result;

/// The part of a store that one read uses. An engine copies, locks or fetches only this part for its [`View`].
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are the arguments of the methods of `Engine`")]
pub enum ReadScope<'k> {
    /// The records with `start <= key < end`. An empty `end` means the end of the PG. With `cuts_bodies`, the view
    /// may cut bodies as [`Engine::scan_heads`](crate::Engine::scan_heads) does.
    Records { pg: PgId, start: &'k [u8], end: &'k [u8], cuts_bodies: bool },
    /// The header of one object.
    Header { pg: PgId, object: ObjectKey },
    /// The header of one object, and its bytes `[offset, offset + length)`.
    Data { pg: PgId, object: ObjectKey, offset: u64, length: u64 },
    /// The numbers and lengths of all blocks of one object.
    BlockLengths { pg: PgId, object: ObjectKey },
    /// The headers of all objects of a PG.
    Headers { pg: PgId },
    /// The keys of the records and headers of all PGs.
    Pgs,
}

/// A function that reads from a [`View`].
pub type ViewReader<'r> = dyn FnMut(&dyn View) -> Result<()> + 'r;

/// A function that gets a key with its value, or with the length of its value. It returns false to stop.
pub type Visitor<'a, T> = &'a mut dyn FnMut(Bytes, T) -> Result<bool>;

/// The keys `[start, end)` of a space. Without an end, the range reaches to the end of the space.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'k> {
    pub space: Space,
    pub start: &'k [u8],
    pub end: Option<&'k [u8]>,
}

impl<'k> KeyRange<'k> {
    pub fn new(space: Space, start: &'k [u8], end: Option<&'k [u8]>) -> Self {
        Self { space, start, end }
    }
}

/// One state of the store, between two commits.
pub trait View {
    /// Returns the records and headers, which all engines store in the same way.
    fn values(&self) -> &dyn KeyValues;

    /// Returns the size of a block: the unit in which the store changes objects.
    fn block_bytes(&self) -> usize {
        BLOCK_BYTES
    }

    /// Returns the value of a record.
    fn record(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        let key = format::record_key(pg, key);
        let sealed = self.values().get(Space::Records, &key)?;
        sealed.map(|sealed| format::unseal(Space::Records, &key, &sealed)).transpose()
    }

    /// Passes the records of a range to `visit` in order, until it returns false.
    fn records(&self, pg: PgId, start: &[u8], end: &[u8], visit: &mut dyn FnMut(Bytes, Bytes) -> bool) -> Result<()> {
        let (start, end) = format::record_range(pg, start, end);
        self.values().range(KeyRange::new(Space::Records, &start, end.as_deref()), &mut |key, sealed| {
            let value = format::unseal(Space::Records, &key, &sealed)?;
            Ok(visit(format::decode_record_key(&key)?, value))
        })
    }

    /// Returns the first `limit` record keys of a range. Values are not read, so that damaged ones can be deleted.
    fn record_keys(&self, pg: PgId, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let (start, end) = format::record_range(pg, start, end);
        let mut keys = Vec::new();
        self.values().lengths(KeyRange::new(Space::Records, &start, end.as_deref()), &mut |key, _| {
            keys.push(format::decode_record_key(&key)?);
            Ok(keys.len() < limit)
        })?;
        Ok(keys)
    }

    /// Returns the header of an object, also if it is a tombstone.
    fn header(&self, pg: PgId, object: ObjectKey) -> Result<Option<ObjectHeader>> {
        let key = format::object_key(pg, object);
        let Some(sealed) = self.values().get(Space::Headers, &key)? else { return Ok(None) };
        format::decode_header(&key, &format::unseal(Space::Headers, &key, &sealed)?).map(Some)
    }

    /// Returns at most `limit` objects after `after`, in order.
    fn headers(&self, pg: PgId, after: Option<ObjectKey>, limit: usize) -> Result<Vec<(ObjectKey, ObjectHeader)>> {
        let start = match after {
            // The smallest key after the object's key: the same one with a zero byte at its end.
            Some(object) => [format::object_key(pg, object), vec![0]].concat(),
            None => format::pg_key(pg).to_vec(),
        };
        let mut found = Vec::new();
        if limit == 0 {
            return Ok(found);
        }
        self.values().range(
            KeyRange::new(Space::Headers, &start, format::pg_end(pg).as_deref()),
            &mut |key, sealed| {
                let header = format::decode_header(&key, &format::unseal(Space::Headers, &key, &sealed)?)?;
                found.push((format::decode_object_key(&key)?, header));
                Ok(found.len() < limit)
            },
        )?;
        Ok(found)
    }

    /// Returns the verified bytes of a block. Bytes that are missing up to [`Self::block_bytes`] are zeros.
    fn block(&self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<Bytes>>;

    /// Returns a stored checksum that covers all bytes of a block, also if these are damaged.
    fn block_checksum(&self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<u32>> {
        self.values().checksum(Space::Blocks, &format::block_key(pg, object, block))
    }

    /// Returns the numbers and stored lengths of the blocks from `first` to `last`.
    fn blocks(&self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Result<Vec<(u32, u32)>>;

    /// Returns the first PG from `pg` on that has any content.
    fn pg_from(&self, pg: PgId) -> Result<Option<PgId>> {
        let mut found = None;
        for space in [Space::Records, Space::Headers] {
            let mut first = None;
            self.values().lengths(KeyRange::new(space, &format::pg_key(pg), None), &mut |key, _| {
                first = Some(format::decode_pg(&key)?);
                Ok(false)
            })?;
            found = match (found, first) {
                (Some(a), Some(b)) => Some(std::cmp::min(a, b)),
                (a, b) => a.or(b),
            };
        }
        Ok(found)
    }

    /// Returns bytes of an object, as [`Engine::read`](crate::Engine::read) does. A view whose blocks do not have
    /// [`BLOCK_BYTES`] replaces this method.
    fn read(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<Bytes> {
        read_blocks(self, pg, object, offset, length)
    }

    /// Also returns the checksums of the pages. A view that stores those of the writer replaces this method (R180).
    fn read_with_checksums(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<(Bytes, Bytes)> {
        let data = self.read(pg, object, offset, length)?;
        Ok((data.clone(), pando_proto::checksum::of_pages(offset, &data)))
    }
}

/// Ordered keys and sealed values: the part of a [`View`] that an engine on a key-value store has to implement.
pub trait KeyValues {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the checksum with which a value was sealed, also if the value is damaged.
    fn checksum(&self, space: Space, key: &[u8]) -> Result<Option<u32>> {
        Ok(self.get(space, key)?.and_then(|sealed| format::checksum_in(&sealed)))
    }

    /// Returns a value that is only in the log of the store so far.
    fn get_pending(&self, _space: Space, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// Passes the range to `visit` in order, until it returns false.
    fn range(&self, keys: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()>;

    /// Does the same as [`range`](Self::range), but passes only the lengths of the values.
    fn lengths(&self, keys: KeyRange<'_>, visit: Visitor<'_, usize>) -> Result<()> {
        self.range(keys, &mut |key, value| visit(key, value.len()))
    }
}

/// A [`View`] of sealed values in the key layout of [`super::format`].
pub(crate) struct KvView<T>(pub T);

impl<T: KeyValues> View for KvView<T> {
    fn values(&self) -> &dyn KeyValues {
        &self.0
    }

    fn block(&self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<Bytes>> {
        let key = format::block_key(pg, object, block);
        let sealed = self.0.get(Space::Blocks, &key)?;
        sealed.map(|sealed| format::unless_lost(&key, format::unseal(Space::Blocks, &key, &sealed)?)).transpose()
    }

    fn blocks(&self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Result<Vec<(u32, u32)>> {
        let start = format::block_key(pg, object, first);
        let end = [format::block_key(pg, object, last), vec![0]].concat();
        let mut found = Vec::new();
        if first > last {
            return Ok(found);
        }
        self.0.lengths(KeyRange::new(Space::Blocks, &start, Some(&end)), &mut |key, length| {
            found.push((format::decode_block_number(&key)?, format::unsealed_len(length)));
            Ok(true)
        })?;
        Ok(found)
    }
}

/// See [`super::Engine::scan`].
pub(crate) fn scan(
    view: &dyn View,
    pg: PgId,
    start: &[u8],
    end: &[u8],
    limit: usize,
    max_bytes: usize,
    cuts_bodies: bool,
) -> Result<ScanPage> {
    let mut page = ScanPage::default();
    let limit = limit.max(1);
    let mut bytes = 0;
    view.records(pg, start, end, &mut |key, mut value| {
        note_progress();
        if cuts_bodies && keys::is_body(&key) {
            // The copy does not keep the whole body in memory.
            value = Bytes::copy_from_slice(&value[..value.len().min(keys::BODY_HEAD_BYTES)]);
        }
        bytes += key.len() + value.len();
        if page.records.len() == limit || (bytes > max_bytes && !page.records.is_empty()) {
            page.next = Some(key);
            return false;
        }
        page.records.push((key, value));
        true
    })?;
    Ok(page)
}

/// Returns the offset at which a read ends. `None` means that the read has no bytes.
pub(crate) fn readable_end(
    view: &(impl View + ?Sized),
    pg: PgId,
    object: ObjectKey,
    offset: u64,
    length: u64,
) -> Result<Option<u64>> {
    let size = view.header(pg, object)?.map_or(0, |header| header.size);
    let end = size.min(offset.saturating_add(length));
    let bytes = end.saturating_sub(offset);
    if bytes > MAX_READ_BYTES {
        return Err(EngineError::Invalid(format!("a read of {bytes} bytes: ask for at most {MAX_READ_BYTES}")));
    }
    Ok((bytes > 0).then_some(end))
}

/// Implements [`View::read`] for blocks of [`BLOCK_BYTES`].
fn read_blocks(view: &(impl View + ?Sized), pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<Bytes> {
    let Some(end) = readable_end(view, pg, object, offset, length)? else { return Ok(Bytes::new()) };
    let length = (end - offset) as usize;
    let mut bytes = BytesMut::new();
    for block in block_of(offset)..=block_of(end - 1) {
        let from = offset.max(block_start(block));
        let to = end.min(block_start(block) + BLOCK_BYTES as u64);
        let part = stored_part(view.block(pg, object, block)?, block, from, to);
        // A read within one block is copied only if zeros have to be added.
        if part.len() == length {
            return Ok(part);
        }
        bytes.reserve(length - bytes.len());
        bytes.extend_from_slice(&part);
        bytes.resize((to - offset) as usize, 0);
    }
    Ok(bytes.freeze())
}

fn stored_part(stored: Option<Bytes>, block: u32, from: u64, to: u64) -> Bytes {
    let stored = stored.unwrap_or_default();
    let from = ((from - block_start(block)) as usize).min(stored.len());
    let to = ((to - block_start(block)) as usize).min(stored.len());
    stored.slice(from..to)
}

/// See [`super::Engine::stored_bytes`].
pub(crate) fn stored_bytes(view: &dyn View, pg: PgId, object: ObjectKey) -> Result<u64> {
    let blocks = view.blocks(pg, object, 0, u32::MAX)?;
    Ok(blocks.iter().map(|(_, length)| u64::from(*length)).sum())
}

/// See [`super::Engine::pgs`].
pub(crate) fn pgs(view: &dyn View) -> Result<Vec<PgId>> {
    let mut found = Vec::new();
    let mut from = Some(0);
    while let Some(number) = from {
        let Some(pg) = view.pg_from(format::pg_from_number(number))? else { break };
        found.push(pg);
        from = format::pg_number(pg).checked_add(1);
    }
    Ok(found)
}
