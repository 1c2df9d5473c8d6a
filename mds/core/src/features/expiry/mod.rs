//! The removal of files by the rule of a directory (R164).
//!
//! | file | contents |
//! |---|---|
//! | `owner` | the answers and checks of a subtree's owner, which follow from the map |
//! | `walk` | the listings that find the files of a rule |
//! | `tally` | the oldest files that exceed a size, in limited memory |
//! | `pass` | [`Pass`]: the choice of the files that go, for the job and for a dry run |
//! | `queue` | the files that are due next, in limited memory |
//! | `expirer` | [`Expirer`]: the times of passes, and the removals |

mod expirer;
pub(crate) mod ops;
mod owner;
mod pass;
mod queue;
mod tally;
mod walk;

pub use self::expirer::{Expirer, Slots};
pub use self::owner::{check_place, complete_answer, new_rule};
pub use self::pass::{Cause, Found, Pass};
pub use self::tally::MAX_LISTED_FILES;
pub use self::walk::{Candidate, Kept};

/// Operations that may run at the same time, each with its subtree.
pub type Round = Vec<(pando_proto::SubtreeId, pando_proto::mds::operation::Op)>;
/// The results of a [`Round`], in the same order.
pub type Results = Vec<Result<pando_proto::mds::operation_result::Result, pando_proto::Error>>;
