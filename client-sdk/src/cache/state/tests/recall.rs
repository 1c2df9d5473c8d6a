use pando_proto::mds::operation::Op;
use pando_proto::mds::{FileLock, LockKind, LockRequest, Target};

use super::*;
use crate::cache::state::parts::running_recall::RunningRecall;

const RECALL_ID: u64 = 4;
const AWAITS_RECALL: Need = Need::Progress("the recall of a lease");
const AWAITS_END: Need = Need::Progress("the end of a lease");

fn recall_of(dir: Ino) -> Recall {
    Recall { id: RECALL_ID, dirs: vec![dir.0], ..Recall::default() }
}

fn release() -> Effect {
    send(Request::Release(RECALL_ID))
}

impl Fixture {
    /// Delivers a recall whose only effect is its task.
    fn begin_recall(&mut self, recall: Recall) -> RunningRecall {
        match <[Effect; 1]>::try_from(self.receive(Event::Recall(recall))) {
            Ok([Effect::RunRecall(running)]) => running,
            other => panic!("the recall has other effects than its task: {other:?}"),
        }
    }

    fn finish_recall(&mut self, running: &RunningRecall) -> Vec<Effect> {
        self.step(|state| state.finish_recall(running))
    }

    /// Checks a read under the lease on `DIR`. Returns true if the outer cache may keep the answer.
    fn read(&mut self) -> Result<bool, Need> {
        self.state.check_read(&[DIR]).map(|coverage| coverage.is_some())
    }

    fn break_stream(&mut self) {
        assert_eq!(self.step(|state| state.disconnect(SUBTREE)), [Disconnect(SUBTREE)]);
    }

    /// Returns a cache with an exclusive lease on `DIR`, in which the data of `FILE` wait for space.
    fn full() -> Self {
        let mut cache = Self::with_lease(true);
        cache.close_large_file();
        cache.state.note_no_space(FILE);
        cache
    }
}

#[test]
fn r33_a_recall_ends_coverage_then_reads_and_then_the_lease() {
    let mut cache = Fixture::with_lease(false);
    cache.state.open_file(FILE);
    assert_eq!(cache.read(), Ok(true));

    let recall = Recall { dirs: vec![DIR.0, OTHER_DIR.0], ..recall_of(DIR) };
    let running = cache.begin_recall(recall.clone());
    assert_eq!(running, RunningRecall { subtree: SUBTREE, stream: 1, recall, held: vec![DIR], exclusive: vec![] });
    assert_eq!(cache.read(), Ok(false));
    assert_eq!(cache.state.inodes_in(&running.held).collect::<Vec<_>>(), [DIR, FILE, MARKER]);

    assert_eq!(cache.step(|state| assert_eq!(state.stop_reads(&running), [FILE])), []);
    assert_eq!(cache.read(), Err(AWAITS_END));
    assert_eq!(cache.finish_recall(&running), [release()]);
    assert_eq!(cache.read(), Err(Need::Rank));
    assert_eq!(cache.state.copy.inode(FILE), None);
    assert!(!cache.state.leases.has_recalls());
}

#[test]
fn r33_an_open_file_gets_one_handle_which_ends_with_the_last_close() {
    let mut cache = Fixture::with_lease(false);
    cache.state.open_file(FILE);
    cache.state.open_file(FILE);
    assert_eq!([FILE, FILE, MARKER].map(|ino| cache.state.accept_handle(ino)), [true, false, false]);
    let running = cache.begin_recall(recall_of(DIR));
    assert_eq!(cache.state.stop_reads(&running), []);
    assert_eq!(cache.step(|state| state.close_file(FILE)), []);
    assert_eq!(cache.step(|state| state.close_file(FILE)), [Effect::CloseHandle(FILE)]);
}

#[test]
fn r31_a_renewal_does_not_extend_a_recalled_lease() {
    let mut cache = Fixture::with_lease(false);
    cache.begin_recall(recall_of(DIR));
    cache.advance(SHARED_TIME);
    cache.renew();
    assert_eq!(cache.read(), Err(AWAITS_END));
}

