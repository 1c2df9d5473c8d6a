//! Messages between the copies of a placement group.

use pando_proto::Ino;
use pando_proto::osd::Fullness;
use smart_default::SmartDefault;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Change, ObjectHeader, ObjectKey, Place, Position, Progress, Seal};

/// No object follows this one.
pub const LAST_OBJECT: ObjectKey = ObjectKey { ino: Ino(u64::MAX), index: u64::MAX };

/// A write in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position of the write.
    pub position: Position,
    /// The position of the write before it.
    pub previous: Position,
    /// The changes, without the one of the state record.
    pub changes: Arc<Vec<Change>>,
}

/// A message between the primary of a configuration and another copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The number of the sender's configuration.
    pub config: u64,
    /// The content of the message.
    pub body: Body,
}

/// Content of a message; `replication.proto` explains each kind.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Body {
    Probe {
        ticket: u64,
    },
    /// A write, and the position of the last decided write that the primary knows.
    Append(Entry, Position),
    Begin {
        position: Position,
        progress: Progress,
    },
    Patch {
        ticket: u64,
        changes: Vec<Change>,
        progress: Option<Progress>,
    },
    Digest {
        ticket: u64,
        range: PageRange,
        digest: Bytes,
    },
    Install {
        ticket: u64,
        part: Part,
    },
    Finish {
        ticket: u64,
        position: Position,
    },
    Pull {
        ticket: u64,
        after: Position,
    },
    Inspect {
        ticket: u64,
        query: PageQuery,
    },

    Position {
        ticket: u64,
        status: CopyStatus,
    },
    Ack {
        position: Position,
        /// The fullness of the sender's disk.
        fullness: Fullness,
    },
    Synced {
        ticket: u64,
        equal: bool,
    },
    Entries {
        ticket: u64,
        entries: Vec<Entry>,
    },
    Refused {
        promised: u64,
    },
    /// `None` means that the page is unreadable.
    Inspected {
        ticket: u64,
        page: Option<Box<Page>>,
    },
}

/// State of a copy, as it reports itself to the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The position of the last write.
    pub position: Position,
    /// The position of a decided write; later ones may be decided too.
    pub decided: Position,
    /// The content is damaged, or partly overwritten by another copy.
    pub incomplete: bool,
    /// For incomplete content: the parts that may be wrong.
    pub progress: Progress,
    /// The fullness of the disk.
    pub fullness: Fullness,
}

impl Body {
    /// Returns whether primaries send this kind of message. The other kinds are answers to a primary.
    pub fn is_from_primary(&self) -> bool {
        match self {
            Self::Probe { .. } | Self::Append(..) | Self::Begin { .. } | Self::Digest { .. } => true,
            Self::Install { .. } | Self::Finish { .. } | Self::Pull { .. } | Self::Inspect { .. } => true,
            Self::Patch { .. } => true,
            Self::Position { .. } | Self::Ack { .. } | Self::Synced { .. } => false,
            Self::Entries { .. } | Self::Refused { .. } | Self::Inspected { .. } => false,
        }
    }
}

/// A range of a PG's replicated content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageRange {
    /// Records with `start <= key < end`. An empty `end` means the end of the records.
    Records {
        /// First key.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// Objects with `after < object <= through`. `None` means no bound.
    Objects {
        /// Last object before the range.
        after: Option<ObjectKey>,
        /// Last object of the range.
        through: Option<ObjectKey>,
    },
}

impl PageRange {
    /// Returns the range that contains exactly this object.
    pub fn of_object(object: ObjectKey) -> Self {
        let after = match object.index.checked_sub(1) {
            Some(index) => Some(ObjectKey { index, ..object }),
            None => object.ino.0.checked_sub(1).map(|ino| ObjectKey { ino: Ino(ino), index: u64::MAX }),
        };
        Self::Objects { after, through: Some(object) }
    }

    /// Returns the range that contains exactly this record.
    pub fn of_record(key: Bytes) -> Self {
        Self::Records { end: [&key[..], &[0]].concat().into(), start: key }
    }

    /// Returns the range that contains the object of a page, or exactly a body.
    pub(crate) fn of_place(place: Place) -> Self {
        match place {
            Place::Page(object, _) => Self::of_object(object),
            Place::Body(key) => Self::of_record(key),
        }
    }

    /// Returns where the range begins.
    pub(crate) fn start(&self) -> Cursor {
        match self {
            Self::Records { start, .. } => Cursor::Records(start.clone()),
            Self::Objects { after, .. } => Cursor::Objects(*after),
        }
    }

