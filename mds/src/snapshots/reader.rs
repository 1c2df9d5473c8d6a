//! The fetches for the readers of the core: below `.snapshots`, for clones, and for lent contents (R106, R107, R109).

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::excerpt::Excerpt;
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{
    Filling, Identity, MAX_SLICE_INODES, PathRead, ReadContext, ShownCache, SliceRead, SourceRead, read_lent,
};
use pando_mon_client::MapWatch;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{BorrowRequest, CloneTreeRequest, InodeRecord, ListSnapshotsResponse, Origin, SnapshotInfo};
use pando_proto::osd::ObjectToken;
use pando_proto::{ClientId, Epoch, Error, Ino, Reason, SubtreeId};

use super::changer::info_of;
use super::holdings;
use crate::backends::{Backends, Records};
use crate::permit::Permit;
use crate::subtree::get_all;

/// Pages that one reader fetches at the same time.
const PARALLEL_PAGES: usize = 64;
/// So many inodes fit into one answer of the pool, whatever extended attributes they have.
const SAFE_KEYS: usize = 64;

/// Runs a reader of the core, and fetches the records that it misses, until it has a result.
pub(crate) async fn read_pool<T>(
    records: &dyn Records,
    mut read: impl FnMut(&mut Excerpt) -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let mut excerpt = Excerpt::default();
    loop {
        if let Some(found) = read(&mut excerpt)? {
            return Ok(found);
        }
        let (keys, reads) = excerpt.take_missing();
        let get = |keys: &[Key]| get_all(records, Vec::from(keys).into_iter());
        let getting = async {
            match get(&keys).await {
                Err(error) if error.reason == Reason::TooLarge => {
                    stream::iter(keys.chunks(SAFE_KEYS)).then(get).try_concat().await
                }
                values => values,
            }
        };
        let scans = reads.iter().map(|it| records.scan(it.shard, it.start.clone(), it.end.clone(), it.limit));
        let scanning = stream::iter(scans).buffered(PARALLEL_PAGES).try_collect::<Vec<_>>();
        let (values, pages) = futures_util::future::try_join(getting, scanning).await?;
        for (key, value) in keys.into_iter().zip(values) {
            excerpt.add_value(key, value);
        }
        for (read, (page, next)) in reads.into_iter().zip(pages) {
            excerpt.add_page(read, page, next.is_some());
        }
    }
}

/// Reads the next slice of a directory with this origin.
pub(crate) async fn read_slice(
    records: &dyn Records,
    map: &ClusterMap,
    dir: Ino,
    origin: Origin,
) -> Result<Filling, Error> {
    let mut slice = SliceRead::new(dir, origin, MAX_SLICE_INODES);
    read_pool(records, |excerpt| slice.run(excerpt, map)).await
}

impl Identity for Permit {
    fn may_read_in(&self, subtree: SubtreeId) -> bool {
        Permit::may_read_in(self, subtree)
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
    async fn run<T>(&self, mut read: impl FnMut(&mut ReadContext<'_>) -> Result<Option<T>, Error>) -> Result<T, Error> {
        let identity = self.permit.as_deref().map(|permit| permit as &dyn Identity);
        let run = |excerpt: &mut Excerpt| {
            let map = self.maps.current();
            let cache = &mut self.cache.borrow_mut();
            read(&mut ReadContext { excerpt, map: &map, cache, identity, token_epoch: self.token })
        };
        read_pool(&*self.backends.records, run).await
    }

    /// Answers an operation below `.snapshots`.
    pub async fn answer(&self, mut read: PathRead) -> Result<Reply, Error> {
        self.run(|context| read.run(context)).await
    }

    /// Returns the source of a clone in the subtree `own`, and the number of its snapshot.
    pub async fn source_of(
        &self,
        request: &CloneTreeRequest,
        own: SubtreeId,
    ) -> Result<(Arc<InodeRecord>, u32), Error> {
        let read = SourceRead::new(request, own)?;
        // R14: another rank may have made the snapshot a moment ago.
        if self.maps.current().last_cut() < read.snapshot {
            self.backends.mons.await_newest_map().await?;
        }
        let map = self.maps.current();
        Ok((self.run(|context| read.run(context, &map)).await?, read.snapshot))
    }

    /// Returns a content that was lent to a session, and the epoch of that time (R109).
    pub async fn lent_to(&self, client: ClientId, request: &BorrowRequest) -> Result<(Arc<InodeRecord>, Epoch), Error> {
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
