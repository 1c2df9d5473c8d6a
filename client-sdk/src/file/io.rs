//! [`File`]: an open file with a position, buffers, and the traits of tokio.

use std::io::{self, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use pando_proto::Errno;
use pando_proto::mds::{GetXattrRequest, ListXattrRequest, RemoveXattrRequest, SetXattrRequest};
use pando_rpc::buffer::Buffer;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use super::OpenFile;
use super::holes::SeekTarget;
use crate::client::call;
use crate::ops::{AttributeChanges, set_xattr_request};
use crate::path::check_xattr_name;
use crate::sync_future::SyncFuture;
use crate::{Error, Metadata, Result, SetTime, XattrMode};

/// Size of the buffer that [`AsyncWrite`] fills before it sends.
const WRITE_BUFFER_BYTES: usize = 4 << 20;
/// Smallest amount of data that [`AsyncRead`] requests.
const MIN_READ_BYTES: usize = 256 << 10;
/// Largest amount of data that [`AsyncRead`] requests.
const MAX_READ_BYTES: usize = 4 << 20;

/// An open file.
///
/// The explicit calls ([`read_at`](Self::read_at), [`write_at`](Self::write_at),
/// [`append_at_end`](Self::append_at_end)) take `&self` and may run at the same time. A write is durable when it
/// returns.
///
/// The traits [`AsyncRead`], [`AsyncWrite`] and [`AsyncSeek`] use one position. Their writes are buffered, and durable
/// after `flush` or `shutdown`, as in [`tokio::fs::File`]. A read or seek through the traits first flushes the buffer;
/// the explicit calls do not. Errors of the traits keep path and message: see [`Error::into_io_with_message`].
///
/// Dropping a `File` flushes and closes it in the background. Only [`close`](Self::close) and `flush` report errors.
pub struct File {
    pub(super) open: Arc<OpenFile>,
    /// True if all writes go to the end of the file.
    append: bool,
    /// The position of the next read or write through the traits.
    position: u64,
    /// Data that were read ahead. They begin at `position`.
    read_ahead: Bytes,
    /// The read that is under way.
    reading: Option<SyncFuture<Bytes>>,
    /// Data that were written through the traits, and not sent yet. They end at `position`.
    write_buffer: Buffer,
    /// The write that is under way. It returns the end of the written range.
    writing: Option<SyncFuture<u64>>,
    /// The seek that is under way.
    seeking: Option<Seek>,
}

enum Seek {
    /// The seek begins when the write buffer is flushed.
    WaitForFlush(SeekFrom),
    /// The seek waits for the size of the file.
    WaitForSize(i64, SyncFuture<Metadata>),
}

impl File {
    /// Returns true if the data were in objects at the last answer.
    pub(crate) fn is_in_objects(&self) -> bool {
        self.open.snapshot().0.home() == pando_proto::mds::DataHome::Objects
    }

    pub(crate) fn note_put(&self) {
        self.open.note_put();
    }

    pub(crate) fn new(open: OpenFile, append: bool) -> Self {
        Self {
            open: Arc::new(open),
            append,
            position: 0,
            read_ahead: Bytes::new(),
            reading: None,
            write_buffer: Buffer::default(),
            writing: None,
            seeking: None,
        }
    }

    /// Reads up to `length` bytes from `offset`. Returns fewer bytes only at the end of the file.
    ///
    /// Errors: EBADF if the file is not open to read, EISDIR.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let mut data = self.open.read_at(offset, length).await?;
        if data.len() < length && data.len() >= MAX_READ_BYTES {
            // The server may shorten a long read of an inline file. This is not the end of the file.
            let mut whole = BytesMut::from(&data[..]);
            while whole.len() < length && !data.is_empty() {
                data = self.open.read_at(offset + whole.len() as u64, length - whole.len()).await?;
                whole.extend_from_slice(&data);
            }
            return Ok(whole.freeze());
        }
        Ok(data)
    }

    /// Writes `data` at `offset`. The data are durable when this call returns. If the file was opened to append, `data`
    /// goes to its end, as with pwrite(2) on Linux.
    ///
    /// Errors: EBADF if the file is not open to write, EFBIG, ENOSPC.
    pub async fn write_at(&self, offset: u64, data: impl AsRef<[u8]>) -> Result<()> {
        self.write_bytes_at(offset, Buffer::copy_of(data.as_ref())).await
    }

    /// Writes like [`write_at`](Self::write_at), without a copy of the data.
    ///
    /// Errors: as [`write_at`](Self::write_at).
    pub async fn write_bytes_at(&self, offset: u64, data: Bytes) -> Result<()> {
        self.open.write_at(offset, data).await
    }

    /// Appends `data` to the file, and returns the offset of the data. The data are durable when this call returns.
    /// Concurrent appends do not overlap.
    ///
    /// Errors: as [`write_at`](Self::write_at).
    pub async fn append_at_end(&self, data: impl AsRef<[u8]>) -> Result<u64> {
        self.open.append_at_end(Buffer::copy_of(data.as_ref())).await
    }

    /// Returns the first offset from `offset` on that may contain data, as `SEEK_DATA` of lseek(2). Each existing
    /// object counts as data as a whole, also after [`zero_range`](Self::zero_range). The position does not change.
    ///
    /// Errors: ENXIO if `offset` is not below the size, or if no data follow; EISDIR.
    pub async fn seek_data(&self, offset: u64) -> Result<u64> {
        self.open.seek(offset, SeekTarget::Data).await
    }

    /// Returns the first offset from `offset` on that is in a hole, or else the size, as `SEEK_HOLE` of lseek(2). A
    /// hole is an object that does not exist. The search also ends with the size after about 8,000 objects for each
    /// placement group. The position does not change.
    ///
    /// Errors: ENXIO if `offset` is not below the size; EISDIR.
    pub async fn seek_hole(&self, offset: u64) -> Result<u64> {
        self.open.seek(offset, SeekTarget::Hole).await
    }

    /// Sets `length` bytes from `offset` on to zero, frees their blocks, and keeps the size, as `FALLOC_FL_PUNCH_HOLE`
    /// of fallocate(2). Holes stay holes, and an inline file moves to objects. The change is durable when this call
    /// returns.
    ///
    /// Errors: EBADF if the file is not open to write. After other errors, a part of the range may be zero.
    pub async fn zero_range(&self, offset: u64, length: u64) -> Result<()> {
        self.open.zero_range(offset, length).await
    }

    /// Truncates the file to `size`, or extends it with zeros.
    ///
    /// Errors: EINVAL if the file is not open to write, EFBIG.
    pub async fn set_len(&mut self, size: u64) -> Result<()> {
        self.flush_buffer().await?;
        self.discard_read_ahead();
        self.set_len_unbuffered(size).await
    }

    /// Sets the size of a file that is not read or written through the traits.
    pub(crate) async fn set_len_unbuffered(&self, size: u64) -> Result<()> {
        self.change(AttributeChanges { size: Some(size), ..AttributeChanges::default() }).await
    }

    /// Makes all earlier writes durable, including those through the traits.
    ///
    /// Errors: those of the writes.
    pub async fn sync_all(&mut self) -> Result<()> {
        self.flush_buffer().await
    }

    /// Attributes of the open file. They are available also after the file was renamed or removed.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn metadata(&self) -> Result<Metadata> {
        self.open.metadata().await
    }

    /// Sets the permission bits (07777).
    ///
    /// Errors: EPERM.
    pub async fn set_permissions(&self, mode: u32) -> Result<()> {
        self.change(AttributeChanges { mode: Some(mode), ..AttributeChanges::default() }).await
    }

    /// Sets the times of access and modification.
    ///
    /// Errors: EPERM.
    pub async fn set_times(&self, accessed: SetTime, modified: SetTime) -> Result<()> {
        self.change(AttributeChanges::times(accessed, modified)).await
    }

    /// Sets owner and group; `None` leaves one as it is.
    ///
    /// Errors: EPERM.
    pub async fn set_owner(&self, uid: Option<u32>, gid: Option<u32>) -> Result<()> {
        self.change(AttributeChanges { uid, gid, ..AttributeChanges::default() }).await
    }

    /// Returns the value of an extended attribute.
    ///
    /// Errors: ENODATA if the file has no attribute of this name, EACCES.
    pub async fn get_xattr(&self, name: impl AsRef<[u8]>) -> Result<Bytes> {
        // By the handle, the attributes are available also after the file was renamed or removed.
        let (caller, target) = (self.open.client.caller(), self.open.target());
        let request = GetXattrRequest { caller, target, follow: false, name: check_xattr_name(name.as_ref())? };
        Ok(call!(by self.open.handle, self.open, &self.open.path, GetXattr, request)?.value)
    }

    /// Sets an extended attribute.
    ///
    /// Errors: as [`Client::set_xattr`](crate::Client::set_xattr).
    pub async fn set_xattr(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, mode: XattrMode) -> Result<()> {
        let (caller, target) = (self.open.client.caller(), self.open.target());
        let request = SetXattrRequest { caller, target, ..set_xattr_request(name.as_ref(), value.as_ref(), mode)? };
        call!(by self.open.handle, self.open, &self.open.path, SetXattr, request).map(|_| ())
    }

    /// Names of all extended attributes.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn list_xattr(&self) -> Result<Vec<Bytes>> {
        let (caller, target) = (self.open.client.caller(), self.open.target());
        let request = ListXattrRequest { caller, target, follow: false };
        Ok(call!(by self.open.handle, self.open, &self.open.path, ListXattr, request)?.names)
    }

    /// Removes an extended attribute.
    ///
    /// Errors: ENODATA, EPERM.
    pub async fn remove_xattr(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let (caller, target) = (self.open.client.caller(), self.open.target());
        let request = RemoveXattrRequest { caller, target, follow: false, name: check_xattr_name(name.as_ref())? };
        call!(by self.open.handle, self.open, &self.open.path, RemoveXattr, request).map(|_| ())
    }

    /// Changes several attributes in one request, all of them or none. A change of the size does not affect the buffers
    /// that the traits of tokio use.
    ///
    /// Errors: EPERM; EINVAL for a size if the file is not open to write.
    pub async fn set_attributes(&self, changes: AttributeChanges) -> Result<Metadata> {
        self.open.set_attr(changes.into_request()).await
    }

    async fn change(&self, changes: AttributeChanges) -> Result<()> {
        self.set_attributes(changes).await.map(|_| ())
    }

    /// Gives the file a further name, or its first one if it was opened as [`unnamed`](crate::OpenOptions::unnamed).
    /// Data that were written through the traits have to be flushed first.
    ///
    /// Errors: EEXIST, EACCES, EDQUOT; ENOENT also if the file has lost its last name.
    pub async fn link(&self, path: impl AsRef<std::path::Path>) -> Result<()> {
        if self.open.in_snapshot.is_some() {
            return Err(Error::posix(Errno::EROFS));
        }
        self.open.client.link_by_ino(self.ino(), &crate::path::check(path.as_ref())?).await
    }

    /// Flushes and closes the file.
    ///
    /// The call does not wait until the owner has closed its side. The space of an unlinked file therefore becomes free
    /// a few milliseconds later.
    ///
    /// Errors: those of the last writes. The file is closed also after an error.
    pub async fn close(mut self) -> Result<()> {
        let flushed = self.flush_and_close().await;
        self.open.close();
        flushed
    }

    /// Sends the rest of the write buffer with the close, which saves a request.
    async fn flush_and_close(&mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_writing(cx)).await?;
        if !self.write_buffer.is_empty() {
            self.start_writing(true);
        }
        std::future::poll_fn(|cx| self.poll_writing(cx)).await
    }

    /// Returns the attributes in the newest answer, without a request.
    pub(crate) fn last_metadata(&self) -> Result<Metadata> {
        self.open.last_metadata()
    }

    /// Returns values from the newest answer that change with each truncation, and not with an append to objects.
    pub(crate) fn cut_marks(&self) -> (u64, u32) {
        let (placement, _) = self.open.snapshot();
        (placement.inline_version, pando_proto::generation::count_of(placement.generation))
    }

    /// Returns the path that the caller has opened.
    pub(crate) fn path(&self) -> &[u8] {
        &self.open.path
    }

    /// Inode number.
    pub fn ino(&self) -> u64 {
        self.open.ino()
    }

    async fn flush_buffer(&mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_flush_buffer(cx)).await
    }

    /// Sends the content of the write buffer. With `closes`, the write also closes the file.
    fn start_writing(&mut self, closes: bool) {
        let data = std::mem::take(&mut self.write_buffer).freeze();
        let open = Arc::clone(&self.open);
        let start = self.position - data.len() as u64;
        self.writing = Some(if self.append {
            SyncFuture::new(async move {
                let length = data.len() as u64;
                open.append_at_end(data).await.map(|offset| offset + length)
            })
        } else {
            SyncFuture::new(async move {
                let end = start + data.len() as u64;
                let written =
                    if closes { open.write_and_close(start, data).await } else { open.write_at(start, data).await };
                written.map(|()| end)
            })
        });
    }

    /// Sends the write buffer from a task, because the next call of the program may come after the deadline of the write.
    fn write_in_background(&mut self) {
        self.start_writing(false);
        self.writing = self.writing.take().map(SyncFuture::spawn);
    }

    /// Waits for the write that is under way, if there is one.
    fn poll_writing(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let Some(writing) = self.writing.as_mut() else { return Poll::Ready(Ok(())) };
        let written = ready!(writing.poll(cx));
        self.writing = None;
        let end = written?;
        if self.append {
            // Only the server knew where the end of the file was.
            self.position = end + self.write_buffer.len() as u64;
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes the write buffer.
    fn poll_flush_buffer(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        loop {
            ready!(self.poll_writing(cx))?;
            if self.write_buffer.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.start_writing(false);
        }
    }

    /// Reads ahead from `position`.
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<Result<()>> {
        let (open, position) = (Arc::clone(&self.open), self.position);
        let length = wanted.clamp(MIN_READ_BYTES, MAX_READ_BYTES);
        let reading =
            self.reading.get_or_insert_with(|| SyncFuture::new(async move { open.read_at(position, length).await }));
        let data = ready!(reading.poll(cx));
        self.reading = None;
        self.read_ahead = data?;
        Poll::Ready(Ok(()))
    }

    fn discard_read_ahead(&mut self) {
        self.read_ahead.clear();
        self.reading = None;
    }

    fn seek_to(&mut self, base: u64, by: i64) -> io::Result<u64> {
        let position = base.checked_add_signed(by).ok_or_else(|| {
            Error::with_message(Errno::EINVAL, "a position before the start of the file").into_io_with_message()
        })?;
        if position != self.position {
            self.discard_read_ahead();
        }
        self.position = position;
        Ok(position)
    }
}

impl AsyncRead for File {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.poll_flush_buffer(cx)).map_err(Error::into_io_with_message)?;
        if this.read_ahead.is_empty() && buf.remaining() > 0 {
            ready!(this.poll_read_ahead(cx, buf.remaining())).map_err(Error::into_io_with_message)?;
        }
        let count = this.read_ahead.len().min(buf.remaining());
        buf.put_slice(&this.read_ahead[..count]);
        this.read_ahead.advance(count);
        this.position += count as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for File {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        this.discard_read_ahead();
        // The next buffer fills while this one is sent.
        if let Poll::Ready(Err(error)) = this.poll_writing(cx) {
            return Poll::Ready(Err(error.into_io_with_message()));
        }
        if this.write_buffer.len() >= WRITE_BUFFER_BYTES {
            ready!(this.poll_writing(cx)).map_err(Error::into_io_with_message)?;
            this.write_in_background();
        }
        let count = buf.len().min(WRITE_BUFFER_BYTES - this.write_buffer.len());
        if this.position.checked_add(count as u64).is_none_or(|end| end > i64::MAX as u64) {
            return Poll::Ready(Err(Error::posix(Errno::EFBIG).into_io_with_message()));
        }
        this.write_buffer.extend_from_slice(&buf[..count]);
        this.position += count as u64;
        if this.write_buffer.len() >= WRITE_BUFFER_BYTES && this.writing.is_none() {
            this.write_in_background();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush_buffer(cx).map_err(Error::into_io_with_message)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

impl AsyncSeek for File {
    fn start_seek(mut self: Pin<&mut Self>, position: SeekFrom) -> io::Result<()> {
        if self.seeking.is_some() {
            return Err(io::Error::other("another seek is under way: wait for it first"));
        }
        self.seeking = Some(Seek::WaitForFlush(position));
        Ok(())
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        let this = &mut *self;
        let flushed = ready!(this.poll_flush_buffer(cx));
        loop {
            let result = match (this.seeking.take(), &flushed) {
                (None, _) => return Poll::Ready(Ok(this.position)),
                (Some(_), Err(error)) => Err(error.clone().into_io_with_message()),
                (Some(Seek::WaitForFlush(SeekFrom::Start(position))), _) => this.seek_to(position, 0),
                (Some(Seek::WaitForFlush(SeekFrom::Current(by))), _) => this.seek_to(this.position, by),
                (Some(Seek::WaitForFlush(SeekFrom::End(by))), _) => {
                    let open = Arc::clone(&this.open);
                    this.seeking = Some(Seek::WaitForSize(by, SyncFuture::new(async move { open.metadata().await })));
                    continue;
                }
                (Some(Seek::WaitForSize(by, mut size)), _) => match size.poll(cx) {
                    Poll::Pending => {
                        this.seeking = Some(Seek::WaitForSize(by, size));
                        return Poll::Pending;
                    }
                    Poll::Ready(Ok(metadata)) => this.seek_to(metadata.len(), by),
                    Poll::Ready(Err(error)) => Err(error.into_io_with_message()),
                },
            };
            return Poll::Ready(result);
        }
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if self.write_buffer.is_empty() && self.writing.is_none() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let first = self.writing.take();
        let rest = if self.write_buffer.is_empty() {
            None
        } else {
            self.start_writing(false);
            self.writing.take()
        };
        pando_rpc::spawn_on(&runtime, async move {
            for write in [first, rest].into_iter().flatten() {
                if let Err(error) = write.into_future().await {
                    tracing::warn!(%error, "a file was dropped before it was flushed, and its last bytes are lost");
                }
            }
        });
    }
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("File").field("ino", &self.ino()).field("position", &self.position).finish_non_exhaustive()
    }
}
