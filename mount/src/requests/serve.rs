//! The run of one request: its thread, its log, and its end by a deadline or a signal.

use std::any::Any;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use fuser::{Errno, FileHandle, INodeNo, Request, RequestId};
use futures_util::future::BoxFuture;
use pando_client::OuterCache as _;
use pando_client::internal::{Author, as_author};
use pando_crash_records::kinds;
use pando_rpc::awaited::label_of;
use tokio::sync::watch;
use tracing::Instrument as _;

use crate::Result;
use crate::hand_over::crash::time_since_boot;
use crate::losses::UNKNOWN_SESSION;
use crate::metrics::MountMetrics;
use crate::mounted::Mounted;
use crate::requests::call::Call;
use crate::requests::locks::LOCK_OF_ANOTHER_OWNER;
use crate::requests::operation::{Change, Operation};

/// A request that takes longer is logged.
const SLOW_TIME: Duration = Duration::from_secs(1);
/// The cause of a wait that has no label.
const UNKNOWN_CAUSE: &str = "the cluster";

/// The object of a request.
#[derive(Clone, Copy)]
pub struct Target<'t> {
    pub operation: Operation,
    pub ino: INodeNo,
    /// The directories whose locks the kernel may hold during the request.
    pub locked: &'t [INodeNo],
    /// The request is a read or a write with O_DIRECT.
    pub is_direct: bool,
    /// The request carries so much data that a spin for the next one would only waste CPU time.
    pub is_large: bool,
    /// The request writes pages that a program has changed through a mapping of this open file.
    pub mapped_by: Option<FileHandle>,
}

/// Returns the author of a request that may change something (R167).
fn author_of(mount: &Mounted, target: Target<'_>, thread: u32) -> Option<Author> {
    let losses = &mount.aftermath.losses;
    if let Some(handle) = target.mapped_by {
        let session = mount.files.record(handle).map_or(UNKNOWN_SESSION, |open| open.session);
        // The kernel would drop a page that is refused, so no loss stops this request.
        return Some(Author { session, known_losses: u64::MAX });
    }
    let is_change = target.operation.change().is_some();
    is_change.then(|| Author { known_losses: losses.count(), session: losses.session_of_author(thread) })
}

/// Returns the work of a request for [`serve`]. Chooses between a method of [`Call`] and the one of the same name of
/// [`SnapshotCall`](crate::snapshots::call::SnapshotCall).
macro_rules! dispatch {
    ($call:ident.$method:ident($($argument:expr),*)) => {
        if $call.mount.snapshots.contains($call.ino) {
            $crate::snapshots::call::SnapshotCall($call).$method($($argument),*).boxed()
        } else {
            $call.$method($($argument),*).boxed()
        }
    };
}
pub(crate) use dispatch;

/// Runs a request.
///
/// The work begins on the thread that has read the request, because a hop to another thread costs more than an answer
/// from the cache. Work that has to wait continues on the runtime.
pub fn serve<T: Send + 'static>(
    mount: &Arc<Mounted>,
    request: &Request,
    target: Target<'_>,
    work: impl FnOnce(Call) -> BoxFuture<'static, Result<T>>,
    reply: impl FnOnce(Result<T>) + Send + 'static,
) {
    let began = Instant::now();
    let is_lookup = u64::from(target.operation == Operation::Lookup);
    let last_request = crate::hand_over::device::first_id(request.request_id()) | is_lookup;
    mount.facts.set_nonzero(&kinds::Mount { last_request, last_activity: time_since_boot(), ..Default::default() });
    begin(mount, request, target, began, work, reply);
    mount.gate.pass();
    if let Some(spinner) = mount.spinner.get()
        && !target.is_large
        // The core is worth more to the work of several requests that wait.
        && mount.waiting.lock().len() < 2
    {
        spinner.await_request(began);
    }
}

fn begin<T: Send + 'static>(
    mount: &Arc<Mounted>,
    request: &Request,
    target: Target<'_>,
    began: Instant,
    work: impl FnOnce(Call) -> BoxFuture<'static, Result<T>>,
    reply: impl FnOnce(Result<T>) + Send + 'static,
) {
    if mount.kernel.is_ending() {
        return reply(Err(Errno::ENOTCONN));
    }
    let Target { operation, ino, locked, .. } = target;
    let id = request.request_id();
    let pid = request.pid();
    let ino = mount.kernel.to_cluster(ino);
    let mut inodes = locked.iter().map(|dir| mount.kernel.to_cluster(*dir)).chain([ino]);
    if operation.change() == Some(Change::Metadata) && inodes.any(|ino| mount.snapshots.contains(ino)) {
        count_request(mount, operation, began, Some(&Errno::EROFS));
        return reply(Err(Errno::EROFS));
    }
    let span = tracing::debug_span!("request", operation = operation.name(), id = id.0, ino, pid);
    let _runtime = mount.runtime.enter();
    // The author comes first, so that either the check or the cache sees each loss.
    let author = author_of(mount, target, pid);
    if let Err(errno) = mount.check_after_crash(operation, id, pid, ino) {
        count_request(mount, operation, began, Some(&errno));
        return reply(Err(errno));
    }
    // The span stays outside of the box, which saves a copy of the large future.
    let mut work = work(Call::new(Arc::clone(mount), request, ino)).instrument(span);
    let page_losses = target.mapped_by.map(|_| Arc::clone(&mount.aftermath.losses));
    let mut poll = move |context: &mut Context<'_>| {
        let outcome = as_author(author, || Pin::new(&mut work).poll(context));
        if let (Poll::Ready(Err(errno)), Some(losses), Some(author)) = (&outcome, &page_losses, author) {
            losses.note_failed_page(ino, author.session, *errno);
        }
        outcome
    };
    if let Poll::Ready(outcome) = poll(&mut Context::from_waker(Waker::noop())) {
        count_request(mount, operation, began, outcome.as_ref().err());
        return reply(outcome);
    }
    let unbox = |value: Value| *value.downcast().expect("the work has made this type");
    let waiting = Waiting {
        id,
        pid,
        ino,
        began,
        work: Box::pin(async move { poll_fn(poll).await.map(|value| Box::new(value) as Value) }),
        reply: Box::new(move |outcome| reply(outcome.map(unbox))),
    };
    continue_on_runtime(mount, target, waiting);
}

