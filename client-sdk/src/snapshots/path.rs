//! [`SnapshotPath`]: reads below `.snapshots`, name by name (R107).

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pando_crash_records::kinds::PathStep;
use pando_proto::Errno;
use pando_proto::mds::{ReaddirRequest, ReaddirResponse, ReadlinkRequest};
use pando_proto::snapshots::DIRECTORY;

use crate::client::{call, request};
use crate::error::NoneIf;
use crate::file::OpenFile;
use crate::path::{Checked, check, check_name};
use crate::{Client, DirEntry, File, Metadata, Result};

/// The place of `.snapshots`, or of an inode below it. Only paths lead to these inodes, so this type replaces
/// [`Inode`](crate::Inode) there. It takes little memory, and works with any session. Symlinks are never followed.
///
/// All calls fail with ESTALE after the snapshot was removed.
#[derive(Clone, Debug)]
pub struct SnapshotPath(Arc<Step>);

#[derive(Debug)]
enum Step {
    Start(Box<Checked>),
    Entry(SnapshotPath, Box<[u8]>),
}

#[doc(hidden)]
impl SnapshotPath {
    /// Returns the last step of the path, for a crash record (R138).
    pub fn to_step(&self) -> PathStep {
        match &*self.0 {
            Step::Start(start) => start.to_step(),
            Step::Entry(_, name) => PathStep { is_entry: true, names: name.to_vec(), ..PathStep::default() },
        }
    }

    /// Reads such a step. Returns `None` if it needs the missing directory.
    pub fn from_step(step: &PathStep, dir: Option<&Self>) -> Option<Self> {
        Some(if step.is_entry { dir?.entry(&step.names) } else { Self::start(Checked::from_step(step)) })
    }
}

impl Client {
    /// Returns the attributes of a path, and its place if that is `.snapshots` or below. Symlinks are followed.
    ///
    /// Errors: as [`metadata`](Self::metadata).
    pub async fn find_with_place(&self, path: impl AsRef<Path>) -> Result<(Metadata, Option<SnapshotPath>)> {
        let (found, lasting) = self.stat_with_path(&check(path.as_ref())?, true).await?;
        let place = found.is_in_snapshot().then(|| SnapshotPath::start(lasting));
        Ok((found, place))
    }
}

impl SnapshotPath {
    pub(crate) fn start(path: Checked) -> Self {
        Self(Arc::new(Step::Start(Box::new(path))))
    }

    /// Returns the place of an entry of this directory, which is below `.snapshots`.
    pub(crate) fn entry(&self, name: &[u8]) -> Self {
        Self(Arc::new(Step::Entry(self.clone(), name.into())))
    }

    /// Returns the directory and the name, if the path was found by these.
    pub(crate) fn split(&self) -> Option<(&Self, &[u8])> {
        match &*self.0 {
            Step::Start(_) => None,
            Step::Entry(dir, name) => Some((dir, name)),
        }
    }

    pub(crate) fn checked(&self) -> Checked {
        let mut names = Vec::new();
        let mut step = &*self.0;
        let start = loop {
            match step {
                Step::Start(start) => break start,
                Step::Entry(dir, name) => {
                    names.push(&name[..]);
                    step = &dir.0;
                }
            }
        };
        names.reverse();
        if names.is_empty() { (**start).clone() } else { start.join(&names.join(&b'/')) }
    }

    /// Returns true for `.snapshots` itself. Its entries and attributes change, and all below them do not.
    pub fn lists_snapshots(&self) -> bool {
        matches!(&*self.0, Step::Start(start) if start.target().path == DIRECTORY)
    }

    /// Finds an entry of this directory.
    pub async fn find(&self, client: &Client, name: &[u8]) -> Result<Option<(Metadata, Self)>> {
        check_name(name)?;
        let found = client.stat_with_path(&self.checked().join(name), false).await;
        let Some((found, lasting)) = found.none_if(&[Errno::ENOENT])? else { return Ok(None) };
        // A real `.snapshots` has appeared.
        found.is_in_snapshot().ok_or_else(|| crate::Error::posix(Errno::ESTALE))?;
        Ok(Some((found, if self.lists_snapshots() { Self::start(lasting) } else { self.entry(name) })))
    }

    /// Returns the attributes.
    pub async fn metadata(&self, client: &Client) -> Result<Metadata> {
        client.stat(&self.checked(), false).await
    }

    /// Checks permissions as access(2) does. `mask` is the sum of 4 (read) and 1 (execute).
    pub async fn access(&self, client: &Client, mask: u32) -> Result<()> {
        client.access_at(&self.checked(), mask).await
    }

    /// Returns the target of this symlink.
    pub async fn read_link(&self, client: &Client) -> Result<Bytes> {
        let path = self.checked();
        let request = request!(client, path, ReadlinkRequest {});
        Ok(call!(client, &path, Readlink, request)?.link_target)
    }

    /// Returns the next entries of this directory like [`Inode::read_dir`](crate::Inode::read_dir).
    pub async fn read_dir(&self, client: &Client, after: &[u8]) -> Result<(Vec<DirEntry>, bool)> {
        self.read_page(client, after, false).await
    }

    /// Returns the next entries of this directory, with their attributes if the caller may search it.
    pub async fn read_dir_with_metadata(&self, client: &Client, after: &[u8]) -> Result<(Vec<DirEntry>, bool)> {
        self.read_page(client, after, true).await
    }

    async fn read_page(&self, client: &Client, after: &[u8], want_attrs: bool) -> Result<(Vec<DirEntry>, bool)> {
        let page = self.list(client, after, ReaddirRequest { want_attrs, ..Default::default() }).await?;
        Ok((page.entries.into_iter().map(DirEntry::from_proto).collect::<Result<_>>()?, page.end))
    }

    /// Lists this directory after a name, with the further options of `request`.
    pub(crate) async fn list(&self, client: &Client, after: &[u8], request: ReaddirRequest) -> Result<ReaddirResponse> {
        let path = self.checked();
        let after = Bytes::copy_from_slice(after);
        let request = request!(client, path, ReaddirRequest { after, ..request });
        let mut page = call!(client, &path, Readdir, request)?;
        page.end |= page.entries.is_empty();
        Ok(page)
    }

    /// Returns the value of an extended attribute.
    pub async fn get_xattr(&self, client: &Client, name: &[u8]) -> Result<Bytes> {
        client.get_xattr_at(&self.checked(), false, name).await
    }

    /// Returns the names of all extended attributes.
    pub async fn list_xattr(&self, client: &Client) -> Result<Vec<Bytes>> {
        client.list_xattr_at(&self.checked(), false).await
    }

    /// Opens this file to read.
    pub async fn open(&self, client: &Client) -> Result<File> {
        Ok(File::new(OpenFile::open_in_snapshot(client, &self.checked(), true, false).await?.0, false))
    }
}
