//! A new file under a name, with its digest and its extended attributes, in one change (R148).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{FileKind, MovedFile, PutFileRequest, PutFileResponse};
use pando_proto::{Errno, Error, Ino, is_file_name};

use super::create::{NewMode, check_directory, create_inode, new_inode};
use super::link::add_name;
use super::parents::MissingParents;
use super::remove::{drop_link, drop_name};
use super::write_file::check_limit;
use super::{condition, put_copy, xattr};
use crate::features::hooks::check_living;
use crate::files::data::check_writable;
use crate::files::object_writers::may_be_written;
use crate::operation::acl;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ, WRITE};
use crate::operation::resolve::{Entry, Resolved, Tree, entry, find_dir, remote_owner, walk};
use crate::operation::view::View;
use crate::store::inode::{
    Dentry, Inode, S_ISGID, S_ISUID, attr, is_dir, is_file, is_primary, set_name, touch, touch_content,
};
use crate::subtree::cross_subtree::check::check_victim;
use crate::subtree::cross_subtree::plan::load_target;

pub(crate) fn run(view: &mut View<'_>, request: &PutFileRequest) -> OpResult<PutFileResponse> {
    if !request.copy.is_empty() {
        return put_copy::run(view, request);
    }
    let who = Credentials::new(request.caller.as_ref());
    let mode = NewMode { mode: request.mode & !(S_ISUID | S_ISGID), umask: request.umask };
    let mut is_new_dir = false;
    let mut replaced = None;
    let (ino, mut inode) = match &request.content {
        Some(Content::Data(data)) => {
            let free = free_name(view, who, request)?;
            replaced = free.replaced;
            check_limit(view, data.len() as u64, free.base)?;
            create_inline(view, who, &free.entry, mode, data)?
        }
        Some(Content::Unnamed(ino)) => {
            let free = free_name(view, who, request)?;
            replaced = free.replaced;
            (Ino(*ino), name_unnamed(view, who, &free.entry, Ino(*ino))?)
        }
        Some(Content::Moved(source)) => {
            let free = free_name(view, who, request)?;
            replaced = free.replaced;
            move_file(view, who, &free.entry, mode, source)?
        }
        Some(Content::Directory(_)) => match free_directory_name(view, who, request)? {
            Some(entry) => {
                condition::check(request.condition.as_ref(), None)?;
                is_new_dir = true;
                create_inode(view, who, &entry, FileKind::Directory, mode)?
            }
            None => change_directory(view, who, request)?,
        },
        Some(Content::LinkTarget(_) | Content::Special(_)) => {
            return Err(invalid("a put creates a symlink or a special file only as a copy"));
        }
        None => return Err(invalid("the request has no content")),
    };
    if let Some(replaced) = replaced {
        inherit_permissions(who, &mut inode, &replaced);
    }
    xattr::store_all(view, &mut inode, &request.xattrs)?;
    // The close of the writer raises the version (R110). The tag in the answer has to outlast that.
    inode.digest = request.digest.or_else(|| (!is_dir(&inode)).then(|| attr(ino, &inode).tag())).map(Box::new);
    let attr = Some(attr(ino, &inode));
    if is_new_dir {
        view.put_new_dir(ino, Arc::new(inode));
    } else {
        view.put_inode(ino, Arc::new(inode));
    }
    Ok(PutFileResponse { attr })
}

/// Returns the name of a directory if it is free.
fn free_directory_name(view: &mut View<'_>, who: Credentials<'_>, request: &PutFileRequest) -> OpResult<Option<Entry>> {
    match walk(view, who, request.target.as_ref(), false) {
        Ok(Resolved::Entry(entry @ Entry { found: None, .. })) => Ok(Some(entry)),
        Ok(Resolved::Entry(Entry { found: Some(found), .. })) if found.kind != FileKind::Directory => {
            Err(Errno::ENOTDIR.into())
        }
        Ok(_) => Ok(None),
        Err(stop) => MissingParents::find(view, who, request, stop)?.create(view, who, request.umask).map(Some),
    }
}

/// A name that a put can give to its file.
struct FreeName {
    entry: Entry,
    /// The deepest directory above the name that has existed before.
    base: Ino,
    /// The regular file that has lost the name.
    replaced: Option<Arc<Inode>>,
}

