//! File sizes, inline bodies, and moves to objects (R22, R24).

use pando_mds_core::api::{Context, FollowUp, Outcome};
use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{ClientId, Errno, Ino, Reason};

use crate::rig::*;

pub fn placement(rig: &mut Rig, path: &str) -> Placement {
    match rig.ok(stat(path)) {
        Reply::Stat(reply) => reply.placement.unwrap(),
        other => panic!("{other:?}"),
    }
}

pub fn content(rig: &mut Rig, path: &str) -> Vec<u8> {
    match rig.ok(read_file(path)) {
        Reply::ReadFile(reply) => rig.content(&reply),
        other => panic!("{other:?}"),
    }
}

/// Creates a file with 200 bytes in objects. Handle 1 has it open for writing.
pub fn large() -> (Rig, Ino) {
    let mut rig = Rig::new(config());
    rig.open("f", 1, R | W | C);
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    let ino = Ino(rig.stat("f").ino);
    (rig, ino)
}

#[test]
fn data_up_to_the_limit_is_inline_and_more_is_refused() {
    let mut rig = Rig::new(config());
    rig.write("f", &[1; 64]);
    assert_eq!(placement(&mut rig, "f").home(), DataHome::Inline);
    let error = rig.run(write_file("f", &[1; 65])).unwrap_err();
    assert_eq!((error.reason, error.errno), (Reason::TooLargeForInline, Errno::EFBIG));
    assert_eq!(rig.read("f"), [1; 64], "nothing happened");
    rig.ns.set_inline_limit(10);
    assert_eq!(rig.read("f"), [1; 64], "a lower limit moves nothing by itself");
    rig.ok(resize("f", 60));
    assert_eq!(placement(&mut rig, "f").home(), DataHome::Inline);
    rig.open("f", 1, W);
    rig.write_at(ClientId(1), 1, 59, b"x").unwrap();
    assert_eq!(placement(&mut rig, "f").home(), DataHome::Inline);
    rig.write_at(ClientId(1), 1, 60, b"x").unwrap();
    assert_eq!(placement(&mut rig, "f").home(), DataHome::Objects, "growing beyond it does");
}

#[test]
fn a_file_that_outgrows_its_body_moves_once_and_whole() {
    let mut rig = Rig::new(config());
    let ino = Ino(rig.write("f", b"start").ino);
    let before = placement(&mut rig, "f");
    rig.open("f", 1, R | W);
    rig.write_at(ClientId(1), 1, 100, b"far").unwrap();
    let after = placement(&mut rig, "f");
    assert_eq!((after.home(), after.object_size), (DataHome::Objects, OBJECT_SIZE));
    assert!(after.generation > before.generation && after.inline_version > before.inline_version, "R24");
    let mut expected = b"start".to_vec();
    expected.resize(100, 0);
    expected.extend_from_slice(b"far");
    assert_eq!(content(&mut rig, "f"), expected);
    rig.flush();
    assert!(!rig.store.contains_key(&Key::Body(ino).encode()), "never two homes");
    assert!(!rig.store.contains_key(&Key::Purge(ino).encode()));
}

#[test]
fn an_empty_file_goes_to_objects_without_a_move() {
    let mut rig = Rig::new(config());
    let hint =
        OpenRequest { target: at("f"), handle: 1, flags: W | C, mode: 0o644, size_hint: 65, ..Default::default() };
    let Reply::Open(reply) = rig.ok(Op::Open(hint)) else { panic!() };
    assert_eq!(reply.placement.unwrap().home(), DataHome::Objects);
    rig.write("g", b"");
    rig.open("g", 2, W);
    let Reply::GrantSize(grant) =
        rig.ok(Op::GrantSize(GrantSizeRequest { handle: 2, size: 500, ..Default::default() }))
    else {
        panic!()
    };
    let placement = grant.placement.unwrap();
    assert_eq!((placement.home(), placement.max_size), (DataHome::Objects, 500), "R23");
    rig.open("h", 3, W | C);
    let Reply::GrantSize(small) = rig.ok(Op::GrantSize(GrantSizeRequest { handle: 3, size: 5, ..Default::default() }))
    else {
        panic!()
    };
    assert_eq!(small.placement.unwrap().home(), DataHome::Inline, "what fits inline needs no grant");
}

