//! CRC32C, the checksums of the pages of objects, and the checksum that leads each message (R180).
//!
//! The last one is a field that no schema has, so any peer of gRPC skips it. It covers all later bytes of the message:
//! the content of a file, and the fields that say where that belongs. A message without the field is accepted.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use tonic::Status;

/// The key of field 2047, which has 32 bits.
const KEY: [u8; 2] = [0xfd, 0x7f];
/// Bytes of the field, with its key.
pub const FIELD_BYTES: usize = KEY.len() + size_of::<u32>();
/// The text for a wrong checksum.
pub const DAMAGE: &str = "bytes have changed on their way: check the network and the memory of both machines";
/// Bytes of a page of an object.
pub const PAGE_BYTES: usize = 4096;

static DAMAGED_MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Returns the CRC32C of some bytes.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Returns the CRC32C of bytes that follow others with the checksum `before`.
pub fn crc32c_append(before: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!before));
    digest.update(bytes);
    digest.finalize() as u32
}

/// Cuts bytes at this offset of an object at the borders of its pages.
pub fn pages(offset: u64, data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (first, rest) = data.split_at(data.len().min(offset.wrapping_neg() as usize % PAGE_BYTES));
    first.chunks(PAGE_BYTES).chain(rest.chunks(PAGE_BYTES))
}

/// Returns the CRC32C of each of these [`pages`], in little-endian order.
pub fn of_pages(offset: u64, data: &[u8]) -> Bytes {
    let mut checksums = Vec::with_capacity((data.len() / PAGE_BYTES + 2) * size_of::<u32>());
    pages(offset, data).for_each(|page| checksums.extend_from_slice(&crc32c(page).to_le_bytes()));
    checksums.into()
}

/// Returns the values in a result of [`of_pages`].
pub fn values(checksums: &[u8]) -> impl Iterator<Item = u32> {
    checksums.as_chunks().0.iter().copied().map(u32::from_le_bytes)
}

/// Returns true if bytes have these checksums of their pages, or if they have none. A mismatch is counted.
pub fn matches_pages(offset: u64, data: &[u8], checksums: &[u8]) -> bool {
    let is_intact = checksums.is_empty() || pages(offset, data).map(crc32c).eq(values(checksums));
    if !is_intact {
        count_damage();
    }
    is_intact
}

fn count_damage() {
    let count = DAMAGED_MESSAGES.fetch_add(1, Ordering::Relaxed) + 1;
    if count.is_power_of_two() {
        tracing::warn!(count, "{DAMAGE}");
    }
}

/// Returns the field that leads a message with this CRC32C.
pub fn field(checksum: u32) -> [u8; FIELD_BYTES] {
    let [a, b, c, d] = checksum.to_le_bytes();
    [KEY[0], KEY[1], a, b, c, d]
}

/// Returns the number of messages with a wrong checksum that this process has received.
pub fn damaged_messages() -> u64 {
    DAMAGED_MESSAGES.load(Ordering::Relaxed)
}

/// The check of one message, which may arrive in parts.
#[derive(Debug, Default)]
pub struct MessageCheck {
    field: [u8; FIELD_BYTES],
    field_bytes: usize,
    checksum: u32,
}

impl MessageCheck {
    /// Adds the next bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        let (lead, rest) = bytes.split_at(bytes.len().min(FIELD_BYTES - self.field_bytes));
        self.field[self.field_bytes..][..lead.len()].copy_from_slice(lead);
        self.field_bytes += lead.len();
        self.checksum = if self.checksum == 0 { crc32c(rest) } else { crc32c_append(self.checksum, rest) };
    }

    /// Ends the message.
    ///
    /// # Errors
    /// The message has changed on its way. The status is that of a broken connection, so the sender repeats the call.
    pub fn finish(&self) -> Result<(), Status> {
        let expected = field(self.checksum);
        let wrong_bits_of_key = (self.field[0] ^ KEY[0]).count_ones() + (self.field[1] ^ KEY[1]).count_ones();
        let is_damaged = match wrong_bits_of_key {
            0 => self.field != expected || self.field_bytes < FIELD_BYTES,
            // With another key, the checksum would be read as other fields.
            1 => self.field[KEY.len()..] == expected[KEY.len()..],
            _ => false,
        };
        if !is_damaged {
            return Ok(());
        }
        count_damage();
        Err(Status::unavailable(DAMAGE))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::osd::ReadResponse;

    fn passes(message: &[u8], cut: usize) -> bool {
        let mut check = MessageCheck::default();
        check.add(&message[..cut]);
        check.add(&message[cut..]);
        check.finish().is_ok()
    }

    #[test]
    fn the_values_are_those_that_are_stored() {
        assert_eq!([crc32c(b"123456789"), crc32c_append(crc32c(b"1234"), b"56789")], [0xe306_9283; 2]);
        assert_eq!(crc32c_append(7, b""), 7);
    }

    #[test]
    fn r180_the_checksums_of_pages_follow_the_borders_in_the_object() {
        let data = Vec::from_iter((0..2 * PAGE_BYTES).map(|at| (at % 251) as u8));
        let lengths = |offset| Vec::from_iter(pages(offset, &data).map(<[u8]>::len));
        assert_eq!([lengths(8192), lengths(4000)], [vec![4096, 4096], vec![96, 4096, 4000]]);
        let checksums = of_pages(4000, &data);
        assert!(matches_pages(4000, &data, &checksums) && matches_pages(4000, &data, &[]));
        assert!(!matches_pages(4001, &data, &checksums) && !matches_pages(4000, &data, &checksums[..8]));
    }

    #[test]
    fn r180_each_flipped_bit_is_noticed_and_a_peer_without_checksums_is_understood() {
        let response = ReadResponse { data: vec![7; 40].into(), object_size: 9, ..ReadResponse::default() };
        let plain = response.encode_to_vec();
        let checked = [&field(crc32c(&plain))[..], &plain].concat();
        assert_eq!(ReadResponse::decode(&checked[..]), Ok(response));
        assert!((0..checked.len()).all(|cut| passes(&checked, cut)));
        assert!(passes(&plain, 3) && passes(&[], 0) && !passes(&checked[..4], 0));
        let before = damaged_messages();
        for bit in 0..checked.len() * 8 {
            let mut damaged = checked.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!passes(&damaged, 9), "bit {bit}");
        }
        assert!(damaged_messages() - before >= checked.len() as u64 * 8);
    }
}
