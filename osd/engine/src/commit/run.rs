//! The loop of a [`GroupCommit`](super::GroupCommit), on a thread or on a task.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use super::preparers::Preparation;
use super::{CommitError, GroupState, Outcome, Queue, Waiting};
use crate::{Engine, EngineError, Transaction};

/// The pause between two attempts to write to a full disk.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Objects that the transactions of one commit delete. The commit lists all their blocks in memory.
const MAX_DELETED_OBJECTS: usize = 256;

/// Rounds of the runtime between the first transaction and the commit. In the first round, the tasks that are ready now
/// submit their transactions. In the second round, so do those that wait for data from the network.
const ROUNDS_BEFORE_COMMIT: usize = 2;

/// The outcomes of one commit, with their receivers.
pub(super) struct Outcomes(Vec<(oneshot::Sender<Outcome>, Outcome)>);

impl Outcomes {
    fn deliver(self) {
        for (waiter, outcome) in self.0 {
            // The receiver may be gone.
            let _ = waiter.send(outcome);
        }
    }
}

/// Delivers outcomes on the runtime of the receivers. From the commit thread, each wakeup would cost a system call.
pub(super) async fn deliver_outcomes(mut outcomes: mpsc::UnboundedReceiver<Outcomes>) {
    // The channel holds no more receivers than the queue has had transactions.
    while let Some(outcomes_of_batch) = outcomes.recv().await {
        outcomes_of_batch.deliver();
    }
}

/// Starts commits at the end of a round of the runtime, when transactions wait. If the first transaction woke the commit
/// thread, it would have a commit of its own, and all others would wait for that.
pub(super) async fn start_commits(group: Arc<GroupState>, engine: Weak<dyn Engine>) {
    while !group.lock().closed {
        group.submitted.notified().await;
        for _ in 0..ROUNDS_BEFORE_COMMIT {
            tokio::task::yield_now().await;
        }
        if !commit_in_place(&group, &engine) {
            group.work.notify_one();
        }
    }
}

/// Commits a lone transaction on this thread, if that is allowed. Returns false if the commit thread has work.
fn commit_in_place(group: &GroupState, engine: &Weak<dyn Engine>) -> bool {
    let mut queue = group.lock();
    let is_normal = queue.committing_since.is_none() && !queue.is_full() && !queue.closed;
    let waiting = queue.waiting.len();
    let bytes = queue.bytes;
    if !is_normal || !queue.lone_commits.may_continue(waiting, bytes, group.reads.started()) {
        return false;
    }
    let Some(engine) = engine.upgrade().filter(|engine| !engine.is_busy()) else { return false };
    let Some(batch) = take(&mut queue, group) else { return false };
    queue.committing_since = Some(Instant::now());
    drop(queue);
    let outcomes = commit_alone(group, &*engine, batch);
    drop(engine);
    outcomes.deliver();
    let mut queue = group.lock();
    // The commit thread may end from here on, so the engine was released before.
    queue.committing_since = None;
    queue.waiting.is_empty() && !queue.closed
}

/// The commit thread.
pub(super) fn thread(group: &GroupState, engine: Arc<dyn Engine>, outcomes: &mpsc::UnboundedSender<Outcomes>) {
    loop {
        let mut queue = group.lock();
        if queue.needs_pause() && !queue.closed {
            // Closing the queue ends the pause.
            group.work.wait_for(&mut queue, FULL_RETRY_DELAY);
        }
        let Some(batch) = wait_for_batch(&mut queue, group) else { break };
        queue.committing_since = Some(Instant::now());
        drop(queue);
        let outcomes_of_batch = commit_alone(group, &*engine, batch);
        group.lock().committing_since = None;
        // The runtime delivers the outcomes. If it has ended, this thread does.
        if let Err(mpsc::error::SendError(outcomes_of_batch)) = outcomes.send(outcomes_of_batch) {
            outcomes_of_batch.deliver();
        }
    }
    end(group, engine);
}

/// Returns the next batch, or `None` when a closed queue is empty.
fn wait_for_batch(queue: &mut parking_lot::MutexGuard<'_, Queue>, group: &GroupState) -> Option<Batch> {
    loop {
        // Only one commit runs at a time, and the runtime may be making one in place.
        if queue.committing_since.is_none() {
            let batch = take(queue, group);
            if batch.is_some() || queue.closed && queue.waiting.is_empty() {
                return batch;
            }
        }
        group.work.wait(queue);
    }
}

/// The loop on a task, for simulation.
pub(super) async fn task(group: Arc<GroupState>, engine: Arc<dyn Engine>, sync_latency: Duration) {
    loop {
        let batch = {
            let mut queue = group.lock();
            match take(&mut queue, &group) {
                Some(batch) => Some(batch),
                None if queue.closed => break,
                None => None,
            }
        };
        let Some(batch) = batch else {
            group.submitted.notified().await;
            continue;
        };
        let pause = if group.lock().needs_pause() { FULL_RETRY_DELAY } else { sync_latency };
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let outcomes = commit(&group, &*engine, batch);
        group.lock().committing_bytes = 0;
        outcomes.deliver();
    }
    end(&group, engine);
}

