//! The removal of deleted volumes, and of the drafts of controllers that have ended. It goes on after a restart.

use std::path::Path;

use pando_client::internal::expiry;
use pando_client::{DirEntry, Errno, FileKind, QuotaChange, ReadDirOptions, Result};
use pando_proto::ClientId;
use pando_proto::mds::SetExpiryRequest;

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
        self.end_settings(path).await?;
        match self.client.remove_dir_all(path).await {
            Ok(()) => tracing::info!(path = %path.display(), "a deleted volume is removed"),
            // A snapshot or a right needs its directory, but not the content.
            Err(error) if error.errno() == Errno::EBUSY => {
                self.empty(path).await?;
                if self.client.snapshots(path).await?.snapshots.is_empty() {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Ends the schedules, trashes, expiry rules, quotas and trackings of a volume and of the directories in it.
    async fn end_settings(&self, path: &Path) -> Result<()> {
        // All directories with settings are subtrees. They are below that of the volume, if that is one.
        let top = match self.client.split_subtree(path).await {
            Err(error) if error.is_retryable() => return Err(error),
            // At the limit of subtrees. The volume has lost its quota, so the settings in it have ended before.
            Err(_) => return Ok(()),
            Ok(top) => top,
        };
        let map = self.client.map();
        // The quota of the volume ends last, because that keeps it a subtree for the next attempt.
        for id in map.with_descendants([top]).into_iter().filter(|id| *id != top).chain([top]) {
            let Some(subtree) = map.subtrees.get(&id).filter(|_| map.check_not_fixed(id).is_err()) else { continue };
            let dir = self.client.path_of_subtree(id).await?;
            // The map may be older than a rename out of the volume.
            if !dir.starts_with(path) {
                continue;
            }
            if self.client.snapshots(&dir).await?.schedule.is_some() {
                self.client.schedule_snapshots(&dir, None).await?;
            }
            if subtree.has_had_trash() {
                self.client.empty_trash(&dir).await?;
                self.client.set_trash(&dir, None).await?;
            }
            if subtree.expiry.is_some() {
                let removal = SetExpiryRequest { ages: Some(<_>::default()), max_bytes: Some(0), ..<_>::default() };
                expiry::change(&self.client, &dir, removal).await?;
            }
            self.client.track_usage(&dir, false).await?;
            self.client.set_quota(&dir, QuotaChange::removal()).await?;
        }
        Ok(())
    }

    /// Removes all entries of a tree, except for the directories that have to stay.
    async fn empty(&self, top: &Path) -> Result<()> {
        let mut staying = vec![top.to_owned()];
        while let Some(dir) = staying.pop() {
            let mut listing = self.client.read_dir(&dir).await?;
            while let Some(entry) = listing.next_entry().await? {
                let path = dir.join(entry.file_name());
                if entry.kind() != FileKind::Directory {
                    self.client.remove_file(&path).await?;
                    continue;
                }
                match self.client.remove_dir_all(&path).await {
                    Err(error) if error.errno() == Errno::EBUSY => staying.push(path),
                    outcome => outcome?,
                }
            }
        }
        Ok(())
    }
}
