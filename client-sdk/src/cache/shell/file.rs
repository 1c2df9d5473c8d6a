//! [`CachedFile`]: an open file that needs no handle while a lease covers it (R33).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use pando_proto::mds::{Caller, ContentId, FileLock, LockKind, Placement};
use pando_proto::{Errno, Ino, Reason};
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::claim::MappingClaim;
use super::handle::Cache;
use super::inode::{Inode, metadata_of};
use super::read_retry::ReadRetry;
use super::recall::await_briefly;
use super::sync::SYNC_PATIENCE;
use crate::cache::extents::{overlap, overlay};
use crate::cache::prefetch::read_ahead::ReadAhead;
use crate::cache::state::parts::losses::lost_changes;
use crate::cache::state::parts::mappings::ClaimLock;
use crate::cache::state::{CacheState, Claims, RequestKind};
use crate::cache::types::{ContentVersion, Covered};
use crate::file::{FileObjects, OpenFile};
use crate::path::{Base, Checked};
use crate::{Error, File, Metadata, OpenOptions, Result};

/// Signed tokens that one read tries, before it asks the rank.
const MAX_TOKEN_TRIES: usize = 2;

/// An open file of a [`Cache`]. Dropping it closes the file; that must happen within the runtime.
#[derive(Debug)]
pub struct CachedFile {
    cache: Cache,
    ino: Ino,
    caller: Caller,
    is_writable: bool,
    /// The file runs as a program through this open.
    is_running: bool,
    /// Set if programs may map the file for writing through this open.
    claim: Option<MappingClaim>,
    /// The open had a claim in an earlier session, and another session may have had one since.
    has_lost_claim: bool,
    /// The handle for calls that go to the rank.
    remote: OnceCell<Box<File>>,
    /// Locks were used through this open, so its writes to the rank use `writer`.
    uses_locks: AtomicBool,
    /// The handle for the writes under one lock. It ends with the lock, because its grant keeps all other sessions from
    /// exclusive leases on the directory (R34).
    writer: Mutex<Option<Arc<File>>>,
    /// The number of the file's losses that this open has reported, or that happened before it.
    reported_losses: AtomicU64,
    read_ahead: Mutex<ReadAhead>,
}

