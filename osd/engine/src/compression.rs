//! The codec, the switch, and the compression of writes before their commit (R144).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes};
use pando_proto::PgId;
use pando_proto::checksum::crc32c;

use crate::{Change, ObjectKey, PAGE_BYTES, Transaction};

/// No frame crosses a multiple of this size in its object. A read of one page decodes its whole frame.
pub(crate) const FRAME_BYTES: usize = 16 * PAGE_BYTES;
/// A frame has to save this part of its pages, and a body this part of its bytes.
pub(crate) const MIN_GAIN_DIVISOR: usize = 8;
/// A frame needs a sync of its own, which is not worth less data.
const MIN_WRITE_BYTES: usize = 3 * PAGE_BYTES;
/// After so many frames of an object in a row without gain, only one of so many is tried.
const MAX_FRUITLESS_FRAMES: usize = 4;
/// The stored number of the codec.
const LZ4: u8 = 1;

/// The switch of an engine's compression. It is off at first. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Compression(Arc<AtomicBool>);

impl Compression {
    /// Sets whether later writes are compressed. Compressed data stay readable in any case.
    pub fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    /// Returns whether writes are compressed.
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The description of compressed bytes, which is stored apart from them.
///
/// ```text
/// codec u8, plain bytes u32, packed bytes u32, CRC32C of the packed bytes u32
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packing {
    pub plain_bytes: u32,
    pub packed_bytes: u32,
    checksum: u32,
}

impl Packing {
    /// Compresses bytes. Returns `None` if the result has more than `max_bytes`.
    pub fn pack(plain: &[u8], max_bytes: usize) -> Option<(Self, Bytes)> {
        let packed = lz4_flex::block::compress(plain);
        if packed.len() > max_bytes {
            return None;
        }
        let packing =
            Self { plain_bytes: plain.len() as u32, packed_bytes: packed.len() as u32, checksum: crc32c(&packed) };
        Some((packing, packed.into()))
    }

    /// Decodes the start of `stored` into the start of `plain`. Returns false for damaged bytes, which never reach the
    /// decoder.
    pub fn unpack(&self, stored: &[u8], plain: &mut [u8]) -> bool {
        let Some(packed) = stored.get(..self.packed_bytes as usize) else { return false };
        let Some(plain) = plain.get_mut(..self.plain_bytes as usize) else { return false };
        crc32c(packed) == self.checksum
            && lz4_flex::block::decompress_into(packed, plain).is_ok_and(|length| length == plain.len())
    }

    pub fn packed_pages(&self) -> usize {
        (self.packed_bytes as usize).div_ceil(PAGE_BYTES)
    }

    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(LZ4);
        out.put_u32_le(self.plain_bytes);
        out.put_u32_le(self.packed_bytes);
        out.put_u32_le(self.checksum);
    }

    /// Returns `None` for an unknown codec, and for lengths that no writer stores. So both lengths can size a buffer.
    pub fn decode(bytes: &mut impl Buf, max_plain_bytes: usize) -> Option<Self> {
        let codec = bytes.try_get_u8().ok()?;
        let mut next = || bytes.try_get_u32_le().ok();
        let packing = Self { plain_bytes: next()?, packed_bytes: next()?, checksum: next()? };
        let has_sizes =
            (1..packing.plain_bytes).contains(&packing.packed_bytes) && packing.plain_bytes as usize <= max_plain_bytes;
        (codec == LZ4 && has_sizes).then_some(packing)
    }
}

/// Consecutive pages of a write, with their compressed form. The commit uses it for the pages that have this content in
/// the end.
#[derive(Clone, Debug)]
pub(crate) struct PackedPages {
    pub(crate) pg: PgId,
    pub(crate) object: ObjectKey,
    pub(crate) first_page: u32,
    pub(crate) plain: Bytes,
    pub(crate) packing: Packing,
    pub(crate) packed: Bytes,
}

