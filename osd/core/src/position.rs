//! Position in the log, and the state record of a copy.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use pando_proto::osd::{LogPosition, SyncProgress};
use prost::Message as _;

use crate::{Change, Cursor, Progress, keys};

/// The first format lacks the field `decided`.
const FORMAT_1: u8 = 1;
const BYTES_1: usize = 1 + 3 * 8 + 1;
const FORMAT: u8 = 2;
const BYTES: usize = BYTES_1 + 2 * 8;
/// This format ends with a [`SyncProgress`]. Only an incomplete copy has it, from feature level 2 on.
const FORMAT_WITH_PROGRESS: u8 = 3;

/// Position of a write in the log. A primary uses each number once within its configuration, so equal positions mean
/// equal content. Numbers continue to rise in the next configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The configuration in which the write was submitted.
    pub config: u64,
    /// The number of the write.
    pub seq: u64,
}

/// State record of a copy. Each write stores it in the same transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The highest configuration that the copy has promised to follow. Lower ones are refused (R25).
    pub promised: u64,
    /// The position of the last applied write.
    pub position: Position,
    /// The content is partly overwritten by another copy: it is neither the old content nor the new one.
    pub incomplete: bool,
    /// The position of a decided write. This write and all earlier ones may have been acknowledged, and later ones too.
    pub decided: Position,
    /// For incomplete content: the parts that may be wrong.
    pub progress: Progress,
    /// For incomplete content: the last position at which it was complete, if that is known.
    pub last_whole: Option<Position>,
}

impl Stored {
    /// Returns the change that stores the record.
    pub fn to_change(&self) -> Change {
        let has_progress = self.incomplete && (self.progress.has_begun() || self.last_whole.is_some());
        let mut value = BytesMut::with_capacity(BYTES);
        value.put_u8(if has_progress { FORMAT_WITH_PROGRESS } else { FORMAT });
        value.put_u64(self.promised);
        value.put_u64(self.position.config);
        value.put_u64(self.position.seq);
        value.put_u8(self.incomplete.into());
        value.put_u64(self.decided.config);
        value.put_u64(self.decided.seq);
        if has_progress {
            let progress = SyncProgress { last_whole: self.last_whole.map(Into::into), ..self.progress.clone().into() };
            value.put_slice(&progress.encode_to_vec());
        }
        Change::Put { key: keys::POSITION, value: value.freeze() }
    }

    /// Returns the position up to which the content has all writes. The default means that none is known.
    pub fn whole_through(&self) -> Position {
        match (self.incomplete, &self.progress) {
            (false, _) => self.position,
            (true, Progress { cursor: Cursor::End, missed_after, .. }) => missed_after.unwrap_or(self.position),
            (true, _) => self.last_whole.unwrap_or_default(),
        }
    }

    /// Decodes the record. Without a record, the PG is empty. `None` means that the format is unknown.
    pub fn decode(value: Option<Bytes>) -> Option<Self> {
        let Some(mut value) = value else { return Some(Self::default()) };
        let length = value.len();
        let known = length > 0
            && matches!(
                (value.get_u8(), length),
                (FORMAT_1, BYTES_1) | (FORMAT, BYTES) | (FORMAT_WITH_PROGRESS, BYTES..)
            );
        if !known {
            return None;
        }
        let promised = value.get_u64();
        let position = Position { config: value.get_u64(), seq: value.get_u64() };
        let incomplete = value.get_u8() != 0;
        let decided = if value.has_remaining() {
            Position { config: value.get_u64(), seq: value.get_u64() }
        } else {
            Position::default()
        };
        let progress = SyncProgress::decode(value).ok()?;
        let last_whole = progress.last_whole.map(Into::into);
        Some(Self { promised, position, incomplete, decided, progress: progress.into(), last_whole })
    }
}

impl From<Position> for LogPosition {
    fn from(position: Position) -> Self {
        Self { config: position.config, sequence: position.seq }
    }
}

impl From<LogPosition> for Position {
    fn from(position: LogPosition) -> Self {
        Self { config: position.config, seq: position.sequence }
    }
}

impl Position {
    /// Returns whether a copy at position `other` lacks this decided write. Configurations and numbers both rise from
    /// write to write. So a copy that lost the write lacks it even if it has accepted other writes since.
    pub(crate) fn is_missing_at(self, other: Self) -> bool {
        self > other || self.seq > other.seq
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(stored: &Stored) -> Bytes {
        match stored.to_change() {
            Change::Put { value, .. } => value,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn records_of_all_formats_are_decoded() {
        let position = Position { config: 3, seq: 1 << 40 };
        let decided = Position { config: 2, seq: 9 };
        let stored = Stored { promised: 7, position, incomplete: true, decided, ..Stored::default() };
        let bytes = value(&stored);
        assert_eq!(Stored::decode(Some(bytes.clone())), Some(stored.clone()));
        let progress = Progress { missed_after: Some(decided), cursor: Cursor::Objects(None), is_blank: true };
        let syncing = Stored { progress, last_whole: Some(decided), ..stored.clone() };
        assert_eq!(Stored::decode(Some(value(&syncing))), Some(syncing));
        assert_eq!(Stored::decode(None), Some(Stored::default()));
        let mut first = bytes[..BYTES_1].to_vec();
        first[0] = FORMAT_1;
        assert_eq!(Stored::decode(Some(first.into())), Some(Stored { decided: Position::default(), ..stored }));
        for length in [0, 1, BYTES_1, BYTES - 1] {
            assert_eq!(Stored::decode(Some(bytes.slice(..length))), None);
        }
    }

    #[test]
    fn i1_a_copy_lacks_a_lost_write_also_after_later_writes() {
        let at = |config, seq| Position { config, seq };
        assert!(!at(5, 50).is_missing_at(at(5, 50)));
        assert!(!at(5, 50).is_missing_at(at(6, 51)));
        assert!(at(5, 50).is_missing_at(at(5, 49)));
        assert!(at(5, 50).is_missing_at(at(7, 31)), "it took writes since");
        assert!(at(5, 50).is_missing_at(at(4, 60)), "an old tail that nobody acknowledged");
    }
}
