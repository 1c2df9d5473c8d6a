//! Application of a decision to the records of this subtree (R18).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    FileKind, LinkChange, NameInsertion, NameRemoval, OperationResult, RenameResponse, TransactionRecord,
};
use pando_proto::{Epoch, Ino, SubtreeId};
use smallvec::SmallVec;

use super::types::{Holders, all_insertions, all_removals, transfers_inode};
use crate::Namespace;
use crate::api::{Change, Context, Outcome, Write};
use crate::features::hooks::{extend_retention, keep_foreign_name};
use crate::files::handles::{Handle, HandleChange};
use crate::operation::interrupt::{OpResult, corrupt};
use crate::operation::view::View;
use crate::ops::remove::{drop_directory, drop_link};
use crate::store::inode::{Dentry, decode_inode, encode, is_dir, is_primary, set_name, touch, touch_content};
use crate::store::records::Key;

impl Namespace {
    /// Unlocks and forgets the inodes that this subtree gave away. The change is in the pool by now, where others find
    /// the new owner. Returns these inodes.
    pub fn finish_transfer(&mut self, record: &TransactionRecord) -> SmallVec<Ino, 1> {
        let inos: SmallVec<Ino, 1> =
            all_removals(record).filter(|removal| transfers_inode(removal)).map(|it| Ino(it.ino)).collect();
        for ino in &inos {
            self.locks.unlock_inode(*ino);
            self.transfer_inode(*ino);
        }
        inos
    }

    /// The `x/` record, which preserves the transaction over a restart.
    pub fn store_transaction(&self, record: &TransactionRecord) -> Change {
        let writes = vec![Write { key: self.key_of(record), value: Some(encode(record)) }];
        Change { writes, ..Change::default() }
    }

    fn key_of(&self, record: &TransactionRecord) -> Key {
        let (home, own) = (self.config.root.shard(), self.config.subtree);
        Key::Transaction(home, own, SubtreeId(record.coordinator), Epoch(record.epoch), record.number)
    }

    /// Applies the decision, and deletes the `x/` record. Repeat the call on `Missing`, as for an operation. Unlock the
    /// transaction when the change is committed.
    pub fn apply_decision(
        &mut self,
        record: &TransactionRecord,
        committed: bool,
        holders: &Holders,
        ctx: &Context,
    ) -> Outcome {
        let key = self.key_of(record);
        let mut view = View::new(self, ctx);
        view.ignore_locks = true;
        let step = if committed { apply_transaction(&mut view, record, holders) } else { Ok(()) };
        view.put_record(key, None);
        let reply = OperationResult { result: Some(Reply::Rename(RenameResponse {})) };
        view.finish(step.map(|()| reply), &Bytes::new())
    }

    /// Stores a new name in the inode of this subtree's root directory. The name itself is in the parent subtree; the
    /// inode needs it when the subtree is merged. Repeat the call on `Missing`, as for an operation. An outcome without
    /// a change means that the inode has this name already.
    pub fn rename_root(&mut self, dir: Ino, name: &Bytes, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let step = rename_root(&mut view, dir, name);
        let reply = OperationResult { result: Some(Reply::Rename(RenameResponse {})) };
        view.finish(step.map(|()| reply), &Bytes::new())
    }
}

/// Applies all changes of a committed transaction.
fn apply_transaction(view: &mut View<'_>, record: &TransactionRecord, holders: &Holders) -> OpResult<()> {
    for removal in all_removals(record) {
        remove_name(view, removal)?;
    }
    for change in &record.links {
        change_links(view, change)?;
    }
    for insertion in all_insertions(record) {
        insert_name(view, insertion, holders)?;
    }
    Ok(())
}

fn rename_root(view: &mut View<'_>, dir: Ino, name: &Bytes) -> OpResult<()> {
    let root = view.root();
    let inode = view.inode(root)?;
    if inode.parent == dir.0 && inode.name == *name {
        return Ok(());
    }
    let mut renamed = (*inode).clone();
    touch(&mut renamed, view.now());
    if let Some(next) = renamed.replaced.as_mut().and_then(|replaced| replaced.next.as_mut()) {
        next.ctime = renamed.ctime;
    }
    set_name(&mut renamed, dir, name);
    view.put_inode(root, Arc::new(renamed));
    Ok(())
}

/// Removes a name, gives away its inode, or both.
fn remove_name(view: &mut View<'_>, removal: &NameRemoval) -> OpResult<()> {
    let (dir, ino, now) = (Ino(removal.dir), Ino(removal.ino), view.now());
    if removal.is_deleted {
        view.remover = Some(removal.remover.clone().unwrap_or_default());
        keep_foreign_name(view, dir, &removal.name, ino, removal.kind)?;
    }
    if !removal.keeps_name {
        let mut inode = (*view.child(dir)?).clone();
        if view.ns.coverage.is_covered() {
            // R104: the version needs the dentry, which a new owner does not have yet.
            view.lookup(dir, &inode, &removal.name)?;
        }
        view.put_name(dir, &removal.name, None);
        inode.entries = inode.entries.saturating_sub(1);
        inode.nlink = inode.nlink.saturating_sub(u32::from(removal.kind == FileKind::Directory as i32));
        touch_content(&mut inode, now);
        view.put_inode(dir, Arc::new(inode));
    }
    if removal.is_unnamed {
        view.put_record(Key::Orphan(ino), None);
    } else if removal.moves_inode {
        view.note_departure(removal);
    }
    if transfers_inode(removal) {
        // The record says who the new owner is. The inode leaves the cache when the record is in the pool.
        let mut inode = (*view.child(ino)?).clone();
        touch(&mut inode, now);
        inode.parent = removal.to_dir;
        inode.name = Bytes::copy_from_slice(&removal.to_name);
        view.put_inode(ino, Arc::new(inode));
    } else if removal.moves_inode {
        view.transfer_inode(ino);
    }
    Ok(())
}

