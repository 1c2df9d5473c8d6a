//! Drafts: clones that get their hard links before anybody uses them (R170).
//!
//! 1. A client clones a directory as a draft, which ends with its session. Each hard link is a separate file there.
//! 2. The client joins these files, name by name.
//! 3. One change publishes the draft: a rename, or the replacement of a tree (`replacement`).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Caller, CloneEnd, CloneLifetime, CloneState, JoinLink, Target};
use pando_proto::{Errno, Error, Ino};

use super::new_end;
use crate::api::Context;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::{Entry, entry, local_inode};
use crate::operation::view::{MAX_DEPTH, View};
use crate::ops::remove::{check_within, delete_inode_and_data};
use crate::store::inode::{Dentry, Inode, is_dir, raise_version};

/// Turns the state of a new clone into that of a draft. `top` has the name of the draft.
pub(crate) fn as_draft(ctx: &Context, state: CloneState, caller: Option<&Caller>, top: &Inode) -> OpResult<CloneState> {
    let with_session = CloneLifetime { follows_session: true, ..CloneLifetime::default() };
    let end = CloneEnd { is_temporary: true, ..new_end(ctx, with_session, caller, top)? };
    Ok(CloneState { is_draft: true, final_end: state.end.map(Box::new), end: Some(end), ..state })
}

fn is_draft(inode: &Inode) -> bool {
    inode.clone_state.as_ref().is_some_and(|state| state.is_draft)
}

/// Checks that an inode is a draft of the calling session, and that its removal has not begun.
pub(crate) fn check_own_draft(ctx: &Context, inode: &Inode) -> OpResult<()> {
    let end = inode.clone_state.as_ref().and_then(|state| state.end.as_ref());
    if is_draft(inode) && end.is_some_and(|end| end.holder != 0 && end.holder == ctx.client.0 && !end.has_come) {
        return Ok(());
    }
    let text = "the copy was interrupted before it had its hard links, and nothing has changed: try again";
    Err(Error::explained(Errno::ESTALE, text.to_owned()).into())
}

/// Refuses a directory in a draft. As a subtree, it would keep the names of a file apart.
pub(crate) fn check_outside_drafts(view: &mut View<'_>, mut dir: Ino) -> OpResult<()> {
    for _ in 0..MAX_DEPTH {
        if dir == view.root() || !dir.is_valid() {
            break;
        }
        let Some(inode) = view.peek_inode(dir)? else { break };
        if is_draft(&inode) {
            let text = "this directory is in a clone that is still getting its hard links: try again later";
            return Err(Error::explained(Errno::EBUSY, text.to_owned()).into());
        }
        dir = Ino(inode.parent);
    }
    Ok(())
}

/// Finds a name in a draft, with its inode.
fn find_name(
    view: &mut View<'_>,
    who: Credentials<'_>,
    draft: Ino,
    path: &Bytes,
) -> OpResult<(Entry, Ino, Arc<Inode>)> {
    let mut find = || {
        let entry = entry(view, who, Some(&Target { base: draft.0, path: path.clone() }), |_| Errno::EINVAL)?;
        check_within(view, draft.0, entry.dir)?;
        let dentry = entry.found.ok_or(Errno::ENOENT)?;
        let inode = local_inode(view, entry.dir, &entry.name, dentry)?;
        Ok((entry, dentry.ino, inode))
    };
    match find() {
        Err(Interrupt::Cross) => Err(Errno::EXDEV.into()),
        found => found,
    }
}

/// Returns true if a copy still equals a file, so that nothing is lost when the file takes its name.
fn is_twin(copy: &Inode, file: &Inode) -> bool {
    let facts = |it: &Inode| {
        let content = it.origin.as_ref().map(|origin| (origin.snapshot, origin.ino));
        (it.kind, it.mode, it.uid, it.gid, it.size, it.mtime, it.ctime, content)
    };
    !is_dir(copy) && copy.nlink == 1 && copy.version == 1 && facts(copy) == facts(file)
}

/// Stages a file as the inode of a further name, in the place of its copy. All times stay, and no trash keeps the copy.
pub(crate) fn join(view: &mut View<'_>, who: Credentials<'_>, draft: Ino, link: &JoinLink) -> OpResult<()> {
    let (_, ino, file) = find_name(view, who, draft, &link.first)?;
    let (name, copy_ino, copy) = find_name(view, who, draft, &link.further)?;
    if copy_ino == ino {
        return Ok(());
    }
    is_twin(&copy, &file).ok_or_else(|| invalid("only two unchanged copies of one file can be joined"))?;
    if view.ns.handles.is_open(copy_ino) {
        return Err(Errno::EBUSY.into());
    }
    if file.nlink >= view.ns.config.max_links {
        return Err(Errno::EMLINK.into());
    }
    delete_inode_and_data(view, copy_ino, &copy, false)?;
    view.put_name(name.dir, &name.name, Some(Dentry::new(ino, file.kind())));
    view.put_link(ino, name.dir, &name.name, true);

    // R158: the salt stays, so that jobs tell the file from that in another clone of the same source.
    let mut linked = Inode { nlink: file.nlink + 1, was_linked: false, ..(*file).clone() };
    raise_version(&mut linked);
    view.put_inode(ino, Arc::new(linked));
    let mut dir = (*name.dir_inode).clone();
    raise_version(&mut dir);
    view.put_inode(name.dir, Arc::new(dir));
    Ok(())
}