    /// Returns where the next range begins.
    pub fn next(&self) -> Cursor {
        match self {
            Self::Records { end, .. } if end.is_empty() => Cursor::Objects(None),
            Self::Records { end, .. } => Cursor::Records(end.clone()),
            Self::Objects { through: None, .. } => Cursor::End,
            Self::Objects { through, .. } => Cursor::Objects(*through),
        }
    }

    pub(crate) fn contains_record(&self, key: &Bytes) -> bool {
        matches!(self, Self::Records { start, end } if start <= key && (end.is_empty() || key < end))
    }

    pub(crate) fn contains_object(&self, object: ObjectKey) -> bool {
        let Self::Objects { after, through } = self else { return false };
        after.is_none_or(|after| after < object) && through.is_none_or(|through| object <= through)
    }

    pub(crate) fn contains(&self, place: &Place) -> bool {
        match place {
            Place::Page(object, _) => self.contains_object(*object),
            Place::Body(key) => self.contains_record(key),
        }
    }

    /// Returns whether a change concerns the range.
    pub(crate) fn is_touched_by(&self, change: &Change) -> bool {
        match (self, change) {
            (_, Change::Put { key, .. } | Change::Delete { key }) => self.contains_record(key),
            (_, Change::Keep(seal)) => self.contains(&seal.place),
            (Self::Records { start, end }, Change::DeleteRange { start: from, end: to }) => {
                (end.is_empty() || from < end) && (to.is_empty() || start < to)
            }
            _ => change_object(change).is_some_and(|object| self.contains_object(object)),
        }
    }
}

/// Returns the object that a change concerns.
pub fn change_object(change: &Change) -> Option<ObjectKey> {
    match change {
        Change::Put { .. } | Change::Delete { .. } | Change::DeleteRange { .. } => None,
        Change::Write { object, .. } | Change::Zero { object, .. } | Change::Truncate { object, .. } => Some(*object),
        Change::SetHeader { object, .. } | Change::Forget { object } => Some(*object),
        Change::Lose { object, .. } | Change::Keep(Seal { place: Place::Page(object, _), .. }) => Some(*object),
        Change::Keep(_) => None,
    }
}

/// Position in a scan over the content of a PG. Records come first, then objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, SmartDefault)]
pub enum Cursor {
    /// The scan continues with the records from this key on.
    #[default]
    Records(#[default(crate::keys::REPLICATED)] Bytes),
    /// The scan continues with the objects after this one.
    Objects(Option<ObjectKey>),
    /// The scan is finished.
    End,
}

/// The part of its own content that a copy has to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageQuery {
    /// A page that begins at the cursor; the engine chooses its end.
    From {
        /// The start of the page.
        cursor: Cursor,
        /// The content is needed, and not only its digest.
        content: bool,
    },
    /// Exactly this range.
    Range {
        /// The range.
        range: PageRange,
        /// The content is needed, and not only its digest.
        content: bool,
    },
}

/// A part of the own content, as the engine has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The range that was read.
    pub range: PageRange,
    /// The digest of the content of the range.
    pub digest: Bytes,
    /// Objects in the range.
    pub objects: Vec<ObjectKey>,
    /// A page of an object, or a body, is unreadable. The digest then differs from that of every other copy, and the
    /// content has it as lost (R183).
    pub is_damaged: bool,
    /// The keys of the unreadable bodies.
    pub lost_bodies: Vec<Bytes>,
    /// The size of the content.
    pub bytes: u64,
    /// The content, if the query asked for it.
    pub part: Option<Part>,
}

/// The complete content of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The range.
    pub range: PageRange,
    /// The records of the range.
    pub records: Vec<(Bytes, Bytes)>,
    /// The objects of the range.
    pub objects: Vec<ObjectCopy>,
    /// The seals of the lost pages and bodies.
    pub seals: Vec<Seal>,
}

impl Part {
    /// Returns a range without content.
    pub fn empty(range: PageRange) -> Self {
        Self { range, records: Vec::new(), objects: Vec::new(), seals: Vec::new() }
    }

    /// Returns the approximate size in a message, in bytes.
    pub fn weight(&self) -> usize {
        let records: usize = self.records.iter().map(|(key, value)| key.len() + value.len() + 16).sum();
        let piece = |object: &ObjectCopy| object.pieces.iter().map(|(_, data)| data.len() + 16).sum::<usize>() + 64;
        records + self.objects.iter().map(piece).sum::<usize>() + 64
    }
}

/// An object with all its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectCopy {
    /// The name of the object.
    pub object: ObjectKey,
    /// The header of the object.
    pub header: ObjectHeader,
    /// (offset, bytes), without holes.
    pub pieces: Vec<(u64, Bytes)>,
    /// The offsets of the pages that cannot be read.
    pub lost_pages: Vec<u64>,
}
