//! [`OwnNames`]: the temporary names that a round uses at the target. A repeated round recognizes them (R147).

use std::cell::Cell;

use bytes::Bytes;
use pando_client::internal::copy;
use pando_cluster_map::mirrors::Mark;
use pando_proto::mds::{Attr, Digest};
use pando_proto::random::mix;

use crate::entry::Entry;
use crate::error::Result;
use crate::transfer::Transfer;

pub(crate) const PREFIX: &str = ".pando-mirror-";

/// Returns true for a copy that a round has left without its attributes. Root gives these no permissions at all.
pub(crate) fn is_unfinished(attr: &Attr) -> bool {
    copy::is_unfinished(attr) && attr.mode & 0o700 == 0 && attr.uid == 0
}

/// A fact about a file that each write changes, also one that keeps the size and the time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proof {
    /// The entry has no bytes that can be read.
    Empty,
    Digest(Digest),
    Version(u64),
    /// A hash of the bytes.
    Hash(u64),
}

impl Proof {
    /// Returns the cheapest proof for a file in a snapshot of the target.
    pub async fn of(transfer: &Transfer, file: &Entry) -> Result<Self> {
        Ok(match (file.attr.digest, file.own_version()) {
            _ if file.bytes() == 0 || file.is_lost() => Self::Empty,
            (Some(digest), _) => Self::Digest(digest),
            (_, Some(version)) => Self::Version(version),
            _ => Self::by_reading(transfer, file).await?,
        })
    }

    pub async fn by_reading(transfer: &Transfer, file: &Entry) -> Result<Self> {
        match async { transfer.hash(&file.open().await?).await }.await {
            Err(error) if error.is_damage() => Ok(Self::Empty),
            hash => hash.map(Self::Hash),
        }
    }

    /// Returns the part of a temporary name that stands for a file.
    fn fingerprint(self, attr: &Attr) -> String {
        let fact = match self {
            Self::Empty => u64::MAX,
            Self::Digest(digest) => mix(digest.high) ^ digest.low,
            Self::Version(number) | Self::Hash(number) => number,
        };
        format!("{:016x}", mix(mix(mix(attr.size) ^ attr.mtime.cast_unsigned()) ^ fact))
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct OwnNames {
    /// The start of the names of all attempts of the round.
    prefix: String,
    /// The number of the target's snapshot from which this attempt starts.
    attempt: u32,
    count: Cell<u64>,
}

impl OwnNames {
    pub fn new(state: Mark, attempt: u32) -> Self {
        Self { prefix: format!("{PREFIX}{}-", state.millis), attempt, count: Cell::new(0) }
    }

    /// Returns the name of the directory in the top through which other directories move.
    pub fn work_dir(&self) -> Bytes {
        format!("{}{}", self.prefix, self.attempt).into()
    }

    /// Returns a new name that only these files get.
    pub fn for_files(&self, files: &[(&Entry, Proof)]) -> Bytes {
        let fingerprints = Vec::from_iter(files.iter().map(|(file, proof)| proof.fingerprint(&file.attr))).join("-");
        format!("{}{}-{}-{fingerprints}", self.prefix, self.attempt, self.count.replace(self.count.get() + 1)).into()
    }

    /// Returns true if an earlier attempt has left an entry, and nobody has written to it.
    pub async fn is_leftover(&self, transfer: &Transfer, entry: &Entry) -> Result<bool> {
        let Some(rest) = entry.name().strip_prefix(self.prefix.as_bytes()) else { return Ok(false) };
        let is_named = |proof: Proof| {
            rest.split(|byte| *byte == b'-').any(|part| part == proof.fingerprint(&entry.attr).as_bytes())
        };
        // The file may have had one rename. A write that restores the time takes two versions.
        let versions = entry.own_version().into_iter().flat_map(|version| [version, version.saturating_sub(1)]);
        let mut proofs = versions.map(Proof::Version).chain(entry.attr.digest.map(Proof::Digest)).chain([Proof::Empty]);
        Ok(!entry.is_file()
            || is_unfinished(&entry.attr) && entry.attr.digest.is_some()
            || proofs.any(is_named)
            || is_named(Proof::by_reading(transfer, entry).await?))
    }
}
