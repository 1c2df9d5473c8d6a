//! Group commit, with an engine that waits for permission before each commit.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pando_osd_engine::commit::{Limits, Stats};
use pando_osd_engine::memory::MemoryEngine;
use pando_osd_engine::read_pool::ReadCounter;
use pando_osd_engine::{
    Change, CommitError, Engine, EngineError, GroupCommit, ReadScope, SAVED_MAP_PG, Transaction, Usage, ViewReader,
};
use pando_proto::PgId;
use pando_test_support::wait::{DEADLINE, wait_until_async};
use tokio::time::{Instant, timeout};

use crate::store::{OTHER_PG, PG, object, put, transaction, write};

/// Control of the commits of the engine.
#[derive(Default)]
struct Gate {
    state: Mutex<(u64, Vec<usize>)>,
    moved: Condvar,
}

impl Gate {
    fn allow(&self, commits: u64) {
        self.state.lock().unwrap().0 += commits;
        self.moved.notify_all();
    }

    fn sizes(&self) -> Vec<usize> {
        self.state.lock().unwrap().1.clone()
    }

    /// Waits until the engine has received this number of commits. The runtime must go on, because it wakes the commit
    /// thread.
    async fn asked(self: &Arc<Self>, commits: usize) {
        let gate = Arc::clone(self);
        let waiting = tokio::task::spawn_blocking(move || {
            let state = gate.state.lock().unwrap();
            let (_state, late) =
                gate.moved.wait_timeout_while(state, DEADLINE, |(_, asked)| asked.len() < commits).unwrap();
            assert!(!late.timed_out());
        });
        waiting.await.unwrap();
    }
}

struct Gated {
    inner: Arc<MemoryEngine>,
    gate: Arc<Gate>,
}

impl Engine for Gated {
    fn commit(&self, transactions: &[Transaction]) -> Result<(), EngineError> {
        let mut state = self.gate.state.lock().unwrap();
        state.1.push(transactions.len());
        self.gate.moved.notify_all();
        let (mut state, late) =
            self.gate.moved.wait_timeout_while(state, DEADLINE, |(allowed, _)| *allowed == 0).unwrap();
        assert!(!late.timed_out());
        state.0 -= 1;
        drop(state);
        self.inner.commit(transactions)
    }
    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.get(pg, key)
    }
    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<(), EngineError> {
        self.inner.with_view(scope, read)
    }

    fn held_bytes(&self) -> Result<u64, EngineError> {
        self.inner.held_bytes()
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        self.inner.usage()
    }
}

fn gated(limits: Limits) -> (GroupCommit, Arc<MemoryEngine>, Arc<Gate>) {
    let inner = Arc::new(MemoryEngine::new(1 << 20));
    let gate = Arc::new(Gate::default());
    let engine = Arc::new(Gated { inner: Arc::clone(&inner), gate: Arc::clone(&gate) });
    (GroupCommit::threaded(engine, limits, ReadCounter::default()).unwrap(), inner, gate)
}

fn numbered(number: u32) -> Transaction {
    transaction(vec![put(b"last", &number.to_be_bytes()), put(&number.to_be_bytes(), b"")])
}

#[tokio::test]
async fn transactions_that_arrive_during_a_sync_share_the_next_one() {
    let (commit, engine, gate) = gated(Limits::default());
    let first = commit.submit(numbered(0));
    gate.asked(1).await;
    let rest: Vec<_> = (1..=100).map(|number| commit.submit(numbered(number))).collect();
    assert_eq!(commit.waiting(), (100, 100 * 12));
    assert_eq!(engine.get(PG, b"last").unwrap(), None, "nothing is visible before its commit");
    gate.allow(2);
    timeout(DEADLINE, first).await.unwrap().unwrap();
    let outcomes = timeout(DEADLINE, join_all(rest)).await.unwrap();
    assert!(outcomes.iter().all(Result::is_ok));
    assert_eq!(gate.sizes(), [1, 100]);
    assert_eq!(engine.get(PG, b"last").unwrap().unwrap(), 100u32.to_be_bytes()[..], "in the order of submission");
    let stats = Stats { commits: 2, transactions: 101, bytes: 101 * 12, max_batch: 100 };
    assert_eq!(commit.stats(), stats);
    timeout(DEADLINE, commit.close()).await.unwrap();
    assert_eq!(timeout(DEADLINE, commit.submit(numbered(0))).await.unwrap(), Err(CommitError::Closed));
}

