//! Reads of the own content for syncs and deletions: pages and their digests, patches, and names.

use std::cell::Cell;
use std::hash::Hasher as _;

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_osd_core::{
    Content, Cursor, LAST_OBJECT, Names, ObjectCopy, ObjectHeader, ObjectKey, Page, PageQuery, PageRange, Part, Patch,
    Place, RecordPage, Salvage, Span, keys,
};
use pando_proto::checksum::crc32c_append;
use pando_proto::{OsdId, PgId};
use rustc_hash::FxHasher;

use crate::engine::{Engine, EngineError};

/// Records and bytes of a page.
const PAGE_RECORDS: usize = 1000;
const PAGE_BYTES: usize = 2 << 20;
/// Objects of a page; it ends earlier when their sizes add up to `PAGE_OBJECT_BYTES`.
const PAGE_OBJECTS: usize = 64;
const PAGE_OBJECT_BYTES: u64 = 4 << 20;
/// Objects are read in pieces of this size. Pieces that contain only zeros are left out.
const PIECE_BYTES: u64 = 64 << 10;
/// Records, or objects, that one commit deletes from a range (R85). A page has far fewer, also if writes have added some.
const MAX_LISTED_RECORDS: usize = 4 * PAGE_RECORDS;
const MAX_LISTED_OBJECTS: usize = 2 * PAGE_OBJECTS;

/// Two independent checksums over length-prefixed fields. Together their 96 bits protect against accidents, not against
/// attacks.
#[derive(Default)]
struct Digest {
    fast: FxHasher,
    crc: u32,
}

impl Digest {
    fn add(&mut self, bytes: &[u8]) {
        self.fast.write_usize(bytes.len());
        self.fast.write(bytes);
        self.crc = crc32c_append(self.crc, &(bytes.len() as u64).to_le_bytes());
        self.crc = crc32c_append(self.crc, bytes);
    }

    /// The digest of an OSD with damaged content differs from that of every other copy.
    fn finish(mut self, damaged: Option<OsdId>) -> Bytes {
        if let Some(osd) = damaged {
            self.add(b"damaged");
            self.add(&osd.0.to_le_bytes());
        }
        let mut digest = BytesMut::with_capacity(12);
        digest.put_u64(self.fast.finish());
        digest.put_u32(self.crc);
        digest.freeze()
    }
}

/// Reads the page that a core of the OSD `me` needs. Blocks.
pub(crate) fn page(engine: &dyn Engine, pg: PgId, me: OsdId, query: &PageQuery) -> Result<Page, EngineError> {
    let stored = StoredContent::new(engine, pg);
    let (range, content) = match query {
        PageQuery::Range { range, content } => (range.clone(), *content),
        PageQuery::From { cursor: Cursor::Records(start), content } => {
            let (records, next) = stored.records(start, &Bytes::new())?;
            let range = PageRange::Records { start: start.clone(), end: next.unwrap_or_default() };
            return Ok(records_page(&stored, me, Part { records, ..Part::empty(range) }, *content));
        }
        PageQuery::From { cursor: Cursor::Objects(after), content } => (objects_from(engine, pg, *after)?, *content),
        PageQuery::From { cursor: Cursor::End, content } => {
            (PageRange::Objects { after: Some(LAST_OBJECT), through: Some(LAST_OBJECT) }, *content)
        }
    };
    match range {
        PageRange::Records { start, end } => {
            let records = all_records(engine, pg, &start, &end)?;
            Ok(records_page(&stored, me, Part { records, ..Part::empty(PageRange::Records { start, end }) }, content))
        }
        PageRange::Objects { after, through } => objects_page(&stored, me, (after, through), content),
    }
}

