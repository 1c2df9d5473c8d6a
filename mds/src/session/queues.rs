//! Limits for the bytes of replies that wait in the streams of sessions (I8, R87).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use pando_rpc::Peer;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Bytes of replies that may wait for one client before its requests are refused.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Bytes of replies that may wait for one user, and for all clients together.
const MAX_QUEUED_BYTES_OF_USER: usize = 32 << 20;
const MAX_QUEUED_BYTES_TOTAL: usize = 64 << 20;

/// Bytes of replies that wait to be sent by a rank.
#[derive(Default)]
pub(crate) struct RankQueues {
    all: Arc<AtomicUsize>,
    by_user: Mutex<BTreeMap<String, Arc<AtomicUsize>>>,
    streams: Mutex<Vec<WatchedStream>>,
}

struct WatchedStream {
    bytes: Weak<QueuedBytes>,
    peer: Peer,
    /// The last scan that found the stream empty or moving.
    last_progress: Instant,
}

impl RankQueues {
    /// Returns the counters of a new stream. All callers of a cluster without credentials are one user.
    pub fn of_stream(&self, user: &str, peer: Peer) -> Arc<QueuedBytes> {
        let of_user = Arc::clone(self.by_user.lock().entry(user.to_owned()).or_default());
        let bytes = Arc::new(QueuedBytes { of_user, all: Arc::clone(&self.all), ..QueuedBytes::default() });
        self.streams.lock().push(WatchedStream { bytes: Arc::downgrade(&bytes), peer, last_progress: Instant::now() });
        bytes
    }

    /// Closes the connections that hold a part of an exhausted share, and read nothing. Their clients connect again,
    /// and repeat the requests. The rank calls this every few seconds.
    pub fn close_stalled(&self) {
        self.streams.lock().retain_mut(|stream| {
            let Some(bytes) = stream.bytes.upgrade() else { return false };
            if bytes.has_sent.swap(false, Ordering::Relaxed) || bytes.own.load(Ordering::Relaxed) == 0 {
                stream.last_progress = Instant::now();
            } else if bytes.is_share_exhausted() {
                stream.peer.close_if_stalled(stream.last_progress);
            }
            true
        });
    }
}

/// Bytes of replies that wait to be sent: on one stream, on all streams of its user, and on all streams.
#[derive(Default)]
pub(crate) struct QueuedBytes {
    own: AtomicUsize,
    of_user: Arc<AtomicUsize>,
    all: Arc<AtomicUsize>,
    /// The stream has sent something since the last scan.
    has_sent: AtomicBool,
}

/// Returns the part of `bytes` that counts for all streams, if the user has `others` beside them. Refusals are queued
/// beyond the share of a user, and must not congest other users.
fn within_share(others: usize, bytes: usize) -> usize {
    // A reply may be sent before it is counted, so a counter may be below 0 for a moment.
    let counted = |total: usize| total.cast_signed().min(MAX_QUEUED_BYTES_OF_USER.cast_signed());
    counted(others.wrapping_add(bytes)).abs_diff(counted(others))
}

impl QueuedBytes {
    /// Returns true if new requests of the stream must be refused.
    pub(super) fn is_congested(&self) -> bool {
        self.own.load(Ordering::Relaxed) > MAX_QUEUED_BYTES || self.is_share_exhausted()
    }

    fn is_share_exhausted(&self) -> bool {
        self.of_user.load(Ordering::Relaxed) > MAX_QUEUED_BYTES_OF_USER
            || self.all.load(Ordering::Relaxed) > MAX_QUEUED_BYTES_TOTAL
    }

    pub(super) fn add(&self, bytes: usize) {
        self.own.fetch_add(bytes, Ordering::Relaxed);
        let before = self.of_user.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(within_share(before, bytes), Ordering::Relaxed);
    }

    /// Records that bytes were sent.
    pub fn sent(&self, bytes: usize) {
        self.has_sent.store(true, Ordering::Relaxed);
        self.own.fetch_sub(bytes, Ordering::Relaxed);
        let after = self.of_user.fetch_sub(bytes, Ordering::Relaxed).wrapping_sub(bytes);
        self.all.fetch_sub(within_share(after, bytes), Ordering::Relaxed);
    }

    /// Removes the bytes of a stream that has ended. Running operations may keep the connection for a long time (I8).
    pub fn ended(&self) {
        self.sent(self.own.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn r87_a_user_that_reads_no_replies_congests_only_its_own_streams() {
        let queues = RankQueues::default();
        let connect = |user| queues.of_stream(user, Peer::default());
        for _ in 0..5 {
            connect("idle").add(MAX_QUEUED_BYTES);
        }
        assert_eq!(["idle", "other"].map(|user| connect(user).is_congested()), [true, false]);
    }

    #[test]
    fn r87_the_refusals_that_one_user_does_not_read_congest_no_other_user() {
        let queues = RankQueues::default();
        let [other, flooded] = ["other", "one"].map(|user| queues.of_stream(user, Peer::default()));
        (0..3).for_each(|_| flooded.add(MAX_QUEUED_BYTES_TOTAL / 2 - 1));
        assert!(!other.is_congested());
        flooded.ended();
        assert_eq!(queues.all.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn r87_a_session_that_reads_nothing_loses_its_connection_when_others_lack_its_memory() {
        let queues = RankQueues::default();
        let peers: [Peer; 4] = Default::default();
        let [stuck, slow, _idle] = [0, 1, 2].map(|index| queues.of_stream("one", peers[index].clone()));
        let other = queues.of_stream("other", peers[3].clone());
        let closed_after = async |seconds| {
            for _ in 0..seconds {
                tokio::time::advance(Duration::from_secs(1)).await;
                slow.sent(1);
                queues.close_stalled();
            }
            peers.each_ref().map(Peer::is_unwanted)
        };
        slow.add(MAX_QUEUED_BYTES);
        other.add(MAX_QUEUED_BYTES);
        assert_eq!(closed_after(60).await, [false; 4], "nobody lacks memory");
        stuck.add(MAX_QUEUED_BYTES_OF_USER);
        assert_eq!(closed_after(4).await, [false; 4], "the time before the replies does not count");
        assert_eq!(closed_after(1).await, [true, false, false, false]);

        drop(stuck);
        queues.close_stalled();
        assert_eq!(queues.streams.lock().len(), 3, "I8");
    }
}
