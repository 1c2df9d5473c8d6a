//! Leases of clients on directories (docs/internals/protocol.md).
//!
//! | file | contents |
//! |---|---|
//! | `access` | the directories whose leases concern an operation |
//! | `separate` | the open files that have leases of their own |
//! | `table` | the leases that a rank has granted |
//! | `contention` | turns and delays for directories that several sessions need |
//! | `grant` | the records that a client gets with a lease |
//! | `log` | entries of a client's log, which the client and the rank both run |
//! | `log_inos` | the inode numbers that a log may still use |
//! | `copy` | the client's copy of its leased directories |
//! | `index` | the inodes of that copy, by directory |
//! | `journal` | the changes that a client misses between two leases |

mod access;
mod contention;
mod copy;
mod grant;
mod index;
mod journal;
mod log;
mod log_inos;
mod separate;
mod table;

use std::time::Duration;

pub use access::Access;
use access::covering_dir;
pub use copy::{LeasedCopy, acquire_for};
pub use grant::Offer;
pub use journal::Journals;
pub use log_inos::LogInos;
pub use table::{Conflict, LeaseRequest, LeaseTable};

/// Time for which a silent client keeps its exclusive leases (R40).
pub const EXCLUSIVE_LEASE_TIME: Duration = Duration::from_secs(10);
/// Largest number of exclusive leases of one session in one subtree.
pub const MAX_EXCLUSIVE_LEASES: usize = 16 * 1024;
/// Largest number of entries in a log that are not durable (R42).
pub const MAX_LOG_ENTRIES: usize = 4096;
/// Longest time for which a rank notes the changes that a client misses (R68).
pub const KEPT_COPY_TIME: Duration = Duration::from_secs(10);
/// Longest time for which other sessions wait before a new lease is recalled (R67).
pub const TURN_TIME: Duration = Duration::from_millis(80);
/// Largest number of further files in one grant (R69).
pub const MAX_MORE_FILES: usize = 256;
/// Largest size of their bodies together, in bytes.
pub const MAX_MORE_BODY_BYTES: usize = 512 << 10;
/// Largest number of further files in a request that wants no body. A client compares its kept copy with them (R95).
pub const MAX_MORE_INODES: usize = 1024;
/// Largest number of later changes in one entry of a log (R93).
pub const MAX_LATER_CHANGES: usize = 8;
/// Largest number of ranges of inode numbers that a log may leave out in one shard, for overtaken entries (R41).
pub const MAX_SKIPPED_RANGES: usize = 256;
