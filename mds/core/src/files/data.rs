//! Rules for sizes and data layouts of files, shared by the operations.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use pando_proto::mds::{DataHome, PurgeRecord};
use pando_proto::rights::Squash;
use pando_proto::{Errno, Error, Ino};

use crate::api::FollowUp;
use crate::files::block_reason::BlockReason;
use crate::files::handles::HandleChange;
use crate::files::object_history;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{Inode, S_ISGID, S_ISUID, check_whole, encode, in_objects, raise_version};
use crate::store::records::Key;

/// An inline file of at most this size takes changes of any length.
const ALWAYS_INLINE_BYTES: u64 = 4096;
/// A larger file stays inline only if the write brings at least one part in so many of its content.
const MIN_WRITTEN_SHARE: u64 = 4;
/// Extended attribute with the capabilities of a program (capabilities(7)).
pub(crate) const CAPABILITY_XATTR: &[u8] = b"security.capability";

/// Whether a file can be inline after a write of `written` bytes that leaves it with `size` bytes.
///
/// Each change of an inline file stores its whole content again. So a file that grows by small appends, or is changed
/// in small parts, moves to objects as soon as it is larger than 4 KiB, whatever the limit is. A file that is written
/// in a few large parts stays inline up to the limit.
pub(crate) fn stays_inline(limit: u64, size: u64, written: u64) -> bool {
    size <= limit && (size <= ALWAYS_INLINE_BYTES || written.saturating_mul(MIN_WRITTEN_SHARE) >= size)
}

/// Removes the privileges of a program whose content or owner changes: its capabilities, and the setuid and setgid bits
/// unless `keeps_setuid`, as for a write by root (write(2), chown(2), capabilities(7)).
pub(crate) fn clear_privileges(inode: &mut Inode, keeps_setuid: bool) {
    inode.xattrs.retain(|xattr| xattr.name != CAPABILITY_XATTR);
    if keeps_setuid {
        return;
    }
    inode.mode &= !S_ISUID;
    if inode.mode & 0o010 != 0 {
        inode.mode &= !S_ISGID;
    }
}

/// Returns true if a file gives its programs privileges that a client with this squash lacks. Such a client must not
/// change the content before the privileges are removed (R75).
pub fn outranks(inode: &Inode, squash: &Squash) -> bool {
    let is_setgid = inode.mode & (S_ISGID | 0o010) == S_ISGID | 0o010;
    inode.mode & S_ISUID != 0 && !squash.allows_uid(inode.uid)
        || is_setgid && !squash.allows_gid(inode.gid)
        || !squash.allows_uid(0) && inode.xattrs.iter().any(|xattr| xattr.name == CAPABILITY_XATTR)
}

/// Returns true if a file [`outranks`] the identity of the running operation.
pub(crate) fn outranks_caller(view: &View<'_>, inode: &Inode) -> bool {
    view.ctx.limits.as_ref().is_some_and(|limits| outranks(inode, &limits.squash))
}

/// Removes privileges before a client gets a token to write objects, because a modified client would not report its
/// writes (R75). Returns whether the inode has changed.
pub(crate) fn prepare_for_write_token(view: &View<'_>, inode: &mut Inode) -> bool {
    let is_due = outranks_caller(view, inode);
    if is_due {
        clear_privileges(inode, false);
    }
    is_due
}

/// Waits while a spill or truncate blocks writes.
pub(crate) fn check_writable(view: &View<'_>, ino: Ino) -> OpResult<()> {
    match view.ns.blocked.get(&ino) {
        Some(BlockReason::Spill | BlockReason::Truncate) => Err(Interrupt::Wait(ino)),
        Some(BlockReason::Purge) | None => Ok(()),
    }
}

/// Refuses to change a program that another session runs (R89). An entry of a log has succeeded already.
pub(crate) fn check_not_running(view: &View<'_>, ino: Ino) -> OpResult<()> {
    let is_busy = view.ctx.choices.is_none() && view.ns.handles.is_run_by_other(view.ctx.client, ino);
    if is_busy { Err(Errno::ETXTBSY.into()) } else { Ok(()) }
}

/// Returns the error for a write to one of the files that stand for a hard link in a promoted base (R171).
pub fn guarded_link_error() -> Error {
    let text = "this is a hard link that a job has promoted, and a write here would not reach its other names: \
                change it in a job (`pando run --promote`), or remove this name first";
    Error::explained(Errno::EPERM, text.to_owned())
}

/// Refuses to change the content of a guarded link, except for a job that stores its tree (R171).
pub(crate) fn check_unguarded(view: &View<'_>, who: Credentials<'_>, inode: &Inode) -> OpResult<()> {
    // An entry of a log has succeeded already when it reaches a rank. The copy of a client stores no records.
    let has_succeeded = view.ctx.choices.is_some() && view.ns.config.stores_records;
    if inode.is_guarded_link && !has_succeeded && !who.is_job() { Err(guarded_link_error().into()) } else { Ok(()) }
}

