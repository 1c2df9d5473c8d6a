//! Object data of the default engine: pages of 4 KiB in segment files, and their index in the tree (R63).
//!
//! - Each page has an *address*. Addresses are given out in rising order, and never again. A segment file has the pages
//!   of 16,384 consecutive addresses.
//! - The index has one row for each *span* of 64 pages of an object, with their addresses and checksums.
//! - A large write gets new addresses. Its pages are written and synced before the commit of the index. From 256 KiB on,
//!   other threads write them directly, at addresses of their own. See `placed` and `reservations`.
//! - A small write is a part of the log entry. Later it is written into the segment, over the old page if there is one.
//! - A commit lists the addresses that it frees. Later they become holes, and a segment without pages is deleted.
//! - With compression, up to 16 pages of a large write become one *frame*, which takes fewer addresses. See `frames`.
//! - The bodies of small files have pages too, at addresses of their own. See `bodies` and `shared_pages`.
//!
//! Directories of formats 1 and 2 have blocks of 16 KiB in the tree. A block stays there until one of its pages changes.

mod allocator;
mod bodies;
mod evacuation;
mod frames;
mod keys;
mod placed;
mod plan;
mod popularity;
mod readers;
mod reclaim;
mod reservations;
mod row;
mod segments;
mod shared_pages;
mod sizes;
mod stub;
mod view;

pub(super) use allocator::Allocator;
pub(super) use bodies::{BodyPlan, WithBodies, changes_body, whole_body};
pub(super) use evacuation::Evacuation;
pub(super) use keys::{is_logged_page, ranges_of};
pub(crate) use placed::{PlacedWrite, PlacedWrites};
pub(super) use plan::{PageChanges, PagePlan};
pub(super) use reclaim::{FreedPages, reclaim};
pub(super) use reservations::Reservations;
pub(super) use segments::Segments;
pub(super) use view::{PagedView, has_blocks, write_logged_pages};

/// Bytes of a page: the unit of checksums, overwrites and holes.
pub const PAGE_BYTES: usize = pando_proto::checksum::PAGE_BYTES;
// R144: if a hole ends within a compressed page, the rest of that page needs a new one.
const _: () = assert!(pando_osd_core::HOLE_ALIGNMENT_BYTES.is_multiple_of(PAGE_BYTES as u64));
/// Pages of a span.
const SPAN_PAGES: u32 = 64;
/// Pages of a segment.
const SEGMENT_PAGES: u64 = 16 << 10;

/// Returns the page that contains this offset of an object.
fn page_of(offset: u64) -> u32 {
    u32::try_from(offset / PAGE_BYTES as u64).unwrap_or(u32::MAX)
}
