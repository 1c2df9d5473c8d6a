use pando_crash_records::{CrashRecords, kinds};
use pando_proto::mds::operation::Op;
use pando_proto::mds::{OpenFlag, SetAttrRequest, Target, WriteFileRequest};

use super::*;

const NEW_FILE: Ino = Ino(100);

/// Creates, writes and closes a file, and changes its mode. Returns the crash records, which the cache keeps.
fn unpack_file(cache: &mut Fixture) -> CrashRecords {
    let records = CrashRecords::create().unwrap();
    cache.state.unstored.crash_records = records.clone();
    let target = |base: Ino, path: &'static str| Some(Target { base: base.0, path: path.into() });
    let flags = OpenFlag::Create as u32 | OpenFlag::Exclusive as u32;
    let create = Op::WriteFile(WriteFileRequest { target: target(DIR, "new"), flags, ..Default::default() });
    cache.step(|state| assert!(matches!(state.run_on_copy(DIR, &create), Err(Need::Progress("inode numbers")))));
    cache.receive(Event::Durable(LogDurable {
        position: 1,
        first_ino: NEW_FILE.0,
        end_ino: 200,
        ..Default::default()
    }));
    cache.step(|state| drop(state.run_on_copy(DIR, &create).unwrap().answer.value.unwrap()));
    cache.write(NEW_FILE, SMALL);
    let chmod = Op::SetAttr(SetAttrRequest { target: target(NEW_FILE, ""), mode: Some(0o640), ..Default::default() });
    cache.step(|state| {
        state.seal_at_close(NEW_FILE);
        state.run_on_copy(NEW_FILE, &chmod).unwrap().answer.value.unwrap();
        state.end_step();
    });
    records
}

/// Returns the inodes that a crash would report as lost.
fn lost_by_crash(records: &CrashRecords) -> Vec<Ino> {
    let next_process = CrashRecords::inherit(records.file().unwrap()).unwrap();
    next_process.inherited::<kinds::Change>().iter().map(|change| Ino(change.ino)).collect()
}

#[test]
fn r93_an_unpacked_file_is_one_entry_with_one_crash_record_until_it_is_durable() {
    let mut cache = Fixture::with_lease(true);
    let records = unpack_file(&mut cache);
    let effects = cache.step(|state| state.send_log(SUBTREE));
    let [Effect::Send(_, Request::Log(LogEntries { entries }))] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.later_changes.len())), [2]);
    assert!(cache.state.copy.has_pending_change(NEW_FILE));
    assert_eq!(lost_by_crash(&records), [NEW_FILE]);

    cache.acknowledge(2);
    cache.state.end_step();
    assert!(!cache.state.copy.has_pending_change(NEW_FILE));
    assert_eq!((lost_by_crash(&records), cache.state.contents().dirty_bytes), (vec![], 0));
    assert_eq!(cache.state.copy.usage().pinned_bytes, 0);
}

#[test]
fn r93_a_lost_entry_takes_its_amendments_along() {
    let mut cache = Fixture::with_lease(true);
    unpack_file(&mut cache);
    cache.step(|state| drop(state.end_session()));
    assert!(cache.state.copy.peek_inode(NEW_FILE).is_none() && cache.state.copy.body(NEW_FILE).is_none());
    assert!(cache.state.report_loss(NEW_FILE).is_some());
    assert_eq!(cache.state.report_loss(NEW_FILE), None);
}
