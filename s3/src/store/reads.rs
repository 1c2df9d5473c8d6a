//! Reads of objects. The bytes, the tag and the headers of an answer are those of one file (R149).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_client::internal::{Node, last_metadata};
use pando_client::{Errno, File, Reason};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Attr, FileKind, ReadFileRequest};
use parking_lot::Mutex;

use super::{Bucket, Key, is_directory_object, wrong_answer};
use crate::error::{Code, Error, Result, if_present};
use crate::headers::{Headers, XATTR};
use crate::memory::Memory;

/// A longer range is read through a handle, in pieces.
const MAX_WHOLE_BYTES: u64 = 4 << 20;
const PARALLEL_READS: usize = 3;

/// The attributes and the headers of a key.
pub(crate) struct Object {
    pub attr: Attr,
    pub headers: Headers,
    /// The stored headers, with those that may describe an earlier content.
    pub xattr: Bytes,
    /// The time since which the key has had this file as it is (R163).
    pub modified: i64,
}

impl Object {
    pub(super) fn new(attr: Attr, xattr: &Bytes) -> Self {
        Self { attr, headers: Headers::of_file(&attr, xattr), xattr: xattr.clone(), modified: attr.changed_at() }
    }

    fn with_path_time(self, path_time: i64) -> Self {
        Self { modified: self.modified.max(path_time), ..self }
    }

    /// Returns an object that the gateway has just written.
    pub fn written(attr: Attr, headers: Headers) -> Self {
        Self { attr, headers, xattr: Bytes::new(), modified: attr.changed_at() }
    }
}

/// A range of the bytes of an object.
pub(crate) enum Content {
    Whole(Bytes),
    Open(Arc<OpenRange>),
}

impl Content {
    /// Returns true for a part of a sparse file.
    pub fn may_have_holes(&self) -> bool {
        matches!(self, Self::Open(open) if open.opened.hole_bytes > 0)
    }
}

/// A range of an open file.
pub(crate) struct OpenRange {
    file: File,
    opened: Attr,
    range: Range<u64>,
    memory: Memory,
}

fn or_empty(xattr: pando_client::Result<Bytes>) -> pando_client::Result<Bytes> {
    xattr.or_else(|error| if error.errno() == Errno::ENODATA { Ok(Bytes::new()) } else { Err(error) })
}

impl Bucket {
    async fn or_missing<T>(&self, found: Option<T>) -> Result<T> {
        match found {
            Some(found) => Ok(found),
            None => Err(Box::pin(self.missing(Code::NoSuchKey)).await),
        }
    }

    /// Returns the stored headers of a path, if that exists.
    pub(super) async fn xattr_of(&self, key: &str) -> Result<Option<Bytes>> {
        if_present(or_empty(self.client.get_xattr(self.path(key), XATTR).await))
    }

    /// Returns an object without its bytes.
    pub async fn find(&self, key: Key<'_>) -> Result<Object> {
        let path = self.path(key.0);
        if key.is_directory() {
            let attr = self.or_missing(self.stat(key.0).await?.filter(is_directory_object)).await?;
            return Ok(Object::new(attr, &self.or_missing(self.xattr_of(key.0).await?).await?));
        }
        let place = Node::at(&self.client, &path)?;
        let (caller, target) = place.caller_and_target();
        let request =
            ReadFileRequest { caller, target: Some(target), no_follow: true, xattr: XATTR.into(), without_body: true };
        match self.or_missing(if_present(place.request(Op::ReadFile(request)).await)?).await? {
            Answer::ReadFile(answer) => {
                Ok(Object::new(answer.attr.ok_or_else(wrong_answer)?, &answer.xattr).with_path_time(answer.path_time))
            }
            _ => Err(wrong_answer()),
        }
    }

