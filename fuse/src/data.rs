//! Requests about open files and their data.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileHandle, FopenFlags, LockOwner, OpenFlags, WriteFlags};
use pando_client::{AttributeChanges, CachedFile, Covered, Metadata};
use rustix::fs::{FallocateFlags, OFlags};

use crate::Result;
use crate::call::Call;
use crate::convert::{self, errno};
use crate::files::MountedFile;

/// Ranges up to this size are zeroed by a write, which the cache can buffer.
const MAX_WRITTEN_ZEROS: u64 = 256 << 10;
/// Values of `whence` in lseek(2).
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;

/// Answer to an open.
pub struct Opened {
    pub handle: FileHandle,
    pub flags: FopenFlags,
}

/// Returns true if the reads and writes of an open file bypass the kernel's pages. The kernel would split an append at
/// page borders, and does not know the end of the file (R44).
fn is_direct(flags: OpenFlags) -> bool {
    !convert::reads(flags) || convert::flags(flags).contains(OFlags::APPEND)
}

impl Call {
    /// Registers an open file. `found` has its attributes if it can be read.
    pub fn opened(&self, file: CachedFile, flags: OpenFlags, found: Option<&Covered<Metadata>>) -> Opened {
        let open_pages = |found| self.mount.kernel.open_pages(file.cache(), found);
        let mut answer = FopenFlags::empty();
        answer.set(FopenFlags::FOPEN_KEEP_CACHE, found.is_none_or(open_pages));
        answer.set(FopenFlags::FOPEN_DIRECT_IO, is_direct(flags));
        answer.set(FopenFlags::FOPEN_NOFLUSH, !convert::writes(flags) && !self.mount.locks.has(self.ino));
        Opened { handle: self.mount.files.add(MountedFile::new(file, flags)), flags: answer }
    }

    pub async fn open(self, flags: OpenFlags) -> Result<Opened> {
        let cache = self.mount.connection.cache().await;
        let inode = cache.inode(self.ino, self.caller(false));
        let file = inode.open(convert::writes(flags), 0).await.map_err(errno)?;
        let found = if convert::reads(flags) { Some(inode.metadata().await.map_err(errno)?) } else { None };
        Ok(self.opened(file, flags, found.as_ref()))
    }

    /// Returns an open file, and the file of the present session behind it.
    pub async fn file(&self, handle: FileHandle) -> Result<(Arc<MountedFile>, Arc<CachedFile>)> {
        let open = self.mount.files.get(handle).ok_or(Errno::EBADF)?;
        let file = open.file(&self.mount.connection).await?;
        Ok((open, file))
    }

    /// Handles a close(2).
    pub async fn flush(self, handle: FileHandle, owner: LockOwner) -> Result<()> {
        self.release_locks(move |held| held.owner == owner && !held.is_flock).await;
        self.mount.files.get(handle).ok_or(Errno::EBADF)?.check_losses()
    }

    /// Handles the end of the last use of an open file.
    pub async fn release(self, handle: FileHandle) -> Result<()> {
        let open = self.mount.files.remove(handle).ok_or(Errno::EBADF)?;
        if convert::reads(open.flags) {
            self.mount.kernel.pages(|pages| pages.close(self.ino));
        }
        self.release_locks(move |held| held.handle == handle).await;
        Ok(())
    }

    pub async fn read(self, handle: FileHandle, offset: u64, size: u32) -> Result<Bytes> {
        self.file(handle).await?.1.read_at(offset, size as usize).await.map_err(errno)
    }

    pub async fn write(
        self,
        handle: FileHandle,
        offset: u64,
        data: Bytes,
        kind: WriteFlags,
        flags: OpenFlags,
    ) -> Result<()> {
        let (open, file) = self.file(handle).await?;
        // Pages of a mapped file have a place, whatever the flags of the open file are.
        let is_page = kind.contains(WriteFlags::FUSE_WRITE_CACHE);
        let appends = !is_page && convert::flags(flags).contains(OFlags::APPEND);
        file.write((!appends).then_some(offset), data).await.map_err(errno)?;
        if is_page || !is_direct(open.flags) {
            return Ok(());
        }
        self.mount.kernel.pages(|pages| pages.bypass(self.ino));
        // The kernel sends an fsync only for writes through its pages.
        if convert::flags(flags).intersects(OFlags::SYNC | OFlags::DSYNC) {
            return Box::pin(self.fsync(handle)).await;
        }
        Ok(())
    }

    pub async fn fsync(self, handle: FileHandle) -> Result<()> {
        self.file(handle).await?.1.sync().await.map_err(errno)
    }

    /// Waits until all changes of the mount are durable.
    pub async fn sync_all(self) -> Result<()> {
        self.mount.connection.cache().await.sync().await.map_err(errno)
    }

    pub async fn fallocate(self, handle: FileHandle, offset: u64, length: u64, mode: i32) -> Result<()> {
        let (mode, zeroing) =
            (FallocateFlags::from_bits_retain(mode as u32), FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE);
        if !(zeroing | FallocateFlags::KEEP_SIZE).contains(mode) {
            return Err(Errno::EOPNOTSUPP);
        }
        let ((_, file), end) = (self.file(handle).await?, offset.checked_add(length).ok_or(Errno::EFBIG)?);
        if mode.intersects(zeroing) {
            zero_range(&file, offset, end).await.map_err(errno)?;
        }
        if !mode.contains(FallocateFlags::KEEP_SIZE) {
            let changes = AttributeChanges { min_size: Some(end), ..AttributeChanges::default() };
            file.inode().set_attributes(changes, true).await.map_err(errno)?;
        }
        Ok(())
    }

    pub async fn lseek(self, handle: FileHandle, offset: i64, whence: i32) -> Result<u64> {
        let (_, file) = self.file(handle).await?;
        let found = file.inode().metadata().await.map_err(errno)?.value;
        let offset = u64::try_from(offset).ok().filter(|offset| *offset < found.len()).ok_or(Errno::ENXIO)?;
        match (whence, found.stored_len() < found.len()) {
            (SEEK_DATA, false) => Ok(offset),
            (SEEK_HOLE, false) => Ok(found.len()),
            (SEEK_DATA, true) => file.uncached().await.map_err(errno)?.seek_data(offset).await.map_err(errno),
            (SEEK_HOLE, true) => file.uncached().await.map_err(errno)?.seek_hole(offset).await.map_err(errno),
            _ => Err(Errno::EINVAL),
        }
    }
}

async fn zero_range(file: &CachedFile, offset: u64, end: u64) -> pando_client::Result<()> {
    let length = end.min(file.inode().metadata().await?.value.len()).saturating_sub(offset);
    if length > MAX_WRITTEN_ZEROS {
        return file.uncached().await?.zero_range(offset, length).await;
    }
    file.write(Some(offset), vec![0; length as usize].into()).await
}
