//! Reads and writes of an open file whose data are inline or in objects.
//!
//! The owner of the file decides where the data are. The client remembers the last placement that it got, and every
//! answer corrects it (R24). Clients hold no leases for data, so another client may truncate the file at any moment.
//! Therefore the client uses bytes from objects only if an answer of the owner, within the same call, names the same
//! generation. A read asks the owner and the OSDs at the same time. A write reports the new size after it has written
//! the objects. The last write of a file lets the close report the size.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use pando_proto::mds::{
    Attr, CloseRequest, DataHome, GrantSizeRequest, OpenResponse, Placement, ReadRequest, ReportSizeRequest,
    SetAttrRequest, SizeReport, StatRequest, WriteRequest, operation::Op, operation_result::Result as Answer,
};
use pando_proto::{Errno, Ino, Reason};
use parking_lot::Mutex;

use super::in_snapshot::InSnapshot;
use super::objects::{FileObjects, PlacementSource, check_placement};
use crate::client::{call, wrong_answer};
use crate::{Client, Error, Metadata, Result};

/// Largest number of attempts of a call, if the file is truncated or moved to objects again and again.
pub(super) const MAX_ATTEMPTS: usize = 32;
/// Files above this size are never inline, whatever limit their directory has.
pub(super) const MAX_INLINE_BYTES: u64 = 256 << 10;
/// Largest amount of data in one request to a rank.
const MDS_REQUEST_BYTES: usize = 4 << 20;
/// Largest grant beyond the end of a write, so that the next writes need no grant (R23).
const MAX_GRANT_AHEAD: u64 = 256 << 20;
/// Largest size of a file: the range of `off_t`.
const MAX_FILE_BYTES: u64 = i64::MAX as u64;

/// The newest state of the file that the client knows.
struct FileState {
    attr: Attr,
    placement: Placement,
    /// The handle may write objects up to the placement's `max_size` (R23). Without an own grant, the range beyond the
    /// file's size may contain bytes of a writer that died.
    granted: bool,
    closed: bool,
    /// The file has got its digest from this handle, which may not write any more (R148).
    is_put: bool,
    /// Changes of objects that have begun, and that no report has followed. Failed and dropped ones count for ever.
    unreported: u64,
}

/// Properties of a handle that the client knows before the server answers.
#[derive(Default)]
pub(crate) struct Opening {
    /// 0 for a file in a snapshot.
    pub handle: u64,
    /// The handle may write.
    pub writable: bool,
    /// All writes of the handle go to the end of the file.
    pub appends: bool,
    /// The size that the caller expects for the file. 0 if the caller did not say.
    pub size_hint: u64,
}

/// An open handle. Calls take `&self`, and may run at the same time.
pub(crate) struct OpenFile {
    /// The client whose session has the handle.
    pub(super) client: Client,
    /// The number of the handle in its session.
    pub(super) handle: u64,
    /// The path that the caller opened. Errors name it.
    pub(super) path: Bytes,
    /// True if the handle may write.
    writable: bool,
    /// True if all writes of the handle go to the end of the file.
    appends: bool,
    /// The size that the caller expects for the file. 0 if the caller did not say.
    size_hint: u64,
    /// The attributes and the placement from the newest answer.
    state: Mutex<FileState>,
    /// Set for a file in a snapshot, which has no handle.
    pub(super) in_snapshot: Option<Box<InSnapshot>>,
}

/// Checks the placement of an open file. A handle treats a file with lost parts as inline, and so asks the owner for each
/// read and write. The owner refuses these until the file is emptied, or its loss is accepted (R115).
fn placement_for(handle: u64, placement: Option<Placement>) -> Result<Placement> {
    match placement {
        Some(lost) if lost.home() == DataHome::Lost && handle != 0 => {
            Ok(Placement { home: DataHome::Inline as i32, ..lost })
        }
        other => check_placement(other),
    }
}

