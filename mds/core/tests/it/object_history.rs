//! The known holes of a file, and the losses that are older than its objects (R125).

use pando_mds_core::object_history::{losses_before, written_within};
use pando_proto::mds::operation::Op;
use pando_proto::mds::{InodeRecord, ReportSizeRequest, SizeReport};
use pando_proto::{ClientId, Ino};
use proptest::prelude::*;

use crate::rig::*;

fn inode_of(rig: &mut Rig) -> InodeRecord {
    let ino = Ino(rig.stat("f").ino);
    rig.flush();
    rig.inode(ino).unwrap()
}

/// Returns for each byte of the file whether it may have been written.
fn written_bytes(rig: &mut Rig) -> Vec<bool> {
    let inode = inode_of(rig);
    let ranges = written_within(&inode, 0..inode.size);
    (0..inode.size).map(|at| ranges.iter().any(|range| range.contains(&at))).collect()
}

fn open_file() -> Rig {
    let mut rig = Rig::new(config());
    rig.open("f", 1, W | C);
    rig
}

#[test]
fn r125_a_file_without_holes_stores_no_history() {
    let mut rig = open_file();
    for offset in [200, 0, 400] {
        rig.write_at(ClientId(1), 1, offset, &[7; 200]).unwrap();
    }
    assert_eq!(inode_of(&mut rig).object_history, None);
}

#[test]
fn r125_a_report_without_its_range_ends_all_known_holes() {
    let mut rig = open_file();
    rig.write_at(ClientId(1), 1, 500, b"x").unwrap();
    assert!(!written_bytes(&mut rig)[0]);
    let truncate_seq = inode_of(&mut rig).truncate_seq;
    let report = Some(SizeReport { size: 10, truncate_seq, ..SizeReport::default() });
    rig.ok(Op::ReportSize(ReportSizeRequest { handle: 1, report, ..Default::default() }));
    assert_eq!(written_bytes(&mut rig), [true; 501]);
}

#[test]
fn r125_an_inode_keeps_its_largest_holes() {
    let mut rig = open_file();
    for number in 0..100 {
        rig.write_at(ClientId(1), 1, 500 + 3 * number, b"x").unwrap();
    }
    let inode = inode_of(&mut rig);
    let written = written_within(&inode, 0..inode.size);
    assert_eq!((written.len(), written[0].start), (64, 500));
}

#[test]
fn r125_only_a_new_content_is_younger_than_a_loss() {
    let mut rig = open_file();
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    rig.ns.set_last_loss(5);
    rig.write_at(ClientId(1), 1, 0, &[8; 300]).unwrap();
    assert_eq!(losses_before(&inode_of(&mut rig)), 0);
    // The first write brings the file to objects at once. The second pair needs a spill.
    for lengths in [&[200][..], &[1, 200]] {
        rig.ok(resize("f", 0));
        lengths.iter().for_each(|length| rig.write_at(ClientId(1), 1, 0, &vec![9; *length]).unwrap());
        assert_eq!(losses_before(&inode_of(&mut rig)), 5);
    }
}

#[test]
fn r125_the_first_report_after_a_loss_is_void() {
    let mut rig = open_file();
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    for (last_loss, voided) in [(0, 0), (5, 1), (5, 0), (9, 1)] {
        let before = inode_of(&mut rig).truncate_seq;
        rig.ns.set_last_loss(last_loss);
        rig.write_at(ClientId(1), 1, 100, &[8; 200]).unwrap();
        assert_eq!(inode_of(&mut rig).truncate_seq, before + voided, "{last_loss}");
    }
    assert_eq!(losses_before(&inode_of(&mut rig)), 0);
}

proptest! {
    #[test]
    fn r125_the_known_holes_are_the_bytes_that_nobody_has_written(
        steps in prop::collection::vec((100..900_usize, prop::option::of(1..120_usize)), 1..30),
    ) {
        let mut rig = open_file();
        let mut expected = Vec::new();
        for (offset, length) in steps {
            if let Some(length) = length {
                rig.write_at(ClientId(1), 1, offset as u64, &vec![7; length]).unwrap();
                expected.resize(expected.len().max(offset + length), false);
                expected[offset..offset + length].fill(true);
            } else {
                rig.ok(resize("f", offset as u64));
                expected.resize(offset, false);
            }
            prop_assert_eq!(&written_bytes(&mut rig), &expected);
        }
    }
}
