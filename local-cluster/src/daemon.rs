//! A daemon on its own thread, with the same runtime as a daemon process (docs/internals/design.md).

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::thread::JoinHandle;

use pando_proto::{Error, Reason};
use pando_rpc::{Env, Shutdown};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::oneshot;

/// Future that ends when the daemon has stopped.
pub(crate) type Joined = Pin<Box<dyn Future<Output = ()>>>;
/// Address of a running daemon, and the future that ends when the daemon has stopped.
pub(crate) type Started = Result<(SocketAddr, Joined), Error>;

/// A running daemon.
pub(crate) struct Daemon {
    pub(crate) address: SocketAddr,
    shutdown: Shutdown,
    kill: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Daemon {
    /// Starts a thread called `name` and waits until its daemon serves. An error of the environment ends the start.
    pub(crate) async fn start<F, Fut>(name: String, env: Result<Env, Error>, start: F) -> Result<Self, Error>
    where
        F: FnOnce(Env) -> Fut + Send + 'static,
        Fut: Future<Output = Started> + 'static,
    {
        let env = env?;
        let shutdown = env.shutdown.clone();
        let (ready, serving) = oneshot::channel();
        let (kill, killed) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(name.clone())
            .spawn(move || run(start(env), ready, killed))
            .map_err(|error| Error::new(Reason::Unavailable, format!("cannot start a thread for {name}: {error}")))?;
        let address =
            serving.await.unwrap_or_else(|_| Err(Error::new(Reason::Internal, format!("{name} died while starting"))));
        match address {
            Ok(address) => Ok(Self { address, shutdown, kill: Some(kill), thread: Some(thread) }),
            Err(error) => {
                // The daemon has returned an error, and its thread ends by itself.
                let _ = tokio::task::spawn_blocking(move || thread.join()).await;
                Err(error)
            }
        }
    }

    /// Asks the daemon to stop cleanly. [`wait`](Self::wait) waits for the end.
    pub(crate) fn stop(&self) {
        self.shutdown.stop();
    }

    /// Stops the daemon like a crash: it does not return its lease, and finishes nothing.
    pub(crate) fn kill(&mut self) {
        drop(self.kill.take());
    }

    /// True if the thread of the daemon is running.
    pub(crate) fn is_alive(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Waits until the thread of the daemon has ended.
    pub(crate) async fn wait(mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.shutdown.stop();
    }
}

fn run<Fut: Future<Output = Started>>(
    start: Fut,
    ready: oneshot::Sender<Result<SocketAddr, Error>>,
    killed: oneshot::Receiver<()>,
) {
    let runtime = match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = ready.send(Err(Error::new(Reason::Unavailable, format!("cannot make a runtime: {error}"))));
            return;
        }
    };
    runtime.block_on(async move {
        match start.await {
            Ok((address, joined)) => {
                if ready.send(Ok(address)).is_ok() {
                    tokio::select! {
                        () = joined => {}
                        _ = killed => {}
                    }
                }
            }
            Err(error) => drop(ready.send(Err(error))),
        }
    });
    runtime.shutdown_background();
}
