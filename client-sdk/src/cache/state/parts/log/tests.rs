use pando_proto::mds::operation::Op;
use pando_proto::mds::{
    MkdirRequest, ObjectsWritten, Operation, ReserveObjects, SetAttrRequest, StoreBody, Target, WriteFileRequest,
};

use super::*;

const LARGE: Ino = Ino(10);
const OTHER_LARGE: Ino = Ino(11);
const MARKER: Ino = Ino(12);

fn entry(action: Action) -> LogEntry {
    LogEntry { action: Some(action), ..LogEntry::default() }
}

fn create(ino: Ino) -> LogEntry {
    let operation = Operation { op: Some(Op::WriteFile(WriteFileRequest::default())) };
    LogEntry { new_ino: ino.0, ..entry(Action::Operation(operation)) }
}

fn reserve(ino: Ino) -> LogEntry {
    entry(Action::ReserveObjects(ReserveObjects { ino: ino.0, ..ReserveObjects::default() }))
}

fn report(ino: Ino) -> LogEntry {
    entry(Action::ObjectsWritten(ObjectsWritten { ino: ino.0, ..ObjectsWritten::default() }))
}

/// Creates, writes and closes a large file with the entries `first` and `first + 1`.
fn close_large(log: &mut Log, ino: Ino, first: u64) {
    log.append(BatchId(first), create(ino));
    log.append(BatchId(first + 1), reserve(ino));
    log.add_barrier(ino, BatchId(first + 1), BatchId(first + 1));
}

fn send(log: &mut Log) -> Vec<LogEntry> {
    log.release(|ino| ino != MARKER);
    log.next_group().unwrap_or_default()
}

fn acknowledge(log: &mut Log, position: u64) -> Acknowledged {
    log.acknowledge(&LogDurable { position, ..LogDurable::default() })
}

#[test]
fn r41_a_marker_follows_the_report_of_a_file_that_was_closed_before() {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    log.append(BatchId(3), create(MARKER));
    assert_eq!(send(&mut log), [create(LARGE), reserve(LARGE)]);

    log.append_report(BatchId(4), LARGE, BatchId(2), report(LARGE));
    assert_eq!(send(&mut log), [report(LARGE), create(MARKER), get_placement(LARGE)]);
    assert_eq!(acknowledge(&mut log, 3).batches, [BatchId(1), BatchId(2)]);
    assert!(log.is_durable(BatchId(2)) && !log.is_durable(BatchId(3)));
    assert_eq!(acknowledge(&mut log, 5).batches, [BatchId(3), BatchId(4)]);
    assert_eq!((log.len(), log.bytes()), (0, 0));
}

#[test]
fn r41_large_files_are_written_together_and_reported_in_order() {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    close_large(&mut log, OTHER_LARGE, 3);
    assert_eq!(send(&mut log).len(), 4);

    log.append_report(BatchId(5), OTHER_LARGE, BatchId(4), report(OTHER_LARGE));
    assert_eq!(send(&mut log), []);
    assert!(log.holds_report_of(OTHER_LARGE) && !log.holds_report_of(LARGE));
    log.append_report(BatchId(6), LARGE, BatchId(2), report(LARGE));
    assert_eq!(send(&mut log), [report(LARGE), report(OTHER_LARGE), get_placement(OTHER_LARGE), get_placement(LARGE)]);
}

#[test]
fn r41_a_barrier_waits_for_the_last_buffer_before_the_close() {
    let mut log = Log::default();
    log.append(BatchId(1), reserve(LARGE));
    close_large(&mut log, LARGE, 2);
    log.append(BatchId(4), create(MARKER));
    log.append_report(BatchId(5), LARGE, BatchId(1), report(LARGE));
    assert!(!send(&mut log).contains(&create(MARKER)));
    log.append_report(BatchId(6), LARGE, BatchId(3), report(LARGE));
    assert_eq!(send(&mut log)[..3], [report(LARGE), report(LARGE), create(MARKER)]);
}

#[test]
fn r41_the_truncation_of_a_large_file_does_not_pass_a_barrier() {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    let target = Some(Target { base: OTHER_LARGE.0, ..Target::default() });
    let request = SetAttrRequest { target, size: Some(0), ..SetAttrRequest::default() };
    log.append(BatchId(3), entry(Action::Operation(Operation { op: Some(Op::SetAttr(request)) })));
    assert_eq!(send(&mut log), [create(LARGE), reserve(LARGE)]);
}

