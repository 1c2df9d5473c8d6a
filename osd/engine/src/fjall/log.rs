//! File of the write-ahead log.
//!
//! ```text
//! header                 MAGIC, secret u64
//! segment 0, segment 1   entries; each begins at a multiple of 4096 bytes
//! ```
//!
//! An entry is the secret, a checksum (CRC32C of the rest), the length of the items, the number of the entry, the number
//! of the items, replaced bytes, and the items ([`SealedChanges`]). Numbers grow by one from entry to entry.
//!
//! - One write with `O_DIRECT` and `O_DSYNC` makes an entry durable. The next entry is written after that. So after a
//!   power cut only the last entry can be incomplete, and it was not acknowledged.
//! - When a segment is full, the entries go to the other one, whose changes are in the tree by then. Old entries stay in
//!   the file until they are overwritten. Their numbers show that they are old.
//! - The file is filled with zeros while it grows, so that a later write changes no metadata of the file system.
//! - A file system that copies on write needs space also for such a write. On btrfs, a new file is exempt from that.
//! - Clients choose a part of the content. The secret keeps them from storing bytes that look like an entry.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_proto::checksum::crc32c;
use pando_rpc::directory::sync as sync_directory;
use rustix::fs::{IFlags, OFlags, ioctl_getflags, ioctl_setflags};

use super::direct::{self, aligned};
use super::position::{Position, PositionFile};
use super::sealed::SealedChanges;
use crate::directory::if_present;
use crate::{DirectoryError, EngineError, Result, io_error};

const FILE_NAME: &str = "write-ahead.log";
const POSITION_FILE: &str = "write-ahead.position";
const MAGIC: [u8; 8] = *b"PandoLg1";
/// Unit of a direct write. Entries and segments begin at its multiples.
const BLOCK_BYTES: usize = 4096;
/// Bytes of an entry before its items.
const HEAD_BYTES: usize = 8 + 4 + 4 + 8 + 4 + 8;
/// The file grows by this many zeros.
const GROWTH_BYTES: usize = 1 << 20;

/// Largest size of the items of an entry, without its pages. Larger commits go directly to the tree.
pub(super) const MAX_ENTRY_BYTES: usize = 512 << 10;
/// Size of a segment.
pub(super) const SEGMENT_BYTES: usize = 4 << 20;
/// Length of the file when both segments were used.
pub(super) const MAX_FILE_BYTES: u64 = (BLOCK_BYTES + 2 * SEGMENT_BYTES) as u64;

/// See the [module](self).
pub(super) struct WriteAheadLog {
    file: File,
    position: PositionFile,
    secret: u64,
    /// Number of the last entry.
    last: u64,
    /// The other segment contains no entry with a higher number than this one.
    last_in_other_segment: u64,
    /// The segment that new entries go to: 0 or 1.
    segment: usize,
    /// Offset of the next entry within the segment.
    offset: usize,
    /// Length of the file. All bytes beyond it are written as zeros before their first use.
    length: u64,
    /// Buffer for direct writes.
    buffer: Vec<u8>,
    /// The write of the next entry has failed, and may be on the disk all the same.
    is_in_doubt: bool,
}

/// Entries that are not in the tree yet, in order.
pub(super) type Entries = Vec<SealedChanges>;

