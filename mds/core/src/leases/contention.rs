//! Limits for new leases on a directory that several sessions need (R29, R35, R39, R67).

use std::time::Duration;

use pando_proto::ClientId;
use smallvec::SmallVec;

use super::TURN_TIME;

/// Time without new leases after a change has needed the recall of a lease whose holder drops its copy.
pub(super) const LONG_BACKOFF: Duration = Duration::from_secs(1);
/// Time without new leases after any other recall for a change, and without an exclusive lease after a steady reader has
/// needed a recall.
pub(super) const SHORT_BACKOFF: Duration = Duration::from_millis(100);
/// Time for which a writer that takes turns waits for further ordinary reads.
pub(super) const READ_BACKOFF: Duration = Duration::from_millis(4);
/// Recalls take at most one part in so many of the time of ordinary changes.
const RECALL_SHARE: u32 = 10;
/// Sessions that take turns at changing one directory. Ordinary requests serve more of them better, unless they are busy.
const MAX_WRITERS: usize = 4;
const MAX_BUSY_WRITERS: usize = 16;
/// The end of a turn costs about as much as so many ordinary changes. Busy writers make more in a turn.
const TURN_COST: i32 = 12;
/// Writers stop counting as busy when their turns have fallen short of that by so many changes.
const MAX_SHORTFALL: i32 = 6 * TURN_COST;
/// Busy turns pay in advance for one round of others.
const MAX_SURPLUS: i32 = MAX_BUSY_WRITERS as i32 * TURN_COST;
/// Sessions that take turns in a directory whose files they lock. Each turn then has whole transactions, and the queue
/// for the lease is a fair queue for the lock.
const MAX_LOCKING_WRITERS: usize = 12;
/// A directory counts as one with locks for this time after the last change of a lock.
const LOCKING_TIME: Duration = Duration::from_secs(2);
/// Time after which a session that has not asked for its turn does not count any more.
const WRITER_TIME: Duration = Duration::from_millis(500);

/// The recent conflicts about one directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Contention {
    pub no_lease_until: Duration,
    pub no_exclusive_until: Duration,
    /// The sessions that have waited for an exclusive lease, each with the time of its last request.
    writers: SmallVec<(ClientId, Duration), MAX_WRITERS>,
    /// The sessions lock files in the directory, until this time.
    locking_until: Duration,
    /// The changes by which the recent turns have not paid for themselves.
    shortfall: i32,
}

impl Contention {
    /// Counts a session that has to wait for an exclusive lease. Returns false if there are too many for turns.
    pub fn admit_writer(&mut self, client: ClientId, now: Duration) -> bool {
        self.writers.retain(|(other, asked)| *other != client && now < *asked + WRITER_TIME);
        let limit = match self.shortfall {
            _ if now < self.locking_until => MAX_LOCKING_WRITERS,
            ..MAX_SHORTFALL => MAX_BUSY_WRITERS,
            _ => MAX_WRITERS,
        };
        if self.writers.len() >= limit {
            // The writers get a new trial after the pause.
            self.shortfall = 0;
            self.no_lease_until = now + LONG_BACKOFF;
            return false;
        }
        self.writers.push((client, now));
        true
    }

    pub fn note_writer_turn(&mut self) {
        self.shortfall = MAX_SHORTFALL.min(self.shortfall + TURN_COST);
    }

    pub fn note_change(&mut self) {
        self.shortfall = (self.shortfall - 1).max(-MAX_SURPLUS);
    }

    pub fn note_lock(&mut self, now: Duration) {
        // Sessions that start together can be too many for turns before their first lock has reached the rank.
        if now >= self.locking_until && self.has_writers(now) {
            self.no_lease_until = self.no_lease_until.min(now + SHORT_BACKOFF);
        }
        self.locking_until = now + LOCKING_TIME;
    }

    /// Returns the length of the next turn. Without locks, a round of all writers takes four full turns at most.
    pub fn turn_time(&self, now: Duration) -> Duration {
        match self.writers.len() {
            _ if now < self.locking_until => TURN_TIME,
            writers @ ..=MAX_WRITERS => TURN_TIME * 2 / writers.max(2) as u32,
            writers => TURN_TIME * 4 / writers.max(2 * MAX_WRITERS) as u32,
        }
    }

    /// Lets the limits count from the end of a recall, which was needed since `since`.
    pub fn delay(&mut self, since: Duration, now: Duration) {
        let is_for_change = self.no_lease_until > since;
        for until in [&mut self.no_lease_until, &mut self.no_exclusive_until] {
            if *until > since {
                *until = now + (*until - since).min(LONG_BACKOFF);
            }
        }
        // Without turns, the sessions would poll for the locks, and one of them may be unlucky for the whole time.
        let has_locking_turns = now < self.locking_until && self.has_writers(now);
        if is_for_change && !has_locking_turns {
            let backoff = (now.saturating_sub(since) * RECALL_SHARE).min(LONG_BACKOFF);
            self.no_lease_until = self.no_lease_until.max(now + backoff);
        }
    }

    /// Returns true if the conflicts limit no lease any more.
    pub fn is_over(&self, now: Duration) -> bool {
        now >= self.no_lease_until.max(self.no_exclusive_until).max(self.locking_until) && !self.has_writers(now)
    }

    /// Returns true if sessions have lately changed locks.
    pub fn has_locks(&self, now: Duration) -> bool {
        now < self.locking_until
    }

    /// Returns true if a session has lately waited for its turn.
    fn has_writers(&self, now: Duration) -> bool {
        self.writers.iter().any(|(_, asked)| now < *asked + WRITER_TIME)
    }
}
