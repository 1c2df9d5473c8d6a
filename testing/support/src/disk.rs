//! A disk of a fixed size, for tests that fill it.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A tmpfs of a fixed size. Only root can mount one.
pub struct SmallDisk(TempDir);

impl SmallDisk {
    /// Mounts the disk. Without the permission, prints a message that the test runner shows, and returns `None`.
    pub fn mount(mib: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "pando-test"]).arg(dir.path());
        match mount.output() {
            Ok(done) if done.status.success() => Some(Self(dir)),
            failed => {
                let why = failed.map_or_else(|e| e.to_string(), |done| String::from_utf8_lossy(&done.stderr).into());
                crate::skip(format_args!("root, who can mount a tmpfs ({})", why.trim()));
                None
            }
        }
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The unmount is lazy, because a failed test may still have open files there.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}
