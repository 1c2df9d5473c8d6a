//! Leases of clients on directories (docs/internals/protocol.md).
//!
//! | file | contents |
//! |---|---|
//! | `access` | the directories whose leases concern an operation |
//! | `table` | the leases that a rank has granted |
//! | `grant` | the records that a client gets with a lease |
//! | `log` | entries of a client's log, which the client and the rank both run |
//! | `copy` | the client's copy of its leased directories |

mod access;
mod copy;
mod grant;
mod log;
mod table;

use std::time::Duration;

pub use access::{Access, covering_dir};
pub use copy::{LeasedCopy, acquire_for};
pub use grant::Offer;
pub use log::log_record;
pub use table::{Conflict, LeaseTable};

/// Time for which a silent client keeps its exclusive leases (R40).
pub const EXCLUSIVE_LEASE_TIME: Duration = Duration::from_secs(10);
/// Largest number of exclusive leases of one session in one subtree.
pub const MAX_EXCLUSIVE_LEASES: usize = 16 * 1024;
/// Largest number of entries in a log that are not durable (R42).
pub const MAX_LOG_ENTRIES: usize = 4096;
