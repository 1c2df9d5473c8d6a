//! Conversion of the core's messages from and to protobuf. The conversion checks all input.

use std::sync::Arc;

use bytes::Bytes;
use pando_osd_core::{
    Body, Change, CopyStatus, Cursor, Entry, LAST_OBJECT, Message, ObjectCopy, ObjectHeader, ObjectKey, Page,
    PageQuery, PageRange, Part, Place, Position, Seal,
};
use pando_proto::osd::Fullness;
use pando_proto::osd::{self as proto, content_range, replica_message, seal, stored_change};
use pando_proto::{Error, Ino, OsdId, PgId, PoolId, Reason, Result, checksum};

pub fn to_proto(pg: PgId, from: OsdId, to: OsdId, message: Message) -> proto::ReplicaMessage {
    use replica_message::Body as Out;
    let body = match message.body {
        Body::Probe { ticket } => Out::Probe(proto::ReplicaProbe { ticket }),
        Body::Append(entry, decided) => {
            Out::Append(proto::ReplicaEntry { decided: position_to_proto(decided), ..entry_to_proto(&entry) })
        }
        Body::Begin { position, progress } => {
            Out::Begin(proto::ReplicaBegin { position: position_to_proto(position), progress: Some(progress.into()) })
        }
        Body::Patch { ticket, changes, progress } => Out::Patch(proto::ReplicaPatch {
            ticket,
            changes: changes.iter().map(change_to_proto).collect(),
            progress: progress.map(Into::into),
        }),
        Body::Digest { ticket, range, digest } => {
            Out::Digest(proto::ReplicaDigest { ticket, range: Some(range_to_proto(range)), digest })
        }
        Body::Install { ticket, part } => Out::Install(part_to_proto(ticket, part)),
        Body::Inspect { ticket, query } => Out::Inspect(query_to_proto(ticket, query)),
        Body::Inspected { ticket, page } => Out::Inspected(page_to_proto(ticket, page.map(|page| *page))),
        Body::Finish { ticket, position } => {
            Out::Finish(proto::ReplicaFinish { ticket, position: position_to_proto(position) })
        }
        Body::Pull { ticket, after } => Out::Pull(proto::ReplicaPull { ticket, after: position_to_proto(after) }),
        Body::Position { ticket, status } => Out::Position(proto::ReplicaPosition {
            ticket,
            position: position_to_proto(status.position),
            incomplete: status.incomplete,
            decided: position_to_proto(status.decided),
            full: status.fullness >= Fullness::Full,
            exhausted: status.fullness == Fullness::Exhausted,
            progress: Some(status.progress.into()),
        }),
        Body::Ack { position, fullness } => Out::Ack(proto::ReplicaAck {
            position: position_to_proto(position),
            full: fullness >= Fullness::Full,
            exhausted: fullness == Fullness::Exhausted,
        }),
        Body::Synced { ticket, equal } => Out::Synced(proto::ReplicaSynced { ticket, equal }),
        Body::Entries { ticket, entries } => {
            Out::Entries(proto::ReplicaEntries { ticket, entries: entries.iter().map(entry_to_proto).collect() })
        }
        Body::Refused { promised } => Out::Refused(proto::ReplicaRefused { promised }),
    };
    proto::ReplicaMessage {
        pool: pg.pool.0,
        pg_index: pg.index,
        from: from.0,
        to: to.0,
        config: message.config,
        body: Some(body),
    }
}

/// A message with its placement group, sender and receiver.
pub struct Envelope {
    pub(crate) pg: PgId,
    pub(crate) from: OsdId,
    pub(crate) to: OsdId,
    pub message: Message,
}

