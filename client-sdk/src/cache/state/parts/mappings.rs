//! The claims by which one session at a time may map a file for writing (R168).
//!
//! A claim is a lock on the file that no program can name. Under an exclusive lease, no other session can see the file, so
//! most claims end before their lock has to be stored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_proto::mds::{FileLock, LockKind, LockRequest, Target};
use pando_proto::{ClientId, Ino};

/// The owner and the only byte of a claim's lock. The locks of flock(2) end before it.
const CLAIM_PLACE: u64 = u64::MAX;
/// Longest time for which the lock of a file with a name is deferred. A cut of the client would lose the claim.
const MAX_DEFERRAL: Duration = Duration::from_secs(1);

/// Returns true if a lock is that of a claim.
pub(in crate::cache) fn is_claim(lock: &FileLock) -> bool {
    lock.is_flock && (lock.owner, lock.start) == (CLAIM_PLACE, CLAIM_PLACE)
}

/// Returns the lock of a program without the byte of the claims.
pub(in crate::cache) fn beside_claims(lock: FileLock) -> FileLock {
    if lock.is_flock { FileLock { end: lock.end.min(CLAIM_PLACE - 1), ..lock } } else { lock }
}

/// Returns the request that takes the lock of a claim, or with `LockKind::Unspecified` releases it.
pub(in crate::cache) fn claim_request(ino: Ino, kind: LockKind, closes: u32) -> LockRequest {
    let may_be_closed = closes > 0;
    let [owner, start, end] = [CLAIM_PLACE; 3];
    let lock =
        FileLock { owner, kind: kind.into(), start, end, is_flock: true, may_be_closed, closes, ..FileLock::default() };
    LockRequest {
        target: Some(Target { base: ino.0, ..Target::default() }),
        lock: Some(lock),
        ..LockRequest::default()
    }
}

/// The state of the lock of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cache) enum ClaimLock {
    /// No other session can see the file, so the lock is not stored. The copy keeps the inode meanwhile.
    Deferred,
    /// The lock is in the inode, or in the log.
    Stored,
    /// The lock may be missing, and has to be taken before a page is written.
    Doubtful,
    /// The lock was lost with a log, so another session may have mapped the file. No page may be written any more.
    Lost,
    /// A task takes or releases the lock. Other calls wait for it.
    Changing,
}

struct Claim {
    lock: ClaimLock,
    /// The number of opens that may be mapped.
    opens: usize,
    /// Those among them that have had a close(2).
    closed_opens: usize,
    /// The number of closes after which the claim could have ended at once.
    closes: u32,
    /// The crash record, unless the lock is deferred.
    record: Option<Stored<kinds::Claim>>,
}

/// See the [module](self).
#[derive(Default)]
pub(in crate::cache) struct Mappings {
    claims: BTreeMap<Ino, Claim>,
    pub crash_records: CrashRecords,
    /// The time at which the deferred locks are stored next.
    next_storing: Duration,
    /// The last claim of another session that has outlasted a close(2), with the number of that. Opens wait for its end only
    /// after a further one.
    pub lasting: Option<(Ino, ClientId, u32)>,
}

impl Mappings {
    pub fn lock_of(&self, ino: Ino) -> Option<ClaimLock> {
        self.claims.get(&ino).map(|claim| claim.lock)
    }

    pub fn set_lock(&mut self, ino: Ino, lock: ClaimLock) {
        let Some(claim) = self.claims.get_mut(&ino) else { return };
        claim.lock = lock;
        claim.record.get_or_insert_with(|| self.crash_records.add(&kinds::Claim { ino: ino.0 }));
    }

    /// Counts an open. The lock of a new claim has the state `lock`.
    pub fn add_open(&mut self, ino: Ino, lock: ClaimLock) {
        let claim = self.claims.entry(ino).or_insert_with(|| {
            let record = (lock != ClaimLock::Deferred).then(|| self.crash_records.add(&kinds::Claim { ino: ino.0 }));
            Claim { lock, opens: 0, closed_opens: 0, closes: 0, record }
        });
        claim.opens += 1;
    }

    /// Counts the end of an open. After the last one, returns the state that the lock had. The claim then stays until
    /// [`remove`](Self::remove).
    pub fn end_open(&mut self, ino: Ino) -> Option<ClaimLock> {
        let Entry::Occupied(mut entry) = self.claims.entry(ino) else { return None };
        let claim = entry.get_mut();
        claim.opens -= 1;
        (claim.opens == 0).then(|| std::mem::replace(&mut claim.lock, ClaimLock::Changing))
    }

    pub fn remove(&mut self, ino: Ino) {
        self.claims.remove(&ino);
    }

    /// Notes a close(2), which may be the first one of its open. Returns true if the stored lock needs the mark that it may
    /// end soon.
    pub fn note_close(&mut self, ino: Ino, is_first: bool) -> bool {
        let Some(claim) = self.claims.get_mut(&ino) else { return false };
        claim.closed_opens += usize::from(is_first);
        let may_end = claim.closed_opens == claim.opens;
        claim.closes = claim.closes.saturating_add(may_end.into());
        may_end && claim.lock == ClaimLock::Stored
    }

    /// Notes that an open which has had a close(2) is about to end.
    pub fn forget_close(&mut self, ino: Ino) {
        self.claims.entry(ino).and_modify(|claim| claim.closed_opens -= 1);
    }

    /// Returns the request that takes the lock of a claim.
    pub fn request_for(&self, ino: Ino) -> LockRequest {
        claim_request(ino, LockKind::Write, self.claims.get(&ino).map_or(0, |claim| claim.closes))
    }

    /// Returns true once in each period in which locks may be deferred.
    pub fn is_storing_due(&mut self, now: Duration) -> bool {
        let is_due = now >= self.next_storing;
        if is_due {
            self.next_storing = now + MAX_DEFERRAL;
        }
        is_due
    }

    /// Returns the files whose locks are doubtful.
    pub fn doubtful(&self) -> Vec<Ino> {
        self.claims.iter().filter(|(_, claim)| claim.lock == ClaimLock::Doubtful).map(|(ino, _)| *ino).collect()
    }

    /// Returns the files whose locks are deferred.
    pub fn deferred(&self) -> impl Iterator<Item = Ino> {
        self.claims.iter().filter(|(_, claim)| claim.lock == ClaimLock::Deferred).map(|(ino, _)| *ino)
    }
}
