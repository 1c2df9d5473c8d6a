//! Choice of addresses for the pages that a commit changes, and the new rows of the index.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use pando_proto::PgId;

use super::frames::NewFrame;
use super::keys::KeyKind;
use super::row::{Row, Slot};
use super::segments::push_range;
use super::view::{BLOCK_PAGES, page_in_block};
use super::{Allocator, PAGE_BYTES, PagedView, PlacedWrites, SPAN_PAGES};
use crate::view::{KeyValues, View as _};
use crate::{EngineError, ObjectKey};
use crate::{Result, format};

/// A commit with at most so many pages logs them all, because a second sync costs more than a second copy.
const MAX_SMALL_COMMIT_PAGES: usize = 64;
/// A larger commit logs the spans with at most so many changed pages, so that these keep their addresses.
const MAX_SMALL_SPAN_PAGES: usize = 15;
/// Pages in one log entry.
const MAX_LOGGED_PAGES: usize = 256;

/// The changed pages of one span; `None` means deleted.
#[derive(Default)]
pub(super) struct SpanChange {
    pub pages: BTreeMap<u8, Option<Bytes>>,
    /// The frames that the commit writes. Their pages are not among `pages`.
    pub frames: Vec<NewFrame>,
    /// The pages that were written before the commit. They are not among `pages` either.
    pub placed: Vec<Slot>,
    /// The row before the commit, except that pages in frames have their new lengths.
    pub row: Row,
}

impl SpanChange {
    fn written_pages(&self) -> usize {
        self.pages.values().flatten().count()
    }

    /// Returns true if a page has this content after the commit. It has another if a later change of the commit has hit
    /// it, or if the write ends before its old end.
    pub fn has_content(&self, page: u8, content: &[u8]) -> bool {
        let staged = self.pages.get(&page).and_then(Option::as_deref);
        staged.is_some_and(|staged| std::ptr::eq(staged, content) || staged == content)
    }
}

/// The changed pages of a commit, with everything that has to be read for them.
#[derive(Default)]
pub struct PageChanges {
    /// The changed spans, in the order of their names.
    pub(super) spans: Vec<((PgId, ObjectKey, u32), SpanChange)>,
    /// The keys and lengths of the blocks whose pages are all among the changes.
    replaced_blocks: Vec<(Vec<u8>, u32)>,
    /// The reserved addresses that no row will name.
    pub(super) unused: Vec<Range<u64>>,
    /// The new stored form of the reservations, if the commit ends any.
    pub(super) reservations: Option<Bytes>,
    /// The segments with placed pages, and the descriptors that have written them.
    pub unsynced: Vec<(u64, Arc<File>)>,
}

impl PageChanges {
    /// Collects the result of staging on `view`, and the placed pages that staging has left out.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a part of a damaged row or block would have to stay.
    pub fn new(
        view: &PagedView<'_, impl KeyValues>,
        pages: BTreeMap<(PgId, ObjectKey, u32), Option<Bytes>>,
        placed: &PlacedWrites<'_>,
    ) -> Result<Self> {
        let mut spans = BTreeMap::<_, SpanChange>::new();
        for ((pg, object, page), content) in pages {
            spans.entry((pg, object, page / SPAN_PAGES)).or_default().pages.insert((page % SPAN_PAGES) as u8, content);
        }
        for (name, slots) in placed.undisturbed_slots() {
            spans.entry(name).or_default().placed.extend(slots);
        }
        let mut changes = Self { spans: Vec::from_iter(spans), ..Self::default() };
        // The new row of a span is its old row with the changed pages, so each old row is read now.
        for ((pg, object, span), change) in &mut changes.spans {
            change.row = match view.row(*pg, *object, *span) {
                // The addresses of a damaged row are unknown, so their space stays in use.
                Err(EngineError::Corrupt { .. }) if change.pages.len() + change.placed.len() == SPAN_PAGES as usize => {
                    Row::default()
                }
                row => row?,
            };
            if view.has_blocks {
                changes.replaced_blocks.extend(take_over_blocks(view, (*pg, *object, *span), change)?);
            }
        }
        Ok(changes)
    }

    /// Returns the changes of the span that has a page.
    pub(super) fn span_mut(&mut self, pg: PgId, object: ObjectKey, page: u32) -> Option<&mut SpanChange> {
        let at = self.spans.binary_search_by_key(&(pg, object, page / SPAN_PAGES), |(name, _)| *name).ok()?;
        Some(&mut self.spans[at].1)
    }

    /// Gives addresses to the pages. Without `may_log`, all pages get new ones, and none goes into the log.
    pub fn plan(&self, allocator: Allocator, may_log: bool) -> PagePlan {
        let mut plan = PagePlan {
            values: Vec::new(),
            direct_pages: Vec::new(),
            logged_bytes: 0,
            freed_bytes: 0,
            garbage_bytes: 0,
            allocator,
            freed: Vec::new(),
        };
        // Each span goes either into the log entry, or directly into a segment.
        let is_small = self.spans.iter().map(|(_, span)| span.written_pages()).sum::<usize>() <= MAX_SMALL_COMMIT_PAGES;
        let mut room = if may_log { MAX_LOGGED_PAGES } else { 0 };
        for (name, span) in &self.spans {
            let pages = span.written_pages();
            let is_logged = pages <= room && (is_small || pages <= MAX_SMALL_SPAN_PAGES);
            if is_logged {
                room -= pages;
            }
            plan.add_span(*name, span, is_logged);
        }
        for (key, length) in &self.replaced_blocks {
            plan.values.push((key.clone(), None));
            plan.garbage_bytes += u64::from(*length);
        }
        self.unused.iter().for_each(|range| plan.free(range.start, range.end - range.start));
        let mut accounts = plan.allocator.account(allocator, &plan.freed);
        if let Some(reservations) = &self.reservations {
            accounts.push((KeyKind::Reservations.key(), reservations.clone()));
            // The segments have the id of the store, which only the allocator's state keeps.
            accounts.extend((plan.allocator == allocator).then(|| allocator.stored()));
        }
        plan.values.extend(accounts.into_iter().map(|(key, value)| (key, Some(value))));
        plan
    }
}