#[test]
fn r31_a_lease_without_time_is_invalidated_once_and_used_again_later() {
    let mut cache = Fixture::with_lease(false);
    cache.advance(SHARED_TIME - CHECK_INTERVAL);
    assert_eq!(cache.step(|state| assert_eq!(state.tick(), [DIR])), []);
    assert_eq!(cache.step(|state| assert_eq!(state.tick(), [])), []);
    assert_eq!(cache.read(), Err(Need::Rank));
    cache.renew();
    assert_eq!(cache.read(), Ok(true));
}

#[test]
fn r39_a_downgrade_waits_for_the_written_data_and_lets_reads_go_on() {
    let mut cache = Fixture::with_lease(true);
    cache.write(FILE, SMALL);
    let running = cache.begin_recall(Recall { keeps_shared: true, ..recall_of(DIR) });
    assert!(running.has_exclusive() && !running.ends_reads());
    assert_eq!(cache.state.buffer_write(FILE, None, &SMALL.into()), Err(AWAITS_RECALL));

    let dirty = cache.state.dirty_files_in(&running.exclusive);
    assert_eq!(cache.state.begin_write_back(&dirty), (vec![], BatchId(1)));
    assert_eq!(cache.effects(), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);
    assert_eq!(cache.state.progress_of_recall(&running), Progress::UnderWay);
    assert_eq!(cache.effects(), [send_log([store_body(FILE, SMALL)])]);
    assert_eq!(cache.acknowledge(1), [EndWait(SUBTREE)]);
    assert_eq!(cache.state.progress_of_recall(&running), Progress::Done);

    assert_eq!(cache.finish_recall(&running), [release()]);
    assert_eq!(cache.read(), Ok(true));
    assert_eq!(cache.state.check_change(&[DIR]), Err(Need::Lease(acquire(DIR, true))));
}

#[test]
fn r35_a_reader_of_an_idle_directory_causes_the_downgrade_of_the_others() {
    let mut cache = Fixture::with_lease(true);
    cache.grant(OTHER_DIR, true, &[]);
    cache.advance(Duration::from_secs(1));
    let recall = Recall { keeps_shared: true, ..recall_of(DIR) };
    let effects = cache.receive(Event::Recall(recall.clone()));
    let running = RunningRecall { subtree: SUBTREE, stream: 1, recall, held: vec![DIR], exclusive: vec![DIR] };
    assert_eq!(effects, [give_back(OTHER_DIR, true), Effect::RunRecall(running)]);
}

#[test]
fn r36_a_recall_of_an_earlier_stream_gives_the_lease_back_on_the_next() {
    let mut cache = Fixture::with_lease(true);
    let running = cache.begin_recall(Recall { keeps_copy: true, ..recall_of(DIR) });
    cache.break_stream();
    cache.attach(0);
    assert_eq!(cache.finish_recall(&running), [give_back(DIR, false)]);
    assert_eq!(cache.state.copy.inode(FILE), None, "the rank records no changes for this copy");
}

#[test]
fn r36_a_downgrade_of_an_earlier_stream_leaves_the_lease_exclusive() {
    let mut cache = Fixture::with_lease(true);
    let running = cache.begin_recall(Recall { keeps_shared: true, ..recall_of(DIR) });
    cache.break_stream();
    cache.attach(0);
    assert_eq!(cache.finish_recall(&running), []);
    assert_eq!(cache.state.check_change(&[DIR]), Ok(SUBTREE));
}

#[test]
fn r30_only_the_shared_leases_end_with_their_stream() {
    let mut cache = Fixture::with_lease(false);
    cache.grant(OTHER_DIR, true, &[]);
    cache.break_stream();
    let running = cache.state.recall_shared_leases(SUBTREE);
    assert_eq!(cache.finish_recall(&running), []);
    assert_eq!(cache.state.leases.dirs_where(|_| true), [OTHER_DIR]);
    assert_eq!(cache.state.request_lease(DIR, &mut acquire(DIR, false)), Err(AcquireError::NoStream));
    let attach = cache.state.begin_stream(SUBTREE, Epoch(2), &ClusterMap::default()).unwrap();
    assert_eq!(attach.exclusive, [OTHER_DIR.0]);
}