impl Transaction {
    /// Returns the writes that are worth an attempt: those of a large transaction, and the start of an object. The small
    /// writes of a database are not.
    fn packable_writes(&self) -> impl Iterator<Item = (ObjectKey, u64, &Bytes)> {
        let is_large = self.bytes() >= FRAME_BYTES;
        self.changes.iter().filter_map(move |change| match change {
            Change::Write { object, offset, data, .. } if is_large || *offset == 0 && data.len() >= MIN_WRITE_BYTES => {
                Some((*object, *offset, data))
            }
            _ => None,
        })
    }

    /// Returns whether [`pack`](Self::pack) has any work.
    pub(crate) fn is_packable(&self) -> bool {
        self.packable_writes().next().is_some()
    }

    /// Compresses the writes to objects. The transaction has passed its [`check`](Self::check).
    pub(crate) fn pack(&self) -> Vec<PackedPages> {
        let mut frames = Vec::new();
        let mut fruitless: usize = 0;
        let mut last_object = None;
        for (object, offset, data) in self.packable_writes() {
            if last_object.replace(object) != Some(object) {
                fruitless = 0;
            }
            for (first_page, plain) in split_into_frames(offset, data) {
                let pages = plain.len().div_ceil(PAGE_BYTES);
                let max_bytes = (pages - pages.div_ceil(MIN_GAIN_DIVISOR)) * PAGE_BYTES;
                let is_tried = fruitless < MAX_FRUITLESS_FRAMES || fruitless.is_multiple_of(MAX_FRUITLESS_FRAMES);
                fruitless += 1;
                if is_tried
                    && max_bytes > 0
                    && let Some((packing, packed)) = Packing::pack(&plain, max_bytes)
                {
                    frames.push(PackedPages { pg: self.pg, object, first_page, plain, packing, packed });
                    fruitless = 0;
                }
            }
        }
        frames
    }
}

/// Returns the parts of a write that could be frames, each with the number of its first page. Bytes before the first
/// border of a page are left out.
pub(crate) fn split_into_frames(offset: u64, data: &Bytes) -> impl Iterator<Item = (u32, Bytes)> {
    let mut at = offset.next_multiple_of(PAGE_BYTES as u64);
    let mut rest = data.slice(data.len().min((at - offset) as usize)..);
    std::iter::from_fn(move || {
        let page = (at / PAGE_BYTES as u64) as u32;
        let part = rest.split_to(rest.len().min(FRAME_BYTES - (at % FRAME_BYTES as u64) as usize));
        at += part.len() as u64;
        (!part.is_empty()).then_some((page, part))
    })
}

#[cfg(test)]
mod tests {
    use pando_test_support::noise;

    use super::*;

    #[test]
    fn r144_damage_with_a_right_checksum_causes_no_panic_and_no_large_buffer() {
        let (packing, packed) = Packing::pack(&noise(1, 100).repeat(9), 900).unwrap();
        for at in 0..packed.len() {
            let mut damaged = packed.to_vec();
            damaged[at] ^= 0xf0;
            assert!(!packing.unpack(&damaged, &mut [0; 900]));
            let cut = Packing { packed_bytes: at as u32, checksum: crc32c(&packed[..at]), ..packing };
            assert!(!cut.unpack(&packed, &mut [0; 900]));
        }
        let mut stored = Vec::new();
        packing.encode(&mut stored);
        assert_eq!([900, 899].map(|limit| Packing::decode(&mut &stored[..], limit)), [Some(packing), None]);
        stored[0] = 2;
        assert_eq!(Packing::decode(&mut &stored[..], 900), None);
    }

    #[test]
    fn r144_after_frames_without_gain_only_some_are_tried() {
        let data = [noise(1, 5 * FRAME_BYTES), vec![1; 5 * FRAME_BYTES]].concat().into();
        let object = ObjectKey { ino: pando_proto::Ino(1), index: 0 };
        let transaction = Transaction { pg: crate::SAVED_MAP_PG, changes: vec![Change::write(object, 0, data)] };
        assert!(transaction.pack().iter().map(|frame| frame.first_page / 16).eq([8, 9]));
    }
}
