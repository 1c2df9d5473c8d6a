//! Mount of a Pando file system, through FUSE.
//!
//! | module | contents |
//! |---|---|
//! | `mount`, `options` | [`Mount`]: start and end of a mount; its options |
//! | `mounted` | the state that all requests share |
//! | `requests` | the requests of the kernel, from their arrival to their replies |
//! | `handles` | open files and directories |
//! | `kernel_cache` | names, attributes and pages that the kernel keeps (R43, R44) |
//! | `snapshots` | the requests below `.snapshots`, and mounted snapshots (R107, R135) |
//! | [`shared`] | the parts that the file system of a job uses too |
//! | `losses` | the programs and files that fail after lost changes (R141, R167) |
//! | `starters` | the sessions above those that change something (R167) |
//! | `hand_over` | another process continues the mount, for an update or after a crash (R140, R141) |
//! | [`supervisor`] | the process that starts the next one |
//! | `mount_table` | [`MountEntry`]: the mounts of this machine |
//! | `mount_point` | [`MountPoint`]: the unmount; the guard of the directory below a mount |
//! | `disk_cache`, `metrics` | the start of the disk cache; the counters of a mount |
//!
//! Leases and write-back are in [`pando_client::Cache`], and new sessions in [`pando_client::ReconnectingCache`].
//!
//! This crate is internal to Pando: its interface may change in any release.
#![forbid(unsafe_code)]

mod disk_cache;
mod hand_over;
mod handles;
mod kernel_cache;
mod losses;
mod metrics;
mod mount;
mod mount_point;
mod mount_table;
mod mounted;
mod options;
mod requests;
pub mod shared;
mod snapshots;
mod starters;
pub mod supervisor;

pub use hand_over::device::Handshake;
pub use hand_over::kept::KeptMount;
pub use hand_over::link::{Link, Listener};
pub use mount::{Mount, MountError, TakeOver};
pub use mount_point::{MountPoint, unmount};
pub use mount_table::MountEntry;
pub use options::{Frame, IdMap, MountOptions};
pub use pando_disk_cache::MIN_BYTES as MIN_CACHE_DIR_BYTES;
pub use requests::call::stat_process::serve_as_helper;

/// Result of a request of the kernel.
pub type Result<T, E = fuser::Errno> = std::result::Result<T, E>;
