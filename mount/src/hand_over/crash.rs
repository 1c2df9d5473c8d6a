//! The calls that fail because an earlier process of the mount has died, or after another loss of changes (R141, R167).
//!
//! [`Losses`] knows the stopped programs and the damaged files. A stopped program changes nothing, and does not list a
//! directory that has lost entries. No program can use the content of a damaged file.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fuser::{Errno, FileHandle, RequestId};
use rustix::time::{ClockId, clock_gettime};

use crate::Result;
use crate::hand_over::device;
use crate::losses::Losses;
use crate::mounted::Mounted;
use crate::requests::call::{Call, Rights};
use crate::requests::operation::Operation;

/// Returns the clock by which the kernel counts the start of a process.
pub fn time_since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// The consequences of earlier crashes and losses.
pub struct Aftermath {
    pub losses: Arc<Losses>,
    /// The files without a name that have lost writes. `/proc` lets programs open them again.
    pub lost_contents: BTreeSet<u64>,
    /// One of the requests that the kernel sends again may be the cause, so they all fail.
    pub fails_repeats: bool,
    /// On a kernel without the resend: the id from which on requests may lack an answer, until the first new one. Else 0.
    pub unanswered_from: AtomicU64,
}

impl Aftermath {
    pub fn new(losses: Arc<Losses>) -> Self {
        Self { losses, lost_contents: BTreeSet::new(), fails_repeats: false, unanswered_from: AtomicU64::new(0) }
    }

    /// Returns true if the mount has lost changes, and nobody has accepted that.
    pub fn has_loss(&self) -> bool {
        self.losses.count() > 0
    }
}

impl Mounted {
    /// Checks a request before its work. Writes check themselves, because those of pages have no program.
    pub fn check_after_crash(&self, operation: Operation, id: RequestId, thread: u32, ino: u64) -> Result<()> {
        use Operation::*;
        let unanswered_from = self.aftermath.unanswered_from.load(Ordering::Relaxed);
        if unanswered_from != 0 {
            self.aftermath.unanswered_from.store(0, Ordering::Relaxed);
            self.fail_unanswered(unanswered_from..id.0);
        }
        if device::is_resent(id) {
            self.undo_open(FileHandle(device::first_id(id)));
            if self.aftermath.fails_repeats {
                match operation {
                    // Nobody would repeat these requests, so a failure would keep locks, or lose pages.
                    Release | Releasedir | Flush | Setlk | Flock | Write => {}
                    // EIO would detach mounts (see `fail_requests`), and after EINTR the program would repeat it.
                    Lookup => return Err(Errno::ENOMEM),
                    Getattr | Statx | Setattr | Readlink | Mknod | Mkdir | Symlink | Link | Create | Tmpfile
                    | Unlink | Rmdir | Rename | Open | Read | Fsync | Fallocate | CopyFileRange | Lseek | Opendir
                    | Readdir | Fsyncdir | Setxattr | Getxattr | Listxattr | Removexattr | Getlk | Syncfs | Statfs => {
                        return Err(Errno::EIO);
                    }
                }
            }
        }
        match operation {
            Fsyncdir | Syncfs => self.check_program(thread),
            Fsync => self.check_program(thread).and(self.check_damage(ino)),
            Opendir | Readdir if self.is_damaged(ino) => self.check_program(thread),
            Read | Lseek => self.check_damage(ino),
            CopyFileRange => self.check_write(id, thread, ino).inspect_err(|_| self.note_unfinished(ino)),
            // `Call::fallocate` and `Call::unlink` know the file.
            Fallocate => Ok(()),
            Unlink => Self::check_change(id),
            Mknod | Mkdir | Symlink | Link | Create | Tmpfile | Rmdir | Rename | Setattr | Setxattr | Removexattr => {
                Self::check_change(id).and_then(|()| self.check_program(thread))
            }
            Lookup | Getattr | Statx | Readlink | Open | Write | Flush | Release | Opendir | Readdir | Releasedir
            | Statfs | Getxattr | Listxattr | Getlk | Setlk | Flock => Ok(()),
        }
    }

