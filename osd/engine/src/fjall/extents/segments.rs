//! Segment files: `extents/<number in hex>`, each with a header of one page and 16,384 pages of data.
//!
//! The header has [`MAGIC`], the id of the store and the number of the segment. Only the checksums in the index decide
//! whether a page is right. The header explains a wrong one.

mod direct_writes;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::num::{NonZeroU64, NonZeroUsize};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lru::LruCache;
use pando_rpc::buffer::{LARGE_BYTES, is_aligned};
use pando_rpc::directory::{create_durably, sync as sync_directory};
use parking_lot::Mutex;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::{Errno, pwritev};

use self::direct_writes::write_runs_directly;
use super::allocator::{FIRST_OF_BODIES, FIRST_OF_LARGE_WRITES};
use super::popularity::Popularity;
use super::readers::Readers;
use super::sizes::{SegmentBytes, SegmentSizes};
use super::{Allocator, PAGE_BYTES, Reservations, SEGMENT_PAGES};
use crate::directory::if_present;
use crate::fjall::direct;
use crate::read_pool::note_progress;
use crate::{DirectoryError, EngineError, Result, io_error};

const DIRECTORY: &str = "extents";
const MAGIC: [u8; 8] = *b"PandoEx1";
/// Files that stay open for reads.
const MAX_OPEN_FILES: NonZeroUsize = NonZeroUsize::new(64).unwrap();
/// Pages of one system call. Each may need two buffers, and Linux takes 1,024.
const MAX_PAGES_PER_WRITE: usize = 512;
/// Runs of pages that one sync sends to the disk, at most. A write of the log waits behind all of them.
const MAX_RUNS_PER_SYNC: usize = 128;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// See the [module](self).
pub struct Segments {
    dir: PathBuf,
    pub(super) store_id: u64,
    /// The descriptors for reads, by their segment and whether they are direct.
    open: Mutex<LruCache<(u64, bool), Arc<File>>>,
    /// The descriptors whose direct writes wait for a commit.
    writing: Mutex<BTreeMap<u64, Weak<File>>>,
    popularity: Popularity,
    /// The lock is held until the name of a new file is durable.
    creating: Mutex<()>,
    /// The reads of objects. Overwrites and holes wait for them.
    pub object_readers: Readers,
    /// The reads of bodies. Only holes wait for them, so a long scan delays no commit.
    pub body_readers: Readers,
    sizes: SegmentSizes,
}

fn segment_of(address: u64) -> u64 {
    address / SEGMENT_PAGES
}

/// Returns the offset of a page in its file.
fn offset_of(address: u64) -> u64 {
    (1 + address % SEGMENT_PAGES) * PAGE_BYTES as u64
}

fn bytes_of(addresses: &Range<u64>) -> u64 {
    (addresses.end - addresses.start) * PAGE_BYTES as u64
}

/// Splits addresses at the borders of segments. Returns each part with its segment.
pub(super) fn by_segment(addresses: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>)> {
    let segments = segment_of(addresses.start)..addresses.end.div_ceil(SEGMENT_PAGES);
    let part =
        move |segment| addresses.start.max(segment * SEGMENT_PAGES)..addresses.end.min((segment + 1) * SEGMENT_PAGES);
    segments.map(move |segment| (segment, part(segment))).filter(|(_, part)| !part.is_empty())
}

