//! Mount of a Pando file system, through FUSE.
//!
//! | file | contents |
//! |---|---|
//! | `mount.rs`, `options.rs` | [`Mount`]: start and end of a mount; its options |
//! | `mount/take_over.rs`, `inherit.rs`, `park.rs`, `gate.rs` | a process continues the mount of another one; that one stops for it (R140) |
//! | `facts.rs`, `crash.rs` | the note about the mount itself; the calls that fail after a crash (R141) |
//! | `kept.rs`, `link.rs`, `device.rs` | the descriptors that keep a mount alive; their transport; `/dev/fuse` past fuser |
//! | `mount_table.rs` | [`MountEntry`]: the mounts of this machine |
//! | `mount_point.rs` | [`MountPoint`]: the unmount; the guard of the directory below a mount |
//! | `filesystem.rs` | the requests of the kernel, and their replies |
//! | `serve.rs` | the run of one request: its thread, its log, its end by a deadline or a signal |
//! | `spin.rs` | the wait for the next request of a busy program |
//! | `read_replies.rs` | the thread that answers a large read |
//! | `names.rs`, `directory.rs`, `attributes.rs`, `data.rs`, `locks.rs`, `space.rs` | the work of the requests |
//! | `snapshots.rs`, `snapshot_nodes.rs` | the requests below `.snapshots`; the inodes there that the kernel has (R107) |
//! | `snapshot_locks.rs`, `frame.rs` | locks there; the directory around the snapshot of a backup |
//! | `snapshot_watch.rs`, `unopened.rs` | the end of a mounted snapshot; its reads without an open (R135) |
//! | `share.rs` | copy_file_range(2) without a copy (R109) |
//! | `appends.rs`, `write_call.rs` | appends that the kernel splits or does not mark; the system call behind them (R90) |
//! | `call.rs`, `caller.rs` | the user of a request; its process, as `/proc` describes it |
//! | `removers.rs` | the process that removes a name, for a restore from the trash (R116) |
//! | `mounted.rs` | the state that all requests share |
//! | `kernel_cache.rs`, `name_table.rs`, `pages.rs` | names, attributes and pages that the kernel keeps (R43, R44) |
//! | `readers.rs` | the threads that may still hold a removed page (R44) |
//! | `shrink.rs` | a file that another client has shortened (R111) |
//! | `moved_dirs.rs` | directories that another client has moved (R112) |
//! | `call/stat_process.rs` | calls on this mount by another process, which make the kernel take a size or move a name |
//! | `files.rs`, `listing.rs`, `lock_table.rs` | open files, open directories, holders of locks |
//! | `inherited_numbers.rs` | the inode numbers that a job sees (R151) |
//! | `last_attributes.rs` | the attributes of directories and special files after their removal |
//! | `listing_credit.rs` | the listings that come without attributes |
//! | `convert.rs`, `listing_reply.rs` | attributes, flags, errors and listings in the form of the kernel |
//!
//! Leases and write-back are in [`pando_client::Cache`], and new sessions in [`pando_client::ReconnectingCache`].
//!
//! This crate is internal to Pando: its interface may change in any release.
#![forbid(unsafe_code)]

mod answers;
mod appends;
mod attributes;
mod call;
mod caller;
#[cfg(test)]
mod compatibility;
mod convert;
mod crash;
mod data;
mod device;
mod directory;
mod disk_cache;
mod facts;
mod files;
mod filesystem;
mod frame;
mod gate;
mod inherit;
mod inherited_numbers;
mod kept;
mod kernel_cache;
mod last_attributes;
mod link;
mod listing;
mod listing_credit;
mod listing_reply;
mod lock_table;
mod locks;
mod metrics;
mod mount;
mod mount_point;
mod mount_table;
mod mounted;
mod moved_dirs;
mod name_table;
mod names;
mod options;
mod pages;
mod park;
mod read_replies;
mod readers;
mod removers;
mod serve;
mod share;
mod shrink;
mod snapshot_locks;
mod snapshot_nodes;
mod snapshot_watch;
mod snapshots;
mod space;
mod space_log;
mod spin;
mod unopened;
mod write_call;

pub use call::stat_process::serve_as_helper;
pub use device::Handshake;
pub use kept::KeptMount;
pub use link::{Link, Listener};
pub use mount::{Mount, MountError, TakeOver};
pub use mount_point::MountPoint;
pub use mount_table::MountEntry;
pub use options::{Frame, IdMap, MountOptions};

/// Result of a request of the kernel.
type Result<T, E = fuser::Errno> = std::result::Result<T, E>;
