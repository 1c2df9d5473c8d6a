//! The MD5 of a file from a mount, which its ETag does not show. Sync tools that find no hash compare only sizes.

use std::num::NonZeroU64;
use std::ops::Range;

use base64_simd::STANDARD as BASE64;
use futures_util::TryStreamExt as _;
use pando_proto::mds::{Attr, Digest};
use s3s::crypto::{Checksum as _, Md5};

use super::multipart::PART_SIZE_HEADER;
use super::payload::to_digest;
use crate::error::{Error, Result};
use crate::headers::{ENCODING, Headers, USER_PREFIX};
use crate::store::{Bucket, Content, Hashed, Key, MAX_ATTEMPTS, Object, WRITE_PIECE_BYTES};

/// A larger file is read for its hash only for the sync tools, because most clients send a HEAD before they read a range.
const MAX_HASHED_BYTES: u64 = 4 << 20;

/// Returns true if the HEAD of a file gets its hash. Only rclone and s3cmd read that, and s3cmd names no user agent.
pub(super) fn is_wanted(object: &Object, user_agent: Option<&str>) -> bool {
    let is_sync_tool = user_agent.is_none_or(|name| name.starts_with("rclone") || name.starts_with("s3cmd"));
    let is_small = object.attr.size <= MAX_HASHED_BYTES;
    object.attr.digest.is_none() && (is_small || is_sync_tool || doubtful_encoding(object).is_some())
}

/// Returns the stored encoding of a file whose content may have changed since. After `cp -a`, `touch` or a restore, only
/// the hash shows that the content is still the same.
fn doubtful_encoding(object: &Object) -> Option<String> {
    if object.attr.digest.is_some() || object.headers.get(ENCODING).is_some() {
        return None;
    }
    let stored = Headers::decode(&object.xattr);
    if stored.may_have_size(object.attr.size) { stored.get(ENCODING).map(str::to_owned) } else { None }
}

/// Returns true if a file was written between two looks.
fn was_written(before: &Attr, after: &Attr) -> bool {
    before.ino == after.ino && before.tag() != after.tag()
}

/// The digest that an upload in parts of one size gives to a content.
struct PartsHasher {
    part_bytes: u64,
    /// The MD5 of the present part, and its bytes.
    part: Md5,
    filled: u64,
    of_parts: Md5,
}

impl PartsHasher {
    fn new(part_bytes: NonZeroU64) -> Self {
        Self { part_bytes: part_bytes.get(), part: Md5::new(), filled: 0, of_parts: Md5::new() }
    }

    fn update(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            if self.filled == self.part_bytes {
                self.of_parts.update(&std::mem::replace(&mut self.part, Md5::new()).finalize());
                self.filled = 0;
            }
            let (taken, rest) = data.split_at((self.part_bytes - self.filled).min(data.len() as u64) as usize);
            self.part.update(taken);
            self.filled += taken.len() as u64;
            data = rest;
        }
    }

    /// Returns the digest without its number of parts.
    fn finish(mut self) -> Digest {
        self.of_parts.update(&self.part.finalize());
        to_digest(self.of_parts, 0)
    }
}

/// Reads a file that was just found. Returns `None` if the key has another one by now.
async fn read_hash(bucket: &Bucket, key: Key<'_>, file: &Attr, stored: &Headers) -> Result<Option<Hashed>> {
    if let known @ Some(_) = bucket.known_hash(file) {
        return Ok(known);
    }
    let (read, content) = bucket.get(key, &|size| 0..size).await?;
    if read.attr.tag() != file.tag() {
        return Ok(None);
    }
    let mut md5 = Md5::new();
    let mut in_parts = stored.get(PART_SIZE_HEADER).and_then(|size| size.parse().ok()).map(PartsHasher::new);
    let mut pieces = content.pieces(WRITE_PIECE_BYTES);
    while let Some(piece) = pieces.try_next().await? {
        md5.update(&piece);
        if let Some(in_parts) = &mut in_parts {
            in_parts.update(&piece);
        }
    }
    let md5 = to_digest(md5, 0);
    let hashed = Hashed { md5, stamp: in_parts.map_or(md5, PartsHasher::finish) };
    bucket.note_hash(file, hashed);
    Ok(Some(hashed))
}

