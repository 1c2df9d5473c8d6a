//! The calls that fail because an earlier process of the mount has died (R141).

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fuser::{Errno, FileHandle, RequestId};
use lru::LruCache;
use pando_notes::{Kind, Note, Notes};
use parking_lot::Mutex;

use crate::caller::Processes;
use crate::mounted::Mounted;
use crate::{Result, device, snapshots};

/// The text for the log, and for the end of the mount.
pub const LOSS_MESSAGE: &str = "the process of the mount has died with unsent changes: its log names the files";
/// So many threads are remembered as those of later programs, for so long. The kernel may use their numbers again.
const MAX_LATER_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
const VERDICT_TIME: Duration = Duration::from_secs(1);

/// A crash that has lost changes. Any program that ran at that time may rely on them.
pub struct Loss {
    /// The time of the last request before the crash, since the boot.
    time: Duration,
    later_threads: Mutex<LruCache<u32, Instant>>,
    _note: Note,
}

impl Loss {
    pub fn new(time: Duration, notes: &Notes) -> Self {
        let note = notes.add(Kind::Loss, &[time.as_nanos() as u64]);
        Self { time, later_threads: Mutex::new(LruCache::new(MAX_LATER_THREADS)), _note: note }
    }

    /// Returns true unless the process of a thread has surely begun after the crash.
    fn concerns(&self, processes: &Processes, thread: u32) -> bool {
        if self.later_threads.lock().get(&thread).is_some_and(|time| time.elapsed() < VERDICT_TIME) {
            return false;
        }
        // The thread that has submitted an asynchronous write may have ended. Its open file decides then.
        let is_earlier = !processes.shows(thread) || processes.start_of(thread).is_some_and(|start| start <= self.time);
        if !is_earlier {
            self.later_threads.lock().put(thread, Instant::now());
        }
        is_earlier
    }
}

/// The consequences of earlier crashes.
#[derive(Default)]
pub struct Aftermath {
    pub loss: Option<Loss>,
    /// The files without a name that have lost writes. `/proc` lets programs open them again.
    pub lost_contents: BTreeSet<u64>,
    /// One of the requests that the kernel sends again may be the cause, so they all fail.
    pub fails_repeats: bool,
    /// On a kernel without the resend: the id from which on requests may lack an answer, until the first new one. Else 0.
    pub unanswered_from: AtomicU64,
}

impl Mounted {
    /// Checks a request before its work. Writes check themselves, because those of pages have no program.
    pub fn check_after_crash(&self, operation: &str, id: RequestId, thread: u32) -> Result<()> {
        let unanswered_from = self.aftermath.unanswered_from.load(Ordering::Relaxed);
        if unanswered_from != 0 {
            self.aftermath.unanswered_from.store(0, Ordering::Relaxed);
            self.fail_unanswered(unanswered_from..id.0);
        }
        if device::is_resent(id) {
            self.undo_open(FileHandle(device::first_id(id)));
            // Nobody would repeat these requests, so a failure would keep locks, or lose pages.
            let is_needed = matches!(operation, "release" | "releasedir" | "flush" | "setlk" | "flock" | "write");
            if self.aftermath.fails_repeats && !is_needed {
                return Err(Errno::EIO);
            }
        }
        match operation {
            "fsync" | "fsyncdir" | "syncfs" => self.check_program(thread),
            "fallocate" | "copy_file_range" => self.check_change(id, thread),
            _ if snapshots::is_change(operation) => self.check_change(id, thread),
            _ => Ok(()),
        }
    }

    /// Refuses a change that may have been done already, or that may build on lost ones. Notes the job of any other.
    pub fn check_change(&self, id: RequestId, thread: u32) -> Result<()> {
        if !self.notes.are_kept() {
            return Ok(());
        }
        let mut jobs = self.jobs.lock();
        if jobs.tell(thread) || device::is_resent(id) {
            return Err(Errno::EIO);
        }
        jobs.note_change(thread, &self.notes, || {
            self.waiting.lock().is_empty() && self.connection.last_cache().is_stored()
        });
        drop(jobs);
        self.check_program(thread)
    }

    /// Refuses each use of a file without a name that has lost writes.
    pub fn check_content(&self, ino: u64) -> Result<()> {
        if self.aftermath.lost_contents.contains(&ino) { Err(Errno::EIO) } else { Ok(()) }
    }

    fn check_program(&self, thread: u32) -> Result<()> {
        let is_concerned = self.aftermath.loss.as_ref().is_some_and(|loss| loss.concerns(&self.processes, thread));
        if is_concerned { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Answers those of these requests that an earlier process has read.
    pub fn fail_unanswered(&self, ids: impl Iterator<Item = u64>) {
        let Some(connection) = self.device.get() else { return };
        for id in fail_requests(connection, ids) {
            self.undo_open(FileHandle(id));
        }
    }

    /// Ends an open whose answer has not reached the kernel. Its handle is the id of its request.
    pub fn undo_open(&self, handle: FileHandle) {
        let uses_pages = self.files.get(handle).is_some_and(|open| open.mode.uses_pages)
            || self.directories.get(handle).is_some_and(|open| open.try_lock().is_ok_and(|listing| listing.is_cached));
        let ino = self.files.noted_inode(handle).or(self.directories.noted_inode(handle));
        self.files.remove(handle);
        self.directories.remove(handle);
        if let Some(ino) = ino.filter(|_| uses_pages) {
            self.kernel.pages(|pages| pages.close(ino));
        }
    }
}

/// Answers with EIO, and returns the ids that have waited for that. The kernel refuses all others.
pub fn fail_requests(connection: &std::os::fd::OwnedFd, ids: impl Iterator<Item = u64>) -> Vec<u64> {
    // 0 means a notification, and an odd id an interrupt.
    ids.filter(|id| *id != 0 && id.is_multiple_of(2) && device::answer(connection, *id, Err(Errno::EIO))).collect()
}
