//! A task that runs beside a replay, on a thread and a runtime of its own.

use std::thread::JoinHandle;

use anyhow::Context as _;
use loadgen_harness::runtime::Runtime;
use pando_rpc::Shutdown;

/// Task that runs until [`finish`](Self::finish).
pub(super) struct Background<T> {
    shutdown: Shutdown,
    thread: JoinHandle<T>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts a task. It has to end when its argument is stopped.
    pub fn start(
        name: &str,
        runtime: Runtime,
        task: impl AsyncFnOnce(Shutdown) -> T + Send + 'static,
    ) -> anyhow::Result<Self> {
        let shutdown = Shutdown::default();
        let stop = shutdown.clone();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(task(stop)));
        Ok(Self { shutdown, thread: thread.context("cannot start a thread")? })
    }

    /// Stops the task, and returns its result. Returns `None` if the task has panicked.
    pub fn finish(self) -> Option<T> {
        self.shutdown.stop();
        self.thread.join().ok()
    }
}
