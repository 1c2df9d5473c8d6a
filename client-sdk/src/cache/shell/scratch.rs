//! Writes to an open file that has lost its name before another session could see it (R94).
//!
//! No lease covers such a file, so each write would be a request. But nobody else can read it, and nothing of it has to
//! survive a crash. So its writes collect in memory, and those of a small file never leave it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_crash_records::{Stored, kinds};
use pando_proto::Errno;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Attr, StatResponse};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::handle::Cache;
use super::inode::Inode;
use crate::cache::extents::{Extents, overlay};
use crate::{Error, File, Result};

/// The writes of one file are stored when they have so many bytes.
const MAX_BUFFER_BYTES: usize = 8 << 20;
/// The writes of all files may take this part of the cache's budget.
const BUDGET_DIVISOR: u64 = 16;
/// Memory that counts for each write, beside its data.
const WRITE_OVERHEAD_BYTES: usize = 64;
const MAX_PARALLEL_RANGES: usize = 16;
/// The setuid and setgid bits. A write may have to remove them, which is left to the rank.
const PRIVILEGE_BITS: u32 = 0o6000;

/// Returns one permit for each byte of writes that a cache with this budget may hold.
pub(super) fn memory_for(budget_bytes: u64) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((budget_bytes / BUDGET_DIVISOR).min(u32::MAX.into()) as usize))
}

/// See the [module](self). Its calls run one after the other. Each takes the inode of the file, with a caller.
#[derive(Default)]
pub(super) struct ScratchFile(Mutex<Content>);

#[derive(Default)]
struct Content {
    /// The handle for the stored data.
    handle: Option<Box<File>>,
    /// The attributes with all writes. They are known whenever the buffer has writes.
    attr: Option<Attr>,
    /// The size of the file without the buffer.
    stored_size: u64,
    buffer: Extents,
    /// The memory of the buffer.
    memory: Option<OwnedSemaphorePermit>,
    /// This crash record exists while the buffer has writes.
    record: Option<Stored<kinds::ScratchWrites>>,
    /// Calls may use other handles, so the file takes no further writes into its buffer.
    is_bypassed: bool,
}

/// Fails if the session has ended, and with it the file.
fn check_session(cache: &Cache) -> Result<()> {
    if cache.client().is_ended() { Err(Error::posix(Errno::ESTALE)) } else { Ok(()) }
}

impl Content {
    /// Returns the attributes, or `None` if the file cannot use a buffer.
    async fn attr(&mut self, inode: &Inode<'_>) -> Result<Option<Attr>> {
        check_session(inode.cache)?;
        if self.attr.is_none() && !self.is_bypassed {
            let found = match &self.handle {
                Some(handle) => handle.metadata().await?,
                None => {
                    let (handle, found) = inode.open_with_handle().await?;
                    self.handle = Some(handle);
                    found
                }
            };
            // R42: the file has its name again if the removal was lost with the log.
            self.is_bypassed = found.nlink() > 0 || found.mode() & PRIVILEGE_BITS != 0;
            self.stored_size = found.len();
            self.attr = (!self.is_bypassed).then(|| *found.as_proto());
        }
        Ok(self.attr)
    }

    /// Stores the buffer. It stays until all of it is stored, because the call may fail or be dropped.
    async fn store(&mut self) -> Result<()> {
        let (Some(handle), Some(attr)) = (&self.handle, self.attr) else { return Ok(()) };
        let parts: Vec<_> = self.buffer.within(0..u64::MAX).collect();
        let write = |at: usize| handle.write_bytes_at(parts[at].0, parts[at].1.clone());
        let writes = futures_util::stream::iter(0..parts.len()).map(write);
        writes.buffer_unordered(MAX_PARALLEL_RANGES).try_collect::<()>().await?;
        self.stored_size = attr.size;
        self.buffer = Extents::default();
        self.memory = None;
        self.record = None;
        Ok(())
    }

    /// Stores the buffer before a change that the attributes in memory would miss.
    async fn store_and_forget(&mut self) -> Result<()> {
        self.store().await?;
        self.attr = None;
        Ok(())
    }

    /// Takes memory for a further write, if the buffer and the cache have some.
    fn reserve(&mut self, bytes: usize, memory: &Arc<Semaphore>) -> bool {
        let has_room = self.memory.as_ref().map_or(0, OwnedSemaphorePermit::num_permits) + bytes <= MAX_BUFFER_BYTES;
        let Some(Ok(mut permit)) = has_room.then(|| Arc::clone(memory).try_acquire_many_owned(bytes as u32)) else {
            return false;
        };
        if let Some(earlier) = self.memory.take() {
            permit.merge(earlier);
        }
        self.memory = Some(permit);
        true
    }
}

