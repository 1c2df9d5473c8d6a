//! Pages that several small bodies share (R162).
//!
//! Each body has one *piece* there. The page begins with the keys of its bodies, so that the deletion of one finds the
//! others:
//!
//! ```text
//! checksum of address and keys u32, bytes of the keys u16, (length u8, key)..., pieces...
//! ```

use std::io;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{PAGE_BYTES, Segments};
use crate::format::{self, Space};

const HEADER_BYTES: usize = 6;
/// A page is written only if so many bytes stay unused, at most.
const MAX_UNUSED_BYTES: usize = PAGE_BYTES / 16;
/// Fewer bytes are not worth the read of a page.
const MIN_PIECE_BYTES: usize = 256;
/// Pages that are filled at the same time. With few, a page has neighbouring keys, which are often deleted together.
const OPEN_PAGES: usize = 4;

/// The place of some bytes in a shared page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub address: u64,
    offset: u16,
    length: u16,
}

impl Piece {
    pub fn encode(self, fields: &mut Vec<u8>) {
        fields.put_u64_le(self.address);
        fields.put_u16_le(self.offset);
        fields.put_u16_le(self.length);
    }

    pub fn decode(fields: &mut Bytes) -> Option<Self> {
        let address = fields.try_get_u64_le().ok()?;
        let piece = Self { address, offset: fields.try_get_u16_le().ok()?, length: fields.try_get_u16_le().ok()? };
        (piece.range().end <= PAGE_BYTES).then_some(piece)
    }

    /// Returns the bytes of the page that the piece has.
    pub fn range(self) -> Range<usize> {
        usize::from(self.offset)..usize::from(self.offset) + usize::from(self.length)
    }
}

/// The bytes of a body that may go into a shared page. Its piece gets the last ones.
pub(super) struct Candidate {
    pub key: Bytes,
    pub bytes: Bytes,
}

/// A page without an address.
#[derive(Debug, Default)]
pub(super) struct Filling {
    /// The index of each candidate, and the length of its piece.
    members: Vec<(usize, usize)>,
    used_bytes: usize,
}

impl Filling {
    fn room(&self) -> usize {
        PAGE_BYTES - HEADER_BYTES - self.used_bytes
    }

    /// Returns the page, and the piece of each of its candidates.
    pub fn write(&self, address: u64, candidates: &[Candidate]) -> (Bytes, Vec<(usize, Piece)>) {
        let mut keys = Vec::new();
        for (index, _) in &self.members {
            keys.put_u8(candidates[*index].key.len() as u8);
            keys.put_slice(&candidates[*index].key);
        }
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.put_u32_le(checksum(address, &keys));
        page.put_u16_le(keys.len() as u16);
        page.put_slice(&keys);
        let mut pieces = Vec::new();
        for &(index, length) in &self.members {
            let bytes = &candidates[index].bytes;
            pieces.push((index, Piece { address, offset: page.len() as u16, length: length as u16 }));
            page.put_slice(&bytes[bytes.len() - length..]);
        }
        (page.into(), pieces)
    }
}

fn checksum(address: u64, keys: &[u8]) -> u32 {
    format::checksum(Space::Blocks, &address.to_le_bytes(), keys)
}

/// Deals candidates to pages. A candidate that is in none of them stays in the tree.
pub(super) fn fill(candidates: &[Candidate]) -> Vec<Filling> {
    let mut open: Vec<Filling> = Vec::new();
    let mut full = Vec::new();
    for (index, Candidate { key, bytes }) in candidates.iter().enumerate() {
        if bytes.len() < MIN_PIECE_BYTES || key.len() > u8::MAX.into() {
            continue;
        }
        let key_bytes = 1 + key.len();
        let fitting = open.iter().position(|page| key_bytes + bytes.len() <= page.room());
        if fitting.is_none() && open.len() < OPEN_PAGES {
            open.push(Filling::default());
        }
        // Without room for the whole candidate, the emptiest page takes a part of it.
        let emptiest = (0..open.len()).max_by_key(|at| open[*at].room());
        let Some(at) = fitting.or(emptiest) else { continue };
        let page = &mut open[at];
        // An open page has more room than any key needs.
        let length = bytes.len().min(page.room() - key_bytes);
        page.members.push((index, length));
        page.used_bytes += key_bytes + length;
        if page.room() <= MAX_UNUSED_BYTES {
            full.push(open.remove(at));
        }
    }
    full
}

pub(super) fn read(segments: &Segments, address: u64) -> io::Result<Bytes> {
    let mut page = vec![0; PAGE_BYTES];
    segments.read(address, &mut page)?;
    Ok(page.into())
}

/// Returns the keys of all bodies that a page has had, or `None` if it is damaged.
pub(super) fn keys_in(address: u64, mut page: Bytes) -> Option<Vec<Bytes>> {
    let expected = page.try_get_u32_le().ok()?;
    let length = usize::from(page.try_get_u16_le().ok()?);
    if checksum(address, page.get(..length)?) != expected {
        return None;
    }
    page.truncate(length);
    let mut keys = Vec::new();
    while let Ok(length) = page.try_get_u8() {
        keys.push((usize::from(length) <= page.len()).then(|| page.split_to(length.into()))?);
    }
    Some(keys)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn candidates(sizes: impl IntoIterator<Item = (usize, usize)>) -> Vec<Candidate> {
        let candidate = |(number, (key_bytes, bytes)): (usize, (usize, usize))| Candidate {
            key: vec![number as u8; key_bytes].into(),
            bytes: (0..bytes).map(|at| (at * 7 + number) as u8).collect(),
        };
        sizes.into_iter().enumerate().map(candidate).collect()
    }

    proptest! {
        #[test]
        fn r162_a_page_is_nearly_full_and_has_the_keys_and_ends_of_its_bodies(
            sizes in prop::collection::vec((1..300usize, 0..PAGE_BYTES), 0..60),
        ) {
            let candidates = candidates(sizes);
            let mut placed = std::collections::BTreeSet::new();
            for (address, filling) in (9..).zip(fill(&candidates)) {
                let (page, pieces) = filling.write(address, &candidates);
                prop_assert!((PAGE_BYTES - MAX_UNUSED_BYTES..=PAGE_BYTES).contains(&page.len()));
                let keys = Vec::from_iter(pieces.iter().map(|(index, _)| candidates[*index].key.clone()));
                prop_assert_eq!(keys_in(address, page.clone()), Some(keys));
                prop_assert_eq!(keys_in(address + 1, page.clone()), None);
                for (index, piece) in pieces {
                    prop_assert!(placed.insert(index) && candidates[index].bytes.ends_with(&page[piece.range()]));
                }
            }
        }
    }

    #[test]
    fn r162_bodies_of_one_size_leave_at_most_half_in_the_tree() {
        for size in (MIN_PIECE_BYTES..PAGE_BYTES).step_by(37) {
            let pages = fill(&candidates(vec![(20, size); 400]));
            let shared: usize = pages.iter().flat_map(|page| &page.members).map(|(_, length)| length).sum();
            assert!(shared >= 400 * size / 2, "{size}: {shared}");
        }
    }
}
