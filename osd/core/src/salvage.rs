//! Reads of an object that go on behind its damaged pages, so that another copy can get all the rest (R183).

use bytes::Bytes;
use pando_proto::checksum::PAGE_BYTES;

use crate::{Content, ObjectKey};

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