/// The tasks of many PGs submit one transaction each, as after a frame from the network.
#[tokio::test]
async fn transactions_of_tasks_that_run_in_one_round_share_a_commit() {
    let (commit, _, gate) = gated(Limits::default());
    gate.allow(u64::MAX);
    // A commit thread that is still awake takes whatever it finds, and no event shows that it has begun to wait. So the
    // round is repeated.
    wait_until_async("a round has one commit", async || {
        let commits_before = gate.sizes().len();
        let tasks = (0..20).map(|number| {
            let commit = commit.clone();
            tokio::spawn(async move {
                let outcome = commit.submit(numbered(number));
                // A thread that each transaction woke would have the time to commit this one alone.
                std::thread::sleep(Duration::from_millis(1));
                outcome.await
            })
        });
        assert!(join_all(tasks).await.into_iter().all(|outcome| outcome.unwrap().is_ok()));
        gate.sizes()[commits_before..] == [20]
    })
    .await;
}

#[tokio::test]
async fn a_failed_commit_poisons_all_that_come_later() {
    let (commit, engine, gate) = gated(Limits::default());
    let failure = EngineError::Io("the disk went".to_owned());
    let fine = commit.submit(numbered(0));
    gate.allow(1);
    timeout(DEADLINE, fine).await.unwrap().unwrap();
    engine.fail_next_commit(failure.clone());
    let doomed = commit.submit(numbered(1));
    gate.asked(2).await;
    let queued = commit.submit(numbered(2));
    gate.allow(5);
    assert_eq!(timeout(DEADLINE, doomed).await.unwrap(), Err(CommitError::Failed(failure.clone())));
    assert_eq!(timeout(DEADLINE, queued).await.unwrap(), Err(CommitError::Poisoned(failure.clone())));
    let poisoned = Err(CommitError::Poisoned(failure.clone()));
    assert_eq!(timeout(DEADLINE, commit.submit(numbered(3))).await.unwrap(), poisoned);
    assert_eq!(commit.ready().await, poisoned);
    assert_eq!(commit.poisoned(), Some(failure));
    assert_eq!(engine.get(PG, b"last").unwrap().unwrap(), 0u32.to_be_bytes()[..], "nothing was written after it");
    timeout(DEADLINE, commit.close()).await.unwrap();
}

#[tokio::test]
async fn i10_a_write_on_a_damaged_block_stops_only_its_pg() {
    let (commit, engine, gate) = gated(Limits::default());
    gate.allow(1);
    timeout(DEADLINE, commit.submit(transaction(vec![write(object(0), 0, &[1; 100])]))).await.unwrap().unwrap();
    assert!(engine.corrupt_block(PG, object(0), 0));
    let first = commit.submit(numbered(1));
    gate.asked(2).await;
    // These transactions share a commit, which must fail: the middle one changes a part of a damaged block.
    let elsewhere = Transaction { pg: OTHER_PG, changes: vec![put(b"k", b"v")] };
    let batch = [
        commit.submit(numbered(2)),
        commit.submit(transaction(vec![write(object(0), 5, b"x"), put(b"torn", b"")])),
        commit.submit(elsewhere.clone()),
        commit.submit(numbered(3)),
    ];
    gate.allow(10);
    timeout(DEADLINE, first).await.unwrap().unwrap();
    let outcomes = timeout(DEADLINE, join_all(batch)).await.unwrap();
    let damaged =
        |outcome: &Result<(), CommitError>| matches!(outcome, Err(CommitError::Damaged(EngineError::Corrupt { .. })));
    assert!(outcomes[0].is_ok() && damaged(&outcomes[1]) && outcomes[2].is_ok() && damaged(&outcomes[3]));
    assert_eq!(engine.get(PG, b"torn").unwrap(), None);
    assert_eq!(engine.get(PG, b"last").unwrap().unwrap(), 2u32.to_be_bytes()[..], "nothing overtook what was refused");
    assert!(damaged(&timeout(DEADLINE, commit.submit(numbered(4))).await.unwrap()));
    timeout(DEADLINE, commit.submit(elsewhere)).await.unwrap().unwrap();
    // A write of the whole block repairs it.
    commit.heal(PG);
    timeout(DEADLINE, commit.submit(transaction(vec![write(object(0), 0, &[2; 100])]))).await.unwrap().unwrap();
    assert_eq!(engine.read(PG, object(0), 0, 100).unwrap(), [2; 100][..]);
    assert_eq!(commit.poisoned(), None);
}