impl Inode<'_> {
    /// Opens this file. `mask` has the permissions to check: the sum of 4 (read), 2 (write) and 1 (execute).
    ///
    /// Errors: EACCES, ENFILE, ESTALE.
    pub async fn open(&self, is_writable: bool, mask: u32) -> Result<CachedFile> {
        self.cache.lock().check_open_limit(self.ino)?;
        let mut retry = ReadRetry::of(self.ino);
        loop {
            match self.try_open(is_writable, mask).await {
                Err(error) => Box::pin(retry.pause_after(self.cache, error)).await?,
                opened => return opened,
            }
        }
    }

    async fn try_open(&self, is_writable: bool, mask: u32) -> Result<CachedFile> {
        let access = self.access_request(mask);
        // R33: the check and the open are one step under the lock, so that each recall finds the open file.
        let local = self.cache.locally(self.ino, |state| {
            state.check_open(self.ino, is_writable)?;
            let allowed = if mask == 0 { Ok(()) } else { state.run_on_copy(self.ino, &access)?.answer.value.map(drop) };
            Ok(allowed.map(|()| self.opened(state, self.ino, is_writable, None)))
        });
        if let Some(file) = local.await? {
            return file;
        }
        // The open at the rank checks no permissions, so a request of its own does that first.
        if mask != 0 {
            Box::pin(self.cache.run_at_rank(&[self.ino], access)).await?;
        }
        let (remote, found) = Box::pin(self.open_at_rank(None, &reopen_options(is_writable))).await?;
        // R171: a program gets only the errno, so the log has the advice.
        if is_writable && found.as_proto().is_guarded_link {
            let error = pando_mds_core::clones::guarded_link_error();
            tracing::warn!(ino = self.ino.0, "refused to open a file for writing: {}", error.message);
            return Err(error.into());
        }
        Ok(self.opened(&mut self.cache.lock(), self.ino, is_writable, Some(remote)))
    }

    /// Creates a file in this directory, and opens it for reads and writes.
    ///
    /// Errors: EEXIST, EACCES, ENFILE, ENOSPC.
    pub async fn create(&self, name: &[u8], mode: u32) -> Result<(CachedFile, Covered<Metadata>)> {
        self.cache.lock().check_open_limit(Ino(0))?;
        let op = self.create_request(name, mode)?;
        let local = self.cache.locally(self.ino, |state| {
            let created = metadata_of(state.run_on_copy(self.ino, &op)?.answer);
            Ok(created.map(|created| {
                let ino = Ino(created.value.ino());
                let file = self.opened(state, ino, true, None);
                state.note_created(ino);
                (file, created)
            }))
        });
        if let Some(created) = local.await? {
            return created;
        }
        let mut options = reopen_options(true);
        options.create_new(true).mode(mode).umask = self.umask;
        let (remote, value) = Box::pin(self.open_at_rank(Some(name), &options)).await?;
        let file = self.opened(&mut self.cache.lock(), Ino(value.ino()), true, Some(remote));
        Ok((file, Covered { value, coverage: None }))
    }

    /// Creates a file without a name in this directory, as `O_TMPFILE` does, and opens it for reads and writes. With
    /// `is_linkable`, [`create_link`](Self::create_link) may give it a name.
    ///
    /// Errors: EACCES, ENFILE, ENOSPC.
    pub async fn create_unnamed(&self, mode: u32, is_linkable: bool) -> Result<(CachedFile, Metadata)> {
        self.cache.lock().check_open_limit(Ino(0))?;
        let mut options = reopen_options(true);
        options.unnamed(true).create_new(!is_linkable).mode(mode).umask = self.umask;
        let (remote, created) = Box::pin(self.open_at_rank(None, &options)).await?;
        let ino = Ino(created.ino());
        let mut state = self.cache.lock();
        let file = self.opened(&mut state, ino, true, Some(remote));
        state.note_created(ino);
        if state.writes_back() {
            state.begin_scratch(ino);
        }
        Ok((file, created))
    }

    /// Opens this file for reads and writes, with a handle.
    pub(super) async fn open_with_handle(&self) -> Result<(Box<File>, Metadata)> {
        self.open_at_rank(None, &reopen_options(true)).await
    }

    /// Opens this inode, or an entry of it, with a handle.
    async fn open_at_rank(&self, name: Option<&[u8]>, options: &OpenOptions) -> Result<(Box<File>, Metadata)> {
        let kind = if name.is_some() { RequestKind::Change } else { RequestKind::Read };
        let subtree = self.cache.prepare_request(&[self.ino], kind).await?;
        let path = Checked::default().relative_to(Base { ino: self.ino.0, subtree });
        let path = name.map(|name| path.join(name)).unwrap_or(path);
        let client = self.cache.client().with_caller(self.caller.clone());
        let (open, subtree) = OpenFile::open_with_subtree(&client, &path, options).await?;
        let metadata = open.last_metadata()?;
        self.cache.lock().note_subtree(Ino(metadata.ino()), subtree);
        Ok((Box::new(File::new(open, false)), metadata))
    }

    pub(super) fn opened(
        &self,
        state: &mut CacheState,
        ino: Ino,
        is_writable: bool,
        remote: Option<Box<File>>,
    ) -> CachedFile {
        let reported_losses = state.open_file(ino);
        CachedFile {
            cache: self.cache.clone(),
            ino,
            caller: self.caller.clone(),
            is_writable,
            is_running: false,
            claim: None,
            has_lost_claim: false,
            remote: OnceCell::new_with(remote),
            uses_locks: false.into(),
            writer: Mutex::default(),
            reported_losses: reported_losses.into(),
            read_ahead: Mutex::default(),
        }
    }
}

fn lost_claim() -> Error {
    Error::with_message(Errno::EIO, "another mount may have mapped the file while this one was away: map it again")
}

fn reopen_options(is_writable: bool) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(is_writable).no_follow(true).is_open = true;
    options
}

