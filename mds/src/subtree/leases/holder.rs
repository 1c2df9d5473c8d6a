//! State of the sessions that use leases.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::leases::LeaseTable;
use pando_mds_core::pipeline::Pipeline;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::{LeaseEvent, LogDurable, LogEntry, LogRecord};
use pando_proto::{ClientId, Epoch, Ino, ShardId};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tonic::Status;

use super::silent::SilentHolders;

/// The leases of a subtree, and their holders.
#[derive(Default)]
pub(in crate::subtree) struct Leases {
    pub(super) table: LeaseTable,
    pub(super) holders: BTreeMap<ClientId, Holder>,
    /// Sessions that had exclusive leases before the takeover, and have not named them yet. Operations wait (R36).
    pub(super) awaited: BTreeSet<ClientId>,
    /// Sessions whose leases have ended by time. Removed files are kept for them (R33).
    pub silent: SilentHolders,
    /// Holders with events to send or entries to run.
    pub(super) active: BTreeSet<ClientId>,
    /// The id of the last recall.
    pub(super) last_recall: u64,
    /// The time of the takeover.
    restored_at: Duration,
    /// The time at which the running timer was started.
    pub(super) timer_started: Option<Duration>,
}

/// A session that uses leases in the subtree.
#[derive(Default)]
pub(super) struct Holder {
    /// The number of the newest stream.
    pub stream: u64,
    /// The stream to the client. `None` after it has ended.
    pub events: Option<mpsc::Sender<Result<LeaseEvent, Status>>>,
    /// A rank that stops keeps its own lease until all guards are dropped (R32).
    pub stop_guard: Option<watch::Receiver<()>>,
    /// Events that leave in this order, each when its batches are durable (I2, R30).
    pub outbox: VecDeque<(Reads, Event)>,
    /// The number of requests for leases that have no answer yet.
    pub open_acquires: usize,
    /// The time from which the exclusive leases count (R40).
    pub heard: Duration,
    /// The time until which the client may use its shared leases (R31).
    pub shared_until: Duration,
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

/// The party that waits for a recall. A client whose written data wait for space declines it, unless others wait (R61).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecallCause {
    /// The pool is full, or the client wants to give the leases back.
    Nobody,
    /// A request of the holder needs the directory. It fails if the holder declines.
    OwnRequest,
    /// Another session, or the rank itself, needs the directories.
    Others,
}

/// A recall without an answer.
pub(super) struct OpenRecall {
    pub dirs: Vec<Ino>,
    pub keeps_shared: bool,
    pub cause: RecallCause,
    pub began: Duration,
    /// The time since which something waits for the recall. `None` if only the client has asked for it.
    pub needed_since: Option<Duration>,
    /// The time at which the leases end without an answer. `None` if one of them is exclusive.
    pub deadline: Option<Duration>,
}

/// The rank's side of a session's log.
#[derive(Default)]
pub(super) struct Log {
    /// The shards with a `w/` record, each with its unused inode numbers. A log without records is closed.
    pub shards: BTreeMap<ShardId, Range<u64>>,
    /// The position of the last entry that has run.
    pub position: u64,
    /// The batch of the last change. The next change must not become durable earlier (R38).
    pub last_batch: Option<BatchId>,
    /// The entries that have not run. The last entry of a message holds the memory of the message.
    pub queue: VecDeque<(LogEntry, Option<OwnedSemaphorePermit>)>,
    /// The acknowledgements that wait for their batches.
    pub acks: VecDeque<(Reads, LogDurable)>,
    /// A job for the first entry of the queue exists.
    pub has_job: bool,
    /// The first entry of the queue could not run, and is tried again after a pause.
    pub is_paused: bool,
    /// The client may write objects, because the open log has reserved some, or stems from an earlier owner.
    pub may_write_objects: bool,
}

impl Leases {
    /// Creates the state after a takeover, from the `w/` records.
    pub fn restore(records: Vec<(ShardId, ClientId, LogRecord)>, now: Duration) -> Self {
        let mut leases = Self { restored_at: now, ..Self::default() };
        for (shard, client, record) in records {
            let holder = leases.holders.entry(client).or_default();
            holder.heard = now;
            holder.log.may_write_objects = true;
            holder.log.position = holder.log.position.max(record.position);
            holder.log.shards.insert(shard, record.next_ino..record.end_ino);
            leases.awaited.insert(client);
        }
        leases
    }

    /// Returns true if no session has a lease, or may have one from before the takeover.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty() && self.awaited.is_empty()
    }

    /// Returns true if a client may still use leases of which the next owner would not know (R32).
    pub fn outlast(&self, now: Duration) -> bool {
        let has_leases = |client: &ClientId| self.table.dirs_of(*client).next().is_some();
        self.holders.iter().any(|(client, holder)| now < holder.shared_until && has_leases(client))
    }

    /// Returns the holder for which operations have waited longest, and the beginning of that wait.
    pub(super) fn oldest_wait(&self) -> Option<(ClientId, Duration)> {
        let since_takeover = self.awaited.first().map(|client| (*client, self.restored_at));
        let recalled = self.holders.iter().filter_map(|(client, holder)| Some((*client, holder.needed_since()?)));
        recalled.chain(since_takeover).min_by_key(|(_, since)| *since)
    }

    /// Queues an event for a client.
    pub(super) fn send(&mut self, client: ClientId, reads: Reads, event: Event) {
        if let Some(holder) = self.holders.get_mut(&client).filter(|holder| holder.events.is_some()) {
            holder.outbox.push_back((reads, event));
            self.active.insert(client);
        }
    }
}

impl Holder {
    /// Returns the time since which something waits for an exclusive lease of the client.
    pub fn needed_since(&self) -> Option<Duration> {
        self.recalls.values().filter(|it| it.deadline.is_none()).filter_map(|it| it.needed_since).min()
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
    pub fn send_durable(&mut self, pipeline: &Pipeline, map_epoch: Epoch) {
        let is_durable = |reads: &Reads| pipeline.first_undurable(reads).is_none();
        let acks = self.log.acks.iter().take_while(|(reads, _)| is_durable(reads)).count();
        // An acknowledgement must not overtake a grant that was decided before its entry ran (R30).
        self.queue_acks(acks);
        let ready = self.outbox.iter().take_while(|(reads, _)| is_durable(reads)).count();
        for (_, event) in self.outbox.drain(..ready) {
            let event = LeaseEvent { event: Some(event), map_epoch: map_epoch.0 };
            self.events.take_if(|events| events.try_send(Ok(event)).is_err());
        }
    }
}
