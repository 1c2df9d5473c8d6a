//! The locks of flock(2) on files below `.snapshots`. These files never change, so the locks stay on this mount.

use std::collections::HashMap;
use std::time::Duration;

use fuser::{Errno, FileHandle};
use pando_client::{FileLock, LockKind};
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Result;
use crate::call::Call;
use crate::locks::LOCK_OF_ANOTHER_OWNER;

/// Time between two checks whether a waiting process has got a signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// See the [module](self).
#[derive(Default)]
pub struct SnapshotLocks {
    /// The open files that hold a lock, by inode.
    held: Mutex<HashMap<u64, Vec<(FileHandle, LockKind)>>>,
    released: Notify,
}

impl SnapshotLocks {
    pub fn release(&self, ino: u64, handle: FileHandle) {
        let mut held = self.held.lock();
        let Some(holders) = held.get_mut(&ino) else { return };
        let count = holders.len();
        holders.retain(|(holder, _)| *holder != handle);
        if holders.len() < count {
            self.released.notify_waiters();
        }
        if holders.is_empty() {
            held.remove(&ino);
        }
    }

    /// Takes or changes the lock of an open file. Returns false after a conflict.
    fn try_lock(&self, ino: u64, handle: FileHandle, kind: LockKind) -> bool {
        let mut held = self.held.lock();
        let holders = held.entry(ino).or_default();
        let conflicts = |other: LockKind| kind == LockKind::Write || other == LockKind::Write;
        if holders.iter().any(|(holder, other)| *holder != handle && conflicts(*other)) {
            return false;
        }
        holders.retain(|(holder, _)| *holder != handle);
        holders.push((handle, kind));
        self.released.notify_waiters();
        true
    }
}

impl Call {
    /// Takes, changes or releases a lock on a file in a snapshot.
    pub async fn lock_in_snapshot(&self, handle: FileHandle, wanted: FileLock, waits: bool) -> Result<()> {
        let locks = &self.mount.snapshot_locks;
        // fcntl(2) gives exclusive locks only to writers, so its locks never conflict here.
        if !wanted.is_flock {
            return Ok(());
        }
        if wanted.kind() == LockKind::Unspecified {
            locks.release(self.ino, handle);
            return Ok(());
        }
        loop {
            let released = locks.released.notified();
            if locks.try_lock(self.ino, handle, wanted.kind()) {
                return Ok(());
            }
            // As in Linux, a conversion gives up the earlier lock. So two of them do not wait for each other.
            locks.release(self.ino, handle);
            if !waits {
                return Err(Errno::EAGAIN);
            }
            if self.is_interrupted() {
                return Err(Errno::EINTR);
            }
            let _ = waiting_for(LOCK_OF_ANOTHER_OWNER, tokio::time::timeout(SIGNAL_CHECK_INTERVAL, released)).await;
        }
    }
}