/// Returns the hash of an object that was just found, or `None` if the key has another file by now. A large one is read in
/// a task that outlives the request, so a client that loses patience gets the hash with a later attempt.
async fn hash_of(bucket: &Bucket, key: Key<'_>, object: &Object) -> Result<Option<Hashed>> {
    let file = object.attr;
    let stored = Headers::decode(&object.xattr);
    if file.size <= MAX_HASHED_BYTES {
        return read_hash(bucket, key, &file, &stored).await;
    }
    let own_bucket = bucket.clone();
    let own_key = key.as_str().to_owned();
    let task = pando_rpc::spawn(async move {
        let lock = own_bucket.lock_of(&own_key);
        let _turn = lock.lock().await;
        read_hash(&own_bucket, Key::to_read(&own_key)?, &file, &stored).await
    });
    match task.await.unwrap_or_else(|_| Err(Error::changing())) {
        Err(_) if bucket.find(key).await?.attr.tag() != file.tag() => Ok(None),
        outcome => outcome,
    }
}

/// Gives the object of a key its hash, and all headers that were stored with the same content. A large file that changes
/// meanwhile, such as a growing log, gets no hash.
pub(super) async fn add_hash(bucket: &Bucket, key: Key<'_>, mut object: Object) -> Result<Object> {
    for _ in 0..MAX_ATTEMPTS {
        if let Some(hashed) = hash_of(bucket, key, &object).await? {
            return Ok(with_hash(object, hashed));
        }
        let before = std::mem::replace(&mut object, bucket.find(key).await?).attr;
        let is_large = object.attr.size > MAX_HASHED_BYTES;
        let needs_proof = doubtful_encoding(&object).is_some() && !was_written(&before, &object.attr);
        if object.attr.digest.is_some() || is_large && !needs_proof {
            return Ok(object);
        }
    }
    Err(Error::changing())
}

fn with_hash(mut object: Object, Hashed { md5, stamp }: Hashed) -> Object {
    // The first header is that of rclone, and the second one that of s3cmd.
    object.headers.set(&format!("{USER_PREFIX}md5chksum"), BASE64.encode_to_string(md5.bits().to_be_bytes()));
    object.headers.set(&format!("{USER_PREFIX}s3cmd-attrs"), format!("md5:{:032x}", md5.bits()));
    let stored = Headers::decode(&object.xattr);
    if stored.has_stamp(stamp) {
        object.headers.0.extend(stored.0);
    }
    object
}

/// Does as [`Bucket::get`], and gives the object the encoding with which its content was stored.
pub(super) async fn get_with_encoding(
    bucket: &Bucket,
    key: Key<'_>,
    choose: &(dyn Fn(u64) -> Range<u64> + Sync),
) -> Result<(Object, Content)> {
    let mut before = None;
    for _ in 0..MAX_ATTEMPTS {
        let (mut object, content) = bucket.get(key, choose).await?;
        let Some(encoding) = doubtful_encoding(&object) else { return Ok((object, content)) };
        if let Some(hashed) = bucket.known_hash(&object.attr) {
            if Headers::decode(&object.xattr).has_stamp(hashed.stamp) {
                object.headers.set(ENCODING, encoding);
            }
            return Ok((object, content));
        }
        if before.replace(object.attr).is_some_and(|before| was_written(&before, &object.attr)) {
            return Ok((object, content));
        }
        // The hash needs a share of the memory, as the content has.
        drop(content);
        Box::pin(hash_of(bucket, key, &object)).await?;
    }
    Err(Error::changing())
}
