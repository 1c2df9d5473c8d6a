//! The facts about all entries below a directory in a snapshot that follow from the head of its index (R153).

use std::collections::BTreeSet;

use pando_proto::mds::{IndexHead, SummarizeTreeRequest, SummarizeTreeResponse, Taker};

use super::generations::add_copy_costs;
use super::{copy_for, harms_of};
use crate::features::excerpt::ReadContext;
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::store::inode::{Inode, unfilled};
use crate::store::records::IndexedDir;

/// Returns the maker of the clone that a request asks about.
pub fn taker_of(request: &SummarizeTreeRequest) -> Taker {
    Taker {
        caller: request.caller.clone(),
        takes_ownership: request.takes_ownership,
        squashes_root: request.squashes_root,
        squashes_all: request.squashes_all,
        readable_roots: Vec::new(),
        gets_own_entries: true,
        narrows_modes: true,
    }
}

/// Summarizes a directory in a snapshot. `dir` is its inode as a clone would get it.
pub(super) fn summarize(
    context: &mut ReadContext<'_>,
    request: &SummarizeTreeRequest,
    snapshot: u32,
    dir: &Inode,
) -> OpResult<SummarizeTreeResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let is_limited = context.identity.is_some();
    let is_exact = who.is_root() && !request.takes_ownership && !request.squashes_all && !is_limited;
    let mut summary = SummarizeTreeResponse { is_exact, knows_all_harms: is_exact, ..Default::default() };
    // An empty directory has no index.
    let Some(origin) = unfilled(dir) else {
        return Ok(SummarizeTreeResponse { is_indexed: true, knows_all_harms: true, lacks_links: true, ..summary });
    };
    // All entries below an unfilled clone are separate files.
    summary.lacks_links = origin.snapshot != snapshot;
    let head: Option<IndexHead> = context.excerpt.record(IndexedDir::of(origin, context.map.last_loss()).head())?;
    let Some(head) = head else { return Ok(summary) };
    summary.is_indexed = true;
    // A head of release 0.5 has no costs, and has not counted the links either.
    summary.lacks_links |= head.linked_names == 0 && !head.copy_costs.is_empty();

    // The directory may be an unfilled clone in the snapshot, whose takers have changed all below it already.
    let taker = taker_of(request);
    let entries = head.samples.iter().filter_map(|sample| copy_for(&origin.takers, sample.clone()));
    let harms = BTreeSet::from_iter(entries.flat_map(|entry| harms_of(&taker, &entry)));
    summary.harms = harms.into_iter().map(i32::from).collect();
    // The samples say nothing about the right to a hard link (R122), nor about the levels that a walk has left out.
    summary.knows_all_harms |= !(head.has_unsampled || head.is_unusable || head.has_outside_links && is_limited);

    if who.may(dir, READ | EXECUTE) {
        summary.linked_names = head.linked_names;
        add_copy_costs(&mut summary.copy_costs, dir, Some(&head));
    }
    Ok(summary)
}
