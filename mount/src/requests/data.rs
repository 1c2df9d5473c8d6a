//! Requests about open files and their data.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FallocateFlags, FileHandle, FopenFlags, InitFlags, LockOwner, OpenFlags, Whence, WriteFlags};
use pando_client::{AttributeChanges, CachedFile, Covered, Metadata};
use pando_crash_records::kinds::OpenFile;
use rustix::fs::OFlags;

use crate::Result;
use crate::handles::files::{MountedFile, OpenMode};
use crate::requests::appends::Piece;
use crate::requests::call::{Call, Rights, is_squashed, outlast_program};
use crate::requests::convert::{self, errno};

/// Ranges up to this size are zeroed by a write, which the cache can buffer. In files above this size, a punched hole
/// goes to the OSDs, so that it frees space.
const MAX_WRITTEN_ZEROS: u64 = 256 << 10;
/// A shorter hole frees no page of an OSD.
const MIN_HOLE_BYTES: u64 = 4096;

/// Answer to an open.
pub struct Opened {
    pub handle: FileHandle,
    pub flags: FopenFlags,
}

impl Call {
    /// Decides how the kernel uses a file that is opened with these flags (R44).
    pub async fn open_mode(&self, ino: u64, file: &mut CachedFile, flags: OpenFlags) -> OpenMode {
        let kernel = &self.mount.kernel;
        // The kernel would split an append at page borders, and does not know the end of the file.
        let appends = convert::writes(flags) && convert::flags(flags).contains(OFlags::APPEND);
        // Direct writes save memory and time. But only writes through the pages always agree with a mapping. A kernel
        // that offers this flag writes and drops the pages before a direct write, also if the mount has not asked for it.
        let may_bypass_pages = !convert::reads(flags)
            && kernel.offers(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
            && !kernel.pages(|pages| pages.is_open(ino));
        // R141: a read of a damaged file has to reach the mount, also if the file is empty.
        let is_direct = appends || may_bypass_pages || self.mount.is_damaged(ino);
        // R168: the kernel never reports a mapping, but it refuses a shared one of a direct open.
        let needs_claim =
            !is_direct && convert::reads(flags) && convert::writes(flags) && !self.mount.options.shares_mappings;
        let has_claim = needs_claim && file.claim_mapping().await;
        let is_direct = is_direct || needs_claim && !has_claim;
        OpenMode {
            is_direct,
            has_claim,
            only_reads: !convert::writes(flags) && !convert::flags(flags).intersects(OFlags::DIRECT | OFlags::TRUNC),
            writes: convert::writes(flags),
            uses_pages: convert::reads(flags) || !is_direct,
            is_flushed: convert::writes(flags) || self.mount.locks.get(ino).is_some(),
            executes: convert::executes(flags),
            appends,
        }
    }

    /// Registers an open file. `found` has its attributes if it uses pages. `size` is its size, as far as it is known.
    pub fn opened(
        &self,
        ino: u64,
        file: CachedFile,
        mode: OpenMode,
        found: Option<&Covered<Metadata>>,
        size: u64,
    ) -> Opened {
        self.mount.listing_credit.note_use();
        let kernel = &self.mount.kernel;
        // Without waiting requests, this is the session thread, so no further one begins.
        let may_store = mode.only_reads && self.mount.waiting.lock().is_empty();
        let open_pages = |found: &Covered<Metadata>| {
            // The pages of a file that has shrunk may reach beyond the stored ones.
            let has_shrunk = kernel.pages(|pages| pages.is_larger_in_kernel(&found.value));
            kernel.open_pages(file.cache(), found)
                || may_store && !has_shrunk && kernel.store_content(&file, &found.value)
        };
        let mut answer = FopenFlags::empty();
        answer.set(FopenFlags::FOPEN_KEEP_CACHE, found.is_none_or(open_pages));
        answer.set(FopenFlags::FOPEN_DIRECT_IO, mode.is_direct);
        answer.set(FopenFlags::FOPEN_NOFLUSH, !mode.is_flushed);
        let handle = self.new_handle();
        let pando_client::Caller { uid, gid, .. } = self.caller(Rights::Ids);
        let mut record = OpenFile { handle: handle.0, ino, uid, gid, mode: mode.to_word(), ..OpenFile::default() };
        // The requests that write mapped pages name no process.
        if mode.writes && mode.uses_pages {
            record.session = self.mount.aftermath.losses.session_of_author(self.pid);
        }
        let stored = self.mount.records.add(&record);
        Opened { handle: self.mount.files.add(handle, MountedFile::new(file, mode, size), stored), flags: answer }
    }

    pub async fn open(self, flags: OpenFlags) -> Result<Opened> {
        self.mount.check_content(self.ino)?;
        // R141: the kernel does not say whether an open for writing goes on to empty the file.
        if convert::writes(flags) {
            self.mount.check_program(self.pid)?
        } else {
            self.mount.check_damage(self.ino)?
        }
        let cache = self.mount.connection.cache().await;
        // R75: the kernel has checked the permissions of the local user, and lets root pass.
        let (rights, mask) =
            if is_squashed(&cache) { (Rights::Groups, convert::access_mask(flags)) } else { (Rights::Ids, 0) };
        let inode = cache.inode(self.ino, self.caller(rights));
        let mut file = outlast_program(|| inode.open(convert::writes(flags), mask)).await?;
        if convert::executes(flags) {
            file.mark_running().await;
        }
        let mut mode = self.open_mode(self.ino, &mut file, flags).await;
        let found = if mode.uses_pages { Some(inode.metadata().await.map_err(errno)?) } else { None };
        // Without the flag, the kernel would refuse a shared mapping of such an open.
        if let Some(Covered { value, .. }) = found.as_ref().filter(|_| mode.only_reads)
            && self.mount.options.shares_mappings
            && self.mount.kernel.offers(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
        {
            mode.is_direct |=
                self.mount.kernel.pages(|pages| pages.doubts_size(self.ino, value.version(), value.len()));
        }
        if mode.uses_pages {
            // The caller may find all pages, and make no further request.
            self.mount.kernel.readers.note(self.ino, self.pid);
        }
        let size = match (&found, file.last_uncached_metadata()) {
            (Some(found), _) => found.value.len(),
            (None, Some(found)) => found.len(),
            (None, None) => inode.metadata().await.map_err(errno)?.value.len(),
        };
        Ok(self.opened(self.ino, file, mode, found.as_ref(), size))
    }

    /// Returns an open file, and the file of the present session behind it.
    pub async fn file(&self, handle: FileHandle) -> Result<(Arc<MountedFile>, Arc<CachedFile>)> {
        let open = self.mount.files.get(handle).ok_or(Errno::EBADF)?;
        self.mount.check_content(self.ino)?;
        let file = open.file(&self.mount.connection).await?;
        Ok((open, file))
    }

    /// Handles a close(2).
    pub async fn flush(self, handle: FileHandle, owner: LockOwner) -> Result<()> {
        // The data come first, because the next holder of a lock relies on them.
        let open = self.mount.files.get(handle).ok_or(Errno::EBADF)?;
        let mut flushed = open.appends.finish(&open.last_file()).await.and(open.flush());
        if flushed.is_ok() && open.mode.writes && self.mount.options.syncs_at_close {
            flushed = Box::pin(async { open.file(&self.mount.connection).await?.sync().await.map_err(errno) }).await;
        }
        self.release_locks(move |held| held.owner == owner && !held.is_flock).await;
        self.announce_close(handle).await;
        if open.mode.has_claim {
            open.last_file().announce_end_of_mapping().await;
        }
        flushed
    }

    /// Handles the end of the last use of an open file.
    pub async fn release(self, handle: FileHandle) -> Result<()> {
        let open = self.mount.files.remove(handle).ok_or(Errno::EBADF)?;
        if open.mode.uses_pages {
            let kernel = &self.mount.kernel;
            kernel.pages(|pages| {
                pages.close(self.ino);
                if !pages.is_open(self.ino) {
                    kernel.readers.forget(self.ino);
                }
            });
        }
        self.release_locks(move |held| held.handle == handle).await;
        Ok(())
    }

    pub async fn read(self, handle: FileHandle, offset: u64, size: u32, fills_pages: bool) -> Result<Bytes> {
        let (open, file) = self.file(handle).await?;
        let kernel = &self.mount.kernel;
        let step = kernel.pages(|pages| pages.begin_read(self.ino, self.pid));
        let data = file.read_at(offset, size as usize).await.map_err(errno)?;
        if data.len() == size as usize {
            kernel.pages(|pages| pages.end_whole_read(self.ino, self.pid));
        } else if fills_pages && !kernel.may_end_read(self.ino, self.pid, offset + data.len() as u64, step).await {
            // R111: the kernel repeats a read-ahead that fails, and programs repeat a call after EINTR.
            return Err(Errno::EINTR);
        }
        self.note_reader(&open);
        Ok(data)
    }

    /// Notes that the caller goes on to read the pages of a file when it has the answer (R44).
    pub fn note_reader(&self, open: &MountedFile) {
        if open.mode.uses_pages {
            self.mount.kernel.readers.note(self.ino, self.pid);
        }
    }

    pub async fn write(
        self,
        handle: FileHandle,
        offset: u64,
        data: Bytes,
        kind: WriteFlags,
        flags: OpenFlags,
    ) -> Result<()> {
        let open = self.mount.files.get(handle).ok_or(Errno::EBADF)?;
        // Pages of a mapped file have a place, whatever the flags of the open file are.
        let is_page = kind.contains(WriteFlags::FUSE_WRITE_CACHE);
        // R141: the kernel would drop a page that is refused. The next fsync or close reports the crash.
        if !is_page && let Err(errno) = self.mount.check_write(self.id, self.pid, self.ino).and(open.check_crash()) {
            let is_output = convert::flags(flags) & (OFlags::ACCMODE | OFlags::APPEND) == OFlags::WRONLY;
            Box::pin(self.note_refused_write(is_output)).await;
            return Err(errno);
        }
        let has_append_flag = !is_page && convert::flags(flags).contains(OFlags::APPEND);
        // The kernel sends the parts of a large asynchronous append at the same time. Nothing may wait before this lock.
        let _in_order = if has_append_flag { Some(open.appends.order.lock().await) } else { None };
        self.mount.check_content(self.ino)?;
        let file = open.file(&self.mount.connection).await?;
        let is_direct = !is_page && open.mode.is_direct;
        let end = offset + data.len() as u64;
        let writing = async {
            if is_page {
                return Box::pin(file.write_mapped(offset, data)).await.map_err(errno);
            }
            self.write_piece(&open, &file, Piece { offset, data, flags: convert::flags(flags) }).await
        };
        self.mount.kernel.pages(|pages| pages.note_writer(self.ino, self.pid));
        // Only writes that bypass the pages name an owner. Others may hold the lock of a page, also with `O_DIRECT`.
        if kind.contains(WriteFlags::FUSE_WRITE_LOCKOWNER) {
            self.mount.kernel.write_past_pages(self.ino, writing).await?;
            self.mount.kernel.pages(|pages| pages.answer_direct_write(self.ino, end, self.pid));
        } else {
            self.mount.kernel.pages(|pages| {
                pages.note_fill(self.ino);
                pages.raise_size(self.ino, end);
            });
            writing.await?;
        }
        // The cluster knows only the user who has opened the file, and not the groups.
        if kind.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
            && let Some(found) = file.last_uncached_metadata().filter(has_privileges)
        {
            Box::pin(self.allocate(&file, &found, 0)).await?;
        }
        // The kernel sends an fsync only for writes through its pages.
        if is_direct && convert::flags(flags).intersects(OFlags::SYNC | OFlags::DSYNC) && !open.appends.awaits_pieces()
        {
            return Box::pin(self.fsync(handle)).await;
        }
        Ok(())
    }

    /// Extends a file to at least `size` bytes, and clears the setuid and setgid bits that the caller may not keep.
    async fn allocate(&self, file: &CachedFile, found: &Metadata, size: u64) -> Result<()> {
        let rights = if has_privileges(found) { Rights::Groups } else { Rights::Ids };
        let inode = file.cache().inode(self.ino, self.caller(rights));
        let changes = AttributeChanges { min_size: Some(size), ..AttributeChanges::default() };
        inode.set_attributes(changes, true).await.map_err(errno)?;
        self.mount.kernel.pages(|pages| pages.raise_size(self.ino, size));
        if has_privileges(found) {
            // The kernel does not expect a new mode from a write.
            self.mount.kernel.invalidate_attributes(self.ino);
        }
        Ok(())
    }

    pub async fn fsync(self, handle: FileHandle) -> Result<()> {
        let (open, file) = self.file(handle).await?;
        open.check_crash()?;
        open.appends.finish(&file).await?;
        file.sync().await.map_err(errno)?;
        // R167: the wait also ends if the changes are lost.
        self.mount.check_program(self.pid)
    }

    /// Waits until all changes of the mount are durable.
    pub async fn sync_all(self) -> Result<()> {
        let synced = self.mount.connection.cache().await.sync().await.map_err(errno);
        // R167: the cache reports a loss only once, perhaps to another program.
        if self.mount.aftermath.losses.tell(self.pid) {
            return synced.and(Err(Errno::EIO));
        }
        synced?;
        self.mount.check_program(self.pid)
    }

    pub async fn fallocate(self, handle: FileHandle, offset: u64, length: u64, mode: FallocateFlags) -> Result<()> {
        if let Err(errno) = self.mount.check_write(self.id, self.pid, self.ino) {
            Box::pin(self.note_refused_write(false)).await;
            return Err(errno);
        }
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !(zeroing | FallocateFlags::FALLOC_FL_KEEP_SIZE).contains(mode) {
            return Err(Errno::EOPNOTSUPP);
        }
        let end = offset.checked_add(length).ok_or(Errno::EFBIG)?;
        let (_, file) = self.file(handle).await?;
        let found = file.inode().metadata().await.map_err(errno)?.value;
        let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
        if mode.intersects(zeroing) {
            let length = end.min(found.len()).saturating_sub(offset);
            let frees_space = mode.contains(FallocateFlags::FALLOC_FL_PUNCH_HOLE)
                && found.len() > MAX_WRITTEN_ZEROS
                && length >= MIN_HOLE_BYTES;
            if frees_space || length > MAX_WRITTEN_ZEROS {
                file.uncached().await.map_err(errno)?.zero_range(offset, length).await.map_err(errno)?;
            } else {
                file.write(Some(offset), vec![0; length as usize].into()).await.map_err(errno)?;
            }
        }
        if !keeps_size || has_privileges(&found) {
            self.allocate(&file, &found, if keeps_size { 0 } else { end }).await?;
        }
        Ok(())
    }

    pub async fn lseek(self, handle: FileHandle, offset: u64, whence: Whence) -> Result<u64> {
        let (_, file) = self.file(handle).await?;
        let found = file.inode().metadata().await.map_err(errno)?.value;
        if offset >= found.len() {
            return Err(Errno::ENXIO);
        }
        let without_holes = match whence {
            Whence::Data => offset,
            Whence::Hole => found.len(),
        };
        if found.stored_len() >= found.len() {
            return Ok(without_holes);
        }
        let seeking = async { seek(file.uncached().await?, offset, whence).await };
        match seeking.await.map_err(errno) {
            // R61: written data wait for space, and only the rank knows the holes. A hole may count as data.
            Err(Errno::ENOSPC) => Ok(without_holes),
            position => position,
        }
    }
}

/// Returns the next data or the next hole of a file.
pub async fn seek(file: &pando_client::File, offset: u64, whence: Whence) -> pando_client::Result<u64> {
    if whence == Whence::Data { file.seek_data(offset).await } else { file.seek_hole(offset).await }
}

fn has_privileges(found: &Metadata) -> bool {
    found.mode() & 0o6000 != 0
}
