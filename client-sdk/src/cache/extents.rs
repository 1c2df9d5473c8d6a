//! Written ranges of a file, in memory.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use pando_rpc::buffer::Buffer;

/// A write of this size is worth a request of its own.
const MIN_SHARED_BYTES: usize = 1 << 20;
/// An OSD has to read a page of which a request writes only a part.
const PAGE_BYTES: u64 = 4096;

/// The bytes of one range.
enum Extent {
    Copied(Buffer),
    /// The data of one large write, as its caller has passed them.
    Shared(Bytes),
}

impl std::ops::Deref for Extent {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Extent {
    fn thaw(self) -> Buffer {
        match self {
            Self::Copied(buffer) => buffer,
            Self::Shared(bytes) => {
                let mut buffer = Buffer::default();
                buffer.extend_from_slice(&bytes);
                buffer
            }
        }
    }

    fn freeze(self) -> Bytes {
        match self {
            Self::Copied(buffer) => buffer.freeze(),
            Self::Shared(bytes) => bytes,
        }
    }
}

/// Ranges that do not overlap, by their offsets.
#[derive(Default)]
pub(super) struct Extents(BTreeMap<u64, Extent>);

impl Extents {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores data. They extend the range that ends at `offset` or later, so that sequential writes form one range.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let before =
            self.0.range(..=offset).next_back().filter(|(start, bytes)| **start + bytes.len() as u64 >= offset);
        let start = before.map_or(offset, |(start, _)| *start);
        let mut bytes = self.0.remove(&start).map(Extent::thaw).unwrap_or_default();
        // The data overwrite the bytes that the range has from `offset` on, and the rest is appended.
        let at = (offset - start) as usize;
        let overlap = data.len().min(bytes.len() - at);
        bytes[at..at + overlap].copy_from_slice(&data[..overlap]);
        bytes.extend_from_slice(&data[overlap..]);
        let end = start + bytes.len() as u64;
        // Later ranges that the data reach are absorbed. Only their bytes beyond the end remain.
        while let Some(later) = self.0.range(start..end).next().map(|(later, _)| *later)
            && let Some(replaced) = self.0.remove(&later)
        {
            bytes.extend_from_slice(replaced.get((end - later) as usize..).unwrap_or_default());
        }
        self.0.insert(start, Extent::Copied(bytes));
    }

    /// Stores data like [`write`](Self::write). Large data of whole pages are not copied, unless they replace others.
    pub fn write_shared(&mut self, offset: u64, data: &Bytes) {
        let end = offset + data.len() as u64;
        let is_worthwhile =
            data.len() >= MIN_SHARED_BYTES && [offset, end].iter().all(|at| at.is_multiple_of(PAGE_BYTES));
        if is_worthwhile
            && self.0.range(..end).next_back().is_none_or(|(start, bytes)| start + bytes.len() as u64 <= offset)
        {
            self.0.insert(offset, Extent::Shared(data.clone()));
        } else {
            self.write(offset, data);
        }
    }

    /// Returns copies of the parts that lie in a range.
    pub fn within(&self, range: Range<u64>) -> impl Iterator<Item = (u64, Bytes)> {
        self.0.range(..range.end).rev().map_while(move |(start, bytes)| {
            let part = overlap(*start, bytes.len(), &range)?;
            Some((start + part.start as u64, Buffer::copy_of(&bytes[part])))
        })
    }

    /// Returns all ranges in order.
    pub fn into_parts(self) -> Vec<(u64, Bytes)> {
        self.0.into_iter().map(|(start, bytes)| (start, bytes.freeze())).collect()
    }
}

/// Returns the indexes of those of `length` bytes at `start` that lie in a range.
pub(super) fn overlap(start: u64, length: usize, range: &Range<u64>) -> Option<Range<usize>> {
    let from = range.start.max(start);
    let to = range.end.min(start + length as u64);
    (from < to).then(|| (from - start) as usize..(to - start) as usize)
}

/// Returns the content of a range: `stored`, then zeros, and over both the `parts` in their order. All parts lie in the
/// range.
pub(super) fn overlay(range: Range<u64>, stored: Bytes, parts: &[(u64, Bytes)]) -> Bytes {
    let length = (range.end - range.start) as usize;
    // If the uppermost layer fills the whole range, nothing has to be copied.
    let top = parts.last().map_or(&stored, |(_, bytes)| bytes);
    if top.len() == length {
        return top.clone();
    }
    let mut content = Vec::from(stored);
    content.resize(length, 0);
    for (start, bytes) in parts {
        content[(start - range.start) as usize..][..bytes.len()].copy_from_slice(bytes);
    }
    content.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_large_write_is_copied_only_if_it_meets_another_one() {
        const HALF: usize = MIN_SHARED_BYTES / 2;
        let data = [1, 2].map(|value| Bytes::from(vec![value; 2 * HALF]));
        for second in 0..5 {
            let mut extents = Extents::default();
            let mut array = vec![0; 6 * HALF];
            for (at, data) in [2 * HALF, second * HALF].into_iter().zip(&data) {
                array[at..][..data.len()].copy_from_slice(data);
                extents.write_shared(at as u64, data);
            }
            let parts = extents.into_parts();
            assert!(overlay(0..array.len() as u64, Bytes::new(), &parts) == array, "{second}");
            assert_eq!(parts.iter().any(|(_, part)| part.as_ptr() == data[1].as_ptr()), second % 4 == 0);
        }
    }

    proptest! {
        #[test]
        fn extents_agree_with_an_array(
            writes in prop::collection::vec((0..60_usize, 1..20_usize), 0..20),
            (from, length) in (0..60_usize, 1..20_usize),
        ) {
            let mut extents = Extents::default();
            let mut array = [255; 80];
            for (value, (offset, length)) in writes.into_iter().enumerate() {
                array[offset..offset + length].fill(value as u8);
                extents.write(offset as u64, &array[offset..offset + length]);
            }
            let range = from as u64..(from + length) as u64;
            let parts: Vec<_> = extents.within(range.clone()).collect();
            prop_assert_eq!(&overlay(range, vec![255; length].into(), &parts)[..], &array[from..from + length]);
            let parts = extents.into_parts();
            prop_assert!(parts.windows(2).all(|pair| pair[0].0 + pair[0].1.len() as u64 <= pair[1].0));
            prop_assert_eq!(&overlay(0..80, vec![255; 80].into(), &parts)[..], &array[..]);
        }
    }
}
