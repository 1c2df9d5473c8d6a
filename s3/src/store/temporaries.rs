//! The removal of the files `.pando-put-*` that killed programs have left (R149). No walk looks for them: the gateway
//! visits the top of each bucket, the directories of expired uploads, and those where a listing has met such a name.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use pando_client::Errno;
use pando_client::internal::abandoned_temporaries;
use pando_proto::mds::ReaddirResponse;
use parking_lot::Mutex;

use super::Bucket;
use super::names::TEMPORARY_PREFIX;
use crate::error::{Result, if_present};

/// The directories that wait for the next sweep. A further one is noted again by a later listing.
const MAX_SIGHTINGS: usize = 1024;

/// The directories in which listings have met temporary files.
#[derive(Clone, Default)]
pub(super) struct Sightings(Arc<Mutex<BTreeSet<PathBuf>>>);

impl Sightings {
    pub fn take(&self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Bucket {
    pub(super) fn note_temporaries(&self, dir: &str, page: &ReaddirResponse) {
        if page.entries.iter().any(|entry| entry.name.starts_with(TEMPORARY_PREFIX.as_bytes())) {
            let mut sightings = self.store.sightings.0.lock();
            if sightings.len() < MAX_SIGHTINGS {
                sightings.insert(self.path(dir));
            }
        }
    }

    /// Removes the temporary files of ended sessions in one directory, as far as the user may.
    pub(super) async fn remove_temporaries(&self, dir: &str) -> Result<()> {
        let is_denied =
            |error: &pando_client::Error| matches!(error.errno(), Errno::EACCES | Errno::EPERM | Errno::EROFS);
        let dir = self.path(dir);
        let names = match abandoned_temporaries(&self.client, &dir).await {
            Err(error) if is_denied(&error) => return Ok(()),
            found => if_present(found)?.unwrap_or_default(),
        };
        if names.is_empty() {
            return Ok(());
        }
        // R147: a change would stop the mirror. The caller has checked the bucket itself.
        for above in dir.ancestors().take_while(|above| *above != self.dir) {
            if pando_mirror::is_target(&self.client, above).await? {
                return Ok(());
            }
        }
        for path in names.into_iter().map(|name| dir.join(name)) {
            match self.for_cleanup().client.remove_file(&path).await {
                Ok(()) => tracing::warn!(?path, "removed a temporary file that a broken call had left"),
                Err(error) if is_denied(&error) => {}
                failed => _ = if_present(failed)?,
            }
        }
        Ok(())
    }
}
