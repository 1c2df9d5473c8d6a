//! Calls that read, write or copy a file by its path.

use std::ops::{Bound, Range, RangeBounds};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{ContentId, OpenFlag, Placement, ReadFileRequest, ReadFileResponse, WriteFileRequest};
use pando_proto::{Errno, Reason};
use pando_rpc::buffer::Buffer;

use crate::client::{call, request, wrong_answer};
use crate::file::{FILE_MODE, FileObjects, OpenFile, OpenOptions, PlacementSource, check_placement, stale_generation};
use crate::path::{self, Checked};
use crate::session::CallResult;
use crate::{Client, Error, Metadata, Result};

/// Largest number of attempts of a read, if the file is truncated or moved again and again.
const MAX_ATTEMPTS: usize = 16;
/// Bytes of a large file that are read at a time, with parallel requests.
const READ_STEP_BYTES: u64 = 32 << 20;

/// Some bytes of a file, and the attributes that it had at the read.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FilePart {
    /// The bytes. There are fewer than requested only at the end of the file.
    pub data: Bytes,
    /// The attributes. A replacement of the file changes its inode number, or its time of modification.
    pub metadata: Metadata,
    /// The way to further parts of the same file, for [`Client::read_more`].
    pub source: FileSource,
    /// The value for [`Client::read_range_and_xattr`]. It is empty if the file lacks the attribute.
    pub xattr: Bytes,
    /// The last time at which a directory on the path was renamed or replaced, in nanoseconds since 1970, or 0. The path
    /// has led to this file since that time or since the file's ctime, whichever is later.
    pub path_time: i64,
}

/// A file of which a part was read. It is found again after a rename, also in another session, and holds nothing open.
#[derive(Clone, Debug)]
pub struct FileSource {
    path: Checked,
    /// The version of the inline body. It rises when the file is emptied, and with each change of an inline file.
    inline_version: u64,
}

/// A file that is read without a handle.
struct FileAtPath<'a> {
    client: &'a Client,
    path: &'a Checked,
    no_follow: bool,
    ino: u64,
    content: Option<ContentId>,
    /// The objects are those of a snapshot, and never change.
    is_frozen: bool,
}

impl FileAtPath<'_> {
    async fn ask_rank(&self) -> Result<ReadFileResponse> {
        let Self { client, path, no_follow, .. } = *self;
        let request = request!(client, path, ReadFileRequest { no_follow, ..Default::default() });
        call!(client, path, ReadFile, request)
    }

    /// Reads from the disk cache, or from the objects.
    async fn read(&self, objects: &FileObjects<'_>, range: Range<u64>) -> Result<Bytes> {
        let deadline = self.client.deadline();
        let fetch = |range: Range<u64>| async move {
            let reading = tokio::time::timeout(deadline, objects.read(range.start, range.end - range.start));
            reading.await.map_err(|_| Error::timeout(deadline, false, None))?
        };
        let Some((disk, id)) = self.client.session().disk().zip(self.content) else { return fetch(range).await };
        let is_unchanged = async { self.is_frozen || self.ask_rank().await.is_ok_and(|it| it.content == Some(id)) };
        Box::pin(disk.read_through(id, range, fetch, is_unchanged)).await
    }
}

impl PlacementSource for FileAtPath<'_> {
    fn fetch_placement(&self) -> BoxFuture<'_, Result<Placement>> {
        Box::pin(async {
            let answer = self.ask_rank().await?;
            if answer.body.is_some() || answer.attr.is_none_or(|attr| attr.ino != self.ino) {
                return Err(stale_generation());
            }
            check_placement(answer.placement)
        })
    }
}

impl Client {
    /// Reads a whole file. The rank gets one request; objects are read from the OSDs.
    ///
    /// Errors: ENOENT, EISDIR, EACCES, ENOMEM for a file that does not fit into memory.
    pub async fn read(&self, path: impl AsRef<Path>) -> Result<Bytes> {
        self.read_file(&path::check(path.as_ref())?, false).await
    }

    /// Reads a range of a file, without opening it. The rank gets one request; objects are read from the OSDs.
    ///
    /// Errors: as [`read`](Self::read).
    pub async fn read_range(&self, path: impl AsRef<Path>, range: impl RangeBounds<u64>) -> Result<FilePart> {
        let start = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read_range_with(path, |_| start..end).await
    }

    /// Reads like [`read_range`](Self::read_range). `choose` gets the size of the file, and returns the range. So the
    /// last bytes of a file need no further request.
    ///
    /// Errors: as [`read`](Self::read).
    pub async fn read_range_with(
        &self,
        path: impl AsRef<Path>,
        choose: impl Fn(u64) -> Range<u64> + Send + Sync,
    ) -> Result<FilePart> {
        self.read_part(&path::check(path.as_ref())?, false, &choose, b"").await
    }

