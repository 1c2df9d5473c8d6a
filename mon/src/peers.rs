//! Messages to the other mons, with one task and one limited queue for each mon. Messages may be lost, but keep their
//! order.
//!
//! The loss of a snapshot must be reported to Raft. After a snapshot, Raft sends nothing more to that mon until it
//! knows whether the snapshot arrived. So all code that drops messages looks for snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::FEATURE_LEVEL;
use pando_proto::mon::raft_service_client::RaftServiceClient;
use pando_proto::mon::{DeliverRequest, GetRaftStateRequest, Version};
use pando_proto::{MAX_MESSAGE_BYTES, Reason};
use pando_rpc::{Keepalive, Net, Shutdown};
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::{Notify, mpsc, watch};
use tonic::transport::Channel;

use crate::input::{Input, RaftState};

/// Largest number of messages that wait for a mon. More messages are dropped.
const MAX_QUEUED_MESSAGES: usize = 512;
/// Largest number of messages in one call.
const MAX_MESSAGES_PER_CALL: usize = 64;
/// Largest size of a call, unless a single message is larger.
const MAX_CALL_BYTES: usize = 4 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failed call. It limits the cost of a mon that is down.
const PEER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The addresses of the other mons with their connections, by number.
pub(crate) type Channels = Arc<BTreeMap<u64, (String, Channel)>>;

struct Peer {
    address: String,
    channel: Channel,
    /// The queue of the task. The task ends when this sender is dropped.
    queue: mpsc::Sender<Message>,
    question: Arc<Notify>,
    last_call: LastCall,
}

/// Outcome of a call: the version of the mon, or the reason for its refusal if the mon gave one.
type Outcome = Result<Version, Option<String>>;
/// Outcome of the last call to a mon. `None` before the first call.
type LastCall = Arc<Mutex<Option<Outcome>>>;

/// The queues for all other mons.
pub(crate) struct Peers {
    senders: Senders,
    peers: BTreeMap<u64, Peer>,
    /// The sender that gives the connections to the services.
    channels: watch::Sender<Channels>,
}

/// State that the tasks of all mons share.
#[derive(Clone)]
pub(crate) struct Senders {
    /// Number of this mon.
    pub(crate) id: u64,
    /// Raft id of this mon's data directory.
    pub(crate) raft_id: u64,
    /// Address of this mon.
    pub(crate) address: String,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) cluster: watch::Receiver<[u8; 16]>,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) shutdown: Shutdown,
}

impl Peer {
    /// Starts the task for a mon. `None` if the address is invalid.
    fn spawn(to: u64, address: &str, senders: &Senders) -> Option<Self> {
        let channel = pando_rpc::channel_with(&senders.net, address, Keepalive::DAEMON).ok()?;
        let (queue, receiver) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let last_call = LastCall::default();
        let question = Arc::new(Notify::new());
        let sender = Sender {
            to,
            client: RaftServiceClient::new(channel.clone()).max_encoding_message_size(MAX_MESSAGE_BYTES),
            senders: senders.clone(),
            question: Arc::clone(&question),
            last_call: Arc::clone(&last_call),
        };
        pando_rpc::spawn(sender.run(receiver));
        Some(Self { address: address.to_owned(), channel, queue, question, last_call })
    }

    fn last_call(&self) -> Option<Outcome> {
        self.last_call.lock().clone()
    }
}

impl Peers {
    /// Creates the queues without any mon.
    pub(crate) fn new(senders: Senders) -> Self {
        Self { senders, peers: BTreeMap::new(), channels: watch::Sender::default() }
    }

    /// Returns a receiver of the connections.
    pub(crate) fn channels(&self) -> watch::Receiver<Channels> {
        self.channels.subscribe()
    }

    /// Starts and ends tasks, so that there is one for each of these mons and addresses.
    pub(crate) fn connect(&mut self, addresses: &BTreeMap<u64, &str>) {
        let present = self.peers.iter().map(|(id, peer)| (*id, peer.address.as_str()));
        if present.eq(addresses.iter().map(|(id, address)| (*id, *address))) {
            return;
        }
        self.peers.retain(|id, peer| addresses.get(id) == Some(&peer.address.as_str()));
        for (id, address) in addresses {
            if !self.peers.contains_key(id)
                && let Some(peer) = Peer::spawn(*id, address, &self.senders)
            {
                self.peers.insert(*id, peer);
            }
        }
        let channels = self.peers.iter().map(|(id, peer)| (*id, (peer.address.clone(), peer.channel.clone())));
        self.channels.send_replace(Arc::new(channels.collect()));
    }

    /// Queues a message for a mon. Returns false if the message was dropped.
    #[must_use]
    pub(crate) fn send(&self, mon: u64, message: Message) -> bool {
        let is_queued = self.peers.get(&mon).is_some_and(|peer| peer.queue.try_send(message).is_ok());
        if !is_queued {
            tracing::debug!(mon, "a message to another mon was dropped: its queue is full");
        }
        is_queued
    }

    /// Asks a mon for its state in the Raft group. The node gets the answer as [`Input::PeerState`], unless it gets lost.
    pub(crate) fn ask_state(&self, mon: u64) {
        if let Some(peer) = self.peers.get(&mon) {
            peer.question.notify_one();
        }
    }

    /// Mons that did not accept the last message, with their reason if they gave one.
    pub(crate) fn unreachable(&self) -> BTreeMap<u64, Option<String>> {
        self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.last_call()?.err()?))).collect()
    }

    /// The versions of this mon, and of the mons that accepted the last message.
    pub(crate) fn versions(&self) -> BTreeMap<u64, Version> {
        let others = self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.last_call()?.ok()?)));
        others.chain([(self.senders.id, pando_mon_client::version_on(&*self.senders.net))]).collect()
    }

    /// The network of this mon.
    pub(crate) fn net(&self) -> &dyn Net {
        &*self.senders.net
    }
}

