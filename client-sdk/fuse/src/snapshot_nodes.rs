//! The inodes below `.snapshots` that the kernel has (R107). Their numbers lead nowhere, so the mount keeps their paths.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use pando_client::SnapshotPath;
use parking_lot::Mutex;

/// An inode that the kernel has.
struct Node {
    path: SnapshotPath,
    /// The directory in which the inode was found last.
    parent: u64,
    /// The lookups that the kernel has not forgotten.
    lookups: u64,
}

/// See the [module](self).
#[derive(Default)]
pub struct SnapshotNodes(Mutex<HashMap<u64, Node>>);

impl SnapshotNodes {
    /// Counts a lookup. A file with several names gets the last path, which its present user has walked.
    pub fn add(&self, ino: u64, parent: u64, path: SnapshotPath) {
        let mut nodes = self.0.lock();
        let lookups = nodes.get(&ino).map_or(0, |node| node.lookups) + 1;
        nodes.insert(ino, Node { path, parent, lookups });
    }

    pub fn forget(&self, ino: u64, lookups: u64) {
        let mut nodes = self.0.lock();
        if let Entry::Occupied(mut node) = nodes.entry(ino) {
            node.get_mut().lookups = node.get().lookups.saturating_sub(lookups);
            if node.get().lookups == 0 {
                node.remove();
            }
        }
        if nodes.len() < nodes.capacity() / 8 {
            nodes.shrink_to_fit();
        }
    }

    /// Returns the path of an inode, and the number of its directory.
    pub fn get(&self, ino: u64) -> Option<(SnapshotPath, u64)> {
        self.0.lock().get(&ino).map(|node| (node.path.clone(), node.parent))
    }
}