/// Checks the condition, and takes the name from its file.
fn free_name(view: &mut View<'_>, who: Credentials<'_>, request: &PutFileRequest) -> OpResult<FreeName> {
    let (base, mut entry) = match entry(view, who, request.target.as_ref(), |_| Errno::EISDIR) {
        Ok(entry) => (entry.dir, entry),
        Err(stop) => {
            let missing = MissingParents::find(view, who, request, stop)?;
            (missing.base(), missing.create(view, who, request.umask)?)
        }
    };
    if entry.slash {
        return Err(Errno::EISDIR.into());
    }
    let condition = request.condition.as_ref();
    let Some(dentry) = entry.found else {
        return condition::check(condition, None).map(|()| FreeName { entry, base, replaced: None });
    };
    let victim = check_victim(view, who, false, &entry, dentry)?;
    if condition.is_none_or(|it| it.exists)
        && remote_owner(view, entry.dir, &entry.name, dentry.ino, &victim)?.is_some()
    {
        return Err(condition::foreign_inode());
    }
    condition::check(condition, Some((dentry.ino, &victim)))?;
    // R175: the caller would become the owner of a file that was closed to it.
    if is_file(&victim) && !who.owns(&victim) && !who.may(&victim, WRITE) {
        who.check(&victim, READ)?;
    }
    // No remover is noted, so a trash marks the file as replaced (R116).
    drop_link(view, entry.dir, &entry.name, dentry.ino, &victim)?;
    let dir = Arc::make_mut(&mut entry.dir_inode);
    dir.entries = dir.entries.saturating_sub(1);
    Ok(FreeName { entry: Entry { found: None, ..entry }, base, replaced: is_file(&victim).then_some(victim) })
}

/// Gives a new file the permissions of the one that it replaces, so that no further user gets access (R175).
fn inherit_permissions(who: Credentials<'_>, inode: &mut Inode, replaced: &Inode) {
    inode.mode = replaced.mode & !(S_ISUID | S_ISGID);
    inode.xattrs.retain(|xattr| !acl::is_acl(&xattr.name));
    inode.xattrs.extend(replaced.xattrs.iter().filter(|xattr| acl::is_acl(&xattr.name)).cloned());
    if who.owns(replaced) || who.may(replaced, WRITE) {
        // The result is that of a write in place. Any other caller must not pass its bytes off as those of the owner.
        inode.uid = replaced.uid;
        inode.gid = replaced.gid;
    } else if who.in_group(replaced.gid) {
        inode.gid = replaced.gid;
    } else if inode.gid != replaced.gid {
        // A member of the new group may also be in a group that the ACL allows less than all other users.
        inode.mode &= acl::narrowed_mode(replaced) | !0o007;
        acl::narrow_for_new_group(inode);
    }
}

pub(super) fn create_inline(
    view: &mut View<'_>,
    who: Credentials<'_>,
    entry: &Entry,
    mode: NewMode,
    data: &Bytes,
) -> OpResult<(Ino, Inode)> {
    let size = data.len() as u64;
    let (ino, inode) = create_inode(view, who, entry, FileKind::File, mode)?;
    if size > 0 {
        view.put_body(ino, Some(data.clone()));
    }
    Ok((ino, Inode { size, ..inode }))
}

pub(super) fn name_unnamed(view: &mut View<'_>, who: Credentials<'_>, entry: &Entry, ino: Ino) -> OpResult<Inode> {
    if view.owner(ino)?.is_some() {
        return Err(Errno::EXDEV.into());
    }
    let inode = view.inode(ino)?;
    if !inode.dead || !inode.is_linkable || view.ns.handles.writing(ino) > 1 {
        return Err(invalid("a put takes only a file that never had a name, and that has one writer at most"));
    }
    add_name(view, who, entry, ino, &inode)
}

