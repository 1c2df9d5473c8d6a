//! Operations whose answers come from records that no cache holds. The namespace finds the directory, and checks the
//! permissions. A task then reads the pool, and completes the answer.

use std::sync::Arc;

use pando_mds_core::api::{Done, Reads};
use pando_proto::Error;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Operation, OperationResult};

use super::actor::Subtree;
use super::errors::overloaded;
use super::job::{Job, Work};
use super::messages::Event;
use crate::backends::Io;
use crate::trace::Cause;

/// Answers that one subtree reads at the same time (I8).
pub(super) const MAX_POOL_READS: usize = 4;

impl Subtree {
    /// Begins the reads that an answer still needs. Returns the job if its answer is complete.
    pub(super) fn read_pool_for(&mut self, mut job: Job, done: &Done) -> Option<Job> {
        let (Work::Operation(Operation { op: Some(op) }), Ok(result)) = (&job.work, &done.result) else {
            return Some(job);
        };
        let reading: Io<Reply> = match (op, &result.result) {
            (Op::GetUsage(request), Some(Reply::GetUsage(found))) => self.read_usage(request.clone(), found.clone()),
            _ => return Some(job),
        };
        if self.jobs.is_full(&job) {
            self.fail(job, overloaded("too many operations wait for records"));
            return None;
        }
        self.track(&mut job);
        let id = job.id;
        self.jobs.park(job, Cause::Fetch);
        let permits = Arc::clone(&self.pool_reads);
        let reads = done.reads.clone();
        self.spawn(async move {
            let _permit = permits.acquire().await;
            Event::PoolRead(id, Box::new(reading.await), reads)
        });
        None
    }

    /// Answers a job whose reads have ended, when the batches that it has seen are durable.
    pub(super) fn pool_read_ended(&mut self, job: u64, reply: Result<Reply, Error>, reads: Reads) {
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
