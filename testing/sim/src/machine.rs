//! Access to the process of another host, so that one script can make the calls of several clients.

use std::future::poll_fn;
use std::task::Poll;

use pando_rpc::Env;
use tokio::runtime::Handle;

use crate::host_control::HostControl;

/// The process that runs on a host.
#[derive(Clone)]
pub struct Machine {
    /// The network, the clocks and the stop signal of the process.
    pub env: Env,
    runtime: Handle,
    control: HostControl,
}

impl Machine {
    /// Returns the process in which the caller runs.
    pub(crate) fn current(env: Env, control: HostControl) -> Self {
        Self { env, runtime: Handle::current(), control }
    }

    /// Runs a future with the tasks and timers of the process. The future stands still while the host is frozen.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        poll_fn(|context| {
            let _entered = self.runtime.enter();
            if !self.control.is_frozen() {
                return work.as_mut().poll(context);
            }
            let waker = context.waker().clone();
            tokio::spawn(async move { waker.wake() });
            Poll::Pending
        })
        .await
    }
}
