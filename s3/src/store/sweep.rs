//! [`Sweep`]: one pass over the buckets, for expired uploads and abandoned temporary files (R149).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use pando_proto::mds::ReaddirRequest;

use super::{Bucket, Buckets, Store, is_bucket_name};
use crate::error::{Code, Result};

/// The start of all names that gateways and the SDK leave in a bucket.
const OWN_PREFIX: &str = ".pando-";

/// A gateway has no rights of its own, so its keys take turns. A bucket in which one of them finds nothing is done.
pub(crate) struct Sweep {
    /// An upload expires if it has got no part for so long.
    upload_age: Duration,
    /// The directories where listings have met temporary files.
    sighted: BTreeSet<PathBuf>,
    clean: BTreeSet<String>,
}

impl Sweep {
    pub fn new(store: &Store, upload_age: Duration) -> Self {
        Self { upload_age, sighted: store.sightings.take(), clean: BTreeSet::new() }
    }

    /// Sweeps the buckets of one key, as far as its user may. A change in the target of a mirror would stop that mirror
    /// (R147), so those are left out.
    pub async fn run_as(&mut self, buckets: &Buckets) -> Result<()> {
        for dir in buckets.store.root.ancestors() {
            if pando_mirror::is_target(&buckets.client, dir).await? {
                return Ok(());
            }
        }
        let mut outcome = Ok(());
        for name in buckets.candidates().await? {
            if is_bucket_name(&name) && !self.clean.contains(&name) {
                outcome = outcome.and(self.visit(&buckets.get(&name)?, name).await);
            }
        }
        outcome
    }

    async fn visit(&mut self, bucket: &Bucket, name: String) -> Result<()> {
        let sighted = self.sighted.iter().filter_map(|dir| dir.strip_prefix(&bucket.dir).ok()?.to_str());
        let mut dirs = BTreeSet::from_iter(sighted);
        if dirs.is_empty() {
            let request = ReaddirRequest { after: OWN_PREFIX.into(), limit: 1, ..Default::default() };
            let page = match bucket.send_readdir("", request).await {
                Err(error) if error.code == Code::AccessDenied => return Ok(()),
                page => page?,
            };
            if !page.entries.iter().any(|entry| entry.name.starts_with(OWN_PREFIX.as_bytes())) {
                self.clean.insert(name);
                return Ok(());
            }
        }
        if pando_mirror::is_target(&bucket.client, &bucket.dir).await? {
            return Ok(());
        }
        let mut outcome = bucket.expire_uploads(self.upload_age).await;
        dirs.insert("");
        for dir in dirs {
            outcome = outcome.and(bucket.remove_temporaries(dir).await);
        }
        outcome
    }
}
