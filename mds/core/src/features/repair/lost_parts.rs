//! The mark of a file that lacks bytes (R115). Such a file gives an error, until its owner accepts the loss.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{DataHome, FileKind, InodeRecord, LostParts};
use pando_proto::{Errno, Ino, MAX_INLINE_BYTES, Reason};

use crate::cache::Slot;
use crate::files::data::check_unblocked;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{end_kept_tag, in_objects, lost_bytes, touch};

/// The attribute that has the number of lost bytes. Its removal accepts the loss. No listing shows it.
pub const LOST_BYTES_XATTR: &[u8] = b"pando.lost_bytes";

/// Returns true if the owner of a file has accepted all losses up to the one with this number.
pub fn is_accepted_since(inode: &InodeRecord, loss_number: u64) -> bool {
    inode.lost_parts.as_deref().is_some_and(|parts| parts.is_accepted && parts.loss_number >= loss_number)
}

/// Returns the stand-in for an inode that a snapshot has lost. Each use fails, and its neighbours stay readable.
pub fn lost_inode(kind: FileKind) -> InodeRecord {
    let lost_parts = Some(Box::new(LostParts { bytes: 1, ..LostParts::default() }));
    let inode = InodeRecord { version: 1, lost_parts, ..InodeRecord::default() };
    if kind == FileKind::Directory {
        return InodeRecord { kind: kind as i32, mode: 0o555, nlink: 2, ..inode };
    }
    // The kernel would not read an empty file, and so would get no error.
    InodeRecord { kind: FileKind::File as i32, mode: 0o444, nlink: 1, size: 1, home: DataHome::Inline as i32, ..inode }
}

/// Ends the mark of a file, so that its lost parts read as zeros.
pub(crate) fn accept(view: &mut View<'_>, who: Credentials<'_>, ino: Ino, inode: &InodeRecord) -> OpResult<()> {
    lost_bytes(inode).ok_or(Errno::ENODATA)?;
    who.owns(inode).ok_or(Errno::EPERM)?;
    check_unblocked(view, ino)?;
    let mut changed = InodeRecord { digest: None, ..inode.clone() };
    if in_objects(inode) {
        let parts = changed.lost_parts.get_or_insert_default();
        parts.is_accepted = true;
        let loss_number = parts.loss_number;
        crate::files::object_history::raise_losses_before(&mut changed, loss_number);
    } else {
        changed.lost_parts = None;
        changed.inline_version += 1;
        let body = remaining_body(view, ino, inode)?;
        changed.size = body.len() as u64;
        view.put_body(ino, Some(body).filter(|body| !body.is_empty()));
    }
    touch(&mut changed, view.now());
    end_kept_tag(&mut changed);
    view.put_inode(ino, Arc::new(changed));
    Ok(())
}

/// Returns the body that an inline file has stored itself, whatever its length is. Without one, returns zeros.
fn remaining_body(view: &mut View<'_>, ino: Ino, inode: &InodeRecord) -> OpResult<Bytes> {
    match view.body(ino, inode) {
        Err(Interrupt::Error(error)) if error.reason == Reason::Corrupt => {
            Ok(match view.ns.cache.peek_body(ino).map(|body| &body.data) {
                Some(Slot::Present(own)) if inode.origin.is_none() => own.clone(),
                _ => vec![0; inode.size.min(MAX_INLINE_BYTES) as usize].into(),
            })
        }
        whole => whole,
    }
}
