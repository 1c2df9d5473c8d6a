//! The MD5 of a file from a mount, which its ETag does not show. Sync tools that find no hash compare only sizes.

use base64_simd::STANDARD as BASE64;
use futures_util::TryStreamExt as _;
use pando_proto::mds::Attr;
use s3s::crypto::{Checksum as _, Md5};

use super::payload::to_digest;
use crate::error::{Error, Result};
use crate::headers::{ENCODING, Headers, USER_PREFIX};
use crate::store::{Bucket, Key, Object};

/// A larger file is not read for its hash, because most clients send a HEAD before they read a range.
const MAX_HASHED_BYTES: u64 = 4 << 20;

pub(super) fn is_hashable(attr: &Attr) -> bool {
    attr.digest.is_none() && attr.size <= MAX_HASHED_BYTES
}

/// Reads the object of a key. Its headers then have its hash, and all that were stored with the same content.
pub(super) async fn find_hashed(bucket: &Bucket, key: Key<'_>) -> Result<Object> {
    let (mut object, content) = bucket.get(key, &|size| 0..if size <= MAX_HASHED_BYTES { size } else { 0 }).await?;
    if !is_hashable(&object.attr) {
        return Ok(object);
    }
    let mut md5 = Md5::new();
    let mut pieces = content.pieces(MAX_HASHED_BYTES);
    while let Some(piece) = pieces.try_next().await? {
        md5.update(&piece);
    }
    let digest = to_digest(md5, 0);

    // The first header is that of rclone, and the second one that of s3cmd.
    object.headers.set(&format!("{USER_PREFIX}md5chksum"), BASE64.encode_to_string(digest.bits().to_be_bytes()));
    object.headers.set(&format!("{USER_PREFIX}s3cmd-attrs"), format!("md5:{:032x}", digest.bits()));
    let stored = Headers::decode(&object.xattr);
    if stored.has_stamp(digest) {
        object.headers.0.extend(stored.0);
    }
    Ok(object)
}

/// Gives an object the encoding with which its content was stored. After `cp -a` or a restore, only the hash shows that the
/// content is still the same.
pub(super) async fn recover_encoding(bucket: &Bucket, key: Key<'_>, object: &mut Object) -> Result<()> {
    if is_hashable(&object.attr)
        && object.headers.get(ENCODING).is_none()
        && Headers::decode(&object.xattr).get(ENCODING).is_some()
    {
        let hashed = Box::pin(find_hashed(bucket, key)).await?;
        if hashed.attr.tag() != object.attr.tag() {
            return Err(Error::changing());
        }
        if let Some(encoding) = hashed.headers.get(ENCODING) {
            object.headers.set(ENCODING, encoding);
        }
    }
    Ok(())
}
