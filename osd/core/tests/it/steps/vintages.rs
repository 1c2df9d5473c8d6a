//! The copy of an object with large holes (R102). The objects of the random world are too small for that.

use pando_osd_core::{VintageChange, VintageStep};

use super::*;
use crate::disk::Disk;

const PIECE: usize = 64 << 10;

#[test]
fn r102_a_copy_has_all_bytes_of_its_object_and_stores_no_holes() {
    let object = ObjectKey { ino: Ino(7), index: 3 };
    // Each bit says whether a piece has data. The last piece is short.
    for pattern in 0..16_u8 {
        let mut bytes = vec![0; 3 * PIECE + 100];
        let mut stored_bytes = 0;
        for (number, piece) in bytes.chunks_mut(PIECE).enumerate().filter(|(number, _)| pattern >> number & 1 == 1) {
            piece[piece.len() - 1] = 1 + number as u8;
            stored_bytes += piece.len();
        }
        let mut pg = alone();
        let step = VintageStep::Keep(2, bytes.clone().into());
        pg.request(1, Request::Vintage(Box::new(VintageChange { object, generation: 4, step })));
        let [Action::Load { ticket, load }] = pg.take_actions()[..] else { panic!("the header is not loaded") };
        let header = ObjectHeader { size: bytes.len() as u64, generation: 4, ..ObjectHeader::default() };
        pg.loaded(ticket, load, Ok(Loaded::Header(Some(header))));

        let [Action::Commit(changes)] = &pg.take_actions()[..] else { panic!("the copy is not one write") };
        let mut disk = Disk::default();
        disk.apply(changes);
        assert!(disk.objects[&object.copy_before(2)] == (header, bytes), "pattern {pattern:04b}");
        let written = changes.iter().map(|change| if let Change::Write { data, .. } = change { data.len() } else { 0 });
        assert_eq!(written.sum::<usize>(), stored_bytes, "pattern {pattern:04b}");
    }
}
