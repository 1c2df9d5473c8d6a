//! The MD5 of a file from a mount, which its ETag does not show. Sync tools that find no hash compare only sizes.

use base64_simd::STANDARD as BASE64;
use futures_util::TryStreamExt as _;
use pando_proto::mds::{Attr, Digest};
use s3s::crypto::{Checksum as _, Md5};

use super::payload::to_digest;
use crate::error::{Error, Result};
use crate::headers::{ENCODING, Headers, USER_PREFIX};
use crate::store::{Bucket, Key, MAX_ATTEMPTS, Object, WRITE_PIECE_BYTES};

/// A larger file is read for its hash only for the sync tools, because most clients send a HEAD before they read a range.
const MAX_HASHED_BYTES: u64 = 4 << 20;

fn is_small_without_digest(attr: &Attr) -> bool {
    attr.digest.is_none() && attr.size <= MAX_HASHED_BYTES
}

/// Returns true if the HEAD of a file gets its hash. Only rclone and s3cmd read that, and s3cmd names no user agent.
pub(super) fn is_wanted(attr: &Attr, user_agent: Option<&str>) -> bool {
    let is_sync_tool = user_agent.is_none_or(|name| name.starts_with("rclone") || name.starts_with("s3cmd"));
    is_small_without_digest(attr) || attr.digest.is_none() && is_sync_tool
}

/// Returns the MD5 of a file that was just found, or `None` if the key has another one by now.
async fn hash_of(bucket: &Bucket, key: Key<'_>, file: &Attr) -> Result<Option<Digest>> {
    if let known @ Some(_) = bucket.known_hash(file) {
        return Ok(known);
    }
    let (read, content) = bucket.get(key, &|size| 0..size).await?;
    if read.attr.tag() != file.tag() {
        return Ok(None);
    }
    let mut md5 = Md5::new();
    let mut pieces = content.pieces(WRITE_PIECE_BYTES);
    while let Some(piece) = pieces.try_next().await? {
        md5.update(&piece);
    }
    let digest = to_digest(md5, 0);
    bucket.note_hash(file, digest);
    Ok(Some(digest))
}

/// Gives the object of a key its hash, and all headers that were stored with the same content.
pub(super) async fn add_hash(bucket: &Bucket, key: Key<'_>, mut object: Object) -> Result<Object> {
    if object.attr.size > MAX_HASHED_BYTES {
        return add_large_hash(bucket, key, object).await;
    }
    for _ in 0..MAX_ATTEMPTS {
        if object.attr.digest.is_some() {
            return Ok(object);
        }
        match hash_of(bucket, key, &object.attr).await? {
            Some(digest) => return Ok(with_hash(object, digest)),
            None => object = bucket.find(key).await?,
        }
    }
    Err(Error::changing())
}

/// Reads in a task that outlives the request, so a client that loses patience gets the hash with a later attempt. A file that
/// changes meanwhile, such as a growing log, gets none.
async fn add_large_hash(bucket: &Bucket, key: Key<'_>, object: Object) -> Result<Object> {
    let own_bucket = bucket.clone();
    let own_key = key.as_str().to_owned();
    let file = object.attr;
    let task = pando_rpc::spawn(async move {
        let lock = own_bucket.lock_of(&own_key);
        let _turn = lock.lock().await;
        hash_of(&own_bucket, Key::to_read(&own_key)?, &file).await
    });
    let failure = match task.await.unwrap_or_else(|_| Err(Error::changing())) {
        Ok(Some(digest)) => return Ok(with_hash(object, digest)),
        other => other.err().unwrap_or_else(Error::changing),
    };
    let present = bucket.find(key).await?;
    if present.attr.tag() == file.tag() { Err(failure) } else { Ok(present) }
}

fn with_hash(mut object: Object, digest: Digest) -> Object {
    // The first header is that of rclone, and the second one that of s3cmd.
    object.headers.set(&format!("{USER_PREFIX}md5chksum"), BASE64.encode_to_string(digest.bits().to_be_bytes()));
    object.headers.set(&format!("{USER_PREFIX}s3cmd-attrs"), format!("md5:{:032x}", digest.bits()));
    let stored = Headers::decode(&object.xattr);
    if stored.has_stamp(digest) {
        object.headers.0.extend(stored.0);
    }
    object
}

/// Gives an object the encoding with which its content was stored. After `cp -a` or a restore, only the hash shows that the
/// content is still the same.
pub(super) async fn recover_encoding(bucket: &Bucket, key: Key<'_>, object: &mut Object) -> Result<()> {
    if !is_small_without_digest(&object.attr) || object.headers.get(ENCODING).is_some() {
        return Ok(());
    }
    let stored = Headers::decode(&object.xattr);
    if let Some(encoding) = stored.get(ENCODING) {
        let digest = Box::pin(hash_of(bucket, key, &object.attr)).await?.ok_or_else(Error::changing)?;
        if stored.has_stamp(digest) {
            object.headers.set(ENCODING, encoding);
        }
    }
    Ok(())
}
