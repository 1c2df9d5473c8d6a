//! Holes of sparse files: the search for data and holes, and the zeroing of ranges.
//!
//! Only the OSDs know which objects of a file exist. An object that exists counts as data, whatever it contains. The
//! cost of each call depends on the placement groups and on the existing objects, not on the size of the file.

use std::ops::Range;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_proto::mds::DataHome;
use pando_proto::{Errno, PgId, PoolId, Reason};

use super::data::{MAX_ATTEMPTS, MAX_INLINE_BYTES, OpenFile, concurrent_change};
use super::objects::{FileObjects, MAX_PARALLEL_REQUESTS};
use crate::{Error, Result};

/// Number of objects that the first page of a scan checks one by one. Most calls need no further page.
const PROBED_OBJECTS: u64 = 4;
/// Largest number of objects that a later page gets from each placement group.
const LISTED_OBJECTS_PER_PG: u32 = 64;
/// Largest number of objects in a page that may be lost.
const MAX_IN_DOUBT: usize = 4096;
/// Largest number of pages in a search for a hole. The rest of the file counts as data.
const MAX_SEEK_PAGES: usize = 128;

/// Kind of range that a seek looks for.
#[derive(Clone, Copy)]
pub(super) enum SeekTarget {
    Data,
    Hole,
}

impl OpenFile {
    /// Returns the first offset from `offset` on that is in data, or in a hole.
    pub(super) async fn seek(&self, offset: u64, target: SeekTarget) -> Result<u64> {
        self.within(false, async {
            self.refresh_regular_file().await?;
            for _ in 0..MAX_ATTEMPTS {
                let (placement, size) = self.snapshot();
                if offset >= size {
                    return Err(Error::posix(Errno::ENXIO));
                }
                let scan = || ObjectScan::new(self.objects(&placement), offset..size);
                let index = match (placement.home(), target) {
                    (DataHome::Objects, SeekTarget::Data) => scan().first_existing().await,
                    (DataHome::Objects, SeekTarget::Hole) => scan().first_missing().await.map(Some),
                    (_, SeekTarget::Data) => return Ok(offset),
                    (_, SeekTarget::Hole) => return Ok(size),
                };
                // Objects that a truncate has deleted during the scan were never holes (R22).
                self.refresh_regular_file().await?;
                if self.snapshot().0.generation == placement.generation {
                    let index = index?.ok_or_else(|| Error::posix(Errno::ENXIO))?;
                    return Ok(index.saturating_mul(placement.object_size).clamp(offset, size));
                }
            }
            Err(concurrent_change())
        })
        .await
    }

    /// Zeroes the part of a range that lies below the size of the file.
    pub(super) async fn zero_range(&self, offset: u64, length: u64) -> Result<()> {
        self.check_writable()?;
        self.within(true, async {
            for _ in 0..MAX_ATTEMPTS {
                match self.try_zero_range(offset, length).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) if error.reason() == Reason::StaleGeneration => {}
                    Err(error) => return Err(error),
                }
            }
            Err(concurrent_change())
        })
        .await
    }

    /// Zeroes a range once. Returns false if the file was inline, or was truncated meanwhile.
    async fn try_zero_range(&self, offset: u64, length: u64) -> Result<bool> {
        self.refresh_regular_file().await?;
        let (placement, size) = self.snapshot();
        let end = offset.saturating_add(length).min(size);
        if offset >= end {
            return Ok(true);
        }
        if placement.home() != DataHome::Objects {
            // A write of zeros would extend a file that another client has just truncated. So this grant spills the
            // file.
            self.ensure_grant(MAX_INLINE_BYTES + 1).await?;
            return Ok(false);
        }
        if placement.is_read_only() || placement.shared.is_some() {
            // The grant removes the privileges of the file (R75), and gives it objects of its own (R106).
            self.ensure_grant(0).await?;
            return Ok(false);
        }
        self.begin_change();
        let objects = self.objects(&placement);
        // R23: objects above `max_size` stem from writes after this call has begun, and the token does not cover them.
        let mut scan = ObjectScan::new(self.objects(&placement), offset..end.min(placement.max_size));
        while let Some(page) = scan.next_page().await? {
            let trims = stream::iter(page).map(|index| {
                let start = index * placement.object_size;
                let (from, to) = (offset.saturating_sub(start), (end - start).min(placement.object_size));
                objects.zero(index, from, to - from)
            });
            trims.buffer_unordered(MAX_PARALLEL_REQUESTS).try_collect::<()>().await?;
        }
        // The report of an empty write sets the times, and keeps the size.
        let is_taken = self.report(self.size_report(&placement, &bytes::Bytes::new(), 0)).await?;
        Ok(self.end_change(is_taken))
    }

    /// Gets the present size and placement from the owner. Returns EISDIR for a directory.
    async fn refresh_regular_file(&self) -> Result<()> {
        if self.metadata().await?.is_file() { Ok(()) } else { Err(Error::posix(Errno::EISDIR)) }
    }
}