    /// Returns an object, and the range that `choose` gives for its size.
    pub async fn get(&self, key: Key<'_>, choose: &(dyn Fn(u64) -> Range<u64> + Sync)) -> Result<(Object, Content)> {
        if key.is_directory() {
            return Ok((Box::pin(self.find(key)).await?, Content::Whole(Bytes::new())));
        }
        let reserved = Mutex::new(None);
        let choose_whole = |size| {
            let range = choose(size);
            let length = Some(range.end - range.start).filter(|length| *length <= MAX_WHOLE_BYTES);
            let mut reserved = reserved.lock();
            *reserved = length.and_then(|length| self.store.memory.try_reserve(length).ok());
            if reserved.is_some() { range } else { 0..0 }
        };
        let path_time = match self.client.read_range_and_xattr(self.path(key.0), choose_whole, XATTR.as_bytes()).await {
            // Others replace the file faster than it can be read without a handle.
            Err(error) if error.reason() == Reason::StaleGeneration => {
                drop(reserved);
                Box::pin(self.find(key)).await?.modified
            }
            read => {
                let part = self.or_missing(if_present(read)?).await?;
                if let Some(reserved) = reserved.into_inner() {
                    let object = Object::new(*part.metadata.as_proto(), &part.xattr).with_path_time(part.path_time);
                    return Ok((object, Content::Whole(reserved.attach(part.data))));
                }
                part.path_time
            }
        };
        // After a rename in between, the time is too early. That only makes a client fetch the object again.
        let (object, content) = Box::pin(self.open(key, choose)).await?;
        Ok((object.with_path_time(path_time), content))
    }

    /// Returns the same as [`get`](Self::get) for the key of a file, but always through a handle.
    pub async fn open(&self, key: Key<'_>, choose: &(dyn Fn(u64) -> Range<u64> + Sync)) -> Result<(Object, Content)> {
        let file = self.or_missing(if_present(self.client.open(self.path(key.0)).await)?).await?;
        let opened =
            self.or_missing(Some(*last_metadata(&file)?.as_proto()).filter(|it| it.kind() == FileKind::File)).await?;
        let object = Object::new(opened, &or_empty(file.get_xattr(XATTR).await)?);
        let open = OpenRange { file, opened, range: choose(opened.size), memory: self.store.memory.clone() };
        Ok((object, Content::Open(open.into())))
    }
}

impl OpenRange {
    /// Fails if a mount has written to the file.
    async fn check_unchanged(&self) -> Result<()> {
        let now = *self.file.metadata().await?.as_proto();
        // An open for writing gives a new tag too.
        let facts = |it: &Attr| (it.digest, it.size, it.mtime, it.ctime);
        let is_unchanged = now.tag() == self.opened.tag() || facts(&now) == facts(&self.opened);
        if is_unchanged { Ok(()) } else { Err(Error::changing()) }
    }
}

impl Content {
    /// Returns the bytes in pieces. If the file changes meanwhile, an error takes the place of the last piece.
    pub fn pieces(self, piece_bytes: u64) -> BoxStream<'static, Result<Bytes>> {
        let open = match self {
            Self::Whole(data) => return stream::iter([Ok(data)]).boxed(),
            Self::Open(open) => open,
        };
        let starts = stream::iter(open.range.clone().step_by(piece_bytes as usize));
        // The pieces get their memory in order. Each read is a task, so that a slow client holds up no stream of an OSD.
        let begin_read = move |start: u64| {
            let open = Arc::clone(&open);
            async move {
                let length = piece_bytes.min(open.range.end - start);
                let reserved = open.memory.reserve(length).await?;
                let task = pando_rpc::spawn(async move {
                    let data = open.file.read_at(start, length as usize).await?;
                    let is_last = start + length == open.range.end;
                    if data.len() as u64 == length {
                        Ok((reserved.attach(data), is_last.then_some(open)))
                    } else {
                        Err(Error::changing())
                    }
                });
                Ok(async move { task.await? })
            }
        };
        let confirm = |(data, ended): (Bytes, Option<Arc<OpenRange>>)| async move {
            if let Some(open) = ended {
                open.check_unchanged().await?;
            }
            Ok(data)
        };
        starts.then(begin_read).try_buffered(PARALLEL_READS).and_then(confirm).boxed()
    }
}
