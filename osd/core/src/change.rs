//! Changes of records and objects, which the core and the engines share.

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::generation::{COPY_BIT, MAX_VINTAGE, VINTAGE_BITS, original_of_copy};

use crate::{Place, Seal};

/// A hole that ends at a multiple of this needs no new space there. Each engine has to guarantee that, because an
/// exhausted disk accepts such holes (I9).
pub const HOLE_ALIGNMENT_BYTES: u64 = 4096;

/// Name of an object within its PG. Engines list objects in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{ino}.{index}")]
pub struct ObjectKey {
    /// The file of the object.
    pub ino: Ino,
    /// The number of the stripe.
    pub index: u64,
}

impl ObjectKey {
    /// Returns the key of the file's floor. The floor is a tombstone that stands for all objects of the file that do
    /// not exist: a write with a lower generation creates none of them (R22). No object has this index.
    pub fn floor(ino: Ino) -> Self {
        Self { ino, index: u64::MAX }
    }

    /// Returns whether this is the key of a [`floor`](Self::floor).
    pub fn is_floor(self) -> bool {
        self.index == u64::MAX
    }

    /// Returns the key of the copy that has the content of this object from before a vintage (R102). The copies of an
    /// object are neighbours, in the order of these vintages.
    pub fn copy_before(self, vintage: u32) -> Self {
        Self { ino: Ino(self.ino.0 | COPY_BIT), index: self.index << VINTAGE_BITS | u64::from(vintage) }
    }

    /// Returns the object and the vintage of [`copy_before`](Self::copy_before), if this is the key of a copy.
    pub fn original(self) -> Option<(Self, u32)> {
        let (ino, index) = original_of_copy(self.ino, self.index)?;
        Some((Self { ino, index }, self.index as u32 & MAX_VINTAGE))
    }

    /// Returns whether the key of a copy has room for the index. That holds for all objects of the largest file.
    pub fn can_have_copies(self) -> bool {
        self.index < 1 << (u64::BITS - VINTAGE_BITS)
    }

    /// Returns the last key before this one.
    pub fn previous(self) -> Option<Self> {
        match self.index.checked_sub(1) {
            Some(index) => Some(Self { index, ..self }),
            None => self.ino.0.checked_sub(1).map(|ino| Self::floor(Ino(ino))),
        }
    }
}

/// Attributes of an object, without its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectHeader {
    /// The size in bytes, including holes.
    pub size: u64,
    /// The data generation; mutations with a lower one are refused (R22). Trims set it, and the write that creates the
    /// object.
    pub generation: u64,
    /// The object is deleted, and this header is its tombstone.
    pub deleted: bool,
    /// For a tombstone: the next client id of the map when the object was deleted. The tombstone may be deleted when
    /// all sessions with a lower id have ended, or their tokens of that time have expired (R55).
    pub sessions_before: u64,
}

/// One change within a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a record.
    Put {
        /// Key of the record. The order of keys within the PG is bytewise.
        key: Bytes,
        /// Value of the record.
        value: Bytes,
    },
    /// Removes a record, if it exists.
    Delete {
        /// Key of the record.
        key: Bytes,
    },
    /// Removes all records with `start <= key < end` (`end` empty: to the end of the PG).
    DeleteRange {
        /// First key.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// Writes bytes into an object, and creates it if necessary. The size may grow; other header fields do not change.
    Write {
        /// The object.
        object: ObjectKey,
        /// First byte.
        offset: u64,
        /// The bytes.
        data: Bytes,
        /// The writer's [checksums of their pages](pando_proto::checksum::of_pages), or nothing (R180).
        checksums: Bytes,
    },
    /// Zeroes a range within the object's size. Stored blocks that lie completely in the range are freed.
    Zero {
        /// The object.
        object: ObjectKey,
        /// First byte.
        offset: u64,
        /// Length in bytes.
        length: u64,
    },
    /// Sets the size of an object, and creates it if necessary. A part that is added is a hole; truncated bytes read as
    /// zeros if the object grows again.
    Truncate {
        /// The object.
        object: ObjectKey,
        /// New size.
        size: u64,
    },
    /// Sets the header fields except `size`, and creates the object if necessary. `deleted` removes all bytes and sets
    /// the size to 0.
    SetHeader {
        /// The object.
        object: ObjectKey,
        /// See [`ObjectHeader::generation`].
        generation: u64,
        /// See [`ObjectHeader::deleted`].
        deleted: bool,
        /// See [`ObjectHeader::sessions_before`].
        sessions_before: u64,
    },
    /// Makes reads of a page fail until a write replaces all of it (R183). An engine with larger blocks loses the block.
    Lose {
        /// The object.
        object: ObjectKey,
        /// First byte of the page, within the object's size.
        offset: u64,
    },
    /// Gives a page or a body the content that it had before the commit, if that is readable and has this seal (R183).
    Keep(Seal),
    /// Removes an object with its header, without a tombstone.
    Forget {
        /// The object.
        object: ObjectKey,
    },
}

impl Change {
    /// Returns a write without checksums.
    pub fn write(object: ObjectKey, offset: u64, data: Bytes) -> Self {
        Self::Write { object, offset, data, checksums: Bytes::new() }
    }

    /// Returns the page or the body that the change stores as lost (R183).
    pub fn lost_place(&self) -> Option<Place> {
        match self {
            Self::Put { key, value } if crate::keys::is_lost_body(key, value) => Some(Place::Body(key.clone())),
            Self::Lose { object, offset } => Some(Place::Page(*object, *offset)),
            _ => None,
        }
    }

    /// Returns the keys and data of the change.
    pub(crate) fn buffers(&self) -> impl Iterator<Item = &Bytes> {
        let (first, second) = match self {
            Self::Put { key, value } => (Some(key), Some(value)),
            Self::Delete { key } => (Some(key), None),
            Self::DeleteRange { start, end } => (Some(start), Some(end)),
            Self::Write { data, checksums, .. } => (Some(data), Some(checksums)),
            Self::Zero { .. } | Self::Truncate { .. } | Self::SetHeader { .. } | Self::Forget { .. } => (None, None),
            Self::Lose { .. } | Self::Keep(_) => (None, None),
        };
        first.into_iter().chain(second)
    }

    /// Returns the approximate size in memory or in a message, in bytes.
    pub fn weight(&self) -> usize {
        32 + self.buffers().map(Bytes::len).sum::<usize>()
    }
}
