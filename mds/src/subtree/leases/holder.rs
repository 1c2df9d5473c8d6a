//! State of the sessions that use leases.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::leases::LogInos;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::{LeaseEvent, LogDurable, LogEntry};
use pando_proto::{Epoch, Ino, ShardId};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tonic::Status;

use crate::lease_time::LeaseTime;
use crate::trace::Stopwatch;

/// A session that uses leases in the subtree.
#[derive(Default)]
pub(super) struct Holder {
    /// The number of the newest stream.
    pub stream: u64,
    /// The client knows leases on single files (R28).
    pub takes_file_leases: bool,
    /// The stream to the client. `None` after it has ended.
    pub events: Option<mpsc::Sender<Result<LeaseEvent, Status>>>,
    /// A rank that stops keeps its own lease until all guards are dropped (R32).
    pub stop_guard: Option<watch::Receiver<()>>,
    /// Events that leave in this order, each when its batches are durable (I2, R30).
    pub outbox: VecDeque<(Reads, Event)>,
    /// The number of requests for leases that have no answer yet.
    pub open_acquires: usize,
    /// The time from which the exclusive leases count, unless `time` has a later renewal (R40).
    pub heard: Duration,
    /// The time of the shared leases, and the renewals that pass the actor by (R31).
    pub time: Arc<LeaseTime>,
    /// The recalls without an answer, by id.
    pub recalls: BTreeMap<u64, OpenRecall>,
    /// The rank accepts no more requests. The leases end when the client confirms that, or by time.
    pub is_revoked: bool,
    /// The leases end as soon as the session is fenced (R54). Until then, the rank accepts no new stream.
    pub awaits_fence: bool,
    /// The time of the last warning that a recall takes long.
    pub warned_at: Duration,
    pub log: Log,
}

/// A recall without an answer.
pub(super) struct OpenRecall {
    pub dirs: Vec<Ino>,
    pub keeps_shared: bool,
    pub keeps_copy: bool,
    /// A request needs each of the directories.
    pub is_for_request: bool,
    pub began: Duration,
    /// The time since which something waits for the recall. `None` if only the client has asked for it.
    pub needed_since: Option<Duration>,
    /// Only a freeze waits for it, and that may be given up.
    pub is_for_freeze: bool,
    /// The time at which the leases end without an answer. `None` if one of them is exclusive.
    pub deadline: Option<Duration>,
}

/// The rank's side of a session's log.
#[derive(Default)]
pub(super) struct Log {
    /// The shards with a `w/` record, each with its unused inode numbers. A log without records is closed.
    pub shards: BTreeMap<ShardId, LogInos>,
    /// The position of the last entry that has run.
    pub position: u64,
    /// The batch of the last change. The next change must not become durable earlier (R38).
    pub last_batch: Option<BatchId>,
    /// The entries that have not run.
    pub queue: VecDeque<QueuedEntry>,
    /// The waits of the entry that has run last, and the cause for which the next one has waited since then.
    pub stopwatch: Stopwatch,
    /// The acknowledgements that wait for their batches.
    pub acks: VecDeque<(Reads, LogDurable)>,
    /// A job for the first entry of the queue exists.
    pub has_job: bool,
    /// The first entry of the queue could not run, and is tried again after a pause.
    pub is_paused: bool,
    /// The client may write objects, because the open log has reserved some, or stems from an earlier owner.
    pub may_write_objects: bool,
    /// The last advice about shards that the client was sent (R82).
    pub advice: Option<pando_proto::mds::ShardAdvice>,
}

/// An entry of a log that has not run.
pub(super) struct QueuedEntry {
    pub entry: LogEntry,
    /// The time at which the entry has arrived.
    pub arrival: Duration,
    /// The last entry of a message holds the memory of the message.
    pub memory: Option<OwnedSemaphorePermit>,
}

impl Holder {
    /// Stops accepting requests and renewals. Returns false if that was so before.
    pub fn refuse_requests(&mut self) -> bool {
        self.time.set_terms(None);
        !std::mem::replace(&mut self.is_revoked, true)
    }

    /// Ends the stream to the client, and with it the renewals.
    pub fn end_stream(&mut self) {
        self.time.set_terms(None);
        self.events = None;
    }

    /// Returns the time since which something waits for an exclusive lease of the client.
    pub fn needed_since(&self) -> Option<Duration> {
        self.recalls.values().filter(|it| it.deadline.is_none()).filter_map(|it| it.needed_since).min()
    }

    /// Returns the time of the last sign of life (R40).
    pub fn last_heard(&self) -> Duration {
        self.heard.max(self.time.renewed_at())
    }

    /// Returns the number of events that the client has not received yet.
    pub fn backlog(&self) -> usize {
        self.outbox.len() + self.events.as_ref().map_or(0, |events| events.max_capacity() - events.capacity())
    }

    /// Moves the first acknowledgements to the outbox.
    pub fn queue_acks(&mut self, count: usize) {
        self.outbox.extend(self.log.acks.drain(..count).map(|(reads, ack)| (reads, Event::Durable(ack))));
    }

    /// Sends the events and acknowledgements whose batches are durable. `map_epoch` is that of the rank's newest map.
    pub fn send_durable(&mut self, is_durable: impl Fn(&Reads) -> bool, map_epoch: Epoch) {
        let acks = self.log.acks.iter().take_while(|(reads, _)| is_durable(reads)).count();
        // An acknowledgement must not overtake a grant that was decided before its entry ran (R30).
        self.queue_acks(acks);
        let ready = self.outbox.iter().take_while(|(reads, _)| is_durable(reads)).count();
        for (_, event) in self.outbox.drain(..ready) {
            let event = LeaseEvent { event: Some(event), map_epoch: map_epoch.0 };
            if self.events.take_if(|events| events.try_send(Ok(event)).is_err()).is_some() {
                self.time.set_terms(None);
            }
        }
    }
}
