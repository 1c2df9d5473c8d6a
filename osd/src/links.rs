//! Streams between OSDs. An OSD opens a stream to each other OSD that it needs. The stream carries the messages of its
//! placement groups as primaries, and brings the answers back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_mon_client::ClusterStamp;
use pando_proto::osd::replication_service_client::ReplicationServiceClient;
use pando_proto::osd::{ReplicaFrame, ReplicaMessage};
use pando_proto::{Error, MAX_MESSAGE_BYTES, OsdId};
use pando_rpc::{Backoff, Keepalive, Net, queue};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;
use tonic::Streaming;

use crate::pg::Input;
use crate::pgs::Osd;
use crate::wire;

/// Messages that may wait for one OSD. A stream with more is closed and opened again.
const MAX_QUEUED_MESSAGES: usize = 32 << 10;
const MAX_FRAME_MESSAGES: usize = 256;
/// A frame ends when it has this many bytes. A single message is smaller than the rest of the limit.
pub(crate) const FRAME_BYTES: usize = 4 << 20;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

pub type Queue = queue::Sender<ReplicaMessage>;

/// The streams of this OSD.
pub struct Links {
    net: Arc<dyn Net>,
    stamp: ClusterStamp,
    /// The streams that this OSD opens; `None` while a stream is closed.
    outgoing: Mutex<BTreeMap<OsdId, Option<OutgoingStream>>>,
    /// The streams that other OSDs have opened.
    incoming: Mutex<BTreeMap<OsdId, PeerStreams>>,
}

/// A stream that this OSD has opened. It ends when this value is dropped, whatever the other side does.
struct OutgoingStream {
    queue: Queue,
    _gone: oneshot::Sender<()>,
}

/// The streams that one other OSD has opened.
#[derive(Default)]
struct PeerStreams {
    /// The queue of the answers; `None` while no stream is open.
    queue: Option<Queue>,
    /// The number of the newest stream. The lock is held while messages are delivered.
    newest: Arc<tokio::sync::Mutex<u64>>,
}

/// A stream that another OSD has opened.
pub(crate) struct IncomingStream {
    pub from: OsdId,
    newest: Arc<tokio::sync::Mutex<u64>>,
    number: u64,
}

impl IncomingStream {
    /// Returns a lock to hold while messages of this stream are delivered, or `None` if the other OSD has opened a
    /// newer stream. So no message of an old stream follows the first message of the next one, which would break their
    /// order.
    pub async fn lock_if_newest(&self) -> Option<tokio::sync::MutexGuard<'_, u64>> {
        let newest = self.newest.lock().await;
        (*newest == self.number).then_some(newest)
    }
}

/// Creates a queue of messages to another OSD, and the stream of frames that carry them.
pub fn frames() -> (Queue, impl futures_util::Stream<Item = ReplicaFrame> + Send + 'static) {
    let (sender, receiver) = queue::coalescing(MAX_QUEUED_MESSAGES, MAX_FRAME_MESSAGES);
    let cut = |messages| futures_util::stream::iter(queue::cut(messages, FRAME_BYTES, ReplicaMessage::encoded_len));
    (sender, receiver.flat_map(cut).map(|messages| ReplicaFrame { messages, room: None }))
}

impl Links {
    pub fn new(net: Arc<dyn Net>) -> Self {
        Self { net, stamp: ClusterStamp::default(), outgoing: Mutex::default(), incoming: Mutex::default() }
    }

    /// Returns whether the map shows the other OSD as up. Else no stream to it is needed.
    fn is_peer_up(osd: &Osd, to: OsdId) -> bool {
        osd.map.current().osds.get(&to).is_some_and(|found| found.up)
    }

    /// Sends a message over the stream that this OSD has opened. The message is lost if the stream is closed: the
    /// placement groups repeat what matters when it is open again.
    pub fn send(&self, osd: &Arc<Osd>, to: OsdId, message: ReplicaMessage) {
        let mut outgoing = self.outgoing.lock();
        match outgoing.get(&to) {
            Some(Some(open)) => {
                if open.queue.push(message).is_err() {
                    // The queue is full, or the stream broke. The stream ends with its queue.
                    outgoing.insert(to, None);
                }
            }
            Some(None) => {}
            None => {
                outgoing.insert(to, None);
                pando_rpc::spawn(keep_open(Arc::clone(osd), to));
            }
        }
    }

