//! The rules for keys and for the names of buckets. They keep each path inside its bucket.

use pando_proto::snapshots::DIRECTORY as SNAPSHOTS;
use pando_proto::{JOBS_PREFIX, MAX_NAME_BYTES, PREFETCH_PREFIX, UPLOADS_PREFIX};

use crate::error::{Code, Result};

pub(crate) const BUCKET_NAME_RULE: &str =
    "the name of a bucket has 3 to 63 lower-case letters, digits, dots and hyphens";
pub(super) const MAX_KEY_BYTES: usize = 1024;
pub(super) const TEMPORARY_PREFIX: &str = ".pando-put-";

/// A checked key. One that ends with a slash stands for a directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key<'a>(pub(super) &'a str);

fn is_internal(name: &str) -> bool {
    [UPLOADS_PREFIX, TEMPORARY_PREFIX, JOBS_PREFIX, PREFETCH_PREFIX].iter().any(|prefix| name.starts_with(prefix))
}

/// Returns true for a name that no listing shows.
pub(super) fn is_hidden(name: &str) -> bool {
    is_internal(name) || name == SNAPSHOTS
}

/// Returns true for a name that S3 allows for a bucket.
pub(crate) fn is_bucket_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    (3..=63).contains(&name.len()) && name.split('.').all(is_label) && name.parse::<std::net::Ipv4Addr>().is_err()
}

impl<'a> Key<'a> {
    /// Checks the key of a read. One that no file can have is missing, so that a cache sees a miss and not an error.
    pub fn to_read(text: &'a str) -> Result<Self> {
        Self::parse(text).map_err(|error| match error.code {
            Code::AccessDenied => error,
            _ => Code::NoSuchKey.because(error.message),
        })
    }

    fn parse(text: &'a str) -> Result<Self> {
        for name in text.strip_suffix('/').unwrap_or(text).split('/') {
            if name.len() > MAX_NAME_BYTES || text.len() > MAX_KEY_BYTES {
                return Err(
                    Code::KeyTooLongError.because("a key has up to 1,024 bytes, and up to 255 between two slashes")
                );
            }
            if matches!(name, "" | "." | "..") || name.contains('\0') {
                return Err(Code::InvalidArgument
                    .because("a key is a path: it has no leading or double slash, no NUL, and no name `.` or `..`"));
            }
            if is_internal(name) {
                return Err(Code::AccessDenied.because(
                    "Pando uses the names `.pando-s3*`, `.pando-put-*`, `.pando-jobs-*` and `.pando-prefetch-*`: choose another key",
                ));
            }
        }
        Ok(Self(text))
    }

    pub fn to_write(text: &'a str) -> Result<Self> {
        if text.split('/').any(|name| name == SNAPSHOTS) {
            return Err(Code::AccessDenied.because("`.snapshots` is read-only: choose another key"));
        }
        Self::parse(text)
    }

    pub fn is_directory(self) -> bool {
        self.0.ends_with('/')
    }

    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the directories above the key, from its parent up. The bucket is not among them.
    pub(super) fn parents(self) -> Vec<&'a str> {
        self.0.trim_end_matches('/').rmatch_indices('/').map(|(at, _)| &self.0[..at]).collect()
    }
}