pub fn from_proto(message: proto::ReplicaMessage) -> Result<Envelope> {
    use replica_message::Body as In;
    let body = match message.body.ok_or_else(|| missing("body"))? {
        In::Probe(probe) => Body::Probe { ticket: probe.ticket },
        In::Append(entry) => {
            let decided = position_from_proto(entry.decided);
            Body::Append(entry_from_proto(entry)?, decided)
        }
        In::Begin(begin) => Body::Begin {
            position: position_from_proto(begin.position),
            progress: begin.progress.unwrap_or_default().into(),
        },
        In::Patch(patch) => Body::Patch {
            ticket: patch.ticket,
            changes: patch.changes.into_iter().map(change_from_proto).collect::<Result<_, _>>()?,
            progress: patch.progress.map(Into::into),
        },
        In::Digest(digest) => {
            Body::Digest { ticket: digest.ticket, range: range_from_proto(digest.range)?, digest: digest.digest }
        }
        In::Install(install) => Body::Install { ticket: install.ticket, part: part_from_proto(install)? },
        In::Inspect(inspect) => Body::Inspect { ticket: inspect.ticket, query: query_from_proto(inspect)? },
        In::Inspected(answer) => {
            Body::Inspected { ticket: answer.ticket, page: page_from_proto(answer)?.map(Box::new) }
        }
        In::Finish(finish) => Body::Finish { ticket: finish.ticket, position: position_from_proto(finish.position) },
        In::Pull(pull) => Body::Pull { ticket: pull.ticket, after: position_from_proto(pull.after) },
        In::Position(position) => Body::Position {
            ticket: position.ticket,
            status: CopyStatus {
                position: position_from_proto(position.position),
                decided: position_from_proto(position.decided),
                incomplete: position.incomplete,
                progress: position.progress.unwrap_or_default().into(),
                fullness: fullness_from_proto(position.full, position.exhausted),
            },
        },
        In::Ack(ack) => Body::Ack {
            position: position_from_proto(ack.position),
            fullness: fullness_from_proto(ack.full, ack.exhausted),
        },
        In::Synced(synced) => Body::Synced { ticket: synced.ticket, equal: synced.equal },
        In::Entries(entries) => Body::Entries {
            ticket: entries.ticket,
            entries: entries.entries.into_iter().map(entry_from_proto).collect::<Result<_, _>>()?,
        },
        In::Refused(refused) => Body::Refused { promised: refused.promised },
    };
    Ok(Envelope {
        pg: PgId { pool: PoolId(message.pool), index: message.pg_index },
        from: OsdId(message.from),
        to: OsdId(message.to),
        message: Message { config: message.config, body },
    })
}

fn missing(what: &str) -> Error {
    Error::new(Reason::InvalidRequest, format!("a replication message without {what}"))
}

fn position_to_proto(position: Position) -> Option<proto::LogPosition> {
    Some(position.into())
}

fn fullness_from_proto(is_full: bool, is_exhausted: bool) -> Fullness {
    match (is_full, is_exhausted) {
        (_, true) => Fullness::Exhausted,
        (true, false) => Fullness::Full,
        (false, false) => Fullness::NotFull,
    }
}

fn position_from_proto(position: Option<proto::LogPosition>) -> Position {
    position.unwrap_or_default().into()
}

fn name_to_proto(object: ObjectKey) -> Option<proto::ObjectName> {
    Some(proto::ObjectName { ino: object.ino.0, index: object.index })
}

fn name_from_proto(name: Option<proto::ObjectName>) -> Result<ObjectKey> {
    name.map(|name| ObjectKey { ino: Ino(name.ino), index: name.index }).ok_or_else(|| missing("an object's name"))
}

fn range_to_proto(range: PageRange) -> proto::ContentRange {
    let range = match range {
        PageRange::Records { start, end } => content_range::Range::Records(proto::KeyRange { start, end }),
        PageRange::Objects { after, through } => content_range::Range::Objects(proto::ObjectRange {
            after: after.and_then(name_to_proto),
            through: through.and_then(name_to_proto),
        }),
    };
    proto::ContentRange { range: Some(range) }
}

fn range_from_proto(range: Option<proto::ContentRange>) -> Result<PageRange> {
    match range.and_then(|range| range.range).ok_or_else(|| missing("a range"))? {
        content_range::Range::Records(proto::KeyRange { start, end }) => {
            if start < pando_osd_core::keys::REPLICATED {
                return Err(Error::new(Reason::InvalidRequest, "the range contains records that are not replicated"));
            }
            Ok(PageRange::Records { start, end })
        }
        content_range::Range::Objects(range) => {
            let name = |name: proto::ObjectName| ObjectKey { ino: Ino(name.ino), index: name.index };
            Ok(PageRange::Objects { after: range.after.map(name), through: range.through.map(name) })
        }
    }
}