    /// Sends an answer over the stream that the other OSD has opened.
    pub(crate) fn answer(&self, to: OsdId, message: ReplicaMessage) {
        if let Some(queue) = self.incoming.lock().get(&to).and_then(|incoming| incoming.queue.as_ref()) {
            let _ = queue.push(message);
        }
    }

    /// Registers a stream that another OSD has opened.
    pub(crate) async fn opened(&self, by: OsdId, queue: Queue) -> IncomingStream {
        let newest = Arc::clone(&self.incoming.lock().entry(by).or_default().newest);
        let mut last = newest.lock().await;
        *last += 1;
        let number = *last;
        if let Some(incoming) = self.incoming.lock().get_mut(&by) {
            incoming.queue = Some(queue);
        }
        drop(last);
        IncomingStream { from: by, newest, number }
    }

    /// Ends the own side of a stream that another OSD has closed, so that it learns of it.
    pub(crate) async fn ended(&self, stream: &IncomingStream) {
        if stream.lock_if_newest().await.is_some()
            && let Some(incoming) = self.incoming.lock().get_mut(&stream.from)
        {
            incoming.queue = None;
        }
    }

    /// Ends all streams.
    pub(crate) fn close(&self) {
        self.outgoing.lock().clear();
        self.incoming.lock().clear();
    }
}

/// Keeps a stream to another OSD open.
async fn keep_open(osd: Arc<Osd>, to: OsdId) {
    let stopped = osd.shutdown.clone();
    let opening = async {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let begun = tokio::time::Instant::now();
            if Links::is_peer_up(&osd, to) {
                osd.mon.osd_links().broke(to);
            } else {
                osd.mon.osd_links().opened(to);
            }
            if let Err(error) = run_stream(&osd, to).await {
                tracing::debug!(%to, %error, "the stream to another OSD broke");
            }
            if begun.elapsed() > MAX_RETRY_DELAY {
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    };
    stopped.run_until_stopped(opening).await;
}

async fn run_stream(osd: &Arc<Osd>, to: OsdId) -> Result<(), Error> {
    let map = osd.map.current();
    let Some(address) = map.osds.get(&to).map(|found| found.address.clone()) else { return Ok(()) };
    // The id of an OSD does not identify the cluster: each cluster has an osd.1.
    osd.links.stamp.bind(&map.cluster_id);
    let channel = pando_rpc::channel_with(&osd.links.net, &address, Keepalive::DAEMON)?;
    let mut client = ReplicationServiceClient::with_interceptor(channel, osd.links.stamp.clone())
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (queue, frames) = frames();
    let Ok(opened) = tokio::time::timeout(OPEN_TIMEOUT, client.replicate(frames)).await else { return Ok(()) };
    let mut replies = opened?.into_inner();
    let (gone, ends) = oneshot::channel();
    osd.links.outgoing.lock().insert(to, Some(OutgoingStream { queue, _gone: gone }));
    osd.mon.osd_links().opened(to);
    notify_pgs(osd, to, true).await;
    let broken = tokio::select! {
        broken = read_answers(osd, to, &mut replies) => broken,
        // `send` has closed the stream.
        _ = ends => Ok(()),
    };
    osd.links.outgoing.lock().insert(to, None);
    osd.mon.osd_links().broke(to);
    notify_pgs(osd, to, false).await;
    broken
}

async fn read_answers(osd: &Arc<Osd>, to: OsdId, replies: &mut Streaming<ReplicaFrame>) -> Result<(), Error> {
    while let Some(frame) = replies.message().await? {
        osd.space.peers.note(to, frame.room);
        for message in frame.messages {
            let envelope = wire::from_proto(message)?;
            if envelope.from == to && envelope.to == osd.me && !envelope.message.body.is_from_primary() {
                osd.deliver(envelope.pg, to, envelope.message).await;
            }
        }
    }
    Ok(())
}

/// Tells all placement groups that the stream to another OSD was opened or has broken.
async fn notify_pgs(osd: &Arc<Osd>, other: OsdId, up: bool) {
    for sender in osd.senders() {
        let _ = sender.send(Input::Peer(other, up)).await;
    }
}
