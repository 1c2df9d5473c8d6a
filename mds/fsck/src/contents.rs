//! The bytes that a file has lost (R113).
//!
//! A lost object looks like a hole. So an object counts only if its placement group, or that of the inode, has lost
//! data, and only outside the holes that the inode knows (R125).
//! A file with further holes is whole if its objects have as many bytes as were written to it.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::check::body_length;
use pando_mds_core::object_history::{losses_before, written_within};
use pando_mds_core::records::Key;
use pando_mds_core::repair::WrittenBytes;
use pando_proto::generation::count_of;
use pando_proto::mds::InodeRecord;
use pando_proto::osd::{ObjectId, StatResponse};
use pando_proto::{Ino, PgId, PoolId, Reason, Result};

use crate::records::get;
use crate::{PARALLEL_READS, Pools};

/// For a sparse file with more objects, the placement groups are asked which ones exist.
const MAX_UNLISTED: u64 = 256;
/// Objects in one page of such a list. Most of them belong to other files.
const PAGE_OBJECTS: u32 = 64;
/// Bytes of an object in one read.
const READ_BYTES: u64 = 1 << 20;

/// The inode and the vintage of some objects, the end of their data, the bytes in holes, and the earlier losses, and
/// whether the inode may be outdated.
pub(crate) type Identity = (u64, Option<u32>, u64, u64, u64, bool);

/// Returns the size of an inline file, unless its body is whole.
pub(crate) async fn lost_in_body(pools: &Pools, ino: Ino, inode: &InodeRecord) -> Result<u64> {
    let body = get(&pools.records, Key::body_of(ino, inode)).await?;
    let is_whole = body.is_some_and(|body| body_length(&body).is_ok_and(|length| length == inode.size));
    Ok(if is_whole { 0 } else { inode.size })
}

/// The objects of one file, as one reader sees them.
pub(crate) struct Content<'a> {
    pools: &'a Pools,
    map: &'a ClusterMap,
    inode: &'a InodeRecord,
    /// The first object.
    first: ObjectId,
    /// The offset below which objects may have data.
    end: u64,
    /// The inode may be an older copy, whose objects were deleted or replaced since.
    may_be_outdated: bool,
}

impl<'a> Content<'a> {
    /// Takes a file in objects. A reader in a snapshot has a `vintage`.
    pub fn new(pools: &'a Pools, map: &'a ClusterMap, ino: Ino, inode: &'a InodeRecord, vintage: Option<u32>) -> Self {
        let has_lost = |ino: Ino| map.may_have_lost(map.pg_of_shard(ino.shard()), losses_before(inode));
        let may_be_outdated = has_lost(ino) || inode.origin.as_deref().is_some_and(|origin| has_lost(Ino(origin.ino)));
        let (ino, vintage, end) = match inode.origin.as_deref() {
            Some(origin) => (origin.ino, Some(origin.vintage), inode.size),
            None => (ino.0, vintage, inode.size.min(inode.max_size)),
        };
        Self { pools, map, inode, first: ObjectId { pool: inode.pool, ino, index: 0, vintage }, end, may_be_outdated }
    }

    /// Returns values that are equal for two files only if they have lost the same bytes.
    pub fn identity(&self) -> Identity {
        let ObjectId { ino, vintage, .. } = self.first;
        (ino, vintage, self.end, self.inode.hole_bytes, losses_before(self.inode), self.may_be_outdated)
    }

    /// Returns an upper bound for the lost bytes.
    pub async fn lost_bytes(&self) -> Result<u64> {
        // `hole_bytes` is a lower bound.
        let written = self.inode.size.saturating_sub(self.inode.hole_bytes);
        let pool = PoolId(self.first.pool);
        let is_suspect = |pg: PgId| pg.pool == pool && self.map.may_have_lost(pg, losses_before(self.inode));
        let may_lack_bytes = self.may_be_outdated || self.map.pgs_with_losses().any(is_suspect);
        if written == 0 || self.inode.object_size == 0 || !may_lack_bytes {
            return Ok(0);
        }
        let gaps = self.gaps(written).await?;
        if gaps == 0 || self.inode.hole_bytes == 0 {
            return Ok(gaps);
        }
        let objects: Vec<_> = self.stats(self.candidates().await?.into_iter()).try_collect().await?;
        let stored: u64 = objects.iter().map(|(_, stat)| stat.stored_bytes).sum();
        if stored < written {
            return Ok(gaps.min(written - stored));
        }
        let mut found = WrittenBytes::default();
        for (index, stat) in objects {
            self.read_into(&mut found, index, stat).await?;
        }
        Ok(gaps.min(found.lost_of(written)))
    }

