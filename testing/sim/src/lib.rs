//! Simulator: runs the whole cluster with a simulated network, clock and disk. One seed decides everything.
//!
//! | module | content |
//! |---|---|
//! | [`cluster`] | the hosts of a run, and the run itself |
//! | `isolation` | the thread of a run, and the panics of its tasks |
//! | [`script`] | tests in which a few clients follow a script |
//! | [`faults`] | faults, and the times when they begin and end |
//! | `admin` | an administrator who splits, moves and merges subtrees during the run |
//! | [`load`] | clients that work in their own directories |
//! | `contention` | clients that work on the same names |
//! | [`mount`], [`machine`] | clients with leases and a model of the kernel, each on its own host |
//! | [`cache_disk`] | the disk cache that such clients share |
//! | [`mount_load`] | mounts and a plain client that take turns in the same trees |
//! | [`snapshot_load`] | a writer, and a client that makes, reads and removes snapshots and clones of its tree |
//! | `tree` | the model of a tree, for both of these loads |
//! | `dying_client` | a client that crashes with open files |
//! | `duplicates` | requests that arrive a second time, late |
//! | [`model`], [`history`], `verify` | checks: file contents, linearizability, records and objects |
//! | [`host_control`], `process`, `net`, [`disk`] | the simulated machine: freezes, clocks, connections, power cuts |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![cfg(feature = "simulator")]
#![forbid(unsafe_code)]

mod admin;
mod bucket;
pub mod cache_disk;
pub mod cluster;
mod contention;
pub mod disk;
mod duplicates;
mod dying_client;
pub mod faults;
pub mod host_control;
mod isolation;
pub mod load;
pub mod machine;
pub mod model;
pub mod mount;
pub mod mount_load;
mod net;
mod process;
pub mod script;
mod shared_state;
pub mod snapshot_load;
mod tree;
mod verify;

pub use pando_test_support::history;