/// Lists the first names in a range. Blocks.
pub(crate) fn names(engine: &dyn Engine, pg: PgId, range: PageRange) -> Result<Names, EngineError> {
    // One name beyond the limit shows whether the range has a rest.
    match range {
        PageRange::Records { start, end } => {
            let keys = engine.record_keys(pg, &start, &end, MAX_LISTED_RECORDS + 1)?;
            let end = keys.into_iter().nth(MAX_LISTED_RECORDS).unwrap_or(end);
            Ok(Names { range: PageRange::Records { start, end }, objects: Vec::new() })
        }
        PageRange::Objects { after, mut through } => {
            let found = engine.list_objects(pg, after, MAX_LISTED_OBJECTS + 1)?.into_iter().map(|(object, _)| object);
            let mut objects: Vec<_> = found.take_while(|object| through.is_none_or(|last| *object <= last)).collect();
            if objects.len() > MAX_LISTED_OBJECTS {
                objects.pop();
                through = objects.last().copied();
            }
            Ok(Names { range: PageRange::Objects { after, through }, objects })
        }
    }
}

/// The content of one placement group in an engine.
struct StoredContent<'e> {
    engine: &'e dyn Engine,
    pg: PgId,
    /// The log has the cause of some damage. A lost file of the engine would fill it with one line for each page.
    has_logged: Cell<bool>,
}

impl<'e> StoredContent<'e> {
    fn new(engine: &'e dyn Engine, pg: PgId) -> Self {
        Self { engine, pg, has_logged: Cell::new(false) }
    }

