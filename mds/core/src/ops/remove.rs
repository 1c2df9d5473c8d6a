//! Removal of a name from an inode, for unlink, rmdir, rename and close.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::generation::vintage_of;
use pando_proto::mds::FileKind;
use pando_proto::{Errno, Ino};

use crate::features::hooks::{extend_retention, keep_name, retention, save_inode};
use crate::files::data::purge_all;
use crate::files::handles::HandleChange;
use crate::operation::interrupt::OpResult;
use crate::operation::view::{Unseen, View};
use crate::store::inode::{Inode, in_objects, is_dir, is_file, is_primary, is_remains, touch, touch_content};
use crate::store::records::Key;
use crate::subtree::cross_subtree::plan::move_to_other_link;

/// Refuses a removal in a directory that has left the tree of `top`, unless that is 0 (R128).
pub(crate) fn check_within(view: &mut View<'_>, top: u64, dir: Ino) -> OpResult<()> {
    if top == 0 {
        return Ok(());
    }
    if !view.is_below(Ino(top), dir)? {
        return Err(Errno::ESTALE.into());
    }
    if is_remains(&*view.ancestor(Ino(top))?) {
        view.unseen = Unseen::Remains;
    }
    Ok(())
}

/// Removes the name (dir, name) of a file or symlink. The caller removes the dentry.
pub(crate) fn drop_link(view: &mut View<'_>, dir: Ino, name: &Bytes, ino: Ino, inode: &Inode) -> OpResult<()> {
    keep_name(view, dir, name, ino, inode)?;
    if inode.nlink <= 1 {
        return remove_last_link(view, ino, inode);
    }
    let mut left = inode.clone();
    extend_retention(&mut left, retention(view));
    left.nlink -= 1;
    touch(&mut left, view.now());
    if is_primary(inode, dir, name) {
        // Another name becomes the primary one, and needs no back link any more.
        match view.find_link(ino)? {
            Some((None, dir, name)) => {
                view.put_link(ino, dir, &name, false);
                left.parent = dir.0;
                left.name = Bytes::copy_from_slice(&name);
            }
            Some((Some(subtree), dir, name)) => {
                return move_to_other_link(view, ino, inode, (subtree, dir, name));
            }
            None => return Err(crate::operation::interrupt::corrupt("missing back link", ino).into()),
        }
    } else {
        view.put_link(ino, dir, name, false);
    }
    view.put_inode(ino, Arc::new(left));
    Ok(())
}

/// Removes a dentry, and stages the change of its directory.
pub(crate) fn drop_name(view: &mut View<'_>, (dir, dir_inode): (Ino, &Inode), name: &Bytes, kind: FileKind) {
    view.put_name(dir, name, None);
    let mut changed = dir_inode.clone();
    changed.entries = changed.entries.saturating_sub(1);
    changed.nlink = changed.nlink.saturating_sub(u32::from(kind == FileKind::Directory));
    touch_content(&mut changed, view.now());
    view.put_inode(dir, Arc::new(changed));
}

/// Removes the only name of a directory, which must be empty (rmdir(2)).
pub(crate) fn drop_directory(view: &mut View<'_>, ino: Ino, inode: &Inode) -> OpResult<()> {
    view.check_unlocked(ino)?;
    view.check_filled(ino, inode)?;
    if inode.entries > 0 {
        return Err(Errno::ENOTEMPTY.into());
    }
    keep_name(view, Ino(inode.parent), &inode.name, ino, inode)?;
    let now = view.now();
    view.ns.heat.traffic.note_removal(ino, Ino(inode.parent), now);
    remove_last_link(view, ino, inode)
}

/// Deletes an inode without names. If it is open, or may be open (R19, R33), it becomes an orphan instead.
fn remove_last_link(view: &mut View<'_>, ino: Ino, inode: &Inode) -> OpResult<()> {
    let mut inode = Cow::Borrowed(inode);
    if let Some(retention) = retention(view) {
        extend_retention(inode.to_mut(), Some(retention));
    }
    let open = view.ns.handles.is_open(ino);
    if !open && !view.ns.may_lack_handles() {
        return delete_inode_and_data(view, ino, &inode, false);
    }
    let mut orphan = inode.into_owned();
    orphan.nlink = 0;
    orphan.dead = true;
    orphan.orphan_of = view.ns.config.subtree.0;
    touch(&mut orphan, view.now());
    view.put_inode(ino, Arc::new(orphan));
    view.put_orphan(ino);
    if open {
        view.change_handle(HandleChange::Orphan(ino));
    } else {
        view.defer_orphan_removal(ino);
    }
    Ok(())
}

/// Deletes all records of an inode, and purges its objects (R23). A trash keeps the content instead (R99).
pub(crate) fn delete_inode_and_data(view: &mut View<'_>, ino: Ino, inode: &Inode, orphan: bool) -> OpResult<()> {
    if !save_inode(view, ino, inode)? && is_file(inode) {
        // The end of a spill would write the inode again, and there is only one `p/` record for a purge.
        crate::files::data::check_writable(view, ino)?;
        if in_objects(inode) && inode.max_size > 0 && vintage_of(inode.generation) > 0 {
            // R103: a purge would copy each object that versions may read.
            view.leave_content(ino);
        } else if in_objects(inode) {
            purge_all(view, ino, &mut inode.clone(), false)?;
        } else if inode.size > 0 {
            view.put_body(ino, None);
        }
    }
    debug_assert!(!is_dir(inode) || inode.entries == 0, "I7: a directory with entries is not removed");
    view.delete_inode(ino);
    if orphan {
        view.put_record(Key::Orphan(ino), None);
    }
    Ok(())
}
