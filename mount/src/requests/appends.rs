//! Appends that the requests of the kernel do not show as such (R90).
//!
//! The kernel sends `RWF_APPEND` as a write at the size that it knows, which another mount may have outgrown. It also cuts
//! one call into pieces, between which another mount could append. So the mount looks at the system call of the writer. It
//! joins the pieces of an append, and stores them with the last one. The kernel holds the lock of the inode meanwhile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::FileHandle;
use pando_client::{CachedFile, Caller};
use pando_crash_records::{CrashRecords, Stored, kinds};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use crate::Result;
use crate::handles::files::MountedFile;
use crate::requests::call::{Call, outlast_program};
use crate::requests::convert::errno;
use crate::requests::write_call::WriteCall;

/// A request has at most 256 pages of the caller, and each buffer may begin and end with a partial page. So a call with
/// few buffers is only cut behind a large piece.
const LARGE_PIECE_BYTES: usize = 128 << 10;
const FEW_BUFFERS: u64 = (256 - LARGE_PIECE_BYTES as u64 / PAGE_BYTES) / 2;
/// The kernel also cuts a write through its pages after a first page that it has not read.
const PAGE_BYTES: u64 = 4096;
/// Largest part of an append that stays in one piece.
const MAX_JOINED_BYTES: usize = 64 << 20;
/// The pieces are stored if no further one arrives in this time. The call has then ended early.
const PIECE_TIMEOUT: Duration = Duration::from_secs(2);
/// After so many plain writes, the mount looks only at writes that could be appends at an outdated size.
const MAX_PLAIN_LOOKS: u32 = 4;
/// Longest wait for the process that makes the kernel ask for the size of a file.
const STAT_TIMEOUT: Duration = Duration::from_secs(1);

/// One request to write.
pub struct Piece {
    pub offset: u64,
    pub data: Bytes,
    /// The flags of the open file.
    pub flags: OFlags,
}

/// The appends through one open file.
#[derive(Debug)]
pub struct Appends {
    /// An append holds this lock, which is given out in the order of the requests.
    pub order: tokio::sync::Mutex<()>,
    /// The holder of this lock stores the acknowledged pieces.
    storing: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The size that the kernel has, as far as this open has seen it.
    kernel_size: u64,
    /// An append through this open has met a size that another session could change.
    is_contended: bool,
    /// The looks at system calls that were no appends.
    plain_looks: u32,
    joining: Option<Joining>,
    /// The last piece, if its call may go on.
    unjoined: Option<Unjoined>,
}

#[derive(Debug)]
struct Unjoined {
    pid: u32,
    end: u64,
    may_be_cut: bool,
}

/// The acknowledged pieces of an append.
#[derive(Debug)]
struct Joining {
    pid: u32,
    /// The offsets of the next piece, and of the end of the call.
    rest: std::ops::Range<u64>,
    pieces: Vec<Bytes>,
    /// A crash would lose the pieces (R141).
    _record: Stored<kinds::Change>,
}

impl Appends {
    pub fn new(size: u64) -> Self {
        let state = Mutex::new(State { kernel_size: size, ..State::default() });
        Self { order: tokio::sync::Mutex::default(), storing: tokio::sync::Mutex::default(), state }
    }

    /// Returns true while the last piece of an append is missing.
    pub fn awaits_pieces(&self) -> bool {
        self.state.lock().joining.is_some()
    }

    pub fn is_storing(&self) -> bool {
        self.storing.try_lock().is_err()
    }

    /// Leaves the acknowledged pieces to the next process, so that the append stays whole (R140).
    pub fn park(&self, handle: FileHandle, records: &CrashRecords) -> Stored<kinds::Append> {
        let Some(joining) = self.state.lock().joining.take() else { return Stored::default() };
        let Joining { pid: thread, rest, pieces, .. } = &joining;
        let pieces = pieces.concat();
        let std::ops::Range { start: rest_start, end: rest_end } = *rest;
        records.add(&kinds::Append { handle: handle.0, thread: *thread, rest_start, rest_end, pieces })
    }

    /// Stores the pieces of an append that has ended early.
    pub async fn finish(&self, file: &CachedFile) -> Result<()> {
        if self.awaits_pieces() { Box::pin(self.store(file, Bytes::new())).await } else { Ok(()) }
    }

