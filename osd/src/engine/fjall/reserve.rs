//! Space that other programs cannot take: a file that is deleted when deletes need its space (I9).

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{FallocateFlags, fallocate};

use crate::engine::directory::disk_usage;
use crate::engine::{EngineError, Usage};

const FILE_NAME: &str = "reserve";
/// Size of the file. A small disk keeps a part of its size.
const RESERVE_BYTES: u64 = 16 << 20;
const RESERVE_DIVISOR: u64 = 16;
/// The file is created only if this multiple of its size is free, beside the space that the engine needs.
const MIN_FREE_FACTOR: u64 = 3;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    /// Size of the file; 0 while there is none.
    held_bytes: AtomicU64,
}

impl Reserve {
    /// Opens the reserve of the database in `dir`. The file of an earlier process may exist.
    pub fn open(dir: &Path) -> Self {
        let path = dir.join(FILE_NAME);
        let held_bytes = AtomicU64::new(fs::metadata(&path).map_or(0, |file| file.len()));
        Self { path, held_bytes }
    }

    /// Returns the space of the disk. The reserve counts as free.
    pub fn usage(&self) -> Result<Usage, EngineError> {
        let usage = disk_usage(&self.path.with_file_name("."))?;
        let held = self.held_bytes.load(Ordering::Relaxed);
        Ok(Usage { used_bytes: usage.used_bytes.saturating_sub(held), ..usage })
    }

    /// Makes so many bytes available, by deleting the file if necessary.
    pub fn provide(&self, bytes: u64) -> Result<(), EngineError> {
        let held = self.held_bytes.load(Ordering::Relaxed);
        if held > 0 && self.usage()?.free_bytes() < bytes.saturating_add(held) {
            tracing::info!("the disk has little space left: using the reserve, so that deletes go on");
            self.held_bytes.store(0, Ordering::Relaxed);
            // If this fails, the disk is as full as before.
            let _ = fs::remove_file(&self.path);
        }
        Ok(())
    }

    /// Creates the file if there is none, and enough space for it.
    pub fn refill(&self, needed_bytes: u64) -> Result<(), EngineError> {
        let usage = self.usage()?;
        let bytes = RESERVE_BYTES.min(usage.total_bytes / RESERVE_DIVISOR);
        if self.held_bytes.load(Ordering::Relaxed) > 0 || usage.free_bytes() < needed_bytes + MIN_FREE_FACTOR * bytes {
            return Ok(());
        }
        let made = File::create(&self.path).and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?));
        match made {
            Ok(()) => self.held_bytes.store(bytes, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!(%error, "cannot reserve space for deletes");
                let _ = fs::remove_file(&self.path);
            }
        }
        Ok(())
    }
}