/// Changes the names of an inode that belongs to this subtree.
fn change_links(view: &mut View<'_>, change: &LinkChange) -> OpResult<()> {
    let ino = Ino(change.ino);
    let mut inode = (*view.child(ino)?).clone();
    touch(&mut inode, if change.ctime != 0 { change.ctime } else { view.now() });
    extend_retention(&mut inode, change.retention);
    let (old_dir, new_dir) = (Ino(change.old_dir), Ino(change.new_dir));
    let (removal, insertion) = (change.old_dir != 0, change.new_dir != 0);
    if removal && insertion && (is_dir(&inode) || is_primary(&inode, old_dir, &change.old_name)) {
        set_name(&mut inode, new_dir, &change.new_name);
    } else {
        inode.nlink = (inode.nlink + u32::from(insertion)).saturating_sub(u32::from(removal));
        if removal {
            view.put_link(ino, old_dir, &change.old_name, false);
        }
        if insertion {
            view.put_link(ino, new_dir, &change.new_name, true);
        }
    }
    view.put_inode(ino, Arc::new(inode));
    Ok(())
}

/// Adds a name, and removes the inode that had this name.
fn insert_name(view: &mut View<'_>, insertion: &NameInsertion, holders: &Holders) -> OpResult<()> {
    let (ino, dir, now) = (Ino(insertion.ino), Ino(insertion.dir), view.now());
    let kind = FileKind::try_from(insertion.kind).unwrap_or(FileKind::Unspecified);
    if kind == FileKind::Unspecified || !ino.is_valid() {
        return Err(corrupt("name", ino).into());
    }
    if insertion.name_exists {
        return adopt_inode(view, insertion, holders);
    }
    let dir_inode = view.child(dir)?;
    let found = view.lookup(dir, &dir_inode, &insertion.name)?;
    if let Some(other) = found.filter(|_| insertion.replaced_is_remote) {
        keep_foreign_name(view, dir, &insertion.name, other.ino, other.kind as i32)?;
    } else if let Some(other) = found {
        let victim = view.child(other.ino)?;
        match is_dir(&victim) {
            true => drop_directory(view, other.ino, &victim)?,
            false => drop_link(view, dir, &insertion.name, other.ino, &victim)?,
        }
    }
    view.put_name(dir, &insertion.name, Some(Dentry::new(ino, kind)));
    if !insertion.inode.is_empty() {
        let mut inode = view.keep_arrived(ino, decode_inode(ino, &insertion.inode)?);
        touch(&mut inode, now);
        set_name(&mut inode, dir, &insertion.name);
        view.put_arrived_inode(ino, inode);
        adopt_handles(view, ino, holders);
    }
    // The staged inode: the same transaction may have removed another name from this directory.
    let mut inode = (*view.child(dir)?).clone();
    let links = u32::from(kind == FileKind::Directory);
    inode.entries += u64::from(found.is_none());
    inode.nlink = (inode.nlink + links).saturating_sub(if found.is_some() { links } else { 0 });
    touch_content(&mut inode, now);
    view.put_inode(dir, Arc::new(inode));
    Ok(())
}

/// Takes over an inode that has a name here already. This name becomes the primary one.
fn adopt_inode(view: &mut View<'_>, insertion: &NameInsertion, holders: &Holders) -> OpResult<()> {
    let (ino, dir) = (Ino(insertion.ino), Ino(insertion.dir));
    let mut inode = view.keep_arrived(ino, decode_inode(ino, &insertion.inode)?);
    view.put_link(ino, Ino(inode.parent), &inode.name, true);
    view.put_link(ino, dir, &insertion.name, false);
    inode.parent = dir.0;
    inode.name = Bytes::copy_from_slice(&insertion.name);
    view.put_arrived_inode(ino, inode);
    adopt_handles(view, ino, holders);
    Ok(())
}

/// Takes over the open handles of an inode.
fn adopt_handles(view: &mut View<'_>, ino: Ino, holders: &Holders) {
    for one in &holders.handles {
        if view.ns.handles.get(one.client, one.handle).is_none() {
            let handle = Handle { ino, flags: one.flags, granted: one.granted, privileged: one.privileged };
            view.change_handle(HandleChange::Open(one.client, one.handle, handle));
        }
    }
    if let (false, (end, true)) = (holders.handles.is_empty(), holders.append) {
        view.change_handle(HandleChange::ReserveAppend(ino, end));
    }
}
