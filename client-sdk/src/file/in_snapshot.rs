//! Open files in snapshots (R107). They never change, and the rank gives no handle for them.

use std::ops::Range;

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{DataHome, DirEntry, OpenResponse, ReadFileRequest, Target};
use pando_proto::{Errno, SubtreeId};

use super::data::{OpenFile, Opening};
use super::objects::FileObjects;
use crate::client::wrong_answer;
use crate::path::{Checked, by_ino};
use crate::{Client, Error, Result};

/// The permission to read, in the mask of access(2).
const READ: u32 = 4;

/// The part of an [`OpenFile`] that replaces its handle.
pub(super) struct InSnapshot {
    /// The path that names the snapshot by its number, and so never leads to another file.
    path: Checked,
    /// The content of an inline file, or the error for a read of a directory.
    body: Result<Option<Bytes>, Errno>,
}

impl InSnapshot {
    /// Reads a range that lies below the size of the file.
    pub async fn read(&self, objects: FileObjects<'_>, range: Range<u64>) -> Result<Bytes> {
        match &self.body {
            Ok(Some(body)) => Ok(body.slice(range.start as usize..range.end as usize)),
            Ok(None) => objects.read(range.start, range.end - range.start).await,
            Err(errno) => Err(Error::posix(*errno)),
        }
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
        let request = ReadFileRequest { caller: client.caller(), target: Some(path.target()), no_follow };
        let (opened, lasting, body) = match client.run_at(Op::ReadFile(request), path).await {
            Err(error) if error.errno() == Errno::EISDIR => {
                let (found, lasting) = client.stat_with_path(path, !no_follow).await?;
                client.access_at(&lasting, READ).await?;
                (OpenResponse { attr: Some(*found.as_proto()), ..OpenResponse::default() }, lasting, Err(Errno::EISDIR))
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
                (opened, path.replaced_by(target, result.subtree), Ok(answer.body))
            }
        };
        let subtree = lasting.start();
        let mut file = Self::new(client.clone(), &Opening::default(), path.original().clone(), &opened)?;
        file.in_snapshot = Some(Box::new(InSnapshot { path: lasting, body }));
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
        file.in_snapshot = Some(Box::new(InSnapshot { path, body: Ok(body) }));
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
