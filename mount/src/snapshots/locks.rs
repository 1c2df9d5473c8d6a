//! The locks on files below `.snapshots`. These files never change, so the locks stay on this mount.

use std::collections::HashMap;
use std::time::Duration;

use fuser::{Errno, FileHandle, LockOwner};
use pando_client::{FileLock, LockKind};
use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Result;
use crate::handles::lock_table::{lock_from_record, lock_to_record};
use crate::requests::locks::LOCK_OF_ANOTHER_OWNER;
use crate::snapshots::call::SnapshotCall;

/// Time between two checks whether a waiting process has got a signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Locked ranges of one file, at most. A living file has the same limit.
const MAX_RANGES: usize = 2048;

/// A lock of fcntl(2), and the open file through which it was taken. It is shared, because only writers get exclusive ones.
type Range = (FileHandle, FileLock);

/// See the [module](self).
#[derive(Default)]
pub struct SnapshotLocks {
    /// The open files that hold a lock of flock(2), by inode.
    held: Mutex<HashMap<u64, Vec<(FileHandle, LockKind)>>>,
    released: Notify,
    /// The locks of fcntl(2), by inode.
    ranges: Mutex<HashMap<u64, Vec<Range>>>,
    records: CrashRecords,
    /// The crash record of each file with locks.
    recorded: Mutex<HashMap<u64, Stored<kinds::SnapshotLocks>>>,
}

/// Returns the ranges after a lock or an unlock. As in Linux, the ranges of one owner merge and split.
fn ranges_after(before: &[Range], handle: FileHandle, mut wanted: FileLock) -> Vec<Range> {
    let is_unlock = wanted.kind() == LockKind::Unspecified;
    let mut after = Vec::new();
    for &(through, held) in before {
        let touches = held.start <= wanted.end.saturating_add(1) && wanted.start <= held.end.saturating_add(1);
        if held.owner != wanted.owner || !touches {
            after.push((through, held));
        } else if is_unlock {
            if held.start < wanted.start {
                after.push((through, FileLock { end: wanted.start - 1, ..held }));
            }
            if held.end > wanted.end {
                after.push((through, FileLock { start: wanted.end + 1, ..held }));
            }
        } else {
            wanted.start = wanted.start.min(held.start);
            wanted.end = wanted.end.max(held.end);
        }
    }
    if !is_unlock {
        after.push((handle, wanted));
    }
    after
}

impl SnapshotLocks {
    pub fn new(records: CrashRecords) -> Self {
        Self { records, ..Self::default() }
    }

    /// Takes over the locks of an earlier process.
    pub fn inherit(&self) {
        for (kinds::SnapshotLocks { ino, locks }, stored) in self.records.adopt() {
            let locks = locks.into_iter().map(lock_from_record);
            let (whole, ranges): (Vec<_>, _) = locks.partition(|(_, lock)| lock.is_flock);
            self.held.lock().insert(ino, whole.into_iter().map(|(handle, lock)| (handle, lock.kind())).collect());
            self.ranges.lock().insert(ino, ranges);
            self.recorded.lock().insert(ino, stored);
        }
    }

    /// Records the present locks of a file.
    fn record(&self, ino: u64) {
        let mut recorded = self.recorded.lock();
        let mut locks = self.ranges.lock().get(&ino).cloned().unwrap_or_default();
        for &(handle, kind) in self.held.lock().get(&ino).into_iter().flatten() {
            locks.push((handle, FileLock { kind: kind.into(), is_flock: true, ..FileLock::default() }));
        }
        if locks.is_empty() {
            recorded.remove(&ino);
            return;
        }
        let locks = locks.into_iter().map(|(handle, lock)| lock_to_record(handle, lock)).collect();
        recorded.insert(ino, self.records.add(&kinds::SnapshotLocks { ino, locks }));
    }

    /// Ends the locks of an open file, after its last use.
    pub fn release(&self, ino: u64, handle: FileHandle) {
        self.release_flock(ino, handle);
        self.release_ranges(ino, |(through, _)| *through == handle);
        self.record(ino);
    }

    fn release_ranges(&self, ino: u64, is_released: impl Fn(&Range) -> bool) {
        let mut files = self.ranges.lock();
        let Some(ranges) = files.get_mut(&ino) else { return };
        ranges.retain(|range| !is_released(range));
        if ranges.is_empty() {
            files.remove(&ino);
        }
    }

    fn set_range(&self, ino: u64, handle: FileHandle, wanted: FileLock) -> Result<()> {
        let mut files = self.ranges.lock();
        let ranges = files.entry(ino).or_default();
        let after = ranges_after(ranges, handle, wanted);
        if after.len() > MAX_RANGES {
            return Err(Errno::ENOLCK);
        }
        *ranges = after;
        Ok(())
    }

    /// Returns the first lock of fcntl(2) that would prevent the wanted one.
    pub fn conflict(&self, ino: u64, wanted: FileLock) -> Option<FileLock> {
        if wanted.kind() != LockKind::Write {
            return None;
        }
        let conflicts =
            |held: &FileLock| held.owner != wanted.owner && held.start <= wanted.end && wanted.start <= held.end;
        self.ranges.lock().get(&ino)?.iter().map(|(_, held)| *held).filter(conflicts).min_by_key(|held| held.start)
    }

    fn release_flock(&self, ino: u64, handle: FileHandle) {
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

impl SnapshotCall {
    /// Ends the locks of fcntl(2) of a process that closes a descriptor.
    pub async fn flush(self, _: FileHandle, owner: LockOwner) -> Result<()> {
        self.state().locks.release_ranges(self.ino, |(_, held)| held.owner == owner.0);
        self.state().locks.record(self.ino);
        // On a mount of one snapshot, the kernel keeps the locks itself. It sends no further such request after ENOSYS.
        if self.state().shows_one() { Err(Errno::ENOSYS) } else { Ok(()) }
    }

    pub async fn test_lock(self, _: FileHandle, wanted: FileLock) -> Result<Option<FileLock>> {
        Ok(self.state().locks.conflict(self.ino, wanted))
    }

    /// Takes, changes or releases a lock on a file in a snapshot.
    pub async fn set_lock(self, handle: FileHandle, wanted: FileLock, waits: bool) -> Result<()> {
        let locks = &self.state().locks;
        // fcntl(2) gives exclusive locks only to writers, so its locks never conflict here.
        if !wanted.is_flock {
            return locks.set_range(self.ino, handle, wanted).map(|()| locks.record(self.ino));
        }
        if wanted.kind() == LockKind::Unspecified {
            locks.release_flock(self.ino, handle);
            locks.record(self.ino);
            return Ok(());
        }
        let mut wait = None;
        loop {
            let released = locks.released.notified();
            if locks.try_lock(self.ino, handle, wanted.kind()) {
                locks.record(self.ino);
                return Ok(());
            }
            // As in Linux, a conversion gives up the earlier lock. So two of them do not wait for each other.
            locks.release_flock(self.ino, handle);
            locks.record(self.ino);
            if !waits {
                return Err(Errno::EAGAIN);
            }
            if self.is_interrupted() {
                return Err(Errno::EINTR);
            }
            wait.get_or_insert_with(|| self.begin_lock_wait(handle, wanted));
            let _ = waiting_for(LOCK_OF_ANOTHER_OWNER, tokio::time::timeout(SIGNAL_CHECK_INTERVAL, released)).await;
        }
    }
}
