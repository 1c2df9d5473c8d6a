//! The source for a removed name whose inode lives on under another name. A restore to another path copies that inode.

use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use pando_proto::Errno;
use pando_proto::mds::{self, Attr, FileKind, Xattr};

use super::place::{Entry, Place};
use crate::copy::{Pieces, copy_file_data};
use crate::error::NoneIf;
use crate::file::OpenFile;
use crate::path::{Base, Checked};
use crate::{Error, File, OpenOptions, Result};

/// The permission to read, as for access(2).
const READ: u32 = 4;
/// A file up to this size is read at once.
const MAX_BODY_BYTES: u64 = 64 << 10;

/// The living inode of an entry.
pub(super) struct LivingInode<'a> {
    place: &'a Place,
    entry: &'a Entry,
    /// The inode by its number, with the removed name for messages.
    path: Checked,
}

impl<'a> LivingInode<'a> {
    pub fn of(place: &'a Place, entry: &'a Entry) -> Self {
        let base = Base { ino: entry.key.ino, subtree: place.dir.checked().start() };
        let name = Checked::default().join(place.path_of(&entry.key.name).as_os_str().as_bytes());
        Self { place, entry, path: name.relative_to(base) }
    }

    /// Returns the present attributes, or `None` if the caller may not read the inode.
    pub async fn readable_attr(self) -> Result<Option<Attr>> {
        let client = self.place.dir.client();
        let checking = async {
            let attr = *client.stat(&self.path, false).await?.as_proto();
            if attr.kind() == FileKind::File {
                client.access_at(&self.path, READ).await?;
            }
            Ok::<_, Error>(attr)
        };
        checking.await.none_if(&[Errno::EACCES]).map_err(|error| self.explain(error))
    }

    /// Returns the inode as the trash would. A large file has neither a body nor a placement.
    pub async fn read_content(&self) -> Result<mds::TrashEntry> {
        let client = self.place.dir.client();
        let reading = async {
            let mut attr = *client.stat(&self.path, false).await?.as_proto();
            let mut content = mds::TrashEntry::default();
            for name in client.list_xattr_at(&self.path, false).await? {
                let value = client.get_xattr_at(&self.path, false, &name).await?;
                content.xattrs.push(Xattr { name, value });
            }
            if attr.kind() == FileKind::Symlink {
                content.link_target = Bytes::copy_from_slice(client.readlink(&self.path).await?.as_os_str().as_bytes());
            } else if attr.kind() == FileKind::File && attr.size <= MAX_BODY_BYTES {
                let file = self.open().await?;
                let body = file.read_at(0, attr.size as usize).await?;
                file.close().await?;
                attr.size = body.len() as u64;
                content.body = Some(body);
            }
            Ok::<_, Error>(mds::TrashEntry { attr: Some(attr), ..content })
        };
        reading.await.map_err(|error| self.explain(error))
    }

    /// Copies the data of a file that had this size at the last look.
    pub async fn copy_to(&self, copy: &File, size: u64) -> Result<()> {
        let source = self.open().await.map_err(|error| self.explain(error))?;
        match copy_file_data(&source, copy, Pieces::default()).await {
            Ok(copied) if copied >= size => source.close().await,
            Err(error) if error.errno() != Errno::EAGAIN => Err(error),
            _ => {
                let text = "was truncated during the restore: repeat the restore with `--merge`";
                let path = self.place.path_of(&self.entry.key.name);
                Err(Error::with_message(Errno::EAGAIN, text).at(path.as_os_str().as_bytes()))
            }
        }
    }

    async fn open(&self) -> Result<File> {
        let open = OpenFile::open(self.place.dir.client(), &self.path, OpenOptions::new().read(true)).await?;
        Ok(File::new(open, false))
    }

    /// Adds the cure to the error for an inode that has ended.
    fn explain(&self, error: Error) -> Error {
        if error.errno() != Errno::ESTALE || error.reason() == pando_proto::Reason::StaleSession {
            return error;
        }
        let text = "has lost its last name during the restore: repeat the restore with `--merge`";
        Error::with_message(Errno::ENOENT, text).at(self.place.path_of(&self.entry.key.name).as_os_str().as_bytes())
    }
}
