//! Extended attributes (xattr(7)): `user.` for all who may read or write the file, `trusted.` for root. All users may read
//! `security.` attributes, and only root may change them. The two `system.posix_acl_` attributes are the ACLs.
//! `pando.inline_limit` is the inline limit of a directory. Like the virtual attributes of CephFS, it is not listed, so
//! that tools which copy all attributes do not copy it. The same holds for `pando.lost_bytes` (R115).
//! Backups and mirrors have to keep the limit, so a snapshot lists it, under its second name `user.pando.inline_limit`.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{
    GetXattrRequest, GetXattrResponse, ListXattrRequest, ListXattrResponse, RemoveXattrRequest, RemoveXattrResponse,
    SetXattrRequest, SetXattrResponse, Xattr, XattrMode,
};
use pando_proto::{Errno, Error, Ino, MAX_PUT_XATTRS};

use super::inline_limit;
use crate::features::hooks::{LOST_BYTES_XATTR, lost_parts};
use crate::operation::acl::{self, is_acl};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::{Credentials, READ, WRITE};
use crate::operation::resolve::{Tree, find};
use crate::operation::view::View;
use crate::store::inode::{Inode, S_ISVTX, is_dir, is_file, lost_bytes, touch_settings};

const MAX_NAME: usize = 255;

fn is_trusted(name: &[u8]) -> bool {
    name.starts_with(b"trusted.")
}

/// Returns false for an attribute that does not exist for the caller.
pub(crate) fn is_visible(who: Credentials<'_>, name: &[u8]) -> bool {
    who.is_root() || !is_trusted(name)
}

fn check(who: Credentials<'_>, inode: &Inode, name: &[u8], mask: u32) -> OpResult<()> {
    if name.is_empty() || name.len() > MAX_NAME {
        return Err(Errno::ERANGE.into());
    }
    if name.contains(&0) {
        return Err(invalid("the name of an extended attribute has no NUL byte"));
    }
    if is_trusted(name) {
        // `trusted.` attributes are invisible for other users.
        let hidden = if mask == READ { Errno::ENODATA } else { Errno::EPERM };
        return if who.is_root() { Ok(()) } else { Err(hidden.into()) };
    }
    if let Some(rest) = name.strip_prefix(b"security.") {
        return match rest {
            b"" => Err(Errno::EINVAL.into()),
            _ if mask == READ || who.is_root() => Ok(()),
            _ => Err(Errno::EPERM.into()),
        };
    }
    let is_user = name.starts_with(b"user.");
    if is_user && !is_file(inode) && !is_dir(inode) {
        return Err(if mask == READ { Errno::ENODATA } else { Errno::EPERM }.into());
    }
    if is_user && mask == WRITE && is_dir(inode) && inode.mode & S_ISVTX != 0 && !who.owns(inode) {
        return Err(Errno::EPERM.into());
    }
    who.check(inode, mask)?;
    match name {
        b"user." => Err(Errno::EINVAL.into()),
        _ if is_user => Ok(()),
        _ => Err(Errno::EOPNOTSUPP.into()),
    }
}

pub(crate) fn get(tree: &mut impl Tree, request: &GetXattrRequest) -> OpResult<GetXattrResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (_, inode) = find(tree, who, request.target.as_ref(), request.follow)?;
    if inline_limit::is_xattr(&inode, &request.name) {
        return Ok(GetXattrResponse { value: inline_limit::xattr(&inode).ok_or(Errno::ENODATA)? });
    }
    if request.name == LOST_BYTES_XATTR {
        return Ok(GetXattrResponse { value: lost_bytes(&inode).ok_or(Errno::ENODATA)?.to_string().into() });
    }
    if !is_acl(&request.name) {
        check(who, &inode, &request.name, READ)?;
    }
    let found = inode.xattrs.iter().find(|xattr| xattr.name == request.name);
    Ok(GetXattrResponse { value: found.ok_or(Errno::ENODATA)?.value.clone() })
}

fn check_mode(mode: i32, exists: bool) -> OpResult<()> {
    match XattrMode::try_from(mode).map_err(|_| invalid("mode is an XattrMode"))? {
        XattrMode::Create if exists => Err(Errno::EEXIST.into()),
        XattrMode::Replace if !exists => Err(Errno::ENODATA.into()),
        _ => Ok(()),
    }
}

pub(crate) fn set(view: &mut View<'_>, request: &SetXattrRequest) -> OpResult<SetXattrResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), request.follow)?;
    let mut changed = (*inode).clone();
    change(view, who, &mut changed, &request.name, &request.value, request.mode)?;
    stage(view, (ino, &inode), changed, &request.name).map(|()| SetXattrResponse {})
}

