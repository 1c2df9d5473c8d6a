//! Volumes as directories of the cluster.
//!
//! | path below the root | content |
//! |---|---|
//! | `NAME`, `DIRECTORY/NAME` | a volume, with its quota and a [`Marker`] |
//! | `.csi/new/SESSION-HASH` | a volume that is being made; a rename shows it when it is complete |
//! | `.csi/removed/INO` | a deleted volume, until its content and its snapshots are gone |
//! | `.csi/snapshots/NAME` | the volume that has this snapshot |

use std::path::{Path, PathBuf};

use pando_client::internal::NoneIf;
use pando_client::{Client, Epoch, Errno, Ino, QuotaChange, XattrMode};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::Result;
use crate::calls::{if_present, status_of};
use crate::request::{Parameters, check_volume_id};

pub const PRIVATE: &str = ".csi";
pub const NEW: &str = "new";
pub const REMOVED: &str = "removed";
pub const SNAPSHOTS: &str = "snapshots";
/// A pod sees this attribute only if it is privileged.
const MARKER_ATTRIBUTE: &str = "trusted.pando.volume";
/// Each pod can write to a new volume, whatever its user.
const DEFAULT_MODE: u32 = 0o777;

/// The origin of the content of a volume.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Volume(String),
    Snapshot(String),
}

/// The request that has made a volume. The driver changes and deletes only directories that have one with their path.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub id: String,
    pub source: Option<Source>,
    pub parameters: Parameters,
}

/// A volume that the driver has made.
pub struct Volume {
    pub ino: u64,
    /// The quota. It is 0 if an administrator has removed it.
    pub bytes: u64,
    pub marker: Marker,
}

/// The volumes below one root, as one session sees them.
pub struct Volumes {
    pub client: Client,
    pub root: PathBuf,
}

impl Volumes {
    /// Returns the path of an entry in one of the driver's own directories.
    pub fn private(&self, dir: &str, name: impl AsRef<Path>) -> PathBuf {
        self.root.join(PRIVATE).join(dir).join(name)
    }

    /// Creates the driver's own directories, unless they exist.
    pub async fn prepare(&self) -> pando_client::Result<()> {
        self.client.create_dir_with_mode(self.root.join(PRIVATE), 0o700).await.none_if(&[Errno::EEXIST])?;
        for dir in [NEW, REMOVED, SNAPSHOTS] {
            self.client.create_dir_all(self.private(dir, "")).await?;
        }
        Ok(())
    }

    /// Returns the inode number at a path. A symlink is not followed.
    pub async fn ino_at(&self, path: impl AsRef<Path>) -> Result<Option<u64>> {
        Ok(if_present(self.client.symlink_metadata(path).await)?.map(|found| found.ino()))
    }

    /// Returns a volume, or `None` if nothing has its path. Fails with FAILED_PRECONDITION if something else has it.
    pub async fn find(&self, id: &str) -> Result<Option<Volume>> {
        let Some(found) = if_present(self.client.symlink_metadata(id).await)? else { return Ok(None) };
        let stored = if found.is_dir() { if_present(self.client.get_xattr(id, MARKER_ATTRIBUTE).await)? } else { None };
        let marker = stored.and_then(|json| serde_json::from_slice::<Marker>(&json).ok());
        let Some(marker) = marker.filter(|marker| marker.id == id && Path::new(id).starts_with(&self.root)) else {
            return Err(Status::failed_precondition(format!(
                "{id} is no volume that this driver has made, so it stays as it is: use the command `pando` for it, and \
                 give a static volume `persistentVolumeReclaimPolicy: Retain`"
            )));
        };
        let map = self.client.map();
        let subtree = map.subtrees.values().find(|subtree| subtree.root == Ino(found.ino()));
        Ok(Some(Volume { ino: found.ino(), bytes: subtree.map_or(0, |subtree| subtree.quota.bytes), marker }))
    }

    /// Returns a volume, or fails with NOT_FOUND.
    pub async fn get(&self, id: &str) -> Result<Volume> {
        check_volume_id(id)?;
        self.find(id).await?.ok_or_else(|| Status::not_found(format!("there is no volume {id}")))
    }

    /// Makes a volume, empty or as a clone of `content`. It has its quota before anybody can mount it.
    pub async fn create(&self, marker: &Marker, bytes: u64, content: Option<&Path>) -> Result<()> {
        let id = Path::new(&marker.id);
        // Requests for the same name in two directories may overlap, so the whole id is in the name of the draft.
        let hash = xxhash_rust::xxh3::xxh3_128(marker.id.as_bytes());
        let draft = self.private(NEW, format!("{}-{hash:032x}", self.client.id().0));
        self.discard(&draft).await?;
        let creating = async {
            self.client.create_dir_all(id.parent().unwrap_or(&self.root)).await?;
            self.fill(&draft, marker, bytes, content).await?;
            self.client.rename_no_replace(&draft, id).await
        };
        let outcome = creating.await;
        // After a timeout, the rename may still happen. The repeated call, or the removal of drafts, cleans up then.
        if outcome.as_ref().is_err_and(|error| !error.is_retryable()) {
            self.discard(&draft).await?;
        }
        outcome.map_err(status_of)
    }

    async fn fill(
        &self,
        draft: &Path,
        marker: &Marker,
        bytes: u64,
        content: Option<&Path>,
    ) -> pando_client::Result<()> {
        // The index has the totals for the statistics of the volume.
        let options = pando_client::CloneOptions::default().indexed(true).split_links(marker.parameters.splits_links);
        match content {
            Some(content) => self.client.clone_tree_with(content, draft, options).await?,
            None => self.client.create_dir_with_mode(draft, DEFAULT_MODE).await?,
        };
        let Parameters { uid, gid, mode, max_files, .. } = marker.parameters;
        if uid.is_some() || gid.is_some() {
            self.client.chown(draft, uid, gid).await?;
        }
        if let Some(mode) = mode {
            self.client.set_permissions(draft, mode).await?;
        }
        let json = serde_json::to_vec(marker).unwrap_or_default();
        self.client.set_xattr(draft, MARKER_ATTRIBUTE, json, XattrMode::default()).await?;
        self.client.set_quota(draft, QuotaChange::default().bytes(bytes).files(max_files.unwrap_or(0))).await
    }

    /// Hands a directory to the removal in the background, if it exists.
    pub async fn discard(&self, dir: &Path) -> Result<()> {
        let Some(ino) = self.ino_at(dir).await? else { return Ok(()) };
        self.client.rename_no_replace(dir, self.private(REMOVED, ino.to_string())).await.map_err(status_of)
    }

    /// Fails with FAILED_PRECONDITION while any machine has mounted the volume, or a directory in it.
    pub async fn check_unused(&self, id: &str) -> Result<()> {
        let mons = self.client.mon().ok_or_else(|| Status::internal("the client has no mons"))?;
        let map = mons.get_map(Epoch(0)).await.map_err(|error| status_of(error.into()))?;
        match map.sessions.iter().find(|(_, session)| session.has_mounted(id)) {
            Some((client, session)) => Err(Status::failed_precondition(format!(
                "the volume is in use by session {} from {} ({}): stop its pods, or unmount it. The session of a dead \
                 mount expires within a minute, or you can run `pando session evict`",
                client.0, session.address, session.description
            ))),
            None => Ok(()),
        }
    }
}