    /// Appends the acknowledged pieces, and `last`. After an error they stay, so that the next call reports it too.
    async fn store(&self, file: &CachedFile, last: Bytes) -> Result<()> {
        let _storing = self.storing.lock().await;
        let joining = self.state.lock().joining.take();
        let mut pieces = joining.as_ref().map(|joining| joining.pieces.clone()).unwrap_or_default();
        pieces.push(last);
        let data = Bytes::from(pieces.concat());
        let outcome = outlast_program(|| file.write(None, data.clone())).await;
        if outcome.is_err() {
            self.state.lock().joining = joining;
        }
        outcome
    }
}

impl MountedFile {
    /// Goes on with an append that an earlier process has parked.
    pub fn inherit_append(self: &Arc<Self>, append: kinds::Append, record: Stored<kinds::Change>) {
        let rest = append.rest_start..append.rest_end;
        let joining = Joining { pid: append.thread, rest, pieces: vec![append.pieces.into()], _record: record };
        self.appends.state.lock().joining = Some(joining);
        self.limit_wait_for_piece();
    }

    /// Stores the acknowledged pieces if the next one does not arrive in time.
    fn limit_wait_for_piece(self: &Arc<Self>) {
        let Some(rest) = self.appends.state.lock().joining.as_ref().map(|joining| joining.rest.clone()) else {
            return;
        };
        let open = Arc::downgrade(self);
        pando_rpc::spawn(async move {
            tokio::time::sleep(PIECE_TIMEOUT).await;
            let is_stuck =
                |open: &Arc<MountedFile>| open.appends.state.lock().joining.as_ref().is_some_and(|it| it.rest == rest);
            if let Some(open) = open.upgrade().filter(is_stuck) {
                // The next call on the file reports an error.
                let _ = open.appends.finish(&open.last_file()).await;
            }
        });
    }
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset + self.data.len() as u64
    }

    fn may_be_cut(&self, is_direct: bool) -> bool {
        let ends_first_page = !self.offset.is_multiple_of(PAGE_BYTES) && self.end().is_multiple_of(PAGE_BYTES);
        self.data.len() >= LARGE_PIECE_BYTES || ends_first_page && !is_direct
    }
}

impl Call {
    /// Writes a piece of a system call, at its offset or at the end of the file.
    pub async fn write_piece(&self, open: &Arc<MountedFile>, file: &CachedFile, piece: Piece) -> Result<()> {
        let appends = &open.appends;
        let has_append_flag = piece.flags.contains(OFlags::APPEND);
        let continued = |joining: &Joining| (joining.pid, joining.rest.start) == (self.pid, piece.offset);
        let end_of_call = appends.state.lock().joining.as_ref().filter(|it| continued(it)).map(|it| it.rest.end);
        if let Some(end) = end_of_call {
            return Box::pin(self.join(open, file, piece, end)).await;
        }
        appends.finish(file).await?;

        let is_at_end = file.exclusive_len() == Some(piece.offset);
        let mut call = WriteCall { appends: has_append_flag, length: 0, buffers: 0 };
        let earlier = appends.state.lock().unjoined.take().filter(|it| (it.pid, it.end) == (self.pid, piece.offset));
        if self.needs_look(open, &piece, is_at_end) {
            call = Box::pin(WriteCall::of(self.pid, has_append_flag)).await.unwrap_or(call);
            // If the call has begun with the earlier piece, its length would make the mount wait for pieces that never come.
            let may_have_begun = earlier.is_some_and(|earlier| earlier.may_be_cut || call.buffers > FEW_BUFFERS);
            if may_have_begun && call.length > piece.data.len() as u64 {
                call.length = 0;
            }
            let mut state = appends.state.lock();
            state.is_contended |= call.appends && !is_at_end;
            state.plain_looks = state.plain_looks.saturating_add((!call.appends).into());
        }
        let end = piece.offset.saturating_add(call.length);
        if call.appends && !is_at_end && !open.mode.is_direct {
            // The kernel has put the bytes into its pages, perhaps at the wrong place.
            self.mount.kernel.pages(|pages| pages.bypass(self.ino));
        }
        {
            // An append shows the size that the kernel has.
            let mut state = appends.state.lock();
            state.kernel_size = piece.end().max(if call.appends { end } else { state.kernel_size });
            let may_be_cut = piece.may_be_cut(open.mode.is_direct);
            state.unjoined = (call.length == 0).then_some(Unjoined { pid: self.pid, end: piece.end(), may_be_cut });
        }
        if call.appends && end > piece.end() {
            return Box::pin(self.join(open, file, piece, end)).await;
        }
        let offset = (!call.appends).then_some(piece.offset);
        outlast_program(|| file.write(offset, piece.data.clone())).await
    }