fn part_to_proto(ticket: u64, part: Part) -> proto::ReplicaInstall {
    proto::ReplicaInstall {
        ticket,
        range: Some(range_to_proto(part.range)),
        records: part.records.into_iter().map(|(key, value)| proto::Record { key, value }).collect(),
        objects: part.objects.into_iter().map(copy_to_proto).collect(),
        seals: part.seals.into_iter().map(seal_to_proto).collect(),
    }
}

fn part_from_proto(install: proto::ReplicaInstall) -> Result<Part> {
    Ok(Part {
        range: range_from_proto(install.range)?,
        records: install.records.into_iter().map(|record| (record.key, record.value)).collect(),
        objects: install.objects.into_iter().map(copy_from_proto).collect::<Result<_, _>>()?,
        seals: install.seals.into_iter().map(seal_from_proto).collect::<Result<_, _>>()?,
    })
}

fn seal_to_proto(Seal { place, checksum }: Seal) -> proto::Seal {
    let place = match place {
        Place::Page(object, offset) => seal::Place::Page(proto::LostPage { object: name_to_proto(object), offset }),
        Place::Body(key) => seal::Place::BodyKey(key),
    };
    proto::Seal { place: Some(place), checksum }
}

fn seal_from_proto(proto::Seal { place, checksum }: proto::Seal) -> Result<Seal> {
    let place = match place.ok_or_else(|| missing("a place"))? {
        seal::Place::Page(page) => Place::Page(name_from_proto(page.object)?, page.offset),
        seal::Place::BodyKey(key) => Place::Body(replicated(key)?),
    };
    Ok(Seal { place, checksum })
}

fn query_to_proto(ticket: u64, query: PageQuery) -> proto::ReplicaInspect {
    let is_open = matches!(query, PageQuery::From { .. });
    let (range, wants_content) = match query {
        PageQuery::Range { range, content } => (range, content),
        PageQuery::From { cursor: Cursor::Records(start), content } => {
            (PageRange::Records { start, end: Bytes::new() }, content)
        }
        PageQuery::From { cursor: Cursor::Objects(after), content } => {
            (PageRange::Objects { after, through: None }, content)
        }
        PageQuery::From { cursor: Cursor::End, content } => {
            (PageRange::Objects { after: Some(LAST_OBJECT), through: None }, content)
        }
    };
    proto::ReplicaInspect { ticket, range: Some(range_to_proto(range)), is_open, wants_content }
}

fn query_from_proto(inspect: proto::ReplicaInspect) -> Result<PageQuery> {
    let content = inspect.wants_content;
    Ok(match range_from_proto(inspect.range)? {
        range if !inspect.is_open => PageQuery::Range { range, content },
        PageRange::Records { start, .. } => PageQuery::From { cursor: Cursor::Records(start), content },
        PageRange::Objects { after, .. } => PageQuery::From { cursor: Cursor::Objects(after), content },
    })
}

fn page_to_proto(ticket: u64, page: Option<Page>) -> proto::ReplicaInspected {
    let Some(page) = page else { return proto::ReplicaInspected { ticket, ..Default::default() } };
    proto::ReplicaInspected {
        ticket,
        range: Some(range_to_proto(page.range)),
        digest: page.digest,
        objects: page.objects.into_iter().filter_map(name_to_proto).collect(),
        is_damaged: page.is_damaged,
        lost_bodies: page.lost_bodies,
        bytes: page.bytes,
        content: page.part.map(|part| part_to_proto(0, part)),
    }
}

fn page_from_proto(answer: proto::ReplicaInspected) -> Result<Option<Page>> {
    if answer.range.is_none() {
        return Ok(None);
    }
    Ok(Some(Page {
        range: range_from_proto(answer.range)?,
        digest: answer.digest,
        objects: answer.objects.into_iter().map(|name| name_from_proto(Some(name))).collect::<Result<_, _>>()?,
        is_damaged: answer.is_damaged,
        lost_bodies: answer.lost_bodies,
        bytes: answer.bytes,
        part: answer.content.map(part_from_proto).transpose()?,
    }))
}

fn copy_to_proto(copy: ObjectCopy) -> proto::ObjectCopy {
    let piece = |(offset, data)| proto::ObjectPiece { offset, data };
    proto::ObjectCopy {
        object: name_to_proto(copy.object),
        size: copy.header.size,
        generation: copy.header.generation,
        deleted: copy.header.deleted,
        sessions_before: copy.header.sessions_before,
        pieces: copy.pieces.into_iter().map(piece).collect(),
        lost_pages: copy.lost_pages,
    }
}

