//! Replacement of a file all at once. The bytes go to a temporary file beside it, which is then renamed.

mod copy;
mod predecessor;
mod temporary;

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_proto::{Errno, Reason};
use smart_default::SmartDefault;

pub(crate) use self::copy::copy_file;
pub(crate) use self::predecessor::{PRIVATE_MODE, Predecessor};
pub use self::temporary::abandoned_temporaries;
pub(crate) use self::temporary::{Temporaries, Temporary};
use crate::error::NoneIf;
use crate::file::FILE_MODE;
use crate::{Client, Error, File, Metadata, OpenOptions, Result, path};

/// Largest number of symlinks in a row, as in the kernel.
const MAX_LINKS: usize = 40;
/// Bytes that are written at a time, each with a deadline of its own.
const WRITE_STEP_BYTES: usize = 32 << 20;
/// Bits of [`Client::access`] for the rights to read and to write.
const MAY_READ: u32 = 4;
const MAY_WRITE: u32 = 2;

/// Options of a [`Replacement`].
#[derive(Clone, Copy, Debug, SmartDefault)]
#[must_use]
pub struct ReplaceOptions {
    #[default(FILE_MODE)]
    mode: u32,
    size_hint: u64,
    creates_new: bool,
    #[default(true)]
    follows_symlink: bool,
    is_in_new_directory: bool,
    replaces_read_only: bool,
    /// The new file gets the setuid and setgid bits of the earlier one, if it gets its owner.
    #[default(true)]
    keeps_privileges: bool,
}

impl ReplaceOptions {
    /// Sets the permission bits for the case that no file has the name yet. The default is 0666, less the umask.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    /// Announces the size, as [`OpenOptions::size_hint`] does.
    pub fn size_hint(self, size_hint: u64) -> Self {
        Self { size_hint, ..self }
    }

    /// Fails with EEXIST if the name exists, at the start or at the commit.
    pub fn create_new(self, creates_new: bool) -> Self {
        Self { creates_new, ..self }
    }

    /// With `false`, a symlink at the path is replaced itself. By default, the file that it leads to is replaced.
    pub fn follow_symlink(self, follows_symlink: bool) -> Self {
        Self { follows_symlink, ..self }
    }

    /// With `true`, [`Client::begin_replacement`] also accepts an earlier file that the user owns, but may not write.
    pub fn replace_read_only(self, replaces_read_only: bool) -> Self {
        Self { replaces_read_only, ..self }
    }

    /// Says that the caller has just created the directory. This saves the requests that look for earlier files.
    pub fn in_new_directory(self, is_in_new_directory: bool) -> Self {
        Self { is_in_new_directory, ..self }
    }
}

/// A file that is being written, and that gets its name at [`commit`](Self::commit). Until then, readers see the earlier
/// file of that name.
///
/// The new file gets the mode, the ACL and the extended attributes that the earlier one has at the close, and its owner and
/// group as far as the user may set them. Nobody gains access through another group. A file with several hard links is
/// refused, because its other names would keep the old content.
///
/// The temporary file has a name that begins with `.pando-put-`. A drop removes it in the background. A killed program
/// leaves it, and a replacement in the same directory removes it after the end of the session.
pub struct Replacement {
    file: File,
    /// The earlier file, as it was at the start.
    before: Option<Metadata>,
    options: ReplaceOptions,
    staged: StagedFile,
}

/// A complete and durable file that does not have its name yet. A drop removes it in the background.
#[derive(Debug)]
pub struct StagedFile {
    temporary: Temporary,
    target: PathBuf,
    creates_new: bool,
}

impl Client {
    /// Writes a whole file of any size, completely or not at all. Readers get the earlier content or the new one.
    ///
    /// Content that fits inline needs one request, like [`write_bytes`](Self::write_bytes). Other content becomes a
    /// [`Replacement`].
    ///
    /// Errors: as [`write`](Self::write). A replacement also has those of
    /// [`begin_replacement`](Self::begin_replacement).
    pub async fn replace(&self, path: impl AsRef<Path>, contents: Bytes) -> Result<()> {
        self.replace_with(path, contents, ReplaceOptions::default()).await
    }

