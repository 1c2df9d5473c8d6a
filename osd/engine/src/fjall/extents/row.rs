//! Row of the index: the stored pages of one span.
//!
//! A row is a sequence of *extents*: pages with consecutive numbers and addresses, all complete except the last one.
//!
//! ```text
//! first page u8, pages u8, bytes of the last page u16, first address u64, a CRC32C for each page
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{PAGE_BYTES, SPAN_PAGES};

/// A stored page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// The number of the page within its span.
    pub page: u8,
    pub address: u64,
    /// The bytes of the page. The rest reads as zeros.
    pub length: u16,
    pub checksum: u32,
}

impl Slot {
    pub fn new(page: u8, address: u64, content: &[u8]) -> Self {
        Self { page, address, length: content.len() as u16, checksum: crc32c::crc32c(content) }
    }

    pub fn matches(&self, content: &[u8]) -> bool {
        content.len() == usize::from(self.length) && crc32c::crc32c(content) == self.checksum
    }

    /// Returns whether the next slot belongs to the same extent.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        usize::from(self.length) == PAGE_BYTES && next.page == self.page + 1 && next.address == self.address + 1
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

    /// Returns the stored form. A row without pages is not stored.
    pub fn encode(&self) -> Option<Bytes> {
        let mut bytes = Vec::new();
        for extent in self.0.chunk_by(Slot::is_continued_by) {
            bytes.put_u8(extent[0].page);
            bytes.put_u8(extent.len() as u8);
            bytes.put_u16_le(extent[extent.len() - 1].length);
            bytes.put_u64_le(extent[0].address);
            for slot in extent {
                bytes.put_u32_le(slot.checksum);
            }
        }
        (!bytes.is_empty()).then(|| bytes.into())
    }

    /// Returns `None` if the bytes are no row.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut slots: Vec<Slot> = Vec::with_capacity(SPAN_PAGES as usize);
        while !bytes.is_empty() {
            let first = bytes.try_get_u8().ok()?;
            let count = bytes.try_get_u8().ok()?;
            let last_length = bytes.try_get_u16_le().ok().filter(|length| usize::from(*length) <= PAGE_BYTES)?;
            let address = bytes.try_get_u64_le().ok()?;
            let is_in_order = slots.last().is_none_or(|before| before.page < first);
            if !is_in_order || u32::from(first) + u32::from(count) > SPAN_PAGES {
                return None;
            }
            for step in 0..count {
                slots.push(Slot {
                    page: first + step,
                    address: address.checked_add(step.into())?,
                    length: if step + 1 == count { last_length } else { PAGE_BYTES as u16 },
                    checksum: bytes.try_get_u32_le().ok()?,
                });
            }
        }
        Some(Self(slots))
    }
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
