//! Tasks whose futures are boxed.
//!
//! tokio compiles its whole machinery for each type of future that is spawned. With a box, it does so for each type of
//! result, at the price of one allocation for each task.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

type Work<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Starts a task, like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn::<Work<T>>(Box::pin(work))
}

/// Starts a task on a runtime, like [`Handle::spawn`].
pub fn spawn_on<T: Send + 'static>(runtime: &Handle, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    runtime.spawn::<Work<T>>(Box::pin(work))
}
