//! Inline limits of directories where they differ from the setting of the cluster. They say which files the client can
//! write with one request.
//!
//! An entry may be out of date. The client then needs more requests for one file, and the answer corrects the entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::path::Checked;

/// Largest number of remembered directories. When there are more, all are forgotten.
const MAX_DIRECTORIES: usize = 1024;

/// Limits in bytes, by directory: the inode number where the path begins, and the path from there.
#[derive(Default)]
pub(crate) struct InlineLimits(Mutex<BTreeMap<(u64, Bytes), u64>>);

impl InlineLimits {
    /// The limit for a file, if its directory has another one than the cluster.
    pub fn get(&self, file: &Checked) -> Option<u64> {
        let limits = self.0.lock();
        if limits.is_empty() { None } else { limits.get(&file.directory()).copied() }
    }

    /// Remembers the limit that a rank has named for a file. `cluster` is the setting of the cluster.
    pub fn learn(&self, file: &Checked, limit: u64, cluster: u64) {
        let mut limits = self.0.lock();
        if limit == cluster {
            if !limits.is_empty() {
                limits.remove(&file.directory());
            }
            return;
        }
        if limits.len() >= MAX_DIRECTORIES {
            limits.clear();
        }
        let (base, path) = file.directory();
        limits.insert((base, Bytes::copy_from_slice(&path)), limit);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_limit_is_known_for_all_files_of_its_directory() {
        let limits = InlineLimits::default();
        let file = |path: &str| crate::path::check(Path::new(path)).unwrap();
        limits.learn(&file("/a/b/one"), 100, 4096);
        limits.learn(&file("top"), 200, 4096);
        let known = |path: &str| limits.get(&file(path));
        assert_eq!(
            [known("a/b/two"), known("/top2"), known("/a/one"), known("/a/b/c/d")],
            [Some(100), Some(200), None, None]
        );
        limits.learn(&file("/a/b/two"), 4096, 4096);
        assert_eq!(known("/a/b/one"), None);
        for number in 0..2 * MAX_DIRECTORIES {
            limits.learn(&file(&format!("/{number}/f")), 1, 4096);
        }
        assert!(limits.0.lock().len() <= MAX_DIRECTORIES);
    }
}