#[test]
fn r42_leases_of_a_log_lost_between_streams_end_before_the_next_stream() {
    let mut cache = Fixture::with_lease(true);
    cache.break_stream();
    cache.step(|state| state.lose_log(SUBTREE, &crate::cache::state::parts::losses::LossReason::SubtreeRemoved));
    assert_eq!(cache.read(), Err(Need::Progress("the end of a lease")));
    assert!(cache.state.begin_stream(SUBTREE, Epoch(1), &ClusterMap::default()).is_err());

    let running = cache.state.recall_shared_leases(SUBTREE);
    cache.finish_recall(&running);
    cache.attach(0);
    assert_eq!(cache.read(), Err(Need::Rank));
}

#[test]
fn r30_a_grant_during_a_recall_counts_as_a_denial() {
    let mut cache = Fixture::with_lease(false);
    cache.begin_recall(recall_of(OTHER_DIR));
    cache.grant(OTHER_DIR, false, &[]);
    assert_eq!(cache.state.leases.dirs_where(|_| true), [DIR]);
    assert_eq!(cache.state.request_lease(DIR, &mut acquire(OTHER_DIR, false)), Err(AcquireError::Denied));
}

#[test]
fn r68_the_copy_is_kept_after_one_recall_and_dropped_after_a_second() {
    let mut cache = Fixture::with_lease(false);
    let first = cache.begin_recall(Recall { keeps_copy: true, ..recall_of(DIR) });
    let second = cache.begin_recall(Recall { id: 5, keeps_copy: true, ..recall_of(DIR) });
    assert_eq!(cache.finish_recall(&first), [release()]);
    assert!(cache.state.copy.inode(FILE).is_some());
    assert_eq!(cache.read(), Err(Need::Lease(acquire(DIR, false))));

    assert_eq!(cache.finish_recall(&second), [send(Request::Release(5))]);
    assert_eq!(cache.state.copy.inode(FILE), None);
    assert_eq!(cache.state.contents().leases, 0);
}

#[test]
fn r32_a_recall_of_all_leases_pauses_changes_until_1_s_after_its_answer() {
    let mut cache = Fixture::with_lease(true);
    cache.grant(OTHER_DIR, true, &[]);
    let running = cache.begin_recall(Recall { ends_all: true, ..recall_of(DIR) });
    cache.advance(Duration::from_secs(2));
    assert_eq!(cache.state.check_change(&[OTHER_DIR]), Err(AWAITS_RECALL));
    assert_eq!(cache.finish_recall(&running), [release()]);
    cache.renew();
    cache.advance(Duration::from_millis(999));
    assert_eq!(cache.state.check_change(&[OTHER_DIR]), Err(AWAITS_RECALL));
    cache.advance(Duration::from_millis(1));
    assert_eq!(cache.state.check_change(&[OTHER_DIR]), Ok(SUBTREE));
}

#[test]
fn r61_a_recall_of_waiting_data_is_declined_at_once() {
    for (feature_level, is_optional) in [(4, true), (5, true), (5, false)] {
        let mut cache = Fixture::full();
        (cache.state.map, _) = MapWatch::fixed(Arc::new(ClusterMap { feature_level, ..ClusterMap::default() }));
        let running = cache.begin_recall(Recall { is_optional, ..recall_of(DIR) });
        assert_eq!(cache.state.progress_of_recall(&running), Progress::NeedsSpace);
        assert_eq!(cache.step(|state| state.decline_recall(&running)), [send(Request::Keep(RECALL_ID))]);
        assert_eq!(cache.state.dirty_files(), [FILE]);
        assert!(!cache.state.leases.has_recalls() && !cache.state.has_losses());
    }
}

