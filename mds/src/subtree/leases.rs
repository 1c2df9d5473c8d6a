//! Leases of clients on the directories of the subtree (docs/internals/protocol.md).
//!
//! | module | contents |
//! |---|---|
//! | `holder` | state of one session that uses leases |
//! | `streams` | begin and end of lease streams, renewals, timeouts |
//! | `recalls` | grants, conflicts and recalls |
//! | `log` | the logs of sessions with exclusive leases |
//! | `silent` | sessions whose leases have ended by time |
//! | `fence` | the fence for a session that loses exclusive leases |

mod fence;
mod holder;
mod log;
mod recalls;
mod silent;
mod streams;

pub(super) use holder::Leases;
