//! The requests to the OSDs that truncate or delete the objects of a file (I7, R22).

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::{ObjectId, TrimKind};
use pando_proto::{Ino, Reason};
use pando_rpc::Backoff;

use crate::backends::Objects;
use crate::subtree::{Trim, trims};

/// Number of requests to OSDs at the same time for one file. A request concerns one object, or all objects of the file
/// in a placement group.
const MAX_PARALLEL_TRIMS: usize = 4;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Deletes the data of a file from `record.from` on.
pub(crate) async fn purge(objects: Rc<dyn Objects>, ino: Ino, record: PurgeRecord) {
    if record.object_size == 0 {
        // Pando writes no such record. Without an object size, the objects cannot be found.
        tracing::error!(%ino, "a purge record has no object size: the objects of the file are not deleted");
        return;
    }
    let objects = &objects;
    let trims = trims(record, |indexes| objects.first_index_per_pg(record.pool, ino, indexes));
    let requests = trims.map(|Trim { kind, index, offset }| {
        let object = ObjectId { pool: record.pool, ino: ino.0, index, vintage: None };
        trim(objects, object, record.generation, kind, offset)
    });
    stream::iter(requests).buffer_unordered(MAX_PARALLEL_TRIMS).collect::<()>().await;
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
