//! CRC32C, the checksums of the pages of objects, and the checksum that leads each message (R180).
//!
//! The last one is a field that no schema has, so any peer of gRPC skips it. It covers all later bytes of the message:
//! the content of a file, and the fields that say where that belongs. A message without the field is accepted.
//!
//! Further such fields name *gaps*: large contents that it leaves out, because the checksums of their pages cover them.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
// `crc-fast` reads four parts of a page side by side. Without AVX-512, that takes 1.7 times as long for pages.
pub use crc32c::{crc32c, crc32c_append};
use tonic::Status;

/// The key of field 2047, which has 32 bits.
const KEY: [u8; 2] = [0xfd, 0x7f];
/// Bytes of the field, with its key.
pub const FIELD_BYTES: usize = KEY.len() + size_of::<u32>();
/// The key of field 2046, which has the start and the length of a gap in 32 bits each.
const GAP_KEY: [u8; 2] = [0xf1, 0x7f];
/// Bytes of that field, with its key.
pub const GAP_BYTES: usize = GAP_KEY.len() + size_of::<u64>();
/// The text for a wrong checksum.
pub const DAMAGE: &str = "bytes have changed on their way: check the network and the memory of both machines";
/// Bytes of a page of an object.
pub const PAGE_BYTES: usize = 4096;

static DAMAGED_MESSAGES: AtomicU64 = AtomicU64::new(0);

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

/// Returns the field for a gap at these bytes of its message.
pub fn gap_field(gap: Range<usize>) -> [u8; GAP_BYTES] {
    let ([a, b, c, d], [e, f, g, h]) = ((gap.start as u32).to_le_bytes(), (gap.len() as u32).to_le_bytes());
    [GAP_KEY[0], GAP_KEY[1], a, b, c, d, e, f, g, h]
}

fn take<const N: usize>(bytes: &mut impl Iterator<Item = u8>) -> Option<[u8; N]> {
    let mut taken = [0; N];
    taken.iter_mut().try_for_each(|byte| bytes.next().map(|next| *byte = next))?;
    Some(taken)
}

/// Checks a message that consists of these parts.
///
/// # Errors
/// The message has changed on its way. The status is that of a broken connection, so the sender repeats the call.
pub fn verify<'m>(parts: impl Iterator<Item = &'m [u8]> + Clone) -> Result<(), Status> {
    let mut bytes = parts.clone().flatten().copied();
    let Some(key) = take::<2>(&mut bytes) else { return Ok(()) };
    let wrong_bits_of_key = (key[0] ^ KEY[0]).count_ones() + (key[1] ^ KEY[1]).count_ones();
    if wrong_bits_of_key > 1 {
        return Ok(());
    }
    let stored = take(&mut bytes).map(u32::from_le_bytes);
    let mut gaps = std::iter::from_fn(|| {
        take(&mut bytes).filter(|key| *key == GAP_KEY)?;
        let (start, length) = (u32::from_le_bytes(take(&mut bytes)?), u32::from_le_bytes(take(&mut bytes)?));
        Some(start as usize..start.saturating_add(length) as usize)
    });
    let (mut sum, mut at, mut gap) = (0, 0, 0..FIELD_BYTES);
    for mut part in parts {
        while !part.is_empty() {
            if at >= gap.end {
                gap = gaps.next().unwrap_or(usize::MAX..usize::MAX);
                continue;
            }
            let is_covered = at < gap.start;
            let (first, rest) = part.split_at(part.len().min(if is_covered { gap.start } else { gap.end } - at));
            sum = if is_covered { crc32c_append(sum, first) } else { sum };
            (at, part) = (at + first.len(), rest);
        }
    }
    // If only a bit of the key has flipped, the checksum would be read as other fields.
    if (wrong_bits_of_key == 0) == (stored == Some(sum)) {
        return Ok(());
    }
    count_damage();
    Err(Status::unavailable(DAMAGE))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::osd::ReadResponse;

    fn passes(message: &[u8], cut: usize) -> bool {
        verify([&message[..cut], &message[cut..]].into_iter()).is_ok()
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
    fn r180_only_the_bytes_in_a_gap_may_change() {
        let gap = gap_field(20..25);
        let sum = crc32c(&[&gap[..], b"headtail"].concat());
        let message = [&field(sum)[..], &gap, b"head", b"(gap)", b"tail"].concat();
        assert!((0..message.len()).all(|cut| passes(&message, cut)));
        for bit in 0..message.len() * 8 {
            let mut damaged = message.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(passes(&damaged, 22), (20..25).contains(&(bit / 8)), "bit {bit}");
        }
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