/// The result of any operation.
type Value = Box<dyn Any + Send>;

/// A request whose work has to wait. With the boxes, the code for that is compiled once for all operations.
struct Waiting {
    id: RequestId,
    pid: u32,
    /// The number of the inode in the cluster.
    ino: u64,
    began: Instant,
    work: BoxFuture<'static, Result<Value>>,
    reply: Box<dyn FnOnce(Result<Value>) + Send>,
}

fn continue_on_runtime(mount: &Arc<Mounted>, target: Target<'_>, waiting: Waiting) {
    let Target { operation, locked, is_direct, .. } = target;
    let Waiting { id, pid, ino, began, work, reply } = waiting;
    if let Some(metrics) = &mount.metrics {
        metrics.misses.with_label_values(&[operation.name()]).inc();
    }

    let locked: Vec<u64> = locked.iter().map(|dir| mount.kernel.to_cluster(*dir)).collect();
    for dir in &locked {
        mount.kernel.set_busy(*dir, true);
    }
    let written_ino = if operation == Operation::Write { ino } else { 0 };
    let record =
        mount.records.add(&kinds::Request { id: id.0, written_ino, is_lookup: operation == Operation::Lookup });
    let (signal, signalled) = watch::channel(false);
    mount.waiting.lock().insert(id, signal);
    let mount = Arc::clone(mount);
    pando_rpc::spawn(async move {
        let finished = tokio::select! {
            biased;
            outcome = log_if_slow(work, &mount, operation.name(), ino, pid) => Ok(outcome),
            () = mount.processes.killed(pid, signalled, is_direct) => Err(Errno::EINTR),
            () = tokio::time::sleep(mount.deadline) => Err(Errno::EIO),
        };
        if finished.is_err() {
            // The work may have had an effect that the kernel does not learn from the reply.
            Arc::clone(&mount.kernel).invalidate(locked.clone(), vec![ino]).await;
        }
        mount.waiting.lock().remove(&id);
        let outcome = finished.flatten();
        if matches!(outcome, Err(Errno::ESTALE)) {
            mount.retrying.lock().put(pid, Instant::now());
        }
        count_request(&mount, operation, began, outcome.as_ref().err());
        mount.facts.update(|facts| facts.last_activity = time_since_boot());
        reply(outcome);
        drop(record);
        for dir in locked {
            mount.kernel.set_busy(dir, false);
        }
    });
}

fn count_request(mount: &Mounted, operation: Operation, began: Instant, error: Option<&Errno>) {
    if let Some(metrics) = &mount.metrics {
        metrics.count_request(operation.name(), began.elapsed(), error);
    }
}

/// Runs the work of a request. If it is slow, the log says what it waits for, and later how long it took.
async fn log_if_slow<F: Future + Unpin>(
    mut work: F,
    mount: &Mounted,
    operation: &str,
    ino: u64,
    pid: u32,
) -> F::Output {
    let began = Instant::now();
    let mut wait = Wait { metrics: mount.metrics.as_deref(), cause: UNKNOWN_CAUSE, since: began };
    let polling = poll_fn(|context| wait.poll(Pin::new(&mut work), context));
    if let Ok(outcome) = tokio::time::timeout(mount.options.slow_time.unwrap_or(SLOW_TIME), polling).await {
        return outcome;
    }
    let waits_for = wait.cause;
    let work = poll_fn(|context| wait.poll(Pin::new(&mut work), context));
    // A program asks for the wait for a lock.
    if waits_for == LOCK_OF_ANOTHER_OWNER {
        return work.await;
    }
    tracing::warn!(operation, ino, pid, waits_for, "a call takes more than a second: see `pando status`");
    let outcome = work.await;
    tracing::warn!(operation, ino, pid, waited_for = waits_for, time = ?began.elapsed(), "a slow call has finished");
    outcome
}

/// The present wait of a request.
struct Wait<'m> {
    metrics: Option<&'m MountMetrics>,
    cause: &'static str,
    since: Instant,
}

impl Wait<'_> {
    /// Counts the wait that has ended, polls the work, and notes the cause of its next wait.
    fn poll<F: Future>(&mut self, work: Pin<&mut F>, context: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(metrics) = self.metrics {
            let now = Instant::now();
            metrics.waits.with_label_values(&[self.cause]).inc_by((now - self.since).as_secs_f64());
            self.since = now;
        }
        let (poll, label) = label_of(|| work.poll(context));
        self.cause = label.unwrap_or(UNKNOWN_CAUSE);
        poll
    }
}