/// Adds the other pages of each block with a changed page to the changes. Returns the keys and lengths of these blocks.
fn take_over_blocks(
    view: &PagedView<'_, impl KeyValues>,
    (pg, object, span): (PgId, ObjectKey, u32),
    change: &mut SpanChange,
) -> Result<Vec<(Vec<u8>, u32)>> {
    const SPAN_BLOCKS: u32 = SPAN_PAGES / BLOCK_PAGES;
    let mut replaced = Vec::new();
    for (block, length) in view.values.blocks(pg, object, span * SPAN_BLOCKS, (span + 1) * SPAN_BLOCKS - 1)? {
        let first = (block % SPAN_BLOCKS * BLOCK_PAGES) as u8;
        if change.pages.range(first..first + BLOCK_PAGES as u8).next().is_none() {
            continue;
        }
        let stored = first..first + length.div_ceil(PAGE_BYTES as u32) as u8;
        let kept: Vec<u8> = stored.filter(|page| !change.pages.contains_key(page)).collect();
        // A damaged block can be replaced as a whole, because it is not read then.
        if !kept.is_empty() {
            let content = view.values.block(pg, object, block)?.unwrap_or_default();
            change.pages.extend(kept.into_iter().map(|page| (page, page_in_block(&content, page.into()))));
        }
        replaced.push((format::block_key(pg, object, block), length));
    }
    Ok(replaced)
}

/// The writes that carry out [`PageChanges`].
pub struct PagePlan {
    /// The changes of [`Space::Blocks`]; `None` means deleted.
    pub values: Vec<(Vec<u8>, Option<Bytes>)>,
    /// The pages that have to be durable before the values, in the order of their addresses.
    pub direct_pages: Vec<(u64, Bytes)>,
    /// The bytes of the pages among the values. If there are any, the values have to go into the log.
    pub logged_bytes: usize,
    /// The bytes of segments that become free.
    pub freed_bytes: u64,
    /// The bytes of the tree that become garbage.
    pub garbage_bytes: u64,
    /// The state after the commit.
    pub allocator: Allocator,
    freed: Vec<Range<u64>>,
}

impl PagePlan {
    fn add_span(&mut self, (pg, object, span): (PgId, ObjectKey, u32), change: &SpanChange, is_logged: bool) {
        let mut row = change.row.clone();
        // R144: a page in a frame has no address of its own, so nothing is ever written over a frame.
        let own_address =
            |page: u8| change.row.get(page).filter(|slot| slot.frame().is_none()).map(|slot| slot.address);
        let mut new_slots = change.placed.clone();
        for frame in &change.frames {
            let address = self.allocator.place(frame.packed.clone(), &mut self.direct_pages);
            new_slots.extend(frame.slots.iter().map(|slot| Slot { address, ..*slot }));
        }
        for slot in new_slots {
            if let Some(old) = own_address(slot.page) {
                self.free(old, 1);
            }
            row.set(slot);
        }
        for (page, content) in &change.pages {
            let old = own_address(*page);
            // R63: only the log makes it safe to overwrite a page.
            let kept = old.filter(|_| is_logged && content.is_some());
            if let (Some(old), None) = (old, kept) {
                self.free(old, 1);
            }
            let Some(content) = content else {
                row.remove(*page);
                continue;
            };
            let address = kept.unwrap_or_else(|| self.allocator.take_address());
            row.set(Slot::new(*page, address, content));
            if is_logged {
                let key = KeyKind::LoggedPage.of_object(pg, object, span * SPAN_PAGES + u32::from(*page));
                self.log_page(key, address, content);
            } else {
                self.direct_pages.push((address, content.clone()));
            }
        }
        self.account_for_frames(&change.row, &row);
        let value = row.encode();
        if value.is_none() {
            self.garbage_bytes += change.row.encode().map_or(0, |old| old.len() as u64);
        }
        self.values.push((KeyKind::Row.of_object(pg, object, span), value));
    }

    /// Frees the frames that have lost their last page, and counts what the others save.
    fn account_for_frames(&mut self, before: &Row, after: &Row) {
        let kept = after.frames();
        for (address, (frame, _)) in before.frames() {
            if !kept.contains_key(&address) {
                self.free(address, frame.packing.packed_pages() as u64);
            }
        }
        self.allocator.saved_bytes =
            (self.allocator.saved_bytes + after.saved_bytes()).saturating_sub(before.saved_bytes());
    }

    fn free(&mut self, address: u64, pages: u64) {
        push_range(&mut self.freed, address..address + pages);
        self.freed_bytes += pages * PAGE_BYTES as u64;
    }

    fn log_page(&mut self, key: Vec<u8>, address: u64, content: &[u8]) {
        let mut value = Vec::with_capacity(size_of::<u64>() + content.len());
        value.put_u64_le(address);
        value.put_slice(content);
        self.logged_bytes += value.len();
        self.values.push((key, Some(value.into())));
    }
}
