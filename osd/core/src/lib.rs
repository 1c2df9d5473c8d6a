//! State machine of a placement group: configurations, order of writes, fences, session windows, catching up. The state
//! machine has no I/O, clock or randomness: inputs are calls of [`Pg`], outputs are [`Action`]s.
//!
//! | file | content |
//! |---|---|
//! | `pg` | the state machine; its module documentation lists the files |
//! | `request`, `message` | inputs and outputs: requests, actions, messages between copies |
//! | `change` | changes of records and objects, shared with the engines |
//! | `keys` | engine keys of the records of a PG |
//! | `position` | position in the log, and the state record of a copy |
//! | `log` | undecided and recent entries of the log |
//! | `journal`, `span` | which parts each write has changed, and the patch that brings them to another copy (R78) |
//! | `salvage` | the readable pages of a damaged object (R183) |
//! | `progress` | how far the sync of a copy has come (R79) |
//! | `names` | the first names in a range, for its deletion in steps (R85) |
//! | `fence` | which batches enter a shard (R2) |
//! | `session`, `object` | which mutations of objects are applied (R22) |
//! | `vintage` | which object has an earlier content, and which contents are freed (R102, R103) |
//! | `access` | which sessions and tokens may use objects (R54, R55) |
//! | `tombstones` | which tombstones are deleted next |
//! | `cache` | bounded cache for fences and headers |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod access;
mod cache;
mod change;
mod fence;
mod journal;
pub mod keys;
mod log;
mod message;
mod names;
mod object;
mod pg;
mod position;
mod progress;
mod request;
mod room;
mod salvage;
mod scrub;
mod seal;
mod session;
mod span;
mod tombstones;
mod vintage;

pub use access::{ObjectToken, Sessions};
pub use change::{Change, HOLE_ALIGNMENT_BYTES, ObjectHeader, ObjectKey};
pub use fence::{Admission, Fence};
pub use message::{
    Body, CopyStatus, Cursor, Entry, LAST_OBJECT, Message, ObjectCopy, Page, PageQuery, PageRange, Part, change_object,
};
pub use names::Names;
pub use object::{check_read_generation, effective_header};
pub use pg::{FailureScope, Pg, Status, install_changes};
pub use position::{Position, Stored};
pub use progress::Progress;
pub use request::{
    Action, Batch, Configuration, Load, Loaded, Mutation, MutationKind, Purge, Reads, Reply, Request, Token, Verdict,
    VintageChange, VintageStep,
};
pub use room::Room;
pub use salvage::Salvage;
pub use scrub::ScrubOutcome;
pub use seal::{Place, Seal};
pub use span::{Content, Patch, RecordPage, Span};
pub use vintage::{Thinning, find_kept};
