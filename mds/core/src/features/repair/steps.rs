//! The effect of a step of a repair in a subtree (R114). A step is an ordinary change: it recalls leases, keeps versions
//! for snapshots, and waits for transactions.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::generation::{count_of, vintage_of, with_vintage};
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::repair_request::Step;
use pando_proto::mds::{
    AddName, Attr, FileKind, MarkLostParts, OperationResult, RemoveName, ReplaceRecord, RestoreInode, SetCounts,
    StatResponse,
};
use pando_proto::{Ino, ShardId, is_file_name};

use super::remnants::SKIPPED_GENERATIONS;
use crate::Namespace;
use crate::api::{Context, Outcome};
use crate::features::check::inode_in;
use crate::files::data::check_writable;
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::view::View;
use crate::store::inode::{
    Dentry, Inode, decode_inode, encode, in_objects, is_dir, is_file, is_primary, touch, unfilled,
};
use crate::store::records::Key;

impl Namespace {
    /// Decides a step. The result is a stat that has attributes only if the step changes records. Repeat the call as
    /// for an operation.
    pub fn repair(&mut self, step: &Step, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let is_applied = match step {
            Step::RestoreInode(step) => restore_inode(&mut view, step),
            Step::AddName(step) => add_name(&mut view, step),
            Step::RemoveName(step) => remove_name(&mut view, step),
            Step::SetCounts(step) => set_counts(&mut view, step),
            Step::MarkLostParts(step) => mark_lost_parts(&mut view, step),
            Step::ReplaceRecord(step) => replace_record(&mut view, step),
        };
        let reply = |is_applied: bool| StatResponse { attr: is_applied.then(Attr::default), ..StatResponse::default() };
        let result = is_applied.map(|is_applied| OperationResult { result: Some(Reply::Stat(reply(is_applied))) });
        view.finish(result, &Bytes::new())
    }
}

fn valid(ino: u64) -> OpResult<Ino> {
    Some(Ino(ino)).filter(|ino| ino.is_valid()).ok_or_else(|| invalid("the step names no valid inode"))
}

/// Continues in another subtree if that owns the inode.
fn check_own(view: &mut View<'_>, ino: Ino) -> OpResult<()> {
    match view.owner(ino)? {
        Some(subtree) => Err(view.cross_to_inode(subtree, ino)),
        None => Ok(()),
    }
}

/// Reads an inode that any subtree may own.
fn look_at(view: &mut View<'_>, ino: Ino) -> OpResult<Option<Arc<Inode>>> {
    if !view.is_only_subtree() {
        view.foreign_inodes.push(ino);
    }
    view.try_inode(ino)
}

/// Reads a living directory of this subtree for a change of one of its names.
fn own_directory(view: &mut View<'_>, dir: u64, name: &Bytes) -> OpResult<Option<Inode>> {
    let dir = valid(dir)?;
    is_file_name(name).ok_or_else(|| invalid("the step has no valid name"))?;
    check_own(view, dir)?;
    let inode = view.inode(dir)?;
    Ok((is_dir(&inode) && !inode.dead).then(|| (*inode).clone()))
}

fn restore_inode(view: &mut View<'_>, step: &RestoreInode) -> OpResult<bool> {
    let ino = valid(step.ino)?;
    let now = view.now();
    let inode = Inode { atime: now, mtime: now, ctime: now, birth_time: now, ..step.inode.clone().unwrap_or_default() };
    // The copy does not keep the buffer of the request alive (I8).
    let inode = decode_inode(ino, &encode(&inode)).map_err(|_| invalid("the step has no valid inode"))?;
    let is_root = ino == view.root() || view.foreign_root(ino).is_some();
    check_own(view, if is_root { ino } else { valid(inode.parent)? })?;
    if view.try_inode(ino)?.is_some() {
        return Ok(false);
    }
    view.put_inode(ino, Arc::new(inode));
    Ok(true)
}

fn add_name(view: &mut View<'_>, step: &AddName) -> OpResult<bool> {
    let (dir, ino) = (Ino(step.dir), valid(step.ino)?);
    let Some(mut parent) = own_directory(view, step.dir, &step.name)? else { return Ok(false) };
    if view.lookup(dir, &parent, &step.name)?.is_some() {
        return Ok(false);
    }
    // The map has the name of the root of a subtree, and the rename of a temporary name changes it there (R17).
    if view.foreign_root(ino).is_none() {
        let Some(inode) = look_at(view, ino)?.filter(|it| !it.dead && it.kind == step.kind) else { return Ok(false) };
        if step.renames_version == 0 {
            if !is_primary(&inode, dir, &step.name) && (is_dir(&inode) || inode.nlink < 2) {
                return Ok(false);
            }
        } else if inode.version == step.renames_version {
            check_writable(view, ino)?;
            let mut moved = Inode { parent: dir.0, name: Bytes::copy_from_slice(&step.name), ..(*inode).clone() };
            touch(&mut moved, view.now());
            view.put_inode(ino, Arc::new(moved));
        } else {
            return Ok(false);
        }
    }
    view.put_name(dir, &step.name, Some(Dentry::new(ino, step.kind())));
    parent.entries += 1;
    parent.nlink += u32::from(step.kind() == FileKind::Directory);
    touch(&mut parent, view.now());
    view.put_inode(dir, Arc::new(parent));
    Ok(true)
}