#[tokio::test]
async fn an_invalid_transaction_does_not_affect_others() {
    let (commit, _, gate) = gated(Limits::default());
    gate.allow(10);
    let invalid = commit.submit(transaction(vec![put(&[0; 100_000], b"")]));
    assert!(matches!(timeout(DEADLINE, invalid).await.unwrap(), Err(CommitError::Invalid(_))));
    timeout(DEADLINE, commit.submit(numbered(1))).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_full_queue_delays_callers_and_then_refuses_transactions() {
    let limits = Limits { queue_transactions: 2, batch_transactions: 3, ..Limits::default() };
    let (commit, _, gate) = gated(limits);
    let first = commit.submit(numbered(0));
    gate.asked(1).await;
    let waiting: Vec<_> = (1..=8).map(|number| commit.submit(numbered(number))).collect();
    assert_eq!(timeout(DEADLINE, commit.submit(numbered(9))).await.unwrap(), Err(CommitError::Busy));
    let ready = tokio::spawn({
        let commit = commit.clone();
        async move { commit.ready().await }
    });
    tokio::task::yield_now().await;
    assert!(!ready.is_finished());
    gate.allow(4);
    timeout(DEADLINE, ready).await.unwrap().unwrap().unwrap();
    timeout(DEADLINE, first).await.unwrap().unwrap();
    assert!(timeout(DEADLINE, join_all(waiting)).await.unwrap().iter().all(Result::is_ok));
    assert_eq!(gate.sizes(), [1, 3, 3, 2], "a batch is bounded");
    // No later transaction of the PG is applied without the refused one (R25). Other PGs continue.
    assert!(!commit.is_over_limit());
    assert_eq!(timeout(DEADLINE, commit.submit(numbered(10))).await.unwrap(), Err(CommitError::Busy));
    let mut other = numbered(11);
    other.pg.index += 1;
    gate.allow(1);
    assert_eq!(timeout(DEADLINE, commit.submit(other)).await.unwrap(), Ok(()));
}

#[tokio::test]
async fn r57_a_full_queue_still_takes_the_saved_map() {
    let (commit, _, gate) = gated(Limits { queue_transactions: 2, ..Limits::default() });
    let _first = commit.submit(numbered(0));
    gate.asked(1).await;
    let _waiting: Vec<_> = (1..=9).map(|number| commit.submit(numbered(number))).collect();
    let mut map = numbered(10);
    map.pg = pando_proto::PgId { pool: pando_proto::PoolId(0), index: 0 };
    let saving = commit.submit(map);
    gate.allow(10);
    assert_eq!(timeout(DEADLINE, saving).await.unwrap(), Ok(()));
}

#[tokio::test]
async fn waiting_transactions_are_committed_before_the_end() {
    let (commit, engine, gate) = gated(Limits::default());
    let first = commit.submit(numbered(0));
    gate.asked(1).await;
    let second = commit.submit(numbered(1));
    drop(commit);
    gate.allow(2);
    timeout(DEADLINE, async { (first.await.unwrap(), second.await.unwrap()) }).await.unwrap();
    assert_eq!(engine.get(PG, b"last").unwrap().unwrap(), 1u32.to_be_bytes()[..]);
}

/// A group commit that ends while its disk is full must not write a later change without the one that found no space.
#[tokio::test]
async fn i1_no_later_transaction_is_written_after_one_that_found_no_space() {
    let (commit, engine, gate) = gated(Limits::default());
    engine.fail_next_commit(EngineError::Full);
    let large = commit.submit(numbered(1));
    gate.asked(1).await;
    let later = commit.submit(numbered(2));
    gate.allow(1);
    timeout(DEADLINE, async {
        while !commit.is_full() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .unwrap();
    engine.fail_next_commit(EngineError::Full);
    let closing = tokio::spawn(async move { commit.close().await });
    tokio::task::yield_now().await;
    gate.allow(100);
    timeout(DEADLINE, closing).await.unwrap().unwrap();
    assert!(timeout(DEADLINE, large).await.unwrap().is_err() && timeout(DEADLINE, later).await.unwrap().is_err());
    assert_eq!(engine.get(PG, b"last").unwrap(), None);
}

/// Returns a group commit whose disk is full with an object of `OTHER_PG`.
async fn filled() -> (GroupCommit, Arc<MemoryEngine>) {
    let engine = Arc::new(MemoryEngine::new(1 << 20));
    let commit = GroupCommit::inline(Arc::clone(&engine) as Arc<dyn Engine>, Duration::from_millis(1));
    commit.submit(Transaction { pg: OTHER_PG, changes: vec![write(object(1), 0, &vec![7; 1 << 20])] }).await.unwrap();
    (commit, engine)
}

fn delete_in(pg: PgId) -> Transaction {
    Transaction { pg, changes: vec![Change::Delete { key: Bytes::from_static(b"last") }] }
}

#[tokio::test(start_paused = true)]
async fn i9_only_its_own_pg_waits_for_a_transaction_that_finds_no_space() {
    let (commit, engine) = filled().await;
    let stalled = join_all([commit.submit(numbered(1)), commit.submit(delete_in(PG))]);
    for _ in 0..3 {
        timeout(DEADLINE, commit.submit(delete_in(OTHER_PG))).await.unwrap().unwrap();
        assert!(commit.is_full());
    }
    let delete = commit.submit(Transaction { pg: OTHER_PG, changes: vec![Change::Forget { object: object(1) }] });
    timeout(DEADLINE, delete).await.unwrap().unwrap();
    assert_eq!(timeout(DEADLINE, stalled).await.unwrap(), [Ok(()), Ok(())]);
    assert!(engine.get(PG, &1u32.to_be_bytes()).unwrap().is_some());
    assert_eq!(engine.get(PG, b"last").unwrap(), None, "the delete has stayed behind the write");
    assert!(!commit.is_full());
}

#[tokio::test(start_paused = true)]
async fn r57_no_transaction_passes_a_saved_map_that_finds_no_space() {
    let (commit, _) = filled().await;
    let _map = commit.submit(Transaction { pg: SAVED_MAP_PG, ..numbered(0) });
    assert!(timeout(Duration::from_secs(5), commit.submit(delete_in(PG))).await.is_err());
}

#[tokio::test]
async fn a_panic_of_the_engine_is_a_failed_commit() {
    let inner = Arc::new(MemoryEngine::new(1 << 20));
    let gate = Arc::new(Gate::default());
    let poison = Arc::clone(&gate);
    // Poisons the mutex in the engine, so that its next commit panics.
    let _ = std::thread::spawn(move || {
        let _held = poison.state.lock().unwrap();
        panic!("on purpose");
    })
    .join();
    let commit =
        GroupCommit::threaded(Arc::new(Gated { inner, gate }), Limits::default(), ReadCounter::default()).unwrap();
    let outcome = timeout(DEADLINE, commit.submit(numbered(0))).await.unwrap();
    assert!(matches!(outcome, Err(CommitError::Failed(EngineError::Io(_)))), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn inline_commits_take_simulated_time_and_share_it() {
    let engine = Arc::new(MemoryEngine::new(1 << 20));
    let commit = GroupCommit::inline(Arc::clone(&engine) as Arc<dyn Engine>, Duration::from_millis(10));
    let start = Instant::now();
    let first = commit.submit(numbered(0));
    tokio::time::sleep(Duration::from_millis(5)).await;
    let rest: Vec<_> = (1..=5).map(|number| commit.submit(numbered(number))).collect();
    assert_eq!(engine.get(PG, b"last").unwrap(), None);
    first.await.unwrap();
    assert_eq!(start.elapsed().as_millis(), 10);
    join_all(rest).await.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    assert_eq!(start.elapsed().as_millis(), 20);
    assert_eq!((commit.stats().commits, commit.stats().max_batch), (2, 5));
    commit.close().await;
    assert_eq!(commit.submit(numbered(6)).await, Err(CommitError::Closed));
    assert_eq!(Arc::strong_count(&engine), 1, "the engine is let go of");
}
