//! Reads of clients, and their evaluation on the engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use pando_osd_core::{
    ObjectHeader, ObjectKey, PageRange, Reads, Sessions, check_read_generation, effective_header, keys,
};
use pando_proto::osd::{
    GetResponse, ListResponse, MaybeRecord, ObjectId, ReadResponse, Record, ScanResponse, StatResponse,
};
use pando_proto::{ClientId, Epoch, Error, PgId, Reason, Result};

use super::Answer;
use crate::engine::{Engine, EngineError, ReadPool};

/// Bytes of the values in one answer.
pub(crate) const MAX_ANSWER_BYTES: usize = 8 << 20;
/// Approximate bytes of a page of records.
const SCAN_BYTES: usize = 2 << 20;

/// Objects in a page of headers.
const HEADERS_PAGE: usize = 128;

/// A read whose form is valid. Keys are engine keys.
#[derive(Clone, Debug)]
pub enum Fetch {
    Get {
        keys: Vec<Bytes>,
    },
    Scan {
        start: Bytes,
        end: Bytes,
        limit: usize,
        cuts_bodies: bool,
    },
    Read {
        object: ObjectKey,
        offset: u64,
        length: u64,
        generation: u64,
        token: Option<(ClientId, Epoch)>,
    },
    ReadKept {
        object: ObjectKey,
        vintage: u32,
        offset: u64,
        length: u64,
        token: Option<(ClientId, Epoch)>,
    },
    Stat {
        object: ObjectKey,
        vintage: Option<u32>,
    },
    /// Fails if this write would change a part of a damaged page.
    TryWrite {
        object: ObjectKey,
        offset: u64,
        data: Bytes,
    },
    /// A page of the objects that have the inode number of `first`, from that one on.
    Headers {
        first: ObjectKey,
    },
    List {
        pool: u32,
        after: Option<ObjectKey>,
        limit: usize,
    },
}

impl Fetch {
    /// Returns the records or objects that the read looks at.
    pub(crate) fn reads(&self) -> Reads {
        match self {
            Self::Get { keys } => Reads::Keys(keys.clone()),
            Self::Scan { start, end, .. } => Reads::Range { start: start.clone(), end: end.clone() },
            Self::Read { object, .. } | Self::ReadKept { object, .. } | Self::Stat { object, .. } => {
                Reads::Object(*object)
            }
            Self::TryWrite { object, .. } => Reads::Object(*object),
            Self::List { .. } | Self::Headers { .. } => Reads::Objects,
        }
    }

    /// Returns the object or the record that has made the read fail, if that can be found. Blocks.
    pub(crate) fn find_damage(&self, engine: &dyn Engine, pg: PgId) -> Option<PageRange> {
        let first_unreadable =
            |keys: &[Bytes]| keys.iter().find(|key| engine.get(pg, key).is_err()).cloned().map(PageRange::of_record);
        match self {
            Self::Get { keys } => first_unreadable(keys),
            // A scan reads one record beyond its page.
            Self::Scan { start, end, limit, .. } => {
                first_unreadable(&engine.record_keys(pg, start, end, limit + 1).ok()?)
            }
            Self::ReadKept { object, vintage, .. } => {
                Some(PageRange::of_object(find_kept(engine, pg, *object, *vintage).ok()??.0))
            }
            Self::Read { object, .. } | Self::Stat { object, .. } | Self::TryWrite { object, .. } => {
                Some(PageRange::of_object(*object))
            }
            Self::List { .. } | Self::Headers { .. } => None,
        }
    }

    /// Checks the session and the token of a read, if it has them (R55).
    pub(crate) fn check_token(&self, sessions: &Sessions) -> Result<()> {
        match self {
            Self::Read { token: Some((session, epoch)), .. } | Self::ReadKept { token: Some((session, epoch)), .. } => {
                sessions.check_read(*session, *epoch)
            }
            _ => Ok(()),
        }
    }

    /// Returns the number of steps, which may wait for the disk side by side. Each key of a get is one step.
    fn steps(&self) -> usize {
        if let Self::Get { keys } = self { keys.len().max(1) } else { 1 }
    }

