//! Data directory of an OSD: its identity, its format and engine, and a lock so that only one process uses it.
//!
//! ```text
//! pando-osd.toml   the superblock, replaced as a whole
//! pando-osd.lock   locked while a process has the directory open
//! fjall/, extents/ and write-ahead.*, or records.redb and objects/   the engine's
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::mem::DropGuard;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pando_rpc::directory::{create_data_directory, sync as sync_directory};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Deserializer, Serialize};
use uuid::Uuid;

use super::{EngineError, EngineKind};
use crate::Result;

/// The newest format that this program reads, and the one that it writes.
///
/// - 1: the first one.
/// - 2: the engine `fjall` has a write-ahead log.
/// - 3: the engine `fjall` writes object data into segment files.
/// - 4: the engine `fjall` writes the bodies of small files into segment files too.
/// - 5: the engine `fjall` may compress objects and bodies.
/// - 6: the engine `fjall` lets small bodies share pages.
pub const FORMAT: u32 = 6;
const SUPERBLOCK: &str = "pando-osd.toml";
const SUPERBLOCK_NEW: &str = "pando-osd.toml.new";
const LOCK: &str = "pando-osd.lock";
/// Files and directories of the engines in the data directory.
const STORES: [&str; 2] = ["fjall", "records.redb"];
/// A larger superblock counts as damaged, and is not read.
const MAX_SUPERBLOCK_BYTES: u64 = 64 * 1024;

/// Reason why a data directory cannot be used, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what the fields are")]
pub enum DirectoryError {
    /// The directory belongs to another cluster.
    #[error("{dir} belongs to cluster {found}, not to {asked}: give this osd the directory of that cluster or an empty one, or name the mons of its own cluster", dir = dir.display(), found = found.simple(), asked = asked.simple())]
    OtherCluster { dir: PathBuf, found: Uuid, asked: Uuid },
    /// A newer program has written the directory.
    #[error("{dir} has format {found}, newer than this program reads: start it with the newer pando that wrote it", dir = dir.display())]
    NewerFormat { dir: PathBuf, found: String },
    /// Another engine has written the directory.
    #[error("{dir} was made for engine `{found}`, not `{asked}`: start with `{found}`, or use an empty directory", dir = dir.display())]
    OtherEngine { dir: PathBuf, found: String, asked: EngineKind },
    /// Another process uses the directory.
    #[error("{dir} is in use by another process: stop that one first, or use another directory", dir = dir.display())]
    Locked { dir: PathBuf },
    /// The path is not a directory.
    #[error("{dir} is not a directory: name a directory, or a path where one can be made", dir = dir.display())]
    NotADirectory { dir: PathBuf },
    /// The process may not write to the directory.
    #[error("{dir} cannot be read and written by this user: `chown -R` the data directory to the user that runs the osd, or use another directory", dir = dir.display())]
    NotWritable { dir: PathBuf },
    /// The directory is neither empty nor the data directory of an OSD.
    #[error("{dir} is not empty and holds no {SUPERBLOCK}: it is not an osd's data directory, use an empty one", dir = dir.display())]
    NotOurs { dir: PathBuf },
    /// The superblock is damaged.
    #[error("{dir}/{SUPERBLOCK} is damaged ({why}): check the disk, then remove the osd's data directory {dir} and \
         start the osd again: it joins as a new one and copies all its data from the replicas", dir = dir.display())]
    Damaged { dir: PathBuf, why: String },
    /// A file of the engine is damaged or missing.
    #[error("{file} {why}: check the disk, then remove the osd's data directory {dir} and start the osd again: it \
         joins as a new one and copies all its data from the replicas", file = file.display(), dir = dir.display())]
    DamagedStore { dir: PathBuf, file: PathBuf, why: String },
    /// The disk is full.
    #[error("the disk of {dir} is full: free some space on it first", dir = dir.display())]
    Full { dir: PathBuf },
    /// Any other error of the operating system.
    #[error("{dir} cannot be used: {error}", dir = dir.display())]
    Io { dir: PathBuf, error: String },
}

impl DirectoryError {
    /// Returns the error for a damaged file of the store in `store`, which is a part of the data directory.
    pub(crate) fn damaged_store(store: &Path, file: &Path, why: String) -> Self {
        let dir = store.parent().unwrap_or(store).to_owned();
        Self::DamagedStore { dir, file: file.to_owned(), why }
    }

