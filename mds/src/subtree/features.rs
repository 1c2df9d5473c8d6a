//! Snapshots, clones, usage and expiry. Only `actor` and `effects` call them.
//!
//! | module | contents |
//! |---|---|
//! | `pool_reads` | the tasks with which operations continue |
//! | `snapshot_jobs`, `expiry` | those that change snapshots, and expiry rules |
//! | `cut`, `writers` | a part: the subtree in the cut of a snapshot; the sessions that a cut fences (R105) |
//! | `fills`, `replacements` | two parts: the entries of cloned directories (R106); rollbacks and promotions |
//! | `counting`, `quotas` | two parts: the usage of directories (R96), and the reports about its limits (R97) |

pub(super) mod counting;
pub(super) mod cut;
pub(super) mod expiry;
pub(super) mod fills;
pub(super) mod pool_reads;
pub(super) mod quotas;
pub(super) mod replacements;
pub(super) mod snapshot_jobs;
pub(super) mod writers;