    /// Returns `None` for a read that has met damage.
    fn unless_damaged<T>(&self, read: Result<T, EngineError>) -> Result<Option<T>, EngineError> {
        match read {
            Err(error @ EngineError::Corrupt { .. }) => {
                if !self.has_logged.replace(true) {
                    tracing::error!(pg = %self.pg, %error, "a part of this copy is damaged");
                }
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

impl Content for StoredContent<'_> {
    type Error = EngineError;

    fn record(&self, key: &Bytes) -> Result<Option<Bytes>, EngineError> {
        let read = self.engine.get(self.pg, key);
        if keys::is_body(key) { Ok(self.unless_damaged(read)?.unwrap_or(Some(Bytes::new()))) } else { read }
    }

    fn records(&self, start: &Bytes, end: &Bytes) -> Result<RecordPage, EngineError> {
        if let Some(page) = self.unless_damaged(self.engine.scan(self.pg, start, end, PAGE_RECORDS, PAGE_BYTES))? {
            return Ok((page.records, page.next));
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        for (number, key) in self.engine.record_keys(self.pg, start, end, PAGE_RECORDS + 1)?.into_iter().enumerate() {
            if number == PAGE_RECORDS || bytes > PAGE_BYTES {
                return Ok((records, Some(key)));
            }
            let Some(value) = self.record(&key)? else { continue };
            bytes += key.len() + value.len();
            records.push((key, value));
        }
        Ok((records, None))
    }

    fn header(&self, object: ObjectKey) -> Result<Option<ObjectHeader>, EngineError> {
        self.engine.header(self.pg, object)
    }

    fn bytes(&self, object: ObjectKey, offset: u64, length: u64) -> Result<Option<Bytes>, EngineError> {
        self.unless_damaged(self.engine.read(self.pg, object, offset, length))
    }

    fn stored_checksum(&self, place: &Place) -> Option<u32> {
        self.engine.stored_checksum(self.pg, place).ok().flatten()
    }
}

/// Reads the patch of the first spans. Blocks.
pub(crate) fn patch(engine: &dyn Engine, pg: PgId, spans: &[Span]) -> Result<Patch, EngineError> {
    Patch::read(&StoredContent::new(engine, pg), spans, PAGE_BYTES)
}

/// Reads all records of a range. Blocks.
pub(super) fn all_records(
    engine: &dyn Engine,
    pg: PgId,
    start: &Bytes,
    end: &Bytes,
) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
    let mut records = Vec::new();
    let mut from = start.clone();
    let stored = StoredContent::new(engine, pg);
    loop {
        let (page, next) = stored.records(&from, end)?;
        records.extend(page);
        match next {
            Some(next) => from = next,
            None => return Ok(records),
        }
    }
}

fn records_page(stored: &StoredContent<'_>, me: OsdId, part: Part, content: bool) -> Page {
    let records = &part.records;
    let mut digest = Digest::default();
    for (key, value) in records {
        digest.add(key);
        digest.add(value);
    }
    let bytes = records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    let lost = records.iter().filter(|(key, value)| keys::is_lost_body(key, value));
    let lost_bodies = Vec::from_iter(lost.map(|(key, _)| key.clone()));
    let is_damaged = !lost_bodies.is_empty();
    Page {
        range: part.range.clone(),
        digest: digest.finish(is_damaged.then_some(me)),
        objects: Vec::new(),
        is_damaged,
        lost_bodies,
        bytes,
        part: content.then(|| part.sealed(stored)),
    }
}

/// Chooses a range of objects of a suitable size. The last range has no end.
fn objects_from(engine: &dyn Engine, pg: PgId, after: Option<ObjectKey>) -> Result<PageRange, EngineError> {
    let found = engine.list_objects(pg, after, PAGE_OBJECTS)?;
    let mut bytes = 0;
    let mut through = None;
    for (taken, (object, header)) in found.iter().enumerate() {
        bytes += header.size;
        if taken > 0 && bytes > PAGE_OBJECT_BYTES {
            return Ok(PageRange::Objects { after, through });
        }
        through = Some(*object);
    }
    if found.len() < PAGE_OBJECTS {
        through = None;
    }
    Ok(PageRange::Objects { after, through })
}

fn objects_page(
    stored: &StoredContent<'_>,
    me: OsdId,
    (after, through): (Option<ObjectKey>, Option<ObjectKey>),
    content: bool,
) -> Result<Page, EngineError> {
    let mut digest = Digest::default();
    let mut objects = Vec::new();
    let mut copies = Vec::new();
    let mut is_damaged = false;
    let mut bytes = 0;
    let mut last = after;
    'pages: loop {
        let found = stored.engine.list_objects(stored.pg, last, PAGE_OBJECTS)?;
        let more = found.len() == PAGE_OBJECTS;
        for (object, header) in found {
            if through.is_some_and(|through| object > through) {
                break 'pages;
            }
            last = Some(object);
            objects.push(object);
            bytes += header.size;
            let copy = object_copy(stored, object, header, &mut digest, content)?;
            is_damaged |= !copy.lost_pages.is_empty();
            copies.extend(content.then_some(copy));
        }
        if !more {
            break;
        }
    }
    let range = PageRange::Objects { after, through };
    let part = content.then(|| Part { objects: copies, ..Part::empty(range.clone()) }.sealed(stored));
    Ok(Page {
        range,
        digest: digest.finish(is_damaged.then_some(me)),
        objects,
        is_damaged,
        lost_bodies: Vec::new(),
        bytes,
        part,
    })
}

/// Returns an object without its holes, or without any bytes. Written zeros count as holes, because both read the same.
fn object_copy(
    stored: &StoredContent<'_>,
    object: ObjectKey,
    header: ObjectHeader,
    digest: &mut Digest,
    content: bool,
) -> Result<ObjectCopy, EngineError> {
    for number in [object.ino.0, object.index, header.size, header.generation] {
        digest.add(&number.to_le_bytes());
    }
    digest.add(&[header.deleted.into()]);
    digest.add(&header.sessions_before.to_le_bytes());
    let mut copy = ObjectCopy { object, header, pieces: Vec::new(), lost_pages: Vec::new() };
    let size = if header.deleted { 0 } else { header.size };
    for start in (0..size).step_by(PIECE_BYTES as usize) {
        let Salvage { pieces, lost_pages } = Salvage::read(stored, object, start, size.min(start + PIECE_BYTES))?;
        copy.lost_pages.extend(lost_pages);
        for (offset, data) in pieces.into_iter().filter(|(_, data)| data.iter().any(|byte| *byte != 0)) {
            digest.add(&offset.to_le_bytes());
            digest.add(&data);
            copy.pieces.extend(content.then_some((offset, data)));
        }
    }
    Ok(copy)
}
