//! Parts of the content that writes have changed, and the patch that makes them equal on another copy (R78).

use bytes::Bytes;
use pando_proto::checksum::PAGE_BYTES;

use crate::{Change, ObjectHeader, ObjectKey, Place, Salvage, Seal, change_object};

const PAGE: u64 = PAGE_BYTES as u64;
/// A run of zeros of this size becomes a hole.
const HOLE_BYTES: usize = 4 << 10;
/// Bytes of an object that one read returns.
const READ_BYTES: u64 = 1 << 20;
/// The replacement of an object counts as at least so many bytes, which limits the objects in one transaction.
const REPLACED_OBJECT_BYTES: usize = 32 << 10;

/// A part of the content of a placement group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Span {
    /// One record.
    Record(Bytes),
    /// The records with `start <= key < end`. An empty `end` means the end of the records.
    Records {
        /// First key.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// The header of an object, and its bytes from `start` to `end`.
    Object {
        /// The object.
        object: ObjectKey,
        /// First byte.
        start: u64,
        /// First byte after the range.
        end: u64,
    },
}

impl Span {
    /// Returns the part that a change may alter.
    pub(crate) fn of(change: &Change) -> Self {
        let bytes = |object: &ObjectKey, start: u64, length: u64| Self::Object {
            object: *object,
            start,
            end: start.saturating_add(length),
        };
        match change {
            Change::Put { key, .. } | Change::Delete { key } => Self::Record(key.clone()),
            Change::DeleteRange { start, end } => Self::Records { start: start.clone(), end: end.clone() },
            Change::Write { object, offset, data, .. } => bytes(object, *offset, data.len() as u64),
            Change::Zero { object, offset, length } => bytes(object, *offset, *length),
            Change::Lose { object, offset } => bytes(object, *offset, PAGE),
            Change::Keep(Seal { place: Place::Page(object, offset), .. }) => bytes(object, *offset, PAGE),
            Change::Keep(Seal { place: Place::Body(key), .. }) => Self::Record(key.clone()),
            Change::Truncate { object, size } => bytes(object, *size, u64::MAX),
            Change::SetHeader { object, deleted: false, .. } => bytes(object, 0, 0),
            Change::SetHeader { object, .. } | Change::Forget { object } => bytes(object, 0, u64::MAX),
        }
    }

    /// Extends this span by one that is not before it in order. Returns false if there is a gap between them.
    fn absorb(&mut self, next: &Self) -> bool {
        match (self, next) {
            (Self::Record(key), Self::Record(other)) => key == other,
            (Self::Records { end, .. }, Self::Records { start: from, end: to }) if end.is_empty() || from <= end => {
                if !end.is_empty() && (to.is_empty() || to > end) {
                    *end = to.clone();
                }
                true
            }
            (Self::Object { object, end, .. }, Self::Object { object: other, start: from, end: to })
                if object == other && from <= end =>
            {
                *end = (*end).max(*to);
                true
            }
            _ => false,
        }
    }
}

/// Sorts spans, and joins those that overlap.
pub(crate) fn merge(spans: &mut Vec<Span>) {
    spans.sort_unstable();
    spans.dedup_by(|next, previous| previous.absorb(next));
}

/// Returns true if a change alters one of the records of merged spans, or any part of one of their objects.
pub(crate) fn are_touched_by(spans: &[Span], change: &Change) -> bool {
    if let Some(object) = change_object(change) {
        let first = spans.partition_point(|span| *span < Span::Object { object, start: 0, end: 0 });
        return matches!(spans.get(first), Some(Span::Object { object: found, .. }) if *found == object);
    }
    let (Change::Put { key, .. } | Change::Delete { key }) = change else { return true };
    let records = spans.partition_point(|span| matches!(span, Span::Record(_)));
    let contains_key = |span: &Span| match span {
        Span::Records { start, end } => start <= key && (end.is_empty() || key < end),
        _ => false,
    };
    let mut ranges = spans[records..].iter().take_while(|span| matches!(span, Span::Records { .. }));
    spans[..records].binary_search(&Span::Record(key.clone())).is_ok() || ranges.any(contains_key)
}

/// Records in the order of their keys, and the key of the next record if the range has more.
pub type RecordPage = (Vec<(Bytes, Bytes)>, Option<Bytes>);

/// The stored content of one placement group. A damaged body reads as a [lost](crate::keys::is_lost_body) one.
pub trait Content {
    /// The cause of a failed read.
    type Error;

    /// Returns a record.
    fn record(&self, key: &Bytes) -> Result<Option<Bytes>, Self::Error>;

    /// Returns the first records with `start <= key < end`.
    fn records(&self, start: &Bytes, end: &Bytes) -> Result<RecordPage, Self::Error>;

