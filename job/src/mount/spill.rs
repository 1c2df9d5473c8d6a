//! [`SpillFile`]: a local file without a name that takes bytes beyond the limit of memory.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pando_fuse::MountError;
use pando_job_tree::Disk;
use pando_proto::Errno;
use rustix::fs::{FallocateFlags, fallocate};

/// The place if neither `cache_dir` nor `$TMPDIR` names one. In contrast to `/tmp`, it is rarely in memory.
const DEFAULT_DIR: &str = "/var/tmp";

pub struct SpillFile {
    file: Arc<File>,
    /// A write fails if the disk has fewer free bytes.
    floor: Option<u64>,
}

impl SpillFile {
    pub fn create(cache_dir: Option<&Path>) -> Result<Self, MountError> {
        let temporary = std::env::var_os("TMPDIR").map(PathBuf::from).filter(|dir| dir.is_absolute());
        let dir = cache_dir.map(Path::to_owned).or(temporary).unwrap_or_else(|| DEFAULT_DIR.into());
        tempfile::tempfile_in(&dir)
            .map(|file| Self { file: Arc::new(file), floor: None })
            .map_err(|error| MountError::NoLocalRoom(dir, error))
    }

    pub fn file(&self) -> Arc<File> {
        Arc::clone(&self.file)
    }

    /// Lets writes fail when all users of the disk together have taken one of so many parts of its present free room.
    pub fn within_share(self, divisor: u64) -> Self {
        let free = self.free_bytes();
        Self { floor: Some(free - free / divisor), ..self }
    }

    fn free_bytes(&self) -> u64 {
        rustix::fs::fstatvfs(&*self.file).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

fn errno(error: &io::Error) -> Errno {
    match error.kind() {
        // The job's own file is not too large if this one is.
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => Errno::ENOSPC,
        _ => Errno::EIO,
    }
}

impl Disk for SpillFile {
    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), Errno> {
        if self.floor.is_some_and(|floor| self.free_bytes() < floor + data.len() as u64) {
            return Err(Errno::ENOSPC);
        }
        self.file.write_all_at(data, offset).map_err(|error| errno(&error))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Errno> {
        self.file.read_exact_at(buffer, offset).map_err(|error| errno(&error))
    }

    fn discard(&mut self, range: Range<u64>) {
        // Without a hole, the next block still takes this place.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = fallocate(&*self.file, flags, range.start, range.end - range.start);
    }
}