#[test]
fn r38_a_new_stream_repeats_the_order_and_asks_for_a_lost_placement() {
    let mut log = Log::default();
    log.append(BatchId(1), reserve(LARGE));
    log.request_placement(BatchId(2), LARGE, 0);
    log.add_barrier(LARGE, BatchId(1), BatchId(2));
    log.append(BatchId(3), create(MARKER));
    let first = send(&mut log);
    log.rewind();
    assert_eq!(send(&mut log), first);

    assert_eq!(acknowledge(&mut log, 2).placements, [(LARGE, None)]);
    log.repeat_placement_request(BatchId(4), LARGE);
    assert_eq!(send(&mut log), [get_placement(LARGE)]);
    assert!(log.awaits_placement(LARGE));
}

#[test]
fn r61_a_delete_overtakes_held_entries_and_a_discard_ends_the_barrier() {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    log.append(BatchId(3), create(MARKER));
    send(&mut log);
    let delete = entry(Action::Operation(Operation { op: Some(Op::Unlink(Default::default())) }));
    log.append_ahead(BatchId(4), OTHER_LARGE, delete.clone());
    assert_eq!(send(&mut log), [delete]);

    log.cancel_barriers(LARGE);
    assert_eq!(send(&mut log), [create(MARKER), get_placement(OTHER_LARGE)]);
    let changes: Vec<_> = log.into_changes().map(|(batches, _)| batches[0].0).collect();
    assert_eq!(changes, [1, 2, 3, 4]);
}

const DIR: Ino = Ino(5);

fn operation(op: Op) -> LogEntry {
    entry(Action::Operation(Operation { op: Some(op) }))
}

fn target(ino: Ino) -> Option<Target> {
    Some(Target { base: ino.0, ..Target::default() })
}

fn create_in_dir(ino: Ino) -> LogEntry {
    let request = WriteFileRequest { target: target(DIR), ..WriteFileRequest::default() };
    LogEntry { new_ino: ino.0, ..operation(Op::WriteFile(request)) }
}

fn chmod(ino: Ino) -> LogEntry {
    operation(Op::SetAttr(SetAttrRequest { target: target(ino), mode: Some(0o600), ..SetAttrRequest::default() }))
}

fn store(ino: Ino) -> LogEntry {
    entry(Action::StoreBody(StoreBody { ino: ino.0, ..StoreBody::default() }))
}

/// Returns a log with a closed large file, a held entry, and the entries 4 to 6 of another large file.
fn with_entry_between(between: LogEntry) -> Log {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    send(&mut log);
    log.append(BatchId(3), between);
    log.append(BatchId(4), create_in_dir(OTHER_LARGE));
    log.append(BatchId(5), reserve(OTHER_LARGE));
    log.request_placement(BatchId(6), OTHER_LARGE, 0);
    log.add_barrier(OTHER_LARGE, BatchId(5), BatchId(6));
    log
}

#[test]
fn r41_a_large_file_overtakes_a_marker_and_is_reported_after_it() {
    let mut log = with_entry_between(create_in_dir(MARKER));
    assert_eq!(send(&mut log), [create_in_dir(OTHER_LARGE), reserve(OTHER_LARGE), get_placement(OTHER_LARGE)]);
    assert!(!log.is_reserved(BatchId(5)));
    assert_eq!(acknowledge(&mut log, 5).batches, [BatchId(1), BatchId(2)]);
    assert!(log.is_reserved(BatchId(5)) && !log.awaits_placement(OTHER_LARGE) && !log.is_durable(BatchId(3)));

    log.append_report(BatchId(7), OTHER_LARGE, BatchId(5), report(OTHER_LARGE));
    assert_eq!(send(&mut log), []);
    log.append_report(BatchId(8), LARGE, BatchId(2), report(LARGE));
    let marker = LogEntry { keeps_parent_times: true, ..create_in_dir(MARKER) };
    assert_eq!(send(&mut log)[..3], [report(LARGE), marker, report(OTHER_LARGE)]);
    assert_eq!(acknowledge(&mut log, 10).batches, [3, 4, 5, 6, 7, 8].map(BatchId));
    assert_eq!((log.len(), log.bytes()), (0, 0));
}

