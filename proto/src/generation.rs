//! The two halves of a file's generation (R102).
//!
//! The lower half is the *count*, which truncates, purges and spills raise (R22). The upper half is the *vintage*, which
//! rises when the present content has to be kept. Neither half ever falls.

/// A vintage has so many bits, because released clients refuse a generation from 2^62 on.
pub const VINTAGE_BITS: u32 = 30;
/// The highest vintage.
pub const MAX_VINTAGE: u32 = (1 << VINTAGE_BITS) - 1;

/// The bit that marks the inode number in the id of a copy. No inode has it.
pub const COPY_BIT: u64 = 1 << 63;

/// Returns the inode and the index of the object, if the id is that of a copy of its earlier content.
pub fn original_of_copy(ino: crate::Ino, index: u64) -> Option<(crate::Ino, u64)> {
    (ino.0 & COPY_BIT != 0).then_some((crate::Ino(ino.0 & !COPY_BIT), index >> VINTAGE_BITS))
}

/// Returns the vintage of a generation.
pub fn vintage_of(generation: u64) -> u32 {
    (generation >> u32::BITS) as u32
}

/// Returns the count of a generation.
pub fn count_of(generation: u64) -> u32 {
    generation as u32
}

/// Returns the generation with the same count, and another vintage.
pub fn with_vintage(generation: u64, vintage: u32) -> u64 {
    u64::from(vintage) << u32::BITS | u64::from(count_of(generation))
}

/// Returns the generation that has the higher count and the higher vintage of both.
pub fn latest(first: u64, second: u64) -> u64 {
    with_vintage(count_of(first).max(count_of(second)).into(), vintage_of(first).max(vintage_of(second)))
}