    fn count(&self) -> u64 {
        self.end.div_ceil(self.inode.object_size)
    }

    fn object(&self, index: u64) -> ObjectId {
        ObjectId { index, ..self.first }
    }

    fn stats(
        &self,
        indexes: impl Iterator<Item = u64>,
    ) -> impl futures_util::Stream<Item = Result<(u64, StatResponse)>> {
        let stat = async |index| Ok((index, self.pools.within(self.pools.objects.stat(self.object(index))).await?));
        stream::iter(indexes).map(stat).buffered(PARALLEL_READS)
    }

    /// Returns the bytes that placement groups with a loss do not have, up to `limit`.
    async fn gaps(&self, limit: u64) -> Result<u64> {
        let pg_of = |index: u64| self.map.pg_of_object(PoolId(self.first.pool), Ino(self.first.ino), index);
        let object_size = self.inode.object_size;
        let mut indexes = written_within(self.inode, 0..self.end);
        indexes.iter_mut().for_each(|range| *range = range.start / object_size..range.end.div_ceil(object_size));
        // Two ranges may share an object.
        let mut last = None;
        let indexes = indexes.into_iter().flatten().filter(|index| last.replace(*index) != Some(*index));
        let is_suspect =
            |index: &u64| self.may_be_outdated || self.map.may_have_lost(pg_of(*index), losses_before(self.inode));
        let mut stats = std::pin::pin!(self.stats(indexes.filter(is_suspect)));
        let mut gaps = 0;
        while gaps < limit
            && let Some((index, stat)) = stats.try_next().await?
        {
            let start = index * object_size;
            let end = self.end.min(start.saturating_add(object_size));
            // An object of a later generation has the bytes of another content.
            let is_replaced =
                self.first.vintage.is_none() && count_of(stat.generation) > count_of(self.inode.generation);
            let present = if is_replaced { 0 } else { stat.size };
            let missing = written_within(self.inode, end.min(start + present)..end);
            gaps += missing.iter().map(|range| range.end - range.start).sum::<u64>();
        }
        Ok(gaps.min(limit))
    }

    /// Returns the indexes of all objects that may exist.
    async fn candidates(&self) -> Result<Vec<u64>> {
        let mut indexes = Vec::from_iter(0..self.count().min(MAX_UNLISTED));
        if self.count() > MAX_UNLISTED {
            let groups = self.map.pgs.keys().filter(|pg| pg.pool.0 == self.first.pool);
            let lists = stream::iter(groups).map(|pg| self.list(*pg)).buffered(PARALLEL_READS);
            indexes.extend(lists.try_concat().await?);
        }
        Ok(indexes)
    }

    /// Returns the indexes from [`MAX_UNLISTED`] on that a placement group has.
    async fn list(&self, pg: PgId) -> Result<Vec<u64>> {
        let mut indexes = Vec::new();
        loop {
            let after = self.object(indexes.last().copied().unwrap_or(MAX_UNLISTED - 1));
            let (page, has_more) = self.pools.within(self.pools.objects.list(pg, Some(after), PAGE_OBJECTS)).await?;
            let is_own = |object: &&ObjectId| object.ino == self.first.ino && object.index < self.count();
            indexes.extend(page.iter().filter(is_own).map(|object| object.index));
            if !has_more || !page.last().is_some_and(|last| is_own(&last)) {
                return Ok(indexes);
            }
        }
    }

    async fn read_into(&self, found: &mut WrittenBytes, index: u64, stat: StatResponse) -> Result<()> {
        for offset in (0..stat.size).step_by(READ_BYTES as usize) {
            found.add(&self.read(index, stat, offset).await?);
        }
        Ok(())
    }

    async fn read(&self, index: u64, stat: StatResponse, offset: u64) -> Result<Bytes> {
        let read = self.pools.objects.read(self.object(index), stat.generation, offset, READ_BYTES);
        match self.pools.within(read).await {
            // The file has changed, and the caller notices that.
            Err(error) if error.reason == Reason::StaleGeneration => Ok(Bytes::new()),
            data => data,
        }
    }
}
