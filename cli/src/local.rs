//! Files on this machine that are replaced all at once.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use pando_proto::Errno;
use rustix::fs::OFlags;
use tempfile::TempPath;

use crate::attributes::Attributes;

/// Symlinks in a row, as the kernel's limit.
const MAX_LINKS: usize = 40;
/// Names to try, where others with our process number were killed.
const MAX_TRIES: usize = 1000;

static MADE: AtomicU64 = AtomicU64::new(0);

/// What a path leads to.
#[derive(Debug)]
pub enum Place {
    /// A regular file, nothing yet, or a symlink that is not followed: it can be replaced.
    File { path: PathBuf, before: Option<Metadata> },
    /// To be opened and written as it is: a device, a pipe, or what the path is no way to.
    Other,
}

impl Place {
    /// Follows symlinks: it is the file there that is replaced, never a link.
    ///
    /// Errors: a directory on the way is missing; a file that this process may not write.
    pub fn followed(path: &Path) -> io::Result<Self> {
        match fs::metadata(path) {
            Ok(found) if !found.is_file() => return Ok(Self::Other),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) if path.as_os_str().as_bytes().ends_with(b"/") => return Ok(Self::Other),
            _ => {}
        }
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let dir = fs::canonicalize(dir)?;
            // Links there are open files and no ways to them: /dev/stdout leads to /proc/self/fd/1.
            if dir.starts_with("/proc") {
                return Ok(Self::Other);
            }
            let Some(name) = path.file_name() else { return Ok(Self::Other) };
            let at = dir.join(name);
            match fs::symlink_metadata(&at) {
                Ok(found) if found.is_symlink() => path = dir.join(fs::read_link(&at)?),
                _ => return Self::itself(&at),
            }
        }
        Err(io::Error::from_raw_os_error(Errno::ELOOP.0))
    }

    /// Follows no symlink that has the name: it is replaced itself.
    ///
    /// Errors: as [`followed`](Self::followed).
    pub fn itself(path: &Path) -> io::Result<Self> {
        let before = match fs::symlink_metadata(path) {
            // Who may not write a file may not replace it either.
            Ok(found) if found.is_file() => Some(no_follow().open(path)?.metadata()?),
            Ok(found) if !found.is_symlink() => return Ok(Self::Other),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => None,
        };
        Ok(Self::File { path: path.to_owned(), before })
    }

    /// Returns the place of a regular file that this process owns, whatever its mode.
    pub(crate) fn of_own_file(path: &Path) -> Option<Self> {
        let is_own = |found: &Metadata| found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
        Some(Self::File { path: path.to_owned(), before: Some(fs::symlink_metadata(path).ok().filter(is_own)?) })
    }
}

/// Options to write what is there, unless it is a symlink.
pub fn no_follow() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// Removed when it is dropped, unless it has taken its place.
#[derive(Debug)]
pub struct Temporary(TempPath);

impl Temporary {
    /// A new file in the same directory that only its owner may read.
    pub fn beside(path: &Path) -> io::Result<(Self, File)> {
        let dir = path.parent().unwrap_or(Path::new("/"));
        for _ in 0..MAX_TRIES {
            let number = MADE.fetch_add(1, Ordering::Relaxed);
            let path = dir.join(format!(".pando-get-{}-{number}", std::process::id()));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                Ok(file) => return Ok((Self(TempPath::try_from_path(path)?), file)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::from(io::ErrorKind::AlreadyExists))
    }

    /// Replaces `path` by a hard link to `existing`.
    pub(crate) fn link(existing: &Path, path: &Path) -> io::Result<()> {
        Self::replace_by(path, |name| fs::hard_link(existing, name))
    }

    /// Makes `path` a symlink. It replaces anything but a directory.
    pub(crate) fn symlink(target: &Path, path: &Path) -> io::Result<()> {
        let make = |name: &Path| std::os::unix::fs::symlink(target, name);
        match make(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Self::replace_by(path, make),
            outcome => outcome,
        }
    }

    /// Replaces `path` by what `make` creates under a temporary name.
    fn replace_by(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let (temporary, _) = Self::beside(path)?;
        fs::remove_file(&temporary.0)?;
        make(&temporary.0)?;
        temporary.rename_to(path)
    }

    /// Gives the file its name, and the mode and owner of the one `before`; without that `mode`.
    pub fn take_place(self, file: &File, path: &Path, before: Option<&Metadata>, mode: Permissions) -> io::Result<()> {
        match before {
            Some(before) => drop(Attributes::of_local(before).set_owner_and_mode(file)?),
            None => file.set_permissions(mode)?,
        }
        self.rename_to(path)
    }

    /// Gives the file its name. Mode and owner stay as they are.
    pub(crate) fn rename_to(self, path: &Path) -> io::Result<()> {
        Ok(self.0.persist(path)?)
    }
}
