//! The next free addresses. Objects and bodies each have their own, because different threads give them out.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::keys::KeyKind;
use super::reclaim::encode_lists;
use crate::format::{self, Space};
use crate::view::KeyValues;
use crate::{EngineError, Result};

/// First address of the writes that come before their commit. Other pages of objects reach it after 1 EiB of writes.
pub(super) const FIRST_OF_LARGE_WRITES: u64 = 1 << 48;
/// First address, and first number of a list, of the bodies.
pub(super) const FIRST_OF_BODIES: u64 = 1 << 49;

/// Shared pages that one batch evacuates, at most.
const MAX_EVACUATED_PAGES: usize = 128;

/// The next numbers of a store. Each commit that changes them stores them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allocator {
    /// The kind of the key under which the state is stored.
    kind: KeyKind,
    /// A random number that tells the segments of this store from those of others.
    pub store_id: u64,
    pub next_address: u64,
    /// The number for the key of the next list of freed addresses.
    next_list: u64,
    /// The bytes that compression saves. Older formats lack this number.
    pub saved_bytes: u64,
}

impl Allocator {
    /// Reads the allocators of the objects and of the bodies. One that was never stored has given out nothing.
    pub fn load(values: &impl KeyValues) -> Result<[Self; 2]> {
        let objects = Self::read(values, KeyKind::Allocator)?;
        let bodies = Self::read(values, KeyKind::BodyAllocator)?;
        let store_id = objects.or(bodies).map_or_else(|| uuid::Uuid::new_v4().as_u64_pair().0, |it| it.store_id);
        Ok([
            objects.unwrap_or(Self::unused(KeyKind::Allocator, store_id, 0)),
            bodies.unwrap_or(Self::unused(KeyKind::BodyAllocator, store_id, FIRST_OF_BODIES)),
        ])
    }

    pub(super) fn unused(kind: KeyKind, store_id: u64, first: u64) -> Self {
        Self { kind, store_id, next_address: first, next_list: first, saved_bytes: 0 }
    }

    fn read(values: &impl KeyValues, kind: KeyKind) -> Result<Option<Self>> {
        let key = kind.key();
        let Some(sealed) = values.get(Space::Blocks, &key)? else { return Ok(None) };
        let decode = || {
            let mut bytes = format::unseal(Space::Blocks, &key, &sealed).ok()?;
            let mut next = || bytes.try_get_u64_le().ok();
            Some(Self {
                kind,
                store_id: next()?,
                next_address: next()?,
                next_list: next()?,
                saved_bytes: next().unwrap_or(0),
            })
        };
        decode().map(Some).ok_or_else(|| EngineError::Corrupt { what: "the next address of the extents".to_owned() })
    }

    /// Returns whether any address was given out.
    pub fn is_used(&self) -> bool {
        self.next_address > if self.kind == KeyKind::BodyAllocator { FIRST_OF_BODIES } else { 0 }
    }

    pub(super) fn take_address(&mut self) -> u64 {
        self.next_address += 1;
        self.next_address - 1
    }

    /// Gives consecutive addresses to bytes, and adds their pages to a list. Returns the first address.
    pub(super) fn place(&mut self, mut bytes: Bytes, pages: &mut Vec<(u64, Bytes)>) -> u64 {
        let first = self.next_address;
        while !bytes.is_empty() {
            pages.push((self.take_address(), bytes.split_to(bytes.len().min(super::PAGE_BYTES))));
        }
        first
    }

    /// Returns the values that list shared pages for their evacuation (R162). The addresses are in order.
    pub(super) fn list_left_pages(&mut self, addresses: &[u64]) -> Vec<(Vec<u8>, Bytes)> {
        let mut values = Vec::new();
        for addresses in addresses.chunks(MAX_EVACUATED_PAGES) {
            let ranges = Vec::from_iter(addresses.iter().map(|address| *address..address + 1));
            for list in encode_lists(&ranges) {
                values.push((KeyKind::Left.numbered(self.next_list), list));
                self.next_list += 1;
            }
        }
        values
    }

    /// Ends a commit that began with the state `before`. Returns its values for the freed addresses and for the new
    /// state. They are in the same commit as the values that name the pages, so a crash loses no space.
    pub(super) fn account(&mut self, before: Self, freed: &[Range<u64>]) -> Vec<(Vec<u8>, Bytes)> {
        let mut values = Vec::new();
        for list in encode_lists(freed) {
            values.push((KeyKind::Freed.numbered(self.next_list), list));
            self.next_list += 1;
        }
        values.extend((*self != before).then(|| self.stored()));
        values
    }

    /// Returns the key and the value of this state.
    pub(super) fn stored(&self) -> (Vec<u8>, Bytes) {
        let state = [self.store_id, self.next_address, self.next_list, self.saved_bytes].map(u64::to_le_bytes).concat();
        (self.kind.key(), state.into())
    }
}
