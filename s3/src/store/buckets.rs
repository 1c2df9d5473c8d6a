//! [`Buckets`]: the directories below the root of a gateway.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use pando_client::internal::uid_of;
use pando_client::{Client, Condition, Errno, FileKind, PutOptions};
use pando_proto::mds::Attr;

use super::{BUCKET_NAME_RULE, Bucket, Query, Store, is_bucket_name};
use crate::error::{Code, Error, Result, if_present};

/// The buckets as one user sees them.
#[derive(Clone)]
pub(crate) struct Buckets {
    pub(super) client: Client,
    pub(super) store: Store,
}

impl Buckets {
    pub fn uid(&self) -> u32 {
        uid_of(&self.client)
    }

    pub fn get(&self, name: &str) -> Result<Bucket> {
        is_bucket_name(name).ok_or_else(|| Code::InvalidBucketName.because(BUCKET_NAME_RULE))?;
        Ok(Bucket { client: self.client.clone(), dir: self.store.root.join(name), store: self.store.clone() })
    }

    /// Returns the buckets to which the user has a right, by name.
    pub async fn list(&self) -> Result<Vec<(String, Attr)>> {
        let mut buckets = Vec::new();
        for name in self.candidates().await?.into_iter().filter(|name| is_bucket_name(name)) {
            match self.get(&name)?.head().await {
                Err(Error { code: Code::NoSuchBucket | Code::AccessDenied, .. }) => {}
                found => buckets.push((name, found?)),
            }
        }
        Ok(buckets)
    }

    /// Returns names among which are those of the user's buckets.
    pub(super) async fn candidates(&self) -> Result<BTreeSet<String>> {
        let mut listing = match self.client.read_dir(&self.store.root).await {
            // R74: a user without a right to the root has its rights to subtrees, and the map names those.
            Err(error) if error.errno() == Errno::EACCES => {
                let map = self.client.map();
                let name_in = |path: Vec<u8>| {
                    Some(Path::new(OsStr::from_bytes(&path)).strip_prefix(&self.store.root).ok()?.to_str()?.to_owned())
                };
                return Ok(map.subtrees.keys().filter_map(|id| name_in(map.path_of(*id).to_vec())).collect());
            }
            listing => listing?,
        };
        let mut names = BTreeSet::new();
        while let Some(entry) = listing.next_entry().await? {
            names.extend(entry.file_name().into_string().ok().filter(|_| entry.kind() == FileKind::Directory));
        }
        Ok(names)
    }
}

fn not_empty() -> Error {
    Code::BucketNotEmpty
        .because("the bucket has keys, or entries that only `pando ls` and a mount show: remove them first")
}

impl Bucket {
    /// Creates a private bucket unless it exists. Tools try that before each upload, also without the right to it.
    pub async fn create(&self) -> Result<()> {
        let options = PutOptions::default().private_dir(true).condition(Condition::ABSENT);
        match self.client.put_dir(&self.dir, &options).await {
            Err(error) if self.head().await.is_err() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Removes a bucket without keys, with its uploads and its empty directories.
    pub async fn remove(&self) -> Result<()> {
        let found = self.head().await?;
        // The first attempt shows whether the user may remove the bucket at all.
        let mut ages = Vec::new();
        match self.client.remove_dir(&self.dir).await {
            Err(error) if error.errno() == Errno::ENOTEMPTY => {}
            Err(error) if error.errno() == Errno::EBUSY => {
                // In S3, lifecycle rules go with their bucket.
                let rule = self.expiry().await?;
                if rule.ages.is_empty() || !self.is_fixed_only_by_ages(found.ino) {
                    return Err(error.into());
                }
                ages = rule.ages;
            }
            outcome => return if_present(outcome).map(drop),
        }
        if !self.list(&Query::default(), 1).await?.is_empty() {
            return Err(not_empty());
        }
        let tree = self.find_empty_tree("").await?.ok_or_else(not_empty)?;
        self.expire_uploads(Duration::ZERO).await?;
        if !ages.is_empty() {
            self.set_ages(Vec::new()).await?;
        }
        let outcome = self.remove_empty_tree(tree).await.and_then(|is_gone| is_gone.ok_or_else(not_empty));
        if outcome.is_err() && !ages.is_empty() {
            self.set_ages(ages).await?;
        }
        outcome
    }

    /// Returns false if the map shows another setting that keeps the directory with this number.
    fn is_fixed_only_by_ages(&self, ino: u64) -> bool {
        let map = self.client.map();
        map.subtrees.values().filter(|it| it.root.0 == ino).all(|it| {
            let has_size = it.expiry.as_ref().is_some_and(|rule| rule.max_bytes > 0);
            !has_size && !it.quota.is_set() && !it.is_tracked && it.trash_seconds == 0
        })
    }
}
