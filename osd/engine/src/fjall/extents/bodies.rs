//! Bodies of small files in pages, so that merges of the tree do not write them again and again (R84).
//!
//! The log and the pending changes have each body as a whole. On its way into the tree, a body is cut into a *head* and
//! the rest. The rest goes into new pages, and the tree gets a [`Stub`] in place of the record's value. A body that is too small
//! for a page of its own goes into a [shared one](super::shared_pages).

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::segments::push_range;
use super::shared_pages::{self, Candidate};
use super::stub::{MAX_PACKED_BYTES, MIN_HEAD_BYTES, STUB_BYTES, Stub};
use super::{Allocator, PAGE_BYTES, Segments};
use crate::Result;
use crate::compression::{MIN_GAIN_DIVISOR, Packing};
use crate::fjall::sealed::SealedChange;
use crate::format::{self, SEAL_BYTES, Space};
use crate::view::{KeyRange, KeyValues, Visitor};

/// The last page may be incomplete if that wastes at most this part of the body's size.
const WASTE_DIVISOR: usize = 16;
/// So many bytes stay in the head rather than take a page.
const MAX_SMALL_REST_BYTES: usize = 512;
/// A smaller body would gain little from compression.
const MIN_PACKED_BYTES: usize = 512;

/// Returns how many of the last bytes of a sealed value go into pages.
fn paged_bytes(sealed_bytes: usize) -> usize {
    let bytes = sealed_bytes.saturating_sub(MIN_HEAD_BYTES);
    let rest = bytes % PAGE_BYTES;
    let is_worth_a_page = rest > MAX_SMALL_REST_BYTES && PAGE_BYTES - rest <= sealed_bytes / WASTE_DIVISOR;
    if is_worth_a_page { bytes } else { bytes - rest }
}

/// Compresses a sealed body behind its first bytes, if that saves enough.
fn pack(sealed: &[u8]) -> Option<(Packing, Bytes)> {
    if !(MIN_PACKED_BYTES..=MAX_PACKED_BYTES).contains(&sealed.len()) {
        return None;
    }
    let (start, rest) = sealed.split_at(MIN_HEAD_BYTES);
    let (packing, packed) = Packing::pack(rest, rest.len() - sealed.len() / MIN_GAIN_DIVISOR - STUB_BYTES)?;
    Some((packing, [start, &packed].concat().into()))
}

/// Returns whether a change writes or deletes a body.
pub fn changes_body(change: &SealedChange) -> bool {
    change.space == Space::Records && format::is_body(&change.key)
}

/// The writes that bring one batch of changes into the tree.
pub struct BodyPlan {
    /// The changes, with stubs in place of bodies, and with the values that account for the pages.
    pub changes: Vec<SealedChange>,
    /// The pages that have to be durable before the changes, in the order of their addresses.
    pub pages: Vec<(u64, Bytes)>,
    /// The state after the batch.
    pub allocator: Allocator,
    /// Bytes of the values in the tree that the batch deletes or replaces.
    pub replaced_bytes: u64,
}

impl BodyPlan {
    /// Plans a batch that has each key at most once. `stored` returns the present value of a key in the tree.
    pub fn new(
        changes: &[&SealedChange],
        allocator: Allocator,
        compresses: bool,
        stored: impl Fn(&[u8]) -> Result<Option<Bytes>>,
    ) -> Self {
        let mut plan = Self::of(changes.iter().copied().cloned().collect(), allocator);
        let mut freed = Vec::new();
        let mut left_pages = BTreeSet::new();
        let mut stubs = Vec::new();
        for (index, change) in changes.iter().enumerate().filter(|(_, change)| changes_body(change)) {
            // A value that cannot be read at the second attempt must still be replaceable. Its pages stay in use then.
            let old = stored(&change.key).or_else(|_| stored(&change.key));
            let old = old.inspect_err(|error| tracing::warn!(%error, "cannot free the pages of a replaced record"));
            let old = old.ok().flatten().unwrap_or_default();
            plan.replaced_bytes += old.len() as u64;
            if let Some(stub) = Stub::decode(&change.key, &old) {
                match stub.shared_page() {
                    Some(address) => left_pages.extend([address]),
                    None => push_range(&mut freed, stub.addresses()),
                }
                plan.allocator.saved_bytes = plan.allocator.saved_bytes.saturating_sub(stub.saved_bytes());
            }
            if let Some(sealed) = &change.value {
                stubs.push((index, plan.give_own_pages(sealed, compresses)));
            }
        }
        // A body with pages of its own shares none, so that one read fetches it.
        plan.share_pages(stubs.iter_mut().filter(|(_, stub)| stub.paged_bytes == 0).collect());
        for (index, stub) in stubs {
            plan.changes[index].value = Some(stub.encode(&changes[index].key));
        }
        let lists = plan.allocator.list_left_pages(&Vec::from_iter(left_pages));
        plan.account(allocator, &freed, lists)
    }

    /// Returns a plan without pages.
    pub(super) fn of(changes: Vec<SealedChange>, allocator: Allocator) -> Self {
        Self { changes, pages: Vec::new(), allocator, replaced_bytes: 0 }
    }