impl OpenFile {
    pub fn new(client: Client, request: &Opening, path: Bytes, opened: &OpenResponse) -> Result<Self> {
        let attr = opened.attr.ok_or_else(|| Error::protocol("no attributes"))?;
        // A directory has no data, and its placement has no meaning.
        let is_file = Metadata::from_proto(opened.attr)?.is_file();
        let placement = if is_file { placement_for(request.handle, opened.placement)? } else { Placement::default() };
        let state = FileState {
            attr,
            placement,
            granted: opened.granted,
            is_put: false,
            unreported: 0,
            closed: request.handle == 0,
        };
        let Opening { handle, writable, appends, size_hint } = *request;
        Ok(Self { client, handle, path, writable, appends, size_hint, state: Mutex::new(state), in_snapshot: None })
    }

    pub fn note_put(&self) {
        self.state.lock().is_put = true;
    }

    /// Returns EBADF if the handle may only read. The server does not see a write without data, so the client checks.
    pub(super) fn check_writable(&self) -> Result<()> {
        if self.writable && !self.state.lock().is_put { Ok(()) } else { Err(Error::posix(Errno::EBADF).at(&self.path)) }
    }

    pub fn ino(&self) -> u64 {
        self.state.lock().attr.ino
    }

    pub(super) fn snapshot(&self) -> (Placement, u64) {
        let state = self.state.lock();
        (state.placement, state.attr.size)
    }