/// Takes a file from its name, and gives it the free one as if it were new (R150).
fn move_file(
    view: &mut View<'_>,
    who: Credentials<'_>,
    entry: &Entry,
    mode: NewMode,
    source: &MovedFile,
) -> OpResult<(Ino, Inode)> {
    let dir = Ino(source.dir);
    if dir == entry.dir || !is_file_name(&source.name) {
        return Err(invalid("a put moves a file only from a name in another directory"));
    }
    match view.owner(dir) {
        Ok(None) => {}
        // A new directory of another subtree may not be in the pool yet, and then looks like a removed one.
        Ok(Some(_)) | Err(Interrupt::Posix(Errno::ESTALE)) => return Err(Errno::EXDEV.into()),
        Err(interrupt) => return Err(interrupt),
    }
    let dir_inode = Tree::inode(view, dir)?;
    if !is_dir(&dir_inode) {
        return Err(Errno::ENOTDIR.into());
    }
    who.check(&dir_inode, WRITE | EXECUTE)?;
    let busy = || Error::explained(Errno::EBUSY, "the file has changed, or has a writer or a further name".to_owned());
    let dentry = view.lookup(dir, &dir_inode, &source.name)?.ok_or_else(busy)?;
    let ino = dentry.ino;
    let inode = load_target(view, dentry)?;
    let is_alone = is_file(&inode) && inode.nlink == 1 && is_primary(&inode, dir, &source.name);
    if !is_alone || may_be_written(view, ino, &inode) || source.tag != Some(attr(ino, &inode).tag()) {
        return Err(busy().into());
    }
    // The file changes its owner and its permissions.
    if !who.owns(&inode) {
        return Err(Errno::EPERM.into());
    }
    check_writable(view, ino)?;
    check_directory(who, &entry.dir_inode)?;
    check_living(view, entry.dir)?;
    check_living(view, dir)?;

    let now = view.now();
    let Inode { uid, gid, mode, xattrs, .. } = new_inode(who, (entry.dir, &entry.dir_inode), FileKind::File, mode, now);
    #[rustfmt::skip]
    let Inode {
        // The file gets these as a new one would, or from the put.
        uid: _, gid: _, mode: _, xattrs: _, atime: _, mtime: _, ctime: _, birth_time: _, parent: _, name: _, digest: _,
        // It keeps its content.
        kind: _, size: _, hole_bytes: _, home: _, pool: _, object_size: _, max_size: _, truncate_seq: _, generation: _,
        spill_generation: _, inline_version: _, body_shard: _, body_vintage: _, origin: _, lost_parts: _, object_history: _,
        is_being_written: _, tag_ino: _, tag_version: _,
        // It stays the same inode for snapshots, trashes, jobs and locks.
        nlink: _, version: _, stamp: _, owed_to: _, received_at: _, retention: _, other_retentions: _, unfilled_ino: _,
        inherited_ino: _, was_linked: _, link_salt: _, job_ctime: _, is_guarded_link: _, clone_state: _, locks: _,
        // A file with a name has none of these.
        dead: _, orphan_of: _, is_linkable: _, device: _, link_target: _, entries: _, inline_limit_plus_one: _, replaced: _,
        first_after_promotion: _, placed_at: _,
    } = *inode;
    let mut moved = Inode { uid, gid, mode, xattrs, atime: now, mtime: now, birth_time: now, ..(*inode).clone() };
    touch(&mut moved, now);
    set_name(&mut moved, entry.dir, &entry.name);
    view.put_name(entry.dir, &entry.name, Some(Dentry::new(ino, FileKind::File)));
    let mut parent = Inode { entries: entry.dir_inode.entries + 1, ..(*entry.dir_inode).clone() };
    touch_content(&mut parent, now);
    view.put_inode(entry.dir, Arc::new(parent));
    drop_name(view, (dir, &dir_inode), &source.name, FileKind::File);
    Ok((ino, moved))
}

fn change_directory(view: &mut View<'_>, who: Credentials<'_>, request: &PutFileRequest) -> OpResult<(Ino, Inode)> {
    let (ino, inode) = find_dir(view, who, request.target.as_ref(), false)?;
    condition::check(request.condition.as_ref(), Some((ino, &inode)))?;
    xattr::check_user_change(who, &inode)?;
    let mut changed = (*inode).clone();
    touch(&mut changed, view.now());
    Ok((ino, changed))
}
