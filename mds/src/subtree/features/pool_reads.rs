//! Operations whose answers come from the map, or from records that no cache holds. The namespace finds the directory, and checks the
//! permissions. A task then reads the pool, and completes the answer.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use pando_mds_core::api::{BatchId, Reads, Task};
use pando_mds_core::clones::read_clones;
use pando_mds_core::expiry::complete_answer;
use pando_mds_core::snapshots::PathRead;
use pando_mds_core::trash::PassedWays;
use pando_proto::mds::OperationResult;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::{Error, Reason};
use tokio::sync::{Semaphore, oneshot};

use super::expiry::RuleChange;
use crate::backends::Io;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::overloaded;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::messages::Event;
use crate::trace::Cause;

/// Answers that one subtree reads at the same time (I8).
const MAX_POOL_READS: usize = 8;
/// Lists of changes take long, and so have limits of their own (R145).
const MAX_CHANGE_LISTS: usize = 2;
const CHANGE_LIST_TIMEOUT: Duration = Duration::from_secs(120);

/// The order and the limit of these reads.
pub(in crate::subtree) struct PoolReads {
    permits: Rc<Semaphore>,
    list_permits: Rc<Semaphore>,
    /// Set by the first read of the trash.
    trash_ways: OnceCell<Rc<RefCell<PassedWays>>>,
    /// Reads that begin when all batches up to this one are settled, in the order of the batches.
    waiting: VecDeque<(BatchId, oneshot::Sender<()>)>,
}

impl PoolReads {
    pub fn new() -> Self {
        Self {
            permits: Rc::new(Semaphore::new(MAX_POOL_READS)),
            list_permits: Rc::new(Semaphore::new(MAX_CHANGE_LISTS)),
            trash_ways: OnceCell::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Lets a read wait until few enough others run.
    pub fn limited<F: Future>(&self, reading: F) -> impl Future<Output = F::Output> + use<F> {
        let permits = Rc::clone(&self.permits);
        async move {
            let _permit = permits.acquire().await;
            reading.await
        }
    }

    /// Runs a list of changes within its limits. The list reads all shards. If one of them is away or damaged, the answer is
    /// incomplete, because a walk may need nothing of that shard.
    pub fn list_changes<F: Future<Output = Result<Reply, Error>>>(
        &self,
        listing: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let permits = Rc::clone(&self.list_permits);
        async move {
            let limited = async {
                let _permit = permits.acquire().await;
                listing.await
            };
            match tokio::time::timeout(CHANGE_LIST_TIMEOUT, limited).await {
                Ok(Err(Error { reason: Reason::Corrupt, .. })) | Err(_) => Ok(Reply::ListChanges(<_>::default())),
                Ok(outcome) => outcome,
            }
        }
    }

    /// Waits until all batches up to `newest` are settled.
    pub fn settled(&mut self, newest: Option<BatchId>) -> impl Future<Output = ()> + use<> {
        let (sender, settled) = oneshot::channel();
        if let Some(batch) = newest {
            self.waiting.push_back((batch, sender));
        }
        // The wait ends when the sender is dropped.
        async move { drop(settled.await) }
    }

    /// Lets a read wait until all batches up to `newest` are settled, and then as [`Self::limited`] does.
    fn after<F: Future>(&mut self, newest: Option<BatchId>, reading: F) -> impl Future<Output = F::Output> + use<F> {
        let settling = self.settled(newest);
        let reading = self.limited(reading);
        async move {
            settling.await;
            reading.await
        }
    }

    /// Lets the reads begin whose batches are settled. `oldest` is the first batch that is not.
    pub fn resume(&mut self, oldest: Option<BatchId>) {
        let due = self.waiting.partition_point(|(batch, _)| oldest.is_none_or(|oldest| *batch < oldest));
        self.waiting.drain(..due);
    }
}

impl Subtree {
    /// Parks a job until its task has the answer. The answer leaves when `reads` are durable.
    pub(in crate::subtree) fn continue_with(&mut self, job: Job, task: Task, reads: Reads) {
        // R16: a route that is given during a change of routes would outlast that change.
        if let Task::ReadSnapshot(path) | Task::ListTree(path, _) = &task
            && job.wants_snapshot_route
            && self.route_change.is_none()
            && let Some(route) = path.route(&self.view.map)
        {
            self.release_job(&job);
            let result = OperationResult { result: Some(Reply::SnapshotRoute(route)) };
            return self.reply_when_durable(job, result, reads, None);
        }
        let (reader, map) = (self.reader_for(&job), self.deps.maps.current());
        // The pool has to show each change that was answered before, also in the further shards of its batch (R5).
        let newest = self.commits.unsettled().map(|(_, newest)| newest);
        let limits = &mut self.pool_reads;
        let answering: Io<Reply> = match task {
            Task::ReadSnapshot(path) => {
                Box::pin(limits.limited(async move { reader.answer(PathRead::new(path, map)).await }))
            }
            Task::ListChanges(path) => {
                Box::pin(limits.list_changes(async move { reader.answer(PathRead::new(path, map)).await }))
            }
            Task::ListTree(path, awaits_index) => {
                let deps = Rc::clone(&self.deps);
                let read = PathRead::new(path, map);
                Box::pin(limits.limited(async move { reader.list_tree(&deps, read, awaits_index).await }))
            }
            Task::ListSnapshots => self.list_snapshots(reader),
            Task::ChangeSnapshots(change) => self.change_snapshots(&job, change),
            Task::ListClones(request, dir) => Box::pin(limits.limited(async move {
                reader.run(|context| read_clones(context, &request, dir)).await.map(Reply::ListClones)
            })),
            Task::ReadUsage(read) => {
                Box::pin(limits.after(newest, async move { reader.run(|it| read.run(it)).await.map(Reply::GetUsage) }))
            }
            Task::ReadTrash(read) => {
                let ways = Rc::clone(limits.trash_ways.get_or_init(Rc::default));
                Box::pin(limits.after(newest, async move {
                    reader.run(|context| read.run(context, &mut ways.borrow_mut())).await.map(Reply::ReadTrash)
                }))
            }
            Task::GetExpiry(dir) => {
                let answer = complete_answer(&map, &self.namespace, dir, self.own.epoch, self.now);
                Box::pin(async move { Ok(Reply::GetExpiry(answer)) })
            }
            Task::SetExpiry(request, dir) => {
                let change = RuleChange { request, dir, own: self.own, author: self.view.user_of(&job) };
                Box::pin(change.run(self.splitter.clone()))
            }
        };
        if let Some(id) = self.park_for_task(job) {
            self.tasks.spawn(async move { Event::PoolRead(id, Box::new(answering.await), reads) });
        }
    }

    /// Parks a job, and returns the number by which a task resumes it. Refuses the job if too many wait.
    pub(in crate::subtree) fn park_for_task(&mut self, mut job: Job) -> Option<u64> {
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
    pub(in crate::subtree) fn pool_read_ended(&mut self, job: u64, reply: Result<Reply, Error>, reads: Reads) {
        let Some(job) = self.jobs.resume(job) else { return };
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
