//! Steps for vintages that the random world does not reach (R102, R103).

use pando_osd_core::{VintageChange, VintageStep};
use pando_proto::generation::with_vintage;

use super::*;
use crate::disk::Disk;

const PIECE: usize = 64 << 10;

/// Expects that all actions load headers, and answers each with this one.
fn load_headers(pg: &mut Pg, header: ObjectHeader) {
    for action in pg.take_actions() {
        let Action::Load { ticket, load } = action else { panic!("{action:?}") };
        pg.loaded(ticket, load, Ok(Loaded::Header(Some(header))));
    }
}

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
        let header = ObjectHeader { size: bytes.len() as u64, generation: 4, ..ObjectHeader::default() };
        load_headers(&mut pg, header);

        let [Action::Commit(changes)] = &pg.take_actions()[..] else { panic!("the copy is not one write") };
        let mut disk = Disk::default();
        disk.apply(changes);
        assert!(disk.objects[&object.copy_before(2)] == (header, bytes), "pattern {pattern:04b}");
        let written = changes.iter().map(|change| if let Change::Write { data, .. } = change { data.len() } else { 0 });
        assert_eq!(written.sum::<usize>(), stored_bytes, "pattern {pattern:04b}");
    }
}

#[test]
fn r102_a_full_disk_refuses_a_hole_that_needs_a_copy_and_no_delete() {
    let object = ObjectKey { ino: Ino(7), index: 3 };
    let hole = MutationKind::Zero { offset: 0, length: 1 };
    for (kind, reply) in
        [(hole, Err(Error::no_space_for_data())), (MutationKind::Delete, Ok(Reply::KeepFirst(object, 4)))]
    {
        let mut pg = alone();
        let session = ClientId(1);
        pg.set_sessions(Arc::new(Sessions { live: [session].into(), next_client_id: 2, ..Sessions::default() }));
        pg.set_fullness(Fullness::Full);
        let (generation, token) = (with_vintage(5, 1), Default::default());
        pg.request(
            1,
            Request::Mutate(Mutation { session, sequence: 1, low_water: 0, generation, token, object, kind }),
        );
        load_headers(&mut pg, ObjectHeader { size: 9, generation: 4, ..ObjectHeader::default() });
        assert_eq!(pg.take_actions(), [Action::Reply(1, reply)]);
    }
}

#[test]
fn r103_a_late_thin_does_not_lower_the_floor() {
    let object = ObjectKey::floor(Ino(7));
    let floor = ObjectHeader { generation: with_vintage(9, 3), deleted: true, ..ObjectHeader::default() };
    let mut pg = alone();
    let late = VintageChange { object, generation: with_vintage(5, 2), step: VintageStep::SetFloor };
    pg.request(1, Request::Vintage(Box::new(late)));
    load_headers(&mut pg, floor);
    let [Action::Commit(changes)] = &pg.take_actions()[..] else { panic!("the floor is not one write") };
    let mut disk = Disk::default();
    disk.apply(changes);
    assert_eq!(disk.objects[&object].0, floor);
}