fn remove_name(view: &mut View<'_>, step: &RemoveName) -> OpResult<bool> {
    let (dir, ino) = (Ino(step.dir), valid(step.ino)?);
    let Some(mut parent) = own_directory(view, step.dir, &step.name)? else { return Ok(false) };
    let Some(dentry) = view.lookup(dir, &parent, &step.name)?.filter(|it| it.ino == ino) else { return Ok(false) };
    let is_needed = |inode: Arc<Inode>| !inode.dead && (!is_dir(&inode) || is_primary(&inode, dir, &step.name));
    if look_at(view, ino)?.is_some_and(is_needed) {
        return Ok(false);
    }
    view.put_name(dir, &step.name, None);
    parent.entries = parent.entries.saturating_sub(1);
    parent.nlink = parent.nlink.saturating_sub(u32::from(dentry.kind == FileKind::Directory));
    touch(&mut parent, view.now());
    view.put_inode(dir, Arc::new(parent));
    Ok(true)
}

fn set_counts(view: &mut View<'_>, step: &SetCounts) -> OpResult<bool> {
    let ino = valid(step.ino)?;
    if look_at(view, ino)?.is_some_and(|inode| inode.dead) {
        view.put_orphan(ino);
        return Ok(true);
    }
    check_own(view, ino)?;
    check_writable(view, ino)?;
    let inode = view.inode(ino)?;
    if inode.version != step.version || unfilled(&inode).is_some() {
        return Ok(false);
    }
    for (links, is_present) in [(&step.added_links, true), (&step.removed_links, false)] {
        for link in links {
            view.put_link(ino, valid(link.dir)?, &link.name, is_present);
        }
    }
    let mut changed = Inode { nlink: step.nlink, entries: step.entries, ..(*inode).clone() };
    touch(&mut changed, view.now());
    view.put_inode(ino, Arc::new(changed));
    Ok(true)
}

fn mark_lost_parts(view: &mut View<'_>, step: &MarkLostParts) -> OpResult<bool> {
    let ino = valid(step.ino)?;
    check_own(view, ino)?;
    check_writable(view, ino)?;
    let inode = view.inode(ino)?;
    let is_same = inode.truncate_seq == step.truncate_seq && inode.inline_version == step.inline_version;
    let loss_number = step.parts.map_or(0, |parts| parts.loss_number);
    if !is_same || !is_file(&inode) || super::is_accepted_since(&inode, loss_number) {
        return Ok(false);
    }
    let mut changed = Inode { lost_parts: step.parts.map(Box::new), ..(*inode).clone() };
    // The inode may be an older copy. The OSDs would refuse its generation, also for the removal of the file.
    if in_objects(&inode) {
        let count = count_of(inode.generation).saturating_add(SKIPPED_GENERATIONS);
        changed.generation = with_vintage(count.into(), vintage_of(inode.generation));
    }
    touch(&mut changed, view.now());
    view.put_inode(ino, Arc::new(changed));
    Ok(true)
}

fn replace_record(view: &mut View<'_>, step: &ReplaceRecord) -> OpResult<bool> {
    let shard = ShardId(u16::try_from(step.shard).unwrap_or(u16::MAX));
    let key = Key::decode(shard, &step.key).filter(|key| key.shard() == shard);
    let key = key.ok_or_else(|| invalid("the step has no valid key"))?;
    let is_due = match (&key, &step.value) {
        (Key::Version(..) | Key::SavedInode(_), Some(value)) => inode_in(&key, value)?.is_some(),
        (Key::RemovedName(..), None) => true,
        (Key::SavedInode(ino), None) => look_at(view, *ino)?.is_some(),
        (Key::BackLink(ino, ..) | Key::Orphan(ino), None) => look_at(view, *ino)?.is_none(),
        _ => return Err(invalid("a repair does not replace this kind of record")),
    };
    if is_due {
        view.put_record(key, step.value.clone());
    }
    Ok(is_due)
}
