//! [`Buffer`]: memory for large data, from one bounded pool of the process (R134).
//!
//! An allocator returns large blocks to the system, which then has to clear and map each page again.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use parking_lot::Mutex;

/// A large buffer begins at a multiple of this, as direct I/O needs it.
pub const ALIGNMENT: usize = 4096;
/// A buffer counts as large from this size on.
pub const LARGE_BYTES: usize = 256 << 10;
/// The memory of large buffers comes in multiples of this.
const STEP_BYTES: usize = 64 << 10;
/// Bytes of the idle buffers, at most.
const MAX_IDLE_BYTES: usize = 64 << 20;

static IDLE: Mutex<Pool> = Mutex::new(Pool(VecDeque::new()));

/// The idle memory, the most recently used last.
struct Pool(VecDeque<Vec<u8>>);

impl Pool {
    fn take(&mut self, bytes: usize) -> Option<Vec<u8>> {
        self.0.remove(self.0.iter().rposition(|memory| memory.len() == bytes)?)
    }

    /// Keeps memory. Returns the oldest if that exceeds the limit.
    fn put(&mut self, memory: Vec<u8>) -> Vec<Vec<u8>> {
        self.0.push_back(memory);
        let mut bytes = 0;
        let kept = self.0.iter().rev().take_while(|memory| {
            bytes += memory.len();
            bytes <= MAX_IDLE_BYTES
        });
        let excess = self.0.len() - kept.count();
        self.0.drain(..excess).collect()
    }
}

/// Bytes that may still be those of an earlier use, so their user has to write all of them.
#[derive(Default)]
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
    length: usize,
}

impl Buffer {
    /// Returns a buffer of this length. A large one is aligned, and returns to the pool.
    pub fn new(length: usize) -> Self {
        if length < LARGE_BYTES { Self { memory: vec![0; length], start: 0, length } } else { Self::aligned(length) }
    }

    /// Returns an aligned buffer of any length.
    pub fn aligned(length: usize) -> Self {
        let bytes = length.max(LARGE_BYTES).next_multiple_of(STEP_BYTES) + ALIGNMENT;
        let idle = IDLE.lock().take(bytes);
        let memory = idle.unwrap_or_else(|| vec![0; bytes]);
        Self { start: memory.as_ptr().align_offset(ALIGNMENT), memory, length }
    }

    /// Copies bytes.
    pub fn copy_of(bytes: &[u8]) -> Bytes {
        if bytes.len() < LARGE_BYTES {
            return Bytes::copy_from_slice(bytes);
        }
        let mut buffer = Self::aligned(bytes.len());
        buffer.copy_from_slice(bytes);
        buffer.freeze()
    }

    /// Appends bytes. Once the buffer is large, its memory comes from the pool, and doubles when it is used up.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let old_length = self.length;
        let length = old_length + bytes.len();
        if length < LARGE_BYTES && !self.is_pooled() {
            self.memory.extend_from_slice(bytes);
        } else {
            if self.start + length > self.memory.len() {
                let mut larger = Self::aligned(length.next_power_of_two());
                larger[..old_length].copy_from_slice(self);
                *self = larger;
            }
            self.memory[self.start..][old_length..length].copy_from_slice(bytes);
        }
        self.length = length;
    }

    /// Ends the writing.
    pub fn freeze(mut self) -> Bytes {
        if self.is_pooled() { Bytes::from_owner(self) } else { std::mem::take(&mut self.memory).into() }
    }

    fn is_pooled(&self) -> bool {
        self.memory.len() > LARGE_BYTES
    }
}

/// Returns true if bytes begin and end as direct I/O needs it.
pub fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(ALIGNMENT) && bytes.len().is_multiple_of(ALIGNMENT)
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..][..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.is_pooled() {
            // The excess is freed after the lock.
            let _excess = IDLE.lock().put(std::mem::take(&mut self.memory));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r134_a_copy_has_its_bytes_and_a_large_one_is_aligned() {
        for length in [0, 5, LARGE_BYTES - 1, LARGE_BYTES, 3 * LARGE_BYTES + ALIGNMENT] {
            let bytes = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let copy = Buffer::copy_of(&bytes);
            assert!(copy == bytes && (length < LARGE_BYTES || is_aligned(&copy)), "{length}");
            assert_eq!(Buffer::new(length).freeze().len(), length);
        }
        assert!(is_aligned(&Buffer::aligned(ALIGNMENT)));
    }

    #[test]
    fn r134_a_buffer_keeps_its_bytes_while_it_grows() {
        let mut buffer = Buffer::default();
        let mut expected = Vec::new();
        for (value, length) in [3, 0, LARGE_BYTES - 4, 1, 1, LARGE_BYTES - 1, 5 * LARGE_BYTES].into_iter().enumerate() {
            buffer.extend_from_slice(&vec![value as u8; length]);
            expected.resize(expected.len() + length, value as u8);
            assert!(buffer[..] == expected[..] && buffer.is_pooled() == (expected.len() >= LARGE_BYTES), "{value}");
        }
        assert!(buffer.freeze() == expected);
    }

    #[test]
    fn i8_the_pool_keeps_the_newest_memory_within_its_limit() {
        let mut pool = Pool(VecDeque::new());
        let third = MAX_IDLE_BYTES / 3;
        let excess = [0, 1, 2, 3].map(|less| pool.put(vec![0; third - less]).len());
        assert_eq!(excess, [0, 0, 0, 1]);
        assert_eq!([0, 1, 1].map(|less| pool.take(third - less).is_some()), [false, true, false]);
    }
}