impl WriteAheadLog {
    /// Opens the log in `dir`, which is created if it does not exist. The tree contains all entries up to number
    /// `applied`. Returns the later ones too.
    ///
    /// # Errors
    /// [`DirectoryError::DamagedStore`] if an acknowledged entry is damaged or missing (R46).
    pub fn open(dir: &Path, applied: u64) -> Result<(Self, Entries)> {
        let io = |error: io::Error| DirectoryError::from_io(dir, &error);
        let path = dir.join(FILE_NAME);

        // 1. Read both files. A log without a valid header counts as empty: the first start may have been interrupted.
        let acknowledged = Position::read_file(&dir.join(POSITION_FILE)).map_err(io)?;
        let bytes = read(&path).map_err(io)?;
        let secret = bytes.get(..16).filter(|header| header[..8] == MAGIC).map(|header| (&header[8..]).get_u64_le());

        // 2. Find the entries that the tree lacks. A write that a power cut has torn fails its checksum, and is
        // skipped.
        let entries = secret.map(|secret| EntryScanner { bytes: &bytes, secret }.entries(applied)).unwrap_or_default();
        let last = entries.last().map_or(applied, |(number, _)| *number);

        // 3. Only the last entry may be lost, and only if it was never acknowledged. A gap in the numbers shows damage
        // in the middle. The position file shows damage at the end, which otherwise looks like a torn write.
        let is_contiguous = (applied + 1..).zip(&entries).all(|(expected, (number, _))| *number == expected);
        if !is_contiguous || acknowledged.is_some_and(|position| position.batch > last) {
            let why = format!("lacks commits that were acknowledged after commit {applied}");
            // The file is a part of the data directory itself.
            return Err(DirectoryError::DamagedStore { dir: dir.to_owned(), file: path, why }.into());
        }

        // 4. Open the file for writes. The current segment counts as full, so the first commit changes to segment 0.
        let (secret, length) = match secret {
            Some(secret) => (secret, (bytes.len() / BLOCK_BYTES * BLOCK_BYTES) as u64),
            None => create(dir, &path).map_err(|error| io_error(&error))?,
        };
        let file = open_direct(&path).map_err(io)?;
        // The entry of a failed write may have been read from the page cache.
        file.sync_data().map_err(io)?;
        let position = PositionFile::open(&dir.join(POSITION_FILE)).map_err(io)?;
        // The entries may be in both segments. The first one is used again when their changes are in the tree.
        let log = Self {
            file,
            position,
            secret,
            last,
            last_in_other_segment: last,
            segment: 1,
            offset: SEGMENT_BYTES,
            length,
            buffer: Vec::new(),
            is_in_doubt: false,
        };
        Ok((log, entries.into_iter().map(|(_, changes)| changes).collect()))
    }

    /// Returns the number of the last entry.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns true if nothing may be committed until the log is opened again, which decides about its last entry.
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Returns the length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    /// Returns the number of the entry that the tree must contain before [`switch_segment`](Self::switch_segment).
    pub fn last_in_other_segment(&self) -> u64 {
        self.last_in_other_segment
    }

    /// Returns whether an entry with so many bytes of items fits into the segment.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.offset + (HEAD_BYTES + bytes).next_multiple_of(BLOCK_BYTES) <= SEGMENT_BYTES
    }

    /// Returns the bytes by which the file grows for an entry with so many bytes of items.
    pub fn growth_for(&self, bytes: usize) -> u64 {
        let end = self.next_offset() + (HEAD_BYTES + bytes).next_multiple_of(BLOCK_BYTES) as u64;
        end.saturating_sub(self.length).next_multiple_of(GROWTH_BYTES as u64)
    }

    /// Returns the offset of the next entry in the file.
    fn next_offset(&self) -> u64 {
        (BLOCK_BYTES + self.segment * SEGMENT_BYTES + self.offset) as u64
    }

    /// Begins the other segment. All changes in it must be in the tree.
    pub fn switch_segment(&mut self) {
        self.segment = 1 - self.segment;
        self.offset = 0;
        self.last_in_other_segment = self.last;
    }

    /// Writes an entry. The entry is durable on return. `make_room` frees so many bytes of the disk, if it can.
    ///
    /// # Errors
    /// [`EngineError::Full`] if the disk lacks space; nothing was written, unless the log [is in doubt](Self::is_in_doubt).
    /// After other errors, it is unknown what is on the disk.
    pub fn append(&mut self, changes: &SealedChanges, make_room: impl FnOnce(u64)) -> Result<()> {
        let offset = self.next_offset();
        let length = HEAD_BYTES + changes.buffer.len();
        let padded = length.next_multiple_of(BLOCK_BYTES);
        self.grow(offset + padded as u64)?;
        let number = self.last + 1;
        let secret = self.secret;
        let entry = aligned(&mut self.buffer, padded);
        let mut out = &mut entry[..];
        out.put_u64_le(secret);
        // The checksum is filled in below. It covers all later bytes, except the padding.
        out.put_u32_le(0);
        out.put_u32_le(changes.buffer.len() as u32);
        out.put_u64_le(number);
        out.put_u32_le(changes.changes.len() as u32);
        out.put_u64_le(changes.replaced_bytes);
        out.put_slice(&changes.buffer);
        out.fill(0);
        let checksum = crc32c(&entry[12..length]);
        entry[8..12].copy_from_slice(&checksum.to_le_bytes());
        // This write is the commit. After an error, a part of the entry may be on the disk, or all of it.
        let write = || write_direct(&self.file, entry, offset).map_err(|error| (io_error(&error), error));
        let outcome = match write() {
            Err((EngineError::Full, _)) => {
                make_room(padded as u64);
                write()
            }
            outcome => outcome,
        };
        self.is_in_doubt = outcome.is_err();
        outcome.map_err(
            |(kind, error)| if kind == EngineError::Full { kind } else { EngineError::Io(error.to_string()) },
        )?;
        self.position.write(Position { journal: 0, batch: number });
        self.last = number;
        self.offset += padded;
        Ok(())
    }

    /// Fills the file with zeros up to this length or more.
    fn grow(&mut self, length: u64) -> Result<()> {
        while self.length < length {
            let zeros = aligned(&mut self.buffer, GROWTH_BYTES);
            zeros.fill(0);
            write_direct(&self.file, zeros, self.length).map_err(|error| io_error(&error))?;
            self.length += GROWTH_BYTES as u64;
        }
        Ok(())
    }
}