    pub(crate) fn from_io(dir: &Path, error: &io::Error) -> Self {
        let dir = dir.to_owned();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { dir },
            io::ErrorKind::PermissionDenied => Self::NotWritable { dir },
            io::ErrorKind::ReadOnlyFilesystem => {
                let error =
                    "its disk is read-only: look for disk errors in the kernel's log, then mount it for writing";
                Self::Io { dir, error: error.to_owned() }
            }
            io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => Self::NotADirectory { dir },
            io::ErrorKind::WouldBlock => Self::Locked { dir },
            _ => Self::Io { dir, error: error.to_string() },
        }
    }
}

/// Content of the superblock. The file is always written as a whole, so an additional key needs a higher format number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Superblock {
    format: u32,
    engine: String,
    #[serde(deserialize_with = "parse_uuid")]
    uuid: Uuid,
    #[serde(deserialize_with = "parse_uuid", default, skip_serializing_if = "Option::is_none")]
    cluster: Option<Uuid>,
}

/// Reads a uuid, also an optional one, and names its fault without a further preamble.
fn parse_uuid<'de, D: Deserializer<'de>, T: From<Uuid>>(from: D) -> Result<T, D::Error> {
    Uuid::parse_str(&String::deserialize(from)?).map(T::from).map_err(serde::de::Error::custom)
}

/// The format number, which is readable whatever else a newer superblock contains.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

/// An open, locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    superblock: Mutex<Superblock>,
    /// The lock file; `None` for an engine in memory.
    locked: Option<DropGuard<File, fn(File)>>,
}

impl Directory {
    /// Opens and locks `dir`. A missing or empty directory is initialized.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn open(dir: &Path, engine: EngineKind, cluster: Option<[u8; 16]>) -> Result<Self, DirectoryError> {
        let io = |e: io::Error| DirectoryError::from_io(dir, &e);
        create_data_directory(dir).map_err(io)?;
        let found = read_superblock(dir)?;
        if found.is_none() && !is_empty(dir).map_err(io)? {
            let dir = dir.to_owned();
            let is_ours = STORES.iter().any(|store| dir.join(store).exists());
            let why = "it is missing".to_owned();
            return Err(if is_ours { DirectoryError::Damaged { dir, why } } else { DirectoryError::NotOurs { dir } });
        }
        let lock = File::options().create(true).truncate(false).write(true).open(dir.join(LOCK)).map_err(io)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|e| io(e.into()))?;
        // A process that another thread is starting has a copy of the descriptor, which would keep the lock.
        let lock = DropGuard::new(lock, (|file| _ = flock(&file, FlockOperation::Unlock)) as fn(File));
        // The superblock is read again under the lock, because another process may just have written it.
        let superblock = match read_superblock(dir)? {
            Some(found) => upgrade(dir, check(dir, found, engine, cluster)?).map_err(io)?,
            None => create(dir, engine).map_err(io)?,
        };
        Ok(Self { path: dir.to_owned(), superblock: Mutex::new(superblock), locked: Some(lock) })
    }

    /// Returns the directory of an engine in memory: it has a new identity, and nothing on disk.
    pub fn in_memory() -> Self {
        Self::in_memory_as(*Uuid::new_v4().as_bytes())
    }

    /// Does the same as [`in_memory`](Self::in_memory), with a given identity. For simulation.
    pub fn in_memory_as(uuid: [u8; 16]) -> Self {
        let superblock = Superblock {
            format: FORMAT,
            engine: EngineKind::Memory.to_string(),
            uuid: Uuid::from_bytes(uuid),
            cluster: None,
        };
        Self { path: PathBuf::new(), superblock: Mutex::new(superblock), locked: None }
    }

    /// Returns the path; empty for an engine in memory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the identity of this disk. An OSD that lost its disk gets a new one (R26).
    pub fn uuid(&self) -> [u8; 16] {
        *self.lock().uuid.as_bytes()
    }

    /// Returns the cluster of the directory, after it has joined one.
    pub fn cluster(&self) -> Option<[u8; 16]> {
        self.lock().cluster.map(Uuid::into_bytes)
    }

    /// Binds the directory to a cluster, durably. Binding it to the same cluster again has no effect.
    ///
    /// # Errors
    /// [`DirectoryError::OtherCluster`] if the directory belongs to another cluster.
    pub fn set_cluster(&self, cluster: [u8; 16]) -> Result<(), DirectoryError> {
        let asked = Uuid::from_bytes(cluster);
        let mut superblock = self.lock();
        match superblock.cluster {
            Some(found) if found == asked => return Ok(()),
            Some(found) => return Err(DirectoryError::OtherCluster { dir: self.path.clone(), found, asked }),
            None => {}
        }
        let bound = Superblock { cluster: Some(asked), ..superblock.clone() };
        if self.locked.is_some() {
            write_superblock(&self.path, &bound).map_err(|e| DirectoryError::from_io(&self.path, &e))?;
        }
        *superblock = bound;
        Ok(())
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Superblock> {
        self.superblock.lock()
    }
}

