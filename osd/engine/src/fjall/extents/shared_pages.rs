//! Pages that several small bodies share (R162).
//!
//! Each body has one *piece* there. The page begins with the keys of its bodies, so that the deletion of one finds the
//! others:
//!
//! ```text
//! checksum of store, address and keys u32, bytes of the keys u16, (length u8, key)..., pieces...
//! ```

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::segments::is_lost;
use super::{PAGE_BYTES, Segments};
use crate::format::{self, Space};
use crate::{EngineError, Result};

const HEADER_BYTES: usize = 6;
/// A page is written only if so many bytes stay unused, at most.
const MAX_UNUSED_BYTES: usize = PAGE_BYTES / 16;
/// Fewer bytes are not worth the read of a page.
const MIN_PIECE_BYTES: usize = 256;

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

    /// Returns the page, and the index of each of its candidates with the place of its piece.
    pub fn write(&self, store_id: u64, address: u64, candidates: &[Candidate]) -> (Bytes, Vec<(usize, Range<usize>)>) {
        let mut keys = Vec::new();
        for (index, _) in &self.members {
            keys.put_u8(candidates[*index].key.len() as u8);
            keys.put_slice(&candidates[*index].key);
        }
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.put_u32_le(checksum(store_id, address, &keys));
        page.put_u16_le(keys.len() as u16);
        page.put_slice(&keys);
        let mut pieces = Vec::new();
        for &(index, length) in &self.members {
            let bytes = &candidates[index].bytes;
            pieces.push((index, page.len()..page.len() + length));
            page.put_slice(&bytes[bytes.len() - length..]);
        }
        (page.into(), pieces)
    }
}

fn checksum(store_id: u64, address: u64, keys: &[u8]) -> u32 {
    format::checksum(Space::Blocks, [store_id, address].map(u64::to_le_bytes).as_flattened(), keys)
}

/// Fills pages with candidates in their order, because neighbouring keys are often deleted together. The last candidate
/// of a page may fit only in part. All other bytes stay in the tree.
pub(super) fn fill(candidates: &[Candidate]) -> Vec<Filling> {
    let mut page = Filling::default();
    let mut full = Vec::new();
    for (index, Candidate { key, bytes }) in candidates.iter().enumerate() {
        if bytes.len() < MIN_PIECE_BYTES || key.len() > u8::MAX.into() {
            continue;
        }
        // A page that is not full has more room than any key needs.
        let key_bytes = 1 + key.len();
        let length = bytes.len().min(page.room() - key_bytes);
        page.members.push((index, length));
        page.used_bytes += key_bytes + length;
        if page.room() <= MAX_UNUSED_BYTES {
            full.push(std::mem::take(&mut page));
        }
    }
    full
}

/// A page as it is stored.
pub(super) struct SharedPage {
    pub bytes: Bytes,
    /// The keys of all bodies that the page has had.
    pub keys: Vec<Bytes>,
}

impl SharedPage {
    /// Returns `None` for a page that is freed, lost or damaged.
    pub fn read(segments: &Segments, address: u64) -> Result<Option<Self>> {
        let mut page = vec![0; PAGE_BYTES];
        match segments.read(address, &mut page) {
            // Each further attempt to read a bad sector would stall the disk.
            Err(error) if is_lost(&error) => Ok(None),
            Err(error) => Err(EngineError::Io(format!("cannot read a shared page: {error}"))),
            Ok(()) => {
                let bytes = Bytes::from(page);
                Ok(keys_in(segments.store_id, address, bytes.clone()).map(|keys| Self { bytes, keys }))
            }
        }
    }
}

fn keys_in(store_id: u64, address: u64, mut page: Bytes) -> Option<Vec<Bytes>> {
    let expected = page.try_get_u32_le().ok()?;
    let length = usize::from(page.try_get_u16_le().ok()?);
    if checksum(store_id, address, page.get(..length)?) != expected {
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
                let (page, pieces) = filling.write(7, address, &candidates);
                prop_assert!((PAGE_BYTES - MAX_UNUSED_BYTES..=PAGE_BYTES).contains(&page.len()));
                let keys = Vec::from_iter(pieces.iter().map(|(index, _)| candidates[*index].key.clone()));
                prop_assert_eq!(keys_in(7, address, page.clone()), Some(keys));
                prop_assert_eq!(keys_in(7, address + 1, page.clone()), None);
                prop_assert_eq!(keys_in(8, address, page.clone()), None);
                for (index, piece) in pieces {
                    prop_assert!(placed.insert(index) && candidates[index].bytes.ends_with(&page[piece]));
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