#[derive(Default)]
struct Batch {
    transactions: Vec<Transaction>,
    waiters: Vec<oneshot::Sender<Outcome>>,
    preparations: Vec<Option<Arc<Preparation>>>,
    bytes: usize,
}

/// Takes the next batch: all waiting transactions, up to the limits of a batch, or one on a full disk.
fn take(queue: &mut Queue, group: &GroupState) -> Option<Batch> {
    let mut batch = Batch::default();
    let takes_one = queue.full_disk.as_ref().is_some_and(|disk| !disk.repeats_batch);
    let most = if takes_one { 1 } else { group.limits.batch_transactions.max(1) };
    let mut deleted_objects = 0;
    // A transaction that is being prepared stays in the queue, with all later ones of its PG.
    let mut held_pgs = BTreeSet::new();
    let mut held = 0;
    while let Some(next) = queue.waiting.get(held) {
        if held_pgs.contains(&next.transaction.pg) || !next.is_ready() {
            held_pgs.insert(next.transaction.pg);
            held += 1;
            continue;
        }
        deleted_objects += next.transaction.deleted_objects();
        let full = batch.transactions.len() >= most
            || batch.bytes + next.bytes > group.limits.batch_bytes
            || deleted_objects > MAX_DELETED_OBJECTS;
        if full && !batch.transactions.is_empty() {
            break;
        }
        let Some(next) = queue.waiting.remove(held) else { break };
        queue.bytes -= next.bytes;
        batch.bytes += next.bytes;
        batch.transactions.push(next.transaction);
        batch.waiters.push(next.done);
        batch.preparations.push(next.preparation);
    }
    if batch.transactions.is_empty() {
        return None;
    }
    queue.committing_bytes = batch.bytes;
    group.room.notify_waiters();
    Some(batch)
}

/// Makes the only commit that runs, and measures it.
fn commit_alone(group: &GroupState, engine: &dyn Engine, batch: Batch) -> Outcomes {
    let transactions = batch.transactions.len();
    let begun = Instant::now();
    let outcomes = commit(group, engine, batch);
    let time = begun.elapsed();
    if let Some(times) = group.counters.times.get() {
        times.observe(time.as_secs_f64());
    }
    let mut queue = group.lock();
    queue.committing_bytes = 0;
    queue.lone_commits.count(transactions, time, group.reads.started());
    outcomes
}

/// Commits a batch, and returns the outcomes. A batch that waits for space returns to the queue, and has none yet.
fn commit(group: &GroupState, engine: &dyn Engine, mut batch: Batch) -> Outcomes {
    let has_damaged_pg = {
        let queue = group.lock();
        batch.transactions.iter().any(|transaction| queue.damaged.contains_key(&transaction.pg))
    };
    if has_damaged_pg {
        return commit_individually(group, engine, batch);
    }
    match commit_transactions(group, engine, &batch.transactions, &batch.preparations, batch.bytes) {
        // Nothing was written, and the error does not name the transaction that has caused it.
        Err(CommitError::Damaged(_)) => commit_individually(group, engine, batch),
        Err(CommitError::Failed(EngineError::Full)) if requeue(group, engine, &mut batch) => Outcomes(Vec::new()),
        outcome => Outcomes(batch.waiters.into_iter().map(|waiter| (waiter, outcome.clone())).collect()),
    }
}

/// Commits the transactions one by one, because one of them builds on a damaged block. So the others are not affected.
fn commit_individually(group: &GroupState, engine: &dyn Engine, mut batch: Batch) -> Outcomes {
    let mut done = Vec::new();
    while let Some(transaction) = batch.transactions.first() {
        let pg = transaction.pg;
        let bytes = transaction.bytes();
        let known = group.lock().damaged.get(&pg).cloned();
        let outcome = match known {
            Some(error) => Err(CommitError::Damaged(error)),
            None => {
                commit_transactions(group, engine, std::slice::from_ref(transaction), &batch.preparations[..1], bytes)
            }
        };
        if outcome == Err(CommitError::Failed(EngineError::Full)) && requeue(group, engine, &mut batch) {
            break;
        }
        if let Err(CommitError::Damaged(error)) = &outcome {
            group.lock().damaged.insert(pg, error.clone());
        }
        batch.transactions.remove(0);
        batch.preparations.remove(0);
        done.push((batch.waiters.remove(0), outcome));
    }
    Outcomes(done)
}

