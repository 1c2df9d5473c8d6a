//! Namespace of one subtree as pure data: operations, cache and commit order.
//!
//! The crate does no I/O, and gets time as an argument. The shell in `mds/` drives it; [`api`] lists the steps of an
//! operation.
//!
//! | folder or file | contents |
//! |---|---|
//! | `namespace` | the state of a subtree, and the calls of the shell |
//! | `store/` | records and inodes, and the order of their commits |
//! | `cache/` | the LRU cache: inodes, names and bodies in memory, with one budget |
//! | `inline/` | the bodies of small files, and their limits |
//! | `files/` | the contents of files, and open files |
//! | `ops/`, `operation/` | the operations, one file for each; what they share |
//! | `leases/` | leases of clients: the table of a rank, the copy of a client, the log between them |
//! | `subtree/` | borders, splits, merges, moves and transactions |
//! | `features/` | snapshots, clones, trashes, expiry, usage and repair, which stand on all the rest |
//!
//! Access times change only when a client sets them. So a read never writes, and is answered at once.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod api;
mod cache;
mod config;
mod features;
mod files;
mod inline;
pub mod leases;
mod namespace;
mod operation;
mod ops;
mod store;
mod subtree;

pub use cache::delta::CacheDelta;
pub use config::Config;
pub use features::pacer::Pacer;
pub use features::{check, clones, excerpt, expiry, repair, restore, snapshots, sweep, trash, usage};
pub use files::data::outranks;
pub use files::object_history;
pub use inline::known_limits::{DirectoryLimit, InheritedLimits};
pub use inline::placement::{Placement, stored_body};
pub use inline::spill::SpillContent;
pub use namespace::Namespace;
pub use ops::create::spread_shard;
pub use store::inode::counted_size;
pub use store::{pipeline, records};
pub use subtree::bounds::{SubtreeBounds, SubtreeIndex};
pub use subtree::cross_subtree;
pub use subtree::deal::{Divisible, Piece};
pub use subtree::export::{DeltaSlices, Export};
pub use subtree::merge::Merging;
pub use subtree::split::Splitting;
