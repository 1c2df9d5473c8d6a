//! Digests, tags and conditions (R148).

use crate::mds::put_file_request::Content;
use crate::mds::{Attr, Condition, Digest, PutFileRequest};
use crate::random::mix;

impl Digest {
    /// The mark of a directory that exists only for the S3 keys below it (R149).
    pub const IMPLICIT: Self = Self::new(0, u32::MAX);

    /// Returns the digest with these bits.
    pub const fn new(bits: u128, parts: u32) -> Self {
        Self { high: (bits >> 64) as u64, low: bits as u64, parts }
    }

    /// Returns a digest that differs for each pair of numbers. It has one part, so nobody takes it for an MD5.
    pub fn of_numbers(one: u64, other: u64) -> Self {
        let low = mix(one) ^ other;
        Self { high: mix(low) ^ one, low, parts: 1 }
    }

    /// Returns the 128 bits.
    pub fn bits(self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }
}

impl Attr {
    /// Returns a value that changes with each change of the content: the digest, or else a hash of the number and the
    /// version of an inode that had the same content.
    pub fn tag(&self) -> Digest {
        let or = |kept, own| if kept == 0 { own } else { kept };
        self.digest
            .unwrap_or_else(|| Digest::of_numbers(or(self.tag_ino, self.ino), or(self.tag_version, self.version)))
    }
}

impl Condition {
    /// The name is free.
    pub const ABSENT: Self = Self { exists: false, tag: None };
    /// The name exists.
    pub const PRESENT: Self = Self { exists: true, tag: None };

    /// Returns the condition that a name leads to an inode with this tag.
    pub const fn tagged(tag: Digest) -> Self {
        Self { exists: true, tag: Some(tag) }
    }
}

impl PutFileRequest {
    /// Returns the bytes of the body and of the extended attributes.
    pub fn data_bytes(&self) -> usize {
        let body =
            if let Some(Content::Data(data) | Content::LinkTarget(data)) = &self.content { data.len() } else { 0 };
        let xattrs = self.xattrs.iter().chain(self.copy.iter().flat_map(|attributes| &attributes.xattrs));
        body + xattrs.map(|it| size_of_val(it) + it.name.len() + it.value.len()).sum::<usize>()
    }
}
