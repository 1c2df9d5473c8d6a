//! [`Content`]: the bytes of a file that the job has changed. Its writes lie over the bytes of the base, so none of them
//! waits for the cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use rangemap::RangeSet;

use crate::Result;
use crate::blocks::{BLOCK_BYTES, Block, Blocks};

/// A byte that was not written is that of the base below `base_size`, and zero from there on.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The lowest size that the file has had.
    pub base_size: u64,
    pub written: RangeSet<u64>,
    /// The blocks by their numbers. Their bytes outside of `written` have no meaning.
    blocks: BTreeMap<u64, Block>,
}

/// Divides a range at the borders of blocks.
fn pieces(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let mut start = range.start;
    std::iter::from_fn(move || {
        let piece = start..range.end.min((start / BLOCK_BYTES + 1) * BLOCK_BYTES);
        start = piece.end;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Returns the position of a part in a buffer that begins at `start`.
fn within(part: &Range<u64>, start: u64) -> Range<usize> {
    (part.start - start) as usize..(part.end - start) as usize
}

impl Content {
    /// Returns a content with only the bytes of the base.
    pub fn over(base_size: u64) -> Self {
        Self { base_size, ..Self::default() }
    }

    /// Returns an upper bound for the written bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_BYTES
    }

    /// Returns the number of bytes that were written. It is too low only if the disk has failed.
    pub fn write(&mut self, room: &mut Blocks, offset: u64, data: &[u8]) -> Result<usize> {
        for piece in pieces(offset..offset + data.len() as u64) {
            let block = self.blocks.entry(piece.start / BLOCK_BYTES).or_insert(Block::Memory(Vec::new()));
            match room.write(block, (piece.start % BLOCK_BYTES) as usize, &data[within(&piece, offset)]) {
                Ok(()) => self.written.insert(piece),
                Err(errno) if piece.start == offset => return Err(errno),
                Err(_) => return Ok((piece.start - offset) as usize),
            }
        }
        Ok(data.len())
    }

    /// Copies the written bytes into a buffer that stands for the file from `offset` on.
    pub fn read_written(&self, room: &Blocks, offset: u64, buffer: &mut [u8]) -> Result<()> {
        let end = offset + buffer.len() as u64;
        for written in self.written.overlapping(offset..end) {
            for piece in pieces(written.start.max(offset)..written.end.min(end)) {
                let block = &self.blocks[&(piece.start / BLOCK_BYTES)];
                room.read(block, (piece.start % BLOCK_BYTES) as usize, &mut buffer[within(&piece, offset)])?;
            }
        }
        Ok(())
    }

    /// Drops all bytes from this size on.
    pub fn truncate(&mut self, room: &mut Blocks, size: u64) {
        self.base_size = self.base_size.min(size);
        self.drop_written(room, size..u64::MAX);
    }

    /// Lets a range read as zeros.
    pub fn zero(&mut self, room: &mut Blocks, range: Range<u64>) -> Result<()> {
        // Only written zeros hide the bytes of the base.
        let border = self.base_size.clamp(range.start, range.end);
        let zeros = vec![0; (border - range.start).min(BLOCK_BYTES) as usize];
        for piece in pieces(range.start..border) {
            self.write(room, piece.start, &zeros[within(&piece, piece.start)])?;
        }
        self.drop_written(room, border..range.end);
        Ok(())
    }

    fn drop_written(&mut self, room: &mut Blocks, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let numbers = range.start / BLOCK_BYTES..=(range.end - 1) / BLOCK_BYTES;
        self.written.remove(range);
        let is_unused = |number: &u64| !self.written.overlaps(&(number * BLOCK_BYTES..(number + 1) * BLOCK_BYTES));
        let unused = Vec::from_iter(self.blocks.range(numbers).map(|(number, _)| *number).filter(is_unused));
        for block in unused.iter().filter_map(|number| self.blocks.remove(number)) {
            room.free(block);
        }
    }

    /// Returns the first offset from this one on that may have other bytes than zeros.
    pub fn next_data(&self, offset: u64) -> Option<u64> {
        if offset < self.base_size {
            return Some(offset);
        }
        self.written.overlapping(offset..u64::MAX).next().map(|written| written.start.max(offset))
    }

    /// Returns the first offset from this one on that is known to be in a hole, or beyond the end.
    pub fn next_hole(&self, offset: u64) -> u64 {
        let offset = offset.max(self.base_size);
        self.written.get(&offset).map_or(offset, |written| written.end)
    }
}
