//! Deletions that a trash keeps (R99).
//!
//! Each removed name leaves a record `h/` at its directory. When the inode ends, it is saved as `g/`, and its body and
//! objects stay where they are. Only the sweep deletes these records. `read` shows them to a caller.

mod entries;
mod in_force;
pub(crate) mod ops;
mod read;
mod retentions;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::{RemovalManner, RemovedNameRecord, Remover, Retention, SavedInodeRecord};

pub use self::in_force::Trash;
pub use self::read::{PassedWays, TrashRead};
pub(crate) use self::retentions::extend_retention;
pub use self::retentions::retentions_of;
pub use crate::api::Keeping;
use crate::files::data::check_writable;
use crate::operation::interrupt::OpResult;
use crate::operation::view::View;
use crate::store::inode::{Inode, encode};
use crate::store::records::Key;

/// Bytes of the name of a program that a record keeps. Linux has no more for a process.
const MAX_PROGRAM_BYTES: usize = 16;

/// Returns the retention of a name that the running operation removes.
pub(crate) fn retention(view: &View<'_>) -> Option<Retention> {
    view.ctx.keeping.as_ref()?.retention
}

/// Notes who deletes the name of the running operation (R116). Without this call, a name counts as replaced.
pub(crate) fn note_remover(view: &mut View<'_>, told: Option<&Remover>) {
    if retention(view).is_none() {
        return;
    }
    let told = told.cloned().unwrap_or_default();
    let program = Bytes::copy_from_slice(&told.program[..told.program.len().min(MAX_PROGRAM_BYTES)]);
    view.remover = Some(Remover { program, session: view.ctx.client.0, called_at: view.now(), ..told });
}

/// Returns the remover for the record of a name.
fn remover_of(view: &View<'_>) -> Remover {
    let replacer = || Remover { manner: RemovalManner::Replaced.into(), called_at: view.now(), ..Remover::default() };
    view.remover.clone().unwrap_or_else(replacer)
}

/// Stages the record of a removed name, if a trash covers the subtree. The directory must still have its old time.
pub(crate) fn keep_name(view: &mut View<'_>, dir: Ino, name: &Bytes, ino: Ino, inode: &Inode) -> OpResult<()> {
    let Some(retention) = retention(view) else { return Ok(()) };
    let dir_mtime = view.child(dir)?.mtime;
    let Inode { kind, uid, size, .. } = *inode;
    let subtrees = view.ctx.keeping.as_ref().map(|keeping| keeping.subtrees.to_vec()).unwrap_or_default();
    let record = RemovedNameRecord {
        retention: Some(retention),
        dir_mtime,
        kind,
        uid,
        size,
        remover: Some(remover_of(view)),
        subtrees,
    };
    view.put_record(Key::removed_name(dir, name.clone(), retention.removed_at, ino), Some(encode(&record)));
    Ok(())
}

/// Stages the record of a removed name whose inode belongs to another subtree.
pub(crate) fn keep_foreign_name(view: &mut View<'_>, dir: Ino, name: &Bytes, ino: Ino, kind: i32) -> OpResult<()> {
    // The other subtree may change the inode at any time, so only its kind is known.
    let uid = if retention(view).is_some() { view.child(dir)?.uid } else { 0 };
    keep_name(view, dir, name, ino, &Inode { kind, uid, ..Inode::default() })
}

/// Stages an inode that ends as a saved one. Returns false if no trash keeps a name of it.
pub(crate) fn save_inode(view: &mut View<'_>, ino: Ino, inode: &Inode) -> OpResult<bool> {
    let is_kept = |keeping: &&Keeping| retentions_of(inode).any(|retention| keeping.now < retention.expires);
    let Some(keeping) = view.ctx.keeping.as_ref().filter(is_kept) else { return Ok(false) };
    check_writable(view, ino)?;
    let inode = Inode { nlink: 0, dead: true, locks: Vec::new(), ..inode.clone() };
    let record = SavedInodeRecord { inode: Some(inode), subtree: keeping.fixed_subtree.0, is_doomed: false };
    view.put_record(Key::SavedInode(ino), Some(encode(&record)));
    Ok(true)
}
