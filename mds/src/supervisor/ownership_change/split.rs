//! Split of directories from a subtree, with the division of its cache and its open files (R11).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pando_cluster_map::subtree_limit::full_map_error;
use pando_proto::mds::{OpenFiles, Target};
use pando_proto::mon::SplitSubtreeRequest;
use pando_proto::{Epoch, Error, Ino, Reason, SubtreeId};

use super::{ChangeRefused, FreezeGuard, NODES_PER_SLICE, OwnershipChange, StateAfterRefusal};
use crate::backends::Io;
use crate::command::CommandReply;
use crate::memory::discard_cache;
use crate::ownership::{Ownership, ownership};
use crate::subtree::{DirectoryLocation, Release, Released, ResolveDirectory, SplitPoint, ask};
use crate::supervisor::warm_caches::WarmCache;

/// The first new subtree, the epoch of the map, and the cache of the remaining subtree.
pub(super) type SplitResult = Result<(SubtreeId, Epoch, Option<WarmCache>), Error>;

/// Splits a directory off, and sends the result to the requester. Returns the cache of the remaining subtree.
pub(crate) async fn split(
    change: OwnershipChange,
    target: Target,
    automatic: bool,
    reply: CommandReply,
) -> Option<WarmCache> {
    change.answer(change.split(&target, automatic, FreezeGuard::new(&change.address, false)).await, reply)
}

/// Takes the open files of each new subtree out of those of the whole.
pub(super) fn divide_open_files(whole: &mut OpenFiles, points: &[SplitPoint]) -> Vec<OpenFiles> {
    let index_of: BTreeMap<Ino, usize> = points.iter().enumerate().map(|(at, point)| (point.ino, at)).collect();
    let open_inodes = points.iter().flat_map(|point| &point.open_inodes);
    let indexes: BTreeMap<u64, usize> =
        open_inodes.filter_map(|(ino, root)| Some((ino.0, *index_of.get(root)?))).collect();
    let handles = std::mem::take(&mut whole.handles);
    // A session whose open files are not all known may have some in each subtree.
    let mut parts = vec![whole.clone(); points.len()];
    for handle in handles {
        indexes.get(&handle.ino).map_or(&mut *whole, |at| &mut parts[*at]).handles.push(handle);
    }
    parts
}

impl OwnershipChange {
    pub(super) fn answer(&self, result: SplitResult, reply: CommandReply) -> Option<WarmCache> {
        let (result, warm) = match result {
            Ok((child, epoch, warm)) => (Ok((child, epoch)), warm),
            Err(error) => {
                tracing::info!(subtree = %self.own.subtree, %error, "a split was refused");
                (Err(error), None)
            }
        };
        let _ = reply.send(result);
        warm
    }

    pub(super) async fn resolve_directory(
        &self,
        target: &Target,
        others: Option<BTreeSet<Ino>>,
    ) -> Result<SplitPoint, Error> {
        match ask(&self.address, |reply| ResolveDirectory { target: target.clone(), others, reply }).await?? {
            DirectoryLocation::Here(split_point) => Ok(split_point),
            DirectoryLocation::Elsewhere(crossing) => {
                let message = format!("the directory is in {} by now: try again", crossing.subtree);
                Err(Error::new(Reason::NotOwner, message))
            }
        }
    }

    pub(super) async fn split(
        &self,
        target: &Target,
        automatic: bool,
        freeze: impl Future<Output = Result<FreezeGuard, Error>>,
    ) -> SplitResult {
        let map = self.context.deps.map.current();
        if map.is_full() {
            return Err(full_map_error(&map));
        }
        // The first lookup rejects wrong targets before the freeze, and loads the records that the second lookup needs.
        self.resolve_directory(target, Some(BTreeSet::new())).await?;
        let guard = freeze.await?;
        let point = self.resolve_directory(target, Some(BTreeSet::new())).await?;
        let request = self.split_request(&point, automatic);
        let mons = Rc::clone(&self.context.deps.backends.mons);
        self.commit_split(guard, &[point], || mons.split(request.clone())).await
    }

    pub(super) fn split_request(&self, point: &SplitPoint, automatic: bool) -> SplitSubtreeRequest {
        SplitSubtreeRequest {
            parent: self.own.subtree.0,
            parent_epoch: self.own.epoch.0,
            root_ino: point.ino.0,
            parent_dir: point.parent_dir.0,
            name: point.name.clone(),
            path_hint: point.path_hint.clone(),
            adopted: point.adopted.iter().map(|subtree| subtree.0).collect(),
            automatic,
        }
    }

    /// Proposes the split of the frozen subtree, and divides its cache if the map accepts that.
    pub(super) async fn commit_split(
        &self,
        guard: FreezeGuard,
        points: &[SplitPoint],
        proposal: impl Fn() -> Io<(SubtreeId, Epoch)>,
    ) -> SplitResult {
        guard.commit_freeze();
        points.iter().for_each(|point| self.context.warm_caches.expect_split(point.ino));
        self.committing.set(true);
        let result = match self.propose_fenced(proposal).await {
            Ok((first, epoch)) => Ok((first, epoch, self.split_cache(points, first, epoch).await)),
            Err(ChangeRefused { error, state_after }) => {
                self.committing.set(false);
                if state_after == StateAfterRefusal::Unchanged {
                    guard.thaw();
                }
                Err(error)
            }
        };
        points.iter().for_each(|point| self.context.warm_caches.end_split(point.ino));
        result
    }

    /// Divides the cache and the open files after the map has accepted the split. Returns the part of the remaining subtree.
    async fn split_cache(&self, points: &[SplitPoint], first: SubtreeId, epoch: Epoch) -> Option<WarmCache> {
        self.await_map(epoch).await;
        let Released { namespace: mut whole, mut open_files, .. } = ask(&self.address, Release).await.ok()?;
        let deps = &self.context.deps;
        let budget = self.context.actors.memory.budget();
        let config = |(point, subtree): (&SplitPoint, u64)| {
            let own = Ownership { subtree: SubtreeId(subtree), epoch: Epoch(1), root: point.ino };
            own.namespace_config(&deps.map.current(), budget)
        };
        let mut splitting = whole.begin_split(points.iter().zip(first.0..).map(config).collect());
        while whole.split_slice(&mut splitting, NODES_PER_SLICE) {
            tokio::task::yield_now().await;
        }
        let parts = whole.finish_split(splitting).into_iter().zip(divide_open_files(&mut open_files, points));
        let map = deps.map.current();
        for ((mut namespace, open_files), child) in parts.zip((first.0..).map(SubtreeId)) {
            if ownership(&map, child, deps.rank, deps.incarnation).is_some() {
                namespace.begin_epoch();
                self.context.warm_caches.put_split_off(child, WarmCache { epoch: Epoch(1), namespace, open_files });
            } else {
                discard_cache(namespace);
            }
        }
        whole.begin_epoch();
        // R11: the split has raised the epoch by one. If the epoch is higher by now, the cache is not used.
        Some(WarmCache { epoch: Epoch(self.own.epoch.0 + 1), namespace: whole, open_files })
    }
}
