//! The readable pages of a damaged object, from one copy or from several (R183).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::checksum::PAGE_BYTES;

use crate::{Content, ObjectCopy, ObjectKey};

/// The readable bytes and the lost pages of a part of an object.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The readable bytes, with their offsets.
    pub pieces: Vec<(u64, Bytes)>,
    /// The offsets of the pages that cannot be read.
    pub lost_pages: Vec<u64>,
}

impl Salvage {
    /// Reads the bytes from `start` to `end`, which are within the object's size.
    ///
    /// # Errors
    /// A read has failed for another reason than damage.
    pub fn read<C: Content>(content: &C, object: ObjectKey, start: u64, end: u64) -> Result<Self, C::Error> {
        if let Some(data) = content.bytes(object, start, end - start)? {
            return Ok(Self { pieces: vec![(start, data)], lost_pages: Vec::new() });
        }
        let mut salvage = Self::default();
        for page in (start - start % PAGE_BYTES as u64..end).step_by(PAGE_BYTES) {
            let from = page.max(start);
            match content.bytes(object, from, end.min(page + PAGE_BYTES as u64) - from)? {
                Some(data) => salvage.pieces.push((from, data)),
                None => salvage.lost_pages.push(page),
            }
        }
        Ok(salvage)
    }
}

impl ObjectCopy {
    /// Returns the whole object, if each page is readable on some copy, and the copies agree in all that they can read.
    pub(crate) fn combine(copies: &[&Self]) -> Option<Self> {
        let first = copies.first()?;
        let pages: BTreeMap<u64, Bytes> = copies.iter().flat_map(|copy| copy.pages_with_data()).collect();
        let agrees = |copy: &&Self| {
            let expected = pages.iter().filter(|(offset, _)| !copy.has_lost(**offset));
            (copy.object, copy.header) == (first.object, first.header)
                && copy.pages_with_data().eq(expected.map(|(offset, data)| (*offset, data.clone())))
        };
        let is_whole = first.lost_pages.iter().all(|offset| copies.iter().any(|copy| !copy.has_lost(*offset)));
        let Self { object, header, .. } = **first;
        (is_whole && copies.iter().all(agrees)).then(|| Self {
            object,
            header,
            pieces: join_adjacent(pages),
            lost_pages: Vec::new(),
        })
    }

    fn has_lost(&self, offset: u64) -> bool {
        self.lost_pages.binary_search(&offset).is_ok()
    }

    /// Returns the readable pages that are not all zeros, with their offsets. Each piece begins with a page.
    fn pages_with_data(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let pages = self.pieces.iter().flat_map(|(offset, data)| {
            (*offset..).step_by(PAGE_BYTES).zip(data.chunks(PAGE_BYTES).map(|page| data.slice_ref(page)))
        });
        pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0))
    }
}

/// Joins pages that follow each other, so that an engine stores them as one extent.
fn join_adjacent(pages: BTreeMap<u64, Bytes>) -> Vec<(u64, Bytes)> {
    let pages = Vec::from_iter(pages);
    let runs = pages.chunk_by(|(offset, page), (next, _)| offset + page.len() as u64 == *next);
    runs.map(|run| (run[0].0, run.iter().flat_map(|(_, page)| page).copied().collect())).collect()
}

#[cfg(test)]
mod tests {
    use pando_proto::Ino;

    use super::*;

    /// Returns a copy with one page for each letter. `?` is lost, and `.` a hole.
    fn copy(pages: &str) -> ObjectCopy {
        let numbered = || (0..).step_by(PAGE_BYTES).zip(pages.bytes());
        let with_data = numbered().filter(|(_, letter)| letter.is_ascii_alphabetic());
        ObjectCopy {
            object: ObjectKey { ino: Ino(7), index: 0 },
            header: crate::ObjectHeader { size: (pages.len() * PAGE_BYTES) as u64, ..Default::default() },
            pieces: with_data.map(|(offset, letter)| (offset, vec![letter; PAGE_BYTES].into())).collect(),
            lost_pages: numbered().filter(|(_, letter)| *letter == b'?').map(|(offset, _)| offset).collect(),
        }
    }

    #[test]
    fn r183_copies_are_combined_only_if_they_agree_and_have_all_pages() {
        let combine = |one, other| ObjectCopy::combine(&[&copy(one), &copy(other)]);
        let whole = combine("?b?d", "a?.d").unwrap();
        assert!(whole.lost_pages.is_empty() && whole.pages_with_data().eq(copy("ab.d").pages_with_data()));
        assert_eq!(whole.pieces.len(), 2, "adjacent pages are one piece");
        for (one, other) in [("?b?", "a??"), ("?bc", "a?x"), ("?bc", "a?."), ("?b", "a?.")] {
            assert_eq!(combine(one, other), None, "{one} and {other}");
        }
    }
}
