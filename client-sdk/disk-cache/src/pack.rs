//! A *pack*: a file with a table of slots, and records that are appended behind it. Numbers are little-endian.
//!
//! | bytes | contents |
//! |---|---|
//! | 8 | a random salt for the checksums, so that no cached file can contain a valid record |
//! | 8 | about the bytes of the records that no slot leads to |
//! | 256 × 2 × 8 | for the last two records of each slot: a hash of the key, and the offset |
//! | each record | the key, 8 bytes of checksum, and the data |

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rustix::fs::FallocateFlags;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::content::{Chunk, KEY_BYTES, PACK_SLOTS, PackId};
use crate::directory::Directory;

/// The positions in the head, in words of 8 bytes.
const SALT: usize = 0;
const DEAD_BYTES: usize = 1;
const FIRST_SLOT: usize = 2;
const HEAD_WORDS: usize = FIRST_SLOT + 2 * PACK_SLOTS as usize;
pub(crate) const HEAD_BYTES: u64 = 8 * HEAD_WORDS as u64;
pub(crate) const RECORD_HEAD_BYTES: usize = KEY_BYTES + 8;
/// A pack begins anew when half of it is dead, and at least so much.
const MIN_DEAD_BYTES: u64 = 1 << 20;
/// The limit keeps offsets within 32 bits.
const MAX_PACK_BYTES: u64 = 1 << 30;
/// The modification time of a pack is that of its last use, with this precision.
const USE_PRECISION: Duration = Duration::from_secs(60);

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Whole,
    Absent,
    /// The slot leads to a record that is damaged, or was lost in a power cut.
    Damaged,
}

/// An open pack, with its head as it was at the open.
pub(crate) struct Pack {
    file: File,
    head: Vec<[u8; 8]>,
}

/// Fills a buffer. Returns false if the file is too short.
fn fill(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

fn tag_of(key: &[u8]) -> u64 {
    // An empty entry has no tag.
    xxh3_64(key) >> 32 | 1
}

impl Pack {
    /// Opens a pack to read, if it exists.
    pub fn open(directory: &Directory, id: PackId) -> io::Result<Option<Self>> {
        directory.open(&id.name())?.map(Self::new).transpose()
    }

    /// Opens or creates a pack. The caller has the lock of the cache.
    pub fn open_to_append(directory: &Directory, id: PackId) -> io::Result<Self> {
        Self::new(directory.open_to_write(&id.name())?)
    }

    fn new(file: File) -> io::Result<Self> {
        let mut head = vec![[0; 8]; HEAD_WORDS];
        if !fill(&file, head.as_flattened_mut(), 0)? || head[SALT] == [0; 8] {
            head.fill([0; 8]);
            head[SALT] = RandomState::new().hash_one(()).to_le_bytes();
        }
        Ok(Self { file, head })
    }

    fn word(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.head[at])
    }

    fn checksum(&self, key: &[u8], data: &[u8]) -> [u8; 8] {
        xxh3_64_with_seed(data, xxh3_64_with_seed(key, self.word(SALT))).to_le_bytes()
    }

    /// Returns the offset of the record that probably has a chunk.
    pub fn offset_of(&self, chunk: &Chunk) -> Option<u64> {
        let newest = FIRST_SLOT + 2 * chunk.place().1;
        let tag = tag_of(&chunk.key());
        let entry = [newest, newest + 1].map(|at| self.word(at)).into_iter().find(|entry| entry >> 32 == tag)?;
        Some(entry & u64::from(u32::MAX))
    }

    /// Reads a chunk into a buffer of its length.
    pub fn read(&self, chunk: &Chunk, data: &mut [u8]) -> io::Result<Found> {
        let Some(offset) = self.offset_of(chunk) else { return Ok(Found::Absent) };
        let key = chunk.key();
        let mut head = [0; RECORD_HEAD_BYTES];
        let is_whole = fill(&self.file, &mut head, offset)?
            && head[..KEY_BYTES] == key
            && fill(&self.file, data, offset + RECORD_HEAD_BYTES as u64)?
            && head[KEY_BYTES..] == self.checksum(&key, data);
        Ok(if is_whole { Found::Whole } else { Found::Damaged })
    }

    /// Keeps the pack from being deleted soon. A failure costs only that.
    pub fn note_use(&self) {
        let age = self.file.metadata().and_then(|found| found.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_none_or(|age| age > USE_PRECISION) {
            let _ = self.file.set_modified(SystemTime::now());
        }
    }

    pub fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Returns true if the pack should begin anew.
    pub fn is_mostly_dead(&self) -> io::Result<bool> {
        let length = self.length()?;
        Ok(self.word(DEAD_BYTES) > MIN_DEAD_BYTES.max(length / 2) || length > MAX_PACK_BYTES)
    }

    /// Appends records, and then enters them into their slots.
    pub fn append(&mut self, chunks: &[(Chunk, Bytes)]) -> io::Result<()> {
        let end = self.length()?.max(HEAD_BYTES);
        let mut records = Vec::with_capacity(chunks.iter().map(|(_, data)| RECORD_HEAD_BYTES + data.len()).sum());
        for (chunk, data) in chunks {
            let key = chunk.key();
            let newest = FIRST_SLOT + 2 * chunk.place().1;
            // The record that drops out is an earlier version of the same file, so it has about this size.
            if self.word(newest + 1) != 0 {
                let dead_bytes = self.word(DEAD_BYTES).saturating_add((RECORD_HEAD_BYTES + data.len()) as u64);
                self.head[DEAD_BYTES] = dead_bytes.to_le_bytes();
            }
            self.head[newest + 1] = self.head[newest];
            self.head[newest] = (tag_of(&key) << 32 | (end + records.len() as u64)).to_le_bytes();
            records.extend_from_slice(&key);
            records.extend_from_slice(&self.checksum(&key, data));
            records.extend_from_slice(data);
        }
        // For a plain append, XFS allocates as much again as the file has, and keeps that for minutes. Where this call
        // fails, the write does the allocation, or has the same error.
        let _ = rustix::fs::fallocate(&self.file, FallocateFlags::empty(), end, records.len() as u64);
        self.file.write_all_at(&records, end)?;
        self.file.write_all_at(self.head.as_flattened(), 0)
    }
}
