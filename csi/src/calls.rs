//! The frame of each call: its task, its locks, its log line, and the status of its error.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pando_client::internal::NoneIf;
use pando_client::{Errno, Reason};
use pando_cluster_map::subtree_limit::is_lack_of_subtrees;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tonic::{Code, Response, Status};

use crate::{Answer, Result};

/// Longest wait for an earlier call on the same volume. The callers give up after 10 s or more, and repeat the call.
const LOCK_TIMEOUT: Duration = Duration::from_secs(8);

/// Runs a call that changes something, and logs its outcome. `subject` names its volume or snapshot.
///
/// The work goes on if the caller gives up. Otherwise it would stop between two steps, and release its lock while a
/// thread still mounts or unmounts.
pub async fn perform<T: Send + 'static>(
    call: &'static str,
    subject: String,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Answer<T> {
    let task = tokio::spawn(async move {
        let outcome = work.await;
        match &outcome {
            Ok(_) => tracing::info!(call, subject, "done"),
            Err(status) => tracing::warn!(call, subject, code = ?status.code(), error = status.message(), "failed"),
        }
        outcome
    });
    task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
}

/// Runs system calls that may wait for a mount.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?
}

/// One lock for each name that a call uses at present.
#[derive(Default)]
pub struct Locks(Mutex<BTreeMap<String, Weak<RwLock<()>>>>);

impl Locks {
    /// Waits for the earlier calls on a name. Fails with ABORTED if they take long, as the specification demands.
    pub async fn lock(&self, name: &str) -> Result<OwnedRwLockWriteGuard<()>> {
        in_time(name, self.of(name).write_owned()).await
    }

    /// Locks a name like [`lock`](Self::lock), for a call that only reads it. Such calls do not wait for each other.
    pub async fn lock_shared(&self, name: &str) -> Result<OwnedRwLockReadGuard<()>> {
        in_time(name, self.of(name).read_owned()).await
    }

    fn of(&self, name: &str) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

async fn in_time<T>(name: &str, locking: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(LOCK_TIMEOUT, locking).await.map_err(|_| {
        Status::aborted(format!("an earlier call on {name} still runs: if this lasts, see `pando status`"))
    })
}

/// Returns the status for an error of the cluster. Callers repeat a call with UNAVAILABLE, whose outcome may be unknown.
pub fn status_of(error: pando_client::Error) -> Status {
    if is_lack_of_subtrees(error.message()) {
        let cure = "each volume is a subtree, so delete volumes, or raise the setting `max_subtrees`";
        return Status::resource_exhausted(format!("{error}; {cure}"));
    }
    let code = match error.errno() {
        _ if error.is_retryable() || error.reason() == Reason::StaleSession => Code::Unavailable,
        Errno::EBUSY => Code::Unavailable,
        Errno::ENOENT => Code::NotFound,
        Errno::EACCES | Errno::EPERM | Errno::EROFS => Code::PermissionDenied,
        Errno::ENOSPC | Errno::EDQUOT | Errno::EMLINK => Code::ResourceExhausted,
        Errno::ENOTDIR | Errno::EOPNOTSUPP => Code::FailedPrecondition,
        _ => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Turns the error for a missing file or attribute into `None`.
pub fn if_present<T>(outcome: pando_client::Result<T>) -> Result<Option<T>> {
    outcome.none_if(&[Errno::ENOENT, Errno::ENODATA]).map_err(status_of)
}
