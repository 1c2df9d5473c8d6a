//! The first inode of a clone, whose source the shell has read, and the end of a shared content (R106).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{
    CloneEnd, CloneState, CloneTreeRequest, CloneTreeResponse, DraftKind, UnshareRequest, UnshareResponse,
};
use pando_proto::random::mix;
use pando_proto::{Errno, Error, Ino, MAX_PATH_BYTES, Reason};

use crate::features::clones::drafts::as_draft;
use crate::features::clones::new_end;
use crate::features::clones::replacement::{create_draft, replace};
use crate::features::hooks::check_living;
use crate::features::snapshots::{add_link_salt, apply_link_rule, copy_for, put_pin, takers_of, without_origin};
use crate::features::trash::retention;
use crate::files::data::{check_unblocked, need_spill};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::entry;
use crate::operation::resolve::find;
use crate::operation::view::{MAX_DEPTH, View};
use crate::ops::create::{NewMode, create_inode};
use crate::store::inode::{Inode, attr, is_dir};
use crate::store::inode::{check_whole, in_objects, is_file, touch_content, unfilled};

/// Each clone of a clone by another user adds a taker to its directories.
const MAX_TAKERS: usize = 16;

fn refusal<T>(errno: Errno, text: &str) -> OpResult<T> {
    Err(Error::explained(errno, text.to_owned()).into())
}

pub(crate) fn run(view: &mut View<'_>, request: &CloneTreeRequest) -> OpResult<CloneTreeResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let source = view.ctx.source.as_deref().ok_or_else(|| invalid("only an ordinary request can make a clone"));
    if request.replaces.is_some() || request.draft() == DraftKind::Replacement {
        return replace_root(view, request, source?);
    }
    let entry = entry(view, who, request.target.as_ref(), |_| Errno::EEXIST)?;
    let source = source?;
    if entry.found.is_some() {
        return refusal(Errno::EEXIST, "the name of the clone exists: choose another one, or remove it first");
    }
    if entry.slash && !is_dir(source) {
        return Err(Errno::ENOTDIR.into());
    }
    if !request.takes_ownership && !who.owns(source) {
        return refusal(Errno::EPERM, "the clone would belong to another user: take it over with `--own`");
    }
    let mut copy = copy_of(view, request, source)?;
    let (ino, named) = create_inode(view, who, &entry, source.kind(), NewMode { mode: 0, umask: 0 })?;
    if let Some(origin) = &mut copy.origin {
        origin.clone = ino.0;
    }
    add_link_salt(&mut copy, mix(ino.0));
    // R159: a job's first promotion to a new base is this clone.
    if request.lifetime.is_some_and(|lifetime| lifetime.is_renewable) {
        copy.first_after_promotion = view.ns.coverage().stamp + 1;
    }
    copy.clone_state = new_state(view, request, &copy, &named)?;
    // The file may replace another one of this name. Incremental backups notice that only by the ctime.
    if is_dir(&copy) {
        copy.placed_at = named.ctime;
    } else {
        copy.ctime = named.ctime;
        copy.is_guarded_link = false;
    }
    let inode = Arc::new(Inode { parent: named.parent, name: named.name, ..copy });
    if let Some(origin) = &inode.origin {
        put_pin(view, origin.snapshot, ino, 1, inode.version);
    }
    let attr = Some(attr(ino, &inode));
    if is_dir(&inode) {
        view.put_new_dir(ino, inode)
    } else {
        view.put_inode(ino, inode)
    }
    Ok(CloneTreeResponse { attr, kept: None })
}

/// Puts the clone in the place of the subtree's root (R130), or makes the draft for that (R170).
fn replace_root(view: &mut View<'_>, request: &CloneTreeRequest, source: &Inode) -> OpResult<CloneTreeResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, root) = find(view, who, request.target.as_ref(), true)?;
    if request.takes_ownership || request.lifetime.is_some() {
        return Err(invalid("a clone that replaces a tree has neither a new owner nor an expiry"));
    }
    if !who.owns(&root) || !who.owns(source) {
        return refusal(Errno::EPERM, "only the owner of a directory replaces it, by a tree of its own: ask the owner");
    }
    let top = copy_of(view, request, source)?;
    if !is_dir(&root) || !is_dir(&top) {
        return Err(Errno::ENOTDIR.into());
    }
    if ino != view.root() {
        let message = "this directory has no snapshot, so it is not the one that had this path before: start again";
        return refusal(Errno::EINVAL, message);
    }
    check_living(view, ino)?;
    let caller = request.caller.as_ref();
    let (ino, inode) = match request.replaces {
        Some(replaces) => (ino, replace(view, caller, &root, top, Ino(replaces.draft))?),
        None => create_draft(view, &root, top)?,
    };
    Ok(CloneTreeResponse { attr: Some(attr(ino, &inode)), kept: None })
}