/// Waits while a truncate blocks reads. During a spill the inline body is still valid.
pub(crate) fn check_readable(view: &View<'_>, ino: Ino) -> OpResult<()> {
    match view.ns.blocked.get(&ino) {
        Some(BlockReason::Truncate) => Err(Interrupt::Wait(ino)),
        Some(BlockReason::Spill | BlockReason::Purge) | None => Ok(()),
    }
}

/// Waits while the inode is blocked for any reason. Grants of objects, and another purge, need this check.
pub(crate) fn check_unblocked(view: &View<'_>, ino: Ino) -> OpResult<()> {
    if view.ns.blocked.contains_key(&ino) { Err(Interrupt::Wait(ino)) } else { Ok(()) }
}

/// Requests a spill. An inline body is loaded first, because the spill needs it.
pub(crate) fn need_spill(view: &mut View<'_>, ino: Ino, inode: &Inode) -> Interrupt {
    if in_objects(inode) {
        return Interrupt::NeedSpill(ino);
    }
    match view.body(ino, inode) {
        Ok(_) => Interrupt::NeedSpill(ino),
        Err(stop) => stop,
    }
}

/// Changes the layout of an empty inline file to objects. No data move.
pub(crate) fn use_objects(view: &View<'_>, inode: &mut Inode) {
    inode.home = DataHome::Objects as i32;
    inode.inline_version += 1;
    inode.pool = view.ns.config.data_pool.0;
    inode.object_size = view.ns.config.object_size;
    inode.max_size = 0;
    inode.origin = None;
    object_history::begin(inode, view.ns.config.last_loss);
}

/// Changes the size of a file. The caller stages `inode` and sets its times; the function stages everything else.
pub(crate) fn set_size(view: &mut View<'_>, ino: Ino, inode: &mut Inode, size: u64) -> OpResult<()> {
    if size > view.ns.config.max_file_size {
        return Err(Errno::EFBIG.into());
    }
    check_writable(view, ino)?;
    if size > 0 {
        check_whole(inode)?;
    } else if inode.lost_parts.take().is_some() && !in_objects(inode) {
        // R115: an empty file lacks nothing. The body cannot be read.
        view.put_body(ino, None);
        inode.size = 0;
    }
    if in_objects(inode) {
        return set_size_in_objects(view, ino, inode, size);
    }
    if size == inode.size {
        return Ok(());
    }
    if size < inode.size || stays_inline(view.inline_limit_of(inode)?, size, 0) {
        let body = view.body(ino, inode)?;
        view.put_body(ino, resized(&body, size));
        inode.size = size;
    } else if inode.size == 0 {
        check_unblocked(view, ino)?;
        use_objects(view, inode);
        set_size_and_holes(inode, size, 0, []);
    } else {
        return Err(need_spill(view, ino, inode));
    }
    Ok(())
}

/// Sets the size of a file in objects after `written` bytes were written within `ranges`, and notes its holes.
pub(crate) fn set_size_and_holes(
    inode: &mut Inode,
    size: u64,
    written: u64,
    ranges: impl IntoIterator<Item = Range<u64>>,
) {
    object_history::note_writes(inode, size, ranges);
    let stored = (inode.size - inode.hole_bytes).saturating_add(written).min(size);
    inode.size = size;
    inode.hole_bytes = size - stored;
}

/// The body with a new size: shortened, or extended by zeros. `None` if it is empty, because there is no `b/` record
/// then.
fn resized(body: &Bytes, size: u64) -> Option<Bytes> {
    let size = usize::try_from(size).unwrap_or(usize::MAX);
    if size == 0 {
        return None;
    }
    if size <= body.len() {
        return Some(body.slice(..size));
    }
    let mut longer = BytesMut::with_capacity(size);
    longer.extend_from_slice(body);
    longer.resize(size, 0);
    Some(longer.freeze())
}

/// The body after `data` was written at `offset`.
pub(crate) fn overwrite_range(body: &Bytes, offset: usize, data: &Bytes) -> Bytes {
    if offset == 0 && data.len() >= body.len() {
        return data.clone();
    }
    let mut merged = BytesMut::with_capacity(body.len().max(offset + data.len()));
    merged.extend_from_slice(body);
    if merged.len() < offset + data.len() {
        merged.resize(offset + data.len(), 0);
    }
    merged[offset..offset + data.len()].copy_from_slice(data);
    merged.freeze()
}

