//! Reads of pages: from the log, from a segment, or from a block of an older format.

use std::io;

use bytes::{Buf as _, Bytes};
use pando_proto::{PgId, checksum};
use pando_rpc::buffer::Buffer;

use super::bodies::WithBodies;
use super::keys::{self, KeyKind, last_number};
use super::row::{Form, Frame, Row, Slot};
use super::segments::is_lost;
use super::{PAGE_BYTES, SPAN_PAGES, Segments, page_of};
use crate::fjall::sealed::SealedChange;
use crate::format::{self, BLOCK_BYTES, Space};
use crate::view::{KeyRange, KeyValues, KvView, View, readable_end};
use crate::{EngineError, ObjectKey, Result};

/// Pages of a block.
pub(super) const BLOCK_PAGES: u32 = (BLOCK_BYTES / PAGE_BYTES) as u32;

/// A [`View`] whose blocks are pages.
pub struct PagedView<'v, T> {
    /// The tree, with the pending changes.
    pub values: &'v KvView<T>,
    pub segments: &'v Segments,
    /// The tree had blocks when it was opened.
    pub has_blocks: bool,
}

/// Returns whether a tree has any block.
pub fn has_blocks(values: &impl KeyValues) -> Result<bool> {
    let mut is_found = false;
    let first_pg = format::pg_key(format::pg_from_number(0));
    values.lengths(KeyRange::new(Space::Blocks, &first_pg, Some(&keys::PREFIX)), &mut |_, _| {
        is_found = true;
        Ok(false)
    })?;
    Ok(is_found)
}

/// Returns the address and the content in the value of a logged page.
fn decode_logged_page(key: &[u8], sealed: &Bytes) -> Option<(u64, Bytes)> {
    let mut value = format::unseal(Space::Blocks, key, sealed).ok()?;
    let address = value.try_get_u64_le().ok()?;
    (value.len() <= PAGE_BYTES).then_some((address, value))
}

/// Writes the logged pages among these pending changes into their segments. The caller holds no lock.
///
/// # Errors
/// [`EngineError::Full`], [`EngineError::Io`].
pub fn write_logged_pages<'c>(segments: &Segments, changes: impl Iterator<Item = &'c SealedChange>) -> Result<()> {
    let decode = |change: &SealedChange| decode_logged_page(&change.key, change.value.as_ref()?);
    let pages: Option<Vec<_>> = changes.filter(|change| keys::is_logged_page(change)).map(decode).collect();
    let mut pages =
        pages.ok_or_else(|| EngineError::Io("a page has changed in memory: check the memory".to_owned()))?;
    if pages.is_empty() {
        return Ok(());
    }
    pages.sort_unstable_by_key(|(address, _)| *address);
    // An earlier read may expect the old content of a page.
    segments.object_readers.wait();
    segments.write(&pages)
}

fn decode_row(pg: PgId, object: ObjectKey, key: &[u8], sealed: &Bytes) -> Result<Row> {
    let row = format::unseal(Space::Blocks, key, sealed).ok().and_then(|bytes| Row::decode(&bytes));
    row.ok_or_else(|| EngineError::Corrupt { what: format!("the index of object {object} of pg {pg}") })
}

