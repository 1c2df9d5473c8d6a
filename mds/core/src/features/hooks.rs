//! The one place through which the namespace calls its features. No other file outside this folder names a feature.

use pando_proto::Ino;
use pando_proto::mds::{ListClonesRequest, SetExpiryRequest};

use super::snapshots::{SnapshotChange, SnapshotPath};
use super::trash::TrashRead;
use super::usage::UsageRead;

// The operations of the features.
pub(crate) use super::clones::{clone_state, clone_tree};
pub(crate) use super::expiry::ops as expiry;
pub(crate) use super::snapshots::{lend, ops as snapshots};
pub(crate) use super::trash::ops as trash;
pub(crate) use super::usage::ops as usage;

// A path is followed, or a directory gets new data.
pub(crate) use super::clones::is_temporary_clone;
pub(crate) use super::clones::old_trees::{check_living, check_living_file, check_splittable};
pub(crate) use super::clones::replacement::{admit_clearing, check_cleared, uncleared_root};
pub(crate) use super::excerpt::MAX_DEPTH as MAX_READ_DEPTH;
pub(crate) use super::snapshots::check_way;

// A name or an attribute is removed.
pub(crate) use super::clones::clone_tree::{await_open_files, may_discard};
pub(crate) use super::clones::replacement::remove_remains;
pub(crate) use super::repair::{LOST_BYTES_XATTR, lost_parts};
pub(crate) use super::trash::{extend_retention, keep_foreign_name, keep_name, note_remover, retention, save_inode};

// An operation has succeeded, and its change is made.
pub(crate) use super::clones::{changed_records, follow_rename, is_renamed};
pub(crate) use super::snapshots::keep_for_writer;
pub(crate) use super::usage::Ledger;

/// The work that answers an operation whose directory and permissions the namespace has checked. It needs the cluster map, or
/// records that no cache holds.
#[derive(Debug)]
pub enum Task {
    /// The path of a read leads into `.snapshots` (R107).
    ReadSnapshot(SnapshotPath),
    /// So does that of a `ListChanges`, which reads all shards (R145).
    ListChanges(SnapshotPath),
    /// So does that of a `ListTree`. With the flag, it waits for the index (R157).
    ListTree(SnapshotPath, bool),
    /// The snapshots of the subtree's root.
    ListSnapshots,
    /// A change of the snapshots of a directory (R105).
    ChangeSnapshots(SnapshotChange),
    /// The clones below a directory (R128).
    ListClones(ListClonesRequest, Ino),
    /// The usage of a directory (R96).
    ReadUsage(UsageRead),
    /// Entries of a trash (R99).
    ReadTrash(TrashRead),
    /// The expiry rule of a directory (R164).
    GetExpiry(Ino),
    /// A change of that rule.
    SetExpiry(SetExpiryRequest, Ino),
}
