//! Memory budget of a rank, shared by the caches of all its subtrees (I8).
//!
//! While all caches together fit, no cache evicts. Above the budget, the caches that are larger than an even share
//! evict. [`Share`] limits the memory of pending operations in a similar way.

mod share;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pando_mds_core::Namespace;
use pando_mds_core::api::{CacheCounters, CacheUsage, RecordCounters};
use pando_proto::SubtreeId;
use pando_proto::mds::CachedRecords;
use pando_proto::mon::CacheReport;
use tokio::sync::{Notify, watch};

use share::Totals;
pub(crate) use share::{Kind, Share};

/// Divisor of the budget: operations that need more records are refused when one part in so many is pinned.
const PINNED_SHARE: u64 = 2;
/// Inodes and names that one slice of [`discard_cache`] frees (R27).
const NODES_PER_DISCARD: usize = 512;

/// Memory use of all caches of a rank. Clones share it.
#[derive(Clone)]
pub(crate) struct Memory(Rc<Inner>);

/// Memory use of all caches of a rank, and their events since the rank started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheState {
    pub usage: CacheUsage,
    pub counters: CacheCounters,
    budget_bytes: u64,
}

impl CacheState {
    /// Returns the figures for `pando cache`, the metrics and the console.
    pub fn report(&self) -> CacheReport {
        let Self { usage, counters, budget_bytes } = *self;
        CacheReport {
            budget_bytes,
            inodes: cached(usage.meta_bytes - usage.name_bytes, usage.inodes, &counters.inodes),
            names: cached(usage.name_bytes, usage.names, &counters.names),
            bodies: cached(usage.body_bytes, usage.bodies, &counters.bodies),
        }
    }
}

fn cached(bytes: u64, records: u64, counters: &RecordCounters) -> Option<CachedRecords> {
    Some(CachedRecords {
        bytes,
        records,
        lookups: counters.lookups,
        misses: counters.misses,
        evictions: counters.evictions,
        misses_saved_by_next_mib: counters.saved_misses,
        bytes_saved_by_next_mib: counters.saved_bytes,
    })
}

/// Bytes of imported caches whose subtrees are not open yet. The owner of the imports updates them.
#[derive(Default)]
pub(crate) struct ImportedBytes {
    bytes: AtomicU64,
    grown: Notify,
}

impl ImportedBytes {
    /// Sets the number of bytes.
    pub fn set(&self, bytes: u64) {
        if self.bytes.swap(bytes, Ordering::Relaxed) < bytes {
            self.grown.notify_one();
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

struct Inner {
    budget: u64,
    imports: Arc<ImportedBytes>,
    used: RefCell<BTreeMap<SubtreeId, CacheUsage>>,
    /// Sum of `used`, and the events of all caches.
    all: Cell<CacheState>,
    published: watch::Sender<CacheState>,
    /// Notified when a cache is larger than its share and may not know it.
    over_share: Notify,
    totals: Rc<Totals>,
}

fn bytes(usage: &CacheUsage) -> u64 {
    usage.meta_bytes + usage.body_bytes
}

/// Returns `sum` with the part `old` replaced by `new`.
fn replaced(sum: CacheUsage, old: CacheUsage, new: CacheUsage) -> CacheUsage {
    CacheUsage {
        meta_bytes: sum.meta_bytes - old.meta_bytes + new.meta_bytes,
        body_bytes: sum.body_bytes - old.body_bytes + new.body_bytes,
        pinned_bytes: sum.pinned_bytes - old.pinned_bytes + new.pinned_bytes,
        inodes: sum.inodes - old.inodes + new.inodes,
        bodies: sum.bodies - old.bodies + new.bodies,
        name_bytes: sum.name_bytes - old.name_bytes + new.name_bytes,
        names: sum.names - old.names + new.names,
    }
}

impl Memory {
    pub fn new(budget: u64, imports: Arc<ImportedBytes>) -> (Self, watch::Receiver<CacheState>) {
        let empty = CacheState { budget_bytes: budget, ..CacheState::default() };
        let (published, state) = watch::channel(empty);
        let inner = Inner {
            budget,
            imports,
            used: RefCell::default(),
            all: Cell::new(empty),
            published,
            over_share: Notify::new(),
            totals: Rc::default(),
        };
        (Self(Rc::new(inner)), state)
    }

    /// Records the memory use of a cache. Returns the bytes that the cache may have.
    pub fn report(&self, subtree: SubtreeId, usage: CacheUsage) -> u64 {
        let old = self.0.used.borrow_mut().insert(subtree, usage);
        let all = self.count(old.unwrap_or_default(), usage);
        let imports = self.0.imports.bytes();
        let total = bytes(&all) + imports;
        if total <= self.0.budget {
            return self.0.budget - (total - bytes(&usage));
        }
        let used = self.0.used.borrow();
        let share = self.0.budget.saturating_sub(imports) / (used.len() as u64);
        if used.iter().any(|(id, other)| *id != subtree && bytes(other) > share) {
            self.0.over_share.notify_one();
        }
        share.max(bytes(&usage).saturating_sub(total - self.0.budget))
    }

    /// Removes a subtree that is no longer served here.
    pub fn forget(&self, subtree: SubtreeId) {
        let old = self.0.used.borrow_mut().remove(&subtree);
        self.count(old.unwrap_or_default(), CacheUsage::default());
    }

    fn count(&self, old: CacheUsage, new: CacheUsage) -> CacheUsage {
        let all = self.0.all.get();
        let usage = replaced(all.usage, old, new);
        self.publish(CacheState { usage, ..all });
        usage
    }

    /// Adds the events of a cache since the last call.
    pub fn add_counters(&self, new: CacheCounters) {
        if new != CacheCounters::default() {
            let mut all = self.0.all.get();
            all.counters += new;
            self.publish(all);
        }
    }

    fn publish(&self, all: CacheState) {
        self.0.all.set(all);
        // Readers look at the newest state when they need it. Nobody waits for changes, so nobody is notified.
        self.0.published.send_if_modified(|published| {
            *published = all;
            false
        });
    }

    /// Returns true if too much of the budget is pinned, so that operations of this subtree that need more records
    /// have to wait. `own` is what the subtree itself has pinned now.
    pub fn is_pinned(&self, subtree: SubtreeId, own: u64) -> bool {
        let used = self.0.used.borrow();
        let reported = used.get(&subtree).map_or(0, |usage| usage.pinned_bytes);
        let limit = self.0.budget / PINNED_SHARE;
        self.0.all.get().usage.pinned_bytes - reported + own > limit && own > limit / (used.len().max(1) as u64)
    }

    /// Waits until the caches should check what they may have. Idle caches must check too, because an import may need
    /// their memory.
    pub async fn over_budget(&self) {
        loop {
            tokio::select! {
                () = self.0.over_share.notified() => return,
                () = self.0.imports.grown.notified() => {
                    if bytes(&self.0.all.get().usage) + self.0.imports.bytes() > self.0.budget {
                        return;
                    }
                }
            }
        }
    }

    /// Returns the whole budget, with which a new cache starts.
    pub fn budget(&self) -> u64 {
        self.0.budget
    }

    /// Returns the share of one more subtree in the limits for pending work.
    pub fn share(&self) -> Share {
        Share::new(&self.0.totals)
    }
}

/// Frees a cache in slices, because a large one takes long (R27).
pub(crate) fn discard_cache(mut namespace: Namespace) {
    pando_rpc::spawn(async move {
        namespace.set_budget(0);
        while namespace.evict(NODES_PER_DISCARD) {
            tokio::task::yield_now().await;
        }
    });
}

#[cfg(test)]
mod tests;
