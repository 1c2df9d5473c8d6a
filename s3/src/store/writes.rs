//! Puts and deletes, and the directories that come and go with them (R149).

use pando_client::internal::last_metadata;
use pando_client::{Condition, Digest, Errno, Metadata, PutOptions, SetTime, XattrMode};
use pando_proto::mds::{Attr, FileKind};

use super::{Bucket, Draft, IMPLICIT, Key, MAX_ATTEMPTS, Object, is_directory_object};
use crate::error::{Code, Error, Result, if_present};
use crate::headers::{Headers, XATTR, is_of_client, stamp_of};

/// The mask of access(2).
const MAY_WRITE: u32 = 2;

/// Returns the condition that a name is still as it was found.
fn unchanged(found: Option<&Attr>) -> Condition {
    found.map_or(Condition::ABSENT, |attr| Condition::tagged(attr.tag()))
}

fn holds_for(condition: Option<Condition>, object: &Attr) -> bool {
    condition.is_none_or(|it| it.exists && it.tag.is_none_or(|tag| tag == object.tag()))
}

impl Bucket {
    /// Makes a draft the object of a key. Only the rank decides about the condition.
    pub async fn put(
        &self,
        key: Key<'_>,
        mut draft: Draft,
        (digest, headers): (Digest, &Headers),
        condition: Option<Condition>,
    ) -> Result<Attr> {
        draft.await_writes(0).await?;
        let mut options = headers.to_options(digest).condition(condition);
        if key.is_directory() && headers.0.is_empty() {
            // A directory keeps its inode, and would keep its earlier headers.
            options = options.xattr(XATTR, "");
        }
        let needs_object = condition.is_some_and(|it| it.exists);
        let mut failure = Error::changing();
        let mut has_made_parents = false;
        for _ in 0..MAX_ATTEMPTS {
            let outcome = match key.is_directory() {
                true => Box::pin(self.put_directory(key, &options, condition)).await?,
                false => draft.put(&self.client, &self.path(key.0), &options).await,
            };
            let error = match outcome {
                Ok(made) => return Ok(*made.as_proto()),
                Err(error) => error,
            };
            let prepared = match error.errno() {
                Errno::ENOENT if needs_object => Err(self.missing(Code::NoSuchKey).await),
                // A delete may remove the parents again at any time.
                Errno::ENOENT => {
                    has_made_parents = true;
                    Box::pin(self.make_parents(key)).await
                }
                Errno::EEXIST | Errno::ECANCELED if key.is_directory() => Ok(()),
                Errno::EISDIR if needs_object => Err(self.missing(Code::NoSuchKey).await),
                Errno::EISDIR => match Box::pin(self.clear_name(key.0)).await {
                    Ok(false) => Err(error.into()),
                    cleared => cleared.map(drop),
                },
                _ => Err(error.into()),
            };
            if let Err(error) = prepared {
                failure = error;
                break;
            }
        }
        if has_made_parents && failure.code != Code::ServiceUnavailable {
            Box::pin(self.for_cleanup().prune_each(&key.parents())).await;
        }
        Err(failure)
    }

    /// Fails if the file of a key breaks a condition now. A long copy could report that only in an answer with the status 200.
    pub async fn precheck(&self, key: Key<'_>, condition: Option<Condition>) -> Result<()> {
        if condition.is_some()
            && let Some(found) = self.stat(key.0).await?
            && found.kind() == FileKind::File
            && !holds_for(condition, &found)
        {
            return Err(Error::failed_condition());
        }
        Ok(())
    }

    /// Returns the condition that a key is still as it is now, if the user can know that.
    pub async fn present_state(&self, key: Key<'_>) -> Option<Condition> {
        let found = self.stat(key.0).await.ok()?.filter(|attr| attr.kind() != FileKind::Directory);
        Some(found.map_or(Condition::ABSENT, |attr| Condition::tagged(attr.tag())))
    }

    /// Returns true if the user may change the file of a key in place.
    pub async fn may_write(&self, key: Key<'_>) -> Result<bool> {
        match self.client.access(self.path(key.0), MAY_WRITE).await {
            Err(error) if error.errno() == Errno::EACCES => Ok(false),
            outcome => Ok(if_present(outcome)?.is_some()),
        }
    }

    /// Gives an object other headers and a new time. Its file keeps its bytes, its owner and its mode.
    pub async fn replace_headers(
        &self,
        key: Key<'_>,
        object: Object,
        mut headers: Headers,
        condition: Option<Condition>,
    ) -> Result<Object> {
        if !holds_for(condition, &object.attr) {
            return Err(Error::failed_condition());
        }
        // With the handle, a newer object of the key never gets these headers.
        let file = if_present(self.client.open(self.path(key.0)).await)?.ok_or_else(Error::changing)?;
        if last_metadata(&file)?.tag() != object.attr.tag() {
            return Err(Error::changing());
        }
        file.set_times(SetTime::Now, SetTime::Now).await?;
        let touched = *file.metadata().await?.as_proto();
        if touched.digest != object.attr.digest
            || touched.digest.is_none() && touched.version != object.attr.version + 1
        {
            return Err(Error::changing());
        }
        let stamp = stamp_of(&touched);
        headers.0.extend(object.headers.0.into_iter().filter(|(name, _)| !is_of_client(name)));
        file.set_xattr(XATTR, headers.to_xattr(stamp), XattrMode::Set).await?;
        Ok(Object::written(*file.metadata().await?.as_proto(), headers))
    }

