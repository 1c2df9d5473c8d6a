//! [`Starters`]: the sessions above those that change something (R167).
//!
//! A script may run its writer in another session, as sudo(8) and script(1) do, and then end with `sync DIR`. That has to
//! fail if the changes of the writer are lost. The writer may have exited by then, so its first change notes its starters.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;
use smart_default::SmartDefault;

use crate::losses::UNKNOWN_SESSION;
use crate::requests::caller::Processes;

/// So many sessions are remembered. Each is looked up again after this time, because the kernel reuses numbers.
const MAX_SESSIONS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The most processes above a thread that count.
const MAX_ANCESTORS: usize = 256;

/// See the [module](self).
#[derive(SmartDefault)]
pub struct Starters {
    /// The session of the last change. Its further changes need no lock.
    #[default(AtomicU32::new(UNKNOWN_SESSION))]
    last: AtomicU32,
    #[default(Mutex::new(LruCache::new(MAX_SESSIONS)))]
    by_session: Mutex<LruCache<u32, (Instant, BTreeSet<u32>)>>,
}

impl Starters {
    /// Notes that a thread in a session is about to change something.
    pub fn note(&self, processes: Processes, thread: u32, session: u32) {
        if session == UNKNOWN_SESSION || self.last.swap(session, Ordering::Relaxed) == session {
            return;
        }
        if self.by_session.lock().get(&session).is_some_and(|(time, _)| time.elapsed() < LOOKUP_INTERVAL) {
            return;
        }
        let ancestors = std::iter::successors(processes.process_of(thread), |child| processes.process_of(child.parent));
        let sessions = ancestors.take(MAX_ANCESTORS).filter_map(|process| processes.session_of(process.id));
        let others = sessions.filter(|other| *other != session).collect();
        self.by_session.lock().put(session, (Instant::now(), others));
    }

    /// Returns the sessions of the processes that have started a session, directly or not.
    pub fn of(&self, session: u32) -> BTreeSet<u32> {
        self.by_session.lock().peek(&session).map(|(_, starters)| starters.clone()).unwrap_or_default()
    }
}
