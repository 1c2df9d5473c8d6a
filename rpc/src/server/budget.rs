//! [`Budget`]: bytes of memory that the callers of a daemon share, so that none of them can take all (R87).

mod streams;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub use self::streams::{QueuedBytes, StreamBudget};
use super::peer::Peer;

/// One user may take this part of a budget.
const USER_DIVISOR: usize = 2;
/// Memory for the answers on one connection. A machine that has failed holds it until the connection ends.
pub(super) const CONNECTION_BYTES: usize = 32 << 20;
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// See the [module](self).
pub(super) struct Budget {
    user_bytes: usize,
    all: Arc<Semaphore>,
    by_user: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    /// The connections that have unsent answers, by their keys.
    holders: Mutex<BTreeMap<usize, Holder>>,
}

struct Holder {
    peer: Peer,
    answers: usize,
    /// The time from which on the connection has had unsent answers.
    since: Instant,
}

/// Bytes that a call has taken, equally from each share that limits its caller. Dropping the value returns them.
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
    connection: usize,
    _charge: Charge,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Entry::Occupied(mut holder) = self.budget.holders.lock().entry(self.connection) {
            holder.get_mut().answers -= 1;
            if holder.get().answers == 0 {
                holder.remove();
            }
        }
    }
}

impl Budget {
    pub fn new(bytes: usize) -> Arc<Self> {
        Self::with_overdraft(bytes, 0)
    }

    /// Creates a budget whose shares have so many permits beyond their sizes.
    fn with_overdraft(bytes: usize, overdraft: usize) -> Arc<Self> {
        Arc::new(Self {
            user_bytes: bytes / USER_DIVISOR + overdraft,
            all: Arc::new(Semaphore::new(bytes + overdraft)),
            by_user: Mutex::default(),
            holders: Mutex::default(),
        })
    }

    fn share_of_user(&self, peer: &Peer) -> Arc<Semaphore> {
        let name = peer.identity().map(|identity| identity.name.clone()).unwrap_or_default();
        Arc::clone(self.by_user.lock().entry(name).or_insert_with(|| Arc::new(Semaphore::new(self.user_bytes))))
    }

    /// Returns the share of the peer's user, if the listener is secured, and that of all callers.
    fn shares(&self, peer: &Peer) -> impl Iterator<Item = Arc<Semaphore>> + use<> {
        let of_user = peer.proof.is_some().then(|| self.share_of_user(peer));
        of_user.into_iter().chain([Arc::clone(&self.all)])
    }

    /// Takes bytes if they are free now.
    pub fn try_take(&self, peer: &Peer, bytes: usize) -> Option<Charge> {
        let take = |share: Arc<Semaphore>| {
            Arc::clone(&share).try_acquire_many_owned(bytes as u32).inspect_err(|_| self.close_stalled(&share)).ok()
        };
        self.shares(peer).map(take).collect::<Option<_>>().map(Charge)
    }

    /// Returns true if so many bytes are free for the peer now.
    pub fn has_room(&self, peer: &Peer, bytes: usize) -> bool {
        self.shares(peer).all(|share| share.available_permits() >= bytes)
    }

    /// Waits for the memory of an answer, in the order of the calls. All calls take their shares in the same order.
    pub async fn take(&self, peer: &Peer, bytes: usize) -> Charge {
        let bytes = bytes.min(CONNECTION_BYTES) as u32;
        // A waiting call holds the memory of its request, so a stalled connection harms others at its own share too.
        let mut permits = Vec::from_iter(wait_for(&peer.answer_share(), bytes, || self.close_if_stalled(peer)).await);
        for share in self.shares(peer) {
            permits.extend(wait_for(&share, bytes, || self.close_stalled(&share)).await);
        }
        Charge(permits)
    }

    /// Keeps the charge of an answer until its connection has taken it.
    pub fn hold(self: &Arc<Self>, peer: &Peer, charge: Charge) -> Unsent {
        let new_holder = || Holder { peer: peer.clone(), answers: 0, since: Instant::now() };
        self.holders.lock().entry(peer.key()).or_insert_with(new_holder).answers += 1;
        Unsent { budget: Arc::clone(self), connection: peer.key(), _charge: charge }
    }

    /// Closes a connection if it has unsent answers, and reads nothing.
    fn close_if_stalled(&self, peer: &Peer) {
        if let Some(holder) = self.holders.lock().get(&peer.key()) {
            peer.close_if_stalled(holder.since);
        }
    }

    /// Closes the connections that hold a part of an exhausted share, and read nothing.
    fn close_stalled(&self, share: &Arc<Semaphore>) {
        for Holder { peer, since, .. } in self.holders.lock().values() {
            if self.shares(peer).any(|held| Arc::ptr_eq(&held, share)) {
                peer.close_if_stalled(*since);
            }
        }
    }
}

/// Takes bytes of a share, and calls `make_room` now and then while it waits. No share is ever closed, so the result is
/// never `None`.
async fn wait_for(share: &Arc<Semaphore>, bytes: u32, make_room: impl Fn()) -> Option<OwnedSemaphorePermit> {
    let mut taking = std::pin::pin!(Arc::clone(share).acquire_many_owned(bytes));
    loop {
        match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut taking).await {
            Ok(permit) => return permit.ok(),
            Err(_) => make_room(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use pando_proto::access::Identity;

    use super::*;
    use crate::server::peer::STALL_TIME;

    pub fn peer(name: &str) -> Peer {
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
        let budget = Budget::new(4 * CONNECTION_BYTES);
        let holders = [peer("one"), peer("one"), peer("other")];
        let mut unsent = Vec::new();
        for holder in &holders {
            unsent.push(budget.hold(holder, budget.take(holder, CONNECTION_BYTES).await));
        }
        let waiting = peer("one");
        // The second connection is slow, and the third one holds nothing that the caller lacks.
        for expected in [false, true, true] {
            holders[1].note_write(4096);
            assert!(tokio::time::timeout(STALL_TIME * 3 / 4, budget.take(&waiting, 1)).await.is_err());
            assert_eq!(holders.each_ref().map(Peer::is_unwanted), [expected, false, false]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn r87_a_connection_that_reads_nothing_is_closed_when_its_own_calls_wait() {
        let budget = Budget::new(4 * CONNECTION_BYTES);
        let peer = peer("one");
        let wait = async || assert!(tokio::time::timeout(2 * STALL_TIME, budget.take(&peer, 1)).await.is_err());
        let charge = budget.take(&peer, CONNECTION_BYTES).await;
        wait().await;
        assert!(!peer.is_unwanted(), "a slow handler has the memory");
        let _unsent = budget.hold(&peer, charge);
        wait().await;
        assert!(peer.is_unwanted());
    }
}
