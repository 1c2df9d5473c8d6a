//! [`Cache`]: calls on inodes that use leases on directories (docs/internals/protocol.md).
//!
//! `CacheState` takes all decisions, and needs no runtime. Each of its steps runs under one lock, and queues *effects*:
//! requests to send, and tasks to spawn, wake or abort. The *shell* waits, and carries out the effects before it releases
//! the lock.
//!
//! | place | contents |
//! |---|---|
//! | `snapshot.rs`, `snapshot/` | [`SnapshotCache`]: reads in a snapshot, which need no leases |
//! | `shell/` | the calls of [`Cache`], its tasks, and the execution of effects |
//! | `state.rs`, `state/` | `CacheState`, and the steps that change it |
//! | `state/parts/` | the parts of the state, such as leases, logs and write buffers |
//! | `prefetch/` | the credit for guesses, the recent steps of programs, and the read-ahead in large files |
//! | `types.rs`, `extents.rs` | plain data |
//!
//! No file imports from a row above its own, except that `types.rs` names the authors of changes.

mod extents;
mod prefetch;
mod shell;
mod snapshot;
mod state;
mod types;

pub use self::shell::{Cache, CachedFile, Inheritance, InheritedFile, Inode, Loan};
pub use self::snapshot::{SnapshotCache, SnapshotFile};
pub use self::state::parts::authors::{Author, LostChanges, as_author};
pub use self::types::{CacheContents, CacheOptions, Coverage, Covered, OuterCache};
