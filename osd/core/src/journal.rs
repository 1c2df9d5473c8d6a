//! The journal of a placement group: one row for each write, which names the changed spans without their content (R78).
//!
//! The primary adds the row, and the deletes of old rows, to the changes of the write. So the journal is replicated
//! content, and outlives restarts and changes of the primary. While the group has all its copies, only the rows of the
//! latest writes exist.

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::osd::{JournalRow, KeyRange, ObjectName, ObjectSpan};
use prost::Message as _;

use crate::span::Span;
use crate::{Change, ObjectKey, Position, keys};

/// Old rows that a write of a client deletes.
const MAX_TRIM_PER_WRITE: u64 = 16;
/// Old rows that a write without other changes deletes.
const MAX_TRIM_PER_ROUND: u64 = 4096;

/// A row with more bytes of keys names one range instead, so that the write still fits into a message.
const MAX_KEY_BYTES_PER_ROW: usize = 1 << 20;

/// A row of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The position of the write.
    pub position: Position,
    /// The position of the write before it.
    pub previous: Position,
    /// The spans that the write has changed, including rows of the journal.
    pub spans: Vec<Span>,
}

impl Row {
    /// Decodes a record. `None` means that the record is no row.
    fn decode((key, value): &(Bytes, Bytes)) -> Option<Self> {
        let seq = keys::parse_journal(key)?;
        let row = JournalRow::decode(value.clone()).ok()?;
        let mut spans = vec![rows(seq, seq + 1), rows(row.first.saturating_sub(row.trimmed), row.first)];
        spans.extend(row.keys.into_iter().map(Span::Record));
        spans.extend(row.ranges.into_iter().map(|KeyRange { start, end }| Span::Records { start, end }));
        for ObjectSpan { object, offset, length } in row.objects {
            let object = object.map(|name| ObjectKey { ino: Ino(name.ino), index: name.index })?;
            spans.push(Span::Object { object, start: offset, end: offset.saturating_add(length) });
        }
        let previous = Position { config: row.previous_config, seq: seq.checked_sub(1)? };
        Some(Self { position: Position { config: row.config, seq }, previous, spans })
    }

    /// Returns the rows of the writes that follow `after` without a gap, from the beginning of `records`.
    pub fn chain(records: &[(Bytes, Bytes)], mut after: Position) -> Vec<Self> {
        let follows = |record| {
            let row = Self::decode(record).filter(|row| row.previous == after)?;
            after = row.position;
            Some(row)
        };
        records.iter().map_while(follows).collect()
    }
}

/// Returns the span of the rows with `start <= number < end`.
fn rows(start: u64, end: u64) -> Span {
    Span::Records { start: keys::journal(start), end: keys::journal(end) }
}

/// The need for rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// The group has no other copy.
    Nothing,
    /// All copies follow the primary. One that fails needs the rows of the writes that it does not know as decided.
    Recent,
    /// A copy is away or catches up. When the rows have so many bytes, those before them are given up. So the
    /// journal has between one and two times this size.
    UpTo(u64),
}

/// The state of the journal at the primary, as after all submitted writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Journal {
    /// The number of the oldest row. `None` means that there is none.
    first: Option<u64>,
    /// The bytes of the rows since they were last given up.
    kept_bytes: u64,
    /// No copy needs the rows up to this number.
    unneeded_through: u64,
    /// The number of a write, and the number of the decided write that it has named to the members.
    announced: Option<(u64, u64)>,
}

impl Journal {
    /// Continues the journal after the write at `tail`. `stored` is the row of that write, or else the oldest row.
    pub fn resume(tail: Position, stored: Option<(Bytes, Bytes)>) -> Self {
        let Some((seq, value)) = stored.and_then(|(key, value)| Some((keys::parse_journal(&key)?, value))) else {
            return Self::default();
        };
        match JournalRow::decode(value).ok().filter(|row| Position { config: row.config, seq } == tail) {
            Some(row) => Self { first: Some(row.first), kept_bytes: row.kept_bytes, ..Self::default() },
            // The journal has a gap, so no copy can use the rows before it.
            None => Self { first: (seq <= tail.seq).then_some(seq), unneeded_through: tail.seq, ..Self::default() },
        }
    }

    /// Adds the row of the write at `position` to its changes, and the deletes of old rows. `decided` is the number that
    /// the write names to the members.
    pub fn record(
        &mut self,
        changes: &mut Vec<Change>,
        (previous, position): (Position, Position),
        decided: u64,
        retention: Retention,
    ) {
        self.release(position.seq, decided, retention);
        let max_trim = if changes.is_empty() { MAX_TRIM_PER_ROUND } else { MAX_TRIM_PER_WRITE };
        let delete = |seq| Change::Delete { key: keys::journal(seq) };
        let first = self.first.unwrap_or(position.seq);
        if retention == Retention::Nothing && position.seq - first <= max_trim {
            changes.extend((first..position.seq).map(delete));
            *self = Self::default();
            return;
        }
        let kept = (self.unneeded_through + 1).clamp(first, first + max_trim);
        let mut row = JournalRow {
            config: position.config,
            previous_config: previous.config,
            first: kept,
            trimmed: kept - first,
            ..list_spans(changes)
        };
        self.first = Some(kept);
        self.kept_bytes += row.encoded_len() as u64;
        row.kept_bytes = self.kept_bytes;
        changes.extend((first..kept).map(delete));
        changes.push(Change::Put { key: keys::journal(position.seq), value: row.encode_to_vec().into() });
    }

    /// Finds the rows that no copy needs, before the write with the number `seq`.
    ///
    /// A copy that fails may hold writes that the others lack. It goes back to the last write that it knows as decided.
    /// So a row is unneeded only when a write that has named it as decided is on all members.
    fn release(&mut self, seq: u64, decided: u64, retention: Retention) {
        if matches!(retention, Retention::UpTo(max_bytes) if self.kept_bytes <= max_bytes) {
            return;
        }
        if let Some((_, known)) = self.announced.take_if(|(write, _)| *write <= decided) {
            self.unneeded_through = self.unneeded_through.max(known);
            self.kept_bytes = 0;
        }
        self.announced.get_or_insert((seq, decided));
    }

    /// Returns true if so many rows are unneeded that a write should be made for their deletion.
    pub fn has_backlog(&self, decided: u64, retention: Retention) -> bool {
        let through = match retention {
            Retention::UpTo(max_bytes) if self.kept_bytes <= max_bytes => self.unneeded_through,
            _ => decided,
        };
        self.first.is_some_and(|first| first + MAX_TRIM_PER_WRITE < through)
    }
}

/// Returns a row with only the spans of the changes.
fn list_spans(changes: &[Change]) -> JournalRow {
    let mut row = JournalRow::default();
    for change in changes {
        match Span::of(change) {
            Span::Record(key) => row.keys.push(key),
            Span::Records { start, end } => row.ranges.push(KeyRange { start, end }),
            Span::Object { object, start, end } => {
                let object = Some(ObjectName { ino: object.ino.0, index: object.index });
                row.objects.push(ObjectSpan { object, offset: start, length: end - start });
            }
        }
    }
    if row.keys.iter().map(Bytes::len).sum::<usize>() > MAX_KEY_BYTES_PER_ROW {
        let keys = std::mem::take(&mut row.keys);
        let start = keys.iter().min().cloned().unwrap_or_default();
        let end = keys.iter().max().map(|last| [&last[..], &[0]].concat()).unwrap_or_default();
        row.ranges.push(KeyRange { start, end: end.into() });
    }
    row
}
