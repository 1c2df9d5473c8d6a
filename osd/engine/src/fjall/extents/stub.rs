//! The value that the tree has for a body in pages (R84).
//!
//! ```text
//! masked checksum u32, [packing], [piece], first address u64, bytes in the pages u32, head
//! ```
//!
//! The head, the piece in a shared page (R162) and the body's own pages together are the sealed value, so its own
//! checksum covers the pages. A whole value has no mask on its checksum, and the mask of a stub tells its optional parts.
//!
//! A compressed body always has a stub, also if it needs no page (R144). The first bytes of its head are not compressed.

use std::io::{self, ErrorKind};
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_osd_core::keys::BODY_HEAD_BYTES;

use super::shared_pages::{self, Piece};
use super::{PAGE_BYTES, Segments};
use crate::EngineError;
use crate::compression::Packing;
use crate::format::{self, SEAL_BYTES, Space};

/// Bytes of a sealed value that stay in the tree in any case, so that a scan of the heads reads no page.
pub(super) const MIN_HEAD_BYTES: usize = SEAL_BYTES + BODY_HEAD_BYTES;
/// No inline file is larger.
pub(super) const MAX_PACKED_BYTES: usize = 1 << 20;
/// Bytes of a stub beside its head and its piece, at most.
pub(super) const STUB_BYTES: usize = 29;
/// The masks for the checksums, each with whether its stubs have a packing, and a piece.
const MASKS: [(u32, (bool, bool)); 4] = [
    (u32::MAX, (false, false)),
    (0x5555_5555, (true, false)),
    (0x3333_3333, (false, true)),
    (0x0f0f_0f0f, (true, true)),
];

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stub {
    pub address: u64,
    pub paged_bytes: u32,
    pub head: Bytes,
    /// The bytes between the head and the pages.
    pub piece: Option<Piece>,
    /// The compression of all that follows the first [`MIN_HEAD_BYTES`].
    pub packing: Option<Packing>,
}

impl Stub {
    /// Returns the value for the tree. That is the whole sealed value if the head has all of it.
    pub fn encode(&self, key: &[u8]) -> Bytes {
        let parts = (self.packing.is_some(), self.piece.is_some());
        if self.paged_bytes == 0 && parts == (false, false) {
            return self.head.clone();
        }
        let mut fields = Vec::with_capacity(STUB_BYTES + size_of::<Piece>() + self.head.len());
        if let Some(packing) = self.packing {
            packing.encode(&mut fields);
        }
        if let Some(piece) = self.piece {
            piece.encode(&mut fields);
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
        let (_, (is_packed, has_piece)) = MASKS.into_iter().find(|(mask, _)| *mask == found)?;
        let packing = if is_packed { Some(Packing::decode(&mut fields, MAX_PACKED_BYTES)?) } else { None };
        let piece = if has_piece { Some(Piece::decode(&mut fields)?) } else { None };
        let address = fields.try_get_u64_le().ok()?;
        let paged_bytes = fields.try_get_u32_le().ok()?;
        (fields.len() >= MIN_HEAD_BYTES).then_some(Self { address, paged_bytes, head: fields, piece, packing })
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

    /// Returns the pages that only this body has.
    pub fn addresses(&self) -> Range<u64> {
        self.address..self.address + u64::from(self.paged_bytes).div_ceil(PAGE_BYTES as u64)
    }

    /// Moves the piece into the head. `page` is the shared page.
    pub fn take_piece_from(&mut self, page: &[u8]) {
        if let Some(piece) = self.piece.take() {
            self.head = [&self.head, &page[piece.range()]].concat().into();
        }
    }

    /// Returns the head, the piece and the pages. The error has the address that could not be read.
    fn read_stored(&self, segments: &Segments) -> Result<Vec<u8>, (u64, io::Error)> {
        let addresses = self.addresses();
        let own_bytes = addresses.clone().count() * PAGE_BYTES;
        let mut value = Vec::with_capacity(self.head.len() + self.piece.map_or(0, |it| it.range().len()) + own_bytes);
        value.put_slice(&self.head);
        if let Some(piece) = self.piece {
            let page = shared_pages::read(segments, piece.address).map_err(|error| (piece.address, error))?;
            value.put_slice(&page[piece.range()]);
        }
        let start = value.len();
        value.resize(start + own_bytes, 0);
        segments.read(self.address, &mut value[start..]).map_err(|error| (addresses.end - 1, error))?;
        value.truncate(start + self.paged_bytes as usize);
        Ok(value)
    }

    /// Returns the whole sealed value.
    pub fn read(&self, key: &[u8], segments: &Segments) -> Result<Bytes, EngineError> {
        let suspect = match self.read_stored(segments).map(|stored| self.unpack(stored)) {
            Ok(value) if format::unseal(Space::Records, key, &value).is_ok() => return Ok(value),
            Ok(_) => self.addresses().next_back().or(self.piece.map(|piece| piece.address)),
            Err((address, error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
                Some(address)
            }
            // Another attempt may succeed.
            Err((_, error)) => {
                return Err(EngineError::Io(format!("cannot read {}: {error}", format::describe(Space::Records, key))));
            }
        };
        let Some(address) = suspect else { return Err(format::corrupt(Space::Records, key)) };
        let cause = segments.diagnose(address);
        Err(EngineError::Corrupt { what: format!("{} ({cause})", format::describe(Space::Records, key)) })
    }
}