    /// Tries to make a directory an object. For a client, the key is absent while the directory is only a prefix.
    async fn put_directory(
        &self,
        key: Key<'_>,
        options: &PutOptions,
        condition: Option<Condition>,
    ) -> Result<pando_client::Result<Metadata>> {
        let mut options = options.clone();
        if let Some(Condition { exists, .. }) = condition {
            let found = self.stat(key.0).await?;
            match found.filter(is_directory_object) {
                Some(object) if !holds_for(condition, &object) => return Err(Error::failed_condition()),
                None if exists => return Err(self.missing(Code::NoSuchKey).await),
                _ => options = options.condition(unchanged(found.as_ref())),
            }
        }
        Ok(self.client.put_dir(self.path(key.0), &options).await)
    }

    /// Makes the missing parents of a key, unless a delete interferes.
    pub(super) async fn make_parents(&self, key: Key<'_>) -> Result<()> {
        let parents = key.parents();
        let mut missing = 0;
        while missing < parents.len() && !self.make_parent(parents[missing]).await? {
            missing += 1;
        }
        if missing == parents.len() {
            self.head().await?;
        }
        for parent in parents[..missing].iter().rev() {
            self.make_parent(parent).await?;
        }
        Ok(())
    }

    /// Makes a directory that exists only for the keys below it, or turns a directory object into one.
    async fn put_implicit(&self, dir: &str, condition: Condition) -> pando_client::Result<()> {
        let options = PutOptions::default().digest(IMPLICIT).condition(condition);
        self.client.put_dir(self.path(dir), &options).await.map(drop)
    }

    /// Returns false if the directory above is missing.
    async fn make_parent(&self, dir: &str) -> Result<bool> {
        match self.put_implicit(dir, Condition::ABSENT).await {
            Err(error) if error.errno() == Errno::ENOENT => Ok(false),
            Err(error) if error.errno() != Errno::EEXIST => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// Removes the object of a key. A missing key is no error.
    pub async fn delete(&self, key: Key<'_>, condition: Option<Condition>) -> Result<()> {
        let has_existed = if key.is_directory() {
            Box::pin(self.delete_directory(key, condition)).await?
        } else {
            let condition = condition.unwrap_or(Condition::PRESENT);
            if_present(self.client.remove_file_if(self.path(key.0), condition).await)?.is_some()
        };
        if !has_existed && let error @ Error { code: Code::NoSuchBucket, .. } = self.missing(Code::NoSuchKey).await {
            return Err(error);
        }
        self.prune_each(&key.parents()).await;
        Ok(())
    }

    /// Removes an empty directory. One with entries stays as a prefix, and goes with its last key.
    async fn delete_directory(&self, key: Key<'_>, condition: Option<Condition>) -> Result<bool> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(found) = self.stat(key.0).await?.filter(|it| it.kind() == FileKind::Directory) else {
                return Ok(false);
            };
            let is_object = is_directory_object(&found);
            if !is_object && (found.entries > 0 || condition.is_some()) {
                return Ok(false);
            }
            if !holds_for(condition, &found) {
                return Err(Error::failed_condition());
            }
            let as_found = unchanged(Some(&found));
            let outcome = match found.entries {
                0 => self.client.remove_dir_if(self.path(key.0), as_found).await,
                _ => self.put_implicit(key.0, as_found).await,
            };
            if !outcome.as_ref().is_err_and(|error| matches!(error.errno(), Errno::ENOTEMPTY | Errno::ECANCELED)) {
                if_present(outcome)?;
                // The last entry may have gone while the directory was still an object.
                self.prune(key.0).await;
                return Ok(true);
            }
        }
        Err(Error::changing())
    }

    /// Prunes parents from the bottom up, until one stays.
    async fn prune_each(&self, parents: &[&str]) {
        for parent in parents {
            if !self.prune(parent).await {
                break;
            }
        }
    }

    /// Removes a directory that a put has made as a parent, if it is empty. Returns true if it is gone.
    pub(super) async fn prune(&self, dir: &str) -> bool {
        // Without the look, each attempt would merge the subtree of a busy directory.
        match self.stat(dir).await {
            Ok(Some(Attr { digest: Some(IMPLICIT), entries: 0, .. })) => {
                if_present(self.client.remove_dir_if(self.path(dir), Condition::tagged(IMPLICIT)).await).is_ok()
            }
            found => matches!(found, Ok(None)),
        }
    }
}
