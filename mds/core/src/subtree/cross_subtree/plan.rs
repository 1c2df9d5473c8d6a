//! Plans of the coordinator for operations on several subtrees (R15, R17, R18).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    FileKind, LinkChange, LinkRequest, LinkResponse, NameInsertion, NameRemoval, RenameMode, RenameRequest,
    RenameResponse, Reparenting, UnlinkRequest, UnlinkResponse,
};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};
use smallvec::SmallVec;

use super::types::{
    CheckStage, CrossSubtreeOp, Crossing, Directory, InsertMode, Refusal, RemoteLinkChange, RemoteName, link_change,
    name_and_slash,
};
use crate::features::hooks::retention;
use crate::files::data::check_unblocked;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::{Credentials, WRITE};
use crate::operation::resolve::{Entry, remote_owner};
use crate::operation::view::View;
use crate::ops::link::with_first_name;
use crate::store::inode::{Dentry, Inode, attr, counted_size, encode, is_dir, is_file, is_primary, shared_size, touch};
use crate::store::pool_io::BatchId;

/// The inode behind a name of this subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DentryTarget {
    /// The root directory of another subtree.
    Root(SubtreeId),
    /// A directory of this subtree.
    Plain,
    /// A file or symlink of this subtree, by its primary name.
    Primary,
    /// A file or symlink of this subtree, by another name than its primary one.
    Link,
    /// A file or symlink of another subtree.
    Remote(SubtreeId),
}

impl DentryTarget {
    /// True if another subtree has to know when the name changes.
    pub fn is_remote(self) -> bool {
        matches!(self, Self::Root(_) | Self::Remote(_))
    }
}

/// Finds out what the name (dir, name) stands for.
pub(crate) fn dentry_target(
    view: &mut View<'_>,
    dir: Ino,
    name: &Bytes,
    dentry: Dentry,
    inode: &Inode,
) -> OpResult<DentryTarget> {
    if let Some(subtree) = view.foreign_root(dentry.ino) {
        return Ok(DentryTarget::Root(subtree));
    }
    if is_dir(inode) {
        return Ok(DentryTarget::Plain);
    }
    if is_primary(inode, dir, name) {
        return Ok(DentryTarget::Primary);
    }
    Ok(remote_owner(view, dir, name, dentry.ino, inode)?.map_or(DentryTarget::Link, DentryTarget::Remote))
}

/// Loads the inode of a name. The inode of another subtree is read from the pool, and forgotten after the operation.
pub(crate) fn load_target(view: &mut View<'_>, dentry: Dentry) -> OpResult<Arc<Inode>> {
    if view.foreign_root(dentry.ino).is_some() {
        view.foreign_inodes.push(dentry.ino);
        return view.child(dentry.ino);
    }
    let inode = view.child(dentry.ino)?;
    // The inode may belong to another subtree, whose owner can change it at any time. So the record is forgotten after
    // an operation that does not change it.
    let own = view.ns.cache.peek(dentry.ino).is_some_and(|node| node.is_own);
    if inode.nlink > 1 && !is_dir(&inode) && !own && !view.is_only_subtree() {
        view.foreign_inodes.push(dentry.ino);
    }
    Ok(inode)
}

/// Checks that an inode can move to another subtree. Returns its record and the batches that must be settled first.
pub(crate) fn prepare_inode_transfer(
    view: &mut View<'_>,
    ino: Ino,
    inode: &Inode,
) -> OpResult<(Bytes, SmallVec<BatchId, 2>)> {
    check_unblocked(view, ino)?;
    if view.ns.grace && is_file(inode) {
        view.ns.has_refused_transfer = true;
        let who = match view.ns.awaited_sessions {
            0 | 1 => "1 session has not said yet whether it has".to_owned(),
            more => format!("{more} sessions have not said yet whether they have"),
        };
        let message = format!(
            "{who} this file open: try again; if that persists, `pando session ls` shows who is awaited, and `pando \
             session evict` evicts one that is gone"
        );
        let error = Error::new(Reason::Unavailable, message);
        return Err(error.retry_after(std::time::Duration::from_millis(50)).into());
    }
    // If the `p/` record of an earlier purge survived, a restart would repeat the purge and delete what was written
    // under the new owner (R22, R23). Nothing orders the new owner's batches after ours, so the transfer waits for the
    // deletion of `p/`.
    let mut batches = unsettled_batches(view, ino);
    batches.extend(view.ns.unblocked_by(ino));
    // R104: no snapshot may cover the new owner, so the record says for which ones it has to store a version.
    let owed_to = view.ns.cache.peek_inode(ino).and_then(|stored| view.ns.coverage.readers_of(stored)).map(Box::new);
    Ok((encode(&Inode { owed_to, ..inode.clone() }), batches))
}