    /// Returns true if the system call may decide where a piece belongs. A look costs about as much as a write.
    fn needs_look(&self, open: &MountedFile, piece: &Piece, is_at_end: bool) -> bool {
        // The thread of a call with O_DIRECT may have gone on to another call.
        if piece.flags.contains(OFlags::DIRECT) || !self.mount.processes.shows(self.pid) {
            return false;
        }
        let size_in_pages =
            self.mount.kernel.pages(|pages| pages.is_open(self.ino).then(|| pages.kernel_size(self.ino)));
        let state = open.appends.state.lock();
        let may_append = piece.flags.contains(OFlags::APPEND) || state.plain_looks < MAX_PLAIN_LOOKS;
        if is_at_end {
            return state.is_contended || may_append && piece.may_be_cut(open.mode.is_direct);
        }
        // A write through the pages has raised their size already.
        state.is_contended || may_append || piece.end() >= size_in_pages.unwrap_or(state.kernel_size + 1)
    }

    /// Adds a piece to an append that ends at the kernel's offset `end`.
    async fn join(&self, open: &Arc<MountedFile>, file: &CachedFile, piece: Piece, end: u64) -> Result<()> {
        let appends = &open.appends;
        let begin = |rest| Joining {
            pid: self.pid,
            rest,
            pieces: Vec::new(),
            _record: self.mount.records.add(&kinds::Change { ino: self.ino, ..Default::default() }),
        };
        let held_bytes: usize = appends.state.lock().joining.iter().flat_map(|it| &it.pieces).map(Bytes::len).sum();
        if piece.end() >= end || held_bytes + piece.data.len() >= MAX_JOINED_BYTES {
            let rest = piece.end()..end;
            appends.store(file, piece.data).await?;
            appends.state.lock().joining = (!rest.is_empty()).then(|| begin(rest));
        } else {
            let mut state = appends.state.lock();
            let joining = state.joining.get_or_insert_with(|| begin(0..0));
            joining.rest = piece.end()..end;
            joining.pieces.push(piece.data);
        }
        open.limit_wait_for_piece();
        Ok(())
    }

    /// Gives the kernel the present size of a file whose lock was just taken. It asks for none before an append, and
    /// derives the position after the append from it.
    pub async fn update_kernel_size(&self, handle: FileHandle) -> Result<()> {
        let (open, file) = self.file(handle).await?;
        let kernel = &self.mount.kernel;
        let found = file.cache().inode(self.ino, Caller::default()).metadata().await.map_err(errno)?;
        let size = found.value.len();
        let seen = std::mem::replace(&mut open.appends.state.lock().kernel_size, size);
        let size_in_pages = kernel.pages(|pages| pages.is_open(self.ino).then(|| pages.kernel_size(self.ino)));
        if size < size_in_pages.unwrap_or(seen) {
            // R111: the check of the open files must not make the kernel ignore the answer.
            let _request = kernel.begin_size_request(self.ino, self.pid);
            self.make_kernel_ask().await;
        } else if size > size_in_pages.unwrap_or(seen) {
            kernel.observe(file.cache(), &found);
            kernel.drop_and_grow(file.cache(), &found.value, Some(&file)).await;
        }
        Ok(())
    }

    /// Lets a process ask for the attributes, because no notification lowers a size.
    async fn make_kernel_ask(&self) {
        let Some(path) = self.system_call().await.and_then(|call| call.open_file()) else { return };
        self.mount.kernel.invalidate_attributes(self.ino);
        self.size_by_helper(path, rustix::fs::AtFlags::empty(), STAT_TIMEOUT).await;
    }
}
