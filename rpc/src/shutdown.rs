//! [`Shutdown`]: the signal that stops a daemon or a session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// Signal that stops all parts of a daemon. Clones share one state.
#[derive(Clone, Default)]
pub struct Shutdown(Arc<Signal>);

#[derive(Default)]
struct Signal {
    /// Each call of a client reads this copy of the channel's value, which needs no lock.
    is_set: AtomicBool,
    channel: watch::Sender<bool>,
}

impl Shutdown {
    /// Requests the stop.
    pub fn stop(&self) {
        self.0.is_set.store(true, Ordering::SeqCst);
        self.0.channel.send_replace(true);
    }

    /// Returns whether a stop was requested.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.0.is_set.load(Ordering::SeqCst)
    }

    /// Waits until a stop is requested.
    pub async fn stopped(&self) {
        let mut receiver = self.0.channel.subscribe();
        // The sender lives as long as `self`, so there is no error.
        let _ = receiver.wait_for(|stopping| *stopping).await;
    }

    /// Runs `work` to its end. Drops it and returns `None` if a stop is requested before.
    pub async fn run_until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            () = self.stopped() => None,
            outcome = work => Some(outcome),
        }
    }
}
