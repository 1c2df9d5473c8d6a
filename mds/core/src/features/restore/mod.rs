//! The plan of a restore from the trash, as a function of what its caller has read (R116).
//!
//! The caller puts the living directories and the removals of a path into a [`History`], and calls [`plan`]. That returns
//! either the plan, or the [`Reads`] that it lacks. The caller makes these, and calls again.
//!
//! | file | contents |
//! |---|---|
//! | `history` | the directories and entries that were read |
//! | `deletion` | the rules that tell the entries of one deletion from others |
//! | `selection` | the entries of the deletion in each directory |
//! | `start` | the deletion that a path stands for, and the directories with that path |
//! | `join` | the folders of the plan. Several directories with one path become one if their permissions are equal |

mod deletion;
mod history;
mod join;
mod selection;
mod start;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::Attr;

pub use self::history::{Dir, DirId, Entries, Entry, Facts, History, MAX_LEVELS, Reads};
pub use self::start::plan;

/// A restore that a user asks for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The living directory with the path. The history has all living ones below it that have entries.
    pub living: Option<DirId>,
    /// The removals of the path, each with its directory, in the order of time.
    pub removals: Vec<(DirId, Entry)>,
    /// The user who asks.
    pub uid: u32,
    /// The longest pause within the deletion, in nanoseconds.
    pub since: i64,
    /// All entries of that time count, whichever program has removed them.
    pub is_by_time: bool,
    /// The entries that only may belong to the deletion come back too.
    pub takes_uncertain: bool,
    /// The copy gets another path, and so none of the directories above it.
    pub is_elsewhere: bool,
    /// Entries may go into a living directory, whatever its permissions are.
    pub merges: bool,
}

/// The reason why [`plan`] has no plan.
#[derive(Debug)]
pub enum Stop {
    /// The history lacks something.
    Read(Reads),
    /// No trash keeps anything at or below the path.
    NothingKept,
    /// Only entries of other users are there.
    OnlyOfOthers,
    /// The user may not read the entry with the path.
    Forbidden,
}

/// The decision of a restore about one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreChoice {
    /// The name comes back.
    Restored,
    /// The name is left out, because an earlier deletion may have removed it. See `RestoreOptions::takes_uncertain`.
    Uncertain,
    /// The name is left out, because its removal was no part of the deletion.
    Separate,
    /// The name is left out, because it was removed too long before the deletion.
    Older,
    /// The name is left out, because the caller may not read its content.
    Forbidden,
    /// The name is left out, because it exists.
    Existing,
    /// The directory is left out, because more than 2,047 removed directories lead to its entries.
    TooDeep,
    /// The earlier file is left out, because a put or a rename has given its name to another one.
    Replaced,
    /// The directory is left out, because a later one with its path has other permissions. A restore with its
    /// `ino` brings it back.
    OtherPermissions,
}

impl RestoreChoice {
    /// Returns true if the name belongs to the deletion, or may.
    fn is_chosen(self) -> bool {
        matches!(self, Self::Restored | Self::Uncertain)
    }
}

/// A name that stays in the trash. A directory stands for all below it.
#[derive(Clone, Debug)]
pub struct LeftOut {
    /// The path that it had.
    pub path: PathBuf,
    /// Its removal.
    pub entry: Entry,
    /// The reason.
    pub why: RestoreChoice,
}

/// A directory that a restore creates or fills.
#[derive(Clone, Debug)]
pub struct Folder {
    /// The number of the folder that contains this one, and the name there. Only the first folder has neither.
    pub parent: Option<(usize, Bytes)>,
    /// The directory whose attributes a new one gets.
    pub model: DirId,
    /// These attributes. They are not known for a living directory in its old place.
    pub attr: Attr,
    /// The last removal of the directories that the folder stands for.
    pub removal: Option<Arc<Entry>>,
    /// The directory lives, or only leads to the entries. So it may exist.
    pub may_exist: bool,
    /// The entries that are no directories, each with the directory that has lost it.
    pub files: Vec<(DirId, Entry)>,
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Each folder comes after the one that contains it. The first one exists: it is its living model, or else the directory
    /// of the other path. That has only the copy, under its old name.
    pub folders: Vec<Folder>,
    /// The names that stay in the trash.
    pub left_out: Vec<LeftOut>,
    /// The recent entries of other users, which only root restores from a living directory.
    pub of_others: u64,
    /// Entries of the deletion may have ended already.
    pub may_be_incomplete: bool,
}