/// Returns whether a read has met a missing page or a bad sector. After other errors, another attempt may succeed.
pub(super) fn is_lost(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

impl Segments {
    /// Opens the segments of the data directory `dir`.
    ///
    /// # Errors
    /// [`DirectoryError::DamagedStore`] if all of them are gone (R46).
    pub fn open(dir: &Path, allocators: [Allocator; 2], reservations: &Reservations) -> Result<Self, DirectoryError> {
        let path = dir.join(DIRECTORY);
        let next_reserved = reservations.next_address();
        if path.exists() {
            // A killed process may have created a name without a sync.
            sync_directory(dir).and_then(|()| sync_directory(&path)).map_err(|e| DirectoryError::from_io(dir, &e))?;
        } else if allocators.iter().any(Allocator::is_used) || next_reserved > FIRST_OF_LARGE_WRITES {
            return Err(DirectoryError::damaged_store(&path, &path, "is missing".to_owned()));
        }
        let segments = Self {
            dir: path,
            store_id: allocators[0].store_id,
            open: Mutex::new(LruCache::new(MAX_OPEN_FILES)),
            writing: Mutex::default(),
            popularity: Popularity::default(),
            creating: Mutex::default(),
            object_readers: Readers::default(),
            body_readers: Readers::default(),
            sizes: SegmentSizes::default(),
        };
        // The next write would create or extend the newest file, and so hide the cause.
        let of_reservations = (!reservations.was_interrupted()).then_some(next_reserved);
        for next_address in allocators.iter().map(|allocator| allocator.next_address).chain(of_reservations) {
            if !next_address.is_multiple_of(SEGMENT_PAGES)
                && let Some(fault) = segments.find_fault(segment_of(next_address), 0)
            {
                tracing::error!(fault, "object data are lost on this disk: run `pando scrub start`");
            }
        }
        segments.release_from(next_reserved);
        Ok(segments)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.dir.join(format!("{segment:08x}"))
    }

    fn header(&self, segment: u64) -> Vec<u8> {
        [MAGIC, self.store_id.to_le_bytes(), segment.to_le_bytes()].concat()
    }

    /// Closes the descriptors for reads of a file that may get another inode.
    fn forget(&self, segment: u64) {
        let mut open = self.open.lock();
        for is_direct in [false, true] {
            open.pop(&(segment, is_direct));
        }
    }

    /// Returns the bytes that the files take on the disk.
    pub fn held_bytes(&self) -> Result<SegmentBytes> {
        self.sizes.total(&self.dir, |segment| self.path(segment)).map_err(|error| EngineError::Io(error.to_string()))
    }

    /// Fills `buffer` with whole pages from an address on. A large read passes the page cache, unless it is frequent.
    pub(super) fn read(&self, address: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        let pages = (buffer.len() / PAGE_BYTES) as u64;
        let is_large = buffer.len() >= LARGE_BYTES && is_aligned(buffer) && address < FIRST_OF_BODIES;
        let is_direct = is_large && !self.popularity.count(address, pages);
        for (segment, part) in by_segment(address..address + pages) {
            let (first, rest) = buffer.split_at_mut(bytes_of(&part) as usize);
            let file = self.open_for_reads(segment, is_direct)?;
            let read = direct::transfer(&file, |file| file.read_exact_at(first, offset_of(part.start)));
            // A later write may create the file again.
            read.inspect_err(|_| self.forget(segment))?;
            buffer = rest;
            note_progress();
        }
        Ok(())
    }

    fn open_for_reads(&self, segment: u64, is_direct: bool) -> io::Result<Arc<File>> {
        let known = self.open.lock().get(&(segment, is_direct)).cloned();
        // A file that somebody has deleted or replaced would be readable until the next start, also for a scrub.
        if let Some(file) = known
            && file.metadata()?.nlink() > 0
        {
            return Ok(file);
        }
        let file = File::open(self.path(segment))?;
        let file = Arc::new(if is_direct { direct::request(file) } else { file });
        self.open.lock().put((segment, is_direct), Arc::clone(&file));
        Ok(file)
    }

    /// Returns the reason why the page at an address is missing or wrong, with the name of its file.
    pub(super) fn diagnose(&self, address: u64) -> String {
        let segment = segment_of(address);
        let wrong_checksum = || format!("{} has a wrong checksum or a bad sector", self.path(segment).display());
        self.find_fault(segment, offset_of(address) + PAGE_BYTES as u64 - 1).unwrap_or_else(wrong_checksum)
    }

    /// Checks the header of a file, and that the file has a byte at this offset.
    fn find_fault(&self, segment: u64, offset: u64) -> Option<String> {
        let expected = self.header(segment);
        let is_foreign = || {
            let file = File::open(self.path(segment))?;
            let mut header = vec![0; expected.len()];
            file.read_exact_at(&mut header, 0)?;
            if header.starts_with(&MAGIC) && header != expected {
                return Ok(true);
            }
            file.read_exact_at(&mut [0], offset).map(|()| false)
        };
        let cause = match is_foreign() {
            Ok(false) => return None,
            Ok(true) => "belongs to another OSD, or has another name there".to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => "is missing".to_owned(),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => "is too short".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        Some(format!("{} {cause}", self.path(segment).display()))
    }

    /// Notes an attempt to change a file, and converts its error.
    fn end_change(&self, segment: u64, outcome: io::Result<()>) -> Result<()> {
        self.sizes.note_change(segment);
        outcome.map_err(|error| match io_error(&error) {
            EngineError::Full => EngineError::Full,
            _ => EngineError::Io(format!("cannot write {}: {error}", self.path(segment).display())),
        })
    }

    /// Opens a file by its name, and creates it if necessary. Each writer has its own descriptor: Linux reports a failed
    /// write-back once to each, and a kept one could belong to a file that somebody has deleted.
    fn open_for_writes(&self, segment: u64) -> io::Result<File> {
        let _creating = self.creating.lock();
        let open = || File::options().write(true).create(true).truncate(false).open(self.path(segment));
        let file = match open() {
            Err(error) if error.kind() == ErrorKind::NotFound => create_durably(&self.dir).and_then(|_| open())?,
            file => file?,
        };
        if file.metadata()?.len() == 0 {
            sync_directory(&self.dir)?;
            self.forget(segment);
            file.write_all_at(&self.header(segment), 0)?;
        }
        Ok(file)
    }

    /// Takes the disk space for addresses that nobody has got yet.
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`].
    pub fn allocate(&self, addresses: Range<u64>) -> Result<()> {
        for (segment, part) in by_segment(addresses) {
            let allocate = || {
                let file = self.open_for_writes(segment)?;
                if part.start.is_multiple_of(SEGMENT_PAGES) {
                    // A crash before the first commit with pages may have left the file, with an id that was never stored.
                    file.write_all_at(&self.header(segment), 0)?;
                }
                match fallocate(&file, FallocateFlags::empty(), offset_of(part.start), bytes_of(&part)) {
                    Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
                    Err(error) => {
                        // A failed call keeps the blocks that it has got, and deletes need them.
                        file.set_len(offset_of(part.start))?;
                        Err(io::Error::from(error))
                    }
                }
            };
            self.end_change(segment, allocate())?;
        }
        Ok(())
    }

    /// Writes pages, given in the order of their addresses. They are durable on return.
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`].
    pub fn write(&self, pages: &[(u64, Bytes)]) -> Result<()> {
        for pages in pages.chunk_by(|left, right| segment_of(left.0) == segment_of(right.0)) {
            let segment = segment_of(pages[0].0);
            let write = || {
                let file = self.open_for_writes(segment)?;
                let runs = pages.chunk_by(|left, right| left.0 + 1 == right.0);
                let runs = Vec::from_iter(runs.flat_map(|run| run.chunks(MAX_PAGES_PER_WRITE)));
                // A dirty page of the cache may be larger than ours, and would undo or fail a direct write beside it.
                if (FIRST_OF_LARGE_WRITES..FIRST_OF_BODIES).contains(&pages[0].0) {
                    let file = direct::request(file);
                    return write_runs_directly(&file, &runs).and_then(|()| file.sync_data());
                }
                runs.chunks(MAX_RUNS_PER_SYNC).try_for_each(|runs| {
                    runs.iter().try_for_each(|run| write_run(&file, run))?;
                    file.sync_data()
                })
            };
            self.end_change(segment, write())?;
        }
        Ok(())
    }

    /// Turns pages into holes, durably. A file system without holes keeps them until their segment is removed.
    pub(super) fn punch(&self, segment: u64, ranges: &[Range<u64>]) -> Result<()> {
        let punch = || {
            let file = File::options().write(true).open(self.path(segment))?;
            for range in ranges {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(&file, flags, offset_of(range.start), bytes_of(range))?;
            }
            file.sync_all()
        };
        match punch() {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unsupported) => Ok(()),
            outcome => self.end_change(segment, outcome),
        }
    }

    /// Removes a segment without pages, durably.
    pub(super) fn remove(&self, segment: u64) -> Result<()> {
        self.forget(segment);
        let removed = fs::remove_file(self.path(segment)).and_then(|()| sync_directory(&self.dir));
        self.end_change(segment, if_present(removed).map(drop))
    }
}