    /// Refuses a change that may have been done already.
    fn check_change(id: RequestId) -> Result<()> {
        if device::is_resent(id) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Refuses a write that may have been done already, or that may build on lost changes.
    pub fn check_write(&self, id: RequestId, thread: u32, ino: u64) -> Result<()> {
        Self::check_change(id)?;
        self.check_program(thread)?;
        self.check_damage(ino)
    }

    /// Marks a file as damaged whose program cannot finish it. That program may remove it then.
    fn note_unfinished(&self, ino: u64) {
        if self.aftermath.has_loss() && self.aftermath.losses.add_damaged(ino) {
            let ino = self.numbers.get(ino);
            tracing::error!(ino, "a program could not finish a file after the loss, so that gives EIO too: check it");
        }
    }

    /// Refuses each use of a file without a name that has lost writes.
    pub fn check_content(&self, ino: u64) -> Result<()> {
        if self.aftermath.lost_contents.contains(&ino) { Err(Errno::EIO) } else { Ok(()) }
    }

    pub fn is_damaged(&self, ino: u64) -> bool {
        self.aftermath.losses.is_damaged(ino)
    }

    pub fn check_damage(&self, ino: u64) -> Result<()> {
        if self.is_damaged(ino) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Notes that a program has emptied a file in order to write it again.
    pub fn end_damage(&self, ino: u64) {
        self.aftermath.losses.end_damage(ino);
    }

    /// Refuses a call of a program that a loss has stopped.
    pub fn check_program(&self, thread: u32) -> Result<()> {
        if self.aftermath.losses.stops(thread) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Answers those of these requests that an earlier process has read, and has not begun.
    fn fail_unanswered(&self, ids: impl Iterator<Item = u64>) {
        let Some(connection) = self.device.get() else { return };
        for id in fail_requests(connection, ids, &BTreeSet::new()) {
            self.undo_open(FileHandle(id));
        }
    }

    /// Ends an open whose answer has not reached the kernel. Its handle is the id of its request.
    pub fn undo_open(&self, handle: FileHandle) {
        let uses_pages = self.files.get(handle).is_some_and(|open| open.mode.uses_pages)
            || self.directories.get(handle).is_some_and(|open| open.try_lock().is_ok_and(|listing| listing.is_cached));
        let ino = self.files.record(handle).map(|it| it.ino).or(self.directories.record(handle).map(|it| it.ino));
        self.files.remove(handle);
        self.directories.remove(handle);
        if let Some(ino) = ino.filter(|_| uses_pages) {
            self.kernel.pages(|pages| pages.close(ino));
        }
    }
}

impl Call {
    /// Handles a refused write. A file that is empty or `is_output` is unfinished. A database or a log stays as it is.
    pub async fn note_refused_write(&self, is_output: bool) {
        if !self.mount.aftermath.has_loss() {
            return;
        }
        let cache = self.mount.connection.cache().await;
        let found = cache.inode(self.ino, self.caller(Rights::Ids)).metadata().await;
        if is_output || !found.is_ok_and(|found| !found.value.is_empty()) {
            self.mount.note_unfinished(self.ino);
        }
    }
}

/// Fails requests, and returns the ids that have waited for that. The kernel refuses all others.
///
/// The requests in `begun` may have had an effect, and get EIO. All others get EINTR, because they may be lookups: after any
/// error but that and ENOMEM, Linux drops the name, and detaches all mounts below it.
pub fn fail_requests(connection: &OwnedFd, ids: impl Iterator<Item = u64>, begun: &BTreeSet<u64>) -> Vec<u64> {
    let fail =
        |id: &u64| device::answer(connection, *id, Err(if begun.contains(id) { Errno::EIO } else { Errno::EINTR }));
    // 0 means a notification, and an odd id an interrupt.
    ids.filter(|id| *id != 0 && id.is_multiple_of(2)).filter(fail).collect()
}
