//! Puts and deletes. The rank makes and removes the parents of a key in the same change (R149).

use pando_client::internal::{Node, NoneIf, in_one_step, last_metadata, making_parents};
use pando_client::{Condition, Digest, Errno, Metadata, PutOptions, SetTime, XattrMode};
use pando_proto::mds::{Attr, FileKind, MovedFile};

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

/// The content that a put gives a name.
#[derive(Clone, Copy)]
enum Source<'a> {
    Draft(&'a Draft),
    Moved(&'a MovedFile),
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
        let mut options = headers.to_options(digest);
        if key.is_directory() && headers.0.is_empty() {
            // A directory keeps its inode, and would keep its earlier headers.
            options = options.xattr(XATTR, "");
        }
        let source = Source::Draft(&draft);
        match self.put_source(key, source, in_one_step(options.clone()), condition).await? {
            Err(error) if error.errno() == Errno::EMLINK && condition.is_none() => {
                // The key is a hard link from another subtree, so the put needs a temporary file. If the gateway dies, the
                // expiry of this upload finds that. The put also works for a user who cannot begin one.
                let note = Box::pin(self.begin_upload(key, Headers::default())).await;
                let outcome = Box::pin(self.put_source(key, source, options, condition)).await;
                if let Ok(id) = note {
                    let _ = Box::pin(async { self.upload(key, &id).await?.remove().await }).await;
                }
                Ok(outcome??)
            }
            outcome => Ok(outcome?),
        }
    }

    /// Does as [`put`](Self::put) with a file that loses its name. The inner error is the rank's refusal.
    pub(super) async fn put_moved(
        &self,
        key: Key<'_>,
        file: &MovedFile,
        (digest, headers): (Digest, &Headers),
        condition: Option<Condition>,
    ) -> Result<pando_client::Result<Attr>> {
        self.put_source(key, Source::Moved(file), headers.to_options(digest), condition).await
    }

    /// Sends a put, with the missing parents of its key. Empty directories that have its name go first.
    async fn put_source(
        &self,
        key: Key<'_>,
        source: Source<'_>,
        options: PutOptions,
        condition: Option<Condition>,
    ) -> Result<pando_client::Result<Attr>> {
        let options = making_parents(options.condition(condition), key.parents().len());
        let needs_object = condition.is_some_and(|it| it.exists);
        let path = &self.path(key.0);
        for _ in 0..MAX_ATTEMPTS {
            let outcome = match source {
                _ if key.is_directory() => Box::pin(self.put_directory(key, &options, condition)).await?,
                Source::Draft(draft) => draft.put(&self.client, path, &options).await,
                Source::Moved(file) => Box::pin(Node::at(&self.client, path)?.put_moved(file.clone(), &options)).await,
            };
            let error = match outcome {
                Ok(made) => return Ok(Ok(*made.as_proto())),
                Err(error) => error,
            };
            match error.errno() {
                Errno::ENOENT | Errno::EISDIR if needs_object => return Err(self.missing(Code::NoSuchKey).await),
                // Either the bucket is gone, or a gateway of release 0.5 has just removed a parent.
                Errno::ENOENT => _ = self.head().await?,
                Errno::EEXIST | Errno::ECANCELED if key.is_directory() => {}
                Errno::EISDIR if Box::pin(self.clear_name(key.0)).await? => {}
                _ => return Ok(Err(error)),
            }
        }
        Err(Error::changing())
    }

    /// Returns the condition that a key is still as it is now, if the user can know that. Fails if the file of the key
    /// breaks the client's condition now, which a long copy could report only in an answer with the status 200.
    pub async fn state_before_copy(&self, key: Key<'_>, condition: Option<Condition>) -> Result<Option<Condition>> {
        let found = match self.stat(key.0).await {
            Err(_) if condition.is_none() => return Ok(None),
            found => found?.filter(|attr| attr.kind() != FileKind::Directory),
        };
        if found.is_some_and(|it| it.kind() == FileKind::File && !holds_for(condition, &it)) {
            return Err(Error::failed_condition());
        }
        Ok(Some(unchanged(found.as_ref())))
    }

    /// Returns true if the user may change the file of a key in place.
    pub async fn may_write(&self, key: Key<'_>) -> Result<bool> {
        let checked = self.client.access(self.path(key.0), MAY_WRITE).await;
        Ok(if_present(checked.none_if(&[Errno::EACCES]))?.flatten().is_some())
    }

    /// Gives an object other headers and a new time. Its file keeps its bytes, its owner and its mode.
    pub async fn replace_headers(
        &self,
        key: Key<'_>,
        object: Object,
        mut headers: Headers,
        condition: Option<Condition>,
    ) -> Result<Object> {
        holds_for(condition, &object.attr).ok_or_else(Error::failed_condition)?;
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

    /// Removes the file or the empty directory of a key, and the implicit parents that this leaves empty.
    async fn remove_with_parents(&self, key: Key<'_>, condition: Condition) -> pando_client::Result<()> {
        let place = Node::at(&self.client, &self.path(key.0))?;
        place.remove_with_parents(key.is_directory(), condition, key.parents().len()).await
    }

    /// Turns a directory object into a directory that exists only for the keys below it.
    async fn make_implicit(&self, key: Key<'_>, condition: Condition) -> pando_client::Result<()> {
        let options = PutOptions::default().digest(IMPLICIT).condition(condition);
        // The last key may have gone while the directory was still an object. An empty one that stays does no harm.
        if self.client.put_dir(self.path(key.0), &options).await?.as_proto().entries == 0 {
            let _ = self.remove_with_parents(key, Condition::tagged(IMPLICIT)).await;
        }
        Ok(())
    }

    /// Removes the object of a key. A missing key is no error.
    pub async fn delete(&self, key: Key<'_>, condition: Option<Condition>) -> Result<()> {
        let has_existed = if key.is_directory() {
            Box::pin(self.delete_directory(key, condition)).await?
        } else {
            let condition = condition.unwrap_or(Condition::PRESENT);
            if_present(self.remove_with_parents(key, condition).await)?.is_some()
        };
        if !has_existed && let error @ Error { code: Code::NoSuchBucket, .. } = self.missing(Code::NoSuchKey).await {
            return Err(error);
        }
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
            holds_for(condition, &found).ok_or_else(Error::failed_condition)?;
            let as_found = unchanged(Some(&found));
            let outcome = match found.entries {
                0 => self.remove_with_parents(key, as_found).await,
                _ => self.make_implicit(key, as_found).await,
            };
            if !outcome.as_ref().is_err_and(|error| matches!(error.errno(), Errno::ENOTEMPTY | Errno::ECANCELED)) {
                return if_present(outcome).map(|_| true);
            }
        }
        Err(Error::changing())
    }
}
