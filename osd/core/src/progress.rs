//! The progress of a sync, which the receiving copy stores, so that an interrupted sync can go on (R79).

use pando_proto::Ino;
use pando_proto::osd::{ContentCursor, ObjectName, SyncProgress};

use crate::{Cursor, ObjectKey, Position, keys};

/// The parts in which a copy may differ from the content that its position stands for. The default means all parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The spans that writes after this position have changed may differ.
    pub missed_after: Option<Position>,
    /// All content from here on may differ.
    pub cursor: Cursor,
    /// The copy had no content when its sync began, so a comparison would not pay.
    pub is_blank: bool,
}

impl Progress {
    /// The progress of a complete copy.
    pub(crate) const COMPLETE: Self = Self { missed_after: None, cursor: Cursor::End, is_blank: false };

    /// Returns true if a part of the content is known to be right.
    pub(crate) fn has_begun(&self) -> bool {
        self.cursor != Cursor::default()
    }
}

impl From<Cursor> for ContentCursor {
    fn from(cursor: Cursor) -> Self {
        match cursor {
            Cursor::Records(first_record) => Self { first_record, ..Self::default() },
            Cursor::Objects(after) => {
                let after_object = after.map(|object| ObjectName { ino: object.ino.0, index: object.index });
                Self { is_in_objects: true, after_object, ..Self::default() }
            }
            Cursor::End => Self { is_at_end: true, ..Self::default() },
        }
    }
}

impl From<ContentCursor> for Cursor {
    fn from(cursor: ContentCursor) -> Self {
        if cursor.is_at_end {
            Self::End
        } else if cursor.is_in_objects {
            Self::Objects(cursor.after_object.map(|name| ObjectKey { ino: Ino(name.ino), index: name.index }))
        } else {
            Self::Records(cursor.first_record.max(keys::REPLICATED))
        }
    }
}

impl From<Progress> for SyncProgress {
    fn from(Progress { missed_after, cursor, is_blank }: Progress) -> Self {
        Self { missed_after: missed_after.map(Into::into), cursor: Some(cursor.into()), is_blank, last_whole: None }
    }
}

impl From<SyncProgress> for Progress {
    fn from(SyncProgress { missed_after, cursor, is_blank, .. }: SyncProgress) -> Self {
        Self { missed_after: missed_after.map(Into::into), cursor: cursor.unwrap_or_default().into(), is_blank }
    }
}