#[test]
fn r61_a_recall_of_another_directory_does_not_wait_for_space() {
    let mut cache = Fixture::full();
    cache.grant(OTHER_DIR, true, &[]);
    let running = cache.begin_recall(recall_of(OTHER_DIR));
    assert_eq!(cache.state.progress_of_recall(&running), Progress::Done);
    assert_eq!(cache.finish_recall(&running), [release()]);
}

#[test]
fn r61_a_declined_recall_gives_the_reads_back_that_it_has_limited() {
    let mut cache = Fixture::full();
    cache.grant(OTHER_DIR, false, &[]);
    let running = cache.begin_recall(Recall { dirs: vec![DIR.0, OTHER_DIR.0], is_optional: true, ..recall_of(DIR) });
    assert_eq!(cache.step(|state| state.decline_recall(&running)), [send(Request::Keep(RECALL_ID))]);
    cache.advance(SHARED_TIME);
    cache.renew();
    assert!(cache.state.check_read(&[OTHER_DIR]).is_ok());
}

#[test]
fn r61_a_recall_that_an_old_rank_insists_on_waits_until_its_stream_ends() {
    let mut cache = Fixture::full();
    let running = cache.begin_recall(recall_of(DIR));
    cache.advance(Duration::from_secs(100));
    assert_eq!(cache.state.progress_of_recall(&running), Progress::UnderWay);
    cache.break_stream();
    assert_eq!(cache.state.progress_of_recall(&running), Progress::NeedsSpace);
    assert_eq!(cache.step(|state| state.decline_recall(&running)), []);
    assert_eq!(cache.state.dirty_files(), [FILE]);
}

#[test]
fn r49_a_revoked_log_repeats_its_unlocks_and_marks_the_open_file() {
    let mut cache = Fixture::with_lease(true);
    cache.state.open_file(FILE);
    let request = |kind: LockKind| LockRequest {
        target: Some(Target { base: FILE.0, ..Target::default() }),
        lock: Some(FileLock { owner: 1, kind: kind.into(), end: 9, ..FileLock::default() }),
        ..LockRequest::default()
    };
    for kind in [LockKind::Write, LockKind::Unspecified] {
        cache.state.run_on_copy(FILE, &Op::Lock(request(kind))).unwrap().answer.value.unwrap();
    }
    assert_eq!(cache.effects(), [BeginWait(SUBTREE), WakeStream(SUBTREE)]);

    assert!(cache.state.receive(SUBTREE, 1, Event::Revoked("silent".into())).is_err());
    let unlock = Effect::RepeatUnlock(FILE, request(LockKind::Unspecified));
    assert_eq!(cache.effects(), [Disconnect(SUBTREE), EndWait(SUBTREE), unlock]);
    assert!(cache.state.has_lost_locks(FILE));
    assert!(cache.state.receive(SUBTREE, 1, Event::Recall(recall_of(DIR))).is_err(), "the stream is given up");
    assert_eq!(cache.effects(), []);
}

#[test]
fn r67_a_wanted_lease_is_given_back_when_it_is_idle() {
    let mut cache = Fixture::with_lease(true);
    let wish = Recall { id: 0, ..recall_of(DIR) };
    let turn = Effect::YieldTurn { subtree: SUBTREE, stream: 1, wish: wish.clone() };
    assert_eq!(cache.receive(Event::Wanted(wish.clone())), [turn]);
    assert_eq!(cache.step(|state| assert!(!state.end_idle_turn(SUBTREE, 1, &wish))), []);
    cache.advance(Duration::from_millis(3));
    assert_eq!(cache.step(|state| assert!(state.end_idle_turn(SUBTREE, 1, &wish))), [give_back(DIR, false)]);
}

#[test]
fn a_closed_cache_detaches_a_stream_that_the_rank_accepts_later() {
    let mut cache = Fixture::with_lease(false);
    cache.break_stream();
    let running = cache.state.recall_shared_leases(SUBTREE);
    cache.finish_recall(&running);
    assert_eq!(cache.step(CacheState::detach_all), []);
    assert_eq!(cache.attach(0), [send(Request::Detach(true))]);
    assert_eq!(cache.state.request_lease(DIR, &mut acquire(DIR, false)), Err(AcquireError::Closed));
}
