//! Mounts of this machine, and what a Pando mount says about itself.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use pando_rpc::procfs::{self, MountInfo, Status};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::mount::{MountFlags, mount_remount};

use crate::options::MountOptions;

/// The part of the type `fuse.pando-job` after the dot.
pub const JOB_SUBTYPE: &str = "pando-job";

/// The part of the type `fuse.pando` after the dot.
pub(crate) const SUBTYPE: &str = "pando";
/// Extended attributes of a mount point that the mount answers itself: `MONS:PATH`, and `ro` or `rw` for its user.
pub(crate) const SOURCE_ATTRIBUTE: &str = "pando.mount.source";
pub(crate) const RIGHT_ATTRIBUTE: &str = "pando.mount.right";
/// Only the mount of a snapshot has this one. For this kind of name, the kernel checks no permission, so no rank is needed.
pub(crate) const SNAPSHOT_ATTRIBUTE: &str = "system.pando.snapshot";
/// Each inode of a mount with a disk cache has this one.
pub(crate) const DROPPED_BYTES_ATTRIBUTE: &str = "system.pando.disk_cache_dropped_bytes";
/// A mount has this one after a crash has lost changes (R141).
pub(crate) const LOSS_ATTRIBUTE: &str = "system.pando.loss";
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// A mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Deref)]
pub struct MountEntry(MountInfo);

impl MountEntry {
    /// Returns the file system whose mount point is `dir`. The call sends it no request, so it also works if the program
    /// of a FUSE mount hangs or has ended.
    ///
    /// # Errors
    /// `dir` does not exist, or `/proc` is not mounted.
    pub fn at(dir: &Path) -> io::Result<Option<Self>> {
        let opened = rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = std::fs::read_link(procfs::path("self/fd", opened.as_raw_fd()))?;
        let id = Status(procfs::read("self/fdinfo", opened.as_raw_fd())?).number("mnt_id");
        let has_path = |entry: &Self| entry.point.as_os_str() == &*path.to_string_lossy();
        Ok(Self::all()?.into_iter().find(|entry| Some(entry.id) == id && has_path(entry)))
    }

