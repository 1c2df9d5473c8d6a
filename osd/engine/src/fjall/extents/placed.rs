//! Large writes that reach their segments before their commit, past the page cache (R181).

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::{PgId, checksum};
use pando_rpc::buffer::{Buffer, is_aligned};

use super::plan::SpanChange;
use super::reservations::{Reservation, Reservations, Settlement};
use super::row::{Form, Slot};
use super::segments::push_range;
use super::{PAGE_BYTES, PageChanges, SPAN_PAGES, Segments};
use crate::compression::{PackedPages, split_into_frames};
use crate::prepared::{Write, changed_in_memory};
use crate::{Change, ObjectKey, Prepared, Result, Transaction};

/// Up to 16 pages of a write, within one span.
#[derive(Debug)]
struct Piece {
    first_page: u32,
    plain: Bytes,
    /// The pages are stored in this form, if it is smaller.
    frame: Option<PackedPages>,
    /// The pages without the frame. The addresses count from the start of the piece.
    slots: Vec<Slot>,
}

impl Piece {
    fn stored(&self) -> &Bytes {
        self.frame.as_ref().map_or(&self.plain, |frame| &frame.packed)
    }

    fn stored_pages(&self) -> usize {
        self.stored().len().div_ceil(PAGE_BYTES)
    }

    /// Checks a page that the commit may merge, or store with a checksum of its own (R180).
    fn verify(&self, index: usize) -> Result<()> {
        let content = self.plain.chunks(PAGE_BYTES).nth(index).unwrap_or_default();
        self.slots[index].matches(content).ok_or_else(changed_in_memory)
    }
}

/// The pages of one write, which are in their segments but not durable yet.
#[derive(Debug)]
pub struct PlacedWrite {
    pg: PgId,
    object: ObjectKey,
    offset: u64,
    data: Bytes,
    pieces: Vec<Piece>,
    reservation: Reservation,
    /// The descriptors that have written the pages, by their segments.
    files: Vec<(u64, Arc<File>)>,
}

impl PlacedWrite {
    /// Writes data from their first border of a page on. Parts that are among `frames` are written in that form.
    ///
    /// # Errors
    /// The disk lacks space or fails, or the bytes have changed in memory. The commit then does the work itself.
    pub(crate) fn new(
        (segments, reservations): (&Segments, &Reservations),
        pg: PgId,
        write: Write<'_>,
        frames: &[PackedPages],
        claim: &dyn Fn(u64) -> bool,
    ) -> Result<Self> {
        let Write { object, offset, data, checksums } = write;
        let is_at_border = offset.is_multiple_of(PAGE_BYTES as u64);
        // R180: the commit merges the bytes before the border, and the frames have checksums of their own.
        if !is_at_border || !frames.is_empty() {
            write.verify()?;
        }
        let mut of_writer = checksum::values(checksums).skip(usize::from(!is_at_border));
        let piece = |(first_page, plain): (u32, Bytes)| {
            let is_same = |frame: &&PackedPages| {
                (frame.object, frame.first_page) == (object, first_page) && std::ptr::eq(&frame.plain[..], &plain[..])
            };
            let slot = |((page, address), content): ((u8, u64), &[u8])| {
                let form = Form::Plain { checksum: of_writer.next().unwrap_or_else(|| checksum::crc32c(content)) };
                Slot { page, address, length: content.len() as u16, form }
            };
            let pages = ((first_page % SPAN_PAGES) as u8..).zip(0..).zip(plain.chunks(PAGE_BYTES));
            let slots = pages.map(slot).collect();
            Piece { first_page, slots, frame: frames.iter().find(is_same).cloned(), plain }
        };
        let pieces: Vec<Piece> = split_into_frames(offset, data).map(piece).collect();
        let pages: usize = pieces.iter().map(Piece::stored_pages).sum();
        let reservation = reservations.reserve(segments, pages as u64, claim)?;
        let is_ready = is_aligned(data) && is_at_border;
        let stored =
            if is_ready && pieces.iter().all(|it| it.frame.is_none()) { data.clone() } else { join(&pieces, pages) };
        let files = segments.write_directly(reservation.addresses.start, &stored)?;
        Ok(Self { pg, object, offset, data: data.clone(), pieces, reservation, files })
    }

    /// Returns true if this is the write of these very bytes.
    pub(crate) fn is_of(&self, data: &[u8]) -> bool {
        std::ptr::eq(&self.data[..], data)
    }

    /// Returns true if the write consists of whole plain pages, and no other change of these transactions can touch them.
    fn is_undisturbed_by(&self, transactions: &[Transaction]) -> bool {
        let end = self.offset + self.data.len() as u64;
        let is_plain = self.pieces.iter().all(|piece| piece.frame.is_none());
        if !is_plain || ![self.offset, end].iter().all(|at| at.is_multiple_of(PAGE_BYTES as u64)) {
            return false;
        }
        let touches = |pg: PgId, change: &Change| {
            let is_own = |object: &ObjectKey| (pg, *object) == (self.pg, self.object);
            match change {
                // Staging knows a write by its data, which another one may share.
                Change::Write { object, offset, data, .. } => {
                    self.is_of(data) || is_own(object) && *offset < end && self.offset < offset + data.len() as u64
                }
                Change::SetHeader { object, deleted, .. } => *deleted && is_own(object),
                Change::Zero { object, .. } | Change::Truncate { object, .. } | Change::Forget { object } => {
                    is_own(object)
                }
                Change::Lose { .. } | Change::Keep(_) => pando_osd_core::change_object(change).iter().any(is_own),
                Change::Put { .. } | Change::Delete { .. } | Change::DeleteRange { .. } => false,
            }
        };
        transactions.iter().flat_map(|it| it.changes.iter().filter(|change| touches(it.pg, change))).count() == 1
    }
}