/// The task that sends messages to one mon.
struct Sender {
    to: u64,
    client: RaftServiceClient<Channel>,
    senders: Senders,
    /// Notified when the node asks for the state of the mon.
    question: Arc<Notify>,
    last_call: LastCall,
}

impl Sender {
    async fn run(mut self, mut queue: mpsc::Receiver<Message>) {
        let shutdown = self.senders.shutdown.clone();
        shutdown.run_until_stopped(self.send_all(&mut queue)).await;
    }

    async fn send_all(&mut self, queue: &mut mpsc::Receiver<Message>) {
        let mut waiting: Vec<Message> = Vec::new();
        loop {
            if waiting.is_empty() {
                let received = tokio::select! {
                    biased;
                    () = self.question.notified() => None,
                    count = queue.recv_many(&mut waiting, MAX_MESSAGES_PER_CALL) => Some(count),
                };
                match received {
                    None => {
                        self.ask_state().await;
                        continue;
                    }
                    Some(0) => return,
                    Some(_) => {}
                }
            }
            let (batch, mut has_snapshot) = take_batch(&mut waiting);
            let outcome = self.send_batch(batch).await;
            let sent = outcome.is_ok();
            if !sent {
                // The other messages of this batch are dropped too.
                has_snapshot |= waiting.drain(..).any(|message| is_snapshot(&message));
            }
            self.report_result(outcome, has_snapshot).await;
            if !sent {
                tokio::time::sleep(PEER_RETRY_DELAY).await;
            }
        }
    }

    /// Asks the mon for its state in the Raft group, and gives the answer to the node. A lost answer does not matter,
    /// because the message that caused the question is repeated.
    async fn ask_state(&mut self) {
        let request = GetRaftStateRequest { cluster_id: self.cluster_id(), raft_id: self.senders.raft_id };
        match tokio::time::timeout(CALL_TIMEOUT, self.client.get_raft_state(request)).await {
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                let state = RaftState { term: answer.term, confirmed_index: answer.confirmed_index };
                let _ = self.senders.inputs.try_send(Input::PeerState(state));
            }
            Ok(Err(error)) => tracing::debug!(mon = self.to, %error, "another mon does not name its Raft state"),
            Err(_) => tracing::debug!(mon = self.to, "another mon does not name its Raft state in time"),
        }
    }

    /// The id of the cluster. Empty until this mon knows it.
    fn cluster_id(&self) -> Bytes {
        let cluster = *self.senders.cluster.borrow();
        if cluster == [0; 16] { Bytes::new() } else { Bytes::copy_from_slice(&cluster) }
    }

    /// Sends messages in one call.
    ///
    /// Errors: the mon did not accept the messages. The error has the reason if the mon gave one.
    async fn send_batch(&mut self, messages: Vec<Bytes>) -> Outcome {
        let request = DeliverRequest {
            cluster_id: self.cluster_id(),
            messages,
            mon_id: self.senders.id,
            feature_level: FEATURE_LEVEL,
            address: self.senders.address.clone(),
        };
        let call = self.client.deliver(request);
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(answer)) => Ok(answer.into_inner().version.unwrap_or_default()),
            Ok(Err(status)) => {
                let error = pando_proto::Error::of_handshake(&status).unwrap_or_else(|| status.into());
                // A failed handshake and a refused credential are invalid requests.
                let is_refusal = matches!(
                    error.reason,
                    Reason::WrongCluster | Reason::Corrupt | Reason::NewerFormat | Reason::InvalidRequest
                );
                let is_new = !matches!(&*self.last_call.lock(), Some(Err(Some(known))) if *known == error.message);
                if error.reason == Reason::WrongCluster || (error.reason == Reason::InvalidRequest && is_new) {
                    tracing::error!(mon = self.to, %error, "another mon refuses this one");
                } else {
                    tracing::debug!(mon = self.to, %error, "another mon cannot be reached");
                }
                Err(is_refusal.then_some(error.message))
            }
            Err(_) => Err(None),
        }
    }

    /// Reports the result of a call to the node.
    async fn report_result(&self, outcome: Outcome, has_snapshot: bool) {
        let sent = outcome.is_ok();
        *self.last_call.lock() = Some(outcome);
        if has_snapshot {
            // Raft sends nothing to this mon until it knows the result, so this report must not be lost.
            let _ = self.senders.inputs.send(Input::SnapshotSent { to: self.to, arrived: sent }).await;
        } else if !sent {
            let _ = self.senders.inputs.try_send(Input::MonUnreachable(self.to));
        }
    }
}

fn is_snapshot(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgSnapshot
}

/// Takes the messages for one call from the front of `waiting`. Returns them encoded, and whether there was a snapshot.
fn take_batch(waiting: &mut Vec<Message>) -> (Vec<Bytes>, bool) {
    let mut batch = Vec::new();
    let (mut bytes, mut has_snapshot, mut taken) = (0, false, 0);
    for message in waiting.iter() {
        let Ok(encoded) = message.write_to_bytes() else {
            taken += 1;
            has_snapshot |= is_snapshot(message);
            continue;
        };
        if !batch.is_empty() && bytes + encoded.len() > MAX_CALL_BYTES {
            break;
        }
        taken += 1;
        bytes += encoded.len();
        has_snapshot |= is_snapshot(message);
        batch.push(Bytes::from(encoded));
    }
    waiting.drain(..taken);
    (batch, has_snapshot)
}

#[cfg(test)]
mod tests;
