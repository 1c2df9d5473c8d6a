//! The calls and tasks of a cache. They wait and do the I/O, and leave all decisions to `CacheState`.
//!
//! | file in `shell/` | contents |
//! |---|---|
//! | `lifecycle.rs`, `inode.rs`, `file.rs`, `sharing.rs` | the calls |
//! | `operations.rs`, `read_retry.rs` | an operation runs on the copy, or goes to the rank |
//! | `attach.rs` | the task that keeps a lease stream to the owner of one subtree |
//! | `renewals.rs` | the task that renews the leases of all streams |
//! | `recall.rs` | the tasks that answer recalls, and end turns |
//! | `write_back.rs`, `sync.rs` | the task that writes data to objects; calls wait until changes are durable |
//! | `claim.rs`, `programs.rs` | files that are mapped for writing, or run as programs |
//! | `scratch.rs` | the writes to open files that have no name |
//! | `succession.rs` | the open files and the losses of an earlier process |
//! | `handle.rs`, `io.rs` | [`Cache`] itself: the lock around the state, and the execution of effects |

mod attach;
mod claim;
mod file;
mod handle;
mod inode;
mod io;
mod lifecycle;
mod operations;
mod programs;
mod read_retry;
mod recall;
mod renewals;
mod scratch;
mod sharing;
mod succession;
mod sync;
mod write_back;

pub use self::file::CachedFile;
pub use self::handle::Cache;
pub use self::inode::Inode;
pub use self::sharing::Loan;
pub use self::succession::{Inheritance, InheritedFile};
