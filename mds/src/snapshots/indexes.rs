//! The reads of indexes, and the requests for new ones (R126, R127).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Fetched;
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{
    Filling, IndexCache, IndexedDir, MAX_SLICE_INODES, NamesRead, SharedBody, SliceRead, TreeListing, derive_inodes,
    origin_of_top, read_head,
};
use pando_mds_core::sweep::Batch;
use pando_mon_client::MapWatch;
use pando_proto::mds::{IndexHead, ListTreeResponse, Origin};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{Snapshot, WantedIndex};
use pando_proto::{Errno, Error, Ino, Reason, ShardId};

use crate::backends::Backends;
use crate::excerpts::read_pool;
use crate::full_pgs::FullPgs;

/// The cache takes one part in so many of the rank's budget, beside that budget (I8).
const CACHE_SHARE: u64 = 8;
const MAX_CACHE_BYTES: u64 = 1 << 30;
/// The time for which one attempt of a promotion or of a listing waits for an index.
pub(crate) const INDEX_WAIT: Duration = Duration::from_secs(2);
/// The pause between two looks at the map while a fill waits for an index.
const WAIT_PAUSE: Duration = Duration::from_millis(20);

/// Returns the reason why no index is written now.
pub(crate) fn check_progress(map: &ClusterMap, full_pgs: &FullPgs) -> Result<(), Error> {
    if map.has_unchecked_loss() {
        let text = "the cluster has lost data, so no snapshot gets an index until `pando fsck` is clean";
        return Err(Error::explained(Errno::EIO, text.to_owned()));
    }
    // I9: an index frees no space.
    if !full_pgs.is_empty() {
        let message = "the cluster is full, so the index of a snapshot waits: free some space";
        return Err(Error::new(Reason::NoSpace, message));
    }
    Ok(())
}

/// The indexes, as one rank reads them.
pub(crate) struct Indexes {
    backends: Backends,
    cache: RefCell<IndexCache>,
}

impl Indexes {
    pub fn new(backends: Backends, budget_bytes: u64) -> Self {
        let cache = IndexCache::new((budget_bytes / CACHE_SHARE).min(MAX_CACHE_BYTES) as usize);
        Self { backends, cache: RefCell::new(cache) }
    }

    /// Caches heads and pages that the pool has just stored. A clone is about to read them.
    pub fn keep_written(&self, batch: &Batch) {
        for record in &batch.puts {
            if let Some(key) = Key::decode(batch.shard, &record.key) {
                self.cache.borrow_mut().add(key, &record.value);
            }
        }
    }

    /// Reads the next slice of a directory with this origin.
    pub async fn read_slice(&self, map: &ClusterMap, dir: Ino, origin: Origin) -> Result<Filling, Error> {
        let mut slice = SliceRead::new(dir, origin, MAX_SLICE_INODES);
        read_pool(&*self.backends.records, |excerpt| slice.run(excerpt, map, &mut self.cache.borrow_mut())).await
    }

    /// Reads the answer to a `ListTree`. Other work gets a turn after each step (R27).
    pub async fn read_listing(&self, maps: &MapWatch, mut listing: TreeListing) -> Result<ListTreeResponse, Error> {
        while !listing.is_done() {
            let step = |excerpt: &mut _| listing.step(excerpt, &maps.current(), &mut self.cache.borrow_mut());
            read_pool(&*self.backends.records, step).await?;
            tokio::task::yield_now().await;
        }
        Ok(listing.into_answer())
    }

    pub async fn read_names(&self, read: NamesRead) -> Result<Fetched, Error> {
        read_pool(&*self.backends.records, |excerpt| read.run(excerpt, &mut self.cache.borrow_mut())).await
    }

    /// Reads the records of one shard for a subtree. `bodies` has an entry for each key.
    pub fn get(
        self: Rc<Self>,
        maps: MapWatch,
        shard: ShardId,
        keys: Vec<Key>,
        bodies: Vec<Option<SharedBody>>,
    ) -> impl Future<Output = (Vec<Key>, Result<Vec<Option<Bytes>>, Error>)> {
        let mut values = Vec::from_iter(bodies.iter().map(|body| self.cache.borrow_mut().body((*body)?)));
        let missing = Vec::from_iter((0..keys.len()).filter(|at| values[*at].is_none()));
        let encoded = Vec::from_iter(missing.iter().map(|at| keys[*at].encode()));
        let getting = (!missing.is_empty()).then(|| self.backends.records.get(shard, encoded));
        async move {
            let reading = async {
                let Some(getting) = getting else { return Ok(values) };
                for (at, value) in missing.into_iter().zip(getting.await?) {
                    if let (Some(body), Some(value)) = (bodies[at], &value) {
                        self.cache.borrow_mut().add_body(body, value);
                    }
                    values[at] = value;
                }
                self.add_derived(&maps.current(), &keys, &mut values).await.map(|()| values)
            };
            let values = reading.await;
            (keys, values)
        }
    }

    /// Completes the values that the pool has returned for keys of one shard. An absent inode may be a derived one.
    async fn add_derived(&self, map: &ClusterMap, keys: &[Key], values: &mut [Option<Bytes>]) -> Result<(), Error> {
        if map.all_snapshots().next().is_none() {
            return Ok(());
        }
        let mut absent = Vec::new();
        for (key, value) in keys.iter().zip(&*values) {
            if let (Key::Inode(ino), None) = (key, value) {
                absent.push(*ino);
            }
        }
        absent.sort_unstable();
        let derive = |excerpt: &mut _| derive_inodes(excerpt, &mut self.cache.borrow_mut(), &absent, map.last_loss());
        let mut found = read_pool(&*self.backends.records, derive).await?;
        for (key, value) in keys.iter().zip(values) {
            if let (Key::Inode(ino), None) = (key, &value) {
                *value = found.remove(ino);
            }
        }
        Ok(())
    }

    /// Returns true if the directory of an origin has an index. Otherwise asks the mons for one.
    pub async fn request(&self, map: &ClusterMap, origin: &Origin) -> Result<bool, Error> {
        let wanted = WantedIndex { snapshot: origin.snapshot, dir: origin.ino };
        if map.wanted_indexes().contains(&wanted) {
            return Ok(false);
        }
        if self.read_head(map, origin).await?.is_some() {
            return Ok(true);
        }
        self.backends.mons.change_snapshots(Change::Index(wanted)).await.map(|()| false)
    }

    /// Waits for the index of an origin, for as long as the cluster can write it.
    pub async fn wait_for(&self, maps: &MapWatch, full_pgs: &FullPgs, origin: &Origin) {
        loop {
            let map = maps.current();
            let may_come = check_progress(&map, full_pgs).is_ok();
            if !may_come || !matches!(self.request(&map, origin).await, Ok(false)) {
                return;
            }
            tokio::time::sleep(WAIT_PAUSE).await;
        }
    }

    /// Reads the totals of an origin, if it has an index.
    pub async fn read_head(&self, map: &ClusterMap, origin: &Origin) -> Result<Option<IndexHead>, Error> {
        let source = IndexedDir::of(origin, map.last_loss());
        read_pool(&*self.backends.records, |excerpt| read_head(excerpt, &mut self.cache.borrow_mut(), source)).await
    }

    /// Does as [`Self::request`] for a whole snapshot.
    pub async fn request_whole(&self, map: &ClusterMap, snapshot: &Snapshot) -> Result<bool, Error> {
        match read_pool(&*self.backends.records, |excerpt| origin_of_top(excerpt, snapshot)).await? {
            Some(origin) => self.request(map, &origin).await,
            // An empty directory needs no index.
            None => Ok(true),
        }
    }
}