    /// Adds `values`, and those for the freed addresses and for the new state of the allocator.
    pub(super) fn account(
        mut self,
        before: Allocator,
        freed: &[Range<u64>],
        mut values: Vec<(Vec<u8>, Bytes)>,
    ) -> Self {
        values.extend(self.allocator.account(before, freed));
        for (key, value) in values {
            let value = Some(format::seal(Space::Blocks, &key, &value));
            self.changes.push(SealedChange { space: Space::Blocks, key: key.into(), value });
        }
        self
    }

    /// Gives pages to a sealed body, if it is large enough.
    fn give_own_pages(&mut self, sealed: &Bytes, compresses: bool) -> Stub {
        let (packing, packed) = if compresses { pack(sealed).unzip() } else { (None, None) };
        let mut rest = packed.unwrap_or_else(|| sealed.clone());
        let paged_bytes = paged_bytes(rest.len());
        let head = rest.split_to(rest.len() - paged_bytes);
        let address = self.allocator.place(rest, &mut self.pages);
        let stub = Stub { address, offset: None, paged_bytes: paged_bytes as u32, head, packing };
        self.allocator.saved_bytes += stub.saved_bytes();
        stub
    }

    /// Moves the ends of long heads into shared pages. Each stub comes with the index of its change.
    fn share_pages(&mut self, mut stubs: Vec<&mut (usize, Stub)>) {
        let candidates = Vec::from_iter(stubs.iter().map(|(index, stub)| Candidate {
            key: self.changes[*index].key.clone(),
            bytes: stub.head.slice(stub.head.len().min(MIN_HEAD_BYTES)..),
        }));
        for filling in shared_pages::fill(&candidates) {
            let address = self.allocator.take_address();
            let (page, pieces) = filling.write(self.allocator.store_id, address, &candidates);
            self.pages.push((address, page));
            for (at, piece) in pieces {
                let (_, stub) = &mut *stubs[at];
                let head = stub.head.slice(..stub.head.len() - piece.len());
                *stub =
                    Stub { address, offset: Some(piece.start as u16), paged_bytes: piece.len() as u32, head, ..*stub };
            }
        }
    }
}

/// Returns the sealed body for a value of the tree. The caller is among [`Segments::body_readers`] from before it has read
/// that value.
pub fn whole_body(key: &[u8], stored: Bytes, segments: &Segments) -> Result<Bytes> {
    Stub::decode(key, &stored).map_or(Ok(stored), |stub| stub.read(key, segments))
}

/// Values in which sealed bodies take the place of the stubs. The user is among [`Segments::body_readers`] from before the
/// state of the values was fixed.
pub struct WithBodies<'v, T> {
    /// The tree, with the pending changes.
    pub values: &'v T,
    pub segments: &'v Segments,
    /// A body may end after [`BODY_HEAD_BYTES`](pando_osd_core::keys::BODY_HEAD_BYTES).
    pub cuts_bodies: bool,
}

impl<T> WithBodies<'_, T> {
    fn resolve(&self, space: Space, key: &[u8], stored: Bytes) -> Result<Bytes> {
        match Stub::decode(key, &stored).filter(|_| space == Space::Records) {
            None => Ok(stored),
            Some(stub) if self.cuts_bodies => Ok(format::seal(space, key, &stub.head[SEAL_BYTES..MIN_HEAD_BYTES])),
            Some(stub) => stub.read(key, self.segments),
        }
    }
}

impl<T: KeyValues> KeyValues for WithBodies<'_, T> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        self.values.get(space, key)?.map(|stored| self.resolve(space, key, stored)).transpose()
    }

    fn checksum(&self, space: Space, key: &[u8]) -> Result<Option<u32>> {
        let head = |stored: Bytes| Stub::decode(key, &stored).map_or(stored, |stub| stub.head);
        Ok(self.values.get(space, key)?.and_then(|stored| format::checksum_in(&head(stored))))
    }

    fn range(&self, keys: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()> {
        self.values.range(keys, &mut |key, stored| {
            let value = self.resolve(keys.space, &key, stored)?;
            visit(key, value)
        })
    }

    /// Passes the lengths of stubs as they are. Only the lengths of blocks have a meaning.
    fn lengths(&self, keys: KeyRange<'_>, visit: Visitor<'_, usize>) -> Result<()> {
        self.values.lengths(keys, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_waste_little_and_leave_less_than_a_page_in_the_tree() {
        for bytes in 0..70_000 {
            let paged = paged_bytes(bytes);
            assert!(paged.next_multiple_of(PAGE_BYTES) - paged <= bytes / WASTE_DIVISOR, "{bytes}");
            assert!(paged == 0 || (MIN_HEAD_BYTES..MIN_HEAD_BYTES + PAGE_BYTES).contains(&(bytes - paged)), "{bytes}");
        }
        assert_eq!([3000, 3911, 4106, 6000].map(paged_bytes), [0, 3879, 4074, 4096]);
    }
}
