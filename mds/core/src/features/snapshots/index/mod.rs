//! The index of a directory in a snapshot. A clone derives its entries from it, and stores none for a read (R126, R127).
//!
//! Each directory has a *head* with its totals, and *pages* with its entries. A cloned directory takes one *range* of inode
//! numbers for all its descendants. The ranges of its subdirectories come first, and the numbers of its entries last:
//!
//! ```text
//! /      | range of a        | a | f | g |
//! /a     | range of b | b | h |
//! /a/b   | i  |  j    |
//! ```
//!
//! | file | contents |
//! |---|---|
//! | this one | the keys, and the rule for which clones may use an index |
//! | `build` | [`Indexer`]: the walk that writes an index |
//! | `read` | the derived inodes, by name and by number |
//! | `cache` | [`IndexCache`]: the records that the clones of a rank share |
//!
//! `view/derived.rs` decides whether a derived inode still exists, and stores it before a change.

mod build;
mod cache;
mod read;

use pando_proto::Ino;
use pando_proto::acl::ACCESS_XATTR;
use pando_proto::mds::{IndexHead, Origin, Taker};

pub use self::build::Indexer;
pub use self::cache::{IndexCache, SharedBody};
pub(super) use self::read::{DerivedDir, IndexRead, copy_of_entry};
pub use self::read::{NamesRead, derive_inodes, read_head};
use super::copy_for;
use super::places::is_limited;
use crate::store::inode::Inode;
use crate::store::records::{IndexedDir, Key};

/// Samples in one head.
const MAX_SAMPLES: usize = 32;

impl IndexedDir {
    /// Returns the directory whose entries an origin stands for.
    pub fn of(origin: &Origin, loss_number: u64) -> Self {
        Self { snapshot: origin.snapshot, loss_number, dir: Ino(origin.ino) }
    }

    /// Returns the key of the head.
    pub fn head(self) -> Key {
        Key::Index(self, 0)
    }

    /// Returns the key of the page with this position in the head.
    fn page(self, position: usize) -> Key {
        Key::Index(self, position as u64 + 1)
    }
}

/// Returns true if a clone by these users gets each descendant of a directory. Only then do the counts of entries in the
/// index hold for the clone.
pub(super) fn admits(head: &IndexHead, takers: &[Taker]) -> bool {
    if head.is_unusable || head.has_outside_links && takers.iter().any(is_limited) {
        return false;
    }
    takers.is_empty()
        || !head.has_unsampled && head.samples.iter().all(|sample| copy_for(takers, sample.clone()).is_some())
}

/// Adds those fields of an inode to a head by which [`copy_for`] may leave it out.
fn add_sample(head: &mut IndexHead, inode: &Inode) {
    let sample = Inode {
        kind: inode.kind,
        mode: inode.mode & 0o777,
        uid: inode.uid,
        gid: inode.gid,
        device: inode.device.min(1),
        xattrs: inode.xattrs.iter().filter(|xattr| xattr.name == ACCESS_XATTR).cloned().collect(),
        ..Inode::default()
    };
    if head.samples.contains(&sample) {
        return;
    }
    if head.samples.len() < MAX_SAMPLES {
        head.samples.push(sample);
    } else {
        head.has_unsampled = true;
    }
}
