//! Operations whose answers come from records that no cache holds. The namespace finds the directory, and checks the
//! permissions. A task then reads the pool, and completes the answer.

use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{BatchId, Done, Reads};
use pando_mds_core::records::Key;
use pando_proto::mds::OperationResult;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::{Epoch, Error, ShardId};
use tokio::sync::{Semaphore, oneshot};

use super::actor::Subtree;
use super::errors::overloaded;
use super::job::Job;
use super::messages::Event;
use super::trash_reads::{PassedWays, TrashRead};
use super::usage_reads::read_usage;
use crate::backends::{Io, Records};
use crate::ownership::Ownership;
use crate::permit::Permit;
use crate::trace::Cause;

/// Answers that one subtree reads at the same time (I8).
const MAX_POOL_READS: usize = 8;

/// Keys in one call to the pool.
const MAX_KEYS: usize = 256;

/// Returns the values of keys in any shards, in the same order.
pub(crate) async fn get_all(
    records: &dyn Records,
    keys: impl Iterator<Item = Key>,
) -> Result<Vec<Option<Bytes>>, Error> {
    let mut by_shard = BTreeMap::<ShardId, Vec<(usize, Bytes)>>::new();
    let mut values = Vec::new();
    for key in keys {
        by_shard.entry(key.shard()).or_default().push((values.len(), key.encode()));
        values.push(None);
    }
    let calls = by_shard.iter().flat_map(|(shard, keys)| keys.chunks(MAX_KEYS).map(|keys| (*shard, keys)));
    let calls = calls.map(|(shard, keys)| records.get(shard, keys.iter().map(|(_, key)| key.clone()).collect()));
    let found = try_join_all(calls).await?.into_iter().flatten();
    for ((at, _), value) in by_shard.values().flatten().zip(found) {
        values[*at] = value;
    }
    Ok(values)
}

/// The order and the limit of these reads.
pub(super) struct PoolReads {
    permits: Rc<Semaphore>,
    /// Set by the first read of the trash.
    trash_ways: OnceCell<Rc<PassedWays>>,
    /// Reads that begin when all batches up to this one are settled, in the order of the batches.
    waiting: VecDeque<(BatchId, oneshot::Sender<()>)>,
}

impl PoolReads {
    pub fn new() -> Self {
        Self { permits: Rc::new(Semaphore::new(MAX_POOL_READS)), trash_ways: OnceCell::new(), waiting: VecDeque::new() }
    }

    /// Lets a read wait until few enough others run.
    pub fn limited<F: Future>(&self, reading: F) -> impl Future<Output = F::Output> + use<F> {
        let permits = Rc::clone(&self.permits);
        async move {
            let _permit = permits.acquire().await;
            reading.await
        }
    }

    /// Lets a read wait until all batches up to `newest` are settled, and then as [`Self::limited`] does.
    fn after<F: Future>(&mut self, newest: Option<BatchId>, reading: F) -> impl Future<Output = F::Output> + use<F> {
        let (sender, settled) = oneshot::channel();
        if let Some(batch) = newest {
            self.waiting.push_back((batch, sender));
        }
        let reading = self.limited(reading);
        async move {
            // The wait ends when the sender is dropped.
            let _ = settled.await;
            reading.await
        }
    }

    /// Lets the reads begin whose batches are settled. `oldest` is the first batch that is not.
    pub fn resume(&mut self, oldest: Option<BatchId>) {
        let due = self.waiting.partition_point(|(batch, _)| oldest.is_none_or(|oldest| *batch < oldest));
        self.waiting.drain(..due);
    }
}

/// The state of the actor from which the read for one job begins.
pub(super) struct PoolRead {
    pub records: Rc<dyn Records>,
    /// The newest map, because the client may have set a quota or emptied the trash a moment ago (R14).
    pub map: Arc<ClusterMap>,
    pub own: Ownership,
    pub now: i64,
    pub permit: Option<Rc<Permit>>,
    /// The token for objects (R54).
    pub token: Epoch,
}

impl Subtree {
    /// Begins the reads that an answer still needs. Returns the job if its answer is complete.
    pub(super) fn read_pool_for(&mut self, job: Job, done: &Done) -> Option<Job> {
        let (Some(op), Ok(result)) = (job.work.op(), &done.result) else { return Some(job) };
        let read = || PoolRead {
            records: Rc::clone(&self.deps.backends.records),
            map: self.deps.maps.current(),
            own: self.own,
            now: self.now,
            permit: job.permit.clone(),
            token: self.view.token(),
        };
        let reading: Io<Reply> = match (op, &result.result) {
            (Op::GetUsage(request), Some(Reply::GetUsage(found))) => {
                Box::pin(read_usage(read(), request.clone(), found.clone(), self.namespace.counted_usage()))
            }
            (Op::ReadTrash(request), Some(Reply::ReadTrash(found))) => {
                let ways = Rc::clone(self.pool_reads.trash_ways.get_or_init(Rc::default));
                Box::pin(TrashRead { pool: read(), ways, request: request.clone() }.run(found.clone()))
            }
            _ => return Some(job),
        };
        // The pool has to show each change that was answered before, also in the further shards of its batch (R5).
        let reading = self.pool_reads.after(self.commits.unsettled().map(|(_, newest)| newest), reading);
        self.answer_later(job, done.reads.clone(), reading);
        None
    }

    /// Parks a job until a task has its answer. The answer leaves when `reads` are durable.
    pub(super) fn answer_later(
        &mut self,
        job: Job,
        reads: Reads,
        answering: impl Future<Output = Result<Reply, Error>> + 'static,
    ) {
        if let Some(id) = self.park_for_task(job) {
            self.tasks.spawn(async move { Event::PoolRead(id, Box::new(answering.await), reads) });
        }
    }

    /// Parks a job, and returns the number by which a task resumes it. Refuses the job if too many wait.
    pub(super) fn park_for_task(&mut self, mut job: Job) -> Option<u64> {
        if self.jobs.is_full(&job) {
            self.fail(job, overloaded("too many operations wait for records"));
            return None;
        }
        self.track(&mut job);
        let id = job.id;
        self.jobs.park(job, Cause::Fetch);
        Some(id)
    }

    /// Answers a job whose reads have ended, when the batches that it has seen are durable.
    pub(super) fn pool_read_ended(&mut self, job: u64, reply: Result<Reply, Error>, reads: Reads) {
        let Some(job) = self.jobs.resume(job) else { return };
        self.use_newest_map();
        match reply {
            Ok(reply) => {
                self.release_job(&job);
                self.reply_when_durable(job, OperationResult { result: Some(reply) }, reads, None);
            }
            Err(error) => self.fail_when_durable(job, error, reads),
        }
    }
}

#[cfg(test)]
mod tests;