    /// Returns the header of an object, also if it is a tombstone.
    fn header(&self, object: ObjectKey) -> Result<Option<ObjectHeader>, Self::Error>;

    /// Returns bytes of an object, up to its size. `None` means that some of them are damaged.
    fn bytes(&self, object: ObjectKey, offset: u64, length: u64) -> Result<Option<Bytes>, Self::Error>;

    /// Returns the checksum for the [`Seal`] of a damaged page or body, unless that is unreadable too.
    fn stored_checksum(&self, place: &Place) -> Option<u32>;
}

/// Changes that give some spans of another copy the content of this copy, whatever they had before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The spans that did not fit into the patch.
    pub rest: Vec<Span>,
}

impl Patch {
    /// Reads the spans in order, until the patch has about `max_bytes`.
    ///
    /// # Errors
    /// The first read that fails.
    pub fn read<C: Content>(content: &C, spans: &[Span], max_bytes: usize) -> Result<Self, C::Error> {
        let mut patch = Self::default();
        let mut bytes = 0;
        for (number, span) in spans.iter().enumerate() {
            let before = patch.changes.len();
            match span {
                Span::Record(key) => patch.add_record(content, key)?,
                Span::Records { start, end } => patch.add_records(content, start, end)?,
                Span::Object { object, start, end } => patch.add_object(content, *object, *start, *end)?,
            }
            let added = &patch.changes[before..];
            let is_replaced = matches!(added.first(), Some(Change::Forget { .. }));
            bytes +=
                added.iter().map(Change::weight).sum::<usize>().max(usize::from(is_replaced) * REPLACED_OBJECT_BYTES);
            if bytes >= max_bytes || !patch.rest.is_empty() {
                patch.rest.extend_from_slice(&spans[number + 1..]);
                break;
            }
        }
        Ok(patch)
    }

    fn add_record<C: Content>(&mut self, content: &C, key: &Bytes) -> Result<(), C::Error> {
        self.changes.push(match content.record(key)? {
            Some(value) => Change::Put { key: key.clone(), value },
            None => Change::Delete { key: key.clone() },
        });
        Ok(())
    }

    fn add_records<C: Content>(&mut self, content: &C, start: &Bytes, end: &Bytes) -> Result<(), C::Error> {
        let (records, next) = content.records(start, end)?;
        self.changes.push(Change::DeleteRange { start: start.clone(), end: next.as_ref().unwrap_or(end).clone() });
        self.changes.extend(records.into_iter().map(|(key, value)| Change::Put { key, value }));
        if let Some(next) = next {
            self.rest.push(Span::Records { start: next, end: end.clone() });
        }
        Ok(())
    }

    fn add_object<C: Content>(&mut self, content: &C, object: ObjectKey, start: u64, end: u64) -> Result<(), C::Error> {
        let header = content.header(object)?;
        let is_replaced = start == 0 && end == u64::MAX || header.is_none();
        if is_replaced {
            self.changes.push(Change::Forget { object });
        }
        let Some(ObjectHeader { size, generation, deleted, sessions_before }) = header else { return Ok(()) };
        self.changes.push(Change::SetHeader { object, generation, deleted, sessions_before });
        if deleted {
            return Ok(());
        }
        // A part of a page could not replace a lost one (R183).
        let (start, end) =
            if start < end { (start - start % PAGE, size.min(end.min(size).next_multiple_of(PAGE))) } else { (0, 0) };
        let mut lost_pages = Vec::new();
        for offset in (start..end).step_by(READ_BYTES as usize) {
            let salvage = Salvage::read(content, object, offset, end.min(offset + READ_BYTES))?;
            salvage.pieces.iter().for_each(|(offset, data)| self.add_bytes(object, *offset, data, is_replaced));
            lost_pages.extend(salvage.lost_pages);
        }
        self.changes.push(Change::Truncate { object, size });
        self.changes.extend(lost_pages.into_iter().map(|offset| Change::Lose { object, offset }));
        Ok(())
    }

    /// Adds one change for each run of data, and one for each run of zeros unless the object is new on the other copy.
    fn add_bytes(&mut self, object: ObjectKey, offset: u64, data: &Bytes, is_new: bool) {
        let are_holes: Vec<bool> = data.chunks(HOLE_BYTES).map(|chunk| chunk.iter().all(|byte| *byte == 0)).collect();
        let mut start = 0;
        for run in are_holes.chunk_by(|left, right| left == right) {
            let end = data.len().min(start + run.len() * HOLE_BYTES);
            let offset = offset + start as u64;
            if !run[0] {
                self.changes.push(Change::write(object, offset, data.slice(start..end)));
            } else if !is_new {
                self.changes.push(Change::Zero { object, offset, length: (end - start) as u64 });
            }
            start = end;
        }
    }
}
