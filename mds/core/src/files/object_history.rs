//! The facts in an inode by which a missing object is a hole, and no loss (R125).

use std::ops::Range;

use pando_proto::mds::{InodeRecord, ObjectHistory};
use pando_proto::{Ino, PoolId, SparseObjects};

/// Holes that an inode knows. It forgets the smallest ones.
const MAX_HOLES: usize = 64;
/// Ranges in one report of a log.
pub const MAX_WRITTEN_RANGES: usize = 128;

/// Returns the number of the last loss that cannot have damaged a file, or that its owner has accepted.
pub fn losses_before(inode: &InodeRecord) -> u64 {
    inode.object_history.as_deref().map_or(0, |history| history.losses_before)
}

/// Returns the parts of a range of bytes that are in no known hole.
pub fn written_within(inode: &InodeRecord, bytes: Range<u64>) -> Vec<Range<u64>> {
    holes(inode).fold(Vec::from_iter([bytes]), without)
}

/// Returns the objects that a file may have written, if it knows a hole.
pub fn sparse_objects(ino: Ino, inode: &InodeRecord) -> Option<SparseObjects> {
    holes(inode).next()?;
    let object_size = inode.object_size.max(1);
    let written = written_within(inode, 0..inode.size).into_iter();
    let indexes = written.map(|bytes| bytes.start / object_size..bytes.end.div_ceil(object_size)).collect();
    let ino = inode.origin.as_deref().map_or(ino, |origin| Ino(origin.ino));
    Some(SparseObjects { pool: PoolId(inode.pool), ino, losses_before: losses_before(inode), indexes })
}

fn holes(inode: &InodeRecord) -> impl Iterator<Item = Range<u64>> {
    ranges_in(inode.object_history.as_deref().map_or(&[], |history| &history.holes))
}

/// Reads a list of starts and ends.
pub(crate) fn ranges_in(bounds: &[u64]) -> impl Iterator<Item = Range<u64>> + use<'_> {
    bounds.as_chunks().0.iter().map(|&[start, end]| start..end)
}

/// Takes the bytes of `cut` out of ranges.
fn without(ranges: Vec<Range<u64>>, cut: Range<u64>) -> Vec<Range<u64>> {
    if cut.is_empty() {
        return ranges;
    }
    let sides = |range: Range<u64>| [range.start..range.end.min(cut.start), range.start.max(cut.end)..range.end];
    ranges.into_iter().flat_map(sides).filter(|side| !side.is_empty()).collect()
}

/// Notes a change of the size, and the ranges that were written.
pub(crate) fn note_writes(inode: &mut InodeRecord, size: u64, written: impl IntoIterator<Item = Range<u64>>) {
    // A part of a shared copy has the holes of the whole file (R109).
    let mut holes = without(holes(inode).collect(), inode.size..u64::MAX);
    match holes.last_mut() {
        Some(last) if last.end == inode.size => last.end = last.end.max(size),
        _ => holes.push(inode.size..size),
    }
    holes = without(holes, size..u64::MAX);
    for range in written {
        holes = without(holes, range);
        keep_largest(&mut holes);
    }
    keep_largest(&mut holes);
    edit(inode, |history| history.holes = holes.into_iter().flat_map(|hole| [hole.start, hole.end]).collect());
}

fn keep_largest(holes: &mut Vec<Range<u64>>) {
    while holes.len() > MAX_HOLES
        && let Some(smallest) = (0..holes.len()).min_by_key(|at| holes[*at].end - holes[*at].start)
    {
        holes.remove(smallest);
    }
}

/// Begins the history of a content that has no objects yet.
pub(crate) fn begin(inode: &mut InodeRecord, last_loss: u64) {
    edit(inode, |history| *history = ObjectHistory { losses_before: last_loss, ..ObjectHistory::default() });
}

/// Notes that the losses up to this number are older than the objects, or that the owner accepts them.
pub(crate) fn raise_losses_before(inode: &mut InodeRecord, loss_number: u64) {
    edit(inode, |history| history.losses_before = history.losses_before.max(loss_number));
}

/// Returns true if a report may be about bytes that were written before the last loss. No check has seen these.
pub(crate) fn may_report_lost_bytes(inode: &InodeRecord, last_loss: u64) -> bool {
    inode.object_history.as_deref().map_or(0, |history| history.losses_before.max(history.reports_since)) < last_loss
}

/// Notes that all reports that are under way are void.
pub(crate) fn note_void_reports(inode: &mut InodeRecord, last_loss: u64) {
    if inode.size == 0 {
        begin(inode, last_loss);
    } else if may_report_lost_bytes(inode, last_loss) {
        edit(inode, |history| history.reports_since = last_loss);
    }
}

/// Changes the history. An inode without any facts stores none.
fn edit(inode: &mut InodeRecord, change: impl FnOnce(&mut ObjectHistory)) {
    let mut history = inode.object_history.take().map(|history| *history).unwrap_or_default();
    change(&mut history);
    inode.object_history = (history != ObjectHistory::default()).then(|| Box::new(history));
}
