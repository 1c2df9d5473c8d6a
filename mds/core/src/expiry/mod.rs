//! The removal of files by the rule of a directory (R164).
//!
//! | file | contents |
//! |---|---|
//! | `owner` | the answers and checks of a subtree's owner, which follow from the map |
//! | `walk` | [`Walk`]: the listings that find the files of a rule |
//! | `queue` | the first files in one order, in limited memory |
//! | `gauge` | the bytes above the limit, from totals that lag |
//! | `expirer` | [`Expirer`]: the times of walks, and the removals |
//! | `preview` | the files that a rule would remove now |

mod expirer;
mod gauge;
mod owner;
mod preview;
mod queue;
mod walk;

pub use self::expirer::Expirer;
pub use self::owner::{check_place, complete_answer, new_rule};
pub use self::preview::{Cause, preview};
pub use self::walk::{Candidate, Kept, Walk};

/// The ctime of an inode may be so much too early. A longer lag leaves the true time in the inode (R165).
pub(crate) const MAX_LAG_NANOS: i64 = 1_000_000_000;

/// Operations that may run at the same time, each with its subtree.
pub type Round = Vec<(pando_proto::SubtreeId, pando_proto::mds::operation::Op)>;
/// The results of a [`Round`], in the same order.
pub type Results = Vec<Result<pando_proto::mds::operation_result::Result, pando_proto::Error>>;
