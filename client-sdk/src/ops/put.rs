//! Calls that give a name a new file in one step, and removals with a condition (R148).

use std::path::Path;

use bytes::Bytes;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{Condition, Digest, PutFileRequest, RmdirRequest, UnlinkRequest, Xattr};
use pando_proto::{Errno, Reason};

use super::names::DIR_MODE;
use crate::client::{call, request};
use crate::copy::{Pieces, copy_file_data};
use crate::error::NoneIf;
use crate::file::FILE_MODE;
use crate::path::Checked;
use crate::replace::{PRIVATE_MODE, Predecessor, Temporary, directory_of};
use crate::{Client, File, Metadata, OpenOptions, Result, path};

/// A private directory lacks these bits, unless its parent has a default ACL.
const PRIVATE_UMASK: u32 = 0o077;
/// The bytes of a large content that are written at a time.
const WRITE_STEP_BYTES: usize = 16 << 20;
/// So often a put follows a directory that moves to another subtree.
const MAX_COPIES: usize = 4;
/// The pieces of such a copy. They are small, because one split makes all running puts of a server copy at once.
const FOLLOWING_PIECES: Pieces = Pieces { bytes: 512 << 10, parallel: 1 };

/// The things that a put stores beside the content, and its condition.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PutOptions {
    digest: Option<Digest>,
    xattrs: Vec<Xattr>,
    condition: Option<Condition>,
    /// So many directories at the end of the path are made if they are missing (R149).
    pub(crate) parents: u32,
    /// The put fails with EMLINK where it would need a temporary file.
    pub(crate) needs_one_step: bool,
    is_private: bool,
    /// The mode of a new inline file or directory, which also limits a default ACL.
    mode: Option<u32>,
}

impl PutOptions {
    /// Stores a label that lasts until the content changes. Nothing checks it against the bytes.
    pub fn digest(self, digest: Digest) -> Self {
        Self { digest: Some(digest), ..self }
    }

    /// Adds an extended attribute. Its name begins with `user.`.
    pub fn xattr(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.xattrs.push(Xattr { name: name.into(), value: value.into() });
        self
    }

    /// Gives only the owner permissions for a directory that [`Client::put_dir`] creates, unless a default ACL applies.
    pub fn private_dir(self, is_private: bool) -> Self {
        Self { is_private, ..self }
    }

    /// Makes the put depend on the earlier state of the name.
    pub fn condition(self, condition: impl Into<Option<Condition>>) -> Self {
        Self { condition: condition.into(), ..self }
    }
}

impl Client {
    /// Gives a name a new file in one step. An earlier file loses the name as by a rename: its other hard links stay, and
    /// a trash keeps it. A content that fits inline takes one request.
    ///
    /// The new file gets the mode and the ACL of the earlier one, without setuid and setgid bits. It also gets the owner and
    /// the group, if the user may write the earlier file.
    ///
    /// Errors: as [`write`](Self::write); those of [`Condition`]; EACCES if the user may neither read nor write an earlier
    /// file of somebody else.
    pub async fn put(&self, path: impl AsRef<Path>, contents: Bytes, options: &PutOptions) -> Result<Metadata> {
        let path = path.as_ref();
        if contents.len() as u64 <= self.expected_inline_limit(path)? {
            match self.put_content(path, Content::Data(contents.clone()), None, options).await {
                Err(error) if error.reason() == Reason::TooLargeForInline => {}
                outcome => return outcome,
            }
        }
        Box::pin(async {
            let file = begin_put_for(self, path, contents.len() as u64, options).await?;
            for start in (0..contents.len()).step_by(WRITE_STEP_BYTES) {
                let step = contents.slice(start..contents.len().min(start + WRITE_STEP_BYTES));
                file.write_bytes_at(start as u64, step).await?;
            }
            self.finish_put(path, &file, options).await
        })
        .await
    }

