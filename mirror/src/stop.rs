//! The mark by which both clusters know that a mirror has failed (R146).

use std::time::Duration;

use pando_cluster_map::mirrors::{EndId, Mark, MarkKind, MirrorId};
use pando_proto::Errno;

use crate::end::{End, Snapshots};
use crate::error::{MirrorError, Refusal, Result};

/// Returns true for such a mark of a mirror, also from the time before it has reached its target.
pub(crate) fn is_stop(mark: Mark, id: MirrorId) -> bool {
    mark.kind == MarkKind::Stopped && [id, MirrorId { target: EndId::UNREACHED, ..id }].contains(&mark.id)
}

/// Leaves the mark at an end, in the place of an earlier one.
async fn leave_mark(end: &End, all: &Snapshots, id: MirrorId) -> Result<()> {
    let millis = all.marks().map(|mark| mark.millis.saturating_add(1)).fold(all.now_millis(), u64::max);
    end.keep(Mark { kind: MarkKind::Stopped, id, millis, losses: [0, 0] }).await?;
    end.remove_marks(all, |mark| is_stop(mark, id)).await
}

/// Leaves the mark at a source whose target cannot be opened. An earlier state shows the failure by its age.
///
/// # Errors
/// The source does not make the snapshot.
pub async fn mark_unreached(mut source: End, interval: Duration) -> Result<()> {
    source.interval = Some(interval);
    let all = source.snapshots().await?;
    if all.marks().any(|mark| mark.id.source == source.id()) || all.is_target(source.id()) {
        return Ok(());
    }
    leave_mark(&source, &all, MirrorId { source: source.id(), target: EndId::UNREACHED }).await
}

/// Returns true if a failure ends the mirror, and no round succeeds until a person acts. A mirror with an interval tries
/// again after the other failures, and is late if they last.
fn needs_a_person(error: &MirrorError, interval: Option<Duration>) -> bool {
    matches!(error, MirrorError::Refused(_))
        || interval.is_none() && (error.lacks_space() || error.errno() == Some(Errno::EACCES))
}

/// Returns true if [`mark_failure`] needs the session of the target. A promotion may wait for its end otherwise.
pub fn marks_target(error: &MirrorError, interval: Option<Duration>) -> bool {
    needs_a_person(error, interval) && !matches!(error, MirrorError::Refused(Refusal::Promoted))
}

/// Leaves the mark after a failure that needs a person, and after one that would leave no trace of the mirror. A first
/// round without an interval leaves none, because it may be a mistake.
///
/// # Errors
/// An end does not make the snapshot.
pub async fn mark_failure(
    mut source: End,
    mut target: End,
    interval: Option<Duration>,
    error: &MirrorError,
) -> Result<()> {
    let has_stopped = needs_a_person(error, interval);
    if !has_stopped && interval.is_none() {
        return Ok(());
    }
    [source.interval, target.interval] = [interval; 2];
    let id = MirrorId { source: source.id(), target: target.id() };
    let at_source = &source.snapshots().await?;
    // Another mirror is in force.
    if at_source.is_target(id.source) || matches!(error, MirrorError::Refused(Refusal::Locked)) {
        return Ok(());
    }
    let is_known = at_source.marks().any(|mark| mark.id == id);
    let marks_source = if is_known { has_stopped } else { interval.is_some() };
    // If this listing fails, the source still gets its mark before the error is returned.
    let at_target = if marks_target(error, interval) { target.snapshots().await.map(Some) } else { Ok(None) };
    let is_last_writer = match &at_target {
        Ok(Some(all)) => all.last_received(id.target).is_some_and(|last| last.newest.id == id),
        Ok(None) | Err(_) => false,
    };
    if marks_source || is_last_writer {
        leave_mark(&source, at_source, id).await?;
    }
    let Some(at_target) = at_target? else { return Ok(()) };
    // The mark of any other mirror would make that one look like the last writer of the target.
    if is_last_writer {
        leave_mark(&target, &at_target, id).await?;
    }
    // The source must not show a state as complete that the target has lost.
    let is_lost = |it: &Mark| it.id == id && it.kind == MarkKind::State && at_target.find(*it).is_none();
    for state in at_source.marks().filter(|it| is_lost(it) && !at_source.has(*it, MarkKind::Unfinished)) {
        source.keep(state.with_kind(MarkKind::Unfinished)).await?;
    }
    Ok(())
}
