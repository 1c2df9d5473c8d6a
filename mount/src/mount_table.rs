//! Mounts of this machine, as `/proc/self/mountinfo` lists them (proc_pid_mountinfo(5)).

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::mount::{MountFlags, mount_remount};

use crate::options::MountOptions;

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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MountEntry {
    /// The device number of the file system, such as `0:44`.
    pub device: String,
    /// The type of the file system, such as `fuse.pando`.
    pub kind: String,
    /// The source. That of a Pando mount is `MONS:PATH`, or the text that mount(8) has got.
    pub source: String,
    /// The directory of the file system that the mount shows. It is `/`, except for the bind of a directory.
    pub root: String,
    /// The flags of this mount, such as `ro,nosuid`. Its binds may have others.
    pub options: String,
    /// The user who has mounted a FUSE file system.
    pub owner: Option<u32>,
}

impl MountEntry {
    /// Returns the file system whose mount point is `dir`. The call sends it no request, so it also works if the program
    /// of a FUSE mount hangs or has ended.
    ///
    /// # Errors
    /// `dir` does not exist, or `/proc` is not mounted.
    pub fn at(dir: &Path) -> io::Result<Option<Self>> {
        let opened = rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = std::fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))?;
        let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd()))?;
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).unwrap_or_default().trim();
        let table = std::fs::read("/proc/self/mountinfo")?;
        Ok(String::from_utf8_lossy(&table).lines().find_map(|line| Self::parse(line, id, &path.to_string_lossy())))
    }

    /// Returns all mounts with their mount points. The binds of a mount have the same device number.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn all() -> io::Result<Vec<(PathBuf, Self)>> {
        let table = std::fs::read("/proc/self/mountinfo")?;
        let table = String::from_utf8_lossy(&table);
        Ok(table.lines().filter_map(Self::parse_line).map(|(_, point, entry)| (point.into(), entry)).collect())
    }

    /// Reads a line of the table, if it has this id and this mount point.
    fn parse(line: &str, id: &str, mount_point: &str) -> Option<Self> {
        let (number, point, entry) = Self::parse_line(line)?;
        (number == id && point == mount_point).then_some(entry)
    }

    /// Returns the id, the mount point and the entry in a line of the table.
    fn parse_line(line: &str) -> Option<(&str, String, Self)> {
        let (mount, file_system) = line.split_once(" - ")?;
        let fields: Vec<_> = mount.split(' ').collect();
        let [number, _, device, root, point, options, ..] = fields[..] else { return None };
        let mut fields = file_system.split(' ');
        let kind = unescape(fields.next()?);
        let source = unescape(fields.next()?);
        let owner = fields.next()?.split(',').find_map(|option| option.strip_prefix("user_id=")?.parse().ok());
        let entry =
            Self { device: device.to_owned(), kind, source, root: unescape(root), options: options.to_owned(), owner };
        Some((number, unescape(point), entry))
    }

    /// Returns true if a working mount shows this directory of this cluster on `dir`, and is as writable as it can be
    /// with the wish `is_read_only`.
    pub fn shows(dir: &Path, mons: &str, source: &Path, is_read_only: bool) -> bool {
        let Some(entry) = Self::at(dir).ok().flatten().filter(Self::is_pando) else { return false };
        // Mounts of older releases lack the attributes.
        let shown = attribute(dir, SOURCE_ATTRIBUTE).unwrap_or(entry.source);
        let has_source =
            shown.strip_prefix(mons).and_then(|rest| rest.strip_prefix(':')).map(Path::new) == Some(source);
        let is_read_only = is_read_only || attribute(dir, RIGHT_ATTRIBUTE).as_deref() == Some("ro");
        has_source
            && rustix::fs::statvfs(dir).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY) == is_read_only)
    }

    /// Returns the path in the cluster for a local path on a Pando mount. `local` is absolute, has no symlinks, and need
    /// not exist.
    pub fn path_in_cluster(local: &Path) -> Option<PathBuf> {
        let all = Self::all().ok()?;
        // Of several mounts on one directory, the last one is visible.
        let above = all.iter().filter(|(point, _)| local.starts_with(point));
        let (point, entry) = above.max_by_key(|(point, _)| point.as_os_str().len())?;
        if !entry.is_pando() {
            return None;
        }
        let mut tops = all.iter().filter(|(_, other)| other.device == entry.device && other.root == "/");
        let source = tops.find_map(|(top, _)| attribute(top, SOURCE_ATTRIBUTE));
        let mut path = PathBuf::from("/");
        path.extend(Path::new(directory_in(source.as_ref().unwrap_or(&entry.source))));
        path.extend(Path::new(entry.root.trim_start_matches('/')));
        path.extend(local.strip_prefix(point).ok()?);
        Some(path)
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

    /// Returns the explanation if a crash of the mount on `dir` has lost changes.
    pub fn loss_by_crash(dir: &Path) -> Option<String> {
        attribute(dir, LOSS_ATTRIBUTE)
    }

    /// Returns true if Pando serves the mount. Mounts of 2d855d9 have no subtype.
    pub fn is_pando(&self) -> bool {
        self.kind.strip_prefix("fuse.") == Some(SUBTYPE) || self.kind == "fuse" && self.source.contains(":/")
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

/// Replaces the escapes of the table. The backslash comes last, so that it starts no further escape.
fn unescape(field: &str) -> String {
    field
        .replace(r"\040", " ")
        .replace(r"\011", "\t")
        .replace(r"\012", "\n")
        .replace(r"\043", "#")
        .replace(r"\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_only_with_its_id_and_its_mount_point() {
        let line = r"36 35 0:44 / /mnt/a\040b rw,nosuid shared:1 - fuse.pando 10.0.0.1:7100:/x\134040 rw,user_id=0";
        let entry = MountEntry::parse(line, "36", "/mnt/a b").unwrap();
        assert!(entry.is_pando());
        assert_eq!(entry.source, r"10.0.0.1:7100:/x\040");
        assert_eq!(MountEntry::parse(line, "35", "/mnt/a b"), None);
        assert_eq!(MountEntry::parse(line, "36", "/mnt/a b/below"), None);
    }

    #[test]
    fn other_file_systems_are_not_taken_for_pando() {
        let is_pando = |kind: &str, source: &str| {
            MountEntry { kind: kind.into(), source: source.into(), ..MountEntry::default() }.is_pando()
        };
        assert!(is_pando("fuse", "127.0.0.1:7100:/"));
        assert!(!is_pando("fuse.sshfs", "host:/") && !is_pando("fuse", "/dev/fuse") && !is_pando("tmpfs", "a:/"));
    }
}