/// Writes pages with consecutive addresses. Short ones are filled with zeros, so that the kernel reads nothing first.
fn write_run(file: &File, run: &[(u64, Bytes)]) -> io::Result<()> {
    let parts = run.iter().flat_map(|(_, content)| [&content[..], &ZEROS[content.len()..]]);
    let mut buffers: Vec<IoSlice<'_>> = parts.filter(|part| !part.is_empty()).map(IoSlice::new).collect();
    let mut rest = &mut buffers[..];
    let mut offset = offset_of(run[0].0);
    while !rest.is_empty() {
        let written = match pwritev(file, rest, offset) {
            Err(Errno::INTR) => continue,
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            written => written?,
        };
        IoSlice::advance_slices(&mut rest, written);
        offset += written as u64;
    }
    if run.len() == MAX_PAGES_PER_WRITE {
        // This advice starts the write-back, so the disk works while the next run is copied. Linux drops only clean
        // pages, and hardly any is clean so soon. The sync that follows reports each failure.
        let start = offset_of(run[0].0);
        let _ = fadvise(file, start, NonZeroU64::new(offset - start), Advice::DontNeed);
    }
    Ok(())
}

/// Groups addresses by their segments, and joins adjacent ranges.
pub(super) fn group_by_segment(ranges: impl Iterator<Item = Range<u64>>) -> BTreeMap<u64, Vec<Range<u64>>> {
    let mut ranges: Vec<Range<u64>> = ranges.collect();
    ranges.sort_unstable_by_key(|range| range.start);
    let mut groups: BTreeMap<u64, Vec<Range<u64>>> = BTreeMap::new();
    for (segment, part) in ranges.into_iter().flat_map(by_segment) {
        push_range(groups.entry(segment).or_default(), part);
    }
    groups
}

/// Appends a range to a list, or extends the last range by it.
pub(super) fn push_range(ranges: &mut Vec<Range<u64>>, range: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end == range.start => last.end = range.end,
        _ => ranges.push(range),
    }
}