    /// Evaluates one step on the engine. Blocks. `bytes` counts the values that all steps have found.
    pub fn evaluate(&self, engine: &dyn Engine, pg: PgId, step: usize, bytes: &AtomicUsize) -> Result<Answer> {
        match self {
            Self::Get { keys } => get(engine, pg, keys.get(step), bytes),
            Self::Scan { start, end, limit, cuts_bodies } => scan(engine, pg, start, end, *limit, *cuts_bodies),
            Self::Read { object, offset, length, generation, .. } => {
                let checked_header = || {
                    let header = header(engine, pg, *object).map_err(engine_error)?;
                    check_read_generation(header, *generation).map(|()| header)
                };
                let object_size = checked_header()?.filter(|header| !header.deleted).map_or(0, |header| header.size);
                let (data, checksums) = if *offset < object_size {
                    engine.read_with_checksums(pg, *object, *offset, *length).map_err(engine_error)?
                } else {
                    Default::default()
                };
                if (data.len() as u64) < object_size.saturating_sub(*offset).min(*length) {
                    // A truncate has come between the header and the data. The client would take the rest for a hole.
                    checked_header()?;
                }
                Ok(Answer::Read(ReadResponse { data, object_size, checksums }))
            }
            Self::ReadKept { object, vintage, offset, length, .. } => {
                let Some((key, header)) = find_kept(engine, pg, *object, *vintage).map_err(engine_error)? else {
                    return Ok(Answer::Read(ReadResponse::default()));
                };
                let (data, checksums) = engine.read_with_checksums(pg, key, *offset, *length).map_err(engine_error)?;
                Ok(Answer::Read(ReadResponse { data, object_size: header.size, checksums }))
            }
            Self::TryWrite { object, offset, data } => {
                engine.try_write(pg, *object, *offset, data).map_err(engine_error)?;
                Ok(Answer::Read(ReadResponse::default()))
            }
            Self::Headers { first } => {
                let mut page = engine.list_objects(pg, first.previous(), HEADERS_PAGE).map_err(engine_error)?;
                page.retain(|(object, _)| object.ino == first.ino && !object.is_floor());
                let has_more = page.len() == HEADERS_PAGE;
                Ok(Answer::Headers(page, has_more))
            }
            Self::Stat { object, vintage } => {
                let (object, header) = match vintage {
                    Some(vintage) => {
                        let found = find_kept(engine, pg, *object, *vintage).map_err(engine_error)?;
                        (found.map_or(*object, |(key, _)| key), found.map(|(_, header)| header))
                    }
                    None => (*object, header(engine, pg, *object).map_err(engine_error)?),
                };
                let alive = header.filter(|header| !header.deleted);
                let stored_bytes =
                    if alive.is_some() { engine.stored_bytes(pg, object).map_err(engine_error)? } else { 0 };
                Ok(Answer::Stat(StatResponse {
                    exists: alive.is_some(),
                    size: alive.map_or(0, |header| header.size),
                    stored_bytes,
                    generation: header.map_or(0, |header| header.generation),
                }))
            }
            Self::List { pool, after, limit } => list(engine, pg, *pool, *after, *limit),
        }
    }
}

/// Evaluates reads on the threads of a pool, and returns their answers in the same order.
pub(crate) async fn evaluate_all(pool: &ReadPool, pg: PgId, fetches: &[Arc<Fetch>]) -> Vec<Result<Answer>> {
    let mut steps = Vec::with_capacity(fetches.len());
    for fetch in fetches {
        let bytes = Arc::new(AtomicUsize::default());
        steps.extend((0..fetch.steps()).map(|step| (Arc::clone(fetch), step, Arc::clone(&bytes))));
    }
    let evaluated = pool.run_each(steps, move |engine, (fetch, step, bytes)| fetch.evaluate(engine, pg, step, &bytes));
    match evaluated.await.map_err(engine_error) {
        Ok(results) => {
            let mut results = results.into_iter();
            fetches.iter().filter_map(|fetch| results.by_ref().take(fetch.steps()).reduce(join)).collect()
        }
        Err(error) => fetches.iter().map(|_| Err(error.clone())).collect(),
    }
}

/// Adds the result of a further step of a get.
fn join(first: Result<Answer>, next: Result<Answer>) -> Result<Answer> {
    let mut first = first?;
    if let (Answer::Get(all), Answer::Get(more)) = (&mut first, next?) {
        all.records.extend(more.records);
    }
    Ok(first)
}

