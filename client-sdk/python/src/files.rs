//! The work of the calls that read, write, copy, move or remove files.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::{Client, Errno, Reason, ReplaceOptions, Result};

/// Largest number of calls of a batch that are under way.
const MAX_PARALLEL_CALLS: usize = 256;
/// Bytes that a copy reads and writes at a time.
const COPY_STEP_BYTES: usize = 16 << 20;

/// Runs many calls at a time. The results have the order of the calls.
///
/// Errors: the cluster is away, or the session has ended. The remaining calls would fail too, each after its deadline.
pub async fn each<T>(calls: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<Result<T>>> {
    let check = |outcome: Result<T>| match outcome {
        Err(error) if error.is_retryable() || error.reason() == Reason::StaleSession => Err(error),
        outcome => Ok(outcome),
    };
    futures_util::stream::iter(calls).buffered(MAX_PARALLEL_CALLS).map(check).try_collect().await
}

/// Returns the range that the Python slice `[start:end]` has in a file of this size.
pub fn slice(start: Option<i64>, end: Option<i64>, size: u64) -> Range<u64> {
    let offset = |index: i64| u64::try_from(index).unwrap_or_else(|_| size.saturating_sub(index.unsigned_abs()));
    start.map_or(0, offset)..end.map_or(size, offset)
}

/// Runs a call that creates `path`. With `makes_parents`, a missing directory is created, and the call is repeated.
pub async fn creating<T, F: Future<Output = Result<T>>>(
    client: &Client,
    path: &Path,
    makes_parents: bool,
    call: impl Fn() -> F,
) -> Result<T> {
    match (call().await, path.parent()) {
        (Err(error), Some(parent)) if makes_parents && error.errno() == Errno::ENOENT => {
            client.create_dir_all(parent).await?;
            call().await
        }
        (outcome, _) => outcome,
    }
}

pub async fn write(client: &Client, path: &Path, data: &Bytes, is_new: bool, makes_parents: bool) -> Result<()> {
    let options = ReplaceOptions::default().create_new(is_new);
    creating(client, path, makes_parents, || client.replace_with(path, data.clone(), options)).await
}

/// Copies a file. The copy appears all at once.
pub async fn copy(client: &Client, from: &Path, to: &Path, makes_parents: bool) -> Result<()> {
    let step = COPY_STEP_BYTES as u64;
    let first = client.read_range_with(from, |size| if size <= step { 0..size } else { 0..0 }).await?;
    let options = ReplaceOptions::default().mode(first.metadata.mode() & 0o777).size_hint(first.metadata.len());
    if first.metadata.len() <= step {
        return creating(client, to, makes_parents, || client.replace_with(to, first.data.clone(), options)).await;
    }
    // An open file keeps its content if somebody replaces it.
    let source = client.open(from).await?;
    let mut copy = creating(client, to, makes_parents, || client.begin_replacement(to, options)).await?;
    let mut offset = 0;
    loop {
        let data = source.read_at(offset, COPY_STEP_BYTES).await?;
        if data.is_empty() {
            return copy.commit().await;
        }
        let length = data.len() as u64;
        copy.file().write_bytes_at(offset, data).await?;
        offset += length;
    }
}

/// Removes a file or a symlink, and with `is_recursive` also a directory with its content.
pub async fn remove(client: &Client, path: &Path, is_recursive: bool) -> Result<()> {
    match client.remove_file(path).await {
        Err(error) if is_recursive && error.errno() == Errno::EISDIR => client.remove_dir_all(path).await,
        outcome => outcome,
    }
}