fn check(
    dir: &Path,
    found: Superblock,
    engine: EngineKind,
    cluster: Option<[u8; 16]>,
) -> Result<Superblock, DirectoryError> {
    let dir = dir.to_owned();
    if found.engine != engine.to_string() {
        return Err(DirectoryError::OtherEngine { dir, found: found.engine, asked: engine });
    }
    match (found.cluster, cluster.map(Uuid::from_bytes)) {
        (Some(found), Some(asked)) if found != asked => Err(DirectoryError::OtherCluster { dir, found, asked }),
        _ => Ok(found),
    }
}

/// Marks the directory with the newest format, so that no older program misses the files that this one writes.
fn upgrade(dir: &Path, found: Superblock) -> io::Result<Superblock> {
    if found.format == FORMAT {
        return Ok(found);
    }
    let superblock = Superblock { format: FORMAT, ..found };
    write_superblock(dir, &superblock)?;
    Ok(superblock)
}

fn create(dir: &Path, engine: EngineKind) -> io::Result<Superblock> {
    let superblock = Superblock { format: FORMAT, engine: engine.to_string(), uuid: Uuid::new_v4(), cluster: None };
    write_superblock(dir, &superblock)?;
    Ok(superblock)
}

/// Returns true if an OSD has used the directory.
pub fn has_superblock(dir: &Path) -> bool {
    dir.join(SUPERBLOCK).exists()
}

fn read_superblock(dir: &Path) -> Result<Option<Superblock>, DirectoryError> {
    let path = dir.join(SUPERBLOCK);
    let damaged = |why: String| DirectoryError::Damaged { dir: dir.to_owned(), why };
    let found = if_present(fs::metadata(&path)).map_err(|e| DirectoryError::from_io(dir, &e))?;
    let Some(length) = found.map(|metadata| metadata.len()) else { return Ok(None) };
    if length > MAX_SUPERBLOCK_BYTES {
        return Err(damaged(format!("{length} bytes long")));
    }
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::InvalidData => return Err(damaged("not text".to_owned())),
        Err(e) => return Err(DirectoryError::from_io(dir, &e)),
    };
    let say = |e: toml::de::Error| damaged(e.message().to_owned());
    let format = toml::from_str::<FormatOnly>(&text).map_err(say)?.format;
    if format > FORMAT {
        return Err(DirectoryError::NewerFormat { dir: dir.to_owned(), found: format.to_string() });
    }
    toml::from_str(&text).map(Some).map_err(say)
}

fn write_superblock(dir: &Path, superblock: &Superblock) -> io::Result<()> {
    let text = toml::to_string(superblock).map_err(io::Error::other)?;
    let new = dir.join(SUPERBLOCK_NEW);
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, dir.join(SUPERBLOCK))?;
    sync_directory(dir)
}

/// Returns whether the directory contains only files that an interrupted first start, or the file system itself,
/// leaves.
fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name != LOCK && name != SUPERBLOCK_NEW && name != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the bytes that a file takes on the disk. Holes do not count.
pub(super) fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    metadata.blocks() * BLOCK_BYTES
}

/// Returns the bytes that all files below a directory take on the disk. Files that disappear meanwhile do not count.
pub(crate) fn bytes_below(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        let entries = if_present(fs::read_dir(&dir)).map_err(|e| EngineError::Io(e.to_string()))?;
        let Some(entries) = entries else { continue };
        for entry in entries {
            let entry = entry.map_err(|e| EngineError::Io(e.to_string()))?;
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                open.push(entry.path());
            }
            bytes += allocated_bytes(&metadata);
        }
    }
    Ok(bytes)
}

/// Returns `None` if the file or the directory does not exist.
pub(crate) fn if_present<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    outcome.map(Some).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), EngineKind::Fjall, None).unwrap();
        let _inherited = directory.locked.as_ref().unwrap().try_clone().unwrap();
        drop(directory);
        Directory::open(dir.path(), EngineKind::Fjall, None).unwrap();
    }
}
