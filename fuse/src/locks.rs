//! Requests about file locks (R49). The cluster decides; the mount waits, and releases locks when files are closed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use fuser::{Errno, FileHandle, LockOwner};
use pando_client::{Caller, FileLock, LockKind};
use tokio::sync::Notify;

use crate::call::Call;
use crate::convert::errno;
use crate::{Result, lock};

/// Bounds of the pause between two attempts of a waiting lock. An unlock on this mount ends the pause.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The last byte of a lock that reaches to the end of the file.
pub const END_OF_FILE: u64 = i64::MAX as u64;

/// An owner that may have locks on a file, and the open file through which it took them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    pub owner: LockOwner,
    pub is_flock: bool,
    pub handle: FileHandle,
}

#[derive(Default)]
struct FileLocks {
    /// The mutex also keeps the requests in their order. The kernel does not wait for the release of an open file.
    holders: tokio::sync::Mutex<Vec<Holder>>,
    changed: Notify,
}

/// The files on which programs of this mount may have locks.
#[derive(Default)]
pub struct Locks(Mutex<HashMap<u64, Arc<FileLocks>>>);

impl Locks {
    pub fn has(&self, ino: u64) -> bool {
        lock(&self.0).contains_key(&ino)
    }

    fn forget_if_unused(&self, ino: u64) {
        let mut files = lock(&self.0);
        let is_empty = |file: &Arc<FileLocks>| file.holders.try_lock().is_ok_and(|holders| holders.is_empty());
        if files.get(&ino).is_some_and(|file| Arc::strong_count(file) == 1 && is_empty(file)) {
            files.remove(&ino);
        }
    }
}

impl Call {
    /// Returns a lock that prevents the wanted one.
    pub async fn test_lock(self, handle: FileHandle, wanted: Result<FileLock>) -> Result<Option<FileLock>> {
        let (_, file) = self.file(handle).await?;
        let conflict = file.inode().lock(wanted?, true).await.map_err(errno)?;
        // The number of a process on another machine means nothing here.
        let pid_of = |held: &FileLock| if held.client_id == file.cache().client().id().0 { held.pid } else { 0 };
        Ok(conflict.map(|held| FileLock { pid: pid_of(&held), end: held.end.min(END_OF_FILE), ..held }))
    }

    /// Takes, changes or releases a lock.
    pub async fn set_lock(self, handle: FileHandle, wanted: Result<FileLock>, waits: bool) -> Result<()> {
        let (wanted, mut pause) = (wanted?, MIN_RETRY_DELAY);
        let locks = Arc::clone(lock(&self.mount.locks.0).entry(self.ino).or_default());
        loop {
            let changed = locks.changed.notified();
            match self.try_lock(&locks, handle, wanted).await {
                Err(Errno::EAGAIN) if self.is_interrupted() && waits => return Err(Errno::EINTR),
                Err(Errno::EAGAIN) if waits => drop(tokio::time::timeout(pause, changed).await),
                outcome => return outcome,
            }
            pause = (pause * 2).min(MAX_RETRY_DELAY);
        }
    }

    async fn try_lock(&self, locks: &FileLocks, handle: FileHandle, wanted: FileLock) -> Result<()> {
        let mut holders = locks.holders.lock().await;
        let (open, file) = self.file(handle).await?;
        let holder = Holder { owner: LockOwner(wanted.owner), is_flock: wanted.is_flock, handle };
        // The holder is noted first, because the request may take effect after the caller was killed.
        if !holders.contains(&holder) {
            holders.push(holder);
        }
        if file.inode().lock(wanted, false).await.map_err(errno)?.is_some() {
            return Err(Errno::EAGAIN);
        }
        let ends_all = (wanted.kind(), wanted.start, wanted.end) == (LockKind::Unspecified, 0, END_OF_FILE);
        open.set_has_locks(!ends_all);
        holders.retain(|other| !ends_all || *other != holder);
        locks.changed.notify_waiters();
        Ok(())
    }

    /// Releases all locks of some holders. The work continues if the request ends early.
    pub async fn release_locks(&self, is_released: impl Fn(&Holder) -> bool + Send + Sync + 'static) {
        let Some(locks) = lock(&self.mount.locks.0).get(&self.ino).cloned() else { return };
        let (mount, ino) = (Arc::clone(&self.mount), self.ino);
        let mut releasing = Box::pin(async move {
            let mut holders = locks.holders.lock().await;
            for Holder { owner, is_flock, .. } in
                holders.extract_if(.., |holder| is_released(holder)).collect::<Vec<_>>()
            {
                // The close of a file that was only read may be noticed late, when the owner has new locks.
                if holders.iter().any(|other| (other.owner, other.is_flock) == (owner, is_flock)) {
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
            let _ = tokio::spawn(releasing).await;
        }
    }
}
