//! One pass of the sweep over all shards (R100).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::leftover;
use pando_mds_core::trash::{Content, doomed, retentions_of};
use pando_proto::generation::vintage_of;
use pando_proto::ids::SWEEP_SUBTREE;
use pando_proto::mds::{PurgeRecord, RemovedNameRecord, Retention, SavedInodeRecord};
use pando_proto::mon::TrashUsage;
use pando_proto::osd::{CommitOutcome, CommitRequest, Record};
use pando_proto::{Epoch, Error, Ino, Reason, ShardId};
use tokio::time::{Instant, sleep, timeout};

use super::Sweep;
use super::ages::Ages;
use crate::purge::purge;

/// Shards that are read at the same time, and records in one page.
const PARALLEL_SHARDS: usize = 4;
const PAGE_RECORDS: u32 = 512;
/// A shard whose page takes longer is left to the next pass, so that the others free their space.
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Files of one page whose objects are deleted at the same time.
const PARALLEL_PURGES: usize = 4;
/// The space that counts for each record, beside the content.
const RECORD_BYTES: u64 = 128;

/// The entries that a pass has left.
#[derive(Debug, Default)]
pub(super) struct Remains {
    /// The content of each trash, by its subtree.
    pub trashes: BTreeMap<u64, TrashUsage>,
    pub ages: Ages,
    /// The time at which the first entry expires.
    pub first_expiry: Option<i64>,
    /// The reason why a shard was left out.
    pub error: Option<Error>,
}

impl Remains {
    fn add(&mut self, retention: &Retention, usage: TrashUsage) {
        let sum = self
            .trashes
            .entry(retention.trash)
            .or_insert(TrashUsage { subtree: retention.trash, ..TrashUsage::default() });
        sum.bytes = sum.bytes.saturating_add(usage.bytes);
        sum.entries += usage.entries;
        self.ages.add(retention.removed_at, usage.bytes.saturating_add(RECORD_BYTES));
        self.first_expiry = Some(self.first_expiry.map_or(retention.expires, |first| first.min(retention.expires)));
    }
}

/// The work for the entries of one page that have ended, in the order of the steps.
#[derive(Default)]
struct Ended {
    /// The saved inodes whose content cannot be deleted in one batch with them.
    dooms: Vec<Record>,
    purges: Vec<(Ino, PurgeRecord)>,
    moved_bodies: BTreeMap<ShardId, Vec<Bytes>>,
    /// The inodes whose content versions may read. They are left to the sweep of the versions (R108).
    leftovers: Vec<Record>,
    /// The keys in the shard of the page.
    deletes: Vec<Bytes>,
}

impl Ended {
    fn add_inode(&mut self, ino: Ino, key: Bytes, saved: SavedInodeRecord) {
        self.deletes.push(key.clone());
        if let Some(inode) = saved.inode.as_ref().filter(|inode| vintage_of(inode.generation) > 0) {
            let leftover = leftover(ino, inode);
            return self.leftovers.extend(leftover.value.map(|value| Record { key: leftover.key.encode(), value }));
        }
        match saved.inode.as_ref().and_then(|inode| Content::of(ino, inode)) {
            None => return,
            Some(Content::Body(body @ Key::Body(_))) => return self.deletes.push(body.encode()),
            Some(Content::Body(body)) => self.moved_bodies.entry(body.shard()).or_default().push(body.encode()),
            Some(Content::Objects(record)) => self.purges.push((ino, record)),
        }
        if !saved.is_doomed {
            self.dooms.push(Record { key, value: doomed(saved) });
        }
    }
}

fn replaced() -> Error {
    Error::new(Reason::NotOwner, "another rank runs the sweep")
}

