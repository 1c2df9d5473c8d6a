//! [`Budget`]: bytes of memory that the callers of a daemon share, so that none of them can take all (R87).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::peer::Peer;

/// One user may take this part of a budget.
const USER_DIVISOR: usize = 2;
/// Memory for the answers on one connection. A machine that has failed holds it until the connection ends.
pub(super) const CONNECTION_BYTES: usize = 32 << 20;
/// A connection is closed if others lack memory while it has not taken an answer for this time.
const STALL_TIME: Duration = Duration::from_secs(5);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// See the [module](self).
pub(super) struct Budget {
    user_bytes: usize,
    all: Arc<Semaphore>,
    by_user: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    unsent: Mutex<UnsentAnswers>,
}

/// The answers that wait for their connections, in the order of their age.
#[derive(Default)]
struct UnsentAnswers {
    last_number: u64,
    by_number: BTreeMap<u64, (Instant, Peer)>,
}

/// The same number of bytes from each share that limits a caller. Dropping the value returns them.
#[derive(Default)]
pub(super) struct Charge(Vec<OwnedSemaphorePermit>);

impl Charge {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all but so many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

/// An answer that counts as unsent until this value is dropped.
pub(super) struct Unsent {
    budget: Arc<Budget>,
    number: u64,
    _charge: Charge,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.budget.unsent.lock().by_number.remove(&self.number);
    }
}

impl Budget {
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            user_bytes: bytes / USER_DIVISOR,
            all: Arc::new(Semaphore::new(bytes)),
            by_user: Mutex::default(),
            unsent: Mutex::default(),
        })
    }

    /// Returns the share of the peer's user, if the listener is secured, and that of all callers.
    fn shares(&self, peer: &Peer) -> impl Iterator<Item = Arc<Semaphore>> + use<> {
        let of_user = peer.proof.is_some().then(|| {
            let name = peer.identity().map(|identity| identity.name.clone()).unwrap_or_default();
            Arc::clone(self.by_user.lock().entry(name).or_insert_with(|| Arc::new(Semaphore::new(self.user_bytes))))
        });
        of_user.into_iter().chain([Arc::clone(&self.all)])
    }

    /// Takes bytes if they are free now.
    pub fn try_take(&self, peer: &Peer, bytes: usize) -> Option<Charge> {
        let permits = self.shares(peer).map(|share| share.try_acquire_many_owned(bytes as u32).ok());
        let charge = permits.collect::<Option<_>>().map(Charge);
        if charge.is_none() {
            self.close_stalled();
        }
        charge
    }

    /// Waits for the memory of an answer, in the order of the calls. All calls take their shares in the same order.
    pub async fn take(&self, peer: &Peer, bytes: usize) -> Charge {
        let bytes = bytes.min(CONNECTION_BYTES) as u32;
        // No share is ever closed, so there are no errors.
        let mut permits = Vec::from_iter(peer.answer_share().acquire_many_owned(bytes).await.ok());
        for share in self.shares(peer) {
            let mut taking = std::pin::pin!(share.acquire_many_owned(bytes));
            loop {
                match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut taking).await {
                    Ok(permit) => break permits.extend(permit.ok()),
                    Err(_) => self.close_stalled(),
                }
            }
        }
        Charge(permits)
    }

    /// Keeps the charge of an answer until its connection has taken it.
    pub fn hold(self: &Arc<Self>, peer: &Peer, charge: Charge) -> Unsent {
        let mut unsent = self.unsent.lock();
        unsent.last_number += 1;
        let number = unsent.last_number;
        unsent.by_number.insert(number, (Instant::now(), peer.clone()));
        Unsent { budget: Arc::clone(self), number, _charge: charge }
    }

    fn close_stalled(&self) {
        let mut unsent = self.unsent.lock();
        while let Some(oldest) = unsent.by_number.first_entry().filter(|it| it.get().0.elapsed() >= STALL_TIME) {
            oldest.remove().1.disconnect();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use futures_util::FutureExt as _;
    use pando_proto::access::Identity;

    use super::*;

    fn peer(name: &str) -> Peer {
        let identity = Identity { name: name.to_owned(), ..Identity::default() };
        Peer::new(None, Some(Arc::new(Some(identity).into())))
    }

    #[tokio::test(start_paused = true)]
    async fn r87_neither_a_connection_nor_a_user_can_take_all() {
        let budget = Budget::new(4 * CONNECTION_BYTES);
        let take = |peer: &Peer| budget.take(peer, CONNECTION_BYTES).now_or_never();
        let first = peer("one");
        let mut held = [take(&first).unwrap(), take(&peer("one")).unwrap()];
        assert!(take(&first).is_none() && take(&peer("one")).is_none() && budget.try_take(&peer("one"), 1).is_none());
        assert!(take(&peer("other")).is_some());
        held[0].shrink_to(1);
        assert!(budget.try_take(&peer("one"), CONNECTION_BYTES - 1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn r87_a_connection_that_reads_nothing_is_closed_when_others_lack_its_memory() {
        let budget = Budget::new(2 * CONNECTION_BYTES);
        let stalled = peer("one");
        let _unsent = budget.hold(&stalled, budget.take(&stalled, CONNECTION_BYTES).await);
        let is_unwanted = || stalled.is_unwanted(&Context::from_waker(Waker::noop()));
        let waiting = peer("one");
        for (time, expected) in [(STALL_TIME / 2, false), (STALL_TIME, true)] {
            assert!(tokio::time::timeout(time, budget.take(&waiting, 1)).await.is_err());
            assert_eq!(is_unwanted(), expected);
        }
    }
}