impl ScratchFile {
    /// Writes `data` at `offset`, or at the end. Returns false if the caller has to write through a handle of its own.
    pub async fn write(&self, inode: &Inode<'_>, offset: Option<u64>, data: &Bytes) -> Result<bool> {
        let mut content = self.0.lock().await;
        let Some(mut attr) = content.attr(inode).await? else { return Ok(false) };
        let offset = offset.unwrap_or(attr.size);
        let end = offset.saturating_add(data.len() as u64);
        let bytes = data.len() + WRITE_OVERHEAD_BYTES;
        let memory = inode.cache.scratch_memory();
        let is_allowed = end <= inode.cache.lock().max_file_size();
        if !is_allowed || !content.reserve(bytes, memory) {
            content.store().await?;
            // Other files have the memory, or the write is very large. The rank also refuses a size that is too large.
            if !is_allowed || !content.reserve(bytes, memory) {
                content.attr = None;
                let Some(handle) = &content.handle else { return Ok(false) };
                handle.write_bytes_at(offset, data.clone()).await?;
                let written = handle.last_metadata()?;
                content.stored_size = written.len();
                content.attr = Some(*written.as_proto());
                return Ok(true);
            }
        }
        let crash_records = &inode.cache.client().session().crash_records;
        content.record.get_or_insert_with(|| crash_records.add(&kinds::ScratchWrites { ino: attr.ino }));
        content.buffer.write(offset, data);
        // The written bytes count as if they filled holes, also where they replace stored bytes.
        let filled = attr.size - attr.hole_bytes + data.len() as u64;
        attr.size = attr.size.max(end);
        attr.hole_bytes = attr.size.saturating_sub(filled);
        attr.mtime = inode.cache.client().session().clock.wall_nanos();
        attr.ctime = attr.mtime;
        content.attr = Some(attr);
        Ok(true)
    }

    /// Reads up to `length` bytes. Returns `None` if the caller has to read through a handle of its own.
    pub async fn read(&self, inode: &Inode<'_>, offset: u64, length: usize) -> Result<Option<Bytes>> {
        let mut content = self.0.lock().await;
        let Some(attr) = content.attr(inode).await? else { return Ok(None) };
        let range = offset.min(attr.size)..offset.saturating_add(length as u64).min(attr.size);
        let parts: Vec<_> = content.buffer.within(range.clone()).collect();
        let buffered: usize = parts.iter().map(|(_, bytes)| bytes.len()).sum();
        let stored_length = range.end.min(content.stored_size).saturating_sub(range.start) as usize;
        let stored = match &content.handle {
            Some(handle) if stored_length > 0 && (buffered as u64) < range.end - range.start => {
                handle.read_at(range.start, stored_length).await?
            }
            _ => Bytes::new(),
        };
        Ok(Some(overlay(range, stored, &parts)))
    }

    /// Runs an operation on the file.
    pub async fn run(&self, cache: &Cache, at_rank: impl Future<Output = Result<Answer>>, op: &Op) -> Result<Answer> {
        let mut content = self.0.lock().await;
        check_session(cache)?;
        match (op, content.attr) {
            (Op::Stat(request), Some(attr)) if request.target.as_ref().is_some_and(|it| it.path.is_empty()) => {
                return Ok(Answer::Stat(StatResponse { attr: Some(attr), ..StatResponse::default() }));
            }
            (Op::Access(_) | Op::GetXattr(_) | Op::ListXattr(_) | Op::Lock(_), _) => {}
            // I9, R97: a full cluster or quota takes no buffer, but allows this truncate.
            (Op::SetAttr(request), _) if request.size == Some(0) && !request.extend_only => {
                match content.store_and_forget().await {
                    Err(error) if matches!(error.errno(), Errno::ENOSPC | Errno::EDQUOT) => {
                        let answer = at_rank.await?;
                        *content = Content { handle: content.handle.take(), ..Content::default() };
                        return Ok(answer);
                    }
                    stored => stored?,
                }
            }
            _ => content.store_and_forget().await?,
        }
        at_rank.await
    }

    /// Returns the size, if it is known without a wait.
    pub fn known_size(&self) -> Option<u64> {
        self.0.try_lock().ok()?.attr.map(|attr| attr.size)
    }

    /// Stores the buffer, so that a lack of space shows.
    pub async fn sync(&self) -> Result<()> {
        self.0.lock().await.store().await
    }

    /// Stores the buffer for good, because calls are about to use another handle.
    pub async fn bypass(&self) -> Result<()> {
        let mut content = self.0.lock().await;
        content.store_and_forget().await?;
        content.is_bypassed = true;
        Ok(())
    }
}
