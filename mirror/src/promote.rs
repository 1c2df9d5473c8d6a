//! The promotion of a target: its last complete state becomes the living tree (R146).
//!
//! A rollback would turn hard links into separate files. So the promotion runs the passes of a round, with that state as
//! the source.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::try_join;
use pando_cluster_map::mirrors::{Mark, MarkKind, MirrorStatus, Role};

use crate::comparison::Comparison;
use crate::end::{End, Snapshots};
use crate::entry::Entry;
use crate::error::{Refusal, Result};
use crate::history::History;
use crate::lock::Lock;
use crate::mirror::now_millis;
use crate::own_names::OwnNames;
use crate::survey::{Expected, Survey};
use crate::transfer::Transfer;
use crate::update::update;

/// The result of a promotion.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The last complete state.
    pub state: Option<Mark>,
    /// The snapshot that keeps the earlier tree, if the promotion has replaced that.
    pub kept: Option<String>,
    /// The directory was promoted before, and nothing has changed.
    pub is_repeated: bool,
}

/// Returns the mirror that has written to a directory last.
async fn last_mirror(target: &End) -> Result<(MirrorStatus, Snapshots)> {
    let all = target.snapshots().await?;
    Ok((all.last_received(target.id()).ok_or(Refusal::NoTarget)?, all))
}

/// Ends the mirror of a target. Unless the call `keeps_changes`, the tree returns to the last complete state.
///
/// # Errors
/// The directory has no such state, or its mirror does not end. A second call goes on.
pub async fn promote(target: &End, keeps_changes: bool) -> Result<Promotion> {
    let repeated = |status: MirrorStatus| Promotion { state: status.complete, kept: None, is_repeated: true };

    // 1. A running mirror sees the mark, and ends its session. That frees the lock, and stops its late requests.
    let (status, all) = last_mirror(target).await?;
    match status.role {
        Role::Promoted => return Ok(repeated(status)),
        _ if status.complete.is_none() && !keeps_changes => return Err(Refusal::NoState.into()),
        _ if all.has(status.newest, MarkKind::Promoting) => {}
        _ => _ = target.keep(status.newest.with_kind(MarkKind::Promoting)).await?,
    }
    let lock = Lock::take(target).await?;

    // 2. The mirror may have completed a further round meanwhile, or another promotion may have run.
    let (status, all) = last_mirror(target).await?;
    if status.role == Role::Promoted {
        return Ok(repeated(status));
    }
    let state = status.complete.unwrap_or(status.newest);
    let mut kept = None;
    if !keeps_changes && let Some(wanted) = target.top_of(&all, status.complete).await? {
        let name = kept.insert(format!("before-promotion-{}", now_millis()));
        Box::pin(restore(target, state, wanted, target.keep(name).await?)).await?;
    }

    // 3. The mark keeps the old mirror away for good.
    target.keep(state.with_kind(MarkKind::Promoted)).await?;
    let is_over = |it: Mark| it.id == state.id && (it.kind == MarkKind::Promoting || all.has(it, MarkKind::Unfinished));
    target.remove_marks(&all, is_over).await?;
    target.remove(lock.number).await?;
    Ok(Promotion { state: status.complete, kept, is_repeated: false })
}

/// Makes the living tree equal to the top of a state. The snapshot `kept` has the living tree.
async fn restore(target: &End, state: Mark, wanted: Rc<Entry>, kept: u32) -> Result<()> {
    let mut source = History::new(Some(Rc::clone(&wanted)), Rc::clone(&wanted));
    let mut present = History::new(Some(wanted), target.top(kept).await?);
    try_join(source.read_changes(), present.read_changes()).await?;
    let mut comparison = Comparison::new(source, present).await?;
    let transfer = &Transfer::new(Arc::default(), None);
    let own_names = &OwnNames::new(state, kept);
    let survey = Survey { transfer, own_names, expected: Expected::Anything, verifies: false };
    let findings = survey.run(&mut comparison).await?;
    update(&comparison, &findings, transfer, own_names, &target.dir).await
}
