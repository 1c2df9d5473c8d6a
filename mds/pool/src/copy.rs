//! Copy of one shard from one store to another (R51).
//!
//! The copy commits batches as [`MIGRATION_SUBTREE`]. So the fence of this id refuses late batches of earlier migrations.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::ids::MIGRATION_SUBTREE;
use pando_proto::osd::{CommitOutcome, CommitRequest, Record};
use pando_proto::{Epoch, Error, Reason, Result, ShardId};

use crate::RecordStore;

/// The range of the keys of fences.
const FENCES_START: Bytes = Bytes::from_static(b"f");
const FENCES_END: Bytes = Bytes::from_static(b"g");
/// Number of attempts for one shard. Only a batch that was sent before the migration can spoil an attempt.
const MAX_ATTEMPTS: usize = 10;

type Records = BTreeMap<Bytes, Bytes>;

/// The copy of one shard.
pub(crate) struct ShardCopy<'a> {
    pub source: &'a RecordStore,
    pub destination: &'a RecordStore,
    pub shard: ShardId,
    /// The version of the stores with which the migration began.
    pub epoch: Epoch,
    /// The number of the last batch.
    pub batch: u64,
    /// This function gets the number of records of each copied page.
    pub progress: &'a dyn Fn(usize),
}

impl ShardCopy<'_> {
    /// Makes the records and fences of the destination equal to those of the source.
    pub async fn run(mut self) -> Result<()> {
        self.destination.raise_fence(self.shard, MIGRATION_SUBTREE, self.epoch).await?;
        for _ in 0..MAX_ATTEMPTS {
            let fences = self.fences(self.source).await?;
            self.commit_difference(&fences, self.fences(self.destination).await?).await?;
            self.copy_range(Bytes::new(), FENCES_START).await?;
            self.copy_range(FENCES_END, Bytes::new()).await?;
            // Each batch changes a fence. So equal fences prove that no late batch has entered either store.
            if self.fences(self.source).await? == fences && self.fences(self.destination).await? == fences {
                return Ok(());
            }
        }
        Err(Error::new(Reason::Internal, format!("{} changes during its copy: update all ranks", self.shard)))
    }

    /// Returns the fences of all subtrees.
    async fn fences(&self, store: &RecordStore) -> Result<Records> {
        let mut fences: Records = match store {
            RecordStore::Database(database) => database.fences(self.shard).await?.into_iter().collect(),
            RecordStore::Osds(_) => store.scan_all(self.shard, FENCES_START, FENCES_END).await?.into_iter().collect(),
        };
        fences.retain(|key, _| !key.ends_with(&MIGRATION_SUBTREE.0.to_be_bytes()));
        Ok(fences)
    }

    /// Copies a range. Both stores decide where the next page starts, so this is no stream of [`Pages`](crate::Pages).
    async fn copy_range(&mut self, start: Bytes, end: Bytes) -> Result<()> {
        let mut start = Some(start);
        while let Some(from) = start {
            let (wanted, next) = self.source.scan(self.shard, from.clone(), end.clone(), 0).await?;
            let until = next.clone().unwrap_or_else(|| end.clone());
            let (present, earlier) = self.destination.scan(self.shard, from, until, 0).await?;
            // This step ends where the shorter one of both pages does.
            start = earlier.or(next);
            let wanted: Records =
                wanted.into_iter().filter(|(key, _)| start.as_ref().is_none_or(|next| key < next)).collect();
            self.commit_difference(&wanted, present.into_iter().collect()).await?;
            (self.progress)(wanted.len());
        }
        Ok(())
    }

    async fn commit_difference(&mut self, wanted: &Records, mut present: Records) -> Result<()> {
        if *wanted == present {
            return Ok(());
        }
        let changed = wanted.iter().filter(|(key, value)| present.remove(*key).as_ref() != Some(value));
        let puts = changed.map(|(key, value)| Record { key: key.clone(), value: value.clone() }).collect();
        self.batch += 1;
        let request = CommitRequest {
            shard: self.shard.0.into(),
            subtree: MIGRATION_SUBTREE.0,
            epoch: self.epoch.0,
            batch: self.batch,
            puts,
            deletes: present.into_keys().collect(),
            ..CommitRequest::default()
        };
        match self.destination.commit(&request).await?.outcome() {
            CommitOutcome::Done => Ok(()),
            _ => Err(Error::new(Reason::InUse, "another migration has started")),
        }
    }
}
