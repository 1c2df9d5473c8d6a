//! Simulated disk cache. It fails the run if two offers under one key differ (R136, R137).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_disk_cache::{Content, ContentStore};
use pando_proto::random::mix;
use parking_lot::Mutex;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct CacheDisk {
    /// The offers, by their content and their range.
    offers: Mutex<BTreeMap<(Content, u64, u64), Bytes>>,
    reads: AtomicU64,
    /// Some reads miss, and some are slow.
    is_unreliable: bool,
    /// The time that each read takes.
    pub delay: Mutex<Duration>,
    /// The bytes that clients have fetched from the cluster.
    pub miss_bytes: AtomicU64,
}

impl CacheDisk {
    pub(crate) fn unreliable() -> Self {
        Self { is_unreliable: true, ..Self::default() }
    }

    fn has_fault(&self) -> bool {
        self.is_unreliable && mix(self.reads.fetch_add(1, Relaxed)).is_multiple_of(5)
    }

    fn find(&self, content: Content, range: &Range<u64>) -> Option<Bytes> {
        let offers = self.offers.lock();
        let mut earlier = offers.range((content, 0, 0)..=(content, range.start, u64::MAX));
        let ((_, start, _), data) = earlier.find(|((_, _, end), _)| *end >= range.end)?;
        (!self.has_fault()).then(|| data.slice((range.start - start) as usize..(range.end - start) as usize))
    }
}

impl ContentStore for CacheDisk {
    fn read(&self, wanted: Vec<(Content, Range<u64>)>) -> BoxFuture<'_, Vec<Option<Bytes>>> {
        let delay = if self.has_fault() { Duration::from_millis(50) } else { *self.delay.lock() };
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            wanted.iter().map(|(content, range)| self.find(*content, range)).collect()
        })
    }

    fn count_miss(&self, bytes: u64) {
        self.miss_bytes.fetch_add(bytes, Relaxed);
    }

    fn await_room(&self, _bytes: u64) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }

    fn offer(&self, content: Content, start: u64, data: Bytes) {
        let earlier = self.offers.lock().insert((content, start, start + data.len() as u64), data.clone());
        assert!(earlier.is_none_or(|earlier| earlier == data), "R136: {content:?} stands for two contents");
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}
