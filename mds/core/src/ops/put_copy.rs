//! A put that creates a copy of any kind with all its attributes, in one change (R155).
//!
//! The steps are those that the caller could take with separate requests, and use their code. So a copy gives the caller no
//! further right, and a refusal of any step leaves nothing.

use std::sync::Arc;

use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{CopyAttributes, FileKind, PutFileRequest, PutFileResponse, XattrMode};
use pando_proto::{Errno, Ino, MAX_PUT_XATTRS};

use super::create::{NewMode, create_inode, free_entry};
use super::put_file::{create_inline, name_unnamed};
use super::set_attr::{change_mode, change_owner, set_job_identity};
use super::write_file::check_limit;
use super::{mknod, symlink, xattr};
use crate::operation::acl::is_acl;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{Inode, S_ISGID, attr, is_dir};

/// The sets of attributes that one request may offer.
const MAX_CHOICES: usize = 3;
/// The mode of the inode until it gets its own. The owner may set extended attributes with it.
const FIRST_MODE: NewMode = NewMode { mode: 0o600, umask: 0 };

pub(super) fn run(view: &mut View<'_>, request: &PutFileRequest) -> OpResult<PutFileResponse> {
    if request.copy.len() > MAX_CHOICES || request.copy.iter().any(|choice| choice.xattrs.len() > MAX_PUT_XATTRS) {
        return Err(invalid("a copy has up to 3 sets of attributes, each with up to 64 extended attributes"));
    }
    if !request.xattrs.is_empty() || request.condition.is_some() || request.parents > 0 {
        return Err(invalid("a put of a copy takes no `xattrs`, `condition` or `parents`"));
    }
    let who = Credentials::new(request.caller.as_ref());
    let (ino, created) = create(view, who, request)?;
    let mut inode = with_first_allowed(view, who, &created, &request.copy)?;
    inode.digest = request.digest.map(Box::new);
    let attr = Some(attr(ino, &inode));
    if is_dir(&inode) {
        view.put_new_dir(ino, Arc::new(inode));
    } else {
        view.put_inode(ino, Arc::new(inode));
    }
    Ok(PutFileResponse { attr })
}

/// Stages the name and the body. Returns the inode, which the caller stages.
fn create(view: &mut View<'_>, who: Credentials<'_>, request: &PutFileRequest) -> OpResult<(Ino, Inode)> {
    let target = request.target.as_ref();
    match &request.content {
        Some(Content::Data(data)) => {
            let entry = free_entry(view, who, target, false)?;
            check_limit(view, data.len() as u64, entry.dir)?;
            create_inline(view, who, &entry, FIRST_MODE, data)
        }
        Some(Content::Unnamed(ino)) => {
            let entry = free_entry(view, who, target, false)?;
            Ok((Ino(*ino), name_unnamed(view, who, &entry, Ino(*ino))?))
        }
        Some(Content::Directory(_)) => {
            let entry = free_entry(view, who, target, true)?;
            create_inode(view, who, &entry, FileKind::Directory, FIRST_MODE)
        }
        Some(Content::LinkTarget(text)) => symlink::create(view, who, target, text),
        Some(Content::Special(special)) => mknod::create(view, who, target, *special, FIRST_MODE),
        Some(Content::Moved(_)) | None => Err(invalid("a copy needs a content, and cannot take it from another name")),
    }
}

fn with_first_allowed(
    view: &View<'_>,
    who: Credentials<'_>,
    created: &Inode,
    choices: &[CopyAttributes],
) -> OpResult<Inode> {
    for choice in choices {
        match with_attributes(view, who, created.clone(), choice) {
            Err(Interrupt::Posix(Errno::EPERM)) => {}
            outcome => return outcome,
        }
    }
    Err(Errno::EPERM.into())
}

fn with_attributes(
    view: &View<'_>,
    who: Credentials<'_>,
    mut inode: Inode,
    wanted: &CopyAttributes,
) -> OpResult<Inode> {
    let CopyAttributes { uid, gid, mode, atime, mtime, ref xattrs, job_identity } = *wanted;
    let inherited_bits = if is_dir(&inode) { inode.mode & S_ISGID } else { 0 };
    // This refuses all but the owner, who may also remove ACLs, and set the times and the identity.
    change_mode(who, FIRST_MODE.mode, &mut inode)?;
    inode.xattrs.retain(|xattr| !is_acl(&xattr.name));
    // A change of the owner removes setuid bits and capabilities, so it comes first.
    change_owner(who, uid, gid, &mut inode)?;
    // The wanted mode may forbid a change of these attributes.
    for plain in xattrs.iter().filter(|xattr| !is_acl(&xattr.name)) {
        xattr::change(view, who, &mut inode, &plain.name, &plain.value, XattrMode::Set.into())?;
    }
    change_mode(who, mode, &mut inode)?;
    inode.mode |= inherited_bits;
    for acl in xattrs.iter().filter(|xattr| is_acl(&xattr.name)) {
        xattr::change(view, who, &mut inode, &acl.name, &acl.value, XattrMode::Set.into())?;
    }
    inode.atime = atime.unwrap_or(inode.atime);
    inode.mtime = mtime.unwrap_or(inode.mtime);
    if let Some(identity) = &job_identity {
        set_job_identity(&mut inode, identity);
    }
    Ok(inode)
}
