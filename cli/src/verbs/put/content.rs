//! Content of files that `put` copies. Reads run on other threads, because the keep-alive of the session must go on.

use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use pando_client::internal::copy::{DataSource, copy_data};
use tokio::io::AsyncWriteExt as _;

use crate::failure::{Failure, Result};
use crate::sparse;
use crate::tree_copy::CHUNKS;

/// Bytes of a pipe that are read at a time.
const PIPE_READ_BYTES: usize = 1 << 20;
/// Reads up to this size are so short that they need no other thread.
const SHORT_READ_BYTES: u64 = 128 << 10;

/// A regular file on this machine.
pub struct LocalFile {
    pub path: PathBuf,
    pub file: Arc<File>,
    pub size: u64,
}

impl LocalFile {
    fn failure(&self, error: &std::io::Error) -> Failure {
        Failure::local(&self.path, error)
    }

    /// Reads a range. The result is shorter if the file ends before.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Bytes> {
        let file = Arc::clone(&self.file);
        let read = move || read_range(&file, offset, length as usize);
        let data = if length <= SHORT_READ_BYTES {
            read()
        } else {
            tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other).and_then(|data| data)
        };
        data.map_err(|error| self.failure(&error))
    }

    pub fn has_holes(&self) -> Result<bool> {
        sparse::has_holes(&self.file, self.size).map_err(|error| self.failure(&error))
    }
}

impl DataSource<Failure> for LocalFile {
    fn size(&self) -> u64 {
        self.size
    }

    async fn data_ranges(&self) -> Result<Vec<Range<u64>>> {
        let mut ranges = Vec::new();
        let mut offset = 0;
        while offset < self.size
            && let Some(data) = sparse::next_data(&self.file, offset).map_err(|error| self.failure(&error))?
        {
            offset = data.end;
            ranges.push(data.start.min(self.size)..data.end.min(self.size));
        }
        Ok(ranges)
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        LocalFile::read(self, range.start, range.end - range.start).await
    }

    async fn check_whole(&self, was_short: bool) -> Result<()> {
        if was_short || self.file.metadata().map_err(|error| self.failure(&error))?.len() < self.size {
            return Err(self.failure(&std::io::Error::other("was truncated during the copy: copy it again")));
        }
        Ok(())
    }
}

fn read_range(file: &File, mut offset: u64, length: usize) -> std::io::Result<Bytes> {
    let mut data = pando_rpc::buffer::Buffer::new(length);
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut data[filled..], offset) {
            Ok(0) => break,
            Ok(count) => (filled, offset) = (filled + count, offset + count as u64),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(data.freeze().slice(..filled))
}

/// Content for a file in the cluster.
pub enum Content {
    Whole(Bytes),
    /// A regular file that is copied in chunks.
    Chunks(LocalFile),
    /// A pipe, or something else that can only be read from start to end. `None` is standard input.
    Pipe(Option<LocalFile>),
}

impl Content {
    /// The number of bytes to write. 0 if it is not known, or if the file has holes.
    pub fn size_hint(&self) -> Result<u64> {
        match self {
            Self::Whole(data) => Ok(data.len() as u64),
            Self::Chunks(file) if !file.has_holes()? => Ok(file.size),
            Self::Chunks(_) | Self::Pipe(_) => Ok(0),
        }
    }

    /// Writes the content to a new file in the cluster. A part of it may stay in the file's buffer.
    pub async fn write_to(self, to: &mut pando_client::File) -> Result<()> {
        match self {
            Self::Whole(data) => to.write_all(&data).await.map_err(cluster_error),
            Self::Chunks(file) => copy_data(&file, to, CHUNKS).await,
            Self::Pipe(source) => copy_pipe(source, to).await,
        }
    }
}

async fn copy_pipe(source: Option<LocalFile>, to: &mut pando_client::File) -> Result<()> {
    loop {
        let file = source.as_ref().map(|source| Arc::clone(&source.file));
        let reading = tokio::task::spawn_blocking(move || {
            let mut buffer = vec![0; PIPE_READ_BYTES];
            let count = match file {
                None => std::io::stdin().read(&mut buffer)?,
                Some(file) => (&*file).read(&mut buffer)?,
            };
            buffer.truncate(count);
            Ok::<_, std::io::Error>(buffer)
        });
        let read = reading.await.map_err(std::io::Error::other).and_then(|read| read);
        let path = source.as_ref().map_or(Path::new("standard input"), |source| source.path.as_path());
        let data = read.map_err(|error| Failure::local(path, &error))?;
        if data.is_empty() {
            return Ok(());
        }
        to.write_all(&data).await.map_err(cluster_error)?;
    }
}

/// Returns the cluster's error that an error of `std::io` contains.
fn cluster_error(error: std::io::Error) -> Failure {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<pando_client::Error>()).cloned();
    inner.map_or_else(|| Failure::Local(error.to_string()), Failure::from)
}