fn set_size_in_objects(view: &mut View<'_>, ino: Ino, inode: &mut Inode, size: u64) -> OpResult<()> {
    if size == 0 {
        // The file becomes inline again. Its next writes decide whether it needs objects.
        purge_all(view, ino, inode, true)?;
        inode.home = DataHome::Inline as i32;
        inode.inline_version += 1;
        invalidate_size_reports(view, ino, inode);
        inode.max_size = 0;
        inode.origin = None;
        inode.object_history = None;
    } else if size < inode.size {
        truncate_objects(view, ino, inode, size)?;
    } else if size > inode.size {
        // R106: the shared objects may have bytes beyond the size.
        if inode.origin.is_some() {
            return Err(Interrupt::NeedSpill(ino));
        }
        // Ranges that were granted and not reported are truncated first (R23), so that bytes of a dead writer do not
        // become visible. A live writer reports with the old `truncate_seq`. The report is ignored, and the client
        // writes again under the new generation.
        if inode.max_size > inode.size {
            return Err(Interrupt::TruncateFirst(ino));
        }
        check_unblocked(view, ino)?;
    }
    set_size_and_holes(inode, size, 0, []);
    Ok(())
}

/// Makes the owner ignore size reports that are under way (R23), and drops the ranges that are reserved for appends.
/// The next append begins at the end of the file.
pub(crate) fn invalidate_size_reports(view: &mut View<'_>, ino: Ino, inode: &mut Inode) {
    inode.truncate_seq += 1;
    view.change_handle(HandleChange::ReserveAppend(ino, 0));
}

/// Truncates objects above the file's size, as [`Interrupt::TruncateFirst`] requests.
pub(crate) fn truncate_unreported_grant(view: &mut View<'_>, ino: Ino) -> OpResult<()> {
    check_unblocked(view, ino)?;
    let mut inode = (*view.inode(ino)?).clone();
    let size = inode.size;
    if size == 0 {
        purge_all(view, ino, &mut inode, true)?;
        invalidate_size_reports(view, ino, &mut inode);
        inode.max_size = 0;
    } else {
        truncate_objects(view, ino, &mut inode, size)?;
    }
    object_history::note_void_reports(&mut inode, view.ns.config.last_loss);
    raise_version(&mut inode);
    view.put_inode(ino, Arc::new(inode));
    Ok(())
}

/// Deletes the data of the objects from `from` on, which is not 0 (R22). The file gets a generation above that of the
/// truncate.
fn truncate_objects(view: &mut View<'_>, ino: Ino, inode: &mut Inode, from: u64) -> OpResult<()> {
    check_unblocked(view, ino)?;
    invalidate_size_reports(view, ino, inode);
    if inode.max_size > from {
        let record = purge_record(view, inode, from, inode.generation + 1);
        view.put_record(Key::Purge(ino), Some(encode(&record)));
        view.follow_up(FollowUp::Purge(ino, record));
        view.set_block(ino, Some(BlockReason::Truncate));
    }
    inode.generation += 2;
    inode.max_size = inode.max_size.min(from);
    Ok(())
}

/// Deletes all objects of a file. If the file still exists afterwards (`lives`), it gets a generation above that of the
/// deletes, and objects are granted only when the deletes are done. Otherwise the old bytes of an object could become
/// visible, or a late delete could remove new data.
pub(crate) fn purge_all(view: &mut View<'_>, ino: Ino, inode: &mut Inode, lives: bool) -> OpResult<()> {
    if inode.max_size > 0 {
        check_unblocked(view, ino)?;
        let record = purge_record(view, inode, 0, inode.generation + 1);
        view.put_record(Key::Purge(ino), Some(encode(&record)));
        view.follow_up(FollowUp::Purge(ino, record));
        if lives {
            view.set_block(ino, Some(BlockReason::Purge));
        }
    }
    inode.generation += 2;
    Ok(())
}

fn purge_record(view: &View<'_>, inode: &Inode, from: u64, generation: u64) -> PurgeRecord {
    PurgeRecord {
        pool: inode.pool,
        object_size: inode.object_size,
        max_size: inode.max_size,
        from,
        generation,
        subtree: view.ns.config.tag(),
    }
}

/// Allows objects up to `size` (R23), and returns whether the inode has changed. `first`: the handle had no grant
/// before.
///
/// If another writer was granted a range and died before it reported, this range is truncated first. An unfinished
/// purge ends first, because it would delete the new data. The grant is in a later batch of the same shard than the
/// removal of `p/`. So no purge deletes the new data after a restart.
pub(crate) fn grant(view: &View<'_>, ino: Ino, inode: &mut Inode, size: u64, first: bool) -> OpResult<bool> {
    if size > view.ns.config.max_file_size {
        return Err(Errno::EFBIG.into());
    }
    check_whole(inode)?;
    if inode.origin.is_some() {
        return Err(Interrupt::NeedSpill(ino));
    }
    if first && inode.max_size > inode.size && view.ns.handles.granted(ino) == 0 {
        return Err(Interrupt::TruncateFirst(ino));
    }
    if size <= inode.max_size {
        return Ok(false);
    }
    check_unblocked(view, ino)?;
    inode.max_size = size;
    Ok(true)
}
