//! Files of the objects: paths, open handles, locks and syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use pando_proto::checksum::crc32c;
use pando_proto::{Ino, PgId, PoolId};
use pando_rpc::directory::{create_data_directory, create_durably, sync as sync_directory};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustix::fs::{FallocateFlags, fallocate, syncfs};

use crate::directory::if_present;
use crate::format::{BLOCK_BYTES, block_start, object_key};
use crate::{ObjectKey, Result, io_error};

/// Number of locks, which objects share. More locks would not allow more parallel reads.
const LOCK_COUNT: usize = 64;
/// Open files that are kept.
const MAX_OPEN_FILES: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Number of files from which on one sync of the whole file system is quicker than one sync per file.
const MIN_FILES_FOR_SYNCFS: usize = 16;

type Name = (PgId, ObjectKey);

pub(super) struct Files {
    root: PathBuf,
    open: Mutex<LruCache<Name, Arc<File>>>,
    locks: [RwLock<()>; LOCK_COUNT],
}

/// Files and directories that were changed and not synced yet.
#[derive(Default)]
pub(super) struct Unsynced {
    files: BTreeMap<Name, Arc<File>>,
    directories: BTreeSet<PathBuf>,
}

impl Files {
    pub fn open(dir: &Path) -> Result<Self> {
        let root = dir.join("objects");
        create_data_directory(&root).map_err(|e| io_error(&e))?;
        // After a crash, the names of files may not be synced although the tables refer to them.
        File::open(&root).and_then(|root| Ok(syncfs(root)?)).map_err(|e| io_error(&e))?;
        let locks = std::array::from_fn(|_| RwLock::new(()));
        Ok(Self { root, open: Mutex::new(LruCache::new(MAX_OPEN_FILES)), locks })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Locks the file of an object against changes.
    pub fn read_lock(&self, pg: PgId, object: ObjectKey) -> RwLockReadGuard<'_, ()> {
        self.locks[hash(pg, object) as usize % LOCK_COUNT].read()
    }

