//! [`Cache`]: calls on inodes that use leases on directories (docs/internals/protocol.md).
//!
//! No file imports from a row above its own.
//!
//! | file | contents |
//! |---|---|
//! | `lifecycle.rs`, `inode.rs`, `file.rs` | the calls |
//! | `operations.rs`, `read_retry.rs` | an operation runs on the copy, or goes to the rank |
//! | `attach.rs` | the task that keeps a lease stream to the owner of one subtree |
//! | `recall.rs` | the end of leases: by recall, by time, or for lack of memory |
//! | `turns.rs` | turns at directories that other sessions need, and copies that are kept between two leases |
//! | `write_back.rs`, `sync.rs` | written data go into the log or to objects; calls wait until changes are durable |
//! | `handle.rs` | [`Cache`] itself: the lock around the state, and waits for its changes |
//! | `state.rs`, `commit.rs` | all parts together: the checks that a call may use the copy; changes of copy and log |
//! | `leases.rs`, `buffers.rs`, `losses.rs`, `log.rs`, `stream.rs`, `tokens.rs`, `read_ahead.rs` | the parts of the state, and of an open file |
//! | `types.rs`, `extents.rs`, `prefetch.rs`, `window.rs` | plain data |

mod attach;
mod buffers;
mod commit;
mod extents;
mod file;
mod handle;
mod inode;
mod leases;
mod lifecycle;
mod log;
mod losses;
mod operations;
mod prefetch;
mod read_ahead;
mod read_retry;
mod recall;
mod state;
mod stream;
mod sync;
mod tokens;
mod turns;
mod types;
mod window;
mod write_back;

pub use self::file::CachedFile;
pub use self::handle::Cache;
pub use self::inode::Inode;
pub use self::types::{CacheContents, CacheOptions, Coverage, Covered, OuterCache};
