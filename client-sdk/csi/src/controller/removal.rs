//! The removal of deleted volumes, and of the drafts of controllers that have ended. It goes on after a restart.

use std::path::Path;

use pando_client::{DirEntry, Errno, FileKind, QuotaChange, ReadDirOptions, Result};
use pando_proto::ClientId;

use super::volumes::{NEW, PRIVATE, REMOVED, Volumes};

impl Volumes {
    /// Removes all that can be removed now. An error in one volume is logged, and does not stop the others.
    pub async fn remove_deleted(&self) -> Result<()> {
        for draft in self.private_entries(NEW).await? {
            let name = draft.file_name();
            let session = name.to_str().and_then(|name| name.split_once('-')?.0.parse().ok());
            if let Some(session) = session
                && self.client.session_has_ended(ClientId(session)).await?
                && let Err(status) = self.discard(&self.private(NEW, &name)).await
            {
                tracing::warn!(error = status.message(), "cannot remove an unfinished volume");
            }
        }
        for volume in self.private_entries(REMOVED).await? {
            // Only the driver gives a directory its own number as the name.
            if volume.name() != volume.ino().to_string().as_bytes() {
                continue;
            }
            let path = self.private(REMOVED, volume.file_name());
            if let Err(error) = self.remove_volume(&path).await {
                tracing::warn!(%error, path = %path.display(), "cannot remove a deleted volume yet");
            }
        }
        Ok(())
    }

    /// Lists the directories in one of the driver's own. No symlink is followed, because nodes can write to the root.
    async fn private_entries(&self, dir: &str) -> Result<Vec<DirEntry>> {
        let dir = self.client.open_dir(&self.root).await?.open_dir(PRIVATE).await?.open_dir(dir).await?;
        let mut listing = dir.read_dir_with(ReadDirOptions::default()).await?;
        let mut entries = Vec::new();
        while let Some(entry) = listing.next_entry().await? {
            entries.extend(Some(entry).filter(|entry| entry.kind() == FileKind::Directory));
        }
        Ok(entries)
    }

    async fn remove_volume(&self, path: &Path) -> Result<()> {
        let list = self.client.snapshots(path).await?;
        if list.schedule.is_some() {
            self.client.schedule_snapshots(path, None).await?;
        }
        if list.snapshots.is_empty() {
            self.client.set_quota(path, QuotaChange::removal()).await?;
            match self.client.remove_dir_all(path).await {
                // A trash or a right of an administrator needs the directory, but not its content.
                Err(error) if error.errno() == Errno::EBUSY => return self.empty_volume(path).await.and(Err(error)),
                outcome => outcome?,
            }
            tracing::info!(path = %path.display(), "a deleted volume is removed");
            return Ok(());
        }
        // The snapshots need the directory itself, and keep their content.
        self.empty_volume(path).await
    }

    async fn empty_volume(&self, path: &Path) -> Result<()> {
        let mut listing = self.client.read_dir(path).await?;
        while let Some(entry) = listing.next_entry().await? {
            let entry = path.join(entry.file_name());
            match self.client.remove_file(&entry).await {
                Err(error) if error.errno() == Errno::EISDIR => self.client.remove_dir_all(&entry).await?,
                outcome => outcome?,
            }
        }
        Ok(())
    }
}
