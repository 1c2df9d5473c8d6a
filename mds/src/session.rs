//! Sessions of clients as the rank knows them: time of the last message, stream, and confirmed answers (R9, R19).

mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::{EchoItem, OperationResult, Reply, Request, ServerFrame};
use pando_proto::{ClientId, Epoch, Error, Reason, SubtreeId};
use pando_rpc::{Peer, QueuedBytes, queue};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

pub(crate) use subscriptions::{KeepAliveTargets, SessionSubscriptions};

/// Requests of a session that may be unanswered, or answered and not yet confirmed (R9).
pub(crate) const WINDOW: usize = 1024;
/// Messages that may wait to be sent to a client. A client that does not read loses its connection.
pub(crate) const OUTGOING: usize = 8 * WINDOW;

/// A session ends after so much silence if its client has closed the connection, or if there are too many sessions.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A message to a client.
#[allow(clippy::large_enum_variant, reason = "nearly all messages are replies")]
pub(crate) enum OutgoingMessage {
    /// A reply with its encoded size.
    Reply(Reply, usize),
    Echo(EchoItem),
    Frame(ServerFrame),
}

/// One stream of a session.
pub(crate) struct Connection {
    pub client: ClientId,
    out: queue::Sender<OutgoingMessage>,
    queued_bytes: Arc<QueuedBytes>,
    /// A reply did not fit into the queue. The stream has to end, so that the client repeats the request.
    reply_lost: AtomicBool,
    /// A later stream of the session has replaced this one.
    replaced: AtomicBool,
    replacement: Notify,
    /// Subtrees that wait for the handles of the session, and that this stream has not named yet (R19).
    unasked: Mutex<Vec<SubtreeId>>,
    has_unasked: Notify,
}

impl Connection {
    pub fn new(client: ClientId, out: queue::Sender<OutgoingMessage>, queued_bytes: Arc<QueuedBytes>) -> Self {
        let (reply_lost, replaced) = (AtomicBool::new(false), AtomicBool::new(false));
        let (replacement, unasked, has_unasked) = Default::default();
        Self { client, out, queued_bytes, reply_lost, replaced, replacement, unasked, has_unasked }
    }

    fn ask_for_handles(&self, subtree: SubtreeId) {
        self.unasked.lock().push(subtree);
        self.has_unasked.notify_one();
    }

    /// Returns the next subtrees that have begun to wait for the handles of the session.
    pub async fn newly_awaited(&self) -> Vec<SubtreeId> {
        loop {
            let subtrees = std::mem::take(&mut *self.unasked.lock());
            if !subtrees.is_empty() {
                return subtrees;
            }
            self.has_unasked.notified().await;
        }
    }

    fn replace(&self) {
        self.replaced.store(true, Ordering::Relaxed);
        self.replacement.notify_one();
    }

    /// Returns true if a later stream has replaced this one. Requests of a replaced stream that have not begun must
    /// not begin (R10), because the client repeats them on the later stream.
    pub fn is_replaced(&self) -> bool {
        self.replaced.load(Ordering::Relaxed)
    }

    /// Waits until a later stream replaces this one.
    pub async fn replaced(&self) {
        while !self.is_replaced() {
            self.replacement.notified().await;
        }
    }

    /// Queues a reply. A reply that does not fit is lost, as on a broken stream, and the client repeats the request.
    pub fn reply(&self, id: u64, result: OperationResult, bytes: usize) {
        if !self.send_counted(OutgoingMessage::Reply(Reply { id, result: Some(result) }, bytes), bytes) {
            self.reply_lost.store(true, Ordering::Relaxed);
        }
    }

    /// Queues a message that counts with so many bytes until it is sent. Returns false as [`send`](Self::send) does.
    pub fn send_counted(&self, out: OutgoingMessage, bytes: usize) -> bool {
        let is_queued = self.send(out);
        if is_queued {
            self.queued_bytes.add(bytes);
        }
        is_queued
    }

    /// Returns true if so many replies wait for this client, its user or all clients that new requests must be refused
    /// (I8).
    pub fn is_congested(&self) -> bool {
        self.queued_bytes.is_congested()
    }

    pub fn has_lost(&self) -> bool {
        self.reply_lost.load(Ordering::Relaxed)
    }

    /// Queues a message. Returns false if the client is gone or does not read.
    pub fn send(&self, out: OutgoingMessage) -> bool {
        self.out.push(out).is_ok()
    }

    pub fn is_closed(&self) -> bool {
        self.out.is_closed()
    }
}

/// State of one session.
#[derive(Default)]
struct SessionState {
    /// Time of the last message of the client. `None` before the first message and the first scan.
    heard: Option<Duration>,
    /// Time of the last message of the client. In contrast to `heard`, nothing but a message sets it.
    last_message: Option<Duration>,
    /// The newest stream of the session.
    stream: Weak<Connection>,
    /// Remote end of the connection that carries the stream.
    peer: Peer,
    /// Time when the rank first noticed that the client had closed that connection.
    closed_at: Option<Duration>,
    /// The session has the answers to all requests with lower numbers, as its keep-alives say (R9).
    lowest: u64,
    /// Subtrees whose actors have a table of the session's requests, each with the last value of `lowest` that was
    /// sent to the actor.
    remembered: BTreeMap<SubtreeId, u64>,
    /// Subtrees that wait until the session has registered its handles (R19).
    awaited: BTreeSet<SubtreeId>,
}

