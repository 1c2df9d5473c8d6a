//! Entries of a log that carry later changes (R93).

use bytes::Bytes;
use pando_mds_core::api::{Context, Done, Outcome};
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::{ClientId, Reason};
use proptest::prelude::*;

use crate::rig::*;

const NEW_FILE: u64 = 1_000_000;

fn operation(op: Op) -> Option<Action> {
    Some(Action::Operation(Operation { op: Some(op) }))
}

fn creation(name: &str, later_changes: Vec<LaterChange>) -> LogEntry {
    let action = operation(write_file(name, b""));
    LogEntry { now: 1, new_ino: NEW_FILE, inline_limit: INLINE_LIMIT, action, later_changes, ..LogEntry::default() }
}

fn alone(change: LaterChange) -> LogEntry {
    let body = Some(Action::StoreBody(StoreBody { ino: NEW_FILE, data: change.body }));
    let action = change.request.map_or(body, |request| operation(Op::SetAttr(request)));
    LogEntry { now: change.now, action, ..LogEntry::default() }
}

/// Runs entries beside the file `old`, and returns the stored records.
fn records_after(entries: impl IntoIterator<Item = LogEntry>) -> Result<Store, Reason> {
    let mut rig = Rig::new(config());
    rig.write("old", b"");
    for entry in entries {
        let outcome = rig.ns.apply_entry(&entry, &Context::of_entry(ClientId(1), &entry));
        let Outcome::Done(Done { result, change, .. }) = outcome else { panic!("{outcome:?}") };
        result.map_err(|error| error.reason)?;
        change.into_iter().for_each(|change| rig.commit(change));
    }
    rig.flush();
    Ok(rig.store)
}

fn body(now: i64) -> LaterChange {
    LaterChange { now, request: None, body: Bytes::from_static(b"content") }
}

fn attribute_change() -> impl Strategy<Value = LaterChange> {
    let small = || prop::option::of(0..3u32);
    (2..9i64, prop::option::of(0..0o10000u32), small(), small(), any::<bool>()).prop_map(
        |(now, mode, uid, time, mtime_now)| {
            let target = Some(Target { base: NEW_FILE, ..Target::default() });
            let request =
                SetAttrRequest { target, mode, uid, mtime: time.map(i64::from), mtime_now, ..Default::default() };
            LaterChange { now, request: Some(request), body: Bytes::new() }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn r93_an_amended_creation_stores_the_same_records_as_separate_entries(
        mut changes in prop::collection::vec(attribute_change(), 0..8),
        place_of_body in 0..8usize,
    ) {
        if place_of_body <= changes.len() {
            changes.insert(place_of_body, body(5));
        }
        let amended = records_after([creation("new", changes.clone())]).unwrap();
        let separate = [creation("new", Vec::new())].into_iter().chain(changes.into_iter().map(alone));
        prop_assert_eq!(Ok(amended), records_after(separate));
    }
}

#[test]
fn r93_only_a_new_file_gets_a_later_body_and_only_one() {
    let after_body = LogEntry { later_changes: vec![body(3)], ..alone(body(2)) };
    let refused = [
        vec![creation("old", vec![body(2)])],
        vec![creation("new", vec![body(2), body(3)])],
        vec![creation("new", Vec::new()), after_body],
    ];
    for entries in refused {
        assert_eq!(records_after(entries), Err(Reason::InvalidRequest));
    }
}

#[test]
fn r165_a_change_by_a_slow_clock_gets_the_time_of_the_cluster() {
    const SECOND: i64 = 1_000_000_000;
    for (cluster_time, changed_at) in [(SECOND, 5), (3600 * SECOND, 3600 * SECOND)] {
        let mut rig = Rig::new(config());
        let entry = creation("new", vec![body(5)]);
        let outcome = rig.ns.apply_entry(&entry, &Context { cluster_time, ..Context::of_entry(ClientId(1), &entry) });
        let Outcome::Done(Done { change: Some(change), .. }) = outcome else { panic!("{outcome:?}") };
        rig.commit(change);
        assert_eq!((rig.stat("new").ctime, rig.stat("new").changed_at()), (5, changed_at));
    }
}
