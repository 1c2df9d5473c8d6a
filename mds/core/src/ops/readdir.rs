//! readdir(3), with attributes and bodies on request. A cursor is a name, so it stays valid when the directory changes.

use pando_proto::Errno;
use pando_proto::mds::{DirEntry, EntryDetails, ReaddirRequest, ReaddirResponse};

use super::{flag, xattr};
use crate::cache::names::Page;
use crate::features::hooks::is_temporary_clone;
use crate::operation::interrupt::{Interrupt, OpResult, collect_all, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::operation::resolve::{Tree, find_dir};
use crate::operation::view::View;
use crate::store::inode::{Dentry, Inode, content_id, in_objects, is_dir, is_file};
use bytes::Bytes;
use pando_proto::snapshots::MAX_PAGE_ENTRIES;
use pando_proto::{Ino, MAX_NAME_BYTES, Reason, is_file_name};
use prost::Message as _;

pub(crate) fn run(view: &mut View<'_>, request: &ReaddirRequest) -> OpResult<ReaddirResponse> {
    if request.handle == 0 {
        let mut page = run_by_path(view, request)?;
        if request.want_open {
            page.entries.iter_mut().for_each(|entry| entry.is_open |= view.ns.handles.is_open(Ino(entry.ino)));
        }
        return Ok(page);
    }
    let handle = view.handle(request.handle, request.handle_ino)?;
    let inode = view.inode(handle.ino)?;
    if handle.flags & flag::READ == 0 {
        return Err(Errno::EBADF.into());
    }
    if !is_dir(&inode) {
        return Err(Errno::ENOTDIR.into());
    }
    list(view, request, handle.ino, &inode)
}

pub(crate) fn run_by_path(tree: &mut impl Tree, request: &ReaddirRequest) -> OpResult<ReaddirResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (dir, inode) = find_dir(tree, who, request.target.as_ref(), true)?;
    tree.check(who, &inode, READ)?;
    let path_time = inode.placed_at.max(*tree.path_time());
    let is_temporary_clone = is_temporary_clone(&inode);
    Ok(ReaddirResponse { path_time, is_temporary_clone, ..list(tree, request, dir, &inode)? })
}

/// Returns the next page of a directory that the caller may read.
fn list(tree: &mut impl Tree, request: &ReaddirRequest, dir: Ino, inode: &Inode) -> OpResult<ReaddirResponse> {
    if request.after.len() > MAX_NAME_BYTES {
        return Err(invalid("`after` is a name: at most 255 bytes"));
    }
    let who = Credentials::new(request.caller.as_ref());
    if inode.dead {
        return Ok(ReaddirResponse { end: true, ..Default::default() });
    }
    let (most, mut room) = tree.page_limits();
    let limit = if request.limit == 0 { most } else { request.limit.min(most) };
    let page = match &request.only_names[..] {
        [] => tree.page(dir, inode, &request.after, limit as usize)?,
        names => chosen_page(tree, (dir, inode), names, &request.after, limit as usize)?,
    };
    let mut end = page.end;
    let mut entries = Vec::with_capacity(page.entries.len());
    // Without search permission, the caller gets only names: stat(2) of an entry would be refused too.
    let searchable = who.may(inode, EXECUTE);
    if !searchable || !(request.want_attrs || request.want_bodies) {
        entries.extend(page.entries.into_iter().map(|(name, dentry)| entry_without_attr(name, dentry)));
        return Ok(ReaddirResponse { entries, end, ..Default::default() });
    }
    let mut missing = false;
    for (name, dentry) in page.entries {
        if room == 0 {
            end = false;
            break;
        }
        match entry_with_attr(tree, who, request, (dir, inode), name.clone(), dentry, &mut room) {
            Ok(entry) => entries.push(entry),
            // The loop continues, to find all missing records at once.
            Err(Interrupt::Missing) => missing = true,
            // R113: a lost record hides no neighbour. The client gets the error when it asks for this entry.
            Err(Interrupt::Error(error)) if error.reason == Reason::Corrupt => {
                entries.push(entry_without_attr(name, dentry));
            }
            Err(stop) => return Err(stop),
        }
    }
    if missing { Err(Interrupt::Missing) } else { Ok(ReaddirResponse { entries, end, ..Default::default() }) }
}

/// Returns the next page of the entries that have one of these names.
fn chosen_page(
    tree: &mut impl Tree,
    (dir, inode): (Ino, &Inode),
    names: &[Bytes],
    after: &Bytes,
    limit: usize,
) -> OpResult<Page> {
    let is_sorted = names.is_sorted_by(|one, next| one < next);
    if names.len() > MAX_PAGE_ENTRIES || !is_sorted || !names.iter().all(|name| is_file_name(name)) {
        return Err(invalid("`only_names` has up to 512 names, in the order of their bytes"));
    }
    let look_up = |name: &Bytes| Ok(tree.listed_name(dir, inode, name)?.map(|dentry| (name.clone(), dentry)));
    let mut found = collect_all(names.iter().filter(|name| *name > after).map(look_up))?.into_iter().flatten();
    let entries = found.by_ref().take(limit).collect();
    Ok(Page { entries, end: found.next().is_none(), unknown_after: None })
}

fn entry_without_attr(name: Bytes, dentry: Dentry) -> DirEntry {
    DirEntry { name, ino: dentry.ino.0, kind: dentry.kind as i32, ..DirEntry::default() }
}

/// Reads an entry with its attributes, and its body if the caller wants it. `room` is the number of bytes that bodies may
/// still have. Bodies that are not in memory count too, because they will be fetched.
fn entry_with_attr(
    tree: &mut impl Tree,
    who: Credentials<'_>,
    request: &ReaddirRequest,
    (dir, dir_inode): (Ino, &Inode),
    name: Bytes,
    dentry: Dentry,
    room: &mut usize,
) -> OpResult<DirEntry> {
    let Some(inode) = tree.listed_inode(dir, &name, dentry)? else { return Ok(entry_without_attr(name, dentry)) };
    let wanted = request.want_bodies && is_file(&inode) && !in_objects(&inode) && who.may(&inode, READ);
    let body = if wanted {
        *room = room.saturating_sub(usize::try_from(inode.size).unwrap_or(usize::MAX));
        Some(tree.body(dentry.ino, &inode)?)
    } else {
        None
    };
    let content = if request.want_content_ids && who.may(&inode, READ) { content_id(dentry.ino, &inode) } else { None };
    let attr = tree.attr(dentry.ino, &inode);
    let details = (request.want_details && who.may(&inode, READ)).then(|| {
        let xattrs = xattr::listed(who, Ino(attr.ino), &inode).collect();
        let details = EntryDetails { xattrs, link_target: inode.link_target.clone() };
        *room = room.saturating_sub(details.encoded_len());
        Box::new(details)
    });
    Ok(DirEntry {
        attr: Some(attr),
        placement: tree.placement(who, dentry.ino, &inode),
        body,
        content,
        details,
        is_open: request.want_open && inode.is_being_written,
        is_protected: who.check_delete(dir_inode, &inode).is_err(),
        ..entry_without_attr(name, dentry)
    })
}
