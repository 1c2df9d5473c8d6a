//! The file system below a data directory: its identity, and the space that this process may use there.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sys::quota::{QuotaType, quotactl_get};
use pando_rpc::procfs::{self, MountInfo};
use parking_lot::Mutex;
use rustix::fs::statvfs;
use rustix::process::{getegid, geteuid};

use crate::{EngineError, Result, Usage};

/// Unit of the limits in quotactl(2).
const QUOTA_BLOCK_BYTES: u64 = 1024;

/// The file systems that were looked up, by `st_dev`. Each commit that takes space asks for the usage.
static KNOWN: Mutex<BTreeMap<u64, FileSystem>> = Mutex::new(BTreeMap::new());

/// The mount that contains a path. A subvolume of btrfs has an `st_dev` that no mount has.
#[derive(Clone, Debug)]
struct FileSystem(MountInfo);

impl FileSystem {
    /// Looks the file system of a path up. It has empty fields if `/proc` is missing.
    fn of(path: &Path) -> Self {
        Self::in_table(&MountInfo::all().unwrap_or_default(), &path.canonicalize().unwrap_or_default())
    }

    fn in_table(mounts: &[MountInfo], path: &Path) -> Self {
        Self(MountInfo::above(mounts, path).cloned().unwrap_or_default())
    }

    /// Returns the name of the space that the subvolumes of btrfs, or the datasets of ZFS, share.
    fn pool(&self) -> Option<&str> {
        match self.0.kind.as_str() {
            "btrfs" => Some(&self.0.source),
            "zfs" => self.0.source.split('/').next(),
            _ => None,
        }
    }

    /// Returns the limit and the free bytes of each quota of this process. statvfs(3) shows only quotas of projects.
    fn quotas(&self) -> impl Iterator<Item = (u64, u64)> {
        let owners = [(QuotaType::USRQUOTA, geteuid().as_raw()), (QuotaType::GRPQUOTA, getegid().as_raw())];
        owners.into_iter().filter(|_| self.0.source.starts_with('/')).filter_map(|(kind, id)| {
            let quota = quotactl_get(kind, self.0.source.as_str(), id.cast_signed()).ok()?;
            // A soft limit becomes a hard one after some days.
            let limits = [quota.blocks_soft_limit()?, quota.blocks_hard_limit()?];
            let limit = limits.into_iter().filter(|blocks| *blocks > 0).min()?.saturating_mul(QUOTA_BLOCK_BYTES);
            Some((limit, limit.saturating_sub(quota.occupied_space()?)))
        })
    }
}

fn device_of(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |metadata| metadata.dev())
}

/// Returns a number that all OSDs on the same disk of the same machine have in common.
pub fn disk_id(path: &Path) -> u64 {
    let boot = procfs::boot_id().map_or_else(|_| std::process::id().to_be_bytes().into(), String::into_bytes);
    let disk = FileSystem::of(path).pool().map_or_else(|| device_of(path).to_be_bytes().to_vec(), Vec::from);
    xxhash_rust::xxh3::xxh3_64(&[boot, disk].concat())
}

/// Returns the space of the file system that contains `path`. A quota makes the disk smaller.
pub(crate) fn disk_usage(path: &Path) -> Result<Usage> {
    let stat = statvfs(path).map_err(|e| EngineError::Io(e.to_string()))?;
    let mut total_bytes = stat.f_blocks.saturating_mul(stat.f_frsize);
    let mut free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    let file_system = KNOWN.lock().entry(device_of(path)).or_insert_with(|| FileSystem::of(path)).clone();
    for (limit, free) in file_system.quotas() {
        total_bytes = total_bytes.min(limit);
        free_bytes = free_bytes.min(free);
    }
    Ok(Usage { total_bytes, used_bytes: total_bytes.saturating_sub(free_bytes), needed_bytes: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subvolumes_and_datasets_have_the_pool_of_their_mount() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 0:40 /a /my\\040disk rw shared:2 - btrfs /dev/sdb rw\n\
                     3 1 0:41 / /tank/a rw - zfs tank/a rw\n";
        let mounts = Vec::from_iter(table.lines().filter_map(MountInfo::parse));
        let pool = |path: &str| FileSystem::in_table(&mounts, Path::new(path)).pool().map(str::to_owned);
        assert_eq!([pool("/my disk/sub/osd"), pool("/tank/a")], [Some("/dev/sdb".into()), Some("tank".into())]);
        assert_eq!(pool("/tank/ab"), None);
    }
}
