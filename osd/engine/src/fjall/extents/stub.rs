//! The value that the tree has for a body in pages (R84).
//!
//! ```text
//! masked checksum u32, [packing], [offset u16], first address u64, bytes in the pages u32, head
//! ```
//!
//! The head and the bytes in the pages together are the sealed value, so its own checksum covers the pages. Only a body
//! in a shared page has an offset (R162). A whole value has no mask on its checksum, and the mask of a stub tells its
//! optional parts.
//!
//! A compressed body always has a stub, also if it needs no page (R144). The first bytes of its head are not compressed.

use std::io;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_osd_core::keys::BODY_HEAD_BYTES;

use super::segments::is_lost;
use super::{PAGE_BYTES, Segments};
use crate::compression::Packing;
use crate::format::{self, SEAL_BYTES, Space};
use crate::{EngineError, Result};

/// Bytes of a sealed value that stay in the tree in any case, so that a scan of the heads reads no page.
pub(super) const MIN_HEAD_BYTES: usize = SEAL_BYTES + BODY_HEAD_BYTES;
/// No inline file is larger.
pub(super) const MAX_PACKED_BYTES: usize = 1 << 20;
/// Bytes of a stub beside its head and its offset, at most.
pub(super) const STUB_BYTES: usize = 29;
/// The masks for the checksums, each with whether its stubs have a packing, and an offset.
const MASKS: [(u32, (bool, bool)); 4] = [
    (u32::MAX, (false, false)),
    (0x5555_5555, (true, false)),
    (0x3333_3333, (false, true)),
    (0x0f0f_0f0f, (true, true)),
];

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stub {
    pub address: u64,
    /// The place of the body's piece, if the page is a shared one.
    pub offset: Option<u16>,
    pub paged_bytes: u32,
    pub head: Bytes,
    /// The compression of all that follows the first [`MIN_HEAD_BYTES`].
    pub packing: Option<Packing>,
}

impl Stub {
    /// Returns the value for the tree. That is the whole sealed value if the head has all of it.
    pub fn encode(&self, key: &[u8]) -> Bytes {
        let parts = (self.packing.is_some(), self.offset.is_some());
        if self.paged_bytes == 0 && parts == (false, false) {
            return self.head.clone();
        }
        let mut fields = Vec::with_capacity(STUB_BYTES + size_of::<u16>() + self.head.len());
        if let Some(packing) = self.packing {
            packing.encode(&mut fields);
        }
        if let Some(offset) = self.offset {
            fields.put_u16_le(offset);
        }
        fields.put_u64_le(self.address);
        fields.put_u32_le(self.paged_bytes);
        fields.put_slice(&self.head);
        let (mask, _) = MASKS.into_iter().find(|(_, of_mask)| *of_mask == parts).expect("each kind has a mask");
        let checksum = mask ^ format::checksum(Space::Records, key, &fields);
        [&checksum.to_le_bytes()[..], &fields].concat().into()
    }

    /// Returns `None` for a whole value, and for a damaged one.
    pub fn decode(key: &[u8], stored: &Bytes) -> Option<Self> {
        let mut fields = format::is_body(key).then(|| stored.clone())?;
        let found = fields.try_get_u32_le().ok()? ^ format::checksum(Space::Records, key, &fields);
        let (_, (is_packed, is_shared)) = MASKS.into_iter().find(|(mask, _)| *mask == found)?;
        let packing = if is_packed { Some(Packing::decode(&mut fields, MAX_PACKED_BYTES)?) } else { None };
        let offset = if is_shared { Some(fields.try_get_u16_le().ok()?) } else { None };
        let address = fields.try_get_u64_le().ok()?;
        let paged_bytes = fields.try_get_u32_le().ok()?;
        let stub = Self { address, offset, paged_bytes, head: fields, packing };
        (stub.head.len() >= MIN_HEAD_BYTES && (!is_shared || stub.place().end <= PAGE_BYTES)).then_some(stub)
    }

    pub fn saved_bytes(&self) -> u64 {
        self.packing.map_or(0, |packing| (packing.plain_bytes - packing.packed_bytes).into())
    }

    /// Returns the sealed value for the bytes of the head and of the pages, or no bytes if they cannot be decoded.
    fn unpack(&self, stored: Vec<u8>) -> Bytes {
        let Some(packing) = self.packing else { return stored.into() };
        let mut value = stored[..MIN_HEAD_BYTES].to_vec();
        value.resize(MIN_HEAD_BYTES + packing.plain_bytes as usize, 0);
        if packing.unpack(&stored[MIN_HEAD_BYTES..], &mut value[MIN_HEAD_BYTES..]) {
            value.into()
        } else {
            Bytes::new()
        }
    }

    /// Returns the bytes of the body within its pages.
    fn place(&self) -> Range<usize> {
        let start = self.offset.map_or(0, usize::from);
        start..start + self.paged_bytes as usize
    }

    /// Returns the pages that have bytes of the body.
    pub fn addresses(&self) -> Range<u64> {
        self.address..self.address + self.place().end.div_ceil(PAGE_BYTES) as u64
    }

    /// Returns the address of the page that the body shares with others.
    pub fn shared_page(&self) -> Option<u64> {
        self.offset.map(|_| self.address)
    }

    /// Returns the stub with its piece in the head. `page` is the shared page.
    pub fn without_piece(&self, page: &[u8]) -> Self {
        Self { offset: None, paged_bytes: 0, head: [&self.head, &page[self.place()]].concat().into(), ..*self }
    }

    /// Returns the head, and the bytes in the pages.
    fn read_stored(&self, segments: &Segments) -> io::Result<Vec<u8>> {
        let start = self.head.len();
        let mut value = vec![0; start + self.addresses().count() * PAGE_BYTES];
        value[..start].copy_from_slice(&self.head);
        segments.read(self.address, &mut value[start..])?;
        value.truncate(start + self.place().end);
        value.drain(start..start + self.place().start);
        Ok(value)
    }

    /// Returns the whole sealed value.
    pub fn read(&self, key: &[u8], segments: &Segments) -> Result<Bytes> {
        match self.read_stored(segments).map(|stored| self.unpack(stored)) {
            Ok(value) if format::unseal(Space::Records, key, &value).is_ok() => Ok(value),
            Err(error) if !is_lost(&error) => {
                Err(EngineError::Io(format!("cannot read {}: {error}", format::describe(Space::Records, key))))
            }
            _ => Err(self.addresses().next_back().map_or_else(
                || format::corrupt(Space::Records, key),
                |last| EngineError::Corrupt {
                    what: format!("{} ({})", format::describe(Space::Records, key), segments.diagnose(last)),
                },
            )),
        }
    }
}
