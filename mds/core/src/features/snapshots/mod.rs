//! Snapshots and clones in the namespace of a subtree (R104 to R107).
//!
//! | file | contents |
//! |---|---|
//! | this one | the way into `.snapshots`, and the writers of objects |
//! | `ops`, `lend` | the operations on snapshots; a content that one file lends to another |
//! | `changes` | the places at which two snapshots may differ |
//! | `copies` | the inode that a clone gets for an inode of a snapshot |
//! | `fill` | the entries of a cloned directory, slice by slice |
//! | `generations` | the snapshots that a promoted tree keeps, and those that a promotion merges |
//! | `index` | the index of a snapshot, from which clones derive their entries |
//! | `listing` | the entries at any depth below a directory, for a job |
//! | `numbers` | the inode numbers below `.snapshots`, and the way back to the inodes |
//! | `places` | the present place of an inode, and the right that follows from it |
//! | `reads` | the reads of an operation below `.snapshots`, of the source of a clone, and of a lent content |
//! | `records` | the records of the pool as a snapshot has them |
//! | `routes` | the routes by which clients read a snapshot at any rank |
//! | `shown` | an inode below `.snapshots` |
//! | `slice` | the read of the entries for a fill |
//! | `summary` | the facts about a whole tree that follow from its index |
//! | `tree` | `.snapshots` as a tree for the resolver and the operations |
//!
//! `operation/view/change.rs` stages the versions.

mod changes;
mod copies;
mod fill;
mod generations;
mod index;
pub(crate) mod lend;
mod listing;
mod numbers;
pub(crate) mod ops;
mod places;
mod reads;
mod records;
mod routes;
mod shown;
mod slice;
mod summary;
mod tree;

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Attr, DataHome, Operation, PinRecord, Placement};
use pando_proto::rights::Right;
use pando_proto::{Errno, Error, Ino};

pub use self::changes::{Changes, Scope};
pub use self::copies::{FurtherName, copy_for, harms_of, sharing, stand_in_for_names};
pub(crate) use self::copies::{add_link_salt, apply_link_rule, entry_of, takers_of};
pub(crate) use self::fill::without_origin;
pub use self::fill::{FillKind, Filling, NewEntry};
pub use self::generations::{first_to_merge, max_generations};
pub use self::index::{IndexCache, Indexer, NamesRead, SharedBody, derive_inodes, read_head};
pub use self::listing::TreeListing;
pub use self::numbers::{BY_NUMBER, shown_number};
pub use self::ops::{ChangeStep, FULL, SnapshotChange, check_change, never_promoted};
pub(crate) use self::places::Places;
pub use self::reads::{PathRead, SnapshotPath, SourceRead, has_change_mark, origin_of_top, read_lent};
pub(crate) use self::records::AtSnapshot;
pub use self::routes::{ask_owner, check_route, for_client};
pub use self::shown::ShownCache;
pub use self::slice::{MAX_SLICE_INODES, SliceRead};
pub use self::summary::taker_of;
use crate::Namespace;
use crate::api::Change;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::view::View;
use crate::ops::flag;
pub use crate::store::coverage::{Coverage, leftover};
use crate::store::inode::encode;
pub use crate::store::inode::{DERIVED_STAMP, is_linked};
pub use crate::store::pool_io::DerivedNames;
pub use crate::store::records::IndexedDir;
use crate::store::records::{Key, Pin};

impl Namespace {
    /// Returns the snapshots that may read the records.
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Sets the snapshots that may read the records.
    pub fn set_coverage(&mut self, coverage: Coverage) {
        self.coverage = coverage;
    }

    /// Returns true if a change concerns an inode that has several names before or after it.
    pub fn changes_linked(&self, change: &Change) -> bool {
        change.inodes().any(|(ino, after)| after.into_iter().chain(self.cache.peek_inode(ino)).any(is_linked))
    }

    /// Returns the stamp of the root directory if that is empty. No other record of the subtree can be due then.
    pub fn stamp_of_empty_root(&self) -> Option<u32> {
        let root = self.cache.peek_inode(self.config.root)?;
        (root.entries == 0 && root.origin.is_none()).then_some(root.stamp)
    }
}

/// Returns the error for a change below `.snapshots`.
pub fn read_only() -> Error {
    let message =
        "a snapshot cannot be changed: `pando clone` makes a copy, and `pando snapshot rm` removes it".to_owned();
    Error::explained(Errno::EROFS, message)
}

/// Returns the error for a snapshot that has ended while it was in use.
pub fn removed() -> Error {
    let text = "the snapshot was removed, or has expired: `pando snapshot ls` lists the others";
    Error::explained(Errno::ESTALE, text.to_owned())
}

