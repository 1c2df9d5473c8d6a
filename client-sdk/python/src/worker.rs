//! The thread that runs the SDK for all Python threads of a process.
//!
//! A child of `fork` has only the thread that has forked. A lock that another thread held stays locked there for good.
//! So all code of the SDK runs on one thread, which stands still between two tasks while the process forks. The child
//! starts a thread of its own. It never uses or drops what it has inherited: a drop would end the session of the parent.
//!
//! The worker never touches a Python object, so it never waits for the GIL.

use std::os::fd::RawFd;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::convert::os_error;
use crate::sockets::TrackedNet;

/// Time after which a waiting call looks for signals, such as that of Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);
/// Stack of the thread. The default on macOS and with musl is too small for the futures of the SDK.
const STACK_BYTES: usize = 8 << 20;

/// Only threads that hold the GIL take this lock. So no thread holds it during a fork.
static PROCESS: Mutex<Process> = Mutex::new(Process { worker: None, forks: 0, resume: None });

struct Process {
    worker: Option<&'static Worker>,
    /// The number of Python threads that are about to fork.
    forks: usize,
    /// The worker stands still until this is dropped.
    resume: Option<mpsc::Sender<()>>,
}

fn process() -> MutexGuard<'static, Process> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Process {
    /// Returns the worker, unless it belongs to an ancestor.
    fn own_worker(&self) -> Option<&'static Worker> {
        self.worker.filter(|worker| worker.is_own())
    }

    /// Waits until the worker stands still, if a thread is about to fork.
    fn pause_for_forks(&mut self) {
        let Some(worker) = self.own_worker().filter(|_| self.forks > 0 && self.resume.is_none()) else { return };
        let (pause, paused) = mpsc::channel();
        let (resume, resumed) = mpsc::channel();
        worker.runtime.spawn(async move {
            let _ = pause.send(());
            // This blocks the only thread of the runtime.
            let _ = resumed.recv();
        });
        let _ = paused.recv();
        self.resume = Some(resume);
    }
}

/// Stops the worker for a fork.
#[pyfunction]
pub fn before_fork() {
    let mut process = process();
    process.forks += 1;
    process.pause_for_forks();
}

/// Lets the worker go on.
#[pyfunction]
pub fn after_fork_in_parent() {
    let mut process = process();
    process.forks = process.forks.saturating_sub(1);
    if process.forks == 0 {
        process.resume = None;
    }
}

/// Forgets the worker of the parent. Returns its sockets, which the caller has to close.
#[pyfunction]
pub fn after_fork_in_child() -> Vec<RawFd> {
    let mut process = process();
    process.forks = 0;
    let was_paused = process.resume.take().map(std::mem::forget).is_some();
    process.worker.take().filter(|_| was_paused).map(|worker| worker.net.sockets()).unwrap_or_default()
}

/// The thread of one process, with its runtime and its network.
pub struct Worker {
    pid: u32,
    runtime: Handle,
    pub net: Arc<TrackedNet>,
}

impl Worker {
    /// Returns the worker of this process, which the first call starts. The token proves that the caller holds the GIL.
    pub fn get(_: Python<'_>) -> PyResult<&'static Self> {
        let mut process = process();
        if let Some(worker) = process.own_worker() {
            return Ok(worker);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let worker = Self { pid: std::process::id(), runtime: runtime.handle().clone(), net: Arc::default() };
        let thread = std::thread::Builder::new().name("pandofs".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        let worker = &*Box::leak(Box::new(worker));
        process.worker = Some(worker);
        process.pause_for_forks();
        Ok(worker)
    }

    fn is_own(&self) -> bool {
        self.pid == std::process::id()
    }

    /// Runs a call, and waits for it without the GIL. An exception of a signal handler cancels the call.
    pub fn run<T: Send + 'static>(
        &self,
        py: Python<'_>,
        call: impl Future<Output = pando_client::Result<T>> + Send + 'static,
    ) -> PyResult<T> {
        let (sender, mut receiver) = mpsc::sync_channel(1);
        let task = self.runtime.spawn(async move { drop(sender.send(call.await)) });
        loop {
            let waiting = &mut receiver;
            match py.detach(move || waiting.recv_timeout(SIGNAL_INTERVAL)) {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => return Err(PyErr::from_value(os_error(py, &error)?)),
                Err(RecvTimeoutError::Timeout) => py.check_signals().inspect_err(|_| task.abort())?,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(PyRuntimeError::new_err("a call of pandofs has panicked: please report this bug"));
                }
            }
        }
    }
}

/// A value of the SDK that a Python object holds. Only the worker that has made it uses or drops it.
pub struct Owned<T: Clone + Send + 'static> {
    worker: &'static Worker,
    /// `None` only during the drop.
    value: Option<T>,
}

impl<T: Clone + Send + 'static> Owned<T> {
    pub fn new(worker: &'static Worker, value: T) -> Self {
        Self { worker, value: Some(value) }
    }

    pub fn worker(&self) -> &'static Worker {
        self.worker
    }

    /// Runs a call with the value, like [`Worker::run`].
    pub fn run<R, F>(&self, py: Python<'_>, call: impl FnOnce(T) -> F + Send + 'static) -> PyResult<R>
    where
        R: Send + 'static,
        F: Future<Output = pando_client::Result<R>> + Send,
    {
        let Some(value) = self.value.as_ref().filter(|_| self.worker.is_own()).cloned() else {
            return Err(PyRuntimeError::new_err("this object belongs to the process before the fork: make a new one"));
        };
        self.worker.run(py, async move { call(value).await })
    }
}

impl<T: Clone + Send + 'static> Drop for Owned<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        if self.worker.is_own() {
            self.worker.runtime.spawn(async move { drop(value) });
        } else {
            std::mem::forget(value);
        }
    }
}
