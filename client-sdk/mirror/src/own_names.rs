//! [`OwnNames`]: the temporary names that a round uses at the target. A repeated round recognizes them (R147).

use std::cell::Cell;

use bytes::Bytes;
use pando_cluster_map::mirrors::Mark;
use pando_proto::mds::Attr;
use pando_proto::random::mix;

use crate::entry::Entry;

/// The mode of a new inode until it has its attributes. The sticky bit is of no use on a private inode.
pub(crate) const UNFINISHED_MODE: u32 = 0o1000;

pub(crate) fn is_unfinished(attr: &Attr) -> bool {
    attr.mode & 0o1777 == UNFINISHED_MODE && attr.uid == 0
}

/// Returns a text that changes when somebody writes to a file.
fn fingerprint(attr: &Attr) -> String {
    format!("{:016x}", mix(mix(attr.size) ^ attr.mtime.cast_unsigned()))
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
        Self { prefix: format!(".pando-mirror-{}-", state.millis), attempt, count: Cell::new(0) }
    }

    pub fn prefix(&self) -> Bytes {
        self.prefix.clone().into()
    }

    /// Returns the name of the directory in the top through which other directories move.
    pub fn work_dir(&self) -> Bytes {
        format!("{}{}", self.prefix, self.attempt).into()
    }

    /// Returns a new name that only these files get.
    pub fn for_files(&self, files: &[&Entry]) -> Bytes {
        let fingerprints = Vec::from_iter(files.iter().map(|file| fingerprint(&file.attr))).join("-");
        format!("{}{}-{}-{fingerprints}", self.prefix, self.attempt, self.count.replace(self.count.get() + 1)).into()
    }

    /// Returns true if an earlier attempt has left an entry, and nobody has written to it.
    pub fn is_leftover(&self, entry: &Entry) -> bool {
        let Some(rest) = entry.name().strip_prefix(self.prefix.as_bytes()) else { return false };
        let is_named = rest.split(|byte| *byte == b'-').any(|part| part == fingerprint(&entry.attr).as_bytes());
        !entry.is_file() || is_unfinished(&entry.attr) || is_named
    }
}
