//! [`StreamBudget`]: a [`Budget`] for the replies that wait in long streams (I8, R87).
//!
//! A reply exists before it is counted, so it cannot wait for memory. It overdraws the shares instead, and the daemon
//! refuses further requests until they have room again.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use smart_default::SmartDefault;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Budget, Peer, USER_DIVISOR};

/// Bytes of replies that may wait in one stream, and in all streams together.
const STREAM_BYTES: usize = 8 << 20;
const ALL_BYTES: usize = 64 << 20;
/// The permits of each share beyond its size. A share with fewer permits is exhausted.
const OVERDRAFT: usize = Semaphore::MAX_PERMITS / 2;

/// See the [module](self).
#[derive(SmartDefault)]
pub struct StreamBudget {
    #[default(Budget::with_overdraft(ALL_BYTES, OVERDRAFT))]
    budget: Arc<Budget>,
    /// The streams, each with the last scan that found it empty or moving.
    streams: Mutex<Vec<(Weak<QueuedBytes>, Instant)>>,
}

impl StreamBudget {
    /// Returns the counter of a new stream. All callers of a cluster without credentials are one user.
    pub fn of_stream(&self, peer: Peer) -> Arc<QueuedBytes> {
        let budget = Arc::clone(&self.budget);
        let bytes =
            QueuedBytes { of_user: budget.share_of_user(&peer), budget, peer, own: 0.into(), has_sent: false.into() };
        let bytes = Arc::new(bytes);
        self.streams.lock().push((Arc::downgrade(&bytes), Instant::now()));
        bytes
    }

    /// Closes the connections that hold a part of an exhausted share, and read nothing. Their clients connect again,
    /// and repeat the requests. The daemon calls this every few seconds.
    pub fn close_stalled(&self) {
        self.streams.lock().retain_mut(|(stream, last_progress)| {
            let Some(stream) = stream.upgrade() else { return false };
            if stream.has_sent.swap(false, Ordering::Relaxed) || stream.own.load(Ordering::Relaxed) == 0 {
                *last_progress = Instant::now();
            } else if stream.is_share_exhausted() {
                stream.peer.close_if_stalled(*last_progress);
            }
            true
        });
    }
}

/// Bytes of replies that wait to be sent on one stream.
pub struct QueuedBytes {
    budget: Arc<Budget>,
    of_user: Arc<Semaphore>,
    peer: Peer,
    own: AtomicUsize,
    /// The stream has sent something since the last scan.
    has_sent: AtomicBool,
}

impl QueuedBytes {
    /// Returns true if new requests of the stream must be refused.
    pub fn is_congested(&self) -> bool {
        self.own.load(Ordering::Relaxed) > STREAM_BYTES || self.is_share_exhausted()
    }

    fn is_share_exhausted(&self) -> bool {
        let Budget { user_bytes, all, by_user, .. } = &*self.budget;
        // Refusals are queued beyond the share of a user, and must not congest other users.
        let within_share = |of_user: &Arc<Semaphore>| {
            user_bytes.saturating_sub(of_user.available_permits()).min(ALL_BYTES / USER_DIVISOR)
        };
        self.of_user.available_permits() < OVERDRAFT
            || all.available_permits() < OVERDRAFT
                && by_user.lock().values().map(within_share).sum::<usize>() > ALL_BYTES
    }

    /// Records that bytes were queued.
    pub fn add(&self, bytes: usize) {
        self.own.fetch_add(bytes, Ordering::Relaxed);
        self.of_user.forget_permits(bytes);
        self.budget.all.forget_permits(bytes);
    }

    /// Records that bytes were sent. That may happen a moment before [`Self::add`] has counted them.
    pub fn sent(&self, bytes: usize) {
        self.has_sent.store(true, Ordering::Relaxed);
        self.own.fetch_sub(bytes, Ordering::Relaxed);
        self.of_user.add_permits(bytes);
        self.budget.all.add_permits(bytes);
    }

    /// Removes the bytes of a stream that has ended. Running operations may keep the counter for a long time (I8).
    pub fn ended(&self) {
        self.sent(self.own.load(Ordering::Relaxed).cast_signed().max(0).cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::peer;
    use super::*;

    #[test]
    fn r87_a_stream_a_user_and_all_users_are_congested_above_their_shares() {
        let budget = StreamBudget::default();
        let congested = || ["one", "two", "three"].map(|user| budget.of_stream(peer(user)).is_congested());
        let [one, two, three] = ["one", "two", "three"].map(|user| budget.of_stream(peer(user)));
        one.add(STREAM_BYTES);
        assert!(!one.is_congested());
        one.add(ALL_BYTES / 2 - STREAM_BYTES);
        assert_eq!((one.is_congested(), congested()), (true, [false; 3]));
        one.add(1);
        two.add(ALL_BYTES / 2);
        assert_eq!(congested(), [true, false, false]);
        three.add(1);
        assert_eq!(congested(), [true; 3]);
        two.sent(1);
        assert_eq!(congested(), [true, false, false]);
    }

    #[test]
    fn r87_the_refusals_that_one_user_does_not_read_congest_no_other_user() {
        let budget = StreamBudget::default();
        let [other, flooded] = ["other", "one"].map(|user| budget.of_stream(peer(user)));
        flooded.add(2 * ALL_BYTES);
        assert!(!other.is_congested());
        flooded.ended();
        // This stream ends between the sending and the counting of a reply.
        other.sent(5);
        other.ended();
        other.add(5);
        assert_eq!(budget.budget.all.available_permits(), ALL_BYTES + OVERDRAFT);
    }

    #[tokio::test(start_paused = true)]
    async fn r87_a_session_that_reads_nothing_loses_its_connection_when_others_lack_its_memory() {
        let budget = StreamBudget::default();
        let peers = ["one", "one", "one", "other"].map(peer);
        let [stuck, slow, _idle, other] = peers.clone().map(|peer| budget.of_stream(peer));
        let closed_after = async |seconds| {
            for _ in 0..seconds {
                tokio::time::advance(Duration::from_secs(1)).await;
                slow.sent(1);
                budget.close_stalled();
            }
            peers.each_ref().map(Peer::is_unwanted)
        };
        slow.add(STREAM_BYTES);
        other.add(STREAM_BYTES);
        assert_eq!(closed_after(60).await, [false; 4], "nobody lacks memory");
        stuck.add(ALL_BYTES / 2);
        assert_eq!(closed_after(4).await, [false; 4], "the time before the replies does not count");
        assert_eq!(closed_after(1).await, [true, false, false, false]);

        drop(stuck);
        budget.close_stalled();
        assert_eq!(budget.streams.lock().len(), 3, "I8");
    }
}
