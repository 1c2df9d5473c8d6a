//! The mark of a file whose objects a handle may write (R110).

use std::collections::BTreeSet;

use pando_mds_core::Config;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{CloseRequest, InodeRecord, ReadFileRequest, SizeReport};
use pando_proto::{ClientId, Ino};
use proptest::prelude::*;

use crate::rig::*;

fn marking() -> Config {
    Config { marks_writers: true, ..config() }
}

/// Returns the durable inode, after the rank has done its work in the background.
fn settled(rig: &mut Rig, ino: Ino) -> InodeRecord {
    rig.settle_writes();
    rig.flush();
    rig.now += 1;
    rig.inode(ino).unwrap()
}

/// Creates a file in objects that nobody has open.
fn closed_file() -> (Rig, Ino, InodeRecord) {
    let mut rig = Rig::new(marking());
    rig.open("f", 1, W | C);
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    rig.ok(close(1));
    let ino = Ino(rig.stat("f").ino);
    let inode = settled(&mut rig, ino);
    assert!(!inode.is_being_written);
    (rig, ino, inode)
}

#[test]
fn r110_an_open_for_writes_marks_the_file_and_its_close_keeps_the_times() {
    let (mut rig, ino, before) = closed_file();
    rig.open("f", 1, R);
    assert_eq!(settled(&mut rig, ino), before);
    rig.open("f", 2, W);
    let open = settled(&mut rig, ino);
    assert!(open.is_being_written && open.version > before.version);
    rig.ok(close(2));
    assert!(!rig.changed, "a close without a report cannot fail");
    let closed = settled(&mut rig, ino);
    assert!(closed.version > open.version);
    assert_eq!(InodeRecord { version: before.version, ..closed }, before);
}

#[test]
fn r148_a_tag_outlasts_only_a_writer_that_has_reported_all_writes() {
    for close in [Some(true), Some(false), None] {
        let (mut rig, ino, _) = closed_file();
        let before = rig.stat("f").tag();
        rig.open("f", 2, W);
        let opened = rig.stat("f").tag();
        rig.write_at(ClientId(1), 2, 0, &[8]).unwrap();
        let written = rig.stat("f").tag();
        match close {
            Some(has_reported_all) => {
                drop(rig.ok(Op::Close(CloseRequest { handle: 2, has_reported_all, ..Default::default() })))
            }
            None => drop(rig.ns.close_session(ClientId(1))),
        }
        assert!(!settled(&mut rig, ino).is_being_written);
        assert!(before != opened && opened != written);
        assert_eq!(rig.stat("f").tag() == written, close == Some(true));
    }
}

#[test]
fn r110_the_end_of_a_session_changes_the_file_also_beside_another_writer() {
    let (mut rig, ino, _) = closed_file();
    for client in [1, 2] {
        rig.run_as(ClientId(client), open("f", 1, W)).unwrap();
    }
    for client in [1, 2] {
        let before = settled(&mut rig, ino);
        rig.ns.close_session(ClientId(client));
        let after = settled(&mut rig, ino);
        assert!(after.version > before.version && after.ctime > before.ctime);
        assert_eq!(after.is_being_written, client == 1);
    }
}

#[test]
fn r110_after_a_takeover_a_read_settles_the_file_when_the_grace_period_ends() {
    let (mut rig, ino, _) = closed_file();
    rig.open("f", 1, W);
    let before = settled(&mut rig, ino);
    rig.restart(marking());
    rig.ns.begin_grace();
    rig.stat("f");
    assert_eq!(settled(&mut rig, ino), before);
    rig.ns.end_grace();
    let after = settled(&mut rig, ino);
    assert!(!after.is_being_written && after.version > before.version && after.ctime > before.ctime);
}

#[test]
fn r136_a_file_has_no_content_id_beside_a_writer_and_a_new_one_after_it() {
    let (mut rig, ino, _) = closed_file();
    let id_of = |rig: &mut Rig| {
        settled(rig, ino);
        let request = ReadFileRequest { target: at("f"), ..Default::default() };
        let Ok(Reply::ReadFile(reply)) = rig.run_as(ClientId(2), Op::ReadFile(request)) else { panic!() };
        reply.content
    };
    let before = id_of(&mut rig).unwrap();
    rig.open("f", 1, W);
    assert_eq!(id_of(&mut rig), None);
    rig.ok(close(1));
    assert_ne!(id_of(&mut rig).unwrap(), before);
}

#[test]
fn r110_a_close_with_a_report_needs_no_further_change() {
    let (mut rig, ino, before) = closed_file();
    rig.open("f", 1, W);
    let report = SizeReport { size: 200, truncate_seq: before.truncate_seq, mtime: 0, written: 1, is_one_range: true };
    rig.ok(Op::Close(CloseRequest { handle: 1, report: Some(report), ino: ino.0, has_reported_all: false }));
    assert_eq!(rig.ns.next_unsettled_file(), None);
    assert!(!settled(&mut rig, ino).is_being_written);
}

proptest! {
    #[test]
    fn r110_the_mark_follows_the_writers_in_any_order(steps in prop::collection::vec((0..6_u8, 1..4_u64), 1..40)) {
        let (mut rig, ino, mut before) = closed_file();
        let mut writers = BTreeSet::new();
        for (action, number) in steps {
            let client = ClientId(number);
            let had_writers = writers.len();
            match action {
                0 | 1 if writers.insert(number) => drop(rig.run_as(client, open("f", 1, W)).unwrap()),
                2 if writers.remove(&number) => drop(rig.run_as(client, close(1)).unwrap()),
                3 => {
                    writers.remove(&number);
                    rig.ns.close_session(client);
                }
                4 => {
                    writers.clear();
                    rig.restart(marking());
                    rig.stat("f");
                }
                _ => {
                    rig.ns.set_budget(1);
                    rig.ns.evict(1000);
                    rig.ns.set_budget(config().budget_bytes);
                }
            }
            let after = settled(&mut rig, ino);
            let has_lost_writer = writers.len() < had_writers;
            prop_assert_eq!(after.is_being_written, !writers.is_empty());
            prop_assert!(!has_lost_writer || after.version > before.version);
            prop_assert_eq!(after.ctime > before.ctime, has_lost_writer && action != 2);
            before = after;
        }
    }
}