fn copy_from_proto(copy: proto::ObjectCopy) -> Result<ObjectCopy> {
    let header = ObjectHeader {
        size: copy.size,
        generation: copy.generation,
        deleted: copy.deleted,
        sessions_before: copy.sessions_before,
    };
    let pieces = copy.pieces.into_iter().map(|piece| (piece.offset, piece.data)).collect();
    Ok(ObjectCopy { object: name_from_proto(copy.object)?, header, pieces, lost_pages: copy.lost_pages })
}

fn entry_to_proto(entry: &Entry) -> proto::ReplicaEntry {
    proto::ReplicaEntry {
        position: position_to_proto(entry.position),
        previous: position_to_proto(entry.previous),
        changes: entry.changes.iter().map(change_to_proto).collect(),
        decided: None,
    }
}

fn entry_from_proto(entry: proto::ReplicaEntry) -> Result<Entry> {
    Ok(Entry {
        position: position_from_proto(entry.position),
        previous: position_from_proto(entry.previous),
        changes: Arc::new(entry.changes.into_iter().map(change_from_proto).collect::<Result<_, _>>()?),
    })
}

fn change_to_proto(change: &Change) -> proto::StoredChange {
    use stored_change::Change as Out;
    let change = match change.clone() {
        Change::Put { key, value } => Out::Put(proto::Record { key, value }),
        Change::Delete { key } => Out::Delete(key),
        Change::DeleteRange { start, end } => Out::DeleteRange(proto::KeyRange { start, end }),
        Change::Write { object, offset, data, checksums } => {
            Out::Write(proto::ObjectExtent { object: name_to_proto(object), offset, data, checksums })
        }
        Change::Zero { object, offset, length } => {
            Out::Zero(proto::ObjectSpan { object: name_to_proto(object), offset, length })
        }
        Change::Truncate { object, size } => Out::Truncate(proto::ObjectCut { object: name_to_proto(object), size }),
        Change::SetHeader { object, generation, deleted, sessions_before } => {
            Out::SetHeader(proto::ObjectMark { object: name_to_proto(object), generation, deleted, sessions_before })
        }
        Change::Lose { object, offset } => Out::Lose(proto::LostPage { object: name_to_proto(object), offset }),
        Change::Keep(seal) => Out::Keep(seal_to_proto(seal)),
        Change::Forget { object } => Out::Forget(proto::ObjectName { ino: object.ino.0, index: object.index }),
    };
    proto::StoredChange { change: Some(change) }
}

fn change_from_proto(change: proto::StoredChange) -> Result<Change> {
    use stored_change::Change as In;
    Ok(match change.change.ok_or_else(|| missing("a change"))? {
        In::Put(proto::Record { key, value }) => Change::Put { key: replicated(key)?, value },
        In::Delete(key) => Change::Delete { key: replicated(key)? },
        In::DeleteRange(proto::KeyRange { start, end }) => Change::DeleteRange { start: replicated(start)?, end },
        In::Write(proto::ObjectExtent { object, offset, data, checksums }) => {
            checksum::matches_pages(offset, &data, &checksums)
                .ok_or_else(|| Error::new(Reason::Corrupt, checksum::DAMAGE))?;
            Change::Write { object: name_from_proto(object)?, offset, data, checksums }
        }
        In::Zero(zero) => {
            Change::Zero { object: name_from_proto(zero.object)?, offset: zero.offset, length: zero.length }
        }
        In::Truncate(cut) => Change::Truncate { object: name_from_proto(cut.object)?, size: cut.size },
        In::SetHeader(mark) => Change::SetHeader {
            object: name_from_proto(mark.object)?,
            generation: mark.generation,
            deleted: mark.deleted,
            sessions_before: mark.sessions_before,
        },
        In::Lose(page) => Change::Lose { object: name_from_proto(page.object)?, offset: page.offset },
        In::Keep(seal) => Change::Keep(seal_from_proto(seal)?),
        In::Forget(name) => Change::Forget { object: ObjectKey { ino: Ino(name.ino), index: name.index } },
    })
}

fn replicated(key: Bytes) -> Result<Bytes> {
    if key < pando_osd_core::keys::REPLICATED {
        return Err(Error::new(Reason::InvalidRequest, "the message changes records that are not replicated"));
    }
    Ok(key)
}
