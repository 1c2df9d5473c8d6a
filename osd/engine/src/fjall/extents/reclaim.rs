//! Return of freed pages to the file system (I9).
//!
//! A list of freed addresses stays in the tree until its holes are durable. Each step may be repeated after a crash.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::keys::KeyKind;
use super::segments::{by_segment, group_by_segment};
use super::{SEGMENT_PAGES, Segments};
use crate::fjall::sealed::SealedChange;
use crate::format::{self, Space};
use crate::view::{KeyRange, KeyValues};
use crate::{EngineError, Result};

/// Bytes of the bitmap of a segment.
const BITMAP_BYTES: usize = SEGMENT_PAGES as usize / 8;
/// Lists that are recorded as done in one batch of the tree.
const MAX_LISTS_PER_BATCH: usize = 256;
/// Segments of one list, and of one such batch. Each needs a sync, and the engine cannot close meanwhile.
const MAX_SEGMENTS_PER_BATCH: usize = 32;

const LISTS: [KeyKind; 2] = [KeyKind::Freed, KeyKind::Left];

/// Addresses that one commit has freed, or shared pages that it has left.
#[derive(Clone, Debug)]
pub struct FreedPages {
    pub key: Bytes,
    ranges: Vec<Range<u64>>,
}

/// Returns the stored form of the lists for these addresses.
pub(super) fn encode_lists(ranges: &[Range<u64>]) -> Vec<Bytes> {
    let segments: Vec<_> = group_by_segment(ranges.iter().cloned()).into_values().collect();
    let encode = |segments: &[Vec<Range<u64>>]| {
        segments.iter().flatten().flat_map(|range| [range.start, range.end]).flat_map(u64::to_le_bytes).collect()
    };
    segments.chunks(MAX_SEGMENTS_PER_BATCH).map(encode).collect()
}

/// Returns a sealed value, or no bytes if it is missing or damaged.
fn get_or_empty(tree: &impl KeyValues, key: &[u8]) -> Result<Bytes> {
    match tree.get(Space::Blocks, key) {
        Err(EngineError::Corrupt { .. }) => Ok(Bytes::new()),
        stored => stored.map(Option::unwrap_or_default),
    }
}

impl FreedPages {
    /// Decodes a stored list. A damaged one frees nothing.
    fn decode(key: &[u8], sealed: &Bytes) -> Self {
        let mut bytes = format::unseal(Space::Blocks, key, sealed).unwrap_or_default();
        let next = || Some(bytes.try_get_u64_le().ok()?..bytes.try_get_u64_le().ok()?);
        Self { key: Bytes::copy_from_slice(key), ranges: std::iter::from_fn(next).collect() }
    }

    /// Returns true if the pages may still have bodies, which have to leave first (R162).
    pub fn are_shared(&self) -> bool {
        self.key.starts_with(&KeyKind::Left.key())
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = u64> {
        self.ranges.iter().cloned().flatten()
    }

    /// Returns the lists among these changes.
    pub fn among<'c>(changes: impl Iterator<Item = &'c SealedChange>) -> impl Iterator<Item = Self> {
        let lists = changes.filter(|change| LISTS.iter().any(|kind| kind.matches(change)));
        lists.filter_map(|change| Some(Self::decode(&change.key, change.value.as_ref()?)))
    }

    /// Returns how many of the first lists go into one batch. A list of an older release may have more segments.
    pub fn batch_length(lists: &[Self]) -> usize {
        let mut segments = BTreeSet::new();
        let fits = |list: &&Self| {
            segments.extend(list.ranges.iter().cloned().flat_map(by_segment).map(|(segment, _)| segment));
            segments.len() <= MAX_SEGMENTS_PER_BATCH
        };
        lists.iter().take(MAX_LISTS_PER_BATCH).take_while(fits).count().max(1)
    }

    /// Returns the lists in a tree.
    pub fn load(tree: &impl KeyValues) -> Result<Vec<Self>> {
        let mut lists = Vec::new();
        for kind in LISTS {
            tree.lengths(KeyRange::new(Space::Blocks, &kind.key(), Some(&kind.end())), &mut |key, _| {
                lists.push(Self::decode(&key, &get_or_empty(tree, &key)?));
                Ok(true)
            })?;
        }
        Ok(lists)
    }
}

/// Turns freed pages into holes, and removes segments that have no other pages. The log must not have any of the pages.
/// Returns the changes of the tree that record this. The caller holds no lock.
///
/// # Errors
/// The first error. The other segments are done all the same.
pub fn reclaim(segments: &Segments, tree: &impl KeyValues, lists: &[FreedPages]) -> Result<Vec<SealedChange>> {
    assert!(!lists.iter().any(FreedPages::are_shared), "R162: a shared page is evacuated before it is freed");
    // An earlier read may still need the pages.
    segments.object_readers.wait();
    segments.body_readers.wait();
    let groups = group_by_segment(lists.iter().flat_map(|list| list.ranges.iter().cloned()));
    // All segments are tried before an error is returned, because each of them may free space on a full disk.
    let outcomes: Vec<_> =
        groups.iter().map(|(segment, ranges)| reclaim_in(segments, tree, *segment, ranges)).collect();
    let removals =
        lists.iter().map(|list| Ok(SealedChange { space: Space::Blocks, key: list.key.clone(), value: None }));
    outcomes.into_iter().chain(removals).collect()
}

/// Frees pages of one segment. Returns the change of its bitmap of holes.
fn reclaim_in(segments: &Segments, tree: &impl KeyValues, segment: u64, ranges: &[Range<u64>]) -> Result<SealedChange> {
    let key = KeyKind::Holes.numbered(segment);
    // With a damaged bitmap, the file of the segment stays although it consists of holes.
    let mut holes = format::unseal(Space::Blocks, &key, &get_or_empty(tree, &key)?).unwrap_or_default().to_vec();
    holes.resize(BITMAP_BYTES, 0);
    for address in ranges.iter().cloned().flatten() {
        let page = (address % SEGMENT_PAGES) as usize;
        holes[page / 8] |= 1 << (page % 8);
    }
    // No address is given out twice, so a segment that consists of holes is never used again.
    let value = if holes.iter().all(|byte| *byte == u8::MAX) {
        segments.remove(segment)?;
        None
    } else {
        segments.punch(segment, ranges)?;
        Some(format::seal(Space::Blocks, &key, &holes))
    };
    Ok(SealedChange { space: Space::Blocks, key: key.into(), value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_many_segments_are_freed_in_many_batches() {
        let ranges: Vec<_> = (0..100).map(|segment| segment * SEGMENT_PAGES..segment * SEGMENT_PAGES + 2).collect();
        let list = |stored: &Bytes| FreedPages::decode(b"key", &format::seal(Space::Blocks, b"key", stored));
        let lists: Vec<_> = encode_lists(&ranges).iter().map(list).collect();
        assert!(lists.iter().flat_map(|list| &list.ranges).eq(&ranges));
        assert_eq!((lists.len(), FreedPages::batch_length(&lists)), (4, 1));
        assert_eq!(FreedPages::batch_length(&vec![lists[0].clone(); 300]), MAX_LISTS_PER_BATCH);
    }
}
