//! Space that other programs cannot take: a file that shrinks when deletes need its space (I9).
//!
//! A program that goes on writing takes whatever the file gives up. So the file gives up little more than each write
//! needs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate};

use crate::disk::disk_usage;
use crate::{Result, Usage};

const FILE_NAME: &str = "reserve";
/// Size of the file. A small disk keeps a part of its size.
const RESERVE_BYTES: u64 = 16 << 20;
const RESERVE_DIVISOR: u64 = 16;
/// The file grows only if this multiple of its size is free, beside the space that the engine needs.
const MIN_FREE_FACTOR: u64 = 3;
/// Bytes that the file gives up beyond those that a write needs.
const SLACK_BYTES: u64 = 1 << 20;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    /// Size of the file; 0 while there is none.
    held_bytes: Mutex<u64>,
}

impl Reserve {
    /// Opens the reserve of the database in `dir`. The file of an earlier process may exist.
    pub fn open(dir: &Path) -> Self {
        let path = dir.join(FILE_NAME);
        let held_bytes = Mutex::new(fs::metadata(&path).map_or(0, |file| file.len()));
        Self { path, held_bytes }
    }

    fn held_bytes(&self) -> MutexGuard<'_, u64> {
        self.held_bytes.lock()
    }

    /// Returns the size of the file.
    pub fn bytes(&self) -> u64 {
        *self.held_bytes()
    }

    fn disk_usage(&self) -> Result<Usage> {
        disk_usage(&self.path.with_file_name("."))
    }

    /// Returns the space of the disk. The reserve counts as free.
    pub fn usage(&self) -> Result<Usage> {
        let held = self.held_bytes();
        let usage = self.disk_usage()?;
        Ok(Usage { used_bytes: usage.used_bytes.saturating_sub(*held), ..usage })
    }

    /// Returns whether a write of so many bytes would shrink the file.
    pub fn is_needed_for(&self, bytes: u64) -> bool {
        self.bytes() > 0 && self.disk_usage().is_ok_and(|usage| usage.free_bytes() < bytes)
    }

    /// Makes so many bytes available, by shrinking the file if necessary.
    pub fn provide(&self, bytes: u64) -> Result<()> {
        let mut held = self.held_bytes();
        if *held == 0 {
            return Ok(());
        }
        let missing = bytes.saturating_sub(self.disk_usage()?.free_bytes());
        if missing > 0 {
            tracing::info!("the disk has little space left: using the reserve, so that deletes continue");
            *held = held.saturating_sub(missing.saturating_add(SLACK_BYTES));
            if File::options().write(true).open(&self.path).and_then(|file| file.set_len(*held)).is_err() {
                *held = 0;
                // If this fails too, the disk is as full as before.
                let _ = fs::remove_file(&self.path);
            }
        }
        Ok(())
    }

    /// Gives the file its full size, if there is enough space for it.
    pub fn refill(&self, needed_bytes: u64) -> Result<()> {
        let mut held = self.held_bytes();
        let usage = self.disk_usage()?;
        let bytes = RESERVE_BYTES.min(usage.total_bytes / RESERVE_DIVISOR);
        if *held >= bytes || usage.free_bytes() + *held < needed_bytes + MIN_FREE_FACTOR * bytes {
            return Ok(());
        }
        let file = File::options().write(true).create(true).truncate(false).open(&self.path);
        match file.and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)) {
            Ok(()) => *held = bytes,
            Err(error) => {
                tracing::debug!(%error, "cannot reserve space for deletes");
                *held = fs::metadata(&self.path).map_or(0, |file| file.len());
            }
        }
        Ok(())
    }
}
