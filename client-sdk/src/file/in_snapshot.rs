//! Open files in snapshots (R107). They never change, and the rank gives no handle for them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{ContentId, DataHome, DirEntry, OpenResponse, Placement, ReadFileRequest, Target};
use pando_proto::{Errno, SubtreeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::data::{OpenFile, Opening};
use super::objects::PlacementSource as _;
use crate::client::{request, wrong_answer};
use crate::path::{Checked, by_ino};
use crate::{Client, Error, Result};

/// The permission to read, in the mask of access(2).
const READ: u32 = 4;
/// The time for which an open file is read from a disk cache without any request.
const UNCHECKED_TIME: Duration = Duration::from_secs(10);

/// The part of an [`OpenFile`] that replaces its handle.
pub(super) struct InSnapshot {
    /// The path that names the snapshot by its number, and so never leads to another file.
    path: Checked,
    /// The content of an inline file, or the error for a read of a directory.
    body: Result<Option<Bytes>, Errno>,
    content: Option<ContentId>,
    /// The time at which a rank has last shown the file.
    seen_at: Mutex<Instant>,
}

impl InSnapshot {
    fn new(path: Checked, body: Result<Option<Bytes>, Errno>, content: Option<ContentId>) -> Box<Self> {
        Box::new(Self { path, body, content, seen_at: Mutex::new(Instant::now()) })
    }

    /// Reads a range that lies below the size of the file.
    pub async fn read(&self, file: &OpenFile, placement: &Placement, range: Range<u64>) -> Result<Bytes> {
        let disk = file.client.session().disk().zip(self.content);
        if let Some(body) = self.body.as_ref().map_err(|errno| Error::posix(*errno))? {
            if let Some((disk, id)) = disk {
                disk.offer_body(id, body);
            }
            return Ok(body.slice(range.start as usize..range.end as usize));
        }
        let objects = &file.objects(placement);
        let fetch = |range: Range<u64>| objects.read(range.start, range.end - range.start);
        let Some((disk, id)) = disk else { return fetch(range).await };
        // No OSD checks a token for a read from the disk. So the rank has to show that the snapshot and the right last.
        if self.seen_at.lock().elapsed() > UNCHECKED_TIME {
            file.fetch_placement().await?;
            *self.seen_at.lock() = Instant::now();
        }
        Box::pin(disk.read_through(id, range, fetch, std::future::ready(true))).await
    }
}

impl OpenFile {
    /// Opens a file or a directory below `.snapshots` to read.
    pub(crate) async fn open_in_snapshot(
        client: &Client,
        path: &Checked,
        no_follow: bool,
        needs_directory: bool,
    ) -> Result<(Self, SubtreeId)> {
        let request = request!(client, path, ReadFileRequest { no_follow, ..Default::default() });
        let (opened, kept) = match client.run_at(Op::ReadFile(request), path).await {
            Err(error) if error.errno() == Errno::EISDIR => {
                let (found, lasting) = client.stat_with_path(path, !no_follow).await?;
                found.is_in_snapshot().ok_or_else(|| Error::posix(Errno::ESTALE).at(path.original()))?;
                client.access_at(&lasting, READ).await?;
                (
                    OpenResponse { attr: Some(*found.as_proto()), ..OpenResponse::default() },
                    InSnapshot::new(lasting, Err(Errno::EISDIR), None),
                )
            }
            Ok(_) if needs_directory => return Err(Error::posix(Errno::ENOTDIR).at(path.original())),
            result => {
                let result = result?;
                let Answer::ReadFile(answer) = result.answer else { return Err(wrong_answer(path.original())) };
                // A real `.snapshots` has appeared since the open was refused.
                let target = answer.in_snapshot.ok_or_else(|| Error::posix(Errno::ESTALE).at(path.original()))?;
                if answer.body.as_ref().is_some_and(|body| answer.attr.is_none_or(|it| it.size != body.len() as u64)) {
                    return Err(Error::protocol("a content of another size"));
                }
                let opened = OpenResponse { attr: answer.attr, placement: answer.placement, ..OpenResponse::default() };
                (opened, InSnapshot::new(path.replaced_by(target, result.subtree), Ok(answer.body), answer.content))
            }
        };
        let subtree = kept.path.start();
        let mut file = Self::new(client.clone(), &Opening::default(), path.original().clone(), &opened)?;
        file.in_snapshot = Some(kept);
        Ok((file, subtree))
    }

    /// Opens a file of a snapshot without a request, if its entry in a listing suffices. Only a user who may read the file
    /// gets its placement there.
    pub(crate) fn from_listing(client: &Client, path: Checked, entry: DirEntry) -> Option<Self> {
        let size = entry.attr?.size;
        let body = match (entry.placement?.home(), entry.body.unwrap_or_default()) {
            (DataHome::Objects, _) => None,
            (DataHome::Inline, body) if body.len() as u64 == size => Some(body),
            _ => return None,
        };
        let opened = OpenResponse { attr: entry.attr, placement: entry.placement, ..OpenResponse::default() };
        let mut file = Self::new(client.clone(), &Opening::default(), path.original().clone(), &opened).ok()?;
        file.in_snapshot = Some(InSnapshot::new(path, Ok(body), entry.content));
        Some(file)
    }

    /// Returns the target by which requests name the open inode.
    pub(super) fn target(&self) -> Option<Target> {
        Some(self.in_snapshot.as_ref().map_or_else(|| by_ino(self.ino()), |kept| kept.path.target()))
    }

    /// Runs an operation on [`target`](Self::target).
    pub(super) async fn run_by(&self, op: Op, handle: u64, path: &[u8]) -> Result<Answer> {
        match &self.in_snapshot {
            Some(kept) => Box::pin(self.client.run(op, &kept.path)).await,
            None => self.client.run_by(op, handle, path).await,
        }
    }
}