    pub(super) fn objects(&self, placement: &Placement) -> FileObjects<'_> {
        FileObjects::new(self.client.session(), self.ino(), *placement, self)
    }

    /// Records the state in an answer, if it is newer than the known state.
    fn update_state(&self, attr: Option<Attr>, placement: Option<Placement>) -> Result<()> {
        let placement = placement_for(self.handle, placement)?;
        let attr = attr.ok_or_else(|| Error::protocol("no attributes"))?;
        let mut state = self.state.lock();
        // Answers may arrive in another order than they were given. The version tells which one is newer.
        if attr.ino == state.attr.ino && attr.version >= state.attr.version {
            state.attr = attr;
            state.placement = placement;
        }
        Ok(())
    }

    /// Runs a call that consists of several requests, with one deadline for all of them.
    pub(super) async fn within<T>(&self, changes: bool, call: impl Future<Output = Result<T>>) -> Result<T> {
        let deadline = self.client.deadline();
        let outcome = tokio::time::timeout(deadline, call).await;
        outcome.unwrap_or_else(|_| Err(Error::timeout(deadline, changes, None))).map_err(|error| error.at(&self.path))
    }

    /// Reads up to `length` bytes from `offset`. Returns fewer bytes only at the end of the file.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        self.within(false, async {
            for _ in 0..MAX_ATTEMPTS {
                match self.try_read(offset, length as u64).await {
                    Ok(Some(data)) => return Ok(data),
                    Ok(None) => {}
                    Err(error) if error.reason() == Reason::StaleGeneration => self.refresh().await?,
                    Err(error) => return Err(error),
                }
            }
            Err(concurrent_change())
        })
        .await
    }

    /// Reads once. Returns `None` if the data are not where the client expected them; the next attempt knows the place.
    async fn try_read(&self, offset: u64, length: u64) -> Result<Option<Bytes>> {
        let (placement, size) = self.snapshot();
        if let Some(kept) = &self.in_snapshot {
            let range = offset.min(size)..offset.saturating_add(length).min(size);
            return kept.read(self, &placement, range).await.map(Some);
        }
        let expects_objects = placement.home() == DataHome::Objects;
        let asked = length.min(MDS_REQUEST_BYTES as u64);
        let request = ReadRequest { handle: self.handle, offset, length: asked, ino: self.ino() };
        let answering = self.request_read(request);
        let (data, objects) = if expects_objects {
            let length = length.min(size.saturating_sub(offset));
            let objects = self.objects(&placement);
            let (asked, read) = tokio::join!(answering, objects.read(offset, length));
            (asked?, Some(read))
        } else {
            (answering.await?, None)
        };
        if let Some(data) = data {
            let fits = data.len() as u64 <= asked;
            return if fits { Ok(Some(data)) } else { Err(Error::protocol("more bytes than asked for")) };
        }
        let (fresh, fresh_size) = self.snapshot();
        let wanted = length.min(fresh_size.saturating_sub(offset));
        if fresh.home() != DataHome::Objects {
            return Ok(None);
        }
        match objects {
            // R34: the request may have made another client write its buffered data, which raises `truncate_seq`.
            Some(Ok(data))
                if placement_version(&fresh) == placement_version(&placement) && data.len() as u64 == wanted =>
            {
                Ok(Some(data))
            }
            // The answer was given during this call, so its placement may be used for the read.
            _ => self.objects(&fresh).read(offset, wanted).await.map(Some),
        }
    }

    async fn request_read(&self, request: ReadRequest) -> Result<Option<Bytes>> {
        let answer = call!(by self.handle, self.client, &self.path, Read, request)?;
        self.update_state(answer.attr, answer.placement)?;
        Ok(answer.data)
    }

    /// Writes `data` at `offset`. The data are durable when this call returns.
    pub async fn write_at(&self, offset: u64, data: Bytes) -> Result<()> {
        self.check_writable()?;
        if data.is_empty() {
            return Ok(());
        }
        if self.appends {
            return self.append_at_end(data).await.map(|_| ());
        }
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= MAX_FILE_BYTES);
        let end = end.ok_or_else(|| Error::posix(Errno::EFBIG).at(&self.path))?;
        self.within(true, self.write_until_done(offset, &data, end, false)).await
    }

    /// Writes `data` at `offset`, and closes the handle. If the data go to objects, the close also reports the size, so
    /// the owner gets one request. After an error the handle is still open.
    pub async fn write_and_close(&self, offset: u64, data: Bytes) -> Result<()> {
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= MAX_FILE_BYTES);
        if let (false, false, true, Some(end)) = (data.is_empty(), self.appends, self.writable, end) {
            self.within(true, self.write_until_done(offset, &data, end, true)).await?;
        } else {
            self.write_at(offset, data).await?;
        }
        self.close();
        Ok(())
    }

    /// Writes until the data are where the file's data belong. With `closes`, a write to objects also closes the
    /// handle.
    async fn write_until_done(&self, offset: u64, data: &Bytes, end: u64, closes: bool) -> Result<()> {
        for _ in 0..MAX_ATTEMPTS {
            if self.snapshot().0.home() == DataHome::Inline {
                if self.write_inline(offset, data, end).await? {
                    return Ok(());
                }
                continue;
            }
            match self.write_to_objects(offset, data, end, closes).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if error.reason() == Reason::StaleGeneration => self.refresh().await?,
                Err(error) => return Err(error),
            }
        }
        Err(concurrent_change())
    }

    /// Writes through the owner. Returns false if the file's data are in objects now.
    async fn write_inline(&self, offset: u64, data: &Bytes, end: u64) -> Result<bool> {
        // If the file becomes too large to stay inline, the client first writes the last byte only. The owner then
        // moves the data to objects.
        if end > MAX_INLINE_BYTES && !self.send_write(end - 1, data.slice(data.len() - 1..)).await? {
            return Ok(false);
        }
        let mut at = 0;
        while at < data.len() {
            let to = data.len().min(at + MDS_REQUEST_BYTES);
            if !self.send_write(offset + at as u64, data.slice(at..to)).await? {
                return Ok(false);
            }
            at = to;
        }
        Ok(true)
    }

    async fn send_write(&self, offset: u64, data: Bytes) -> Result<bool> {
        let request = WriteRequest { handle: self.handle, offset, data, ino: self.ino(), ..WriteRequest::default() };
        let answer = call!(by self.handle, self.client, &self.path, Write, request)?;
        self.update_state(answer.attr, answer.placement)?;
        Ok(answer.written)
    }

    /// Writes to objects. Returns false if the data are inline, or if the file was truncated meanwhile.
    async fn write_to_objects(&self, offset: u64, data: &Bytes, end: u64, closes: bool) -> Result<bool> {
        let Some(placement) = self.ensure_grant(end).await? else { return Ok(false) };
        self.begin_change();
        self.objects(&placement).write(offset, data).await?;
        // The owner ignores the report if the file was truncated (R23). The written bytes may be gone then, and the
        // caller writes again.
        let report = self.size_report(&placement, data, end);
        let is_taken = if closes { self.report_and_close(report).await? } else { self.report(report).await? };
        Ok(self.end_change(is_taken))
    }

    /// Notes that bytes in objects may change from now on. The close tells the owner if no report has followed (R148).
    pub(super) fn begin_change(&self) {
        self.state.lock().unreported += 1;
    }

    /// Notes whether the owner has taken the report of a change, and returns that.
    pub(super) fn end_change(&self, is_taken: bool) -> bool {
        self.state.lock().unreported -= u64::from(is_taken);
        is_taken
    }

    pub(super) fn size_report(&self, placement: &Placement, data: &Bytes, end: u64) -> SizeReport {
        let mtime = self.client.session().clock.wall_nanos();
        SizeReport {
            size: end,
            truncate_seq: placement.truncate_seq,
            mtime,
            written: data.len() as u64,
            is_one_range: true,
        }
    }

    /// Returns the placement, after it has got a grant of at least `end` bytes (R23). Returns `None` if the file was
    /// truncated or moved meanwhile.
    pub(super) async fn ensure_grant(&self, end: u64) -> Result<Option<Placement>> {
        // R97: the owner refuses to fill holes beyond a quota. After the write, it could not take the bytes back.
        let has_holes = self.state.lock().attr.hole_bytes > 0;
        if !has_holes || !self.client.session().exceeds_quota(self.handle) {
            let state = self.state.lock();
            let is_granted = end <= state.placement.max_size && (state.granted || end <= state.attr.size);
            // R75: the token for a setuid program allows no writes before a grant has removed the bit.
            if is_granted && !state.placement.is_read_only() && state.placement.shared.is_none() {
                return Ok(Some(state.placement));
            }
        }
        let wanted_grant =
            if end <= self.size_hint { self.size_hint } else { end.saturating_add(end.min(MAX_GRANT_AHEAD)) };
        let placement = match self.request_grant(wanted_grant.min(MAX_FILE_BYTES)).await {
            // The grant beyond the end may exceed a quota, or the largest size of a file. The needed one may be possible.
            Err(error) if matches!(error.errno(), Errno::EFBIG | Errno::EDQUOT) && wanted_grant > end => {
                self.request_grant(end).await?
            }
            other => other?,
        };
        {
            let mut state = self.state.lock();
            if placement_version(&placement) < placement_version(&state.placement) {
                // A newer answer has arrived earlier: the file was truncated or moved after this grant.
                return Ok(None);
            }
            (state.placement, state.granted) = (placement, placement.home() == DataHome::Objects);
        }
        if placement.home() != DataHome::Objects {
            return Ok(None);
        }
        if placement.max_size < end {
            return Err(Error::protocol("a grant below what was asked for"));
        }
        Ok(Some(placement))
    }

    async fn request_grant(&self, size: u64) -> Result<Placement> {
        let request = GrantSizeRequest { handle: self.handle, size, ino: self.ino() };
        check_placement(call!(by self.handle, self.client, &self.path, GrantSize, request)?.placement)
    }

    /// Reports a new size. Returns false if the owner ignored the report, because the file was truncated after the
    /// write.
    pub(super) async fn report(&self, report: SizeReport) -> Result<bool> {
        let request = ReportSizeRequest { handle: self.handle, report: Some(report), ino: self.ino() };
        let answer = call!(by self.handle, self.client, &self.path, ReportSize, request)?;
        self.update_state(answer.attr, answer.placement)?;
        let placement = check_placement(answer.placement)?;
        Ok(placement.home() == DataHome::Objects && placement.truncate_seq == report.truncate_seq)
    }

    /// Appends `data` to the file, and returns the offset of the data. The data are durable when this call returns.
    pub async fn append_at_end(&self, data: Bytes) -> Result<u64> {
        self.check_writable()?;
        if data.is_empty() {
            return Ok(self.metadata().await?.len());
        }
        self.within(true, async {
            let mut start = None;
            let mut at = 0;
            while at < data.len() {
                let to = data.len().min(at + MDS_REQUEST_BYTES);
                let offset = self.append_part(data.slice(at..to)).await?;
                start.get_or_insert(offset);
                at = to;
            }
            start.ok_or_else(concurrent_change)
        })
        .await
    }

    async fn append_part(&self, part: Bytes) -> Result<u64> {
        let mut append_millis = 0;
        for _ in 0..MAX_ATTEMPTS {
            let data = part.clone();
            let request =
                WriteRequest { handle: self.handle, offset: 0, data, append: true, ino: self.ino(), append_millis };
            let answer = call!(by self.handle, self.client, &self.path, Write, request)?;
            self.update_state(answer.attr, answer.placement)?;
            if answer.written {
                return Ok(answer.offset);
            }
            let end = answer.offset.checked_add(part.len() as u64).filter(|end| *end <= MAX_FILE_BYTES);
            let end = end.ok_or_else(|| Error::protocol("an impossible end of the file"))?;
            let placement = check_placement(answer.placement)?;
            if placement.home() != DataHome::Objects || placement.max_size < end {
                return Err(Error::protocol("an append to where nothing may be written"));
            }
            // The owner has reserved this range for the append, until the file is truncated (R23). So the write uses
            // the placement of this answer. Under a newer placement, the bytes would stay at an offset that is not the
            // end of the file any more (R22).
            let began = tokio::time::Instant::now();
            let written = self.objects(&placement).write(answer.offset, &part).await;
            // R60: the owner takes the range from a writer that is too slow. The next attempt asks for more time.
            append_millis = u32::try_from(began.elapsed().as_millis() * 2).unwrap_or(u32::MAX).max(append_millis);
            let reported = match written {
                Ok(()) => self.report(self.size_report(&placement, &part, end)).await,
                Err(error) => Err(error),
            };
            match reported {
                Ok(true) => return Ok(answer.offset),
                Ok(false) => {}
                Err(error) if error.reason() == Reason::StaleGeneration => {}
                Err(error) => return Err(error),
            }
        }
        Err(concurrent_change())
    }

    /// Gets the present placement from the owner.
    async fn refresh(&self) -> Result<()> {
        let request = StatRequest { caller: self.client.caller(), target: self.target(), follow: false };
        let answer = call!(by self.handle, self, &self.path, Stat, request)?;
        self.update_state(answer.attr, answer.placement)
    }

    /// Gets the attributes from the owner.
    pub async fn metadata(&self) -> Result<Metadata> {
        let request = StatRequest { caller: self.client.caller(), target: self.target(), follow: false };
        let answer = call!(by self.handle, self, &self.path, Stat, request)?;
        let metadata = Metadata::from_proto(answer.attr)?;
        if metadata.is_file() {
            self.update_state(answer.attr, answer.placement)?;
        }
        Ok(metadata)
    }

    /// Returns the attributes in the newest answer, without a request.
    pub fn last_metadata(&self) -> Result<Metadata> {
        Metadata::from_proto(Some(self.state.lock().attr))
    }

    /// Changes attributes of the open inode, whatever name it has now.
    pub async fn set_attr(&self, changes: SetAttrRequest) -> Result<Metadata> {
        let request = SetAttrRequest {
            caller: self.client.caller(),
            target: self.target(),
            handle: self.handle,
            handle_ino: self.ino(),
            ..changes
        };
        let answer = call!(by self.handle, self, &self.path, SetAttr, request)?;
        let metadata = Metadata::from_proto(answer.attr)?;
        if metadata.is_file() {
            self.update_state(answer.attr, answer.placement)?;
        }
        Ok(metadata)
    }

    /// Reports a new size, and closes the handle, with one request. Returns false if the owner ignored the report,
    /// because the file was truncated after the write; then the handle is still open.
    ///
    /// Until the outcome is known, the handle counts as open: a new owner needs it to take the report (R19).
    async fn report_and_close(&self, report: SizeReport) -> Result<bool> {
        self.client.session().objects.wait_for_cancellations(Ino(self.ino())).await;
        let request =
            CloseRequest { handle: self.handle, report: Some(report), ino: self.ino(), has_reported_all: false };
        let result = self.client.run_by_handle(Op::Close(request), self.handle, &self.path).await?;
        let Answer::Close(answer) = &result.answer else { return Err(wrong_answer(&self.path)) };
        if answer.report_ignored {
            self.update_state(answer.attr, answer.placement)?;
            return Ok(false);
        }
        if self.client.session().forget_closed_handle(self.handle, &result) {
            self.state.lock().closed = true;
        }
        Ok(true)
    }

    /// Closes the handle, and does not wait for the answer: all data are durable, so there is no error to report. The
    /// close shares a frame with the next request of the client.
    pub fn close(&self) {
        let Some(mut closing) = self.closing() else { return };
        // The first poll queues the close before later requests of the caller. So a file that the caller removes next
        // is not open any more.
        if closing.as_mut().now_or_never().is_none() {
            pando_rpc::spawn(closing);
        }
    }

    /// Returns the future that closes the handle. Returns `None` if the handle is closed already.
    fn closing(&self) -> Option<BoxFuture<'static, ()>> {
        let close = self.start_close()?;
        // A clone of the client would keep the session alive after the program has dropped its own clones.
        let session = Arc::clone(self.client.session());
        let deadline = self.client.deadline();
        // R136: the file keeps its mark for as long as a dropped or failed write may still arrive.
        let has_late_writes =
            self.writable && session.objects.wait_for_cancellations(Ino(close.ino)).now_or_never().is_none();
        if !has_late_writes {
            session.start_closing(close.handle);
        }
        Some(Box::pin(async move {
            if has_late_writes {
                session.objects.wait_for_cancellations(Ino(close.ino)).await;
                session.start_closing(close.handle);
            }
            session.close_handle(close, deadline).await;
        }))
    }

    fn start_close(&self) -> Option<CloseRequest> {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.closed, true) {
            return None;
        }
        Some(CloseRequest {
            handle: self.handle,
            report: None,
            ino: state.attr.ino,
            has_reported_all: state.unreported == 0,
        })
    }
}

impl PlacementSource for OpenFile {
    fn fetch_placement(&self) -> BoxFuture<'_, Result<Placement>> {
        Box::pin(async {
            self.refresh().await?;
            Ok(self.snapshot().0)
        })
    }
}

impl Drop for OpenFile {
    /// Closes the handle in the background.
    fn drop(&mut self) {
        let Some(closing) = self.closing() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        pando_rpc::spawn_on(&runtime, closing);
    }
}

/// The version of a placement. It rises whenever the file is truncated or its data move (R22, R24).
fn placement_version(placement: &Placement) -> (u64, u64, u64) {
    (placement.inline_version, placement.generation, placement.truncate_seq)
}

pub(super) fn concurrent_change() -> Error {
    Error::new(Reason::Unavailable, "others keep truncating or moving the file: try again later")
}
