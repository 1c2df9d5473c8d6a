//! Namespace of one subtree as pure data: operations, cache and commit order.
//!
//! The crate does no I/O, and gets time as an argument. The shell in `mds/` drives it; [`api`] lists the steps of an
//! operation.
//!
//! | file | contents |
//! |---|---|
//! | `ops/` | the operations, one file for each |
//! | `namespace` | the state of a subtree, and the calls of the shell |
//! | `view`, `outcome` | what an operation reads and stages, and what follows from its result |
//! | `resolve`, `permission`, `acl`, `data` | rules that operations share |
//! | `cache/` | inodes, names and bodies in memory, with one budget |
//! | `subtree_bounds`, `tree`, `locate`, `child_paths` | borders of the subtree, the owner of an inode, and the paths of child subtrees |
//! | `handles`, `object_writers`, `inos`, `block_reason` | open files, the marks of those with writers, free inode numbers, blocked inodes |
//! | `split`, `merge`, `export`, `heat` | the cache during a split, merge or move; load for the balancer |
//! | `cross_subtree/` | operations that change several subtrees |
//! | `leases/` | leases of clients: the table of a rank, the copy of a client, the log between them |
//! | `usage/` | the counted usage of directories |
//! | `trash/` | deletions that a trash keeps, and their entries for a reader |
//! | `snapshots/` | versions of records, the inodes of clones, and answers from a snapshot |
//! | `clones/` | the list of clones, their ends, and the removal after an end |
//! | `sweep/`, `pacer` | what the sweep frees, and in which order; the rests of background jobs |
//! | `pipeline` | the commit order |
//! | `records`, `pool_io` | keys on disk; reads and writes of the metadata pool |
//! | `excerpt` | the records that one read of a snapshot, a trash or the usage has fetched |
//! | `object_history` | the known holes of a file, and the losses that are older than its objects |
//! | `check` | contradictions between records, for `pando fsck` and the simulator |
//! | `repair/` | the plan and the steps of `pando fsck --repair`, and files with lost parts |
//!
//! Access times change only when a client sets them. So a read never writes, and is answered at once.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod acl;
pub mod api;
mod automatic_limit;
mod block_reason;
mod cache;
mod cache_delta;
pub mod check;
mod child_paths;
pub mod clones;
mod config;
pub mod cross_subtree;
mod data;
pub mod excerpt;
pub mod expiry;
mod export;
mod handles;
mod heat;
mod inline_limits;
mod inode;
mod inos;
mod interrupt;
mod known_limits;
pub mod leases;
mod locate;
mod merge;
mod namespace;
pub mod object_history;
mod object_writers;
mod ops;
mod outcome;
mod pacer;
mod permission;
pub mod pipeline;
mod placement;
mod pool_io;
pub mod records;
pub mod repair;
mod resolve;
pub mod restore;
pub mod snapshots;
mod spill;
mod split;
mod subtree_bounds;
pub mod sweep;
pub mod trash;
mod tree;
pub mod usage;
mod view;

pub use cache_delta::CacheDelta;
pub use config::Config;
pub use data::outranks;
pub use export::{DeltaSlices, Export};
pub use inode::counted_size;
pub use known_limits::{DirectoryLimit, InheritedLimits};
pub use merge::Merging;
pub use namespace::Namespace;
pub use ops::create::spread_shard;
pub use pacer::Pacer;
pub use placement::{Placement, stored_body};
pub use spill::SpillContent;
pub use split::Splitting;
pub use subtree_bounds::{SubtreeBounds, SubtreeIndex};
