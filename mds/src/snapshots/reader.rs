//! The readers of the core with the rights of one request: for `.snapshots`, clones and lent contents (R106, R107, R109).

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::excerpt::{Excerpt, Identity, ReadContext};
use pando_mds_core::snapshots::{PathRead, ShownCache, SourceRead, read_lent};
use pando_mon_client::MapWatch;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    BorrowRequest, CloneTreeRequest, InodeRecord, ListSnapshotsResponse, ListTreeResponse, SnapshotInfo,
};
use pando_proto::osd::ObjectToken;
use pando_proto::{ClientId, Epoch, Ino, Result, SubtreeId};

use super::changer::info_of;
use super::{INDEX_WAIT, holdings};
use crate::backends::Backends;
use crate::excerpts::read_pool;
use crate::permit::Permit;
use crate::subtree::ActorDeps;

impl Identity for Permit {
    fn may_read_in(&self, subtree: SubtreeId) -> bool {
        Permit::may_read_in(self, subtree)
    }

    fn has_own_right(&self, subtree: SubtreeId) -> bool {
        Permit::has_own_right(self, subtree)
    }

    fn read_token(&self, map: &ClusterMap, epoch: Epoch, ino: Ino, inode: &InodeRecord) -> Option<ObjectToken> {
        self.token(map.token_key.as_ref()?, epoch, ino, inode, false)
    }
}

/// The reader for one request.
pub(crate) struct Reader {
    pub backends: Backends,
    pub maps: MapWatch,
    pub cache: Rc<RefCell<ShownCache>>,
    pub permit: Option<Rc<Permit>>,
    /// The token for objects (R54).
    pub token: Epoch,
}

impl Reader {
    /// Runs a reader of the core with the rights of the request. Each run gets the newest map.
    pub async fn run<T>(&self, mut read: impl FnMut(&mut ReadContext<'_>) -> Result<Option<T>>) -> Result<T> {
        let identity = self.permit.as_deref().map(|permit| permit as &dyn Identity);
        let run = |excerpt: &mut Excerpt| {
            let map = self.maps.current();
            let cache = &mut self.cache.borrow_mut();
            read(&mut ReadContext { excerpt, map: &map, cache, identity, token_epoch: self.token })
        };
        read_pool(&*self.backends.records, run).await
    }

    /// Answers an operation below `.snapshots`.
    pub async fn answer(&self, mut read: PathRead) -> Result<Reply> {
        self.run(|context| read.run(context)).await
    }

    /// Answers a `ListTree` (R157).
    pub async fn list_tree(&self, deps: &ActorDeps, mut read: PathRead, awaits_index: bool) -> Result<Reply> {
        let limits = self.permit.as_ref().map(|permit| permit.limits(true));
        let listing = self.run(|context| read.begin_listing(context, limits.as_ref())).await?;
        if awaits_index && let Some(origin) = listing.origin() {
            // The client repeats the request, so that a slow index keeps no other read waiting.
            let waiting = deps.indexes.wait_for(&deps.maps, &deps.full_pgs, origin);
            if tokio::time::timeout(INDEX_WAIT, waiting).await.is_err() {
                return Ok(Reply::ListTree(ListTreeResponse { is_indexing: true, ..ListTreeResponse::default() }));
            }
        }
        deps.indexes.read_listing(&deps.maps, listing).await.map(Reply::ListTree)
    }

    /// Returns the source of a clone in the subtree `own`, and the number of its snapshot.
    pub async fn source_of(&self, request: &CloneTreeRequest, own: SubtreeId) -> Result<(Arc<InodeRecord>, u32)> {
        let read = SourceRead::new(request, own)?;
        // R14: another rank may have made the snapshot a moment ago.
        if self.maps.current().last_cut() < read.snapshot {
            self.backends.mons.await_newest_map().await?;
        }
        let map = self.maps.current();
        Ok((self.run(|context| read.run(context, &map)).await?, read.snapshot))
    }

    /// Returns a content that was lent to a session, and the epoch of that time (R109).
    pub async fn lent_to(&self, client: ClientId, request: &BorrowRequest) -> Result<(Arc<InodeRecord>, Epoch)> {
        self.run(|context| read_lent(context.excerpt, context.map, client, request)).await
    }

    /// Returns the named snapshots and the schedule of the root of a subtree.
    pub async fn list(self, subtree: SubtreeId) -> ListSnapshotsResponse {
        let map = self.maps.current();
        let mut snapshots: Vec<SnapshotInfo> =
            map.snapshots_of(subtree).filter(|it| !it.name.is_empty()).map(info_of).collect();
        if !snapshots.is_empty()
            && let Ok(holdings) = holdings::read(&*self.backends.records).await
        {
            for snapshot in &mut snapshots {
                snapshot.holding = Some(holdings.by_snapshot.get(&snapshot.number).copied().unwrap_or_default());
            }
        }
        ListSnapshotsResponse { snapshots, schedule: map.schedule_of(subtree), ..Default::default() }
    }
}