impl<T: KeyValues> PagedView<'_, T> {
    pub(super) fn row(&self, pg: PgId, object: ObjectKey, span: u32) -> Result<Row> {
        let key = KeyKind::Row.of_object(pg, object, span);
        let sealed = self.values.0.get(Space::Blocks, &key)?;
        sealed.map_or(Ok(Row::default()), |sealed| decode_row(pg, object, &key, &sealed))
    }

    /// Fills `buffer` with the verified pages of one extent, which begins with the page `first` of its object.
    pub(super) fn read_extent(
        &self,
        pg: PgId,
        object: ObjectKey,
        first: u32,
        extent: &[Slot],
        buffer: &mut [u8],
    ) -> Result<()> {
        if let Some(frame) = extent[0].frame() {
            let last_address = extent[0].address + frame.packing.packed_pages() as u64 - 1;
            return self
                .read_frame(frame, extent, buffer)
                .map_err(|error| self.page_error(pg, object, first, last_address, error));
        }
        // The segment need not have a page that is in the log. So an error counts only if a page is wrong in the end.
        let read = self.segments.read(extent[0].address, buffer);
        let mut key = KeyKind::LoggedPage.of_object(pg, object, first);
        for ((number, slot), page) in (first..).zip(extent).zip(buffer.chunks_mut(PAGE_BYTES)) {
            let length = usize::from(slot.length);
            if length == 0 {
                return Err(format::lost(&format!("page {number} of object {object} of pg {pg}")));
            }
            keys::set_last_number(&mut key, number);
            if let Some(content) = self.logged_page(&key, slot) {
                page[..length].copy_from_slice(&content);
            } else {
                let read = if read.is_ok() { Ok(()) } else { self.segments.read(slot.address, page) };
                if read.is_err() || !slot.matches(&page[..length]) {
                    return Err(self.page_error(pg, object, number, slot.address, read.err()));
                }
            }
            page[length..].fill(0);
        }
        Ok(())
    }

    /// Fills `buffer` with an extent in a frame. The error is `None` if the stored bytes are damaged.
    fn read_frame(&self, frame: Frame, extent: &[Slot], buffer: &mut [u8]) -> Result<(), Option<io::Error>> {
        let mut stored = vec![0; frame.packing.packed_pages() * PAGE_BYTES];
        self.segments.read(extent[0].address, &mut stored)?;
        let whole_bytes = (frame.packing.plain_bytes as usize).next_multiple_of(PAGE_BYTES);
        let unpack = |plain: &mut [u8]| if frame.packing.unpack(&stored, plain) { Ok(()) } else { Err(None) };
        if buffer.len() == whole_bytes {
            unpack(buffer)?;
        } else {
            let mut whole = vec![0; whole_bytes];
            unpack(&mut whole)?;
            buffer
                .copy_from_slice(&whole[usize::from(extent[0].page - frame.first_page) * PAGE_BYTES..][..buffer.len()]);
        }
        // The frame still has the bytes that a truncation has cut from the last page.
        let last = extent.len() - 1;
        buffer[last * PAGE_BYTES + usize::from(extent[last].length)..].fill(0);
        Ok(())
    }

    /// Returns the content of a page if the log has it. A logged page may have been replaced by a large write since.
    fn logged_page(&self, key: &[u8], slot: &Slot) -> Option<Bytes> {
        let (address, content) = decode_logged_page(key, &self.values.0.get_pending(Space::Blocks, key)?)?;
        (address == slot.address && slot.matches(&content)).then_some(content)
    }

    fn page_error(
        &self,
        pg: PgId,
        object: ObjectKey,
        page: u32,
        address: u64,
        error: Option<io::Error>,
    ) -> EngineError {
        let what = format!("page {page} of object {object} of pg {pg}");
        match error {
            // Another attempt may succeed.
            Some(error) if !is_lost(&error) => EngineError::Io(format!("cannot read {what}: {error}")),
            _ => EngineError::Corrupt { what: format!("{what} ({})", self.segments.diagnose(address)) },
        }
    }

    /// Copies blocks into a buffer that begins with the page `first`. No page belongs to both a block and a row.
    fn read_blocks(&self, pg: PgId, object: ObjectKey, first: u32, buffer: &mut [u8]) -> Result<()> {
        let last = first + (buffer.len() / PAGE_BYTES) as u32 - 1;
        for block in first / BLOCK_PAGES..=last / BLOCK_PAGES {
            let Some(content) = self.values.block(pg, object, block)? else { continue };
            for (page, content) in (block * BLOCK_PAGES..).zip(content.chunks(PAGE_BYTES)) {
                if (first..=last).contains(&page) {
                    buffer[(page - first) as usize * PAGE_BYTES..][..content.len()].copy_from_slice(content);
                }
            }
        }
        Ok(())
    }
}

/// Returns the part of a block that is a page of its object.
pub(super) fn page_in_block(block: &Bytes, page: u32) -> Option<Bytes> {
    let start = (page % BLOCK_PAGES) as usize * PAGE_BYTES;
    (start < block.len()).then(|| block.slice(start..block.len().min(start + PAGE_BYTES)))
}

