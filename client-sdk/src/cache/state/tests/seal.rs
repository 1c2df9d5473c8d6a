use pando_proto::Reason;
use pando_proto::mds::Renew;

use super::*;
use crate::cache::state::seal::WriteBlocker;

/// Returns the reason why the writer of `FILE` may not begin with this buffer.
fn blocker(cache: &mut Fixture, first: &Arc<SealedBuffer>) -> Option<WriteBlocker> {
    cache.state.next_to_write(FILE, first, 0).err()
}

fn loss_of(ino: Ino) -> Effect {
    Effect::ReportLoss(crate::cache::LostChanges { inodes: vec![ino.0], sessions: Vec::new() })
}

fn refusal() -> crate::Error {
    crate::Error::posix(Errno::EIO)
}

#[test]
fn r41_an_inline_file_becomes_one_entry_and_needs_no_writer() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, SMALL);
    cache.write(FILE, SMALL);
    assert_eq!(cache.step(|state| state.seal_at_close(FILE)), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);
    assert_eq!(cache.step(|state| state.seal_at_close(FILE)), []);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), [send_log([store_body(FILE, b"abcabc")])]);
    assert_eq!(cache.acknowledge(1), [EndWait(SUBTREE)]);
    assert_eq!(cache.state.contents().dirty_bytes, 0);
}

#[test]
fn r41_a_buffer_is_sealed_after_one_second() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, SMALL);
    cache.advance(Duration::from_millis(999));
    assert_eq!(cache.step(|state| assert_eq!(state.tick(), [])), []);
    cache.advance(Duration::from_millis(1));
    assert_eq!(cache.step(|state| assert_eq!(state.tick(), [])), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);
}

#[test]
fn r41_a_full_buffer_is_sealed_and_reserved_without_delay() {
    let mut cache = Fixture::with_lease(true);
    let effects = cache.step(|state| state.buffer_write(FILE, None, &vec![7; 4 << 20].into()).unwrap());
    let writer = StartWriter(FILE, cache.first_sealed());
    let entries = send_log([reserve(4 << 20, false), get_placement()]);
    // A failure of `assert_eq` would print the whole buffer.
    assert!(effects == [BeginWait(SUBTREE), WakeStream(SUBTREE), writer, entries]);
}

#[test]
fn r23_objects_are_written_after_reservation_and_placement() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, LARGE);
    let effects = cache.step(|state| state.seal(FILE));
    let first = cache.first_sealed();
    assert_eq!(effects, [BeginWait(SUBTREE), WakeStream(SUBTREE), StartWriter(FILE, Arc::clone(&first))]);
    assert_eq!(first.content.parts, [(0, Bytes::from(LARGE))]);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), [send_log([reserve(32, false), get_placement()])]);

    assert_eq!(blocker(&mut cache, &first), Some(WriteBlocker::Reservation));
    assert_eq!(cache.acknowledge(1), [BeginWait(SUBTREE)]);
    assert_eq!(blocker(&mut cache, &first), Some(WriteBlocker::Placement));
    assert_eq!(cache.acknowledge(2), [EndWait(SUBTREE)]);
    let placement = cache.state.next_to_write(FILE, &first, 0).unwrap().1.unwrap();
    assert_eq!((placement.generation, placement.max_size, placement.token_epoch), (5, 32, TOKEN_EPOCH));
    assert_eq!(cache.state.next_to_write(FILE, &first, 1).err(), Some(WriteBlocker::NoBuffer));
}

#[test]
fn r40_objects_are_not_written_while_the_lease_has_no_time() {
    let mut cache = Fixture::with_lease(true);
    let first = cache.close_large_file();
    cache.advance(Duration::from_secs(9));
    assert_eq!(blocker(&mut cache, &first), Some(WriteBlocker::LeaseTime));
    cache.renew();
    assert_eq!(blocker(&mut cache, &first), None);
}

#[test]
fn r41_one_writer_takes_all_buffers_of_a_file() {
    let mut cache = Fixture::with_lease(true);
    let first = cache.close_large_file();
    cache.write(FILE, LARGE);
    assert_eq!(cache.step(|state| state.seal(FILE)), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), [send_log([reserve(64, true)])]);

    let second = cache.state.finish_sealed(FILE, &first).unwrap();
    assert_eq!(cache.effects(), [send_log([report(32), get_placement()])]);
    assert_eq!(cache.state.finish_sealed(FILE, &second), None);
    assert_eq!(cache.effects(), [ForgetWriter(FILE), WakeStream(SUBTREE)]);
    assert_eq!(cache.state.dirty_files(), []);
}

#[test]
fn r41_a_marker_leaves_with_the_report_of_a_closed_file() {
    let mut cache = Fixture::with_lease(true);
    let first = cache.close_large_file();
    cache.write(MARKER, SMALL);
    assert_eq!(cache.step(|state| state.seal_at_close(MARKER)), []);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), []);

    assert_eq!(cache.state.finish_sealed(FILE, &first), None);
    let entries = send_log([report(32), store_body(MARKER, SMALL), get_placement()]);
    assert_eq!(cache.effects(), [ForgetWriter(FILE), BeginWait(SUBTREE), entries]);
}

