//! The growth that operations cause, and the room that quotas leave for it (R97, R109, R119).

use pando_mds_core::api::{Context, Outcome};
use pando_mds_core::counted_size;
use pando_mds_core::snapshots::sharing;
use pando_mds_core::usage::{Growth, Room};
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::usage::Limit;
use pando_proto::{ClientId, Epoch, Ino};
use proptest::prelude::*;

use crate::rig::*;
use crate::sizes::large;

const CLIENT: ClientId = ClientId(1);

/// Returns the growth of an operation, without its change.
fn growth_of(rig: &mut Rig, op: Op) -> Growth {
    let context = Context { client: CLIENT, ..Context::default() };
    let Outcome::Done(done) = rig.ns.apply(&Operation { op: Some(op.clone()) }, &context) else { panic!("{op:?}") };
    assert!(done.result.is_ok(), "{:?}", done.result);
    rig.ns.growth(CLIENT, &op, done.change.as_ref())
}

fn room(quota: Quota, bytes: u64, unnamed_bytes: u64) -> Room {
    let usage = Usage { bytes, unnamed_bytes, is_complete: true, ..Usage::default() };
    Room::under(&quota, Some(usage), ReachedLimits::default())
}

#[test]
fn r97_holes_may_be_filled_only_while_the_quota_is_not_exceeded() {
    let (mut rig, ino) = large();
    let grant = |size| Op::GrantSize(GrantSizeRequest { handle: 1, ino: ino.0, size });
    assert_eq!(growth_of(&mut rig, grant(100)), Growth::default(), "a file without holes may be overwritten");
    rig.ok(resize("f", 5000));
    let filling = growth_of(&mut rig, grant(1000));
    assert_eq!(filling, Growth { fills_holes: true, ..Growth::default() });

    let quota = Quota { bytes: 5000, ..Quota::default() };
    let [fitting, exceeded] = [5000, 5001].map(|bytes| room(quota, bytes, 0));
    assert_eq!([fitting.refusing(&filling), exceeded.refusing(&filling)], [None, Some(Limit::Bytes)]);
    // A subtree below the quota knows only the report.
    let below = [fitting, exceeded].map(|room| Room::under(&quota, None, room.reached()).refusing(&filling));
    assert_eq!(below, [None, Some(Limit::Bytes)]);
    assert_eq!(exceeded.refusing(&growth_of(&mut rig, resize("f", 10))), None);
}

#[test]
fn r97_a_refused_report_gives_the_file_new_times() {
    let (mut rig, ino) = large();
    let now = rig.stat("f").ctime + 5;
    let change = rig.ns.drop_unreported(ino, &Context { now, ..Context::default() }).unwrap();
    let after = change.inodes().find_map(|(_, inode)| inode).unwrap();
    assert_eq!((after.mtime, after.ctime, after.size, after.max_size), (now, now, 200, 200));
}

#[test]
fn r109_a_lent_content_counts_whole_and_that_of_a_snapshot_does_not() {
    let (rig, ino) = large();
    let source = rig.ns.cached_inode(ino).unwrap().clone();
    assert_eq!(counted_size(&sharing(7, ino, source.clone())), 0);
    let copy = sharing(0, ino, source);
    assert_eq!(counted_size(&copy), 200);
    assert_eq!(counted_size(&InodeRecord { size: 1, ..copy }), 200, "the shortened copy keeps all bytes");
}

#[test]
fn r119_no_file_grows_while_the_files_without_a_name_are_at_their_limit() {
    let (mut rig, ino) = large();
    let named = growth_of(&mut rig, write_file("other", b"text"));
    rig.ok(unlink("f"));
    let longer = SetAttrRequest { handle: 1, handle_ino: ino.0, size: Some(250), ..SetAttrRequest::default() };
    let unnamed = growth_of(&mut rig, Op::SetAttr(longer));
    assert_eq!((unnamed.unnamed_bytes, named.unnamed_bytes), (50, 0));
    let quota = Quota { unnamed_bytes: 300, ..Quota::default() };
    let refusals = |used| [unnamed, named].map(|growth| room(quota, 0, used).refusing(&growth));
    assert_eq!(refusals(250), [None, None]);
    assert_eq!(refusals(251), [Some(Limit::UnnamedBytes), None]);
    assert_eq!(refusals(300), [Some(Limit::UnnamedBytes); 2]);
    assert_eq!(room(quota, 0, 300).refusing(&growth_of(&mut rig, close(1))), None);
}

/// Makes a step of the counting, and returns the usage of the root with the size in its stored record.
fn count(rig: &mut Rig) -> (u64, u64) {
    use pando_mds_core::usage::StepOutcome;
    rig.flush();
    rig.ns.note_unnamed_files();
    while rig.ns.ledger().has_work() {
        let store = &mut rig.store;
        let admit = |writes: &[pando_mds_core::api::Write], _: &[_]| {
            for one in writes {
                write(store, one);
            }
            pando_mds_core::api::BatchId(u64::MAX)
        };
        match rig.ns.count_usage(false, admit) {
            StepOutcome::Missing(fetches) => {
                for fetch in fetches {
                    let token = rig.ns.begin_fetch(&fetch);
                    rig.ns.install(token, read_store(&rig.store, rig.page, &fetch)).unwrap();
                }
            }
            StepOutcome::Failed(error) => panic!("{error}"),
            StepOutcome::Done { .. } => {}
        }
    }
    let stored = &rig.store[&stored_key(&pando_mds_core::records::Key::Usage(Ino::ROOT))];
    let record: UsageRecord = pando_mds_core::pipeline::redo::decode_record(stored).unwrap();
    (rig.ns.counted_usage().unwrap().unnamed_bytes, record.unnamed_bytes)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn r119_the_files_without_a_name_are_counted_until_their_last_close(
        steps in prop::collection::vec((0..5u8, 0..3usize, 1..300usize), 1..40)
    ) {
        let mut rig = Rig::new(config());
        rig.ns.ledger_mut().set_since(Epoch(1));
        // Each handle has the size of its file, and says whether that has a name.
        let mut files: [Option<(usize, bool)>; 3] = [None; 3];
        for (kind, at, length) in steps {
            let name = format!("f{at}");
            let handle = at as u64 + 1;
            match (&mut files[at], kind) {
                (None, _) => {
                    rig.open(&name, handle, W | C);
                    files[at] = Some((rig.stat(&name).size as usize, true));
                }
                (Some((size, _)), 0 | 1) => {
                    rig.write_at(CLIENT, handle, 0, &vec![1; length]).unwrap();
                    *size = length.max(*size);
                }
                (Some((_, has_name @ true)), 2 | 3) => {
                    rig.ok(unlink(&name));
                    *has_name = false;
                }
                _ => {
                    rig.ok(close(handle));
                    files[at] = None;
                }
            }
            let expected = files.iter().flatten().filter(|(_, has_name)| !has_name).map(|(size, _)| *size as u64).sum();
            prop_assert_eq!(count(&mut rig), (expected, expected));
        }
    }
}

#[test]
fn r97_a_grant_beyond_the_end_of_a_file_needs_room() {
    let (mut rig, ino) = large();
    let grant = growth_of(&mut rig, Op::GrantSize(GrantSizeRequest { handle: 1, ino: ino.0, size: 5000 }));
    let quota = Quota { bytes: 300, ..Quota::default() };
    assert_eq!([299, 300].map(|used| room(quota, used, 0).refusing(&grant)), [None, Some(Limit::Bytes)]);
}
