//! The frames of a commit: which new ones it writes, and what becomes of those whose pages change (R144).
//!
//! A changed page only leaves its frame. So a small write takes one new page, and a hole or a truncation takes none for
//! the rest of the frame. A frame that saves nothing any more is *dissolved*: its other pages are written without
//! compression.

use bytes::Bytes;

use super::plan::SpanChange;
use super::row::{Form, Frame, Slot};
use super::{PAGE_BYTES, PageChanges, PagedView, SPAN_PAGES};
use crate::compression::PackedPages;
use crate::view::KeyValues;

/// A frame that has no address yet.
pub(super) struct NewFrame {
    pub packed: Bytes,
    /// The pages that use the frame.
    pub slots: Vec<Slot>,
}

/// A function that returns the pages of an extent, or `None` if they cannot be read.
type ExtentReader<'r> = &'r dyn Fn(&[Slot]) -> Option<Bytes>;

impl PageChanges {
    /// Replaces changed pages by the frames that have their content.
    pub(crate) fn use_frames<'p>(&mut self, packed: impl Iterator<Item = &'p PackedPages>) {
        for pages in packed {
            if let Some(span) = self.span_mut(pages.pg, pages.object, pages.first_page)
                && let Some(slots) = span.take_pages_of(pages)
            {
                span.frames.push(NewFrame { packed: pages.packed.clone(), slots });
            }
        }
    }

    /// Handles the stored frames that lose pages. `can_spare` says whether the disk has so many bytes for dissolving.
    pub fn trim_frames(&mut self, view: &PagedView<'_, impl KeyValues>, can_spare: impl Fn(u64) -> bool) {
        let mut dissolved_bytes = 0;
        for ((pg, object, span), change) in &mut self.spans {
            let frames = change.row.frames();
            if frames.is_empty() {
                continue;
            }
            // A damaged frame stays as it is, until a read or a scrub reports it.
            let read = |extent: &[Slot]| {
                let mut pages = vec![0; extent.len() * PAGE_BYTES];
                view.read_extent(*pg, *object, *span * SPAN_PAGES + u32::from(extent[0].page), extent, &mut pages)
                    .ok()?;
                Some(Bytes::from(pages))
            };
            change.shorten_in_place(&read);
            for (address, (frame, _)) in frames {
                let rest = change.unchanged_slots_at(address);
                if (1..=frame.packing.packed_pages()).contains(&rest.len()) {
                    dissolved_bytes += (rest.len() * PAGE_BYTES) as u64;
                    if can_spare(dissolved_bytes) {
                        change.dissolve(&rest, &read);
                    }
                }
            }
        }
    }
}

impl SpanChange {
    /// Removes the changed pages that a frame has, if it saves space. Returns them without an address.
    pub(super) fn take_pages_of(&mut self, pages: &PackedPages) -> Option<Vec<Slot>> {
        let frame = Frame { first_page: (pages.first_page % SPAN_PAGES) as u8, packing: pages.packing };
        let slots: Vec<Slot> = (frame.first_page..)
            .zip(pages.plain.chunks(PAGE_BYTES))
            .filter(|(page, content)| self.has_content(*page, content))
            .map(|(page, content)| Slot { page, address: 0, length: content.len() as u16, form: Form::Framed(frame) })
            .collect();
        (slots.len() > frame.packing.packed_pages()).then_some(())?;
        for slot in &slots {
            self.pages.remove(&slot.page);
        }
        Some(slots)
    }

    /// Leaves the pages that only lose their end in their frames. A full disk accepts truncations (I9).
    fn shorten_in_place(&mut self, read: ExtentReader<'_>) {
        self.pages.retain(|page, content| {
            if let Some(content) = content
                && let Some(slot) = self.row.get(*page)
                && slot.frame().is_some()
                && (1..=usize::from(slot.length).min(PAGE_BYTES - 1)).contains(&content.len())
                && read(&[slot]).is_some_and(|old| old.starts_with(content))
            {
                self.row.set(Slot { length: content.len() as u16, ..slot });
                return false;
            }
            true
        });
    }

    /// Returns the pages that the frame at this address keeps after the commit.
    fn unchanged_slots_at(&self, address: u64) -> Vec<Slot> {
        let is_changed = |page: u8| {
            self.pages.contains_key(&page)
                || self.frames.iter().flat_map(|frame| &frame.slots).chain(&self.placed).any(|slot| slot.page == page)
        };
        self.row.slots().iter().filter(|slot| slot.address == address && !is_changed(slot.page)).copied().collect()
    }

    fn dissolve(&mut self, slots: &[Slot], read: ExtentReader<'_>) {
        for extent in slots.chunk_by(Slot::is_continued_by) {
            let Some(mut pages) = read(extent) else { return };
            for slot in extent {
                self.pages.insert(slot.page, Some(pages.split_to(PAGE_BYTES).slice(..usize::from(slot.length))));
            }
        }
    }
}
