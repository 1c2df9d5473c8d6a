//! ETags, times, and the conditions on them.

use std::time::{Duration, UNIX_EPOCH};

use pando_client::{Condition, Digest};
use pando_proto::mds::Attr;
use s3s::dto::{ETag, Timestamp, TimestampFormat};

use super::calls::Call;
use super::guard::unsupported;
use crate::error::{Code, Error, Result};
use crate::store::{Bucket, Key, Object};

/// The tag for a text that is no ETag of the gateway. No object has it.
const FOREIGN: Digest = Digest::new(1, u32::MAX);

pub(super) fn etag_of(attr: &Attr) -> Option<ETag> {
    let tag = attr.tag();
    Some(ETag::Strong(match tag.parts {
        0 => format!("{:032x}", tag.bits()),
        parts => format!("{:032x}-{parts}", tag.bits()),
    }))
}

pub(super) fn parse_etag(text: &str) -> Digest {
    let text = text.trim().trim_matches('"');
    let (bits, parts) = text.split_once('-').unwrap_or((text, "0"));
    match (u128::from_str_radix(bits, 16), parts.parse()) {
        (Ok(bits), Ok(parts)) => Digest::new(bits, parts),
        _ => FOREIGN,
    }
}

/// Returns a time in whole seconds, as HTTP has them.
pub(super) fn time_of(nanos: i64) -> Option<Timestamp> {
    Some((UNIX_EPOCH + Duration::from_secs(Duration::from_nanos(nanos.max(0).cast_unsigned()).as_secs())).into())
}

pub(super) fn matching(etag: &str) -> Condition {
    if etag.trim_matches('"') == "*" { Condition::PRESENT } else { Condition::tagged(parse_etag(etag)) }
}

fn is_among(attr: &Attr, etags: &str) -> bool {
    etags.split(',').any(|it| it == "*" || parse_etag(it.trim().trim_start_matches("W/")) == attr.tag())
}

/// Returns the condition of a change, for the rank.
pub(super) async fn of_change(call: &Call, bucket: &Bucket, key: Key<'_>) -> Result<Option<Condition>> {
    match (call.header("if-match"), call.header("if-none-match")) {
        _ if call.header("if-unmodified-since").is_some() => Err(unsupported("If-Unmodified-Since for a change")),
        (etag, None) => Ok(etag.map(matching)),
        (None, Some("*" | "\"*\"")) => Ok(Some(Condition::ABSENT)),
        // The rank knows no inequality. So it has to find the key as it is now.
        (None, Some(etag)) => match Box::pin(bucket.find(key)).await {
            Err(error) if error.code == Code::NoSuchKey => Ok(Some(Condition::ABSENT)),
            Ok(found) if is_among(&found.attr, etag) => Err(Error::failed_condition()),
            found => Ok(Some(Condition::tagged(found?.attr.tag()))),
        },
        _ => Err(unsupported("If-Match together with If-None-Match")),
    }
}

/// Checks the conditions of a read, whose headers have a prefix for a copy. Returns false if the client has the object.
pub(super) fn is_modified(call: &Call, prefix: &str, object: &Object) -> Result<bool> {
    let header = |name: &str| {
        let found = call.headers.keys().find(|it| it.as_str().strip_prefix(prefix) == Some(name))?;
        call.header(found.as_str())
    };
    let matches = |list| is_among(&object.attr, list);
    let is_older = |text| Some(time_of(object.modified)? <= Timestamp::parse(TimestampFormat::HttpDate, text).ok()?);
    // An ETag overrules a time.
    let is_known = |etag, time| header(etag).map(matches).or_else(|| header(time).and_then(is_older));
    if is_known("if-match", "if-unmodified-since") == Some(false) {
        return Err(Error::failed_condition());
    }
    Ok(is_known("if-none-match", "if-modified-since") != Some(true))
}
