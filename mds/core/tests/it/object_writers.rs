//! The mark of a file whose objects a handle may write (R110).

use pando_mds_core::Config;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{CloseRequest, InodeRecord, SizeReport};
use pando_proto::{ClientId, Ino};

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
fn r110_a_close_with_a_report_needs_no_further_change() {
    let (mut rig, ino, before) = closed_file();
    rig.open("f", 1, W);
    let report = SizeReport { size: 200, truncate_seq: before.truncate_seq, mtime: 0, written: 1 };
    rig.ok(Op::Close(CloseRequest { handle: 1, report: Some(report), ino: ino.0 }));
    assert_eq!(rig.ns.next_unsettled_file(), None);
    assert!(!settled(&mut rig, ino).is_being_written);
}
