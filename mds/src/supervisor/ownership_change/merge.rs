//! Merge of a subtree into its parent subtree (R11).

use std::rc::Rc;
use std::sync::Arc;

use actix::Addr;
use pando_cluster_map::ClusterMap;
use pando_mds_core::clones::check_without_remains;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Operation, SetAttrRequest, StatRequest, Target};
use pando_proto::mon::MergeSubtreeRequest;
use pando_proto::{Epoch, Error, Reason, SubtreeId};

use super::{ChangeRefused, FreezeGuard, NODES_PER_SLICE, OwnershipChange, StateAfterRefusal};
use crate::background::within_page_time;
use crate::command::CommandReply;
use crate::imported_caches::join_open_files;
use crate::results::{error_of, is_error, not_served};
use crate::subtree::{Call, CheckCounted, CheckKept, MapChanged, Release, Released, Subtree, ask};
use crate::supervisor::warm_caches::WarmCache;

/// Largest number of settled merges in one proposal.
const MAX_REPORTED_MERGES: usize = 4096;

/// Merges the subtree into its parent, and sends the result to the requester.
pub(crate) async fn merge(change: OwnershipChange, can_wait: bool, reply: CommandReply) -> Option<WarmCache> {
    let result = change.merge(can_wait).await;
    if let Err(error) = &result {
        tracing::info!(subtree = %change.own.subtree, %error, "a merge was refused");
    }
    let _ = reply.send(result);
    None
}

/// Returns the parent of a subtree, or the reason why the map does not allow their merge.
fn parent_to_merge_into(map: &ClusterMap, id: SubtreeId) -> Result<SubtreeId, Error> {
    let subtree = map.subtrees.get(&id).ok_or_else(not_served)?;
    let is_root = || Error::new(Reason::InvalidRequest, "the root subtree has no parent to merge into");
    let parent = subtree.parent.ok_or_else(is_root)?;
    map.check_not_fixed(id)?;
    if let Some((child, _)) = map.subtrees.iter().find(|(_, other)| other.parent == Some(id)) {
        return Err(Error::new(Reason::InUse, format!("{id} has subtrees below it ({child}): merge them first")));
    }
    Ok(parent)
}

impl OwnershipChange {
    /// Merges the subtree into its parent subtree. The parent is then opened with the caches of both.
    async fn merge(&self, can_wait: bool) -> Result<(SubtreeId, Epoch), Error> {
        // R14: the obstacle may have been removed a moment ago.
        if parent_to_merge_into(&self.context.deps.map.current(), self.own.subtree).is_err() {
            self.context.deps.backends.mons.await_newest_map().await?;
        }
        let map = self.context.deps.map.current();
        let parent = parent_to_merge_into(&map, self.own.subtree)?;
        let Some(parent_handle) = self.context.registry.served(parent) else {
            let message =
                format!("the parent {parent} is not served by {}: move one of the two", self.context.registry.rank);
            return Err(Error::new(Reason::InUse, message));
        };
        let parent_epoch = map.subtrees.get(&parent).map_or(Epoch(0), |parent| parent.epoch);
        // R15: the inode of the root gets its name in this map before the subtree is frozen.
        let _ = self.address.send(MapChanged(Arc::clone(&map))).await;
        self.check_without_remains().await?;
        if map.cover_lost_by_merge(self.own.subtree) > 0 {
            self.keep_empty_root().await?;
        }
        let freeze = async |address| match can_wait {
            true => FreezeGuard::sparing_sleepers(address, true).await,
            false => FreezeGuard::new(address, true).await,
        };
        let child_guard = freeze(&self.address).await?;
        self.check_without_remains().await?;
        ask(&self.address, CheckCounted).await??;
        let kept_through = ask(&self.address, CheckKept).await?;
        if self.context.deps.map.current().cover_lost_by_merge(self.own.subtree) > kept_through {
            return Err(Error::new(Reason::Unavailable, "a snapshot or an entry has come before the merge: try again"));
        }
        // R96: the parent reads the totals of the child while it drains, so the child comes first.
        let parent_guard = freeze(&parent_handle.address).await?;
        let name = |map: &ClusterMap| {
            let found = map.subtrees.get(&self.own.subtree);
            found.map(|found| (found.parent, found.parent_dir, found.name.clone()))
        };
        if name(&map) != name(&self.context.deps.map.current()) {
            return Err(Error::new(Reason::Unavailable, "the subtree has another name by now: try again"));
        }
        let request = MergeSubtreeRequest {
            child: self.own.subtree.0,
            child_epoch: self.own.epoch.0,
            parent_epoch: parent_epoch.0,
            kept_through,
            // If this merge is refused, the next takeover of each parent finds the subtrees again.
            settled: self.context.settled_merges.take().into_iter().take(MAX_REPORTED_MERGES).map(|id| id.0).collect(),
        };
        let mons = Rc::clone(&self.context.deps.backends.mons);
        // The parent's supervisor may see the outcome in the map first. The guard makes it wait for the joined cache.
        let merge_guard = self.context.warm_caches.begin_merge(parent);
        self.committing.set(true);
        child_guard.commit_freeze();
        parent_guard.commit_freeze();
        match self.propose_fenced(|| mons.merge(request.clone())).await {
            Ok(epoch) => {
                self.await_map(epoch).await;
                if let Some(warm) = self.join_caches(&parent_handle.address, parent_epoch).await {
                    merge_guard.finish(warm);
                }
                Ok((parent, epoch))
            }
            Err(ChangeRefused { error, state_after }) => {
                self.committing.set(false);
                if state_after == StateAfterRefusal::Unchanged {
                    child_guard.thaw();
                }
                // If the subtree is gone, it was merged, and the epoch of its parent has changed.
                if state_after != StateAfterRefusal::Gone {
                    parent_guard.thaw();
                }
                Err(error)
            }
        }
    }

