//! Thread that merges tables, in place of fjall's workers.
//!
//! The workers would begin a merge whatever space is free. They do only two for each new table, so new tables pile up.
//! While one of them merges, the other one keeps a core busy with passing a message to itself.

use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Keyspace};

use super::store::{MARKER_BYTES, Store};
use crate::background::BackgroundThread;
use crate::{EngineError, Result};

/// The time between two checks whether a merge is due.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the thread. After a request to stop, it completes its present merge, and begins no further one.
pub(super) fn start(store: Store) -> Result<BackgroundThread> {
    BackgroundThread::start("pando-merge", "merges tables", move |stopped| run(&store, stopped))
}

fn run(store: &Store, stopped: &Receiver<()>) {
    let mut keyspaces = Vec::from(store.keyspaces().map(|keyspace| (keyspace, None)));
    let mut pause = Duration::ZERO;
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = POLL_INTERVAL;
        keyspaces.retain_mut(|(keyspace, tried)| {
            if stopped.try_recv() == Err(TryRecvError::Disconnected) {
                return false;
            }
            match merge_due(store, keyspace, tried) {
                Ok(true) => pause = Duration::ZERO,
                // Each further attempt would fail too, and leave its output on the disk.
                Err(error @ EngineError::Corrupt { .. }) => {
                    tracing::error!(%error, "cannot merge a damaged table: writes will fail soon, so replace this disk");
                    return false;
                }
                // A commit gets the same error, and reports it.
                Ok(false) | Err(_) => {}
            }
            true
        });
    }
}

/// Runs the next merge of a keyspace, if one is due and the disk has space for it. Returns whether it did. `tried` is the
/// version of the keyspace at the last attempt, because the search for a merge visits all tables.
pub(super) fn merge_due(store: &Store, keyspace: &Keyspace, tried: &mut Option<u64>) -> Result<bool> {
    let version = Some(keyspace.tree.current_version().id());
    if version == *tried {
        return Ok(false);
    }
    let merging = store.merging.lock();
    // The reserve is left to deletes, and to the merges for which commits wait.
    let kept_bytes = store.reserve.bytes() + store.database.write_buffer_size() + MARKER_BYTES;
    if store.share_of_free_bytes()? < store.next_merge_bytes(keyspace) + kept_bytes {
        return Ok(false);
    }
    *tried = version;
    store.merge_once(&merging, keyspace, Leveled::default().with_table_target_size(store.table_bytes))
}
