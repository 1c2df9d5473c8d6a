//! Wait for the reads that may still need old pages, without delaying new reads.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

/// The running reads of one kind of pages.
#[derive(Default)]
pub struct Readers {
    /// Each read holds one of these locks from before it looks at the index until it has its pages.
    locks: [RwLock<()>; 2],
    /// The index of the lock for new reads. Nobody waits for that lock.
    turn: AtomicUsize,
    /// The holder of this lock changes `turn`.
    waiting: Mutex<()>,
}

impl Readers {
    /// Keeps the pages unchanged that the index names from now on, while the result lives.
    pub fn begin(&self) -> RwLockReadGuard<'_, ()> {
        self.locks[self.turn.load(Ordering::Relaxed)].read()
    }

    /// Waits for the reads that have begun. Later reads see the present state of the index. The caller holds no lock.
    pub(super) fn wait(&self) {
        let _waiting = self.waiting.lock();
        for _ in 0..self.locks.len() {
            drop(self.locks[self.turn.fetch_xor(1, Ordering::Relaxed)].write());
        }
    }
}
