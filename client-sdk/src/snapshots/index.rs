//! The index of a snapshot, by which its clones are read without storing anything (R126).

use std::path::Path;
use std::time::Duration;

use pando_proto::mds::ChangeSnapshotRequest;
use pando_proto::mds::change_snapshot_request::Change;

use crate::client::{call, request};
use crate::path::{Checked, check};
use crate::{Client, Result};

/// The pause between two questions for an index. It grows with the time that has passed.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn next_pause(pause: Duration) -> Duration {
    MAX_PAUSE.min(pause + pause / 8)
}

impl Client {
    /// Waits until a snapshot has its index. Clones of the snapshot then store only what is changed in them.
    ///
    /// The first clone of a named snapshot begins the index too. The call has no deadline while the cluster answers. The
    /// work goes on if the call is dropped.
    ///
    /// Errors: EPERM for others than the owner of the directory; ENOENT for an unknown name; ENOSPC; EIO if the cluster has
    /// lost data, until `pando fsck` is clean.
    pub async fn index_snapshot(&self, dir: impl AsRef<Path>, name: &str) -> Result<()> {
        let dir = check(dir.as_ref())?;
        let mut pause = MIN_PAUSE;
        while !self.request_index(&dir, name).await? {
            tokio::time::sleep(pause).await;
            pause = next_pause(pause);
        }
        Ok(())
    }

    /// Returns true if a snapshot has its index. Otherwise the cluster begins it.
    pub(super) async fn request_index(&self, dir: &Checked, name: &str) -> Result<bool> {
        let change = Some(Change::Index(name.to_owned()));
        let request = request!(self, dir, ChangeSnapshotRequest { change, is_forced: false });
        Ok(call!(self, dir, ChangeSnapshot, request)?.is_indexed)
    }
}
