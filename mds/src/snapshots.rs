//! Work for snapshots and clones that runs in tasks, beside the actors (R104 to R109).
//!
//! | module | contents |
//! |---|---|
//! | `cutter` | the coordinator of a cut, and the wait for all subtrees |
//! | `changer` | requests that make, remove or schedule snapshots |
//! | `clearing` | the renames that empty a replaced directory |
//! | `indexes` | the reads of indexes, and the requests for new ones |
//! | `reader` | the reads of snapshots, which the core decides |
//! | `routed_reads` | those reads for the snapshots of any rank, without an actor |
//! | `unshare` | the copy of shared objects |

mod changer;
mod clearing;
mod cutter;
pub(crate) mod holdings;
mod indexes;
mod reader;
mod routed_reads;
mod unshare;

pub(crate) use self::changer::{BeforeReplacement, Changer, add_states, info_of};
pub(crate) use self::clearing::clear;
pub(crate) use self::cutter::{Cutter, DOWNGRADE_TIME, HOLD_TIME};
pub(crate) use self::indexes::{INDEX_WAIT, Indexes, check_progress};
pub(crate) use self::reader::Reader;
pub(crate) use self::routed_reads::{RoutedReads, serve_routed_reads};
pub(crate) use self::unshare::{Owner, unshare};
pub(crate) use pando_mds_core::snapshots::{FULL, removed, unknown};

/// The cache of a rank for the inodes below `.snapshots`.
pub(crate) type ShownCache = std::cell::RefCell<pando_mds_core::snapshots::ShownCache>;