/// Returns the error for a name that no snapshot has.
pub fn unknown(name: &[u8]) -> Error {
    if pando_proto::snapshots::number_in(name).is_some() {
        return removed();
    }
    let text =
        format!("the directory has no snapshot `{}`: `pando snapshot ls` lists those that it has", name.escape_ascii());
    Error::explained(Errno::ENOENT, text)
}

/// Stops a path at the name `.snapshots` in a directory if it leads into a snapshot. `rest` follows that name (R107).
pub(crate) fn check_way(view: &mut View<'_>, dir: Ino, has_real_entry: bool, rest: Bytes) -> OpResult<()> {
    if view.ctx.choices.is_some() {
        return Ok(());
    }
    // R170: a draft may bring a real entry of this name.
    if view.sees_old_entries {
        return Ok(());
    }
    let number = rest.split(|byte| *byte == b'/').next().and_then(pando_proto::snapshots::number_in);
    let is_by_number = number.is_some_and(|number| number <= view.ns.coverage.stamp);
    // The log of a mount may have made a real entry. That hides the names of the snapshots, but not their numbers.
    if view.ns.coverage.shows_snapshots && dir == view.root() && (is_by_number || !has_real_entry) {
        view.snapshot_path = Some(rest);
        return Err(read_only().into());
    }
    // With ENOENT, a listing of the last snapshot would seem to have reached its end.
    if is_by_number && !has_real_entry { Err(removed().into()) } else { Ok(()) }
}

/// Returns the value of a record.
pub fn encode_record(record: &impl prost::Message) -> Bytes {
    encode(record)
}

pub(crate) fn put_pin(view: &mut View<'_>, snapshot: u32, first: Ino, count: u64, version: u64) {
    view.put_record(Key::Pin(Pin { snapshot, first, count, version }), Some(encode(&PinRecord {})));
}

/// Returns the file whose objects a handle can write with the token in this answer.
fn written_file(view: &View<'_>, op: &Op, reply: &Reply) -> Option<Ino> {
    let in_objects = |attr: &Option<Attr>, placement: &Option<Placement>| {
        placement.filter(|placement| placement.home() == DataHome::Objects).and(attr.map(|attr| Ino(attr.ino)))
    };
    let ino = match (op, reply) {
        (Op::Open(open), Reply::Open(it)) => {
            return in_objects(&it.attr, &it.placement).filter(|_| open.flags & flag::WRITE != 0);
        }
        (_, Reply::Write(it)) => return in_objects(&it.attr, &it.placement),
        (_, Reply::GrantSize(it)) => return in_objects(&it.attr, &it.placement),
        (_, Reply::ReportSize(it)) => return in_objects(&it.attr, &it.placement),
        (_, Reply::Close(it)) => return in_objects(&it.attr, &it.placement),
        (_, Reply::Read(it)) => in_objects(&it.attr, &it.placement)?,
        (_, Reply::Stat(it)) => in_objects(&it.attr, &it.placement)?,
        (_, Reply::SetAttr(it)) => in_objects(&it.attr, &it.placement)?,
        _ => return None,
    };
    // R19: the handles of an awaited session are not known. A handle names its file by number.
    let by_number = matches!(op, Op::Stat(stat) if stat.target.as_ref().is_some_and(|target| target.path.is_empty()));
    let handles = &view.ns.handles;
    let may_write = view.ctx.awaited && by_number
        || handles.is_open(ino) && handles.written_by(view.ctx.client).any(|open| open == ino);
    let has_right = view.ctx.limits.as_ref().is_none_or(|limits| limits.right == Right::Write);
    (may_write && has_right && view.ctx.choices.is_none()).then_some(ino)
}

/// Stores the version of a file that is due before a writer gets its next vintage (R105).
pub(crate) fn keep_for_writer(view: &mut View<'_>, operation: &Operation, reply: &Reply) -> OpResult<()> {
    let Some(ino) = operation.op.as_ref().and_then(|op| written_file(view, op, reply)) else { return Ok(()) };
    view.written_file = Some(ino);
    let Some(stored) = view.ns.cache.peek_inode(ino).filter(|stored| view.ns.coverage.is_due(stored)) else {
        return Ok(());
    };
    // R60: the fence may have stopped an append, and later ones would wait for its range.
    if view.ns.handles.append_end(ino) > stored.size {
        return Err(Interrupt::TruncateFirst(ino));
    }
    if !view.has_staged(ino) {
        let inode = view.inode(ino)?;
        view.put_inode(ino, inode);
    }
    Ok(())
}