/// Reads the file. A missing file counts as empty.
fn read(path: &Path) -> io::Result<Bytes> {
    let Some(file) = if_present(File::open(path))? else { return Ok(Bytes::new()) };
    let mut bytes = Vec::new();
    // The file never has more bytes.
    file.take((BLOCK_BYTES + 2 * SEGMENT_BYTES + GROWTH_BYTES) as u64).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Creates the file with its header. Returns the secret and the length.
fn create(dir: &Path, path: &Path) -> io::Result<(u64, u64)> {
    let (secret, _) = uuid::Uuid::new_v4().as_u64_pair();
    let mut header = [0; BLOCK_BYTES];
    let mut out = &mut header[..];
    out.put_slice(&MAGIC);
    out.put_u64_le(secret);
    let file = File::create(path)?;
    // Only btrfs knows this flag, and only for an empty file.
    let _ = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
    file.write_all_at(&header, 0)?;
    file.sync_all()?;
    sync_directory(dir)?;
    Ok((secret, BLOCK_BYTES as u64))
}

/// Opens the file so that each write is durable.
fn open_direct(path: &Path) -> io::Result<File> {
    File::options().write(true).custom_flags(OFlags::DSYNC.bits() as i32).open(path).map(direct::request)
}

fn write_direct(file: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
    direct::transfer(file, |file| file.write_all_at(blocks, offset))
}

/// Search for entries in the content of the file.
struct EntryScanner<'b> {
    bytes: &'b Bytes,
    secret: u64,
}

impl EntryScanner<'_> {
    /// Returns the valid entries with a higher number than `applied`, sorted by their numbers.
    fn entries(&self, applied: u64) -> Vec<(u64, SealedChanges)> {
        // The search tries each block, so that a damaged entry does not hide the later ones.
        let blocks = (BLOCK_BYTES..self.bytes.len()).step_by(BLOCK_BYTES);
        let mut found: Vec<_> = blocks.filter_map(|at| self.entry(at, applied)).collect();
        found.sort_unstable_by_key(|(number, _)| *number);
        found
    }

    /// Returns the entry that begins at this offset, if it is valid and newer than `applied`.
    fn entry(&self, at: usize, applied: u64) -> Option<(u64, SealedChanges)> {
        let mut head = self.bytes.get(at..at + HEAD_BYTES)?;
        if head.get_u64_le() != self.secret {
            return None;
        }
        let checksum = head.get_u32_le();
        let length = head.get_u32_le() as usize;
        let number = head.get_u64_le();
        let count = head.get_u32_le() as usize;
        let replaced_bytes = head.get_u64_le();
        let end = at + HEAD_BYTES + length;
        if number <= applied || crc32c(self.bytes.get(at + 12..end)?) != checksum {
            return None;
        }
        let changes = SealedChanges::decode(self.bytes.slice(at + HEAD_BYTES..end), count, replaced_bytes)?;
        Some((number, changes))
    }
}