impl CachedFile {
    /// Returns the cache that has opened the file.
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Returns the inode, on behalf of the user who has opened the file.
    pub fn inode(&self) -> Inode<'_> {
        self.cache.inode(self.ino.0, self.caller.clone())
    }

    /// Opens the file again through the cache of another session.
    ///
    /// Errors: ESTALE if the file was removed meanwhile.
    pub async fn reopen(&self, cache: &Cache) -> Result<Self> {
        if self.has_lost_content() {
            return Err(Error::posix(Errno::ESTALE));
        }
        let mut file = cache.inode(self.ino.0, self.caller.clone()).open(self.is_writable, 0).await?;
        if self.is_running {
            file.mark_running().await;
        }
        file.has_lost_claim = self.has_lost_claim;
        if self.claim.is_some() {
            let earlier = self.cache.client().id();
            if cache.locally(self.ino, |state| Claims::has_lock_of(state, self.ino, earlier)).await? == Some(true) {
                file.continue_mapping().await;
                if let Some(claim) = &file.claim {
                    file.has_lost_claim = !claim.confirm().await;
                }
            } else {
                file.has_lost_claim = true;
            }
        }
        Ok(file)
    }

    /// Returns true if the file has no name, and its content has ended with the session (R94).
    pub fn has_lost_content(&self) -> bool {
        self.cache.client().is_ended() && self.cache.lock().is_scratch(self.ino)
    }

    /// Notes that the file runs as a program until it is closed. Meanwhile, other sessions get ETXTBSY for changes of
    /// its content (R89).
    pub async fn mark_running(&mut self) {
        if !std::mem::replace(&mut self.is_running, true) && self.cache.lock().begin_run(self.ino) {
            let subtree = self.cache.lock().subtree_of(&[self.ino]);
            Box::pin(await_briefly(self.cache.clone().register_programs(subtree, vec![self.ino]))).await;
        }
    }

    /// Claims the right to map the file for writing, until this open ends. Returns false if another session has that
    /// right, or if the cluster cannot tell (R168).
    pub async fn claim_mapping(&mut self) -> bool {
        self.claim = MappingClaim::take(&self.cache, self.ino).await;
        self.claim.is_some()
    }

    /// Notes that a program may have mapped the file under the claim of an earlier session or process.
    pub(super) async fn continue_mapping(&mut self) {
        self.claim = Some(MappingClaim::join(&self.cache, self.ino).await.0);
    }

    /// Writes the pages of a mapping, as [`write`](Self::write) does.
    ///
    /// Errors: also EIO if the open has lost its claim, because the pages could overwrite those of another session.
    pub async fn write_mapped(&self, offset: u64, data: Bytes) -> Result<()> {
        if self.has_lost_claim {
            return Err(lost_claim());
        }
        if let Some(claim) = &self.claim
            && !claim.confirm().await
        {
            return Err(lost_claim());
        }
        self.write_checked(Some(offset), data, true).await
    }

    /// Notes a close(2), after which the claim of this open may end at once.
    pub async fn announce_end_of_mapping(&self) {
        if let Some(claim) = &self.claim {
            claim.announce_close().await;
        }
    }

    /// Returns the length of the file if no other session can change it now, as under an exclusive lease. Sends no
    /// request.
    pub fn exclusive_len(&self) -> Option<u64> {
        let size = self.cache.lock().exclusive_size(self.ino);
        size.or_else(|| self.cache.scratch_file(self.ino)?.known_size())
    }

    /// Returns the file with a handle. Its calls see all changes through the cache, but end leases for that.
    ///
    /// Errors: ESTALE if the file was removed after its lease had ended by time (R33).
    pub async fn uncached(&self) -> Result<&File> {
        self.begin_bypass().await?;
        let open = async || Ok(self.inode().open_at_rank(None, &reopen_options(self.is_writable)).await?.0);
        Box::pin(self.remote.get_or_try_init(open)).await.map(|file| &**file)
    }

    /// Prepares for calls through a handle, which the cache does not see.
    async fn begin_bypass(&self) -> Result<()> {
        self.cache.lock().note_uncached(self.ino);
        match self.cache.scratch_file(self.ino) {
            Some(scratch) => Box::pin(scratch.bypass()).await,
            None => Ok(()),
        }
    }

    /// Returns the whole content of an inline file, if the cache has it. Sends no request.
    pub fn cached_content(&self) -> Option<Bytes> {
        let plan = self.cache.lock().plan_read(self.ino, 0, usize::MAX).ok()?;
        let is_complete = plan.parts.is_empty() && plan.body.len() as u64 == plan.range.end;
        self.offer_body(plan.content, &plan.body);
        (is_complete && !self.cache.client().is_ended()).then_some(plan.body)
    }

    /// Gives the disk cache a body that a program reads. So it gets none that was guessed in vain (R137).
    fn offer_body(&self, content: Option<ContentId>, body: &Bytes) {
        if let Some((disk, id)) = self.cache.client().session().disk().zip(content) {
            disk.offer_body(id, body);
        }
    }

    /// Reads up to `length` bytes from `offset`. Returns fewer bytes only at the end of the file.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let mut retry = ReadRetry::of(self.ino);
        loop {
            if let Some(data) = self.read_under_lease(offset, length).await? {
                return Ok(data);
            }
            if let Some(scratch) = self.cache.scratch_file(self.ino)
                && let Some(data) = Box::pin(scratch.read(&self.inode(), offset, length)).await?
            {
                return Ok(data);
            }
            match Box::pin(async { self.uncached().await?.read_at(offset, length).await }).await {
                Err(error) => Box::pin(retry.pause_after(&self.cache, error)).await?,
                data => return data,
            }
        }
    }

    /// Returns `None` if the read has to go to the rank.
    async fn read_under_lease(&self, offset: u64, length: usize) -> Result<Option<Bytes>> {
        for _ in 0..MAX_TOKEN_TRIES {
            let planning = self.cache.locally(self.ino, |state| state.plan_read(self.ino, offset, length));
            let Some(plan) = planning.await? else { break };
            let stored = match plan.objects {
                Some((placement, length)) => {
                    Box::pin(self.read_objects(placement, offset..offset + length, plan.ahead, plan.content)).await
                }
                None => {
                    self.offer_body(plan.content, &plan.body);
                    Ok(plan.body.slice(overlap(0, plan.body.len(), &plan.range).unwrap_or_default()))
                }
            };
            match (stored, plan.objects.and_then(|(placement, _)| placement.token)) {
                // R76: the signed token is too old. The next round asks for a new one.
                (Err(error), Some(token)) if error.reason() == Reason::StaleEpoch => {
                    self.cache.lock().forget_read_token(&token);
                }
                // The placement in the copy is outdated, or the OSDs do not answer. The read continues through a
                // handle.
                (Err(error), _) if error.reason() == Reason::StaleGeneration || error.is_retryable() => break,
                (stored, _) => return Ok(Some(overlay(plan.range, stored?, &plan.parts))),
            }
        }
        Ok(None)
    }

    /// Reads from objects under a lease, and fetches the data that the reader needs next.
    async fn read_objects(
        &self,
        placement: Placement,
        range: Range<u64>,
        ahead: Option<ContentVersion>,
        content: Option<ContentId>,
    ) -> Result<Bytes> {
        let ino = self.ino;
        let read = move |cache: Cache, range: Range<u64>| async move {
            let session = cache.client().session();
            let objects = &FileObjects::under_lease(session, ino.0, placement);
            let fetch = |range: Range<u64>| objects.read(range.start, range.end - range.start);
            let Some((disk, id)) = session.disk().zip(content) else { return fetch(range).await };
            let is_unchanged = async { placement.shared.is_some() || cache.lock().content_for_disk(ino) == content };
            Box::pin(disk.read_through(id, range, fetch, is_unchanged)).await
        };
        let Some(version) = ahead else { return read(self.cache.clone(), range).await };
        let (prefetched, fetches) =
            self.read_ahead.lock().note_read(version, range.clone(), self.cache.read_ahead_memory());
        for fetch in fetches {
            let reading = read(self.cache.clone(), fetch.range.clone());
            self.cache.spawn(fetch.run(async { reading.await.ok() }));
        }
        // If a fetch has failed or its chunk has expired, the call reads the bytes itself.
        if let Some(prefetched) = prefetched
            && let Some(data) = waiting_for("an OSD", prefetched.wait()).await
        {
            return Ok(data);
        }
        read(self.cache.clone(), range).await
    }

    /// Writes `data` at `offset`, or without an offset at the end of the file.
    ///
    /// Errors: EBADF if the file is not open to write, EFBIG, ENOSPC.
    pub async fn write(&self, offset: Option<u64>, data: Bytes) -> Result<()> {
        self.write_checked(offset, data, false).await
    }

    async fn write_checked(&self, offset: Option<u64>, data: Bytes, is_mapped: bool) -> Result<()> {
        // R168: the claim may be lost while the write waits.
        let lacks_claim = |state: &CacheState| is_mapped && state.mappings.lock_of(self.ino) == Some(ClaimLock::Lost);
        if !self.is_writable {
            return Err(Error::posix(Errno::EBADF));
        }
        if data.is_empty() {
            return Ok(());
        }
        let mut had_lost_locks = None;
        let buffering = self.cache.locally(self.ino, |state| {
            // R49: the caller may rely on a lock that is lost while the write waits.
            let has_lost_locks = state.has_lost_locks(self.ino);
            if *had_lost_locks.get_or_insert(has_lost_locks) != has_lost_locks {
                return Ok(Err(lost_changes(Errno::EIO)));
            }
            if lacks_claim(state) {
                return Ok(Err(lost_claim()));
            }
            state.check_not_discarded(self.ino)?;
            state.buffer_write(self.ino, offset, &data).map(Ok)
        });
        if let Some(outcome) = buffering.await? {
            return outcome;
        }
        if let Some(scratch) = self.cache.scratch_file(self.ino)
            && Box::pin(scratch.write(&self.inode(), offset, &data)).await?
        {
            return Ok(());
        }
        // R34: a write through the handle has to follow the buffered ones.
        Box::pin(self.cache.prepare_request(&[self.ino], RequestKind::Change)).await?;
        if lacks_claim(&self.cache.lock()) {
            return Err(lost_claim());
        }
        let writer = if self.uses_locks.load(Ordering::Relaxed) { Some(Box::pin(self.writer()).await?) } else { None };
        let file = match &writer {
            Some(writer) => writer,
            None => self.uncached().await?,
        };
        match offset {
            Some(offset) => Box::pin(file.write_bytes_at(offset, data)).await,
            None => Box::pin(file.append_at_end(data)).await.map(drop),
        }
    }

    /// Returns the handle for the writes under the present lock.
    async fn writer(&self) -> Result<Arc<File>> {
        self.begin_bypass().await?;
        if let Some(writer) = self.writer.lock().clone() {
            return Ok(writer);
        }
        let (opened, _) = self.inode().open_with_handle().await?;
        Ok(Arc::clone(self.writer.lock().get_or_insert(opened.into())))
    }

    /// Does the same as [`Inode::lock`]. Sessions that write a file under locks take turns better with this call (R67).
    pub async fn lock(&self, lock: FileLock, is_test: bool) -> Result<Option<FileLock>> {
        // A cache without write-back takes no turns, so it keeps one handle for all writes.
        self.uses_locks.store(self.cache.lock().writes_back(), Ordering::Relaxed);
        let ends_all = lock.kind() == LockKind::Unspecified && lock.start == 0 && lock.end >= i64::MAX as u64;
        if ends_all {
            self.writer.lock().take();
        }
        self.inode().lock(lock, is_test).await
    }

    /// Waits until the file's data, and all earlier changes in its subtree, are durable (R41).
    ///
    /// Errors: as [`check_losses`](Self::check_losses). ENOSPC as long as these changes wait for space; they are kept
    /// (R61).
    pub async fn sync(&self) -> Result<()> {
        let subtree = self.cache.lock().subtree_of(&[self.ino]);
        if let Some(scratch) = self.cache.scratch_file(self.ino) {
            Box::pin(scratch.sync()).await?;
        }
        self.cache.write_back(&[self.ino], SYNC_PATIENCE).await?;
        self.cache.sync_logs(&[subtree], SYNC_PATIENCE).await?;
        self.check_losses()
    }

    /// Orders all later changes in the file's subtree after the data that were written so far, as dropping the file does
    /// (R41). The call does not wait, and must happen within the runtime.
    pub fn order_later_changes(&self) {
        if self.is_writable {
            self.cache.lock().seal_at_close(self.ino);
        }
    }

    /// Returns the attributes from the last request through the handle of [`uncached`](Self::uncached). Each write to a
    /// file with setuid or setgid bits is such a request.
    pub fn last_uncached_metadata(&self) -> Option<Metadata> {
        let of_writer = self.writer.lock().as_ref().and_then(|writer| writer.last_metadata().ok());
        of_writer.or_else(|| self.remote.get()?.last_metadata().ok())
    }

    /// Reports lost changes of the file, once for each open (R42).
    ///
    /// Errors: EIO or ENOSPC.
    pub fn check_losses(&self) -> Result<()> {
        let Some((count, errno)) = self.cache.lock().report_losses_of_open_file(self.ino) else { return Ok(()) };
        if self.reported_losses.swap(count, Ordering::Relaxed) == count { Ok(()) } else { Err(lost_changes(errno)) }
    }

    /// Returns true if locks on the file may have been lost, with a log or with the session (R49).
    pub fn has_lost_locks(&self) -> bool {
        self.cache.client().is_ended() || self.cache.lock().has_lost_locks(self.ino)
    }
}

impl Drop for CachedFile {
    fn drop(&mut self) {
        let mut state = self.cache.lock();
        // Sealing may spawn a task. Outside a runtime, the periodic work seals the buffer later.
        if self.is_writable && tokio::runtime::Handle::try_current().is_ok() {
            state.seal_at_close(self.ino);
        }
        if self.is_running {
            state.end_run(self.ino);
        }
        state.close_file(self.ino);
    }
}