    /// Creates a file without a name for [`finish_put`](Self::finish_put). It gets its group and its ACL from `dir`.
    /// Nothing is left of it after a drop or a crash.
    ///
    /// Errors: as [`put`](Self::put).
    pub async fn begin_put(&self, dir: impl AsRef<Path>, size_hint: u64) -> Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).unnamed(true).mode(FILE_MODE).size_hint(size_hint);
        options.open(self, dir).await
    }

    /// Puts a file from [`begin_put`](Self::begin_put) whose writes have ended. Later ones fail with EBADF. If `path`
    /// is in another subtree, the bytes are copied.
    ///
    /// Errors: as [`put`](Self::put).
    pub async fn finish_put(&self, path: impl AsRef<Path>, file: &File, options: &PutOptions) -> Result<Metadata> {
        let path = path.as_ref();
        file.note_put();
        let mut outcome = self.put_content(path, Content::Unnamed(file.ino()), Some(file), options).await;
        for _ in 0..MAX_COPIES {
            if !outcome.as_ref().is_err_and(|error| error.errno() == Errno::EXDEV) {
                break;
            }
            let copy = begin_put_for(self, path, file.metadata().await?.len(), options).await?;
            Box::pin(copy_file_data(file, &copy, FOLLOWING_PIECES)).await?;
            outcome = self.put_content(path, Content::Unnamed(copy.ino()), Some(&copy), options).await;
        }
        outcome
    }

    /// Creates a directory with a digest and extended attributes. A directory that exists gets them, and keeps its entries.
    ///
    /// Errors: as [`put`](Self::put); ENOTDIR if the name leads to something else.
    pub async fn put_dir(&self, path: impl AsRef<Path>, options: &PutOptions) -> Result<Metadata> {
        self.put_dir_at(&path::check(path.as_ref())?, options).await
    }

    pub(crate) async fn put_dir_at(&self, path: &Checked, options: &PutOptions) -> Result<Metadata> {
        self.send_put(path, Content::Directory(true), options).await
    }

    /// Removes a file if a condition holds.
    ///
    /// Errors: as [`remove_file`](Self::remove_file); those of [`Condition`].
    pub async fn remove_file_if(&self, path: impl AsRef<Path>, condition: Condition) -> Result<()> {
        let path = &path::check(path.as_ref())?;
        let condition = Some(condition.into());
        let request = request!(self, path, UnlinkRequest { remover: self.remover(), condition, ..Default::default() });
        call!(self, path, Unlink, request).map(drop)
    }

    /// Removes an empty directory if a condition holds.
    ///
    /// Errors: as [`remove_dir`](Self::remove_dir); those of [`Condition`].
    pub async fn remove_dir_if(&self, path: impl AsRef<Path>, condition: Condition) -> Result<()> {
        let path = &path::check(path.as_ref())?;
        let condition = Some(condition.into());
        let request = request!(self, path, RmdirRequest { remover: self.remover(), condition, ..Default::default() });
        call!(self, path, Rmdir, request).map(drop)
    }

    /// Sends a put. `unnamed` is the file of a content without a name.
    async fn put_content(
        &self,
        path: &Path,
        content: Content,
        unnamed: Option<&File>,
        options: &PutOptions,
    ) -> Result<Metadata> {
        match self.send_put(&path::check(path)?, content.clone(), options).await {
            Err(error) if error.errno() == Errno::EMLINK && options.condition.is_none() && !options.needs_one_step => {
                Box::pin(self.put_by_rename(path, content, unnamed, options)).await
            }
            outcome => outcome,
        }
    }

    /// Replaces a hard link to an inode of another subtree. Only a rename can do that.
    async fn put_by_rename(
        &self,
        path: &Path,
        content: Content,
        unnamed: Option<&File>,
        options: &PutOptions,
    ) -> Result<Metadata> {
        // The put works without the sweep.
        let _ = self.sweep_temporaries(directory_of(path)).await;
        // R175: a rename passes no permissions on, so the temporary file is private until it has them.
        let mut options = options.clone();
        let predecessor = find_predecessor(self, path).await?;
        if predecessor.is_some() {
            options.mode = Some(PRIVATE_MODE);
            if let Some(file) = unnamed {
                file.set_permissions(PRIVATE_MODE).await?;
            }
        }
        let temporary = Temporary::beside(self, path);
        let mut made = self.send_put(&path::check(&temporary.path)?, content, &options).await?;
        if let Some(predecessor) = predecessor {
            predecessor.pass_to(self, &temporary.path, &made).await?;
            made = self.symlink_metadata(&temporary.path).await?;
        }
        self.rename(&temporary.path, path).await?;
        temporary.forget();
        Ok(made)
    }

    pub(crate) async fn send_put(&self, path: &Checked, content: Content, options: &PutOptions) -> Result<Metadata> {
        let PutOptions { digest, xattrs, condition, parents, .. } = options.clone();
        let is_dir = matches!(content, Content::Directory(_));
        let mode = options.mode.unwrap_or(if is_dir { DIR_MODE } else { FILE_MODE });
        let umask = if is_dir && options.is_private { PRIVATE_UMASK } else { 0 };
        let content = Some(content);
        let request = request!(
            self,
            path,
            PutFileRequest { mode, umask, content, digest, xattrs, condition, parents, copy: Vec::new() }
        );
        Metadata::from_proto(call!(self, path, PutFile, Box::new(request))?.attr)
    }
}

/// Returns the permissions that a put passes on, if the path names a regular file.
async fn find_predecessor(client: &Client, path: &Path) -> Result<Option<Predecessor>> {
    let Some(found) = client.symlink_metadata(path).await.none_if(&[Errno::ENOENT])? else { return Ok(None) };
    if !found.is_file() {
        return Ok(None);
    }
    Predecessor::check_reader(client, path, &found).await?;
    Ok(Some(Predecessor::read(client, path, &found).await?.only_permissions().without_privileges()))
}

/// Begins a put in the deepest directory above a path that exists, among those that the put may need.
async fn begin_put_for(client: &Client, path: &Path, size: u64, options: &PutOptions) -> Result<File> {
    let mut dir = directory_of(path);
    for _ in 0..options.parents {
        match client.begin_put(dir, size).await {
            Err(error) if error.errno() == Errno::ENOENT => dir = directory_of(dir),
            outcome => return outcome,
        }
    }
    client.begin_put(dir, size).await
}
