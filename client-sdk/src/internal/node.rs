//! [`Node`]: the calls for comparisons, the mirror and the S3 gateway.

use pando_mds_core::snapshots::Changes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{
    Caller, Condition, DirEntry, ListChangesRequest, MovedFile, RmdirRequest, Target, UnlinkRequest,
};
use pando_proto::snapshots::SHOWN_BIT;

use crate::client::{call, request};
use crate::file::OpenFile;
use crate::path::Checked;
use crate::{Client, Dir, File, Metadata, OpenOptions, PutOptions, Reason, Result};

/// A list of changes may take so many times as long as another call.
const DEADLINES_FOR_CHANGES: u32 = 5;

/// A file or directory, by its inode or by a path from one. It takes any request, and a directory also the calls of a [`Dir`].
#[derive(Clone, Debug, derive_more::Deref, derive_more::From)]
pub struct Node(Dir);

impl Node {
    /// Returns the place of an absolute path, without a request.
    pub fn at(client: &Client, path: &std::path::Path) -> Result<Self> {
        Ok(Self(Dir { client: client.clone(), path: crate::path::check(path)?, ino: SHOWN_BIT, was_unfilled: false }))
    }

    /// Returns the client that makes the requests.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns an entry of this directory whose number is known, without a request.
    #[must_use]
    pub fn child(&self, name: &[u8], ino: u64) -> Self {
        Self(self.0.child(name, ino))
    }

    /// Opens the file at this place to read. A symlink is not followed.
    pub async fn open_file(&self) -> Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).no_follow(true);
        Ok(File::new(OpenFile::open(&self.client, &self.path, &options).await?, false))
    }

    /// Returns the place of a relative path, without a request. An empty path leads to the directory itself.
    #[must_use]
    pub fn below(&self, path: &[u8]) -> Self {
        if path.is_empty() { self.clone() } else { self.child(path, SHOWN_BIT) }
    }

    /// Finds the directory again, with its present subtree. A symlink is not followed.
    pub async fn found_again(&self) -> Result<Self> {
        Dir::find(&self.client, &self.path, false).await.map(Self)
    }

    /// Returns the directory with another path in its errors.
    #[must_use]
    pub fn shown_as(mut self, path: &[u8]) -> Self {
        self.0.path = Checked::default().join(path).replaced_by(self.path.target(), self.path.start());
        self
    }

    /// Returns the place with other flags for the caller of all requests below it.
    #[must_use]
    pub fn with_flags(&self, set_flags: impl FnOnce(&mut Caller)) -> Self {
        let mut caller = self.client.caller().unwrap_or_default();
        set_flags(&mut caller);
        Self(Dir { client: self.client.with_caller(caller), ..self.0.clone() })
    }

    /// Returns the path that errors name.
    pub fn shown_path(&self) -> &[u8] {
        self.path.original()
    }

    /// Returns the user of the requests, and their target.
    pub fn caller_and_target(&self) -> (Option<Caller>, Target) {
        (self.client.caller(), self.path.target())
    }

    /// Sends a request to the subtree of the directory.
    pub async fn request(&self, op: Op) -> Result<Answer> {
        self.client.run(op, &self.path).await
    }

    /// Gives this name a file that loses another one in the same change (R150).
    pub async fn put_moved(&self, source: MovedFile, options: &PutOptions) -> Result<Metadata> {
        self.client.send_put(&self.path, Content::Moved(source), options).await
    }

    /// Removes this name if a condition holds, and up to so many implicit parents that it leaves empty (R149).
    pub async fn remove_with_parents(&self, is_dir: bool, condition: Condition, parents: usize) -> Result<()> {
        let Dir { client, path, .. } = &self.0;
        let remover = client.remover();
        let condition = Some(condition.into());
        let parents = parents.try_into().unwrap_or(u32::MAX);
        if is_dir {
            let request = request!(client, path, RmdirRequest { remover, condition, parents, ..Default::default() });
            call!(client, path, Rmdir, request).map(drop)
        } else {
            let request = request!(client, path, UnlinkRequest { remover, condition, parents, ..Default::default() });
            call!(client, path, Unlink, request).map(drop)
        }
    }

    /// Opens a file of a directory in a snapshot. That needs no request if the entry has the body or the objects.
    pub async fn open_listed(&self, entry: DirEntry) -> Result<File> {
        let path = self.path.join(&entry.name);
        let open = match OpenFile::from_listing(&self.client, path.clone(), entry) {
            Some(open) => open,
            None => OpenFile::open_in_snapshot(&self.client, &path, true, false).await?.0,
        };
        Ok(File::new(open, false))
    }

    /// Asks where this directory may differ from another one (R145). Nothing is known unless both are in snapshots of one
    /// directory. The `files` of the later snapshot count as changed.
    pub async fn changes_against(&self, other: &Self, files: Vec<u64>) -> Result<Changes> {
        let [own, of_other] = [self, other].map(|dir| dir.path.target());
        let (later, since) = match own.in_snapshot().zip(of_other.in_snapshot()) {
            Some(((one, _), (another, _))) if own.base == of_other.base => {
                (if one < another { other } else { self }, one.min(another))
            }
            _ => return Ok(Changes::default()),
        };
        let client = self.client.with_deadline(self.client.deadline().saturating_mul(DEADLINES_FOR_CHANGES));
        let request = request!(client, later.path, ListChangesRequest { since, files });
        match call!(client, &later.path, ListChanges, request) {
            Err(error) if error.reason() == Reason::Timeout => Ok(Changes::default()),
            answer => Ok(answer?.into()),
        }
    }
}
