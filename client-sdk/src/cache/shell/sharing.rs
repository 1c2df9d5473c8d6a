//! Calls of a cache that lead to kept contents: `.snapshots` (R107), and the objects of another file (R109).

use pando_proto::Errno;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{BorrowRequest, LendRequest, SharedObjects};
use pando_proto::snapshots::DIRECTORY;

use super::inode::Inode;
use crate::cache::state::RequestKind;
use crate::client::wrong_answer;
use crate::path::{Base, Checked, by_ino};
use crate::{Metadata, Result, SnapshotPath};

/// The content of a file at one moment, which other files of this session may share for some minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loan {
    objects: Option<SharedObjects>,
    size: u64,
}

impl Loan {
    /// Returns the size of the content.
    pub fn size(&self) -> u64 {
        self.size
    }
}

impl Inode<'_> {
    /// Finds `.snapshots` in this directory, if it has snapshots. No lease covers the answer.
    pub async fn snapshots(&self) -> Result<Option<(Metadata, SnapshotPath)>> {
        let client = self.cache.client().with_caller(self.caller.clone());
        let subtree = self.cache.prepare_request(&[self.ino], RequestKind::Read).await?;
        let path = Checked::default().relative_to(Base { ino: self.ino.0, subtree }).join(DIRECTORY.as_bytes());
        match client.stat_with_path(&path, false).await {
            Err(error) if error.errno() == Errno::ENOENT => Ok(None),
            found => found.map(|(found, path)| found.is_in_snapshot().then(|| (found, SnapshotPath::start(path)))),
        }
    }

    /// Keeps the present content of this file for [`borrow`](Self::borrow).
    ///
    /// Errors: EOPNOTSUPP if the file is inline, shares its own content, or is open for writing.
    pub async fn lend(&self) -> Result<Loan> {
        let request = LendRequest { caller: Some(self.caller.clone()), target: Some(by_ino(self.ino.0)) };
        match self.cache.run_at_rank(&[self.ino], Op::Lend(request)).await? {
            Answer::Lend(answer) => Ok(Loan { objects: answer.objects, size: answer.size }),
            _ => Err(wrong_answer(b"")),
        }
    }

    /// Extends this file by a range of a lent content, without a copy. The file must be empty, or have got all bytes before
    /// the range from this loan.
    ///
    /// Errors: EOPNOTSUPP otherwise, or if another session has the file open, or if the loan has expired.
    pub async fn borrow(&self, loan: &Loan, range: std::ops::Range<u64>) -> Result<()> {
        let request = BorrowRequest {
            caller: Some(self.caller.clone()),
            target: Some(by_ino(self.ino.0)),
            objects: loan.objects,
            offset: range.start,
            size: range.end,
        };
        // R94: the rank does not know the bytes of a scratch file.
        if self.cache.scratch_file(self.ino).is_some() {
            return Err(crate::Error::posix(Errno::EOPNOTSUPP));
        }
        self.cache.lock().note_uncached(self.ino);
        self.cache.run_at_rank(&[self.ino], Op::Borrow(request)).await.map(drop)
    }
}