/// Batches that changed an inode and are not in all their shards yet.
pub(crate) fn unsettled_batches(view: &View<'_>, ino: Ino) -> SmallVec<BatchId, 2> {
    let node = view.ns.cache.peek(ino);
    let links = node.and_then(|node| node.links.as_ref()).and_then(|links| links.last_batch);
    let body = view.ns.cache.peek_body(ino).and_then(|body| body.stamp.batch);
    let deletes = view.ns.body_deletes.iter().filter(|(_, of)| *of == ino).map(|(batch, _)| *batch);
    [node.and_then(|node| node.stamp.batch), body, links].into_iter().flatten().chain(deletes).collect()
}

/// Plans a rename to a directory of another subtree.
pub(crate) fn rename(
    view: &mut View<'_>,
    request: &RenameRequest,
    mode: RenameMode,
    from: &Entry,
    crossing: &Crossing,
) -> OpResult<RenameResponse> {
    let who = Credentials::new(request.caller.as_ref());
    // Without an old name there is nothing to move. The other subtree is asked all the same, because its errors may
    // come first.
    let nothing = Dentry::new(from.dir, FileKind::File);
    let source = from.found.unwrap_or(nothing);
    let mode = match mode {
        RenameMode::Exchange => InsertMode::Exchange,
        RenameMode::NoReplace => InsertMode::NoReplace,
        _ => InsertMode::Replace,
    };
    let mut op = CrossSubtreeOp {
        reply: Some(Reply::Rename(RenameResponse {})),
        caller: request.caller.clone(),
        removals: SmallVec::from([removal(from, source)]),
        remote_name: Some(remote_name(crossing, mode, source)),
        ..CrossSubtreeOp::default()
    };
    if from.found.is_none() {
        op.refusal = Some(Refusal { errno: Errno::ENOENT, after: CheckStage::Path });
    } else if from.slash && source.kind != FileKind::Directory {
        op.refusal = Some(Refusal { errno: Errno::ENOTDIR, after: CheckStage::Name });
    } else {
        let moved = load_target(view, source)?;
        op.refusal = refusal(who, from, &moved);
        if op.refusal.is_none() {
            plan_source(view, &mut op, from, source, &moved)?;
        }
    }
    Err(Interrupt::CrossSubtree(Box::new(op)))
}

/// Adds the change of the inode behind the old name.
fn plan_source(
    view: &mut View<'_>,
    op: &mut CrossSubtreeOp,
    from: &Entry,
    source: Dentry,
    moved: &Inode,
) -> OpResult<()> {
    let Some(remote) = &mut op.remote_name else { return Ok(()) };
    let (dir, name) = (Ino(remote.insertion.dir), remote.insertion.name.clone());
    let change = link_change(source.ino, Some((from.dir, &from.name)), Some((dir, &name)));
    match dentry_target(view, from.dir, &from.name, source, moved)? {
        DentryTarget::Root(child) => {
            op.directory = Directory::Root(child);
            op.reparenting.push(reparenting(child, view.ns.config.subtree, remote.subtree, dir, &name));
        }
        DentryTarget::Plain => op.directory = Directory::Plain(source.ino),
        DentryTarget::Primary => {
            (remote.insertion.inode, op.unsettled) = prepare_inode_transfer(view, source.ino, moved)?;
            for removal in &mut op.removals {
                removal.moves_inode = true;
                removal.size = counted_size(moved);
                removal.shared_size = shared_size(moved);
            }
        }
        DentryTarget::Link => {
            op.unsettled = unsettled_batches(view, source.ino);
            op.links.push(change);
        }
        DentryTarget::Remote(home) if home == remote.subtree => remote.links.push(change),
        DentryTarget::Remote(subtree) => op.remote_links.push(RemoteLinkChange { subtree, change }),
    }
    Ok(())
}

/// Name that becomes another name of the same subtree.
pub(crate) struct MovedName<'a> {
    pub dentry: Dentry,
    pub target: DentryTarget,
    pub from: &'a Entry,
    pub to: &'a Entry,
}