/// Returns the header that counts for a read. A reader that does not know of a purge must not see zeros in place of the
/// purged objects (R22). The floor is read after the object, because it is written before any object is purged.
fn header(engine: &dyn Engine, pg: PgId, object: ObjectKey) -> Result<Option<ObjectHeader>, EngineError> {
    match engine.header(pg, object)? {
        Some(own) if !own.deleted => Ok(Some(own)),
        own => Ok(effective_header(own, engine.header(pg, ObjectKey::floor(object.ino))?)),
    }
}

/// Returns the object, or its copy, that has the content of a vintage. `None` is a hole (R102). A copy that is made
/// meanwhile changes the object, so the core repeats the read (R25).
fn find_kept(
    engine: &dyn Engine,
    pg: PgId,
    object: ObjectKey,
    vintage: u32,
) -> Result<Option<(ObjectKey, ObjectHeader)>, EngineError> {
    let next_after = |key| Ok(engine.list_objects(pg, Some(key), 1)?.pop());
    pando_osd_core::find_kept(object, engine.header(pg, object)?, vintage, next_after)
}

fn get(engine: &dyn Engine, pg: PgId, key: Option<&Bytes>, bytes: &AtomicUsize) -> Result<Answer> {
    let Some(key) = key else { return Ok(Answer::Get(GetResponse::default())) };
    let check = |bytes: usize| match bytes {
        ..=MAX_ANSWER_BYTES => Ok(()),
        _ => Err(Error::new(Reason::TooLarge, "the values do not fit into one answer: ask for fewer keys")),
    };
    check(bytes.load(Ordering::Relaxed))?;
    let value = engine.get(pg, key).map_err(engine_error)?;
    let length = value.as_ref().map_or(0, Bytes::len);
    check(bytes.fetch_add(length, Ordering::Relaxed) + length)?;
    Ok(Answer::Get(GetResponse { records: vec![MaybeRecord { value }] }))
}

fn scan(engine: &dyn Engine, pg: PgId, start: &Bytes, end: &Bytes, limit: usize, cuts_bodies: bool) -> Result<Answer> {
    if start >= end {
        return Ok(Answer::Scan(ScanResponse::default()));
    }
    let scan = if cuts_bodies { Engine::scan_heads } else { Engine::scan };
    let page = scan(engine, pg, start, end, limit, SCAN_BYTES).map_err(engine_error)?;
    let strip = |key: Bytes| key.slice(keys::SHARD_PREFIX_BYTES.min(key.len())..);
    let records = page.records.into_iter().map(|(key, value)| Record { key: strip(key), value }).collect();
    Ok(Answer::Scan(ScanResponse { records, next: page.next.map(strip).unwrap_or_default() }))
}

fn list(engine: &dyn Engine, pg: PgId, pool: u32, after: Option<ObjectKey>, limit: usize) -> Result<Answer> {
    let mut objects = Vec::new();
    let mut last = after;
    loop {
        let page = engine.list_objects(pg, last, limit).map_err(engine_error)?;
        let more = page.len() == limit;
        last = page.last().map(|(object, _)| *object).or(last);
        let alive = page.into_iter().filter(|(_, header)| !header.deleted);
        objects.extend(alive.map(|(object, _)| ObjectId {
            pool,
            ino: object.ino.0,
            index: object.index,
            vintage: None,
        }));
        if !more || objects.len() >= limit {
            // A page that contains only tombstones may make the answer longer than the limit. Then the rest follows in
            // the next answer.
            let more = more || objects.len() > limit;
            objects.truncate(limit);
            return Ok(Answer::List(ListResponse { objects, more }));
        }
    }
}

/// Converts an error of the engine for clients.
pub(crate) fn engine_error(error: EngineError) -> Error {
    let reason = match &error {
        EngineError::Corrupt { .. } => {
            tracing::error!(%error, "corrupt data");
            Reason::Corrupt
        }
        EngineError::Invalid(_) => Reason::InvalidRequest,
        EngineError::Closed => Reason::Unavailable,
        EngineError::Full => Reason::NoSpace,
        EngineError::Io(_) | EngineError::Directory(_) => {
            tracing::error!(%error, "the engine failed");
            Reason::Storage
        }
    };
    Error::new(reason, error.to_string())
}
