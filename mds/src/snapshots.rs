//! Work for snapshots and clones that runs in tasks, beside the actors (R104 to R109).
//!
//! | module | contents |
//! |---|---|
//! | `cutter` | the coordinator of a cut, and the wait for all subtrees |
//! | `changer` | requests that make, remove or schedule snapshots |
//! | `records` | the records of the pool as a snapshot has them |
//! | `reader` | paths in a snapshot, with the permissions of a caller |
//! | `path_read` | answers to operations below `.snapshots` |
//! | `by_number` | the path of an inode in a snapshot, for a file handle |
//! | `slice` | the entries for a cloned directory |
//! | `unshare` | the copy of shared objects |

mod by_number;
mod changer;
mod cutter;
pub(crate) mod holdings;
mod links;
mod path_read;
pub(crate) mod places;
mod reader;
mod records;
mod slice;
mod unshare;

use pando_proto::{Errno, Error};

pub(crate) use self::changer::{Changer, add_states, check_change};
pub(crate) use self::cutter::{Cutter, DOWNGRADE_TIME, HOLD_TIME};
pub(crate) use self::path_read::PathRead;
pub(crate) use self::reader::{Reader, ShownCache};
pub(crate) use self::slice::read_slice;
pub(crate) use self::unshare::{Owner, unshare};
pub(crate) use pando_mds_core::snapshots::removed;

/// The reason why a full cluster makes no snapshot.
pub(crate) const FULL: &str = "the cluster is full, and a snapshot would keep what is deleted: free some space first";

/// Returns the error for a name that no snapshot has.
pub(crate) fn unknown(name: &[u8]) -> Error {
    if pando_proto::snapshots::number_in(name).is_some() {
        return removed();
    }
    let text =
        format!("the directory has no snapshot `{}`: `pando snapshot ls` lists those that it has", name.escape_ascii());
    Error::explained(Errno::ENOENT, text)
}