/// Returns the top of the clone, within the limits of the caller.
fn copy_of(view: &View<'_>, request: &CloneTreeRequest, source: &Inode) -> OpResult<Inode> {
    if source.origin.as_ref().is_some_and(|origin| origin.takers.len() >= MAX_TAKERS) {
        let text = "too many users have cloned this from each other: list it first with `pando find`";
        return refusal(Errno::ELOOP, text);
    }
    let limits = view.ctx.limits.as_ref();
    let takers = takers_of(request.caller.as_ref(), request.takes_ownership, limits);
    let mut copy = copy_for(&takers, source.clone()).ok_or(Errno::EACCES)?;
    apply_link_rule(&mut copy, request.link_rule());
    Ok(copy)
}

/// Returns the facts for the list of clones. The shell gives the source a state with the creator.
fn new_state(
    view: &View<'_>,
    request: &CloneTreeRequest,
    copy: &Inode,
    named: &Inode,
) -> OpResult<Option<Box<CloneState>>> {
    if request.shown_source.len() > MAX_PATH_BYTES {
        return Err(invalid("`shown_source` is longer than a path"));
    }
    let Some(state) = copy.clone_state.as_deref().filter(|_| is_dir(copy)) else {
        let text = "only the clone of a directory can expire: remove this one yourself";
        return request.lifetime.map_or(Ok(None), |_| Err(Error::explained(Errno::ENOTDIR, text.to_owned()).into()));
    };
    let end = request.lifetime.map(|it| new_end(view.ctx, it, request.caller.as_ref(), named)).transpose()?;
    let end = end.map(|end| CloneEnd { is_temporary: true, ..end });
    let source = Bytes::copy_from_slice(&request.shown_source);
    let mut state =
        CloneState { source, created: view.now(), creator: state.creator.clone(), end, ..CloneState::default() };
    if request.draft() == DraftKind::Named {
        state = as_draft(view.ctx, state, request.caller.as_ref(), named)?;
    }
    Ok(Some(Box::new(state)))
}

/// Returns true if a user may drop the entries that a cloned directory has not copied yet. Nobody checks the permissions
/// below, so that is only for the user who has made the clone. A trash would have to keep the entries, unless they
/// are those of an `ended_clone` (R128). An open file would have to become an orphan.
pub(crate) fn may_discard(view: &View<'_>, who: Credentials<'_>, dir: &Inode, ended_clone: u64) -> bool {
    let has_ended = ended_clone != 0 && dir.origin.as_ref().is_some_and(|origin| origin.clone == ended_clone);
    let taker = dir.origin.as_ref().and_then(|origin| origin.takers.last()?.caller.as_ref());
    (who.is_root() || taker.is_some_and(|taker| taker.uid == who.uid))
        && (retention(view).is_none() || has_ended && view.ctx.limits.is_none())
        && !view.ns.may_have_open_below(dir)
}

/// Puts the removal of an ended clone off while any file below a directory may be open (R128). Without a discard, the removal
/// would store each entry in order to unlink it. Only that removal names a directory for `within`.
pub(crate) fn await_open_files(view: &View<'_>, within: u64, dir: &Inode) -> OpResult<()> {
    if within != 0 && view.ns.derives_names(dir) && view.ns.may_lack_handles() {
        return Err(Error::new(Reason::Unavailable, "not all sessions have named their open files yet").into());
    }
    Ok(())
}

/// Gives a file its own copy of a shared content, and keeps its attributes. A directory is filled, or gives up its origin.
pub(crate) fn unshare(view: &mut View<'_>, request: &UnshareRequest) -> OpResult<UnshareResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), false)?;
    if request.discards {
        crate::ops::remove::check_within(view, request.within, ino)?;
        await_open_files(view, request.within, &inode)?;
        let Some(origin) = unfilled(&inode).filter(|_| may_discard(view, who, &inode, request.ended_clone)) else {
            return Ok(UnshareResponse::default());
        };
        let mut dir = without_origin((*inode).clone(), origin);
        touch_content(&mut dir, view.now());
        view.put_inode(ino, Arc::new(dir));
        return Ok(UnshareResponse { has_discarded: true });
    }
    view.check_stored(ino, &inode)?;
    view.check_filled(ino, &inode)?;
    if !is_file(&inode) || inode.origin.is_none() {
        return Ok(UnshareResponse::default());
    }
    if !who.owns(&inode) && !owns_directory_above(view, who, &inode)? {
        return Err(Errno::EPERM.into());
    }
    check_whole(&inode)?;
    check_unblocked(view, ino)?;
    if in_objects(&inode) {
        return Err(need_spill(view, ino, &inode));
    }
    let body = view.body(ino, &inode)?;
    view.put_inode(ino, Arc::new(Inode { version: inode.version + 1, ..(*inode).clone() }));
    view.put_body(ino, Some(body));
    Ok(UnshareResponse::default())
}

/// Returns true if the user owns a directory of this subtree above a file, as the maker of a clone does.
fn owns_directory_above(view: &mut View<'_>, who: Credentials<'_>, file: &Inode) -> OpResult<bool> {
    let mut at = Ino(file.parent);
    for _ in 0..MAX_DEPTH {
        if !at.is_valid() {
            break;
        }
        let Some(dir) = view.try_inode(at)? else { break };
        if who.owns(&dir) {
            return Ok(true);
        }
        if at == view.root() {
            break;
        }
        at = Ino(dir.parent);
    }
    Ok(false)
}
