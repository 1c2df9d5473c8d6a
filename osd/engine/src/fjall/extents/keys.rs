//! Keys of the values that describe pages. They follow the blocks in [`Space::Blocks`], because no pool has the
//! highest number.

use std::ops::Range;

use bytes::BufMut as _;
use pando_proto::PgId;

use super::{SPAN_PAGES, page_of};
use crate::ObjectKey;
use crate::fjall::sealed::SealedChange;
use crate::format::{self, BLOCK_BYTES, Space};

/// All keys of this module begin with these bytes, and one more for their kind.
pub(super) const PREFIX: [u8; 4] = [0xff; 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum KeyKind {
    /// The state of the allocator of the objects.
    Allocator = b'a',
    /// The state of the allocator of the bodies.
    BodyAllocator = b'b',
    /// The next address of large writes, and the earlier ones that are only reserved.
    Reservations = b'r',
    /// A bitmap of the pages of a segment that are holes again.
    Holes = b'h',
    /// The addresses that one commit has freed.
    Freed = b'f',
    /// The addresses of shared pages that have lost a body in one commit.
    Left = b'l',
    /// A row of the index.
    Row = b'i',
    /// The address and the bytes of a page in the log. Such a value never reaches the tree.
    LoggedPage = b'p',
}

impl KeyKind {
    /// Returns the start of all keys of this kind.
    pub fn key(self) -> Vec<u8> {
        [&PREFIX[..], &[self as u8]].concat()
    }

    /// Returns the first key after all keys of this kind.
    pub fn end(self) -> Vec<u8> {
        [&PREFIX[..], &[self as u8 + 1]].concat()
    }

    pub fn numbered(self, number: u64) -> Vec<u8> {
        let mut key = self.key();
        key.put_u64(number);
        key
    }

    /// Returns the key of a span or a page of an object.
    pub fn of_object(self, pg: PgId, object: ObjectKey, number: u32) -> Vec<u8> {
        [&PREFIX[..], &[self as u8], &format::block_key(pg, object, number)].concat()
    }

    /// Returns the keys of the spans or pages from `first` to `last`.
    pub fn range(self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Range<Vec<u8>> {
        self.of_object(pg, object, first)..successor(self.of_object(pg, object, last))
    }

    pub fn matches(self, change: &SealedChange) -> bool {
        change.space == Space::Blocks && change.key.strip_prefix(&PREFIX).and_then(<[u8]>::first) == Some(&(self as u8))
    }
}

/// Returns the smallest key after this one.
fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

/// Returns the number of the span or page in a key of [`KeyKind::of_object`].
pub(super) fn last_number(key: &[u8]) -> u32 {
    key.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

/// Changes that number.
pub(super) fn set_last_number(key: &mut [u8], number: u32) {
    if let Some(bytes) = key.last_chunk_mut() {
        *bytes = number.to_be_bytes();
    }
}

pub fn is_logged_page(change: &SealedChange) -> bool {
    KeyKind::LoggedPage.matches(change)
}

/// Returns all keys of [`Space::Blocks`] that a read of these bytes of an object may need.
pub fn ranges_of(pg: PgId, object: ObjectKey, bytes: Range<u64>) -> [Range<Vec<u8>>; 3] {
    let first = page_of(bytes.start);
    let last = page_of(bytes.end);
    let block =
        |offset: u64| format::block_key(pg, object, u32::try_from(offset / BLOCK_BYTES as u64).unwrap_or(u32::MAX));
    [
        block(bytes.start)..successor(block(bytes.end)),
        KeyKind::Row.range(pg, object, first / SPAN_PAGES, last / SPAN_PAGES),
        KeyKind::LoggedPage.range(pg, object, first, last),
    ]
}