    /// Returns all mounts.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn all() -> io::Result<Vec<Self>> {
        Ok(MountInfo::all()?.into_iter().map(Self).collect())
    }

    /// Returns true if a working mount shows this directory of this cluster on `dir`, and is as writable as it can be
    /// with the wish `is_read_only`.
    pub fn shows(dir: &Path, mons: &str, source: &Path, is_read_only: bool) -> bool {
        let Some(entry) = Self::at(dir).ok().flatten().filter(Self::is_pando) else { return false };
        // Mounts of older releases lack the attributes.
        let shown = attribute(dir, SOURCE_ATTRIBUTE).unwrap_or(entry.0.source);
        let has_source =
            shown.strip_prefix(mons).and_then(|rest| rest.strip_prefix(':')).map(Path::new) == Some(source);
        let is_read_only = is_read_only || attribute(dir, RIGHT_ATTRIBUTE).as_deref() == Some("ro");
        has_source
            && rustix::fs::statvfs(dir).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY) == is_read_only)
    }

    /// Returns the path in the cluster for a local path on a Pando mount. `local` is absolute, has no symlinks, and need
    /// not exist.
    pub fn path_in_cluster(local: &Path) -> Option<PathBuf> {
        let all = MountInfo::all().ok()?;
        let entry = Self(MountInfo::above(&all, local)?.clone());
        if !entry.is_pando() {
            return None;
        }
        let mut tops = all.iter().filter(|other| other.device == entry.device && other.root == "/");
        let source = tops.find_map(|top| attribute(&top.point, SOURCE_ATTRIBUTE));
        let mut path = PathBuf::from("/");
        path.extend(Path::new(directory_in(source.as_ref().unwrap_or(&entry.source))));
        path.extend(Path::new(entry.root.trim_start_matches('/')));
        path.extend(local.strip_prefix(&entry.point).ok()?);
        Some(path)
    }

    /// Returns true if a local path is in the tree of a job. The path is absolute, and has no symlinks.
    pub fn is_in_job(local: &Path) -> bool {
        let all = MountInfo::all().unwrap_or_default();
        MountInfo::above(&all, local).is_some_and(|entry| Self(entry.clone()).is_of_job())
    }

    /// Waits until the mount of a path has written to its disk cache, if it has one. Returns the bytes that were not kept,
    /// or the reason why the cache is unused.
    pub fn bytes_dropped_by_disk_cache(path: &Path) -> Option<Result<u64, String>> {
        let text = attribute(path, DROPPED_BYTES_ATTRIBUTE)?;
        Some(text.parse().map_err(|_| text))
    }

    /// Returns true if the process of the FUSE mount on `dir` has ended. The call waits for no cluster.
    pub fn is_dead(dir: &Path) -> bool {
        // For this kind of name, the kernel checks no permission, and the mount asks no rank.
        let answer = rustix::fs::getxattr(dir, "system.pando", &mut [0_u8; 0][..]);
        matches!(answer, Err(rustix::io::Errno::NOTCONN | rustix::io::Errno::CONNABORTED))
    }

    /// Returns the explanation if the mount on `dir` has lost changes.
    pub fn loss(dir: &Path) -> Option<String> {
        attribute(dir, LOSS_ATTRIBUTE)
    }

    /// Returns true if Pando serves the mount. Mounts of 2d855d9 have no subtype.
    pub fn is_pando(&self) -> bool {
        self.kind.strip_prefix("fuse.") == Some(SUBTYPE) || self.kind == "fuse" && self.source.contains(":/")
    }

    /// Returns true for the tree of a job that keeps its changes on this machine.
    pub fn is_of_job(&self) -> bool {
        self.kind.strip_prefix("fuse.") == Some(JOB_SUBTYPE)
    }

    /// Changes the options that the kernel enforces for the mount on `dir`: `ro`, `nosuid`, `nodev` and `noexec`.
    ///
    /// # Errors
    /// The caller is not root, or files are open for writing on a mount that is to be read-only.
    pub fn remount(dir: &Path, options: &MountOptions) -> io::Result<()> {
        let mut flags = MountFlags::empty();
        flags.set(MountFlags::RDONLY, options.read_only);
        flags.set(MountFlags::NOSUID, options.no_suid);
        flags.set(MountFlags::NODEV, options.no_dev);
        flags.set(MountFlags::NOEXEC, options.no_exec);
        // R107, R135: only these flags keep a snapshot from giving more rights, and its pages from changes.
        if attribute(dir, SNAPSHOT_ATTRIBUTE).is_some() {
            flags |= MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        }
        Ok(mount_remount(dir, flags, "")?)
    }
}

fn attribute(dir: &Path, name: &str) -> Option<String> {
    let mut value = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = rustix::fs::getxattr(dir, name, &mut value[..]).ok()?;
    Some(String::from_utf8_lossy(&value[..length]).into_owned())
}

/// Returns the directory in the source of a mount: `MONS:PATH`, `PATH`, or `MONS` for the root.
fn directory_in(source: &str) -> &str {
    if source.starts_with('/') {
        return source;
    }
    match source.split_once(":/").or_else(|| source.rsplit_once(':').filter(|(_, end)| end.parse::<u16>().is_err())) {
        Some((_, path)) => path,
        None => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_file_systems_are_not_taken_for_pando() {
        let is_pando = |kind: &str, source: &str| {
            MountEntry(MountInfo { kind: kind.into(), source: source.into(), ..MountInfo::default() }).is_pando()
        };
        assert!(is_pando("fuse", "127.0.0.1:7100:/"));
        assert!(!is_pando("fuse.sshfs", "host:/") && !is_pando("fuse", "/dev/fuse") && !is_pando("tmpfs", "a:/"));
    }
}
