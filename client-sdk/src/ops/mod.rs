//! Calls on paths, one file for each kind.

mod batch;
mod dir_handle;
mod fixed;
mod inline_limit;
mod metadata;
mod names;
mod put;
mod read_dir;
mod read_write;
mod recursive;
mod snapshot_usage;
mod subtree_room;
mod subtree_root;
mod usage;
mod walk;
mod xattr;

pub use dir_handle::Dir;
pub use metadata::AttributeChanges;
pub use put::PutOptions;
pub use read_dir::{ReadDir, ReadDirOptions};
pub use read_write::{FilePart, FileSource};
pub use snapshot_usage::{KeptSnapshot, SnapshotUsage};
pub use usage::{QuotaChange, QuotaUsage, Usage};
pub use walk::{Visitor, WalkEntry};
pub(crate) use xattr::set_request as set_xattr_request;