impl<T: KeyValues> View for PagedView<'_, T> {
    fn values(&self) -> &dyn KeyValues {
        &self.values.0
    }

    fn block_bytes(&self) -> usize {
        PAGE_BYTES
    }

    /// Returns an error also for a body that has moved to other pages since the state of the view was fixed.
    fn record(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        KvView(WithBodies { values: &self.values.0, segments: self.segments, cuts_bodies: false }).record(pg, key)
    }

    fn block_checksum(&self, pg: PgId, object: ObjectKey, page: u32) -> Result<Option<u32>> {
        match self.row(pg, object, page / SPAN_PAGES)?.get((page % SPAN_PAGES) as u8) {
            Some(slot) => Ok(Some(slot.checksum())),
            None => self.values.block_checksum(pg, object, page / BLOCK_PAGES),
        }
    }

    fn block(&self, pg: PgId, object: ObjectKey, page: u32) -> Result<Option<Bytes>> {
        let span = page / SPAN_PAGES;
        if let Some(slot) = self.row(pg, object, span)?.get((page % SPAN_PAGES) as u8) {
            let mut content = vec![0; PAGE_BYTES];
            self.read_extent(pg, object, page, &[slot], &mut content)?;
            content.truncate(slot.length.into());
            return Ok(Some(content.into()));
        }
        if !self.has_blocks {
            return Ok(None);
        }
        Ok(self.values.block(pg, object, page / BLOCK_PAGES)?.and_then(|block| page_in_block(&block, page)))
    }

    fn blocks(&self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Result<Vec<(u32, u32)>> {
        let mut found = Vec::new();
        let keys = KeyKind::Row.range(pg, object, first / SPAN_PAGES, last / SPAN_PAGES);
        self.values.0.range(KeyRange::new(Space::Blocks, &keys.start, Some(&keys.end)), &mut |key, sealed| {
            let start = last_number(&key) * SPAN_PAGES;
            match decode_row(pg, object, &key, &sealed) {
                Ok(row) => {
                    found.extend(row.slots().iter().map(|slot| (start + u32::from(slot.page), slot.length.into())))
                }
                // A damaged row may have any page, and can be deleted with all of them.
                Err(_) => found.extend((start..start + SPAN_PAGES).map(|page| (page, 0))),
            }
            Ok(true)
        })?;
        if self.has_blocks {
            for (block, length) in self.values.blocks(pg, object, first / BLOCK_PAGES, last / BLOCK_PAGES)? {
                let lengths = (0..length).step_by(PAGE_BYTES).map(|start| (length - start).min(PAGE_BYTES as u32));
                found.extend((block * BLOCK_PAGES..).zip(lengths));
            }
        }
        found.retain(|(page, _)| (first..=last).contains(page));
        Ok(found)
    }

    fn read(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<Bytes> {
        self.read_pages(pg, object, offset, length).map(|(data, _)| data)
    }

    fn read_with_checksums(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<(Bytes, Bytes)> {
        let (data, slots) = self.read_pages(pg, object, offset, length)?;
        let mut slots = slots.iter().peekable();
        let mut checksums = Vec::with_capacity((data.len() / PAGE_BYTES + 2) * size_of::<u32>());
        for (page, content) in (page_of(offset)..).zip(checksum::pages(offset, &data)) {
            let is_whole = |slot: &Slot| {
                usize::from(slot.length) == content.len() && u64::from(page) * PAGE_BYTES as u64 >= offset
            };
            let stored = slots.next_if(|(number, _)| *number == page).filter(|(_, slot)| is_whole(slot));
            let value = match stored.map(|(_, slot)| slot.form) {
                Some(Form::Plain { checksum }) => checksum,
                _ => checksum::crc32c(content),
            };
            checksums.extend_from_slice(&value.to_le_bytes());
        }
        Ok((data, checksums.into()))
    }
}

impl<T: KeyValues> PagedView<'_, T> {
    /// Returns bytes of an object, and the slots of their pages with the numbers of these.
    fn read_pages(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<(Bytes, Vec<(u32, Slot)>)> {
        let Some(end) = readable_end(self, pg, object, offset, length)? else { return Ok(Default::default()) };
        let first = page_of(offset);
        let last = page_of(end - 1);
        let mut pages = Vec::new();
        for span in first / SPAN_PAGES..=last / SPAN_PAGES {
            let row = self.row(pg, object, span)?;
            let numbered = row.slots().iter().map(|slot| (span * SPAN_PAGES + u32::from(slot.page), *slot));
            pages.extend(numbered.filter(|(page, _)| (first..=last).contains(page)));
        }
        // The buffer has whole pages. Those that no row names are holes.
        let mut buffer = Buffer::new((last - first + 1) as usize * PAGE_BYTES);
        let mut filled = 0;
        for extent in pages.chunk_by(|one, next| one.0 + 1 == next.0 && one.1.adjoins(&next.1)) {
            let (page, slots) = (extent[0].0, Vec::from_iter(extent.iter().map(|(_, slot)| *slot)));
            let at = (page - first) as usize * PAGE_BYTES;
            buffer[filled..at].fill(0);
            filled = at + extent.len() * PAGE_BYTES;
            self.read_extent(pg, object, page, &slots, &mut buffer[at..filled])?;
        }
        buffer[filled..].fill(0);
        if self.has_blocks {
            self.read_blocks(pg, object, first, &mut buffer)?;
        }
        let skipped = offset as usize % PAGE_BYTES;
        Ok((buffer.freeze().slice(skipped..skipped + (end - offset) as usize), pages))
    }
}