    /// Reads like [`read_range_with`](Self::read_range_with). The same request brings an extended attribute in `user.`.
    ///
    /// Errors: as [`read`](Self::read).
    pub async fn read_range_and_xattr(
        &self,
        path: impl AsRef<Path>,
        choose: impl Fn(u64) -> Range<u64> + Send + Sync,
        xattr: &[u8],
    ) -> Result<FilePart> {
        self.read_part(&path::check(path.as_ref())?, false, &choose, xattr).await
    }

    /// Reads a further range of a file, whatever name it has now. For a file in objects, appends and changes in place
    /// are no error, as for an open file.
    ///
    /// Errors: as [`read`](Self::read); ESTALE if the file is gone, was emptied, or was inline and has changed.
    pub async fn read_more(&self, source: &FileSource, range: Range<u64>) -> Result<FilePart> {
        let stale = || Error::posix(Errno::ESTALE).at(source.path.original());
        match self.read_part(&source.path, false, &|_| range.clone(), b"").await {
            Ok(part) if part.source.inline_version != source.inline_version => Err(stale()),
            Err(error) if error.errno() == Errno::ENOENT => Err(stale()),
            outcome => outcome,
        }
    }

    pub(crate) async fn read_file(&self, path: &Checked, no_follow: bool) -> Result<Bytes> {
        Ok(self.read_part(path, no_follow, &|size| 0..size, b"").await?.data)
    }

    async fn read_part(
        &self,
        path: &Checked,
        no_follow: bool,
        choose: &(dyn Fn(u64) -> Range<u64> + Sync),
        xattr: &[u8],
    ) -> Result<FilePart> {
        let within = |size: u64| {
            let Range { start, end } = choose(size);
            start.min(size)..end.max(start).min(size)
        };
        let mut attempt = 0;
        loop {
            let xattr = Bytes::copy_from_slice(xattr);
            let request = request!(self, path, ReadFileRequest { no_follow, xattr, without_body: false });
            let CallResult { answer, subtree, .. } = self.run_at(Op::ReadFile(request), path).await?;
            let Answer::ReadFile(answer) = answer else { return Err(wrong_answer(path.original())) };
            let metadata = Metadata::from_proto(answer.attr)?;
            let ino = metadata.ino();
            let size = metadata.len();
            let source = FileSource {
                path: path.replaced_by(answer.in_snapshot.unwrap_or_else(|| path::by_ino(ino)), subtree),
                inline_version: answer.placement.map_or(0, |placement| placement.inline_version),
            };
            if let Some(body) = answer.body {
                let range = within(body.len() as u64);
                let data = body.slice(range.start as usize..range.end as usize);
                return Ok(FilePart { data, metadata, source, xattr: answer.xattr, path_time: answer.path_time });
            }
            let placement = check_placement(answer.placement).map_err(|error| error.at(path.original()))?;
            let is_frozen = placement.shared.is_some();
            let file = FileAtPath { client: self, path, no_follow, ino, content: answer.content, is_frozen };
            let objects = FileObjects::new(self.session(), ino, placement, &file);
            match Self::read_objects(&file, &objects, within(size)).await {
                // The file was truncated, moved or removed after the answer. The next answer says which.
                Err(error) if error.reason() == Reason::StaleGeneration && attempt < MAX_ATTEMPTS => attempt += 1,
                Err(error) => return Err(error.at(path.original())),
                Ok(data) => {
                    return Ok(FilePart { data, metadata, source, xattr: answer.xattr, path_time: answer.path_time });
                }
            }
        }
    }

    /// Reads a whole file as text.
    ///
    /// Errors: as [`read`](Self::read), and EINVAL if the content is not UTF-8.
    pub async fn read_to_string(&self, path: impl AsRef<Path>) -> Result<String> {
        let path = path.as_ref();
        let content = self.read(path).await?;
        String::from_utf8(content.into()).map_err(|error| {
            let text = format!("the content is not UTF-8 from byte {} on", error.utf8_error().valid_up_to());
            Error::with_message(Errno::EINVAL, text).at(path.as_os_str().as_bytes())
        })
    }

