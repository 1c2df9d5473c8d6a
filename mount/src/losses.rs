//! [`Losses`]: the programs and files that fail because the mount has lost changes (R141, R167).
//!
//! A loss *stops* sessions (setsid(2)), with all programs that they start later. If the cache has lost changes, those are the
//! sessions that made them. After a crash, the authors are unknown, so all sessions of that time are stopped. A file or
//! directory that has lost changes is *damaged*.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fuser::Errno;
use futures_util::future::BoxFuture;
use lru::LruCache;
use pando_client::internal::{Author, LostChanges};
use pando_client::{Ino, OuterCache};
use pando_crash_records::{CrashRecords, Stored, kinds};
use parking_lot::Mutex;

use crate::kernel_cache::KernelCache;
use crate::requests::caller::Processes;
use crate::starters::Starters;

/// The text for the log, and for the end of the mount.
pub const LOSS_MESSAGE: &str = "the mount has lost changes that it had accepted: its log names the files";
/// The advice after a loss.
pub const LOSS_CURE: &str = "check the files, and run `pando update-mount --accept-loss`";
/// The session of all programs whose own one is unknown, such as those outside the PID namespace of the mount.
pub const UNKNOWN_SESSION: u32 = 0;
/// So many threads are remembered as those of later programs, for so long. The kernel may use their numbers again.
const MAX_LATER_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
const VERDICT_TIME: Duration = Duration::from_secs(1);
/// Time between two searches for stopped sessions that have exited. The kernel may use their numbers again too.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The process that `/proc` hides only if it hides those of other users.
const INIT_PROCESS: u32 = 1;

/// A crash that has lost changes.
struct Crash {
    /// The time of the last request before the crash, since the boot.
    time: Duration,
    /// The sessions that are stopped.
    sessions: BTreeSet<u32>,
    later_threads: Mutex<LruCache<u32, Instant>>,
    _record: Stored<kinds::Loss>,
}

impl Crash {
    /// Returns true unless both the process of a thread and its session have surely begun after the crash.
    fn stops(&self, processes: Processes, thread: u32, session: u32) -> bool {
        if self.later_threads.lock().get(&thread).is_some_and(|time| time.elapsed() < VERDICT_TIME) {
            return false;
        }
        let is_later = session != UNKNOWN_SESSION
            && !self.sessions.contains(&session)
            && processes.start_of(thread).is_some_and(|start| start > self.time);
        if is_later {
            self.later_threads.lock().put(thread, Instant::now());
        }
        !is_later
    }
}

/// See the [module](self). The locks here are taken after that of the cache.
#[derive(Default)]
pub struct Losses {
    records: CrashRecords,
    processes: Processes,
    /// The number of losses so far. While it is 0, no call needs a lock.
    count: AtomicU64,
    crash: std::sync::OnceLock<Crash>,
    /// The sessions whose own changes were lost, each with the number of its last loss.
    stopped: Mutex<BTreeMap<u32, (u64, Stored<kinds::StoppedSession>)>>,
    starters: Starters,
    /// The starters of stopped sessions, until a sync has told them of the loss.
    untold: Mutex<BTreeMap<u32, Stored<kinds::UntoldSession>>>,
    damaged: Mutex<BTreeMap<u64, Stored<kinds::Damaged>>>,
}

impl Losses {
    pub fn new(records: CrashRecords) -> Self {
        Self { records, ..Self::default() }
    }

    /// Returns the number of losses so far.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Stops all processes that began before `time`, and these sessions. Only the first call counts.
    pub fn add_crash(&self, time: Duration, sessions: BTreeSet<u32>) {
        let record = self.records.add(&kinds::Loss { time, sessions: sessions.iter().copied().collect() });
        let later_threads = Mutex::new(LruCache::new(MAX_LATER_THREADS));
        let _ = self.crash.set(Crash { time, sessions, later_threads, _record: record });
        self.count.fetch_add(1, Ordering::Release);
    }

    /// Stops sessions, and marks inodes as damaged.
    pub fn add(&self, sessions: impl IntoIterator<Item = u32>, inodes: impl IntoIterator<Item = u64>) {
        for ino in inodes {
            self.add_damaged(ino);
        }
        let mut stopped = self.stopped.lock();
        let number = self.count() + 1;
        for session in sessions {
            stopped.insert(session, (number, self.records.add(&kinds::StoppedSession { session })));
        }
        self.count.store(number, Ordering::Release);
    }

