//! [`Runtime`]: a tokio runtime that runs on the calling thread.

use std::io;
use std::pin::{Pin, pin};

/// Runtime with timers and sockets. Its tasks make progress only during [`block_on`](Self::block_on).
pub struct Runtime(tokio::runtime::Runtime);

impl Runtime {
    /// Creates a runtime.
    pub fn new() -> io::Result<Self> {
        Ok(Self(tokio::runtime::Builder::new_current_thread().enable_all().build()?))
    }

    /// Runs a future to its end, and returns its output.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        self.block_on_dyn(pin!(async { output = Some(future.await) }));
        output.expect("the future has ended")
    }

    /// Takes a trait object, because the compiler copies tokio's scheduler for each type of future.
    #[inline(never)]
    fn block_on_dyn(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        self.0.block_on(future);
    }
}
