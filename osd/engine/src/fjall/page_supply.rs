//! New pages of one allocator: their disk space, and their way to the disk before the tree names them.

use bytes::Bytes;

use super::Tree;
use super::extents::{Allocator, PAGE_BYTES, Segments};
use crate::{Engine as _, EngineError, Result};

/// Disk space is taken in multiples of so many pages.
const GROWTH_PAGES: u64 = 64;

/// See the [module](self).
pub(super) struct PageSupply {
    /// The state after the last durable commit.
    pub allocator: Allocator,
    /// The addresses below this one have their disk space.
    allocated_until: u64,
    /// A failed batch may be in fjall's journal, and name pages that the next commit would overwrite.
    is_outdated: bool,
}

impl PageSupply {
    pub fn new(allocator: Allocator) -> Self {
        Self { allocator, allocated_until: allocator.next_address, is_outdated: false }
    }

    /// Checks that addresses may be given out.
    ///
    /// # Errors
    /// [`EngineError::Full`] if the engine has to be opened again first.
    pub fn check(&self) -> Result<()> {
        if self.is_outdated { Err(EngineError::Full) } else { Ok(()) }
    }

    /// Takes the space for all pages that `next` has given out, and writes `pages`.
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`].
    pub fn write(&mut self, tree: &Tree, segments: &Segments, next: Allocator, pages: &[(u64, Bytes)]) -> Result<()> {
        if next.next_address > self.allocated_until {
            let until = next.next_address.next_multiple_of(GROWTH_PAGES);
            tree.claim_space((until - self.allocated_until) * PAGE_BYTES as u64)?;
            segments.allocate(self.allocated_until..until)?;
            self.allocated_until = until;
        }
        segments.write(pages)
    }

    /// Takes the outcome of the batch that has stored `next` in the tree, and returns it.
    pub fn settle(&mut self, tree: &Tree, next: Allocator, outcome: Result<()>) -> Result<()> {
        self.is_outdated = outcome.is_err() && tree.needs_reopening();
        // The addresses count as used only after the batch is durable.
        outcome.map(|()| self.allocator = next)
    }
}
