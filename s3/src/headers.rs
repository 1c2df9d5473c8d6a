//! [`Headers`]: the headers that an object or an upload keeps in its extended attribute.

use std::collections::BTreeMap;

use pando_client::{Digest, PutOptions};
use pando_proto::mds::Attr;

use crate::error::{Code, Result};

/// The extended attribute. It has a line `name: value` for each header.
pub(crate) const XATTR: &str = "user.s3";
pub(crate) const USER_PREFIX: &str = "x-amz-meta-";
pub(crate) const CHECKSUM_PREFIX: &str = "x-amz-checksum-";
pub(crate) const ENCODING: &str = "content-encoding";
/// The line that ties some headers to a content. A write through a mount keeps the attribute, and so does `cp -a`.
const STAMP: &str = "stamp";
/// The line with the size of an encoded content. A file of another size has surely changed, so it needs no hash.
const ENCODED_SIZE: &str = "encoded-size";
/// The user metadata in which sync tools keep the time or the hash of a content.
const OF_CONTENT: [&str; 7] = ["mtime", "ctime", "md5chksum", "md5", "sha256", "s3cmd-attrs", "mc-attrs"];
const STANDARD: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];
const MAX_USER_BYTES: usize = 2 << 10;
const MAX_BYTES: usize = 8 << 10;

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Headers(pub BTreeMap<String, String>);

/// Returns true for a header that a client may store. A mount can write others into the attribute.
pub(crate) fn is_of_client(name: &str) -> bool {
    STANDARD.contains(&name) || name.starts_with(USER_PREFIX)
}

fn describes_content(name: &str) -> bool {
    name == ENCODING
        || name.starts_with(CHECKSUM_PREFIX)
        || name.strip_prefix(USER_PREFIX).is_some_and(|rest| OF_CONTENT.contains(&rest))
}

pub(crate) fn stamp_of(attr: &Attr) -> Digest {
    attr.digest.unwrap_or_else(|| Digest::of_numbers(attr.size, attr.mtime.cast_unsigned()))
}

impl Headers {
    /// Takes the headers of a request that describe its object.
    pub fn of_client<'a>(all: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut headers = Self::default();
        for (name, value) in all.into_iter().filter(|(name, _)| is_of_client(name)) {
            headers.set(name, value);
        }
        // The chunks belong to the request, and not to the object.
        if let Some(encodings) = headers.0.remove(ENCODING) {
            let kept = Vec::from_iter(encodings.split(',').filter(|it| it.trim() != "aws-chunked")).join(",");
            if !kept.is_empty() {
                headers.set(ENCODING, kept.trim());
            }
        }
        let of_user =
            headers.iter().filter_map(|(name, value)| Some(name.strip_prefix(USER_PREFIX)?.len() + value.len()));
        if of_user.sum::<usize>() > MAX_USER_BYTES || headers.encode().len() > MAX_BYTES {
            return Err(
                Code::MetadataTooLarge.because("an object has up to 2 KiB of user metadata, and 8 KiB of headers")
            );
        }
        Ok(headers)
    }

    pub fn decode(xattr: &[u8]) -> Self {
        let text = String::from_utf8_lossy(xattr);
        let fields = text.lines().filter_map(|line| line.split_once(": "));
        Self(fields.map(|(name, value)| (name.into(), value.into())).collect())
    }

    fn encode(&self) -> String {
        self.iter().filter(|(name, _)| *name != STAMP).flat_map(|(name, value)| [name, ": ", value, "\n"]).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        self.0.insert(name.to_owned(), value.into());
    }

    /// Notes the size of a new content, if that has an encoding.
    pub fn note_size(&mut self, size: u64) {
        if self.get(ENCODING).is_some() {
            self.set(ENCODED_SIZE, size.to_string());
        }
    }

    /// Returns false if the headers were stored with a content of another size.
    pub fn may_have_size(&self, size: u64) -> bool {
        self.get(ENCODED_SIZE).is_none_or(|text| text.parse() == Ok(size))
    }

    /// Returns the options that store the headers with a digest.
    pub fn to_options(&self, digest: Digest) -> PutOptions {
        let options = PutOptions::default().digest(digest);
        if self.0.is_empty() { options } else { options.xattr(XATTR, self.to_xattr(digest)) }
    }

    pub fn to_xattr(&self, stamp: Digest) -> String {
        let text = self.encode();
        if self.iter().any(|(name, _)| describes_content(name)) {
            format!("{text}{STAMP}: {:x}\n", stamp.low)
        } else {
            text
        }
    }

    /// Returns true if the headers were stored with the content that has this stamp.
    pub fn has_stamp(&self, stamp: Digest) -> bool {
        self.get(STAMP).is_some_and(|text| u64::from_str_radix(text, 16) == Ok(stamp.low))
    }

    /// Reads the headers of a file, without those that describe an earlier content.
    pub fn of_file(attr: &Attr, xattr: &[u8]) -> Self {
        let mut headers = Self::decode(xattr);
        if !headers.has_stamp(stamp_of(attr)) {
            // Release 0.5 has stored an encoding without a stamp.
            let is_unstamped = headers.get(STAMP).is_none();
            headers.0.retain(|name, _| !describes_content(name) || is_unstamped && name == ENCODING);
        }
        headers
    }
}