    fn write_lock(&self, pg: PgId, object: ObjectKey) -> RwLockWriteGuard<'_, ()> {
        self.locks[hash(pg, object) as usize % LOCK_COUNT].write()
    }

    fn handles(&self) -> MutexGuard<'_, LruCache<Name, Arc<File>>> {
        self.open.lock()
    }

    /// Reads `length` bytes at `offset`. `None` means that the file does not have them.
    pub fn read(&self, pg: PgId, object: ObjectKey, offset: u64, length: usize) -> Result<Option<Bytes>> {
        let Some(file) = self.existing(pg, object).map_err(|e| io_error(&e))? else { return Ok(None) };
        let mut bytes = vec![0; length];
        match file.read_exact_at(&mut bytes, offset) {
            Ok(()) => Ok(Some(bytes.into())),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(e) => Err(io_error(&e)),
        }
    }

    /// Writes blocks of one object. They are durable after [`Unsynced::sync`].
    pub fn write(&self, (pg, object): Name, blocks: &[(u32, Bytes)], unsynced: &mut Unsynced) -> Result<()> {
        let _changing = self.write_lock(pg, object);
        let file = self.existing_or_new(pg, object, unsynced).map_err(|e| io_error(&e))?;
        for (block, content) in blocks {
            file.write_all_at(content, block_start(*block)).map_err(|e| io_error(&e))?;
        }
        unsynced.files.insert((pg, object), file);
        Ok(())
    }

    /// Returns the space of blocks to the file system, if it supports holes. The table does not contain the blocks any
    /// more.
    pub fn free(&self, (pg, object): Name, blocks: &[u32]) -> io::Result<()> {
        let _changing = self.write_lock(pg, object);
        let Some(file) = self.existing(pg, object)? else { return Ok(()) };
        let mut rest = blocks;
        while let [first, ..] = rest {
            let run = (0u32..).zip(rest).take_while(|(step, block)| first + step == **block).count();
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            match fallocate(&*file, flags, block_start(*first), (run * BLOCK_BYTES) as u64) {
                Err(rustix::io::Errno::OPNOTSUPP) => return Ok(()),
                other => other?,
            }
            rest = &rest[run..];
        }
        Ok(())
    }

    /// Removes the file of an object that the tables do not contain any more.
    pub fn remove(&self, (pg, object): Name) -> io::Result<()> {
        let _changing = self.write_lock(pg, object);
        self.handles().pop(&(pg, object));
        if_present(fs::remove_file(self.path(pg, object))).map(drop)
    }

    /// Removes files that a crash left behind: `known` returns false for their objects.
    pub fn remove_unknown(&self, known: impl Fn(PgId, ObjectKey) -> Result<bool>) -> Result<()> {
        let list = |dir: &Path| fs::read_dir(dir).map_err(|e| io_error(&e));
        for pg_dir in list(&self.root)? {
            let pg_dir = pg_dir.map_err(|e| io_error(&e))?;
            let Some(pg) = parse_pg(&pg_dir.file_name()) else { continue };
            for fan in list(&pg_dir.path())? {
                for file in list(&fan.map_err(|e| io_error(&e))?.path())? {
                    let path = file.map_err(|e| io_error(&e))?.path();
                    let Some(object) = path.file_name().and_then(parse_object) else { continue };
                    if path != self.path(pg, object) || !known(pg, object)? {
                        fs::remove_file(&path).map_err(|e| io_error(&e))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn existing(&self, pg: PgId, object: ObjectKey) -> io::Result<Option<Arc<File>>> {
        if let Some(file) = self.handles().get(&(pg, object)) {
            return Ok(Some(Arc::clone(file)));
        }
        let file = if_present(File::options().read(true).write(true).open(self.path(pg, object)))?;
        Ok(file.map(|file| self.keep(pg, object, file)))
    }

    fn existing_or_new(&self, pg: PgId, object: ObjectKey, unsynced: &mut Unsynced) -> io::Result<Arc<File>> {
        if let Some(file) = self.existing(pg, object)? {
            return Ok(file);
        }
        let path = self.path(pg, object);
        let parent = path.parent().unwrap_or(&self.root);
        create_durably(parent)?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
        unsynced.directories.insert(parent.to_owned());
        Ok(self.keep(pg, object, file))
    }

    fn keep(&self, pg: PgId, object: ObjectKey, file: File) -> Arc<File> {
        let file = Arc::new(file);
        self.handles().put((pg, object), Arc::clone(&file));
        file
    }

    /// Returns the path of an object's file. The files of a PG are in 256 directories, so that none of these grows too
    /// large.
    fn path(&self, pg: PgId, object: ObjectKey) -> PathBuf {
        let fan = format!("{:02x}", hash(pg, object) as u8);
        let name = format!("{:016x}.{:x}", object.ino.0, object.index);
        self.root.join(pg.to_string()).join(fan).join(name)
    }
}

impl Unsynced {
    /// Makes all changes durable.
    pub fn sync(self, files: &Files) -> Result<()> {
        let all = || {
            if self.files.len() + self.directories.len() >= MIN_FILES_FOR_SYNCFS {
                return syncfs(File::open(&files.root)?).map_err(io::Error::from);
            }
            self.files.values().try_for_each(|file| file.sync_data())?;
            self.directories.iter().try_for_each(|dir| sync_directory(dir))
        };
        all().map_err(|e| io_error(&e))
    }
}

/// Returns a hash of an object. The hash names its directory, so it is a part of the disk format.
fn hash(pg: PgId, object: ObjectKey) -> u32 {
    crc32c(&object_key(pg, object))
}

fn parse_pg(name: &OsStr) -> Option<PgId> {
    let (pool, index) = name.to_str()?.split_once('.')?;
    Some(PgId { pool: PoolId(pool.parse().ok()?), index: index.parse().ok()? })
}

fn parse_object(name: &OsStr) -> Option<ObjectKey> {
    let (ino, index) = name.to_str()?.split_once('.')?;
    let hex = |digits| u64::from_str_radix(digits, 16).ok();
    Some(ObjectKey { ino: Ino(hex(ino)?), index: hex(index)? })
}
