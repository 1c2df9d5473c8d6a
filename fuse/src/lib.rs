//! Mount of a Pando file system, through FUSE.
//!
//! | file | contents |
//! |---|---|
//! | `mount.rs`, `options.rs` | [`Mount`]: start and end of a mount; its options |
//! | `filesystem.rs` | the requests of the kernel, and their replies |
//! | `call.rs` | one request: its user, its thread, its deadline |
//! | `names.rs`, `attributes.rs`, `data.rs`, `locks.rs` | the work of the requests |
//! | `kernel_cache.rs`, `pages.rs` | names, attributes and pages that the kernel keeps (R43, R44) |
//! | `connection.rs` | the session with the cluster, which is replaced when the cluster has ended it |
//! | `files.rs`, `directory.rs` | open files and directories |
//! | `caller.rs` | the process that makes a request: its groups, and whether it was killed |
//! | `convert.rs` | attributes, flags and errors in the form of the kernel |
//!
//! Leases and write-back are in [`pando_client::Cache`].
//!
//! This crate is internal to Pando: its interface may change in any release.
#![forbid(unsafe_code)]

mod attributes;
mod call;
mod caller;
mod connection;
mod convert;
mod data;
mod directory;
mod files;
mod filesystem;
mod kernel_cache;
mod locks;
mod mount;
mod names;
mod options;
mod pages;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use mount::{Mount, MountError};
pub use options::{IdMap, MountOptions};

/// Result of a request of the kernel.
type Result<T, E = fuser::Errno> = std::result::Result<T, E>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Code that runs under these locks cannot panic.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
