//! [`MappingClaim`]: the right of an open file to be mapped for writing, which one session has at a time (R168).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{FileLock, LockKind, LockRequest};
use pando_proto::{ClientId, Ino};
use pando_rpc::Backoff;

use super::handle::Cache;
use crate::cache::state::Claims;
use crate::cache::state::parts::mappings::{ClaimLock, claim_request};
use crate::{Error, Result};

/// Time for which an open waits for the end of a claim whose file may be closed. close(2) returns before the kernel of
/// the other machine reports the end of an open file.
const RELEASE_TIME: Duration = Duration::from_millis(500);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// One open's share in the claim of its session. Dropping the last share ends the claim.
#[derive(Debug)]
pub(super) struct MappingClaim {
    cache: Cache,
    ino: Ino,
    has_had_close: AtomicBool,
}

impl MappingClaim {
    /// Returns the share of an open that is counted already.
    fn counted(cache: &Cache, ino: Ino) -> Self {
        Self { cache: cache.clone(), ino, has_had_close: false.into() }
    }

    /// Claims a file. Returns `None` if another session has it, or if that is unknown.
    pub async fn take(cache: &Cache, ino: Ino) -> Option<Self> {
        let (claim, lock) = Self::join(cache, ino).await;
        (lock == ClaimLock::Deferred || Box::pin(claim.confirm()).await).then_some(claim)
    }

    /// Counts an open, whether or not the session has the lock. Returns the state of the lock too.
    pub async fn join(cache: &Cache, ino: Ino) -> (Self, ClaimLock) {
        loop {
            let changed = cache.changed();
            let lock = Claims::begin(&mut cache.lock(), ino);
            if let Some(lock) = lock {
                return (Self::counted(cache, ino), lock);
            }
            changed.await;
        }
    }

    /// Returns true if the session has the claim. Takes its lock if that is doubtful.
    pub async fn confirm(&self) -> bool {
        let mut lock = None;
        let settling = self.cache.wait_until(|state| {
            lock = state.mappings.lock_of(self.ino);
            if lock == Some(ClaimLock::Doubtful) {
                state.mappings.set_lock(self.ino, ClaimLock::Changing);
                state.mappings.add_open(self.ino, ClaimLock::Changing);
            }
            lock != Some(ClaimLock::Changing)
        });
        settling.await;
        if lock != Some(ClaimLock::Doubtful) {
            return lock != Some(ClaimLock::Lost);
        }
        let share = Self::counted(&self.cache, self.ino);
        // The caller may be dropped, and the lock must not stay in its change. So a task with its own share takes it.
        let taking = async move {
            let is_taken = share.take_lock().await;
            share.cache.update(|state| {
                // The log with the lock may be lost already.
                let is_lost = state.mappings.lock_of(share.ino) == Some(ClaimLock::Lost);
                if !is_lost {
                    state.mappings.set_lock(share.ino, if is_taken { ClaimLock::Stored } else { ClaimLock::Doubtful });
                }
                if is_taken {
                    state.mappings.lasting.take_if(|(ino, ..)| *ino == share.ino);
                }
                is_taken && !is_lost
            })
        };
        pando_rpc::spawn(taking).await.unwrap_or(false)
    }

    /// Returns the work that takes the lock of a file's claim, if that is deferred or doubtful.
    pub fn store(cache: &Cache, ino: Ino) -> Option<BoxFuture<'static, bool>> {
        let share = {
            let mut state = cache.lock();
            if !matches!(state.mappings.lock_of(ino), Some(ClaimLock::Deferred | ClaimLock::Doubtful)) {
                return None;
            }
            state.store_claim(ino);
            state.mappings.add_open(ino, ClaimLock::Doubtful);
            Self::counted(cache, ino)
        };
        Some(Box::pin(async move { share.confirm().await }))
    }

    /// Notes a close(2), so that an open on another machine waits for the end of the claim.
    pub async fn announce_close(&self) {
        let is_first = !self.has_had_close.swap(true, Ordering::Relaxed);
        if self.cache.lock().mappings.note_close(self.ino, is_first) {
            let request = self.cache.lock().mappings.request_for(self.ino);
            // Without the mark, an open that follows at once cannot be mapped.
            let _ = Box::pin(
                self.cache.request_claim(self.ino, LockRequest { is_test: true, announces_close: true, ..request }),
            )
            .await;
        }
    }

    async fn take_lock(&self) -> bool {
        let began = self.cache.lock().now();
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let request = self.cache.lock().mappings.request_for(self.ino);
            let held = match self.cache.request_claim(self.ino, request).await {
                Ok(Some(held)) => held,
                outcome => return outcome.is_ok(),
            };
            {
                let mut state = self.cache.lock();
                let other = Some((self.ino, ClientId(held.client_id), held.closes));
                if !held.may_be_closed || state.mappings.lasting == other {
                    return false;
                }
                if state.now() > began + RELEASE_TIME {
                    state.mappings.lasting = other;
                    return false;
                }
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }
}

impl Drop for MappingClaim {
    fn drop(&mut self) {
        let mut state = self.cache.lock();
        if *self.has_had_close.get_mut() {
            state.mappings.forget_close(self.ino);
        }
        Claims::of(&mut state).end(self.ino);
    }
}

impl Cache {
    /// Runs a request about the lock of a claim. Returns the lock of another session that prevents it.
    async fn request_claim(&self, ino: Ino, request: LockRequest) -> Result<Option<FileLock>> {
        match self.run(&[ino], Op::Lock(request)).await.value? {
            Answer::Lock(answer) => Ok(answer.conflict),
            _ => Err(Error::protocol("an answer of another kind")),
        }
    }

    /// Releases the lock of a claim whose last open has ended.
    pub(super) async fn release_claim(self, ino: Ino) {
        // After a failure, the lock ends with the session, or with the next claim of the file.
        let _ = self.request_claim(ino, claim_request(ino, LockKind::Unspecified, 0)).await;
        self.update(|state| state.mappings.remove(ino));
    }
}
