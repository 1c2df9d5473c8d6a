//! Snapshots of volumes. A record leads from the name of a snapshot to its volume, also after that was deleted.

use std::path::PathBuf;

use pando_client::{ReplaceOptions, Snapshot};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::volumes::{REMOVED, SNAPSHOTS, Volume, Volumes};
use crate::Result;
use crate::calls::{if_present, status_of};
use crate::request::is_name;

/// The content of `.csi/snapshots/NAME`. It is written before the snapshot is made, and removed after it.
#[derive(Serialize, Deserialize)]
pub struct Record {
    /// The id of the volume.
    pub volume: String,
    /// The inode number of the volume. A later volume with the same id has another one.
    pub ino: u64,
    /// The size that the volume had.
    pub bytes: u64,
}

/// Returns the name below `.snapshots`. The specification allows more names than the cluster does.
fn name_in_cluster(name: &str) -> String {
    match pando_proto::snapshots::check_name(name) {
        Ok(()) => name.to_owned(),
        Err(_) => format!("csi-{:032x}", xxhash_rust::xxh3::xxh3_128(name.as_bytes())),
    }
}

impl Volumes {
    pub async fn record(&self, name: &str) -> Result<Option<Record>> {
        if !is_name(name) {
            return Ok(None);
        }
        let path = self.private(SNAPSHOTS, name);
        let damaged = |error| Status::internal(format!("{} is damaged ({error}): remove the file", path.display()));
        let json = if_present(self.client.read(&path).await)?;
        json.map(|json| serde_json::from_slice(&json).map_err(damaged)).transpose()
    }

    /// Returns a snapshot, and the present path of its volume. The caller holds the lock of that volume.
    pub async fn find_snapshot(&self, name: &str, record: &Record) -> Result<Option<(Snapshot, PathBuf)>> {
        let is_living = self.ino_at(&record.volume).await? == Some(record.ino);
        let dir = if is_living { PathBuf::from(&record.volume) } else { self.private(REMOVED, record.ino.to_string()) };
        let Some(list) = if_present(self.client.snapshots(&dir).await)? else { return Ok(None) };
        let name = name_in_cluster(name);
        Ok(list.snapshots.into_iter().find(|snapshot| snapshot.name == name).map(|snapshot| (snapshot, dir)))
    }

    pub async fn create_snapshot(&self, name: &str, volume: &Volume) -> Result<Snapshot> {
        let path = self.private(SNAPSHOTS, name);
        let record = Record { volume: volume.marker.id.clone(), ino: volume.ino, bytes: volume.bytes };
        let json = serde_json::to_vec(&record).unwrap_or_default();
        self.client.replace_with(&path, json.into(), ReplaceOptions::default().mode(0o600)).await.map_err(status_of)?;
        let outcome = self.client.create_snapshot(&record.volume, &name_in_cluster(name)).await.map_err(status_of);
        // A call that fails with UNAVAILABLE is repeated. After other errors, nobody will ask for the deletion.
        let has_failed = outcome.as_ref().is_err_and(|status| status.code() != tonic::Code::Unavailable);
        if has_failed && self.find_snapshot(name, &record).await?.is_none() {
            if_present(self.client.remove_file(&path).await)?;
        }
        // The sidecar takes RESOURCE_EXHAUSTED for a call that may still run, and then never lets the object go.
        outcome.map_err(|status| match status.code() {
            tonic::Code::ResourceExhausted => Status::failed_precondition(status.message()),
            _ => status,
        })
    }

    pub async fn remove_snapshot(&self, name: &str, record: &Record) -> Result<()> {
        if let Some((snapshot, dir)) = self.find_snapshot(name, record).await? {
            self.client.remove_snapshot(dir, &snapshot.name).await.map_err(status_of)?;
        }
        if_present(self.client.remove_file(self.private(SNAPSHOTS, name)).await).map(drop)
    }
}
