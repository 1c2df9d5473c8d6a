//! Changes of one commit in their stored form: full keys and sealed values, all in one buffer.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use crate::format::{self, Space, seal_into};
use crate::stage::Staged;

/// Length of a deleted value in the buffer.
const DELETED: u32 = u32::MAX;
/// Bytes of an item before its key: space, key length, value length.
const ITEM_BYTES: usize = 1 + 2 + 4;
/// Bytes of an item beside the key of a record and the value: lengths, placement group, object, checksum and header.
const OVERHEAD_BYTES: usize = 72;

/// New value of a key; `None` means deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SealedChange {
    pub space: Space,
    pub key: Bytes,
    pub value: Option<Bytes>,
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct SealedChanges {
    /// All items, one after the other. The changes are parts of this buffer.
    pub buffer: Bytes,
    pub changes: Vec<SealedChange>,
    /// Bytes of stored blocks that the changes delete or replace.
    pub replaced_bytes: u64,
}

impl SealedChanges {
    /// Encodes the result of staging.
    pub fn new(staged: &Staged) -> Self {
        Self::with_values(staged, &[], staged.replaced_bytes)
    }

    /// Encodes the result of staging, and further changes of [`Space::Blocks`].
    pub fn with_values(staged: &Staged, values: &[(Vec<u8>, Option<Bytes>)], replaced_bytes: u64) -> Self {
        let count = staged.records.len() + staged.headers.len() + staged.blocks.len() + values.len();
        let records = staged.records.iter().map(|((_, key), value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        let blocks = staged.blocks.values().chain(values.iter().map(|(_, value)| value)).flatten().map(Bytes::len);
        let mut buffer = BytesMut::with_capacity(count * OVERHEAD_BYTES + records.chain(blocks).sum::<usize>());
        let mut encode = |space: Space, key: &[u8], value: Option<&[u8]>| {
            buffer.put_u8(space as u8);
            buffer.put_u16_le(key.len() as u16);
            buffer.put_u32_le(value.map_or(DELETED, format::sealed_len));
            buffer.put_slice(key);
            if let Some(value) = value {
                seal_into(&mut buffer, space, key, value);
            }
        };
        staged.for_each(|space, key, value| encode(space, &key, value));
        for (key, value) in values {
            encode(Space::Blocks, key, value.as_deref());
        }
        let buffer = buffer.freeze();
        // An empty commit in the place of this one would lose acknowledged changes.
        let changes = decode(&buffer, count).expect("I1: the decoder reads what the encoder has written");
        Self { buffer, changes, replaced_bytes }
    }

    /// Decodes a buffer with this number of items. Returns `None` if it is damaged.
    pub fn decode(buffer: Bytes, count: usize, replaced_bytes: u64) -> Option<Self> {
        let changes = decode(&buffer, count)?;
        Some(Self { buffer, changes, replaced_bytes })
    }
}

fn decode(buffer: &Bytes, count: usize) -> Option<Vec<SealedChange>> {
    let mut rest = buffer.clone();
    let mut changes = Vec::with_capacity(count.min(buffer.len() / ITEM_BYTES));
    for _ in 0..count {
        let space = Space::from_byte(rest.try_get_u8().ok()?)?;
        let key = usize::from(rest.try_get_u16_le().ok()?);
        let value = rest.try_get_u32_le().ok()?;
        let mut take = |length: usize| (length <= rest.len()).then(|| rest.split_to(length));
        let key = take(key)?;
        let value = if value == DELETED { None } else { Some(take(value as usize)?) };
        changes.push(SealedChange { space, key, value });
    }
    rest.is_empty().then_some(changes)
}
