//! link(2).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{LinkRequest, LinkResponse};
use pando_proto::{Errno, Ino};

use crate::features::hooks::check_living;
use crate::files::data::check_writable;
use crate::files::handles::HandleChange;
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, EXECUTE, WRITE};
use crate::operation::resolve::{Entry, Pair, entry, find, resolve_pair};
use crate::operation::view::View;
use crate::store::inode::{Dentry, Inode, attr, is_dir, touch, touch_content};
use crate::store::records::Key;
use crate::subtree::cross_subtree::plan;

pub(crate) fn run(view: &mut View<'_>, request: &LinkRequest) -> OpResult<LinkResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let targets = [request.existing.as_ref(), request.link.as_ref()];
    let find_it = |view: &mut View<'_>| find(view, who, targets[0], request.follow);
    let find_entry = |view: &mut View<'_>| entry(view, who, targets[1], |_| Errno::EEXIST);
    let ((ino, inode), entry) = match resolve_pair(view, targets, find_it, find_entry, None)? {
        Pair::Here(found, entry) => (found, entry),
        Pair::SecondRemote((ino, inode), crossing) => {
            return Err(match may_get_first_name(view, who, ino, &inode) {
                true => plan::link_unnamed(view, request, ino, &inode, &crossing)?,
                false => plan::link(view, request, ino, &inode, &crossing),
            });
        }
    };
    if entry.found.is_some() {
        return Err(Errno::EEXIST.into());
    }
    let linked = add_name(view, who, &entry, ino, &inode)?;
    view.ns.heat.traffic.note_tie([Ino(inode.parent), entry.dir]);
    let attr = attr(ino, &linked);
    view.put_inode(ino, Arc::new(linked));
    Ok(LinkResponse { attr: Some(attr) })
}

/// Stages a free name for an inode of this subtree. Returns the changed inode, which the caller stages.
pub(super) fn add_name(
    view: &mut View<'_>,
    who: Credentials<'_>,
    entry: &Entry,
    ino: Ino,
    inode: &Inode,
) -> OpResult<Inode> {
    if entry.slash || entry.dir_inode.dead || inode.nlink == 0 && !may_get_first_name(view, who, ino, inode) {
        return Err(Errno::ENOENT.into());
    }
    check_living(view, entry.dir)?;
    who.check(&entry.dir_inode, WRITE | EXECUTE)?;
    if is_dir(inode) {
        return Err(Errno::EPERM.into());
    }
    if inode.nlink >= view.ns.config.max_links {
        return Err(Errno::EMLINK.into());
    }
    let now = view.now();
    let mut linked = if inode.dead {
        // The end of a spill would write the inode without its name.
        check_writable(view, ino)?;
        view.put_record(Key::Orphan(ino), None);
        view.change_handle(HandleChange::Named(ino));
        with_first_name(inode, entry.dir, &entry.name)
    } else {
        // Each name except the primary one has a back link.
        view.put_link(ino, entry.dir, &entry.name, true);
        Inode { nlink: inode.nlink + 1, ..inode.clone() }
    };
    touch(&mut linked, now);
    view.put_name(entry.dir, &entry.name, Some(Dentry::new(ino, inode.kind())));
    let mut dir = (*entry.dir_inode).clone();
    dir.entries += 1;
    touch_content(&mut dir, now);
    view.put_inode(entry.dir, Arc::new(dir));
    Ok(linked)
}

/// Returns true if the caller may name a file that was created without a name (R98).
fn may_get_first_name(view: &View<'_>, who: Credentials<'_>, ino: Ino, inode: &Inode) -> bool {
    inode.is_linkable && (who.owns(inode) || view.ns.handles.is_open_in(view.ctx.client, ino))
}

/// Returns the inode of such a file after the link.
pub(crate) fn with_first_name(inode: &Inode, dir: Ino, name: &Bytes) -> Inode {
    let name = Bytes::copy_from_slice(name);
    Inode { nlink: 1, dead: false, orphan_of: 0, is_linkable: false, parent: dir.0, name, ..inode.clone() }
}
