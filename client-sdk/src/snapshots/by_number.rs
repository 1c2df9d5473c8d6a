//! The search for an inode in a snapshot by the number in a file handle, and for its parent and its snapshot (R107).

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_mds_core::snapshots::{BY_NUMBER, shown_number};
use pando_proto::mds::Target;
use pando_proto::snapshots::{DIRECTORY, number_in};
use pando_proto::{Errno, Ino};

use super::{PARALLEL_LISTS, Snapshot, SnapshotPath};
use crate::path::{Base, Checked};
use crate::{Client, Metadata, Result};

impl Client {
    /// Finds `.snapshots`, or an inode below it, by its number. The search asks each subtree, and first that of `near`.
    ///
    /// It does not find an entry that a clone had not copied yet, nor a file whose first name is outside of the snapshot.
    ///
    /// Errors: the cluster cannot be reached.
    pub async fn find_in_snapshots(&self, ino: u64, near: Option<&SnapshotPath>) -> Result<Option<SnapshotPath>> {
        if let Some(near) = near
            && let Some(found) = self.find_number_in(near.living_dir(), Ino(ino)).await?
        {
            return Ok(Some(found));
        }
        let mut searches = Vec::new();
        for (subtree, found) in &self.map().subtrees {
            let root = Checked::default().relative_to(Base { ino: found.root.0, subtree: *subtree });
            searches.push(self.find_number_in(root, Ino(ino)));
        }
        let mut searches = stream::iter(searches).buffer_unordered(PARALLEL_LISTS);
        let mut outcome = Ok(None);
        while let Some(found) = searches.next().await {
            match found {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Finds an inode in the snapshots of one directory.
    async fn find_number_in(&self, dir: Checked, shown: Ino) -> Result<Option<SnapshotPath>> {
        let mut path = dir.join(DIRECTORY.as_bytes());
        if shown != shown_number(0, Ino(dir.target().base)) {
            path = path.join(BY_NUMBER.as_bytes()).join(shown.0.to_string().as_bytes());
        }
        let absences = [Errno::ESTALE, Errno::ENOENT, Errno::EACCES, Errno::ENOTDIR, Errno::ELOOP];
        match self.stat_with_path(&path, false).await {
            Ok((found, place)) => Ok((found.ino() == shown.0).then(|| SnapshotPath::start(place))),
            // A real entry `.snapshots` can be of any kind.
            Err(error) if absences.contains(&error.errno()) && !self.is_ended() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl SnapshotPath {
    /// Returns the path of the directory that has the snapshots, with other names after it.
    fn with_names(&self, path: Bytes) -> Checked {
        let own = self.checked();
        own.replaced_by(Target { base: own.target().base, path }, own.start())
    }

    fn living_dir(&self) -> Checked {
        self.with_names(Bytes::new())
    }

    fn snapshot_number(&self) -> Option<u32> {
        self.checked().target().path.split(|byte| *byte == b'/').nth(1).and_then(number_in)
    }

    /// Returns the attributes of the directory that contains this inode.
    pub async fn parent(&self, client: &Client) -> Result<Metadata> {
        client.stat(&self.with_names(self.checked().directory().1), false).await
    }

    /// Returns the snapshot that contains this inode, unless it has no name.
    pub async fn snapshot(&self, client: &Client) -> Result<Option<Snapshot>> {
        let list = client.snapshots_at(&self.living_dir(), Default::default()).await?;
        Ok(list.snapshots.into_iter().find(|snapshot| Some(snapshot.number) == self.snapshot_number()))
    }

    /// Finds an inode below this directory by the number that it has in all snapshots. The limits are those of
    /// [`Client::find_in_snapshots`], and no entry of a clone is found.
    pub async fn find_by_lasting_number(&self, client: &Client, ino: u64) -> Result<Option<Self>> {
        let Some(snapshot) = self.snapshot_number() else { return Ok(None) };
        let found = client.find_number_in(self.living_dir(), shown_number(snapshot, Ino(ino))).await?;
        let start = [&self.checked().target().path[..], b"/"].concat();
        Ok(found.filter(|found| found.checked().target().path.starts_with(&start)))
    }
}