impl Sweep {
    /// Deletes all entries that have ended. Unless it `is_urgent`, the pass takes at most half of the time of a shard.
    pub(super) async fn pass(&self, is_urgent: bool) -> Remains {
        let remains = RefCell::<Remains>::default();
        let sweep_page = async |shard: ShardId, from: Bytes| {
            let (page, next) = self.deps.backends.records.scan(shard, from, Key::trash().1, PAGE_RECORDS).await?;
            let ended = self.sort(shard, page, &mut remains.borrow_mut());
            self.delete(shard, ended).await.map(|()| next)
        };
        let sweep_shard = async |shard: ShardId| {
            let mut start = Some(Key::trash().0);
            while let Some(from) = start.take() {
                let began = Instant::now();
                let late = |_| Err(Error::new(Reason::Unavailable, "a placement group does not answer"));
                match timeout(PAGE_TIMEOUT, sweep_page(shard, from)).await.unwrap_or_else(late) {
                    Ok(next) => start = next,
                    Err(error) => remains.borrow_mut().error = Some(error),
                }
                if start.is_some() && !is_urgent {
                    sleep(began.elapsed()).await;
                }
            }
        };
        stream::iter(self.deps.map.current().used_shards()).for_each_concurrent(PARALLEL_SHARDS, sweep_shard).await;
        remains.into_inner()
    }

    /// Counts the records that stay, and returns the work for the others. A record that cannot be read stays for `fsck`.
    fn sort(&self, shard: ShardId, page: Vec<(Bytes, Bytes)>, remains: &mut Remains) -> Ended {
        let map = self.deps.map.current();
        let now = self.clock.wall_nanos();
        let mut ended = Ended::default();
        for (key, value) in page {
            match Key::decode(shard, &key) {
                Some(Key::RemovedName(..)) => {
                    let Ok(RemovedNameRecord { retention: Some(retention), .. }) = decode_record(&value) else {
                        continue;
                    };
                    match map.trash_keeps(&retention, now) {
                        true => remains.add(&retention, TrashUsage { entries: 1, ..TrashUsage::default() }),
                        false => ended.deletes.push(key),
                    }
                }
                Some(Key::SavedInode(ino)) => {
                    let Ok(saved) = decode_record::<SavedInodeRecord>(&value) else { continue };
                    let Some(inode) = saved.inode.as_ref().filter(|inode| inode.retention.is_some()) else { continue };
                    let bytes = inode.size.saturating_sub(inode.hole_bytes);
                    let lasting = retentions_of(inode).find(|it| !saved.is_doomed && map.trash_keeps(it, now)).copied();
                    match lasting {
                        Some(retention) => remains.add(&retention, TrashUsage { bytes, ..TrashUsage::default() }),
                        None => ended.add_inode(ino, key, saved),
                    }
                }
                _ => {}
            }
        }
        ended
    }

    /// Dooms the inodes, deletes their contents, and only then their records (I7).
    async fn delete(&self, shard: ShardId, ended: Ended) -> Result<(), Error> {
        self.commit(shard, ended.dooms, Vec::new()).await?;
        let purges =
            stream::iter(ended.purges).map(|(ino, record)| purge(Rc::clone(&self.deps.backends.objects), ino, record));
        purges.buffer_unordered(PARALLEL_PURGES).collect::<()>().await;
        for (other, bodies) in ended.moved_bodies {
            self.commit(other, Vec::new(), bodies).await?;
        }
        self.commit(shard, ended.leftovers, ended.deletes).await
    }

    /// Refuses the later batches of earlier sweeps in a shard. Returns the epoch of this one.
    pub(super) async fn fence(&self, shard: ShardId) -> Result<Epoch, Error> {
        let epoch = self.epoch(&self.deps.map.current()).ok_or_else(replaced)?;
        if self.fences.borrow().get(&shard) != Some(&epoch) {
            self.deps.backends.records.raise_fence(shard, SWEEP_SUBTREE, epoch).await?;
            self.fences.borrow_mut().insert(shard, epoch);
        }
        Ok(epoch)
    }

    pub(super) async fn commit(&self, shard: ShardId, puts: Vec<Record>, deletes: Vec<Bytes>) -> Result<(), Error> {
        if puts.is_empty() && deletes.is_empty() {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        let epoch = self.fence(shard).await?;
        let records = &self.deps.backends.records;
        let map = self.deps.map.current();
        self.last_batch.set(self.last_batch.get() + 1);
        let request = CommitRequest {
            shard: shard.0.into(),
            subtree: SWEEP_SUBTREE.0,
            epoch: epoch.0,
            batch: self.last_batch.get(),
            puts,
            deletes,
            map_epoch: map.epoch.0,
            // I9: each batch of the sweep leads to free space.
            uses_reserve: true,
        };
        (records.commit(request).await?.outcome() == CommitOutcome::Done).then_some(()).ok_or_else(replaced)
    }
}
