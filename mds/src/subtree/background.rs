//! States of the work that runs beside the turns of the actor: inode numbers and spills.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::mds::PurgeRecord;
use pando_proto::{Ino, ShardId};

/// Requests to the mons for inode numbers (R20).
#[derive(Default)]
pub(super) struct InoRequests {
    /// Shards for which a range of numbers was requested.
    pub in_flight: BTreeSet<ShardId>,
    /// Shards in which inodes are created.
    pub used: BTreeSet<ShardId>,
}

/// A file whose inline body is being moved to objects (R24).
pub(super) struct Spill {
    pub layout: PurgeRecord,
    pub body: Bytes,
}

/// All files whose inline bodies are being moved to objects.
pub(super) type Spills = BTreeMap<Ino, Spill>;
