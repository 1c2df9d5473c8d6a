//! Replies that wait until everything that they reveal is durable (I2, R6), and replies that leave with this turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::pipeline::CompletedRef;
use pando_proto::mds::OperationResult;
use pando_proto::{ClientId, Error, Ino, Reason};
use pando_rpc::Clock;
use prost::Message as _;

use super::job::{Job, ReplyTo};
use crate::dedup::Dedup;
use crate::results::{error_of, error_result};
use crate::subtree::store::commits::Commits;
use crate::trace::{Cause, Trace};

/// Largest number of waiting traces without a reply (I8). Further ones are counted without their wait for the commit.
const MAX_WAITING_TRACES: usize = 16 << 10;

/// The result of an operation, on its way to the client.
pub(in crate::subtree) struct Reply {
    to: ReplyTo,
    client: ClientId,
    request: u64,
    result: OperationResult,
    /// Batches that must be durable before the reply leaves.
    reads: Reads,
    /// Stored for repetitions of the request (R9).
    remember: Option<Remember>,
    /// Objects of this inode must be truncated before the reply leaves.
    after_truncate: Option<Ino>,
    /// The dedup table has the request as running.
    is_tracked: bool,
    /// The reply answers a change, not a read.
    is_change: bool,
    /// Encoded size of the result.
    bytes: usize,
    /// The trace is set for the request of a client.
    trace: Option<Trace>,
}

/// The encoded result of a request, stored for repetitions of it (R9).
pub(in crate::subtree) struct Remember {
    pub result: Bytes,
    /// The `q/` record that contains the result, if the request changed something durable.
    pub reference: Option<CompletedRef>,
}

impl Reply {
    /// A reply that leaves when `reads` are durable.
    pub fn new(job: Job, result: OperationResult, reads: Reads, remember: Option<Remember>) -> Self {
        let trace = job.trace(&result);
        let Job { to, client, request, is_tracked, .. } = job;
        let bytes = result.encoded_len();
        Self {
            to,
            client,
            request,
            result,
            reads,
            remember,
            after_truncate: None,
            is_tracked,
            is_change: false,
            bytes,
            trace,
        }
    }

    /// Makes this the reply to a change. It also waits until the objects of `after_truncate` are truncated.
    pub fn of_change(self, after_truncate: Option<Ino>) -> Self {
        Self { after_truncate, is_change: true, ..self }
    }

    /// The reply cannot leave at once: copies of the request attach to it from now on (R9).
    fn track(&mut self, dedup: &mut Dedup) {
        if let (ReplyTo::Stream(connection), false) = (&self.to, self.is_tracked) {
            dedup.running(self.client, self.request, connection);
            self.is_tracked = true;
        }
    }
}

struct ReadyReply {
    to: ReplyTo,
    request: u64,
    result: OperationResult,
    bytes: usize,
}

/// All replies of a subtree that have not left yet.
pub(in crate::subtree) struct Replies {
    /// The clock for the traces.
    clock: Arc<dyn Clock>,
    /// Traces of requests whose answers wait in a lease stream, by the batch that they wait for.
    waiting_traces: BTreeMap<BatchId, Vec<Trace>>,
    waiting_trace_count: usize,
    /// Traces of the requests that are answered in this turn.
    ready_traces: Vec<Trace>,
    by_batch: BTreeMap<BatchId, Vec<Reply>>,
    by_truncate: BTreeMap<Ino, Vec<Reply>>,
    waiting_bytes: usize,
    /// Replies that leave at the end of this turn.
    ready: Vec<ReadyReply>,
    ready_bytes: usize,
}

