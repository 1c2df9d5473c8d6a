//! Keys of contents, and their division into chunks.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

/// A content of up to this size is one chunk. Readers fetch it as a whole anyway (R64).
const MAX_WHOLE_BYTES: u64 = 1 << 20;
/// The size of the chunks of a larger content. A random read costs one of them.
const CHUNK_BYTES: u64 = 64 << 10;
/// A pack has the small contents of so many consecutive inodes, or so many chunks of a larger one.
pub(crate) const PACK_SLOTS: u64 = 256;
pub(crate) const KEY_BYTES: usize = 80;

/// The name of some bytes that never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// A digest of the cluster and of the identity that has read the bytes.
    pub scope: [u8; 32],
    /// The inode that had the bytes.
    pub ino: u64,
    /// Numbers that differ between any two contents of the inode.
    pub version: [u64; 3],
    /// The number of bytes. It is not 0.
    pub size: u64,
}

impl Content {
    fn chunk_bytes(&self) -> u64 {
        if self.size <= MAX_WHOLE_BYTES { MAX_WHOLE_BYTES } else { CHUNK_BYTES }
    }

    /// Extends a range of the content to whole chunks.
    pub fn whole_chunks(&self, range: &Range<u64>) -> Range<u64> {
        let step = self.chunk_bytes();
        range.start / step * step..range.end.next_multiple_of(step).min(self.size)
    }

    /// Returns the chunks that contain a range.
    pub(crate) fn chunks(self, range: &Range<u64>) -> impl Iterator<Item = Chunk> + use<> {
        self.whole_chunks(range).step_by(self.chunk_bytes() as usize).map(move |start| Chunk { content: self, start })
    }
}

/// The part of a content that one record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    content: Content,
    start: u64,
}

impl Chunk {
    pub fn length(&self) -> usize {
        (self.content.size - self.start).min(self.content.chunk_bytes()) as usize
    }

    pub fn key(&self) -> [u8; KEY_BYTES] {
        let Content { scope, ino, version: [a, b, c], size } = self.content;
        let mut key = [0; KEY_BYTES];
        let (front, back) = key.split_at_mut(scope.len());
        front.copy_from_slice(&scope);
        back.copy_from_slice([ino, a, b, c, size, self.start].map(u64::to_le_bytes).as_flattened());
        key
    }

    /// Returns the pack of the chunk, and its slot there.
    pub fn place(&self) -> (PackId, usize) {
        let Content { scope, ino, size, .. } = self.content;
        if size <= MAX_WHOLE_BYTES {
            return (PackId(xxh3_128_with_seed(&scope, ino / PACK_SLOTS)), (ino % PACK_SLOTS) as usize);
        }
        // Each version of a large file has its own packs, so those of an old version fall out of use.
        let slot = self.start / CHUNK_BYTES % PACK_SLOTS;
        let first = Self { start: self.start - slot * CHUNK_BYTES, ..*self };
        (PackId(xxh3_128(&first.key())), slot as usize)
    }
}

/// The number in the name of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PackId(u128);

impl PackId {
    pub fn name(self) -> String {
        format!("{:032x}.pack", self.0)
    }

    pub fn parse(name: &str) -> Option<Self> {
        u128::from_str_radix(name.strip_suffix(".pack")?, 16).ok().map(Self).filter(|id| id.name() == name)
    }
}

/// A place that may keep contents. No call fails, and none waits for long.
pub trait ContentStore: Send + Sync + 'static {
    /// Returns the bytes of each range that the store has as a whole. The ranges lie within their contents.
    fn read(&self, wanted: Vec<(Content, Range<u64>)>) -> BoxFuture<'_, Vec<Option<Bytes>>>;
    /// Notes that the caller fetches so many bytes from the cluster instead.
    fn count_miss(&self, bytes: u64);
    /// Waits until earlier offers have left room. Returns false if the store would drop these further bytes.
    fn await_room(&self, bytes: u64) -> BoxFuture<'_, bool>;
    /// Takes [whole chunks](Content::whole_chunks) of a content from `start` on, or drops them.
    fn offer(&self, content: Content, start: u64, data: Bytes);
    /// Waits until other processes can read the earlier offers.
    fn flush(&self) -> BoxFuture<'_, ()>;
}