    /// Writes like [`replace`](Self::replace), with options.
    ///
    /// Errors: as [`replace`](Self::replace).
    pub async fn replace_with(&self, path: impl AsRef<Path>, contents: Bytes, options: ReplaceOptions) -> Result<()> {
        let path = path.as_ref();
        let length = contents.len() as u64;
        if length <= self.expected_inline_limit(path)? {
            // A request that has to create the file follows no symlink.
            let is_exclusive = options.creates_new || !options.follows_symlink;
            match self.write_small(path, contents.clone(), options.mode, is_exclusive).await {
                Err(error) if error.errno() == Errno::EEXIST && !options.creates_new => {}
                Err(error) if error.reason() == Reason::TooLargeForInline => {}
                other => return other.map(drop),
            }
        }
        let replacement = self.begin_replacement(path, options.size_hint(length)).await?;
        for start in (0..contents.len()).step_by(WRITE_STEP_BYTES) {
            let step = contents.slice(start..contents.len().min(start + WRITE_STEP_BYTES));
            if let Err(error) = replacement.file.write_bytes_at(start as u64, step).await {
                return Err(replacement.staged.fail(error).await);
            }
        }
        replacement.commit().await
    }

    /// Begins a file that is written piece by piece, and that replaces `path` when it is complete.
    ///
    /// Errors: ENOENT if the directory is missing, EISDIR, ELOOP, ENOSPC, EDQUOT; EACCES unless the user may write both
    /// the directory and the earlier file, and owns or may read that; EMLINK if it has several hard links.
    pub async fn begin_replacement(&self, path: impl AsRef<Path>, options: ReplaceOptions) -> Result<Replacement> {
        let path = path.as_ref();
        if path::check(path)?.original().ends_with(b"/") {
            return Err(error_at(Errno::EISDIR, path));
        }
        let (target, before) =
            if options.is_in_new_directory { (path.to_owned(), None) } else { self.find_target(path, options).await? };
        if !options.is_in_new_directory {
            // The replacement works without the sweep, for example in a directory that the user may not list.
            let _ = self.sweep_temporaries(directory_of(&target)).await;
        }
        let temporary = Temporary::beside(self, &target);
        let staged = StagedFile { temporary, target, creates_new: options.creates_new };
        let mode = if before.is_some() { PRIVATE_MODE } else { options.mode };
        let mut opening = OpenOptions::new();
        opening.write(true).create_new(true).mode(mode).size_hint(options.size_hint);
        match opening.open(self, staged.path()).await {
            Ok(file) => Ok(Replacement { file, before, options, staged }),
            Err(error) => Err(staged.fail(error).await),
        }
    }

    /// Makes `link` a symlink to `target`. An earlier file or symlink of that name is replaced all at once.
    ///
    /// Errors: as [`symlink`](Self::symlink), without EEXIST; EISDIR.
    pub async fn replace_symlink(&self, target: impl AsRef<Path>, link: impl AsRef<Path>) -> Result<()> {
        let (target, link) = (target.as_ref(), link.as_ref());
        if self.symlink(target, link).await.none_if(&[Errno::EEXIST])?.is_some() {
            return Ok(());
        }
        if self.read_link(link).await.is_ok_and(|present| present.as_os_str() == target.as_os_str()) {
            return Ok(());
        }
        let staged =
            StagedFile { temporary: Temporary::beside(self, link), target: link.to_owned(), creates_new: false };
        match self.symlink(target, staged.path()).await {
            Ok(()) => staged.commit().await,
            Err(error) => Err(staged.fail(error).await),
        }
    }

