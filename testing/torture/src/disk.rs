//! Disk of one daemon: ext4 in a sparse file, which can hang and fill.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use loadgen_harness::leftovers::{Frozen, MountPoint, run_tool};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// Size of a disk. Mounts buffer no writes to objects while a cluster has less than 2 GiB free (R42).
const DISK_BYTES: u64 = 4 << 30;

/// Mounted disk, unmounted when it is dropped.
pub struct Disk {
    dir: PathBuf,
    _mount_point: MountPoint,
}

impl Disk {
    /// Creates the disk of a daemon in the directory of the run.
    pub fn create(run_dir: &Path, daemon: &str) -> io::Result<Self> {
        let image = run_dir.join(format!("image-{daemon}"));
        File::create(&image)?.set_len(DISK_BYTES)?;
        // The file has only zeros, so nothing has to be initialized. The daemons run as root, so nothing is reserved.
        let lazy = "lazy_itable_init=1,lazy_journal_init=1,nodiscard";
        run_tool(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0", "-E", lazy]).arg(&image))?;
        let dir = run_dir.join(format!("disk-{daemon}"));
        let mount = || run_tool(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&image).arg(&dir));
        Ok(Self { _mount_point: MountPoint::new(&dir, mount)?, dir })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns a directory that exists only while the disk is mounted. A fault that uses it cannot hit the file system
    /// below the mount point.
    fn inner_dir(&self) -> PathBuf {
        self.dir.join("lost+found")
    }

    /// Lets all writes wait, until the guard is dropped.
    pub fn freeze(&self) -> io::Result<Frozen> {
        Frozen::new(&self.inner_dir())
    }

    /// Takes all free space except `left_bytes`, until the returned file is dropped.
    pub fn fill(&self, left_bytes: u64) -> io::Result<File> {
        let filler = tempfile::tempfile_in(self.inner_dir())?;
        let space = statvfs(self.inner_dir())?;
        let bytes = (space.f_bavail * space.f_frsize).saturating_sub(left_bytes).max(1);
        match fallocate(&filler, FallocateFlags::empty(), 0, bytes) {
            // The daemon has written meanwhile. ext4 keeps the blocks that the call has got.
            Ok(()) | Err(Errno::NOSPC) => Ok(filler),
            Err(error) => Err(error.into()),
        }
    }
}