#[test]
fn during_a_spill_reads_go_on_and_writes_wait() {
    let mut rig = Rig::new(config());
    let ino = Ino(rig.write("f", b"body").ino);
    rig.open("f", 1, R | W);
    let ctx = Context { now: 5, client: ClientId(1), ..Context::default() };
    let (intent, body) = rig.ns.begin_spill(ino, 300, &ctx).unwrap();
    assert_eq!(body, pando_mds_core::SpillContent::Body("body".into()));
    rig.commit(intent);
    rig.flush();
    let record = rig.inode(ino).unwrap();
    assert_eq!((record.spill_generation, record.max_size), (record.generation + 1, 300));
    assert!(rig.ns.is_blocked(ino));
    assert!(rig.ns.begin_spill(ino, 300, &ctx).is_err(), "one at a time");
    assert_eq!(rig.read("f"), b"body");
    for op in [write_file("f", b"x"), resize("f", 0), unlink("f")] {
        let outcome = if let Op::Unlink(_) = op {
            // The file is open and becomes an orphan. The end of the spill must respect that.
            continue;
        } else {
            rig.ns.apply(&Operation { op: Some(op) }, &ctx)
        };
        assert!(matches!(outcome, Outcome::Wait(waits) if waits == ino), "{outcome:?}");
    }
    rig.ok(Op::SetAttr(SetAttrRequest { target: at("f"), mode: Some(0o600), ..Default::default() }));
    rig.put_objects(ino, record.spill_generation, 0, b"body");
    let finish = rig.ns.finish_spill(ino).unwrap();
    rig.commit(finish);
    assert_eq!(content(&mut rig, "f"), b"body");
    assert_eq!(rig.stat("f").mode, 0o600, "what changed meanwhile is kept");
    assert!(rig.ns.finish_spill(ino).is_err());
}

#[test]
fn a_spill_that_nobody_ended_is_purged() {
    let mut rig = Rig::new(config());
    let ino = Ino(rig.write("f", b"body").ino);
    let ctx = Context { now: 5, client: ClientId(1), ..Context::default() };
    let (intent, _) = rig.ns.begin_spill(ino, 300, &ctx).unwrap();
    rig.commit(intent);
    rig.flush();
    let generation = rig.inode(ino).unwrap().spill_generation;
    rig.put_objects(ino, generation, 0, b"bo");
    rig.restart(config());
    rig.flush();
    assert!(rig.objects.is_empty(), "R24: a takeover purges what the spill wrote");
    assert!(!rig.store.contains_key(&Key::Purge(ino).encode()));
    assert_eq!(rig.read("f"), b"body");
    let placement = placement(&mut rig, "f");
    assert!(placement.home() == DataHome::Inline && placement.generation > generation, "{placement:?}");
    rig.open("f", 1, W);
    rig.write_at(ClientId(1), 1, 90, b"x").unwrap();
    rig.flush();
    assert_eq!(content(&mut rig, "f")[..4], *b"body");
}

#[test]
fn a_spill_that_failed_leaves_the_body_in_place() {
    let mut rig = Rig::new(config());
    let ino = Ino(rig.write("f", b"body").ino);
    let ctx = Context { now: 5, client: ClientId(1), ..Context::default() };
    let (intent, _) = rig.ns.begin_spill(ino, 300, &ctx).unwrap();
    rig.commit(intent);
    rig.flush();
    let generation = rig.inode(ino).unwrap().spill_generation;
    rig.put_objects(ino, generation, 0, b"bo");
    let abort = rig.ns.abort_spill(ino).unwrap();
    assert!(matches!(abort.follow_up[..], [FollowUp::Purge(..)]));
    rig.commit(abort);
    rig.write("f", b"written");
    rig.flush();
    assert!(!rig.ns.is_blocked(ino) && rig.objects.is_empty());
    assert_eq!(rig.read("f"), b"written");
}

#[test]
fn truncate_down_cuts_objects_before_it_is_answered() {
    let (mut rig, ino) = large();
    let before = placement(&mut rig, "f");
    rig.ok(resize("f", 50));
    let after = placement(&mut rig, "f");
    assert!(after.generation > before.generation && after.truncate_seq > before.truncate_seq, "R22");
    let pending = rig.pending.back().unwrap();
    assert!(pending.writes.iter().any(|write| write.key == Key::Purge(ino) && write.value.is_some()));
    assert!(rig.ns.is_blocked(ino));
    let outcome = rig
        .ns
        .apply(&Operation { op: Some(read_file("f")) }, &Context { now: 1, client: ClientId(1), ..Context::default() });
    assert!(matches!(outcome, Outcome::Wait(waits) if waits == ino));
    assert_eq!(content(&mut rig, "f"), [7; 50]);
    assert_eq!(rig.objects.file(ino).1.len(), 50);
    // R23: a report from before the truncate has no effect, and its generation is old.
    let report = SizeReport { size: 200, truncate_seq: before.truncate_seq, mtime: 9, ..Default::default() };
    let Reply::ReportSize(reply) =
        rig.ok(Op::ReportSize(ReportSizeRequest { handle: 1, report: Some(report), ..Default::default() }))
    else {
        panic!()
    };
    assert_eq!(reply.attr.unwrap().size, 50);
    rig.ok(resize("f", 80));
    let mut expected = vec![7; 50];
    expected.resize(80, 0);
    assert_eq!(content(&mut rig, "f"), expected, "zeros, not what was cut");
}