/// States of all sessions. Actors read the confirmed answers when they need them, so that a keep-alive causes no work
/// in actors without requests of the session.
#[derive(Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<BTreeMap<ClientId, SessionState>>>);

impl Sessions {
    pub fn heard(&self, client: ClientId, now: Duration) {
        let mut sessions = self.0.lock();
        let state = sessions.entry(client).or_default();
        state.heard = Some(now);
        state.last_message = Some(now);
    }

    /// Notes a message on a lease stream. It shows that clients reach this rank, but does not extend the session.
    pub fn note_lease_message(&self, client: ClientId, now: Duration) {
        self.0.lock().entry(client).or_default().last_message = Some(now);
    }

    /// Returns the time of the last message of any client.
    pub fn last_message(&self) -> Option<Duration> {
        self.0.lock().values().filter_map(|state| state.last_message).max()
    }

    /// Attaches a new stream to its session, and ends the earlier stream. A stream that the client has already given
    /// up may arrive late and end a newer stream. Then the client connects again.
    pub fn attach(&self, connection: &Arc<Connection>, peer: Peer, now: Duration) {
        let before = {
            let mut sessions = self.0.lock();
            let state = sessions.entry(connection.client).or_default();
            state.heard = Some(now);
            state.peer = peer;
            state.closed_at = None;
            state.awaited.iter().for_each(|subtree| connection.ask_for_handles(*subtree));
            std::mem::replace(&mut state.stream, Arc::downgrade(connection))
        };
        if let Some(before) = before.upgrade() {
            before.replace();
        }
    }

    /// Counts the silence of all sessions from now on. Until now, this rank could not receive messages.
    pub fn reset_idle(&self, now: Duration) {
        self.0.lock().values_mut().for_each(|state| state.heard = Some(now));
    }

    /// Drops the states of ended sessions. A rank without subtrees has some too, because it serves snapshots (R107).
    pub fn forget_ended(&self, map: &ClusterMap) {
        self.0.lock().retain(|client, _| map.session_is_live(*client));
    }

    /// Returns the sessions of the map that are silent for `timeout`. The limit is [`IDLE_TIMEOUT`] if the client has
    /// closed its connection, or if there are too many idle sessions. For sessions without any message the time counts
    /// from the first scan on: they may have handles from before the takeover (R19).
    pub fn find_silent(&self, map: &ClusterMap, now: Duration, timeout: Duration) -> Vec<ClientId> {
        self.forget_ended(map);
        let mut sessions = self.0.lock();
        let clients = map.sessions.iter().filter(|(_, session)| !session.is_of_rank());
        let mut silent = Vec::new();
        let has_too_many_sessions = map.is_crowded();
        for (client, session) in clients {
            let state = sessions.entry(*client).or_default();
            let heard = *state.heard.get_or_insert(now);
            if state.peer.has_closed() {
                state.closed_at.get_or_insert(now);
            }
            // A running client connects again at once, and sends a message every few seconds. After a network fault
            // the client notices the broken connection late, so the time counts from the close on.
            let is_ended =
                state.closed_at.is_some_and(|closed_at| now.saturating_sub(closed_at.max(heard)) >= IDLE_TIMEOUT);
            let is_idle = has_too_many_sessions && session.without_handles && now.saturating_sub(heard) >= IDLE_TIMEOUT;
            if is_ended || is_idle || now.saturating_sub(heard) >= timeout {
                silent.push(*client);
            }
        }
        silent
    }
}

/// Returns the clients that may have handles in a subtree after a failover (R19). These have opened a file at some
/// time, and are older than the subtree's epoch: earlier owners served nobody after the epoch began.
pub(crate) fn awaited(map: &ClusterMap, subtree: SubtreeId) -> impl Iterator<Item = ClientId> {
    let since = map.subtrees.get(&subtree).map_or(Epoch(0), |subtree| subtree.since);
    let clients = map.sessions.iter().filter(|(_, session)| !session.is_of_rank());
    let clients = clients.filter(|(_, session)| !session.without_handles);
    let older = clients.filter(move |(_, session)| since == Epoch(0) || session.since < since);
    older.map(|(client, _)| *client)
}

/// Sends the same reply to all requests of a frame.
pub(crate) fn refuse(connection: &Connection, requests: &[Request], result: &OperationResult) {
    let bytes = result.encoded_len();
    for request in requests {
        connection.reply(request.id, result.clone(), bytes);
    }
}

pub(crate) fn stale_session() -> Error {
    Error::new(Reason::StaleSession, "this session was closed or evicted: connect again")
}

#[cfg(test)]
mod tests;