/// Scan over the existing objects in a range of a file, in the order of their indexes.
pub(crate) struct ObjectScan<'a> {
    objects: FileObjects<'a>,
    /// The indexes that no page has covered yet.
    rest: Range<u64>,
    is_first_page: bool,
}

impl<'a> ObjectScan<'a> {
    pub fn new(objects: FileObjects<'a>, bytes: Range<u64>) -> Self {
        let object_size = objects.placement.object_size;
        Self { objects, rest: bytes.start / object_size..bytes.end.div_ceil(object_size), is_first_page: true }
    }

    /// Returns the index of the first object that exists. Two pages suffice: only the first and the last can be empty.
    async fn first_existing(mut self) -> Result<Option<u64>> {
        while let Some(page) = self.next_page().await? {
            if let Some(index) = page.first() {
                return Ok(Some(*index));
            }
        }
        Ok(None)
    }

    /// Returns the index of the first object that does not exist, or the end of the range.
    async fn first_missing(mut self) -> Result<u64> {
        for _ in 0..MAX_SEEK_PAGES {
            let start = self.rest.start;
            let Some(page) = self.next_page().await? else { break };
            if let Some(index) = (start..self.rest.start).find(|index| page.binary_search(index).is_err()) {
                return Ok(index);
            }
        }
        Ok(self.rest.end)
    }

    /// Removes indexes from the start of `rest`, and returns those whose objects exist, or may be lost.
    pub async fn next_page(&mut self) -> Result<Option<Vec<u64>>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (mut page, mut end) =
            if self.is_first_page { self.probe_objects().await? } else { self.list_objects().await? };
        // R125: a program would skip a lost object as a hole. So it counts as data, whose read fails.
        let in_doubt = self.objects.in_doubt(self.rest.start..end, MAX_IN_DOUBT);
        if let Some(last) = in_doubt.get(MAX_IN_DOUBT - 1) {
            end = last + 1;
        }
        page.retain(|index| *index < end);
        page.extend(in_doubt);
        page.sort_unstable();
        page.dedup();
        (self.rest.start, self.is_first_page) = (end, false);
        Ok(Some(page))
    }

    /// Asks for single objects. Returns a page, and the first index that the page does not cover.
    async fn probe_objects(&self) -> Result<(Vec<u64>, u64)> {
        let (start, end) = (self.rest.start, self.rest.end.min(self.rest.start.saturating_add(PROBED_OBJECTS)));
        let stats = (start..end).map(|index| self.objects.exists(index));
        let stats = futures_util::future::try_join_all(stats).await?;
        Ok(((start..end).zip(stats).filter_map(|(index, exists)| exists.then_some(index)).collect(), end))
    }

    /// Asks all placement groups. Returns a page, and the first index that the page does not cover.
    async fn list_objects(&self) -> Result<(Vec<u64>, u64)> {
        let pool = PoolId(self.objects.placement.pool);
        let ino = self.objects.object(0).ino;
        let map = self.objects.session.map.current();
        let pg_count = map.pools.get(&pool).ok_or_else(|| Error::protocol("an unknown pool"))?.pg_count;
        let list = |index| self.objects.list_after(PgId { pool, index }, self.rest.start - 1, LISTED_OBJECTS_PER_PG);
        let mut lists = stream::iter(0..pg_count).map(list).buffer_unordered(MAX_PARALLEL_REQUESTS);
        let (mut page, mut end) = (Vec::new(), self.rest.end);
        while let Some((objects, has_more)) = lists.try_next().await? {
            // The page ends with the first list that is incomplete.
            if let Some(last) = objects.last().filter(|last| has_more && last.ino == ino) {
                end = end.min(last.index.saturating_add(1));
            }
            page.extend(objects.iter().filter(|object| object.ino == ino).map(|object| object.index));
        }
        page.retain(|index| (self.rest.start..end).contains(index));
        page.sort_unstable();
        Ok((page, end))
    }
}
