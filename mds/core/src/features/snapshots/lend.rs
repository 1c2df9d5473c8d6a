//! copy_file_range(2) of a whole file in objects, without a copy (R109).

use std::sync::Arc;

use pando_proto::generation::{MAX_VINTAGE, vintage_of, with_vintage};
use pando_proto::mds::{BorrowRequest, BorrowResponse, LendRequest, LendResponse, SharedObjects, VersionRecord};
use pando_proto::{ClientId, Errno};

use crate::api::Purpose;
use crate::features::snapshots::put_pin;
use crate::files::data::{check_unblocked, clear_privileges};
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, READ, WRITE};
use crate::operation::resolve::find;
use crate::operation::view::View;
use crate::ops::flag;
use crate::store::inode::{Inode, attr, check_whole, encode, in_objects, is_file, touch_content};
use crate::store::records::{Key, VersionKind};

/// Keeps the present objects of a file, and begins a new vintage.
pub(crate) fn lend(view: &mut View<'_>, request: &LendRequest) -> OpResult<LendResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), true)?;
    who.check(&inode, READ)?;
    check_whole(&inode)?;
    check_unblocked(view, ino)?;
    let vintage = vintage_of(inode.generation);
    let is_written = view.ns.grace || view.ns.holders(ino).handles.iter().any(|handle| handle.flags & flag::WRITE != 0);
    let has_objects = in_objects(&inode) && inode.origin.is_none() && inode.size > 0;
    // The vintages above are left for snapshots, which need one for each of their numbers at most.
    if !has_objects || is_written || inode.dead || vintage >= MAX_VINTAGE / 2 || view.ctx.client == ClientId(0) {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let lent = VersionRecord {
        inode: Some((*inode).clone()),
        lent_to: view.ctx.client.0,
        lent_at: view.ctx.map_epoch,
        ..VersionRecord::default()
    };
    view.purpose = Purpose::Loan;
    view.put_record(Key::Version(ino, VersionKind::Lent(vintage)), Some(encode(&lent)));
    // The version of the inode stays, so that no cache drops the content.
    let renewed = Inode { generation: with_vintage(inode.generation, vintage + 1), ..(*inode).clone() };
    view.put_inode(ino, Arc::new(renewed));
    Ok(LendResponse { objects: Some(SharedObjects { ino: ino.0, vintage }), size: inode.size })
}

/// Gives a file the next part of the content that the shell has read.
pub(crate) fn borrow(view: &mut View<'_>, request: &BorrowRequest) -> OpResult<BorrowResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), true)?;
    // cp(1) gives the new file the mode of the old one, which may allow no writes.
    if !who.owns(&inode) {
        who.check(&inode, WRITE)?;
    }
    check_unblocked(view, ino)?;
    let is_open = view.ns.grace || view.ns.holders(ino).handles.iter().any(|handle| handle.client != view.ctx.client);
    let fits = |source: &&Inode| {
        let continues = inode.size == request.offset && (inode.size == 0 || inode.origin == source.origin);
        is_file(&inode) && inode.max_size == 0 && continues && (inode.size + 1..=source.size).contains(&request.size)
    };
    let source = view.ctx.source.as_deref().filter(fits).filter(|_| !is_open).ok_or(Errno::EOPNOTSUPP)?;
    let Inode { home, pool, object_size, .. } = *source;
    let size = request.size;
    let hole_bytes = source.hole_bytes.saturating_sub(source.size - size);
    let mut changed =
        Inode { home, pool, object_size, size, hole_bytes, origin: source.origin.clone(), ..(*inode).clone() };
    changed.object_history = source.object_history.clone();
    changed.inline_version += 1;
    touch_content(&mut changed, view.now());
    clear_privileges(&mut changed, who.keeps_setuid());
    put_pin(view, 0, ino, 1, changed.version);
    let attr = Some(attr(ino, &changed));
    view.put_inode(ino, Arc::new(changed));
    Ok(BorrowResponse { attr })
}