/// Sets an attribute of any kind, if the caller may. `mode` is an [`XattrMode`].
pub(super) fn change(
    view: &View<'_>,
    who: Credentials<'_>,
    inode: &mut Inode,
    name: &[u8],
    value: &[u8],
    mode: i32,
) -> OpResult<()> {
    if inline_limit::is_set_by(inode, name, value) {
        check_mode(mode, inline_limit::xattr(inode).is_some())?;
        return inline_limit::set(who, inode, Some(value));
    }
    if is_acl(name) {
        if view.ctx.refuses_acls {
            let text = "ACLs are off in this cluster: ask an administrator for `pando setting set acl on`";
            return Err(Error::explained(Errno::EOPNOTSUPP, text.to_owned()).into());
        }
        // As in Linux, it does not matter whether there was an ACL.
        acl::set(inode, who, name, value)?;
    } else {
        check(who, inode, name, WRITE)?;
        check_mode(mode, inode.xattrs.iter().any(|xattr| xattr.name == name))?;
        store(inode, name, value);
    }
    check_size(view, inode)
}

/// Stages an inode whose attribute `name` was set or removed.
fn stage(view: &mut View<'_>, (ino, inode): (Ino, &Inode), mut changed: Inode, name: &[u8]) -> OpResult<()> {
    if is_acl(name) && changed == *inode {
        return Ok(());
    }
    // R16: a client with a route to a subtree below would not meet the new permissions.
    if name == pando_proto::acl::ACCESS_XATTR {
        view.raise_routes(&[(ino, inode)])?;
    }
    touch_settings(&mut changed, view.now());
    view.put_inode(ino, Arc::new(changed));
    Ok(())
}

fn store(inode: &mut Inode, name: &[u8], value: &[u8]) {
    let value = Bytes::copy_from_slice(value);
    match inode.xattrs.iter_mut().find(|xattr| xattr.name == name) {
        Some(xattr) => xattr.value = value,
        None => inode.xattrs.push(Xattr { name: Bytes::copy_from_slice(name), value }),
    }
}

/// Checks that the caller may change the attributes in `user.`.
pub(super) fn check_user_change(who: Credentials<'_>, inode: &Inode) -> OpResult<()> {
    check(who, inode, b"user.any", WRITE)
}

/// Sets the attributes that come with a put.
pub(super) fn store_all(view: &View<'_>, inode: &mut Inode, xattrs: &[Xattr]) -> OpResult<()> {
    for Xattr { name, value } in xattrs {
        if xattrs.len() > MAX_PUT_XATTRS || !name.starts_with(b"user.") || inline_limit::is_xattr(inode, name) {
            return Err(invalid("a put takes up to 64 plain extended attributes, whose names begin with `user.`"));
        }
        check(Credentials::new(None), inode, name, WRITE)?;
        store(inode, name, value);
    }
    check_size(view, inode)
}

fn check_size(view: &View<'_>, inode: &Inode) -> OpResult<()> {
    let bytes: usize = inode.xattrs.iter().map(|xattr| xattr.name.len() + xattr.value.len()).sum();
    if bytes > view.ns.config.max_xattr_bytes { Err(Errno::ENOSPC.into()) } else { Ok(()) }
}

/// Returns the attributes that a listing shows to the caller. `shown` is the number of the inode in that listing.
pub(super) fn listed(who: Credentials<'_>, shown: Ino, inode: &Inode) -> impl Iterator<Item = Xattr> {
    let limit = if shown.is_in_snapshot() { inline_limit::portable_xattr(inode) } else { None };
    inode.xattrs.iter().filter(move |xattr| is_visible(who, &xattr.name)).cloned().chain(limit)
}

pub(crate) fn list(tree: &mut impl Tree, request: &ListXattrRequest) -> OpResult<ListXattrResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(tree, who, request.target.as_ref(), request.follow)?;
    let shown = Ino(tree.attr(ino, &inode).ino);
    Ok(ListXattrResponse { names: listed(who, shown, &inode).map(|xattr| xattr.name).collect() })
}

pub(crate) fn remove(view: &mut View<'_>, request: &RemoveXattrRequest) -> OpResult<RemoveXattrResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), request.follow)?;
    let name = &request.name[..];
    if name == LOST_BYTES_XATTR {
        return lost_parts::accept(view, who, ino, &inode).map(|()| RemoveXattrResponse {});
    }
    let mut changed = (*inode).clone();
    if inline_limit::is_xattr(&inode, name) {
        inline_limit::xattr(&inode).ok_or(Errno::ENODATA)?;
        inline_limit::set(who, &mut changed, None)?;
    } else if is_acl(name) {
        acl::set(&mut changed, who, name, b"")?;
    } else {
        check(who, &inode, name, WRITE)?;
        let at = inode.xattrs.iter().position(|xattr| xattr.name == name).ok_or(Errno::ENODATA)?;
        changed.xattrs.remove(at);
    }
    stage(view, (ino, &inode), changed, name).map(|()| RemoveXattrResponse {})
}
