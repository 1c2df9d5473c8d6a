//! The repair of a tree that has lost records or objects (R114, R115).
//!
//! | file | contents |
//! |---|---|
//! | `loss` | damage that no contradiction between records shows |
//! | `lost_parts` | the mark of a file that lacks bytes, and the rules for such a file |
//! | `known` | the records that a plan has read |
//! | `places` | the place of each inode after the repair, and its path |
//! | `plan` | the steps that follow from the damage |
//! | `remnants` | new inodes for contents whose inode is lost |
//! | `steps` | the effect of a step in a subtree |

pub use crate::store::inode::lost_bytes;

mod known;
mod loss;
pub(crate) mod lost_parts;
mod places;
mod plan;
mod remnants;
mod steps;

pub use known::{KnownRecords, Wanted};
pub use loss::{Loss, Way, WrittenBytes, is_origin_kept};
pub use lost_parts::{LOST_BYTES_XATTR, is_accepted_since, lost_inode};
pub use places::{LOST_AND_FOUND, SubtreeRoot};
pub use plan::{Damage, Move, Plan, PlannedStep, plan};
pub use remnants::FoundObject;