    /// Copies a file, completely or not at all, and returns the number of bytes. The data travel through this client, and
    /// holes stay holes.
    ///
    /// A new file gets the permission bits of its source, but no setuid or setgid bit if it has another owner or group. It
    /// does not get the ACL, and its group no more than the ACL has allowed. If `to` exists, it is [replaced](Self::replace),
    /// and keeps its own permissions except for those two bits.
    ///
    /// Errors: those of [`read`](Self::read) and [`replace`](Self::replace); EINVAL if both paths lead to the same file;
    /// EAGAIN if the source is truncated meanwhile.
    pub async fn copy(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<u64> {
        Box::pin(crate::replace::copy_file(self, from.as_ref(), to.as_ref())).await
    }

    /// Reads in steps. Each has a deadline of its own, so that a file of any size can be read.
    async fn read_objects(file: &FileAtPath<'_>, objects: &FileObjects<'_>, range: Range<u64>) -> Result<Bytes> {
        let read = |offset: u64, length: u64| file.read(objects, range.start + offset..range.start + offset + length);
        let size = range.end - range.start;
        if size <= READ_STEP_BYTES {
            return read(0, size).await;
        }
        let mut whole = Vec::new();
        let reserved = usize::try_from(size).ok().and_then(|size| whole.try_reserve_exact(size).ok());
        reserved
            .ok_or_else(|| Error::with_message(Errno::ENOMEM, "the file does not fit into memory: read it in parts"))?;
        let mut offset = 0;
        while offset < size {
            let length = READ_STEP_BYTES.min(size - offset);
            whole.extend_from_slice(&read(offset, length).await?);
            offset += length;
        }
        Ok(whole.into())
    }

    /// Writes a whole file. A new file gets the mode 0666, less the umask. If the content fits inline, the write
    /// is one request, and happens completely or not at all. [`replace`](Self::replace) promises that for any size.
    ///
    /// Errors: ENOENT if the directory is missing, EISDIR, EACCES, ENOSPC.
    pub async fn write(&self, path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> Result<()> {
        self.write_bytes(path, Buffer::copy_of(contents.as_ref())).await.map(|_| ())
    }

    /// Writes like [`write`](Self::write), without a copy of the data.
    ///
    /// Errors: as [`write`](Self::write).
    pub async fn write_bytes(&self, path: impl AsRef<Path>, contents: Bytes) -> Result<()> {
        self.write_with(path, contents, FILE_MODE, false).await.map(|_| ())
    }

    /// Writes like [`write_bytes`](Self::write_bytes). A new file gets these permission bits. With `create_new`, the
    /// call fails with EEXIST if the file exists.
    ///
    /// Errors: as [`write`](Self::write).
    pub async fn write_with(
        &self,
        path: impl AsRef<Path>,
        contents: Bytes,
        mode: u32,
        create_new: bool,
    ) -> Result<Option<Metadata>> {
        let path = path::check(path.as_ref())?;
        if contents.len() as u64 <= self.expected_inline_limit_at(&path) || contents.is_empty() {
            match self.write_inline(&path, &contents, mode, create_new).await {
                // The directory has a lower inline limit, which the answer to the open will name.
                Err(error) if error.reason() == Reason::TooLargeForInline => {}
                other => return other.map(Some),
            }
        }
        let mut options = OpenOptions::new();
        options.write(true).truncate(true).mode(mode).size_hint(contents.len() as u64);
        if create_new {
            options.create_new(true)
        } else {
            options.create(true)
        };
        let file = OpenFile::open(self, &path, &options).await?;
        file.write_and_close(0, contents).await?;
        Ok(None)
    }

    /// Writes like [`write_with`](Self::write_with), but only if the content fits inline. Then the write is one request,
    /// and happens completely or not at all.
    ///
    /// Errors: EFBIG with the reason [`Reason::TooLargeForInline`] if the content does not fit, or if the file exists
    /// and its data are in objects. Other errors as [`write`](Self::write).
    pub async fn write_small(
        &self,
        path: impl AsRef<Path>,
        contents: Bytes,
        mode: u32,
        create_new: bool,
    ) -> Result<Metadata> {
        self.write_inline(&path::check(path.as_ref())?, &contents, mode, create_new).await
    }

    /// Returns the largest size of a new file at `path` that probably fits inline: the limit of the directory if the
    /// client has learned it, otherwise that of the cluster. No request is sent.
    ///
    /// Errors: the path is invalid.
    pub fn expected_inline_limit(&self, path: impl AsRef<Path>) -> Result<u64> {
        Ok(self.expected_inline_limit_at(&path::check(path.as_ref())?))
    }

    fn expected_inline_limit_at(&self, path: &Checked) -> u64 {
        self.session().inline_limits.get(path).unwrap_or_else(|| self.map().inline_limit())
    }

    pub(crate) async fn write_inline(
        &self,
        path: &Checked,
        data: &Bytes,
        mode: u32,
        create_new: bool,
    ) -> Result<Metadata> {
        let exclusive = if create_new { OpenFlag::Exclusive as u32 } else { 0 };
        let flags = OpenFlag::Write as u32 | OpenFlag::Create as u32 | OpenFlag::Truncate as u32 | exclusive;
        let request = request!(self, path, WriteFileRequest { flags, mode, data: data.clone(), umask: 0 });
        let answer = call!(self, &path, WriteFile, request)?;
        Metadata::from_proto(answer.attr)
    }

    /// Appends to a file, and returns the offset of the data. Creates the file if it does not exist. Concurrent appends
    /// do not overlap.
    ///
    /// Errors: as [`write`](Self::write).
    pub async fn append(&self, path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> Result<u64> {
        let path = path::check(path.as_ref())?;
        let contents = Buffer::copy_of(contents.as_ref());
        let mut options = OpenOptions::new();
        options.append(true).create(true);
        let file = OpenFile::open(self, &path, &options).await?;
        let offset = file.append_at_end(contents).await?;
        file.close();
        Ok(offset)
    }
}
