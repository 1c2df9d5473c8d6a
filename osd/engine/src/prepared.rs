//! The work on a transaction that other threads do before its commit: compression (R144), and large writes (R181).

use bytes::Bytes;
use pando_proto::checksum;
use pando_rpc::buffer::LARGE_BYTES;

use crate::compression::PackedPages;
use crate::fjall::PlacedWrite;
use crate::{Change, EngineError, ObjectKey, Result, Transaction};

/// The result of [`Engine::prepare`](crate::Engine::prepare). If no commit uses it, its space returns when it is dropped.
#[derive(Debug, Default)]
pub struct Prepared {
    pub(crate) frames: Vec<PackedPages>,
    pub(crate) placed: Vec<PlacedWrite>,
}

/// The fields of a [`Change::Write`].
#[derive(Clone, Copy)]
pub(crate) struct Write<'t> {
    pub object: ObjectKey,
    pub offset: u64,
    pub data: &'t Bytes,
    pub checksums: &'t Bytes,
}

impl Write<'_> {
    /// Returns true if the write goes to the disk before its commit. A smaller one may need no sync of its own (R63).
    pub fn is_large(&self) -> bool {
        self.data.len() >= LARGE_BYTES
    }

    /// Checks the bytes against the writer's checksums, as the OSD has done when they arrived.
    pub fn verify(&self) -> Result<()> {
        checksum::matches_pages(self.offset, self.data, self.checksums).ok_or_else(changed_in_memory)
    }
}

pub(crate) fn changed_in_memory() -> EngineError {
    EngineError::Io("the bytes of a write have changed in memory: check the memory of this machine".to_owned())
}

impl Transaction {
    pub(crate) fn writes(&self) -> impl Iterator<Item = Write<'_>> {
        self.changes.iter().filter_map(|change| match change {
            Change::Write { object, offset, data, checksums } => {
                Some(Write { object: *object, offset: *offset, data, checksums })
            }
            _ => None,
        })
    }

    /// Verifies the writes whose bytes the commit will merge or store with checksums of its own (R180).
    pub(crate) fn verify(&self, prepared: Option<&Prepared>) -> Result<()> {
        let is_placed = |write: &Write<'_>| prepared.iter().flat_map(|it| &it.placed).any(|it| it.is_of(write.data));
        self.writes().filter(|write| !is_placed(write)).try_for_each(|write| write.verify())
    }
}