#[test]
fn r41_refused_data_of_a_closed_file_take_the_marker_with_them() {
    let mut cache = Fixture::with_lease(true);
    cache.close_large_file();
    cache.write(MARKER, SMALL);
    assert_eq!(cache.step(|state| state.seal_at_close(MARKER)), []);

    // The discard releases the marker, but the stream has ended before.
    let effects = cache.step(|state| state.fail_write_back(SUBTREE, FILE, refusal()));
    assert_eq!(effects[..4], [Disconnect(SUBTREE), AbortWriter(FILE), BeginWait(SUBTREE), WakeStream(SUBTREE)]);
    assert_eq!(effects[4..], [loss_of(FILE), EndWait(SUBTREE), loss_of(MARKER)]);
    assert_eq!([FILE, MARKER].map(|ino| cache.state.report_loss(ino)), [Some(Errno::EIO); 2]);
    assert_eq!(cache.state.contents().dirty_bytes, 0);
}

#[test]
fn r42_refused_data_of_an_open_file_end_only_the_lease() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, LARGE);
    cache.step(|state| state.seal(FILE));
    let effects = cache.step(|state| state.fail_write_back(SUBTREE, FILE, refusal()));
    assert_eq!(effects, [give_back(DIR, false), AbortWriter(FILE), loss_of(FILE)]);
    assert_eq!([FILE, MARKER].map(|ino| cache.state.report_loss(ino)), [Some(Errno::EIO), None]);
}

#[test]
fn r54_the_writer_of_discarded_data_cannot_touch_later_ones() {
    let mut cache = Fixture::with_lease(true);
    let discarded = cache.close_large_file();
    assert_eq!(cache.step(|state| assert!(state.discard_data(FILE))), [AbortWriter(FILE)]);
    cache.write(FILE, LARGE);
    let effects = cache.step(|state| state.seal(FILE));
    assert_eq!(effects, [BeginWait(SUBTREE), WakeStream(SUBTREE), StartWriter(FILE, cache.first_sealed())]);

    assert_eq!(blocker(&mut cache, &discarded), Some(WriteBlocker::Discarded));
    assert_eq!(cache.step(|state| assert_eq!(state.finish_sealed(FILE, &discarded), None)), []);
    assert_eq!(cache.state.dirty_files(), [FILE]);
}

#[test]
fn r42_a_buffer_that_cannot_be_sealed_is_reported_as_lost() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, SMALL);
    cache.state.leases.remove(DIR);
    let lost = crate::cache::state::parts::authors::LostChanges { inodes: vec![FILE.0], sessions: Vec::new() };
    assert_eq!(cache.step(|state| state.seal(FILE)), [Effect::ReportLoss(lost)]);
    assert_eq!(cache.state.report_loss(FILE), Some(Errno::EIO));
    assert_eq!(cache.state.dirty_files(), []);
}

#[test]
fn r38_a_new_stream_gets_the_entries_that_are_not_durable() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, SMALL);
    cache.write(MARKER, SMALL);
    assert_eq!(cache.step(|state| state.seal(FILE)), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), [send_log([store_body(FILE, SMALL)])]);
    assert_eq!(cache.step(|state| state.disconnect(SUBTREE)), [Disconnect(SUBTREE)]);
    assert_eq!(cache.step(|state| state.seal(MARKER)), [WakeStream(SUBTREE)]);
    assert_eq!(cache.step(|state| state.send_log(SUBTREE)), []);

    let renewal = send(Request::Renew(Renew { sent: cache.state.now().as_nanos() as u64, last_recall: 0 }));
    assert_eq!(cache.attach(1), [BeginWait(SUBTREE), renewal, send_log([store_body(MARKER, SMALL)])]);
}

#[test]
fn r76_a_missing_token_is_requested_ahead_of_the_barrier() {
    let mut cache = Fixture::with_lease(true);
    let first = cache.close_large_file();
    cache.state.streams.get_mut(&SUBTREE).unwrap().needs_signed_tokens = true;
    let (_, placement) = cache.state.next_to_write(FILE, &first, 0).unwrap();
    assert_eq!(placement.unwrap_err().reason(), Reason::StaleEpoch);

    let effects = cache.step(|state| state.request_write_token(SUBTREE, FILE));
    assert_eq!(effects, [BeginWait(SUBTREE), WakeStream(SUBTREE), send_log([get_placement()])]);
    assert_eq!(cache.step(|state| state.request_write_token(SUBTREE, FILE)), []);
}

#[test]
fn r61_writes_fail_while_earlier_data_wait_for_space() {
    let mut cache = Fixture::with_lease(true);
    let first = cache.close_large_file();
    assert!(cache.state.note_no_space(FILE));
    assert_eq!(cache.step(|state| assert_eq!(state.buffer_write(MARKER, None, &SMALL.into()), Err(Need::Space))), []);

    assert_eq!(cache.state.finish_sealed(FILE, &first), None);
    assert_eq!(cache.effects(), [ForgetWriter(FILE), BeginWait(SUBTREE), send_log([report(32), get_placement()])]);
    cache.write(MARKER, SMALL);
}
