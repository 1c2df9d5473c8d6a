//! Check for missing files that fjall would not notice, and errors for a database that does not open.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fjall::LsmError;

use super::engine_error;
use super::journal::is_empty;
use crate::directory::if_present;
use crate::fjall::position::Position;
use crate::{DirectoryError, EngineError};

const VERSION: &str = "version";
const LOCK: &str = "lock";
const KEYSPACES: &str = "keyspaces";
/// Name of the file that names the newest version of a keyspace. fjall deletes a keyspace without this file.
const CURRENT: &str = "current";
/// fjall's own keyspace and the three of the engine.
const KEYSPACE_COUNT: usize = 4;

/// Refuses a database that has content and lacks a file. fjall would create a new file and lose the content.
///
/// # Errors
/// [`DirectoryError::DamagedStore`], or an error of the operating system.
pub(super) fn check(dir: &Path) -> Result<(), DirectoryError> {
    let io = |error: io::Error| DirectoryError::from_io(dir, &error);
    if !has_content(dir).map_err(io)? {
        return Ok(());
    }
    let missing = |file: PathBuf| DirectoryError::damaged_store(dir, &file, "is missing".to_owned());
    let version = dir.join(VERSION);
    version.exists().ok_or_else(|| missing(version))?;
    // The lock has no content.
    File::options().create(true).truncate(false).write(true).open(dir.join(LOCK)).map_err(io)?;
    let keyspaces = entries(&dir.join(KEYSPACES)).map_err(io)?;
    if let Some(keyspace) = keyspaces.iter().find(|keyspace| !keyspace.join(CURRENT).exists()) {
        return Err(missing(keyspace.join(CURRENT)));
    }
    if keyspaces.len() < KEYSPACE_COUNT { Err(missing(dir.join(KEYSPACES).join("*"))) } else { Ok(()) }
}

/// Returns whether anything was committed. Before that, files may be missing because the first start was interrupted.
fn has_content(dir: &Path) -> io::Result<bool> {
    if Position::read(dir)?.is_some() || !is_empty(dir)? {
        return Ok(true);
    }
    for keyspace in entries(&dir.join(KEYSPACES))? {
        let is_own = keyspace.file_name().is_some_and(|name| name == "0");
        if !is_own && !entries(&keyspace.join("tables"))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if_present(fs::read_dir(dir))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

/// Converts an error in opening the database. The new error names the file and says what to do.
pub(super) fn open_error(dir: &Path, error: fjall::Error) -> EngineError {
    let damaged = |file: &Path, error: &dyn std::fmt::Display| {
        DirectoryError::damaged_store(dir, file, format!("is damaged ({error})")).into()
    };
    match &error {
        fjall::Error::Locked => DirectoryError::Locked { dir: dir.to_owned() }.into(),
        fjall::Error::InvalidVersion(None) => damaged(&dir.join(VERSION), &"it names no version"),
        fjall::Error::InvalidVersion(Some(version)) => {
            DirectoryError::NewerFormat { dir: dir.to_owned(), found: format!("{version:?}") }.into()
        }
        fjall::Error::Io(e) | fjall::Error::Storage(LsmError::Io(e)) => match e.kind() {
            // A file is missing, ends too early, or is empty.
            ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::InvalidInput => {
                damaged(dir, e)
            }
            ErrorKind::PermissionDenied => {
                DirectoryError::from_io(&inaccessible(dir).unwrap_or_else(|| dir.to_owned()), e).into()
            }
            _ => DirectoryError::from_io(dir, e).into(),
        },
        _ => match engine_error(error) {
            EngineError::Corrupt { what } => damaged(dir, &what),
            other => other,
        },
    }
}

/// Returns the first file or directory that this process may not read and write.
fn inaccessible(path: &Path) -> Option<PathBuf> {
    let is_refused = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
    if path.is_dir() {
        return match entries(path) {
            Ok(entries) => entries.iter().find_map(|entry| inaccessible(entry)),
            Err(error) => is_refused(&error).then(|| path.to_owned()),
        };
    }
    let opened = File::options().read(true).write(true).open(path);
    opened.err().filter(is_refused).map(|_| path.to_owned())
}
