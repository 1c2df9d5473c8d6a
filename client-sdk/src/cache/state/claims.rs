//! Steps of the claims to map files for writing (R168). `claim.rs` has the waits between them.

use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LogEntry, Operation};
use pando_proto::{ClientId, Ino};

use super::CacheState;
use super::commit::Place;
use super::parts::effects::Effect;
use super::parts::mappings::{ClaimLock, Mappings, is_claim};
use crate::cache::types::Need;

/// The claims together with the copy, which keeps the inode of each deferred one.
pub(in crate::cache) struct Claims<'s> {
    mappings: &'s mut Mappings,
    copy: &'s mut LeasedCopy,
    effects: &'s mut Vec<Effect>,
}

impl<'s> Claims<'s> {
    pub fn of(state: &'s mut CacheState) -> Self {
        Self { mappings: &mut state.mappings, copy: &mut state.copy, effects: &mut state.effects }
    }

    /// Counts an open that may be mapped, and returns the state of its claim's lock. `None` means that the caller has to
    /// try again after the next change of the state.
    pub fn begin(state: &mut CacheState, ino: Ino) -> Option<ClaimLock> {
        let lock = match state.mappings.lock_of(ino) {
            Some(ClaimLock::Changing) => return None,
            Some(lock) => lock,
            None if state.is_scratch(ino) => ClaimLock::Deferred,
            None if state.exclusive_size(ino).is_some()
                && state.copy.peek_inode(ino).is_some_and(|inode| !inode.locks.iter().any(is_claim)) =>
            {
                state.copy.pin_for_lock(ino);
                ClaimLock::Deferred
            }
            None => ClaimLock::Doubtful,
        };
        state.mappings.add_open(ino, lock);
        Some(lock)
    }

    /// Returns true if a file still has the lock of an earlier session. Each later claim would have removed it.
    pub fn has_lock_of(state: &mut CacheState, ino: Ino, earlier: ClientId) -> Result<bool, Need> {
        let (inode, _) = state.leased_inode(ino)?;
        Ok(inode.locks.iter().any(|lock| is_claim(lock) && lock.client_id == earlier.0))
    }

    /// Counts the end of an open. The last one ends the claim.
    pub fn end(&mut self, ino: Ino) {
        match self.mappings.end_open(ino) {
            None => {}
            Some(ClaimLock::Deferred) => {
                self.copy.unpin_for_lock(ino);
                self.mappings.remove(ino);
            }
            Some(_) => self.effects.push(Effect::ReleaseClaim(ino)),
        }
    }

    /// Releases a lock that the session may have on a file, unless an open needs it.
    pub fn release_unused(&mut self, ino: Ino) {
        if self.mappings.lock_of(ino).is_none() {
            self.mappings.add_open(ino, ClaimLock::Doubtful);
            self.end(ino);
        }
    }

    /// Returns the files with deferred claims, each with its directory.
    pub fn deferred(&self) -> Vec<(Ino, Ino)> {
        self.mappings.deferred().filter_map(|ino| Some((ino, self.copy.covering_dir(ino)?))).collect()
    }

    /// Gives a deferred claim its next state.
    pub fn end_deferral(&mut self, ino: Ino, lock: ClaimLock) {
        self.copy.unpin_for_lock(ino);
        self.mappings.set_lock(ino, lock);
    }
}

impl CacheState {
    /// Adds the lock of a deferred claim to the log, because other sessions are about to see the file. Without an
    /// exclusive lease, the lock becomes doubtful instead.
    pub fn store_claim(&mut self, ino: Ino) {
        if self.mappings.lock_of(ino) != Some(ClaimLock::Deferred) {
            return;
        }
        let mut lock = ClaimLock::Doubtful;
        if let Some(lease) = self.lease_of(ino).filter(|lease| lease.grant.exclusive) {
            let operation = Operation { op: Some(Op::Lock(self.mappings.request_for(ino))) };
            let entry = LogEntry { action: Some(Action::Operation(operation)), ..LogEntry::default() };
            let mut outcome = self.copy.decide(&entry);
            if matches!(outcome, Outcome::Done(Done { result: Ok(_), change: Some(_), .. })) {
                self.commit(lease.subtree, &[Ino(lease.grant.dir)], entry, &mut outcome, Place::Last);
                lock = ClaimLock::Stored;
            }
        }
        Claims::of(self).end_deferral(ino, lock);
    }
}

/// Stores the deferred claims in the chosen directories.
pub(in crate::cache) fn store_claims_in(state: &mut CacheState, is_chosen: impl Fn(Ino) -> bool) {
    for (ino, _) in Claims::of(state).deferred().into_iter().filter(|(_, dir)| is_chosen(*dir)) {
        state.store_claim(ino);
    }
}