#[test]
fn r41_a_large_file_overtakes_no_entry_that_makes_its_directory_or_frees_its_name() {
    let mkdir = operation(Op::Mkdir(MkdirRequest { target: target(Ino::ROOT), ..MkdirRequest::default() }));
    let unlink = operation(Op::Unlink(Default::default()));
    let rename = operation(Op::Rename(Default::default()));
    for between in [LogEntry { new_ino: DIR.0, ..mkdir }, chmod(DIR), unlink, rename] {
        let mut log = with_entry_between(between);
        log.release(|ino| ino == LARGE || ino == OTHER_LARGE);
        assert_eq!(log.next_group(), None);
    }
}

/// Adds changes as the cache does. Returns the numbers under which the copy has them.
fn add<const N: usize>(log: &mut Log, first: u64, messages: [LogEntry; N], is_in_flight: bool) -> Vec<u64> {
    let add = |(batch, message)| {
        let carrier = log.carrier_of(&message);
        if carrier.is_some() {
            log.amend(message)
        } else {
            log.append(BatchId(batch), message)
        }
        log.release(|_| is_in_flight);
        carrier.map_or(batch, |carrier| carrier.0)
    };
    (first..).zip(messages).map(add).collect()
}

#[test]
fn r93_changes_of_attributes_join_the_last_entry_until_it_has_left() {
    let mut log = Log::default();
    assert_eq!(add(&mut log, 1, [store(MARKER), chmod(MARKER), chmod(MARKER), chmod(DIR)], false), [1, 1, 1, 4]);
    assert_eq!(Vec::from_iter(send(&mut log).iter().map(|entry| entry.later_changes.len())), [2, 0]);
    // The rank may have run the entries of the earlier stream.
    log.rewind();
    assert_eq!(add(&mut log, 5, [chmod(DIR)], false), [5]);
    assert_eq!(send(&mut log).len(), 3);
    assert_eq!(acknowledge(&mut log, 3).batches, [1, 4, 5].map(BatchId));
    assert_eq!(log.bytes(), 0);
}

#[test]
fn r93_a_creation_carries_one_body() {
    let changes = || [create(MARKER), chmod(MARKER), store(MARKER), chmod(MARKER), store(MARKER), store(MARKER)];
    assert_eq!(add(&mut Log::default(), 1, changes(), false), [1, 1, 1, 1, 5, 6]);
    assert_eq!(add(&mut Log::default(), 1, [create(LARGE), store(MARKER)], false), [1, 2]);
}

#[test]
fn r38_a_group_takes_no_entry_that_would_make_it_too_large() {
    let mut log = Log::default();
    for (batch, bytes) in (1..).zip([GROUP_BYTES / 2, GROUP_BYTES / 3, GROUP_BYTES + 1, 1]) {
        log.append(BatchId(batch), entry(Action::StoreBody(StoreBody { ino: MARKER.0, data: vec![0; bytes].into() })));
    }
    assert_eq!([(); 4].map(|()| send(&mut log).len()), [2, 1, 1, 0]);
}

#[test]
fn r93_no_change_is_merged_across_the_close_of_a_large_file() {
    let mut log = Log::default();
    add(&mut log, 1, [reserve(LARGE), store(MARKER)], false);
    log.add_barrier(LARGE, BatchId(1), BatchId(2));
    add(&mut log, 3, [chmod(MARKER)], false);
    assert_eq!(send(&mut log), [reserve(LARGE), store(MARKER)]);
}

#[test]
fn r93_no_body_passes_a_barrier_with_its_creation() {
    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    send(&mut log);
    // The file seems to be a large one at first, so its creation passes.
    assert_eq!(add(&mut log, 3, [create_in_dir(MARKER), store(MARKER)], true), [3, 4]);
    assert_eq!(send(&mut log), [create_in_dir(MARKER)]);

    let mut log = Log::default();
    close_large(&mut log, LARGE, 1);
    send(&mut log);
    assert_eq!(add(&mut log, 3, [create_in_dir(OTHER_LARGE), store(OTHER_LARGE)], false), [3, 3]);
    log.append(BatchId(5), reserve(OTHER_LARGE));
    assert_eq!(send(&mut log), []);
}
