//! Inline limits of directories that earlier operations have found.

use pando_proto::{AUTOMATIC_INLINE_LIMIT, Ino, SubtreeId};
use rustc_hash::FxHashMap;

use crate::inline::automatic_limit::AutomaticLimits;

/// Largest number of directories whose limit in force is remembered.
const MAX_KNOWN_DIRECTORIES: usize = 256;

/// Inline limit that was set on a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryLimit {
    /// Largest inline body in bytes, or [`AUTOMATIC_INLINE_LIMIT`].
    pub bytes: u64,
    /// Directory on which the limit was set.
    pub directory: Ino,
}

/// Inline limits that the roots of child subtrees inherit. `None`: no directory above has a limit.
pub type InheritedLimits = Vec<(SubtreeId, Option<DirectoryLimit>)>;

/// Results of earlier searches for limits.
#[derive(Debug, Default)]
pub(crate) struct InlineLimits {
    /// Limits that directories have or inherit. `None`: no directory above has one.
    pub known: FxHashMap<Ino, Option<DirectoryLimit>>,
    /// Rises when a limit, or the place of a directory, has changed.
    pub version: u64,
    /// Limits that this subtree chooses.
    pub automatic: AutomaticLimits,
    /// A directory with an automatic limit was seen, so that files have to be counted.
    pub has_automatic: bool,
}

impl InlineLimits {
    pub fn add(&mut self, dir: Ino, limit: Option<DirectoryLimit>) {
        if self.known.len() >= MAX_KNOWN_DIRECTORIES {
            self.known.clear();
        }
        self.has_automatic |= limit.is_some_and(|limit| limit.bytes == AUTOMATIC_INLINE_LIMIT);
        self.known.insert(dir, limit);
    }

    /// The limit in bytes. `cluster` is the setting of the cluster.
    pub fn bytes(&self, limit: Option<DirectoryLimit>, cluster: u64) -> u64 {
        match limit {
            Some(limit) if limit.bytes == AUTOMATIC_INLINE_LIMIT => {
                self.automatic.bytes(limit.directory).unwrap_or(cluster)
            }
            Some(limit) => limit.bytes,
            None => cluster,
        }
    }

    /// Forgets all results, because a limit or the place of a directory has changed.
    pub fn changed(&mut self) {
        self.known.clear();
        self.version += 1;
    }
}
