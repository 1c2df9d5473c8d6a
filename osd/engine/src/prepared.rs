//! The work on a transaction that other threads do before its commit: compression (R144), and large writes (R181).

use bytes::Bytes;
use pando_rpc::buffer::LARGE_BYTES;

use crate::compression::PackedPages;
use crate::fjall::PlacedWrite;
use crate::{Change, ObjectKey, Transaction};

/// The result of [`Engine::prepare`](crate::Engine::prepare). If no commit uses it, its space returns when it is dropped.
#[derive(Debug, Default)]
pub struct Prepared {
    pub(crate) frames: Vec<PackedPages>,
    pub(crate) placed: Vec<PlacedWrite>,
}

impl Transaction {
    /// Returns the writes that go to the disk before their commit. Smaller ones may need no sync of their own (R63).
    pub(crate) fn large_writes(&self) -> impl Iterator<Item = (ObjectKey, u64, &Bytes)> {
        self.changes.iter().filter_map(|change| match change {
            Change::Write { object, offset, data } if data.len() >= LARGE_BYTES => Some((*object, *offset, data)),
            _ => None,
        })
    }
}