impl Replies {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            waiting_traces: BTreeMap::new(),
            waiting_trace_count: 0,
            ready_traces: Vec::new(),
            by_batch: BTreeMap::new(),
            by_truncate: BTreeMap::new(),
            waiting_bytes: 0,
            ready: Vec::new(),
            ready_bytes: 0,
        }
    }

    /// Adds the trace of a request whose answer takes another way. `batch` is not durable yet, and delays that answer.
    pub fn add_trace(&mut self, mut trace: Trace, batch: Option<BatchId>) {
        let Some(batch) = batch.filter(|_| self.waiting_trace_count < MAX_WAITING_TRACES) else {
            return self.ready_traces.push(trace);
        };
        trace.stopwatch.switch(Cause::Commit, self.clock.boottime());
        self.waiting_traces.entry(batch).or_default().push(trace);
        self.waiting_trace_count += 1;
    }

    /// Removes the traces of the requests that were answered.
    pub fn take_traces(&mut self) -> impl Iterator<Item = Trace> {
        self.ready_traces.drain(..)
    }

    /// Bytes of all replies that have not left yet.
    pub fn bytes(&self) -> usize {
        self.waiting_bytes + self.ready_bytes
    }

    /// Bytes of the replies that leave at the end of this turn.
    pub fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Keeps a reply until it may leave.
    pub fn add(&mut self, mut reply: Reply, dedup: &mut Dedup, commits: &mut Commits) {
        let (waiting, cause) = if let Some(batch) = commits.first_undurable(&reply.reads) {
            (self.by_batch.entry(batch).or_default(), Cause::Commit)
        } else if let Some(ino) = reply.after_truncate {
            (self.by_truncate.entry(ino).or_default(), Cause::Other)
        } else {
            return self.release(reply, dedup, commits);
        };
        if let Some(trace) = &mut reply.trace {
            trace.stopwatch.switch(cause, self.clock.boottime());
        }
        reply.track(dedup);
        self.waiting_bytes += reply.bytes;
        waiting.push(reply);
    }

    fn release(&mut self, mut reply: Reply, dedup: &mut Dedup, commits: &mut Commits) {
        if let ReplyTo::Stream(_) = reply.to {
            let newest_connection = match reply.remember {
                Some(Remember { result, reference }) => {
                    let newest = dedup.complete(reply.client, reply.request, result, reference);
                    if let (None, Some(reference)) = (&newest, reference)
                        && !dedup.knows(reply.client)
                    {
                        // The session has ended: nobody can repeat the request (R9).
                        commits.forget(reference);
                    }
                    newest
                }
                None if reply.is_tracked => dedup.finished(reply.client, reply.request),
                None => None,
            };
            if let Some(newest) = newest_connection {
                reply.to = ReplyTo::Stream(newest);
            }
        }
        let Reply { to, request, result, bytes, trace, .. } = reply;
        if let Some(trace) = trace {
            self.ready_traces.push(trace);
        }
        self.ready_bytes += bytes;
        self.ready.push(ReadyReply { to, request, result, bytes });
    }

    /// Continues with the replies that waited for a batch.
    pub fn batch_is_durable(&mut self, batch: BatchId, dedup: &mut Dedup, commits: &mut Commits) {
        if let Some(traces) = self.waiting_traces.remove(&batch) {
            self.waiting_trace_count -= traces.len();
            self.ready_traces.extend(traces);
        }
        for reply in self.by_batch.remove(&batch).unwrap_or_default() {
            self.waiting_bytes -= reply.bytes;
            self.add(reply, dedup, commits);
        }
    }

    /// Continues with the replies that waited until objects were truncated.
    pub fn objects_are_truncated(&mut self, ino: Ino, dedup: &mut Dedup, commits: &mut Commits) {
        for mut reply in self.by_truncate.remove(&ino).unwrap_or_default() {
            self.waiting_bytes -= reply.bytes;
            reply.after_truncate = None;
            self.add(reply, dedup, commits);
        }
    }

    /// Adds an answer that reveals nothing, and so need not wait.
    pub fn add_ready(&mut self, to: ReplyTo, request: u64, result: OperationResult) {
        let bytes = result.encoded_len();
        self.ready_bytes += bytes;
        self.ready.push(ReadyReply { to, request, result, bytes });
    }

    /// True if replies leave at the end of this turn.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Sends the replies of this turn. Without a lease (R13) the clients get an error instead, and try again.
    pub fn send(&mut self, has_lease: bool) {
        self.ready_bytes = 0;
        for mut ready in self.ready.drain(..) {
            if !has_lease {
                ready.result = error_result(&no_lease());
                ready.bytes = ready.result.encoded_len();
            }
            deliver(ready);
        }
    }

    /// Refuses all replies that wait, because the actor ends. Changes of the batches `refused` get `reason`, all others
    /// `retry`: a request whose objects are being truncated is durable, and its repetition is answered from `q/`.
    ///
    /// A unary change has no such record, so it must not be repeated. It gets no reply, which says that its outcome is unknown.
    pub fn refuse_all(
        &mut self,
        refused: &BTreeSet<BatchId>,
        reason: &OperationResult,
        retry: &OperationResult,
        dedup: &mut Dedup,
    ) {
        let waiting = self.by_batch.values_mut().chain(self.by_truncate.values_mut()).flatten();
        self.ready_traces.extend(waiting.filter_map(|reply| reply.trace.take()));
        let of_batches = std::mem::take(&mut self.by_batch).into_iter();
        let of_batches = of_batches.map(|(batch, replies)| (refused.contains(&batch), replies));
        let of_truncates = std::mem::take(&mut self.by_truncate).into_values().map(|replies| (false, replies));
        for (is_refused, replies) in of_batches.chain(of_truncates) {
            for reply in replies {
                if reply.is_change && is_refused {
                    refuse(reply.to, reply.client, reply.request, reason.clone(), dedup);
                } else if !reply.is_change || !matches!(reply.to, ReplyTo::Unary(_)) {
                    refuse(reply.to, reply.client, reply.request, retry.clone(), dedup);
                }
            }
        }
        self.waiting_bytes = 0;
    }
}

/// Answers a request of an actor that ends, on the newest connection of its session.
pub(in crate::subtree) fn refuse(
    to: ReplyTo,
    client: ClientId,
    request: u64,
    result: OperationResult,
    dedup: &mut Dedup,
) {
    let to = match to {
        ReplyTo::Stream(connection) => {
            let newest: Option<Arc<_>> = dedup.finished(client, request);
            ReplyTo::Stream(newest.unwrap_or(connection))
        }
        other => other,
    };
    let bytes = result.encoded_len();
    deliver(ReadyReply { to, request, result, bytes });
}

fn deliver(ready: ReadyReply) {
    let ReadyReply { to, request, result, bytes } = ready;
    match to {
        ReplyTo::Stream(connection) => connection.reply(request, result, bytes),
        // The caller may have gone away.
        ReplyTo::Unary(reply) => drop(reply.send(result)),
        ReplyTo::Finder(reply) => drop(reply.send(Err(error_of(result)))),
        ReplyTo::Preparer(reply) => drop(reply.send(Err(error_of(result)))),
        ReplyTo::Nobody => {}
    }
}

fn no_lease() -> Error {
    Error::new(Reason::Unavailable, "this rank has no lease from the mons at the moment")
}