/// The placed writes that one commit may name.
pub struct PlacedWrites<'p> {
    /// The pages of these go straight into their rows, so the commit spends hardly any time on each.
    undisturbed: Vec<&'p PlacedWrite>,
    /// The pages of these are staged like all others, and are used if they are the result.
    staged: Vec<&'p PlacedWrite>,
}

impl<'p> PlacedWrites<'p> {
    /// Sorts the writes of a commit. In a store with blocks of an older format, all are staged.
    ///
    /// # Errors
    /// [`EngineError::Io`](crate::EngineError::Io) if a page that the commit has to write again has changed in memory.
    pub fn new(
        reservations: &Reservations,
        prepared: &[&'p Prepared],
        transactions: &[Transaction],
        has_blocks: bool,
    ) -> Result<Self> {
        let mut writes = Self { undisturbed: Vec::new(), staged: Vec::new() };
        for write in prepared.iter().flat_map(|prepared| &prepared.placed) {
            if !reservations.is_open(&write.reservation) {
                for piece in &write.pieces {
                    (0..piece.slots.len()).try_for_each(|index| piece.verify(index))?;
                }
            } else if !has_blocks && write.is_undisturbed_by(transactions) {
                writes.undisturbed.push(write);
            } else {
                writes.staged.push(write);
            }
        }
        Ok(writes)
    }

    /// Returns true if staging has to leave out the pages of the write with these very bytes.
    pub fn is_undisturbed(&self, data: &[u8]) -> bool {
        self.undisturbed.iter().any(|write| write.is_of(data))
    }

    /// Returns the pages that staging leaves out, with the names of their spans.
    pub(super) fn undisturbed_slots(
        &self,
    ) -> impl Iterator<Item = ((PgId, ObjectKey, u32), impl Iterator<Item = Slot>)> {
        self.undisturbed.iter().flat_map(|write| {
            write.pieces.iter().map(|piece| {
                let start =
                    write.reservation.addresses.start + u64::from(piece.first_page - write.pieces[0].first_page);
                let slots = piece.slots.iter().map(move |slot| Slot { address: start + slot.address, ..*slot });
                ((write.pg, write.object, piece.first_page / SPAN_PAGES), slots)
            })
        })
    }
}

/// Returns the stored pages of the pieces in an aligned buffer.
fn join(pieces: &[Piece], pages: usize) -> Bytes {
    let mut buffer = Buffer::aligned(pages * PAGE_BYTES);
    let mut rest = &mut buffer[..];
    for piece in pieces {
        let (pages, later) = rest.split_at_mut(piece.stored_pages() * PAGE_BYTES);
        let (content, padding) = pages.split_at_mut(piece.stored().len());
        content.copy_from_slice(piece.stored());
        padding.fill(0);
        rest = later;
    }
    buffer.freeze()
}

impl PageChanges {
    /// Replaces changed pages by placed ones with their content. The caller confirms the result when the commit is durable.
    ///
    /// # Errors
    /// [`EngineError::Io`](crate::EngineError::Io) if a page that the commit may merge has changed in memory.
    pub fn use_placed(&mut self, reservations: &Reservations, placed: &PlacedWrites<'_>) -> Result<Option<Settlement>> {
        let all = || placed.undisturbed.iter().chain(&placed.staged);
        let Some(settlement) = reservations.settle(all().map(|write| &write.reservation)) else {
            return Ok(None);
        };
        self.unused.clone_from(&settlement.abandoned);
        self.reservations = Some(settlement.state.clone());
        self.unsynced.extend(all().flat_map(|write| &write.files).cloned());
        placed.staged.iter().try_for_each(|write| self.use_write(write))?;
        Ok(Some(settlement))
    }

    fn use_write(&mut self, write: &PlacedWrite) -> Result<()> {
        let mut address = write.reservation.addresses.start;
        for piece in &write.pieces {
            let addresses = address..address + piece.stored_pages() as u64;
            address = addresses.end;
            let span = self.span_mut(write.pg, write.object, piece.first_page);
            let used = span.map_or(0, |span| span.use_piece(piece, addresses.start));
            for (index, address) in addresses.enumerate() {
                if used >> index & 1 == 0 {
                    push_range(&mut self.unused, address..address + 1);
                    piece.verify(index)?;
                }
            }
        }
        Ok(())
    }
}

impl SpanChange {
    /// Takes over the pages that no later change of the commit has hit. Returns a bit for each address that is in use.
    fn use_piece(&mut self, piece: &Piece, address: u64) -> u32 {
        if let Some(frame) = &piece.frame {
            let Some(slots) = self.take_pages_of(frame) else { return 0 };
            self.placed.extend(slots.into_iter().map(|slot| Slot { address, ..slot }));
            return u32::MAX;
        }
        let mut used = 0;
        for (slot, content) in piece.slots.iter().zip(piece.plain.chunks(PAGE_BYTES)) {
            if self.has_content(slot.page, content) {
                self.pages.remove(&slot.page);
                self.placed.push(Slot { address: address + slot.address, ..*slot });
                used |= 1 << slot.address;
            }
        }
        used
    }
}
