//! Row of the index: the stored pages of one span.
//!
//! A row is a sequence of *extents*: pages with consecutive numbers and addresses, all complete except the last one.
//!
//! ```text
//! first page u8, pages u8, bytes of the last page u16, first address u64, a CRC32C for each page
//! ```
//!
//! An extent in a frame has consecutive numbers too, but all its pages have the address of the frame (R144).
//!
//! ```text
//! 128 + first page u8, pages u8, bytes of the last page u16, address u64, first page of the frame u8, its packing
//! ```

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_proto::checksum::crc32c;

use super::{PAGE_BYTES, SPAN_PAGES};
use crate::compression::{FRAME_BYTES, Packing};

/// The bit in the first byte of an extent that marks one in a frame.
const IN_FRAME: u8 = 0x80;

/// Consecutive pages that are compressed together. A frame never changes, and a row may name only some of its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// The number of the first page within its span.
    pub first_page: u8,
    pub packing: Packing,
}

/// The form in which a page is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The page has an address of its own.
    Plain { checksum: u32 },
    /// The page is a part of the frame that begins at its address.
    Framed(Frame),
}

/// A stored page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// The number of the page within its span.
    pub page: u8,
    pub address: u64,
    /// The bytes of the page. The rest reads as zeros. A page without bytes is lost (R183).
    pub length: u16,
    pub form: Form,
}

impl Slot {
    pub fn new(page: u8, address: u64, content: &[u8]) -> Self {
        Self { page, address, length: content.len() as u16, form: Form::Plain { checksum: crc32c(content) } }
    }

    pub fn matches(&self, content: &[u8]) -> bool {
        content.len() == usize::from(self.length) && self.form == Form::Plain { checksum: crc32c(content) }
    }

    /// Returns a checksum that covers the bytes of the page, and not their address.
    pub fn checksum(&self) -> u32 {
        match self.form {
            Form::Plain { checksum } => checksum,
            Form::Framed(frame) => {
                let mut fields = vec![frame.first_page];
                fields.put_u16_le(self.length);
                frame.packing.encode(&mut fields);
                crc32c(&fields)
            }
        }
    }

    pub fn frame(&self) -> Option<Frame> {
        match self.form {
            Form::Plain { .. } => None,
            Form::Framed(frame) => Some(frame),
        }
    }

    /// Returns whether the next slot belongs to the same extent.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        next.page == self.page + 1 && self.adjoins(next)
    }

    /// Returns whether one read can return this page and the next one, which may be in the next span.
    pub fn adjoins(&self, next: &Self) -> bool {
        let is_adjacent = match (self.form, next.form) {
            (Form::Plain { .. }, Form::Plain { .. }) => next.address == self.address + 1,
            _ => next.address == self.address,
        };
        usize::from(self.length) == PAGE_BYTES && is_adjacent
    }
}

/// See the [module](self). The slots are in the order of their pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row(Vec<Slot>);

impl Row {
    pub fn slots(&self) -> &[Slot] {
        &self.0
    }

    pub fn get(&self, page: u8) -> Option<Slot> {
        self.0.binary_search_by_key(&page, |slot| slot.page).ok().map(|at| self.0[at])
    }

    pub fn set(&mut self, slot: Slot) {
        match self.0.binary_search_by_key(&slot.page, |slot| slot.page) {
            Ok(at) => self.0[at] = slot,
            Err(at) => self.0.insert(at, slot),
        }
    }

    pub fn remove(&mut self, page: u8) {
        self.0.retain(|slot| slot.page != page);
    }

    /// Returns the frames by their addresses, each with the number of its pages that are in use.
    pub fn frames(&self) -> BTreeMap<u64, (Frame, usize)> {
        let mut frames = BTreeMap::new();
        for slot in &self.0 {
            if let Some(frame) = slot.frame() {
                frames.entry(slot.address).or_insert((frame, 0)).1 += 1;
            }
        }
        frames
    }

    /// Returns the bytes that the frames save.
    pub fn saved_bytes(&self) -> u64 {
        let pages = self.frames().into_values().map(|(frame, used)| used.saturating_sub(frame.packing.packed_pages()));
        (pages.sum::<usize>() * PAGE_BYTES) as u64
    }

    /// Returns the stored form. A row without pages is not stored.
    pub fn encode(&self) -> Option<Bytes> {
        let mut bytes = Vec::new();
        for extent in self.0.chunk_by(Slot::is_continued_by) {
            let frame = extent[0].frame();
            bytes.put_u8(extent[0].page | if frame.is_some() { IN_FRAME } else { 0 });
            bytes.put_u8(extent.len() as u8);
            bytes.put_u16_le(extent[extent.len() - 1].length);
            bytes.put_u64_le(extent[0].address);
            if let Some(frame) = frame {
                bytes.put_u8(frame.first_page);
                frame.packing.encode(&mut bytes);
            }
            for slot in extent {
                if let Form::Plain { checksum } = slot.form {
                    bytes.put_u32_le(checksum);
                }
            }
        }
        (!bytes.is_empty()).then(|| bytes.into())
    }

    /// Returns `None` if the bytes are no row.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut slots: Vec<Slot> = Vec::with_capacity(SPAN_PAGES as usize);
        while !bytes.is_empty() {
            let lead = bytes.try_get_u8().ok()?;
            let first = lead & !IN_FRAME;
            let count = bytes.try_get_u8().ok()?;
            let last_length = bytes.try_get_u16_le().ok().filter(|length| usize::from(*length) <= PAGE_BYTES)?;
            let address = bytes.try_get_u64_le().ok()?;
            let is_in_order = slots.last().is_none_or(|before| before.page < first);
            if !is_in_order || u32::from(first) + u32::from(count) > SPAN_PAGES {
                return None;
            }
            let frame = if lead == first { None } else { Some(decode_frame(&mut bytes, first, count)?) };
            address.checked_add(SPAN_PAGES.into())?;
            for step in 0..count {
                let (address, form) = match frame {
                    Some(frame) => (address, Form::Framed(frame)),
                    None => (address + u64::from(step), Form::Plain { checksum: bytes.try_get_u32_le().ok()? }),
                };
                let length = if step + 1 == count { last_length } else { PAGE_BYTES as u16 };
                slots.push(Slot { page: first + step, address, length, form });
            }
        }
        Some(Self(slots))
    }
}

/// Returns `None` unless the frame has all pages of its extent.
fn decode_frame(bytes: &mut &[u8], first: u8, count: u8) -> Option<Frame> {
    let frame = Frame { first_page: bytes.try_get_u8().ok()?, packing: Packing::decode(bytes, FRAME_BYTES)? };
    let end = first.checked_sub(frame.first_page)? + count;
    (u32::from(end) <= frame.packing.plain_bytes.div_ceil(PAGE_BYTES as u32)).then_some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_has_one_head_for_each_extent() {
        let mut row = Row::default();
        for (page, address, length) in [(63, 9, 1), (2, 7, PAGE_BYTES), (3, 8, 5), (4, 9, PAGE_BYTES)] {
            row.set(Slot::new(page, address, &vec![page; length]));
        }
        let bytes = row.encode().unwrap();
        assert_eq!(bytes.len(), 3 * 12 + 4 * 4);
        assert_eq!(bytes[..12], [2, 2, 5, 0, 7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Row::decode(&bytes), Some(row));
        assert_eq!(Row::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Row::decode(&[&bytes[..], &bytes[..]].concat()), None, "pages out of order");
        assert_eq!(Row::default().encode(), None);
    }
}