    /// Does the same as [`add`](Self::add) for a new loss, and logs it. Without authors, all sessions are stopped.
    pub fn report(&self, LostChanges { inodes, mut sessions }: LostChanges) {
        if sessions.is_empty() {
            sessions.extend(self.processes.sessions().into_iter().chain([UNKNOWN_SESSION]));
        }
        let is_new = sessions.iter().any(|session| !self.stopped.lock().contains_key(session));
        if is_new {
            tracing::error!(
                ?sessions,
                "{LOSS_MESSAGE}; these give EIO, and so do all changes from the sessions that made them: {LOSS_CURE}"
            );
        }
        self.add_untold(sessions.iter().flat_map(|session| self.starters.of(*session)));
        self.add(sessions, inodes);
    }

    /// Lets the next sync of the whole mount fail in each of these sessions.
    pub fn add_untold(&self, sessions: impl IntoIterator<Item = u32>) {
        for session in sessions {
            self.untold.lock().entry(session).or_insert_with(|| self.records.add(&kinds::UntoldSession { session }));
        }
    }

    /// Returns true once if the session of a thread has started one whose changes are lost.
    pub fn tell(&self, thread: u32) -> bool {
        self.count() > 0 && self.session_of(thread).is_some_and(|session| self.untold.lock().remove(&session).is_some())
    }

    /// Returns the session of a thread that is about to change something.
    pub fn session_of_author(&self, thread: u32) -> u32 {
        let session = self.session_of(thread).unwrap_or(UNKNOWN_SESSION);
        self.starters.note(self.processes, thread, session);
        session
    }

    /// Notes that a write of mapped pages has failed. The kernel drops them, and their program may never ask for the outcome.
    pub fn note_failed_page(&self, ino: u64, session: u32, errno: Errno) {
        // Nobody can miss the pages of a file that is gone.
        if errno == Errno::ESTALE {
            return;
        }
        if !self.is_damaged(ino) {
            tracing::error!(ino = Ino(ino).shown(), ?errno, "changes through a mapping are lost: write the file again");
        }
        self.report(LostChanges { inodes: vec![ino], sessions: vec![session] });
    }

    /// Marks an inode as damaged. Returns false if it was so already.
    pub fn add_damaged(&self, ino: u64) -> bool {
        self.damaged.lock().insert(ino, self.records.add(&kinds::Damaged { ino })).is_none()
    }

    pub fn is_damaged(&self, ino: u64) -> bool {
        self.count() > 0 && self.damaged.lock().contains_key(&ino)
    }

    /// Notes that a program has emptied a file in order to write it again.
    pub fn end_damage(&self, ino: u64) {
        if self.count() > 0 {
            self.damaged.lock().remove(&ino);
        }
    }

    /// Returns the session of a thread, unless the thread has ended.
    fn session_of(&self, thread: u32) -> Option<u32> {
        if self.processes.shows(thread) { self.processes.session_of(thread) } else { Some(UNKNOWN_SESSION) }
    }

    /// Returns true if a loss has stopped the program of a thread.
    pub fn stops(&self, thread: u32) -> bool {
        if self.count() == 0 {
            return false;
        }
        // The thread that has submitted an asynchronous write may have ended. Its open file decides then.
        let Some(session) = self.session_of(thread) else { return false };
        let is_author = self.stopped.lock().contains_key(&session);
        is_author || self.crash.get().is_some_and(|crash| crash.stops(self.processes, thread, session))
    }

    /// Forgets the stopped and untold sessions whose last process has exited, for as long as the mount runs.
    pub async fn forget_ended_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
            let untold = BTreeSet::from_iter(self.untold.lock().keys().copied());
            if self.stopped.lock().is_empty() && untold.is_empty() || self.processes.process_of(INIT_PROCESS).is_none()
            {
                continue;
            }
            // One search can miss a session whose only process is replaced by a child, so both have to miss it.
            let count = self.count();
            let living = [self.processes.sessions(), self.processes.sessions()];
            let is_living = |session: &u32| *session == UNKNOWN_SESSION || living.iter().any(|it| it.contains(session));
            self.stopped.lock().retain(|session, (loss, _)| *loss > count || is_living(session));
            self.untold.lock().retain(|session, _| !untold.contains(session) || is_living(session));
        }
    }
}

/// The parts of a mount that the client's cache calls.
pub struct MountCallbacks {
    pub kernel: Arc<KernelCache>,
    pub losses: Arc<Losses>,
}

impl OuterCache for MountCallbacks {
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()> {
        Arc::clone(&self.kernel).invalidate(dirs, inodes)
    }

    fn note_loss(&self, lost: LostChanges) {
        self.losses.report(lost);
    }

    fn has_stopped(&self, Author { session, known_losses }: Author) -> bool {
        self.losses.count() > known_losses
            && self.losses.stopped.lock().get(&session).is_some_and(|(loss, _)| *loss > known_losses)
    }
}
