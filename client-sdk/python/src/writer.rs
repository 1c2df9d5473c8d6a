//! [`Writer`]: a file that is written in pieces, and gets its name at the end.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use pando_client::{Replacement, Result};
use pando_rpc::buffer::Buffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::worker::{Owned, Worker};

/// A replacement, once its last write has finished.
type Pending = BoxFuture<'static, Result<Replacement>>;

/// A replacement of the SDK. A call that fails or is interrupted drops it, so no later commit gives a part its name.
///
/// A write runs while the program prepares the next one. The next call waits for it, and reports its error.
#[pyclass(frozen, module = "pandofs._native")]
pub struct Writer(Owned<Arc<Mutex<Option<Pending>>>>);

impl Writer {
    pub fn new(worker: &'static Worker, replacement: Replacement) -> Self {
        Self(Owned::new(worker, Arc::new(Mutex::new(Some(std::future::ready(Ok(replacement)).boxed())))))
    }

    /// Runs one step, which returns the replacement if further steps may follow.
    fn step<F>(&self, py: Python<'_>, step: impl FnOnce(Pending) -> F + Send + 'static) -> PyResult<()>
    where
        F: Future<Output = Result<Option<Pending>>> + Send,
    {
        let was_open = self.0.run(py, |shared| async move {
            let mut slot = shared.lock().await;
            let Some(pending) = slot.take() else { return Ok(false) };
            *slot = step(pending).await?;
            Ok(true)
        })?;
        was_open
            .then_some(())
            .ok_or_else(|| PyValueError::new_err("this file was committed or discarded: open it again"))
    }
}

#[pymethods]
impl Writer {
    fn write(&self, py: Python<'_>, offset: u64, data: &[u8]) -> PyResult<()> {
        let data = Buffer::copy_of(data);
        self.step(py, move |pending| async move {
            // Dropping the set cancels the write.
            let writing = JoinSet::from_iter([write(pending.await?, offset, data)]);
            Ok(Some(async { writing.join_all().await.remove(0) }.boxed()))
        })
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        self.step(py, |pending| async move { pending.await?.commit().await.map(|()| None) })
    }

    fn discard(&self, py: Python<'_>) -> PyResult<()> {
        self.step(py, |pending| async move {
            if let Ok(replacement) = pending.await {
                replacement.discard().await;
            }
            Ok(None)
        })
    }
}

async fn write(mut replacement: Replacement, offset: u64, data: Bytes) -> Result<Replacement> {
    match replacement.file().write_bytes_at(offset, data).await {
        Ok(()) => Ok(replacement),
        Err(error) if error.is_retryable() => Err(error),
        Err(error) => {
            replacement.discard().await;
            Err(error)
        }
    }
}

/// Returns the start and the end of each range of a block that the copy of a sparse file has to write.
#[pyfunction]
pub fn without_zeros(block: &[u8]) -> Vec<(usize, usize)> {
    pando_client::internal::copy::without_zeros(block).into_iter().map(|range| (range.start, range.end)).collect()
}
