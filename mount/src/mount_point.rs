//! The directory on which a mount lies. Programs must not write to it while they mean the cluster.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use pando_rpc::Retry;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::mount_table::MountEntry;

/// Pause between two attempts to unmount a file system that is in use.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Keeps the bare directory immutable, so that not even root can create a file there.
pub(crate) struct Guard {
    /// The directory, if the end of the guard makes it writable again.
    temporary: Option<File>,
}

impl Guard {
    /// Begins the guard. Only root can, and only on a file system with the attribute `i` of chattr(1).
    pub fn begin(dir: &Path, is_lasting: bool) -> io::Result<Self> {
        let opened = File::open(dir)?;
        let flags = ioctl_getflags(&opened)?;
        if flags.contains(IFlags::IMMUTABLE) {
            return Ok(Self { temporary: None });
        }
        ioctl_setflags(&opened, flags | IFlags::IMMUTABLE)?;
        Ok(Self { temporary: (!is_lasting).then_some(opened) })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(dir) = &self.temporary
            && let Err(error) = ioctl_getflags(dir).and_then(|flags| ioctl_setflags(dir, flags - IFlags::IMMUTABLE))
        {
            tracing::warn!(%error, "the directory below the mount stays immutable: run `chattr -i` after the unmount");
        }
    }
}

/// The place of one mount. It never unmounts another file system that has taken the place.
#[derive(Clone, Debug)]
pub struct MountPoint {
    path: PathBuf,
    /// The entry of the mount. It is unknown without `/proc`.
    entry: Option<MountEntry>,
}

impl MountPoint {
    /// Notes the file system that is mounted on an absolute path now.
    pub fn new(path: PathBuf) -> Self {
        Self { entry: MountEntry::at(&path).ok().flatten(), path }
    }

    /// Finds the file system that an earlier process has mounted on this path. It may be unmounted by now.
    pub(crate) fn of_device(path: PathBuf, device: &str) -> Self {
        let find = |table: Vec<MountEntry>| table.into_iter().find(|entry| entry.device == device);
        Self { entry: MountEntry::all().ok().map(|table| find(table).unwrap_or_default()), path }
    }

    /// Returns the minor number of the file system, or 0 without `/proc`.
    pub(crate) fn minor_number(&self) -> u64 {
        self.entry.as_ref().and_then(|entry| entry.device.strip_prefix("0:")?.parse().ok()).unwrap_or(0)
    }

    /// Unmounts as soon as no program uses the mount. A lazy unmount would uncover the directory before that.
    pub(crate) async fn unmount_when_idle(&self) -> io::Result<()> {
        let is_busy = |error: &io::Error| error.kind() == io::ErrorKind::ResourceBusy;
        Retry::every(BUSY_RETRY_DELAY).run(is_busy, || self.unmount_if_idle()).await
    }

    /// Unmounts, unless a program uses the mount.
    ///
    /// # Errors
    /// EBUSY, or another refusal of the operating system.
    pub async fn unmount_if_idle(&self) -> io::Result<()> {
        self.unmount(UnmountFlags::empty()).await
    }

    /// Unmounts at once. The calls of programs that use the mount fail from now on, if the caller is root.
    ///
    /// # Errors
    /// The operating system refuses it.
    pub async fn detach(&self) -> io::Result<()> {
        self.unmount(UnmountFlags::FORCE | UnmountFlags::DETACH).await
    }

    /// Does the same for a caller that is failing already, and so only logs a refusal.
    pub async fn abort(&self) {
        if let Err(error) = self.detach().await {
            tracing::warn!(%error, dir = %self.path.display(), "cannot unmount: run `pando umount --lazy`");
        }
    }

    async fn unmount(&self, flags: UnmountFlags) -> io::Result<()> {
        let this = self.clone();
        tokio::task::spawn_blocking(move || this.unmount_now(flags)).await?
    }

    fn unmount_now(&self, flags: UnmountFlags) -> io::Result<()> {
        // A remount changes the options, but not the file system.
        let file_system = |entry: MountEntry| [&entry.device, &entry.kind, &entry.source].map(String::clone);
        let is_gone =
            || MountEntry::at(&self.path).ok().flatten().map(file_system) != self.entry.clone().map(file_system);
        if is_gone() {
            // Somebody has unmounted or covered the file system, whose session ends with its last use.
            return Ok(());
        }
        match unmount(&self.path, flags) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::NOENT)) || is_gone() => {
                Ok(())
            }
            outcome => outcome,
        }
    }
}

/// Unmounts the file system on a path. Only root can use [`UnmountFlags::FORCE`]; for other users it has no effect.
///
/// # Errors
/// EBUSY, or another refusal of the operating system or of `fusermount3`.
pub fn unmount(path: &Path, flags: UnmountFlags) -> io::Result<()> {
    match rustix::mount::unmount(path, flags) {
        Err(Errno::PERM) => {}
        outcome => return Ok(outcome?),
    }
    // Only root may call umount(2). This program of the package fuse3 does it for the user who has mounted.
    let mut command = Command::new("fusermount3");
    command.arg("-u").args(flags.contains(UnmountFlags::DETACH).then_some("-z")).arg("--").arg(path);
    let ended = command.stdin(Stdio::null()).output().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other("fusermount3 is missing: install the package fuse3, or run as root")
        }
        _ => io::Error::other(format!("fusermount3: {error}")),
    })?;
    // The program has one exit code for all failures, and does not translate its messages.
    match String::from_utf8_lossy(&ended.stderr).trim() {
        _ if ended.status.success() => Ok(()),
        text if text.ends_with(" busy") => Err(Errno::BUSY.into()),
        text => Err(io::Error::other(text)),
    }
}
