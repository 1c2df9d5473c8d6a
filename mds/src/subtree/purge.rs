//! Purge: deletion of the objects of unlinked and truncated files (I7, R22, R23). A purge begins when its record `p/`
//! is durable. The record is deleted after the objects.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use pando_mds_core::api::{Change, FollowUp};
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::{ObjectId, TrimKind};
use pando_proto::{Error, Ino, Reason};
use pando_rpc::Backoff;

use super::actor::Subtree;
use super::job::Job;
use super::messages::Event;
use crate::backends::Objects;

/// Number of requests to OSDs at the same time for one file. A request concerns one object, or all objects of the file
/// in a placement group.
const MAX_PARALLEL_TRIMS: usize = 4;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

impl Subtree {
    /// Queues the purges that the takeover found. Interrupted spills are undone in this way too (R24).
    pub(super) fn resume_purges(&mut self, found: Vec<(Ino, PurgeRecord)>) {
        for (ino, record) in found {
            if let Some(change) = self.namespace.claim_purge(ino, &record) {
                self.admit_internal(change);
            }
            let FollowUp::Purge(ino, record) = self.namespace.recover_purge(ino, &record);
            self.purges.add(ino, record);
        }
    }

    /// Queues the purge of a file whose record `p/` is durable.
    pub(super) fn add_purge(&mut self, ino: Ino, record: PurgeRecord) {
        if self.namespace.is_blocked(ino) {
            // The file still exists: operations wait for the purge, or will.
            self.purges.add_urgent(ino, record);
        } else {
            self.purges.add(ino, record);
        }
        self.start_purges();
    }

    /// Makes the purge of a file urgent, because an operation waits for it.
    pub(super) fn prioritize_purge(&mut self, ino: Ino) {
        self.purges.prioritize(ino);
        self.start_purges();
    }

    /// Deletes what a client may have written above the size of the file, before the file grows. Then the operation
    /// runs again (R23).
    pub(super) fn truncate_first(&mut self, job: Job, ino: Ino, change: Change) {
        if self.space().is_lacking_for(&change.writes) {
            return self.fail(job, Error::no_space());
        }
        self.admit_internal(change);
        self.wait_for_inode(job, ino);
    }

    /// Starts purges, up to the limit of those that run at once.
    pub(super) fn start_purges(&mut self) {
        while let Some((ino, record)) = self.purges.start_next() {
            let objects = Rc::clone(&self.backends.objects);
            self.spawn(async move {
                purge(objects, ino, record).await;
                Event::Purged(ino)
            });
        }
    }

    /// Ends a purge. All objects are deleted, or already have a newer generation.
    ///
    /// Operations on the file may run before the deletion of `p/` is durable. Objects that are granted from now on are
    /// in a later batch of the same shard, and the file moves to another subtree only after the deletion.
    pub(super) fn purged(&mut self, ino: Ino) {
        self.purges.ended();
        let change = self.namespace.purge_done(ino);
        self.admit_internal(change);
        self.replies.objects_are_truncated(ino, &mut self.dedup, &mut self.commits);
        self.wake_inode(ino);
        self.start_purges();
    }
}

/// Deletes the data of a file from `record.from` on. The cost depends on the placement groups and on the existing
/// objects, not on `max_size`, so that a sparse file does not delay other purges and is not blocked for long (R23).
async fn purge(objects: Rc<dyn Objects>, ino: Ino, record: PurgeRecord) {
    if record.object_size == 0 {
        // Pando writes no such record. Without an object size, the objects cannot be found.
        tracing::error!(%ino, "a purge record has no object size: the objects of the file are not deleted");
        return;
    }
    let deleted_range = record.from.div_ceil(record.object_size)..record.max_size.div_ceil(record.object_size);
    let truncated = (!record.from.is_multiple_of(record.object_size)).then(|| record.from / record.object_size);
    let first_index_per_pg = objects.first_index_per_pg(record.pool, ino, deleted_range.clone());
    let deletes: Box<dyn Iterator<Item = (TrimKind, u64)>> = match first_index_per_pg {
        Some(first_index_per_pg) => Box::new(first_index_per_pg.into_iter().map(|index| (TrimKind::DeleteFrom, index))),
        None => Box::new(deleted_range.map(|index| (TrimKind::Delete, index))),
    };
    let objects = &objects;
    let trims =
        truncated.map(|index| (TrimKind::Truncate, index)).into_iter().chain(deletes).map(|(kind, index)| async move {
            let object = ObjectId { pool: record.pool, ino: ino.0, index };
            let offset = if kind == TrimKind::Truncate { record.from % record.object_size } else { 0 };
            trim(objects, object, record.generation, kind, offset).await;
        });
    stream::iter(trims).buffer_unordered(MAX_PARALLEL_TRIMS).collect::<()>().await;
}

/// Truncates or deletes objects, and repeats that until it succeeds, because an object that stays is lost space (I7).
///
/// If the object has a higher generation, another owner has done this purge before, and the object contains newer data
/// (R22). The object at the boundary of a truncate keeps the generation of the truncate. By that the OSD recognizes a
/// repetition.
async fn trim(objects: &Rc<dyn Objects>, object: ObjectId, generation: u64, kind: TrimKind, offset: u64) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    while let Err(error) = objects.trim(object, generation, kind, offset).await {
        if error.reason == Reason::StaleGeneration {
            tracing::info!(ino = object.ino, index = object.index, generation, "this purge was done before");
            return;
        }
        tracing::warn!(ino = object.ino, index = object.index, %error, "repeating a purge");
        tokio::time::sleep(backoff.next_pause()).await;
    }
}
