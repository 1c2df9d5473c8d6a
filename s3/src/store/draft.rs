//! [`Draft`]: a content that has no name yet. Nothing is left of it after a failure or a crash (R98).

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pando_client::internal::copy::{DataSink as _, without_zeros};
use pando_client::{Client, Errno, File, Metadata, PutOptions};
use pando_proto::MAX_INLINE_BYTES;
use tokio::task::JoinSet;

use super::{Bucket, Key};
use crate::error::{Code, Result};

/// The size in which contents are written.
pub(crate) const WRITE_PIECE_BYTES: u64 = 2 << 20;
const PARALLEL_WRITES: usize = 6;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Draft {
    /// The file, unless the content may fit inline.
    file: Option<Arc<File>>,
    small: Bytes,
    /// The offset of the next byte.
    length: u64,
    writes: JoinSet<pando_client::Result<()>>,
    /// The content is a range of a file that has a name, and perhaps earlier bytes there (R150).
    is_range: bool,
    /// A write has failed, so it may still arrive.
    has_failed: bool,
}

impl Bucket {
    /// Begins the content for a key. Its missing directories are made only when it is complete.
    pub async fn draft(&self, key: Key<'_>, length: u64) -> Result<Draft> {
        if key.is_directory() && length > 0 {
            return Err(
                Code::InvalidArgument.because("a key that ends with a slash is a directory, and has no content")
            );
        }
        let mut dirs = key.parents();
        dirs.push("");
        self.draft_in_first(&dirs, length).await
    }

    /// Begins a content in the first of these directories that exists.
    pub(super) async fn draft_in_first(&self, dirs: &[&str], length: u64) -> Result<Draft> {
        if length <= MAX_INLINE_BYTES {
            return Ok(Draft::default());
        }
        for dir in dirs {
            match Box::pin(self.client.begin_put(self.path(dir), length)).await {
                Err(error) if error.errno() == Errno::ENOENT => {}
                file => return Ok(Draft { file: Some(file?.into()), ..Draft::default() }),
            }
        }
        Err(self.missing(Code::NoSuchUpload).await)
    }
}

impl Draft {
    /// Begins a content that goes into an open file, from an offset on.
    pub(super) fn in_range(file: File, offset: u64) -> Self {
        Self { file: Some(file.into()), length: offset, is_range: true, ..Self::default() }
    }

    /// Waits for all writes, and closes the file. Returns false if one of them may still arrive.
    pub(super) async fn close(mut self) -> bool {
        while self.await_writes(0).await.is_err() {}
        !self.has_failed
    }

    /// Adds bytes at the end. Their write runs in a task, so it frees their memory while the caller waits for more.
    pub async fn append(&mut self, data: Bytes) -> Result<()> {
        let offset = self.length;
        self.length += data.len() as u64;
        match self.file.clone() {
            None if offset == 0 => self.small = data,
            None => self.small = [&self.small[..], &data].concat().into(),
            Some(file) => _ = self.writes.spawn(async move { file.write_bytes_at(offset, data).await }),
        }
        self.await_writes(PARALLEL_WRITES - 1).await
    }

    /// Adds bytes of a file with holes, and leaves out their long runs of zeros. [`end_holes`](Self::end_holes) follows the last.
    pub async fn append_with_holes(&mut self, data: Bytes) -> Result<()> {
        if self.file.is_none() || self.is_range {
            return self.append(data).await;
        }
        let start = self.length;
        for range in without_zeros(&data) {
            self.length = start + range.start as u64;
            self.append(data.slice(range)).await?;
        }
        self.length = start + data.len() as u64;
        Ok(())
    }

    /// Gives the file its size, because it may end with a hole.
    pub async fn end_holes(&mut self) -> Result<()> {
        self.await_writes(0).await?;
        match &self.file {
            Some(file) if !self.is_range => file.extend(self.length).await,
            _ => Ok(()),
        }
    }

    /// Waits until at most so many writes are left.
    pub async fn await_writes(&mut self, left: usize) -> Result<()> {
        while self.writes.len() > left
            && let Some(outcome) = self.writes.join_next().await
        {
            self.has_failed |= !matches!(outcome, Ok(Ok(())));
            outcome??;
        }
        Ok(())
    }

    /// Gives the content a name, after all its writes.
    pub(super) async fn put(
        &self,
        client: &Client,
        path: &Path,
        options: &PutOptions,
    ) -> pando_client::Result<Metadata> {
        match &self.file {
            Some(file) => Box::pin(client.finish_put(path, file, options)).await,
            None => client.put(path, self.small.clone(), options).await,
        }
    }
}
