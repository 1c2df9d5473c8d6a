//! [`Shutdown`]: the signal that stops a daemon or a session.

use std::sync::Arc;

use tokio::sync::watch;

/// Signal that stops all parts of a daemon. Clones share one state.
#[derive(Clone)]
pub struct Shutdown(Arc<watch::Sender<bool>>);

impl Default for Shutdown {
    fn default() -> Self {
        Self(Arc::new(watch::channel(false).0))
    }
}

impl Shutdown {
    /// Requests the stop.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }

    /// Returns whether a stop was requested.
    pub fn is_stopping(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until a stop is requested.
    pub async fn stopped(&self) {
        let mut receiver = self.0.subscribe();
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