/// Plans a rename within this subtree of names whose inodes belong to other subtrees.
pub(crate) fn rename_within_subtree(
    view: &View<'_>,
    request: &RenameRequest,
    moves: &[MovedName<'_>],
    replaced: Option<Dentry>,
    replaced_link: Option<RemoteLinkChange>,
) -> Interrupt {
    let mut op = CrossSubtreeOp {
        reply: Some(Reply::Rename(RenameResponse {})),
        caller: request.caller.clone(),
        ..CrossSubtreeOp::default()
    };
    let own = view.ns.config.subtree;
    for MovedName { dentry, target, from, to } in moves {
        op.removals.push(removal(from, *dentry));
        let mut insertion = insertion(*dentry, to.dir, &to.name);
        if let Some(victim) = replaced {
            (insertion.replaces, insertion.replaced_is_remote) = (victim.ino.0, replaced_link.is_some());
        }
        op.insertions.push(insertion);
        let change = link_change(dentry.ino, Some((from.dir, &from.name)), Some((to.dir, &to.name)));
        match *target {
            DentryTarget::Root(child) => op.reparenting.push(reparenting(child, own, own, to.dir, &to.name)),
            DentryTarget::Remote(subtree) => op.remote_links.push(RemoteLinkChange { subtree, change }),
            DentryTarget::Plain | DentryTarget::Primary | DentryTarget::Link => op.links.push(change),
        }
    }
    op.remote_links.extend(replaced_link);
    Interrupt::CrossSubtree(Box::new(op))
}

/// Plans the removal of a name whose inode belongs to another subtree.
pub(crate) fn unlink(
    view: &View<'_>,
    request: &UnlinkRequest,
    entry: &Entry,
    dentry: Dentry,
    home: SubtreeId,
) -> Interrupt {
    Interrupt::CrossSubtree(Box::new(CrossSubtreeOp {
        reply: Some(Reply::Unlink(UnlinkResponse {})),
        caller: request.caller.clone(),
        removals: SmallVec::from([NameRemoval {
            is_deleted: true,
            remover: view.remover.clone(),
            ..removal(entry, dentry)
        }]),
        remote_links: SmallVec::from([deleted_link(view, entry, dentry, home)]),
        ..CrossSubtreeOp::default()
    }))
}

/// Returns the change for the owner of an inode, when a name of it in this subtree is deleted.
pub(crate) fn deleted_link(view: &View<'_>, entry: &Entry, dentry: Dentry, subtree: SubtreeId) -> RemoteLinkChange {
    let change = link_change(dentry.ino, Some((entry.dir, &entry.name)), None);
    RemoteLinkChange { subtree, change: LinkChange { retention: retention(view), ..change } }
}

/// Plans a new name in another subtree for an inode of this subtree.
pub(crate) fn link(view: &View<'_>, request: &LinkRequest, ino: Ino, inode: &Inode, crossing: &Crossing) -> Interrupt {
    let dentry = Dentry::new(ino, inode.kind());
    let remote = remote_name(crossing, InsertMode::Link, dentry);
    let refuse = |errno: Errno, after: CheckStage| Some(Refusal { errno, after });
    let refusal = if inode.nlink == 0 {
        refuse(Errno::ENOENT, CheckStage::Name)
    } else if is_dir(inode) {
        refuse(Errno::EPERM, CheckStage::Permission)
    } else if inode.nlink >= view.ns.config.max_links {
        refuse(Errno::EMLINK, CheckStage::Permission)
    } else {
        None
    };
    let now = view.now();
    let mut linked = inode.clone();
    linked.nlink += 1;
    touch(&mut linked, now);
    let mut added = link_change(ino, None, Some((Ino(remote.insertion.dir), &remote.insertion.name)));
    added.ctime = now;
    Interrupt::CrossSubtree(Box::new(CrossSubtreeOp {
        reply: Some(Reply::Link(LinkResponse { attr: Some(attr(ino, &linked)) })),
        caller: request.caller.clone(),
        links: SmallVec::from([added]),
        unsettled: unsettled_batches(view, ino),
        remote_name: Some(remote),
        refusal,
        ..CrossSubtreeOp::default()
    }))
}

/// Plans the first name of a file in another subtree. The inode moves there with its handles (R98).
pub(crate) fn link_unnamed(
    view: &mut View<'_>,
    request: &LinkRequest,
    ino: Ino,
    inode: &Inode,
    crossing: &Crossing,
) -> OpResult<Interrupt> {
    let mut remote = remote_name(crossing, InsertMode::Link, Dentry::new(ino, inode.kind()));
    let mut linked = with_first_name(inode, Ino(remote.insertion.dir), &remote.insertion.name);
    touch(&mut linked, view.now());
    let (record, unsettled) = prepare_inode_transfer(view, ino, &linked)?;
    remote.insertion.inode = record;
    let removal = NameRemoval {
        dir: inode.parent,
        ino: ino.0,
        kind: inode.kind,
        moves_inode: true,
        keeps_name: true,
        is_unnamed: true,
        ..NameRemoval::default()
    };
    Ok(Interrupt::CrossSubtree(Box::new(CrossSubtreeOp {
        reply: Some(Reply::Link(LinkResponse { attr: Some(attr(ino, &linked)) })),
        caller: request.caller.clone(),
        removals: SmallVec::from([removal]),
        remote_name: Some(remote),
        unsettled,
        ..CrossSubtreeOp::default()
    })))
}

/// Plans the transfer of an inode that loses its primary name while all its other names are in other subtrees. The
/// inode moves to one of these first. Clients see no difference.
pub(crate) fn move_to_other_link(
    view: &mut View<'_>,
    ino: Ino,
    inode: &Inode,
    (subtree, dir, name): (SubtreeId, Ino, Bytes),
) -> OpResult<()> {
    let dentry = Dentry::new(ino, inode.kind());
    let (record, unsettled) = prepare_inode_transfer(view, ino, inode)?;
    let removal = NameRemoval {
        dir: inode.parent,
        name: inode.name.clone(),
        ino: ino.0,
        kind: inode.kind,
        moves_inode: true,
        keeps_name: true,
        size: counted_size(inode),
        shared_size: shared_size(inode),
        ..NameRemoval::default()
    };
    let insertion = NameInsertion { inode: record, name_exists: true, ..insertion(dentry, dir, &name) };
    let remote = RemoteName { subtree, mode: InsertMode::Adopt, slash: false, insertion, links: SmallVec::new() };
    let op = CrossSubtreeOp {
        removals: SmallVec::from([removal]),
        remote_name: Some(remote),
        unsettled,
        ..CrossSubtreeOp::default()
    };
    Err(Interrupt::CrossSubtree(Box::new(op)))
}

fn removal(from: &Entry, source: Dentry) -> NameRemoval {
    NameRemoval {
        dir: from.dir.0,
        name: from.name.clone(),
        ino: source.ino.0,
        kind: source.kind as i32,
        ..NameRemoval::default()
    }
}

fn insertion(source: Dentry, dir: Ino, name: &Bytes) -> NameInsertion {
    NameInsertion {
        dir: dir.0,
        name: name.clone(),
        ino: source.ino.0,
        kind: source.kind as i32,
        ..NameInsertion::default()
    }
}

fn remote_name(crossing: &Crossing, mode: InsertMode, source: Dentry) -> RemoteName {
    let (name, slash) = name_and_slash(&crossing.path);
    let insertion = insertion(source, crossing.base, &name);
    RemoteName { subtree: crossing.subtree, mode, slash, insertion, links: SmallVec::new() }
}

fn reparenting(child: SubtreeId, from: SubtreeId, parent: SubtreeId, dir: Ino, name: &Bytes) -> Reparenting {
    // The route version is filled in after the route was raised.
    Reparenting { child: child.0, route: 0, from: from.0, parent: parent.0, parent_dir: dir.0, name: name.clone() }
}

/// The error of this subtree for the removal of the old name. The other subtree reports errors of earlier checks first.
fn refusal(who: Credentials<'_>, from: &Entry, moved: &Inode) -> Option<Refusal> {
    let errno = |step: OpResult<()>| match step {
        Err(Interrupt::Posix(errno)) => Some(errno),
        _ => None,
    };
    if let Some(errno) = errno(who.check_delete(&from.dir_inode, moved)) {
        return Some(Refusal { errno, after: CheckStage::Slash });
    }
    // A directory that gets another `..` must be writable.
    let writable = if is_dir(moved) { errno(who.check(moved, WRITE)) } else { None };
    writable.map(|errno| Refusal { errno, after: CheckStage::Permission })
}
