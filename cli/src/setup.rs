//! The parts of `pando init`, `join` and `leave`, which set a machine up as a host or as a client (R185).
//!
//! | file | contents |
//! |---|---|
//! | `machine` | the places of Pando's files on this machine, and the record of its membership |
//! | `files` | atomic writes, and changes of single keys in configuration files |
//! | `plan` | the name, address and disks of a new host, with their checks |
//! | `install` | the keys, credentials and configuration that a machine gets |
//! | `services` | the start of the units, or the commands to run instead |
//! | `token` | the text of a token |
//! | `ledger` | the open tokens and the joined hosts, in the directory of the authority |
//! | `admission` | the decision about a join; it does no I/O |
//! | `protocol` | the messages between a joining machine and the signer |
//! | `signer` | the process that holds the authority's key while a token is open |

pub mod admission;
pub mod files;
pub mod install;
pub mod ledger;
pub mod machine;
pub mod plan;
pub mod protocol;
pub mod services;
pub mod signer;
pub mod token;

use std::time::UNIX_EPOCH;

/// Returns the seconds since the Unix epoch.
pub fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Formats such a time.
pub fn time_text(seconds: u64) -> String {
    let nanos = i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
    format!("{} UTC", crate::output::time_text(nanos))
}