    /// Follows the symlinks in which a path may end. Returns the path to replace, and the regular file there.
    async fn find_target(&self, path: &Path, options: ReplaceOptions) -> Result<(PathBuf, Option<Metadata>)> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            let Some(found) = self.symlink_metadata(&path).await.none_if(&[Errno::ENOENT])? else {
                return Ok((path, None));
            };
            if options.creates_new {
                return Err(error_at(Errno::EEXIST, &path));
            } else if found.is_dir() {
                return Err(error_at(Errno::EISDIR, &path));
            } else if found.is_file() {
                let is_own = self.caller().is_some_and(|caller| caller.uid == found.uid());
                if !(options.replaces_read_only && is_own) {
                    self.access(&path, MAY_WRITE).await?;
                }
                Predecessor::check_reader(self, &path, &found).await?;
                if found.as_proto().is_guarded_link {
                    let error = Error::from(pando_mds_core::clones::guarded_link_error());
                    return Err(error.at(path.as_os_str().as_bytes()));
                } else if found.nlink() > 1 {
                    let text = "has other hard links, which would keep the old content: delete this name first, or write \
                        in place through a mount";
                    return Err(Error::with_message(Errno::EMLINK, text).at(path.as_os_str().as_bytes()));
                }
                return Ok((path, Some(found)));
            } else if !found.is_symlink() || !options.follows_symlink {
                return Ok((path, None));
            } else if !self.follows_symlinks() {
                break;
            }
            // An absolute target replaces the whole path.
            path = directory_of(&path).join(self.read_link(&path).await?);
        }
        Err(error_at(Errno::ELOOP, &path))
    }
}

impl Replacement {
    /// The new file, open to write. Its errors name the temporary file.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Closes the file, and gives it its name.
    ///
    /// Errors: as [`close`](Self::close) and [`StagedFile::commit`].
    pub async fn commit(self) -> Result<()> {
        self.close().await?.commit().await
    }

    /// Closes the file, but does not give it its name yet.
    ///
    /// Errors: those of the last writes; as [`Client::begin_replacement`] if the earlier file has changed meanwhile. The
    /// temporary file is removed then.
    pub async fn close(mut self) -> Result<StagedFile> {
        let inherited = Box::pin(self.inherit_attributes()).await;
        let Self { file, staged, .. } = self;
        let closing = async {
            inherited?;
            file.close().await
        };
        match closing.await {
            Ok(()) => Ok(staged),
            Err(error) => Err(staged.fail(error).await),
        }
    }

    /// Gives the file the attributes of the one that it replaces (R175).
    async fn inherit_attributes(&mut self) -> Result<()> {
        if self.options.is_in_new_directory || self.options.creates_new {
            return Ok(());
        }
        self.file.sync_all().await?;
        let client = &self.staged.temporary.client;
        // During a long write, somebody may have created, protected or linked the earlier file.
        let (target, present) = client.find_target(&self.staged.target, self.options.follow_symlink(false)).await?;
        let mut predecessor = match (&present, &self.before) {
            (Some(present), _) => Predecessor::read(client, &target, present).await?,
            (None, Some(before)) => Predecessor::of(before),
            (None, None) => return Ok(()),
        };
        if !self.options.keeps_privileges {
            predecessor = predecessor.without_privileges();
        }
        predecessor.pass_to(client, self.staged.path(), &self.file.last_metadata()?).await
    }

    /// Removes the new file. The earlier one stays.
    pub async fn discard(self) {
        drop(self.file);
        self.staged.discard().await;
    }
}

impl StagedFile {
    /// The temporary path, at which the caller can still change the attributes.
    pub fn path(&self) -> &Path {
        &self.temporary.path
    }

    /// Gives the file its name.
    ///
    /// Errors: as [`Client::rename`]; ENOENT also if the directory was renamed. The temporary file is removed then.
    pub async fn commit(self) -> Result<()> {
        let client = &self.temporary.client;
        let renamed = if self.creates_new {
            client.rename_no_replace(self.path(), &self.target).await
        } else {
            client.rename(self.path(), &self.target).await
        };
        match renamed {
            Ok(()) => {
                self.temporary.forget();
                Ok(())
            }
            Err(error) => Err(self.fail(error).await),
        }
    }

    /// Removes the new file. The earlier one stays.
    pub async fn discard(self) {
        self.temporary.remove().await;
    }

    /// Removes the temporary file, and lets the error name the path that the caller knows.
    async fn fail(self, error: Error) -> Error {
        // While the cluster is away, the caller does not wait for a second deadline. The drop tries the removal.
        if !error.is_retryable() {
            self.temporary.remove().await;
        }
        error.only_at(self.target.as_os_str().as_bytes())
    }
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("/"))
}

fn error_at(errno: Errno, path: &Path) -> Error {
    Error::posix(errno).at(path.as_os_str().as_bytes())
}
