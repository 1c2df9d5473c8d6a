//! The locks of an administrator on snapshots and schedules (R118).

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pando_proto::mon::{LockSnapshotsRequest, Snapshot};
use pando_proto::{Epoch, Errno};

use crate::{Client, Error, Result};

impl Client {
    /// Locks the snapshots of a directory with these names. Nobody can remove them then, and they do not expire.
    ///
    /// Without names, the call locks the schedule and all present snapshots that are not temporary. Nobody can change the
    /// schedule then. Its snapshots are locked until their time is over. The call needs the credential of an administrator.
    ///
    /// Errors: EPERM, EACCES, ENOTDIR; ENOENT for an unknown name, and if there is nothing to lock; EINVAL for a temporary
    /// snapshot.
    pub async fn lock_snapshots(&self, dir: impl AsRef<Path>, names: &[&str]) -> Result<()> {
        self.set_locks(dir.as_ref(), true, names, names.is_empty(), names.is_empty()).await
    }

    /// Locks the schedule of a directory with its snapshots, and no other snapshots.
    ///
    /// Errors: as [`lock_snapshots`](Self::lock_snapshots).
    pub async fn lock_schedule(&self, dir: impl AsRef<Path>) -> Result<()> {
        self.set_locks(dir.as_ref(), true, &[], true, false).await
    }

    /// Unlocks the snapshots of a directory with these names. Without names, the call ends all locks of the directory.
    ///
    /// Errors: as [`lock_snapshots`](Self::lock_snapshots); EINVAL for a snapshot that only its schedule locks.
    pub async fn unlock_snapshots(&self, dir: impl AsRef<Path>, names: &[&str]) -> Result<()> {
        self.set_locks(dir.as_ref(), false, names, names.is_empty(), names.is_empty()).await
    }

    async fn set_locks(&self, dir: &Path, locks: bool, names: &[&str], of_schedule: bool, of_all: bool) -> Result<()> {
        let refusal = |errno: Errno, text: String| Error::with_message(errno, text).at(dir.as_os_str().as_bytes());
        let nothing =
            || refusal(Errno::ENOENT, "has neither snapshots nor a schedule: see `pando snapshot ls`".to_owned());
        let mons = self.mons_for_root()?;
        // The mons refuse a user here. Its map has no snapshots, so each later error would mislead it.
        mons.admin().access_list().await?;
        let subtree = self.subtree_of_root(mons, dir, false).await?.ok_or_else(nothing)?;
        let map = mons.get_map(Epoch(0)).await?;
        let includes_schedule = of_schedule && map.schedule_of(subtree).is_some();
        let mut numbers = Vec::new();
        if of_all {
            // The lock of the schedule lets its snapshots expire.
            let is_meant = |it: &&Snapshot| it.holder == 0 && !(locks && includes_schedule && it.expires > 0);
            numbers.extend(map.snapshots_of(subtree).filter(is_meant).map(|snapshot| snapshot.number));
        }
        for name in names {
            let unknown = || {
                refusal(Errno::ENOENT, format!("has no snapshot `{}`: see `pando snapshot ls`", name.escape_debug()))
            };
            let snapshot = map.find_snapshot(subtree, name.as_bytes()).ok_or_else(unknown)?;
            if !locks && map.is_locked(snapshot) && !map.has_own_lock(snapshot) {
                let text = format!("the schedule locks `{name}`: unlock the directory, without names");
                return Err(refusal(Errno::EINVAL, text));
            }
            numbers.push(snapshot.number);
        }
        if numbers.is_empty() && !includes_schedule {
            return Err(nothing());
        }
        let request = LockSnapshotsRequest { subtree: subtree.0, locks, numbers, includes_schedule };
        self.await_map(mons.admin().lock_snapshots(request).await?).await
    }
}
