//! A disk of a fixed size, for tests that fill it.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// The variable that chooses the file system: `tmpfs`, `ext4`, `xfs`, `btrfs`, or `quota` for ext4 with a user quota.
const VARIABLE: &str = "PANDO_TEST_FS";

/// Mounts a file system of the kind `$1` with `$2` MiB on `$3`. Its image is deleted at once, and ends with the mount.
/// If `$1` is a mount point, the image is a copy of its device.
const MOUNT_SCRIPT: &str = r#"
[ $1 != tmpfs ] || exec mount -t tmpfs -o size=$2m pando-test "$3"
image=$3/image
truncate -s $2M "$image"
case $1 in
ext4) mkfs.ext4 -q -m 0 -b 4096 -N 4096 "$image" ;;
quota) truncate -s $(($2 * 2))M "$image" && mkfs.ext4 -q -m 0 -b 4096 -O quota "$image" ;;
# These variables allow less than 300 MB.
xfs) TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q -d agcount=2 -l size=10m "$image" ;;
# A small disk has no room for separate chunks of metadata.
btrfs) mkfs.btrfs -q --mixed -m single "$image" ;;
# The page cache of the device has blocks that were never written.
/*) dd status=none if="$(findmnt --noheadings --output SOURCE $1)" of="$image" iflag=direct bs=1M ;;
*) echo "there is no file system $1" >&2 && exit 1 ;;
esac
device=$(losetup --find --show "$image")
rm "$image"
trap 'losetup --detach $device' EXIT
if [ $1 = quota ]; then
  mount -o usrquota $device "$3" && setquota -u 0 0 $2M 0 0 "$3"
elif [ $1 = ext4 ]; then
  # Only a sync writes the journal, so a copy of the device shows what was synced.
  mount -o commit=300 $device "$3"
else
  mount $device "$3"
fi
rm -rf "$3/lost+found"
"#;

/// A file system of a fixed size, by default a tmpfs. Only root can mount one.
pub struct SmallDisk(TempDir);

impl SmallDisk {
    /// Mounts the disk. Without the permission, prints a message that the test runner shows, and returns `None`.
    pub fn mount(mib: u64) -> Option<Self> {
        Self::mount_kind(&std::env::var(VARIABLE).unwrap_or_else(|_| "tmpfs".to_owned()), mib)
    }

    /// Mounts a disk with this file system, as [`mount`](Self::mount) does.
    pub fn mount_kind(kind: &str, mib: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mut mount = Command::new("sh");
        mount.args(["-ec", MOUNT_SCRIPT, "sh", kind, &mib.to_string()]).arg(dir.path());
        match mount.output() {
            Ok(done) if done.status.success() => Some(Self(dir)),
            failed => {
                let why = failed.map_or_else(|e| e.to_string(), |done| String::from_utf8_lossy(&done.stderr).into());
                crate::skip(format_args!("root, who can mount a small {kind} ({})", why.trim()));
                None
            }
        }
    }

    /// Mounts what a power cut would leave of an idle ext4 now.
    ///
    /// # Panics
    /// The copy cannot be mounted.
    pub fn after_power_cut(&self) -> Self {
        Self::mount_kind(self.path().to_str().unwrap(), 1).expect("the file system recovers")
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
