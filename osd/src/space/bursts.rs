//! The writes that are under way on a disk with little room (I9).

use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, Notify};

/// The bytes of the writes that have their turn, and the queue of the others.
#[derive(Default)]
pub struct Bursts {
    bytes: AtomicU64,
    queue: Mutex<()>,
    turn_ended: Notify,
}

impl Bursts {
    /// Waits until a write fits into the room beside the others, or is the only one. Without any room, a write is
    /// refused anyway. The write is under way until the result is dropped.
    pub async fn turn(&self, bytes: u64, room: impl Fn() -> u64) -> impl Sized {
        let _first = self.queue.lock().await;
        loop {
            let others = self.bytes.load(Ordering::Relaxed);
            if others == 0 || !(1..others + bytes).contains(&room()) {
                self.bytes.fetch_add(bytes, Ordering::Relaxed);
                return DropGuard::new(bytes, |bytes| {
                    self.bytes.fetch_sub(bytes, Ordering::Relaxed);
                    self.turn_ended.notify_one();
                });
            }
            self.turn_ended.notified().await;
        }
    }
}