/// Puts a batch back into the queue, because the disk is full. Returns false if the queue is closed, so that
/// nobody will repeat the batch. Then no later transaction may be written either, because its placement group would
/// lack the earlier one (I1, R46).
fn requeue(group: &GroupState, engine: &dyn Engine, batch: &mut Batch) -> bool {
    // An engine that has to be opened again may have written the batch.
    let may_be_on_disk = engine.needs_reopening();
    let mut queue = group.lock();
    if queue.closed {
        queue.poisoned.get_or_insert(EngineError::Full);
        return false;
    }
    if !queue.is_full() {
        tracing::warn!("the disk is full: writes wait until there is space, reads continue");
        group.room.notify_waiters();
    }
    let transactions = batch.transactions.len();
    // The last transaction returns first, so that the queue has its old order.
    for ((transaction, done), preparation) in
        batch.transactions.drain(..).zip(batch.waiters.drain(..)).zip(batch.preparations.drain(..)).rev()
    {
        let bytes = transaction.bytes();
        queue.bytes += bytes;
        queue.waiting.push_front(Waiting { transaction, bytes, done, preparation });
    }
    let Queue { full_disk, waiting, .. } = &mut *queue;
    full_disk.get_or_insert_default().note_refusal(waiting, transactions, may_be_on_disk);
    true
}

/// Makes one commit of the engine. `Damaged` means that nothing was done, and the queue continues.
fn commit_transactions(
    group: &GroupState,
    engine: &dyn Engine,
    transactions: &[Transaction],
    preparations: &[Option<Arc<Preparation>>],
    bytes: usize,
) -> Outcome {
    if let Some(error) = group.lock().poisoned.clone() {
        return Err(CommitError::Poisoned(error));
    }
    let prepared = || preparations.iter().map(|preparation| preparation.as_ref()?.result.get());
    let commit = || {
        transactions.iter().zip(prepared()).try_for_each(|(transaction, prepared)| transaction.verify(prepared))?;
        engine.commit_prepared(transactions, &Vec::from_iter(prepared().flatten()))
    };
    // A panic of the engine is a failed commit, so that the waiting callers get an error.
    let result = catch_unwind(AssertUnwindSafe(commit))
        .unwrap_or_else(|_| Err(EngineError::Io("the storage engine panicked".to_owned())));
    match result {
        Ok(()) => {
            let mut queue = group.lock();
            let Queue { full_disk, waiting, .. } = &mut *queue;
            if let Some(disk) = full_disk
                && !disk.note_commit(transactions.iter().map(|transaction| transaction.pg), waiting)
            {
                *full_disk = None;
                tracing::info!("the disk has space again: writes continue");
            }
            drop(queue);
            count(group, transactions.len() as u64, bytes as u64);
            Ok(())
        }
        Err(EngineError::Full) => Err(CommitError::Failed(EngineError::Full)),
        Err(error @ (EngineError::Corrupt { .. } | EngineError::Invalid(_))) => Err(CommitError::Damaged(error)),
        // After any other error, the content of the disk is unknown. A later commit could build on a lost one.
        Err(error) => {
            if error != EngineError::Closed {
                tracing::error!(%error, transactions = transactions.len(), "commit failed: nothing more is written");
            }
            group.lock().poisoned = Some(error.clone());
            group.room.notify_waiters();
            Err(CommitError::Failed(error))
        }
    }
}

fn count(group: &GroupState, transactions: u64, bytes: u64) {
    let counters = &group.counters;
    counters.commits.fetch_add(1, Ordering::Relaxed);
    counters.transactions.fetch_add(transactions, Ordering::Relaxed);
    counters.bytes.fetch_add(bytes, Ordering::Relaxed);
    counters.max_batch.fetch_max(transactions, Ordering::Relaxed);
}

fn end(group: &GroupState, engine: Arc<dyn Engine>) {
    drop(engine);
    group.lock().ended = true;
    group.room.notify_waiters();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r181_only_its_own_pg_waits_for_the_preparation_of_a_transaction() {
        let group = GroupState::new(Default::default(), Default::default());
        let mut queue = group.lock();
        let unfinished = Arc::<Preparation>::default();
        for (bytes, index, preparation) in
            [(1, 1, None), (2, 1, Some(unfinished.clone())), (4, 2, None), (8, 1, None), (16, 2, None)]
        {
            let transaction =
                Transaction { pg: pando_proto::PgId { index, ..crate::SAVED_MAP_PG }, changes: Vec::new() };
            queue.bytes += bytes;
            queue.waiting.push_back(Waiting { transaction, bytes, done: oneshot::channel().0, preparation });
        }
        let mut next = || take(&mut queue, &group).map(|batch| batch.bytes);
        assert_eq!([next(), next()], [Some(1 + 4 + 16), None]);
        unfinished.result.set(Default::default()).unwrap();
        assert_eq!([next(), next()], [Some(2 + 8), None]);
    }
}