    /// Refuses the merge while the root has the remains of a replaced tree (R130). The cache may lack the root.
    async fn check_without_remains(&self) -> Result<(), Error> {
        let deps = &self.context.deps;
        if !deps.map.current().has_ending_clones() {
            return Ok(());
        }
        let root = Key::Inode(self.own.root);
        let found = within_page_time(deps.backends.records.get(root.shard(), vec![root.encode()])).await?;
        found.iter().flatten().try_for_each(|value| check_without_remains(&decode_record(value)?))
    }

    /// Stores a version of the root for the snapshots that do not cover the parent. Only an empty subtree can be merged
    /// then, because its other records would need versions too (R104).
    async fn keep_empty_root(&self) -> Result<(), Error> {
        let run =
            |op: Op| ask(&self.address, |reply| Call { operation: Operation { op: Some(op) }, identity: None, reply });
        let target = Some(Target { base: self.own.root.0, ..Target::default() });
        let stat = run(Op::Stat(StatRequest { target: target.clone(), ..StatRequest::default() })).await?;
        let Some(Reply::Stat(stat)) = &stat.result else { return Err(error_of(stat)) };
        if stat.attr.is_some_and(|attr| attr.entries > 0) {
            let cure = "remove them and their clones, or empty the directory";
            return Err(Error::new(
                Reason::InUse,
                format!("snapshots read {}, but not its parent: {cure}", self.own.subtree),
            ));
        }
        let touched = run(Op::SetAttr(SetAttrRequest { target, atime_now: true, ..SetAttrRequest::default() })).await?;
        if is_error(&touched) { Err(error_of(touched)) } else { Ok(()) }
    }

    /// Joins both caches after the map has accepted the merge. Returns `None` if the parent's cache is gone, or is
    /// from another epoch than the merge.
    async fn join_caches(&self, parent: &Addr<Subtree>, parent_epoch: Epoch) -> Option<WarmCache> {
        let Released { own, namespace: mut whole, mut open_files } = ask(parent, Release).await.ok()?;
        let child = ask(&self.address, Release).await.ok().filter(|child| child.own == self.own);
        if own.epoch != parent_epoch {
            return None;
        }
        let Released { namespace: child, open_files: of_child, .. } = child?;
        join_open_files(&mut open_files, of_child);
        let mut joining = whole.begin_merge(child);
        while whole.merge_slice(&mut joining, NODES_PER_SLICE) {
            tokio::task::yield_now().await;
        }
        whole.finish_merge(joining);
        whole.begin_epoch();
        // R11: the merge has raised the epoch by one. If the epoch is higher by now, the cache is not used.
        Some(WarmCache { epoch: Epoch(parent_epoch.0 + 1), namespace: whole, open_files })
    }
}
