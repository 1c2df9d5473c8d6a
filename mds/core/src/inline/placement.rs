//! The shards of new inodes and of inline bodies (R82). The shell says where there is room; any choice is correct.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{OperationResult, StatResponse};
use pando_proto::{Ino, ShardId};

use crate::Namespace;
use crate::api::{Context, Fetch, Outcome};
use crate::files::data::check_writable;
use crate::operation::interrupt::OpResult;
use crate::operation::view::View;
use crate::store::inode::{Inode, attr, in_objects, is_file};
use crate::store::records::Key;

/// A smaller body stays where it is, because its move would write about as much as it frees.
const MIN_MOVED_BYTES: u64 = 128;

/// Shards for new records. By default, everything goes to the shard of its directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The shard for new directories, and for all that would go to a crowded shard.
    pub fill_shard: Option<ShardId>,
    /// The shards whose disks are fuller than the others.
    pub crowded: Arc<BTreeSet<ShardId>>,
}

impl Placement {
    /// Returns the shard for records that belong into `usual`.
    pub fn avoid_crowded(&self, usual: ShardId) -> ShardId {
        self.fill_shard.filter(|_| self.crowded.contains(&usual)).unwrap_or(usual)
    }

    /// Returns the shard for a new directory in `parent`. `hashed` is its shard if it is near the root of its subtree.
    pub fn of_directory(&self, parent: Ino, hashed: Option<ShardId>) -> ShardId {
        match hashed {
            Some(shard) => self.avoid_crowded(shard),
            None => self.fill_shard.unwrap_or(parent.shard()),
        }
    }

    /// Returns the shard for a body that is written. A body that lies in an uncrowded shard stays there.
    pub(crate) fn of_body(&self, ino: Ino, present: Option<ShardId>) -> ShardId {
        present.filter(|shard| !self.crowded.contains(shard)).unwrap_or_else(|| self.avoid_crowded(ino.shard()))
    }
}

/// Returns the key of a file's inline body, if it has one of its own.
pub fn stored_body(ino: Ino, inode: &Inode) -> Option<Key> {
    (is_file(inode) && !in_objects(inode) && inode.size > 0 && inode.origin.is_none()).then(|| Key::body_of(ino, inode))
}

impl Namespace {
    /// Returns the shards for new records.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Sets the shards for new records.
    pub fn set_placement(&mut self, placement: Placement) {
        self.placement = placement;
    }

    /// Returns the fetch that brings a body nearer to memory: the inode comes first, because it says where the body is.
    pub fn fetch_for_body(&self, ino: Ino) -> Fetch {
        Fetch::Record(self.cache.peek_inode(ino).map_or(Key::Inode(ino), |inode| Key::body_of(ino, inode)))
    }

    /// Moves the body of a file out of one of the `overfull` shards. The result is that of a stat, with attributes only
    /// if the body moves. Repeat the call on `Missing` and `Wait`, as for an operation.
    ///
    /// Clients see no change, so their leases stay.
    pub fn move_body(&mut self, ino: Ino, overfull: &BTreeSet<ShardId>, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let moved = move_body(&mut view, ino, overfull);
        view.finish(moved.map(|reply| OperationResult { result: Some(Reply::Stat(reply)) }), &Bytes::new())
    }
}

fn move_body(view: &mut View<'_>, ino: Ino, overfull: &BTreeSet<ShardId>) -> OpResult<StatResponse> {
    // The name may have left this subtree since it was read.
    if view.owner(ino)?.is_some() {
        return Ok(StatResponse::default());
    }
    let inode = view.inode(ino)?;
    let present = stored_body(ino, &inode).map(|key| key.shard()).filter(|shard| overfull.contains(shard));
    // R102: a body of an earlier vintage would stay beside its copy.
    let present = present.filter(|_| inode.body_vintage == pando_proto::generation::vintage_of(inode.generation));
    let target = view.ns.placement.of_body(ino, present);
    if present.is_none() || view.ns.placement.crowded.contains(&target) || inode.dead || inode.size < MIN_MOVED_BYTES {
        return Ok(StatResponse::default());
    }
    check_writable(view, ino)?;
    let body = view.body(ino, &inode)?;
    let reply = StatResponse { attr: Some(attr(ino, &inode)), ..StatResponse::default() };
    view.put_body(ino, Some(body));
    view.put_inode(ino, inode);
    Ok(reply)
}