#[test]
fn truncate_by_a_few_bytes_cuts_them_too() {
    let (mut rig, _) = large();
    rig.ok(resize("f", 197));
    rig.ok(resize("f", 200));
    assert_eq!(content(&mut rig, "f")[195..], [7, 7, 0, 0, 0]);
}

#[test]
fn truncate_to_nothing_brings_a_file_home() {
    let (mut rig, ino) = large();
    rig.ok(resize("f", 0));
    assert_eq!(placement(&mut rig, "f").home(), DataHome::Inline);
    let pending = rig.pending.back().unwrap();
    let purge = pending.writes.iter().find(|write| write.key == Key::Purge(ino)).unwrap();
    let record: PurgeRecord = prost::Message::decode(&purge.value.as_ref().unwrap()[1..]).unwrap();
    assert!(placement(&mut rig, "f").generation > record.generation, "R22: new objects are above the deletes");
    // The next content does not wait for the purge, which must not delete it.
    rig.write("f", b"new");
    assert!(rig.ns.is_blocked(ino));
    assert_eq!(rig.read("f"), b"new");
    rig.flush();
    assert!(rig.objects.is_empty() && !rig.ns.is_blocked(ino));
    assert_eq!(rig.read("f"), b"new");
}

#[test]
fn objects_go_with_the_last_reference() {
    let (mut rig, ino) = large();
    rig.ok(unlink("f"));
    rig.flush();
    assert_eq!(rig.objects.inos().len(), 1, "still open");
    rig.ok(close(1));
    let last = rig.pending.back().unwrap();
    let purge = last.writes.iter().find(|write| write.key == Key::Purge(ino)).unwrap();
    let record: PurgeRecord = prost::Message::decode(&purge.value.as_ref().unwrap()[1..]).unwrap();
    assert_eq!((record.from, record.max_size, record.object_size), (0, 200, OBJECT_SIZE));
    assert!(last.writes.iter().any(|write| write.key == Key::Inode(ino) && write.value.is_none()), "R23: in one batch");
    rig.flush();
    assert!(rig.objects.is_empty() && rig.store.keys().all(|key| ino_of(key) != ino));
}

#[test]
fn what_a_dead_writer_left_beyond_the_size_does_not_show() {
    let (mut rig, ino) = large();
    // The writer gets a grant and writes, and dies before it reports the size.
    rig.ok(Op::GrantSize(GrantSizeRequest { handle: 1, size: 300, ..Default::default() }));
    rig.flush();
    let generation = placement(&mut rig, "f").generation;
    rig.put_objects(ino, generation, 200, &[9; 100]);
    for gone in rig.ns.close_session(ClientId(1)) {
        rig.remove_orphan(gone);
    }
    // Another writer extends the file beyond that range.
    rig.run_as(ClientId(2), open("f", 1, W)).unwrap();
    rig.write_at(ClientId(2), 1, 290, b"x").unwrap();
    let mut expected = vec![7; 200];
    expected.resize(290, 0);
    expected.push(b'x');
    assert_eq!(content(&mut rig, "f"), expected, "R23");
}

#[test]
fn the_holes_of_a_sparse_file_are_counted() {
    let mut rig = Rig::new(config());
    rig.write("f", b"");
    let stored = |rig: &mut Rig| {
        let attr = rig.stat("f");
        (attr.size, attr.size - attr.hole_bytes)
    };
    rig.ok(resize("f", 10_000));
    assert_eq!(stored(&mut rig), (10_000, 0));
    rig.open("f", 1, R | W);
    rig.write_at(ClientId(1), 1, 5_000, &[1; 300]).unwrap();
    assert_eq!(stored(&mut rig), (10_000, 300));
    rig.write_at(ClientId(1), 1, 20_000, &[1; 200]).unwrap();
    assert_eq!(stored(&mut rig), (20_200, 500));
    rig.ok(resize("f", 400));
    assert_eq!(stored(&mut rig), (400, 400), "never more than the size");
    rig.write_at(ClientId(1), 1, 0, &[1; 400]).unwrap();
    assert_eq!(stored(&mut rig), (400, 400));
    rig.ok(resize("f", 0));
    rig.ok(resize("f", 3));
    assert_eq!(stored(&mut rig), (3, 3), "an inline file has no holes");
}
