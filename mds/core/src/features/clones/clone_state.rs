//! The end of a clone, and the directory below which clones are listed (R128).

use std::sync::Arc;

use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::{ChangeCloneRequest, ChangeCloneResponse, CloneEnd, CloneState, ListClonesRequest};
use pando_proto::{Errno, Error};

use crate::api::{Purpose, Task};
use crate::features::clones::drafts::{check_own_draft, join};
use crate::features::clones::replacement::reveal_remains;
use crate::features::clones::{advanced, new_end, released, renewed};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::{Credentials, READ};
use crate::operation::resolve::{find, find_dir};
use crate::operation::view::View;
use crate::store::inode::{Inode, is_remains};

pub(crate) fn change(view: &mut View<'_>, request: &ChangeCloneRequest) -> OpResult<ChangeCloneResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), false)?;
    let refusal = |errno: Errno, text: &str| Err(Error::explained(errno, text.to_owned()).into());
    if inode.dead {
        return Err(Errno::ENOENT.into());
    }
    let Some(state) = inode.clone_state.as_deref() else {
        let text = "this is not the top of a clone, or an older Pando has made it: `pando clone --list` shows the \
                    clones that can expire";
        return refusal(Errno::EINVAL, text);
    };
    if !who.owns(&inode) {
        return refusal(Errno::EPERM, "only the owner of a clone changes its expiry: ask the owner");
    }
    let end = match request.change.clone().ok_or_else(|| invalid("the request names no change"))? {
        Change::Join(link) => {
            check_own_draft(view.ctx, &inode)?;
            return join(view, who, ino, &link).map(|()| ChangeCloneResponse::default());
        }
        Change::CheckEnd(_) if view.ctx.limits.is_some() => return Err(Errno::EPERM.into()),
        Change::CheckEnd(ended_session) => state.end.clone().map(|end| advanced(end, ended_session, view.now())),
        Change::Lasts(_) if is_remains(&inode) && request.caller.is_none() && view.ctx.limits.is_none() => {
            return reveal_remains(view, ino, &inode).map(|()| ChangeCloneResponse::default());
        }
        _ if state.end.as_ref().is_some_and(|end| end.has_come) => {
            return refusal(Errno::ESTALE, "the clone has expired, and its removal has started: make a new one");
        }
        Change::Lasts(_) | Change::Lifetime(_) if state.is_draft => {
            return refusal(Errno::EBUSY, "this clone is still getting its hard links: wait until it has its name");
        }
        Change::Lasts(_) => None,
        Change::Lifetime(lifetime) => {
            let is_temporary = state.end.as_ref().is_some_and(|end| end.is_temporary);
            Some(CloneEnd { is_temporary, ..new_end(view.ctx, lifetime, request.caller.as_ref(), &inode)? })
        }
        Change::Release(_) if state.is_draft => state.end.clone().map(|end| released(end, view.ctx, 0)),
        Change::Release(seconds) => state.end.clone().map(|end| released(end, view.ctx, seconds)),
        Change::Evict(at) => match state.end.clone().filter(|end| end.gives_way && end.at == at) {
            Some(end) => Some(CloneEnd { at: view.now().min(at), has_come: true, ..end }),
            None => return refusal(Errno::EBUSY, "the expiry of this clone has changed"),
        },
        Change::Renew(_) => state.end.clone().map(|end| renewed(end, view.now())),
    };
    if end != state.end {
        view.purpose = match request.change {
            Some(Change::Evict(_)) => Purpose::Eviction,
            _ if end.is_some() => Purpose::EndOfClone,
            _ => Purpose::Ordinary,
        };
        let clone_state = Some(Box::new(CloneState { end: end.clone(), ..state.clone() }));
        view.put_inode(ino, Arc::new(Inode { clone_state, version: inode.version + 1, ..(*inode).clone() }));
    }
    Ok(ChangeCloneResponse { end, ino: ino.0 })
}

/// Finds the directory. The shell adds the clones from the pool.
pub(crate) fn list(view: &mut View<'_>, request: &ListClonesRequest) -> OpResult<Task> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find_dir(view, who, request.target.as_ref(), true)?;
    who.check(&inode, READ)?;
    Ok(Task::ListClones(request.clone(), ino))
}
