//! Requests about file locks (R49). The cluster decides; the mount waits, and releases locks when files are closed.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use fuser::{Errno, FileHandle, LockOwner};
use pando_client::{Caller, FileLock, LockKind};
use pando_crash_records::kinds;
use pando_rpc::{Backoff, waiting_for};

use crate::Result;
use crate::handles::lock_table::{FileLocks, Holder, lock_to_record};
use crate::requests::call::Call;
use crate::requests::convert::errno;

/// The label of the wait for a lock.
pub const LOCK_OF_ANOTHER_OWNER: &str = "a lock of another owner";
/// Time for which a request waits for the release of a lock whose file may be closed on another mount. close(2) returns
/// before the kernel reports the end of an open file.
pub const RELEASE_TIME: Duration = Duration::from_millis(500);
/// Bounds of the pause between two attempts of a waiting lock. An unlock on this mount ends the pause.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The last byte of a lock that reaches to the end of the file.
pub const END_OF_FILE: u64 = i64::MAX as u64;

/// The lock of another owner that prevents a request.
struct Conflict {
    held: FileLock,
    is_of_this_mount: bool,
}

impl Conflict {
    /// Returns true if the release of the lock may be on its way. Releases on this mount precede the request.
    fn may_end_soon(&self, began: Instant) -> bool {
        self.held.may_be_closed && !self.is_of_this_mount && began.elapsed() < RELEASE_TIME
    }
}

impl Call {
    /// Returns a lock that prevents the wanted one.
    pub async fn test_lock(self, handle: FileHandle, wanted: FileLock) -> Result<Option<FileLock>> {
        if let Some(locks) = self.mount.locks.get(self.ino) {
            // Earlier releases come first.
            drop(locks.holders.lock().await);
        }
        let began = Instant::now();
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        while let Some(conflict) = self.request_lock(handle, wanted, true).await? {
            if !conflict.may_end_soon(began) {
                // The number of a process on another machine means nothing here.
                let pid = if conflict.is_of_this_mount { conflict.held.pid } else { 0 };
                return Ok(Some(FileLock { pid, end: conflict.held.end.min(END_OF_FILE), ..conflict.held }));
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
        Ok(None)
    }

    /// Takes, changes or releases a lock.
    pub async fn set_lock(self, handle: FileHandle, wanted: FileLock, waits: bool) -> Result<()> {
        let locks = self.mount.locks.get_or_add(self.ino);
        let began = Instant::now();
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut wait = None;
        loop {
            let changed = locks.changed.notified();
            let Some(conflict) = self.try_lock(&locks, handle, wanted).await? else {
                drop(wait);
                if wanted.kind() == LockKind::Write {
                    // The lock is taken in any case.
                    let _ = Box::pin(self.update_kernel_size(handle)).await;
                }
                return Ok(());
            };
            if !waits && !conflict.may_end_soon(began) {
                return Err(Errno::EAGAIN);
            }
            if waits && self.is_interrupted() {
                return Err(Errno::EINTR);
            }
            if waits {
                wait.get_or_insert_with(|| self.begin_lock_wait(handle, wanted));
            }
            let _ = waiting_for(LOCK_OF_ANOTHER_OWNER, tokio::time::timeout(backoff.next_pause(), changed)).await;
        }
    }

    /// Notes that the request waits for the lock of another owner, so that a later process can go on with it.
    pub fn begin_lock_wait(&self, handle: FileHandle, wanted: FileLock) -> impl Sized {
        let wanted = lock_to_record(handle, wanted);
        let record = kinds::LockWait { request: self.id.0, thread: self.pid, ino: self.ino, wanted };
        self.mount.locks.begin_wait(self.id, self.mount.records.add(&record))
    }

    async fn request_lock(&self, handle: FileHandle, wanted: FileLock, is_test: bool) -> Result<Option<Conflict>> {
        let (open, file) = self.file(handle).await?;
        // Without a flush, the mount cannot announce the close later.
        let wanted = FileLock { may_be_closed: !open.mode.is_flushed, ..wanted };
        let conflict = file.lock(wanted, is_test).await.map_err(errno)?;
        Ok(conflict.map(|held| Conflict { held, is_of_this_mount: held.client_id == file.cache().client().id().0 }))
    }

    async fn try_lock(&self, locks: &FileLocks, handle: FileHandle, wanted: FileLock) -> Result<Option<Conflict>> {
        let mut holders = locks.holders.lock().await;
        let holder = Holder { owner: LockOwner(wanted.owner), is_flock: wanted.is_flock, handle };
        // The holder is recorded first, because the request may take effect after the caller was killed.
        if !holders.iter().any(|(other, _)| *other == holder) {
            let lock = kinds::LockChange { ino: self.ino, owner: wanted.owner, is_flock: wanted.is_flock };
            holders.push((holder, self.mount.records.add(&kinds::LockHolder { lock, handle: handle.0 })));
        }
        if let Some(conflict) = self.request_lock(handle, wanted, false).await? {
            return Ok(Some(conflict));
        }
        let ends_all = (wanted.kind(), wanted.start, wanted.end) == (LockKind::Unspecified, 0, END_OF_FILE);
        if let Some(open) = self.mount.files.get(handle) {
            let session = if ends_all { 0 } else { open.last_file().cache().client().id().0 };
            self.mount.files.set_locked_in(handle, session);
        }
        holders.retain(|(other, _)| !ends_all || *other != holder);
        locks.changed.notify_waiters();
        Ok(None)
    }

    /// Marks the locks that end with an open file, because one of its descriptors is closed, perhaps the last one.
    pub async fn announce_close(&self, handle: FileHandle) {
        let Some(locks) = self.mount.locks.get(self.ino) else { return };
        let holders = locks.holders.lock().await;
        for (holder, _) in holders.iter().filter(|(holder, _)| holder.handle == handle) {
            let lock = FileLock { owner: holder.owner.0, is_flock: holder.is_flock, ..FileLock::default() };
            // Without the mark, the lock only ends a moment later for other mounts.
            let _ = self.mount.connection.cache().await.inode(self.ino, Caller::default()).announce_close(lock).await;
        }
    }

    /// Releases all locks of some holders. The work continues if the request ends early.
    pub async fn release_locks(&self, is_released: impl Fn(&Holder) -> bool + Send + Sync + 'static) {
        let Some(locks) = self.mount.locks.get(self.ino) else { return };
        let mount = Arc::clone(&self.mount);
        let ino = self.ino;
        let mut releasing = Box::pin(async move {
            let mut holders = locks.holders.lock().await;
            for (Holder { owner, is_flock, .. }, _record) in
                holders.extract_if(.., |(holder, _)| is_released(holder)).collect::<Vec<_>>()
            {
                // The close of a file that was only read may be noticed late, when the owner has new locks.
                if holders.iter().any(|(other, _)| (other.owner, other.is_flock) == (owner, is_flock)) {
                    continue;
                }
                let unlock = FileLock { owner: owner.0, is_flock, end: END_OF_FILE, ..FileLock::default() };
                // The call fails only if the file or the session has ended, and with it the lock.
                let _ = mount.connection.cache().await.inode(ino, Caller::default()).lock(unlock, false).await;
            }
            drop(holders);
            locks.changed.notify_waiters();
            drop(locks);
            mount.locks.forget_if_unused(ino);
        });
        // The first poll queues the work before later requests of the kernel.
        if releasing.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            let _ = pando_rpc::spawn(releasing).await;
        }
    }
}
