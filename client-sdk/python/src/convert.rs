//! Errors, attributes and results of batches as Python objects.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use pando_client::{Errno, Error, FileKind, Metadata, Reason, Snapshot};
use pyo3::exceptions::PyOSError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

/// Returns an `OSError`. Python chooses its subclass by the errno.
///
/// The object is made at once. PyO3 cannot make that of a lazy `PyErr` while Python ends.
pub fn os_error<'py>(py: Python<'py>, error: &Error) -> PyResult<Bound<'py, PyAny>> {
    let advice = match error.errno() {
        _ if error.reason() == Reason::Unavailable => "; check `mons` or $PANDO_MONS, and run `pando status`",
        _ if error.reason() == Reason::StaleSession => "; the next call uses a new session",
        Errno::ENOSPC => "; `pando df` shows the space",
        Errno::EDQUOT => "; `pando quota ls` shows the limits",
        _ => "",
    };
    let message = format!("{}{advice}", error.message());
    // EAGAIN would become a `BlockingIOError`. The SDK has repeated the call until its deadline.
    let errno = if error.is_retryable() { libc::ETIMEDOUT } else { error.raw_os_error() };
    let class = py.get_type::<PyOSError>();
    match error.path() {
        Some(path) => class.call1((errno, message, OsStr::from_bytes(path))),
        None => class.call1((errno, message)),
    }
}

/// Returns the results of a batch. An `OSError` takes the place of each one that has failed.
pub fn batch<'py, T>(
    py: Python<'py>,
    results: Vec<Result<T, Error>>,
    convert: impl Fn(T) -> PyResult<Bound<'py, PyAny>>,
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    let failure = |error| os_error(py, &error);
    results.into_iter().map(|result| result.map_or_else(failure, &convert)).collect()
}

pub fn bytes<'py>(py: Python<'py>, data: &Bytes) -> Bound<'py, PyAny> {
    PyBytes::new(py, data).into_any()
}

fn seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -before.duration().as_secs_f64(), |since| since.as_secs_f64())
}

/// A name with its attributes.
pub struct Entry {
    pub path: OsString,
    /// The kind that fsspec sees. A symlink can have that of its target.
    pub kind: FileKind,
    pub is_link: bool,
    /// The attributes are missing if the user may not search the directory.
    pub metadata: Option<Box<Metadata>>,
}

impl Entry {
    pub fn new(path: OsString, metadata: Metadata) -> Self {
        Self { path, kind: metadata.kind(), is_link: metadata.is_symlink(), metadata: Some(Box::new(metadata)) }
    }

    /// Returns the dictionary of fsspec's `info`.
    pub fn into_info(self, py: Python<'_>) -> PyResult<Bound<'_, PyDict>> {
        let info = PyDict::new(py);
        let kind = match self.kind {
            FileKind::File => intern!(py, "file"),
            FileKind::Directory => intern!(py, "directory"),
            _ => intern!(py, "other"),
        };
        info.set_item(intern!(py, "name"), self.path)?;
        info.set_item(intern!(py, "type"), kind)?;
        info.set_item(intern!(py, "islink"), self.is_link)?;
        let size = self.metadata.as_ref().map(|found| if found.is_dir() { 0 } else { found.len() });
        info.set_item(intern!(py, "size"), size)?;
        if let Some(found) = self.metadata {
            info.set_item(intern!(py, "mtime"), seconds(found.modified()))?;
            info.set_item(intern!(py, "created"), seconds(found.created()))?;
            info.set_item(intern!(py, "mode"), found.mode())?;
            info.set_item(intern!(py, "uid"), found.uid())?;
            info.set_item(intern!(py, "gid"), found.gid())?;
            info.set_item(intern!(py, "nlink"), found.nlink())?;
            info.set_item(intern!(py, "ino"), found.ino())?;
        }
        Ok(info)
    }
}

/// Returns the name and the time of a snapshot.
pub fn snapshot(snapshot: Snapshot) -> (String, f64) {
    (snapshot.name, seconds(snapshot.created))
}
