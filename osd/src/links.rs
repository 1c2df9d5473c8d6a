//! Links between OSDs. An OSD opens a link to each other OSD that it needs. The link carries the messages of its
//! placement groups as primaries, and brings the answers back.
//!
//! A link has two streams, which begin and end together. The first has the metadata pool and all answers. The second
//! has the data pools, so large writes never delay metadata (R134). A link to or from release 0.6 has only the first.

mod data_stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use pando_mon_client::ClusterStamp;
use pando_proto::ids::METADATA_POOL;
use pando_proto::osd::replica_message::Body;
use pando_proto::osd::replication_service_client::ReplicationServiceClient;
use pando_proto::osd::stored_change::Change;
use pando_proto::osd::{ReplicaFrame, ReplicaMessage};
use pando_proto::{Error, MAX_MESSAGE_BYTES, OsdId, Reason, checksum};
use pando_rpc::{Backoff, DataThreads, Keepalive, Net, queue};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{RwLock, RwLockReadGuard, oneshot};
use tokio::time::{Instant, timeout};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Request, Streaming};

use self::data_stream::DataStream;
pub use self::data_stream::encode;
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
/// For this time, a new link may repeat the writes that were under way when the last one broke.
const SUSPECT_TIME: Duration = Duration::from_secs(5);

/// The method of both streams.
pub(crate) const REPLICATE: &str = "/pando.osd.v1.ReplicationService/Replicate";
/// The metadata that has a [`LinkName`].
pub(crate) const LINK_HEADER: &str = "pando-link";

pub type Queue = queue::Sender<ReplicaMessage>;

/// The links of this OSD.
pub struct Links {
    net: Arc<dyn Net>,
    stamp: ClusterStamp,
    /// The threads that send data.
    threads: DataThreads,
    /// The links that this OSD opens; `None` while a link is closed.
    outgoing: Mutex<BTreeMap<OsdId, Option<OutgoingLink>>>,
    /// The links that other OSDs have opened.
    incoming: Mutex<BTreeMap<OsdId, PeerLinks>>,
}

/// A link that this OSD has opened. It ends when this value is dropped, whatever the other side does.
struct OutgoingLink {
    queue: Queue,
    data_queue: Option<Queue>,
    /// The time at which the link has opened, if it follows one that broke.
    reopened: Option<Instant>,
    _gone: oneshot::Sender<()>,
}

/// The links that one other OSD has opened.
#[derive(Default)]
struct PeerLinks {
    /// The queue of the answers; `None` while no link is open.
    queue: Option<Queue>,
    /// The number of the newest link. The lock is shared while messages are delivered.
    newest: Arc<RwLock<u64>>,
}

/// The name of a link. The first stream asks with the number 0, and its answer has the name for the second stream.
#[derive(Clone, Copy)]
pub(crate) struct LinkName {
    pub from: OsdId,
    pub to: OsdId,
    pub number: u64,
}

impl LinkName {
    pub fn of(metadata: &MetadataMap) -> Option<Self> {
        let mut words = metadata.get(LINK_HEADER)?.to_str().ok()?.split(' ');
        let mut osd = || words.next()?.parse().ok().map(OsdId);
        Some(Self { from: osd()?, to: osd()?, number: words.next()?.parse().ok()? })
    }

    pub fn header(self) -> MetadataValue<Ascii> {
        format!("{} {} {}", self.from.0, self.to.0, self.number).parse().expect("numbers are valid metadata")
    }
}

/// A link that another OSD has opened.
pub(crate) struct IncomingLink {
    pub from: OsdId,
    pub number: u64,
    newest: Arc<RwLock<u64>>,
}

impl IncomingLink {
    /// Returns a lock to hold while messages of this link are delivered, or `None` if the other OSD has opened a
    /// newer link. So no message of an old link follows the first message of the next one, which would break their
    /// order.
    pub async fn lock_if_newest(&self) -> Option<RwLockReadGuard<'_, u64>> {
        let newest = self.newest.read().await;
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
    pub fn new(net: Arc<dyn Net>, threads: DataThreads) -> Self {
        Self { net, threads, stamp: ClusterStamp::default(), outgoing: Mutex::default(), incoming: Mutex::default() }
    }

    /// Returns whether the map shows the other OSD as up. Else no link to it is needed.
    fn is_peer_up(osd: &Osd, to: OsdId) -> bool {
        osd.map.current().osds.get(&to).is_some_and(|found| found.up)
    }

    /// Sends a message over the link that this OSD has opened. The message is lost if the link is closed: the
    /// placement groups repeat what matters when it is open again.
    pub fn send(&self, osd: &Arc<Osd>, to: OsdId, message: ReplicaMessage) {
        let mut outgoing = self.outgoing.lock();
        match outgoing.get(&to) {
            // R180: the other OSD may have closed the last link because of this very message, and would do so again.
            Some(Some(open)) if open.reopened.is_some_and(|at| at.elapsed() < SUSPECT_TIME) && !is_intact(&message) => {
                drop(outgoing);
                let text = "the bytes of a write have changed in memory: check the memory of this machine";
                osd.fail(Error::new(Reason::Storage, text));
            }
            Some(Some(open)) => {
                let data_queue = open.data_queue.as_ref().filter(|_queue| message.pool != METADATA_POOL.0);
                if data_queue.unwrap_or(&open.queue).push(message).is_err() {
                    // The queue is full, or the stream broke. The link ends with its queues.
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

    /// Sends an answer over the link that the other OSD has opened.
    pub(crate) fn answer(&self, to: OsdId, message: ReplicaMessage) {
        if let Some(queue) = self.incoming.lock().get(&to).and_then(|incoming| incoming.queue.as_ref()) {
            let _ = queue.push(message);
        }
    }

    /// Registers a link that another OSD has opened.
    pub(crate) async fn opened(&self, by: OsdId, queue: Queue) -> IncomingLink {
        let newest = Arc::clone(&self.incoming.lock().entry(by).or_default().newest);
        let mut last = newest.write().await;
        *last += 1;
        let number = *last;
        if let Some(incoming) = self.incoming.lock().get_mut(&by) {
            incoming.queue = Some(queue);
        }
        drop(last);
        IncomingLink { from: by, newest, number }
    }

    /// Returns the link to which a second stream belongs.
    pub(crate) fn find(&self, LinkName { from, number, .. }: LinkName) -> Option<IncomingLink> {
        Some(IncomingLink { from, number, newest: Arc::clone(&self.incoming.lock().get(&from)?.newest) })
    }

    /// Ends the answers of a link that has lost a stream, so that the other OSD learns of it.
    pub(crate) async fn ended(&self, link: &IncomingLink) {
        if let Some(_turn) = link.lock_if_newest().await
            && let Some(incoming) = self.incoming.lock().get_mut(&link.from)
        {
            incoming.queue = None;
        }
    }

    /// Ends all links.
    pub(crate) fn close(&self) {
        self.outgoing.lock().clear();
        self.incoming.lock().clear();
    }
}

/// Keeps a link to another OSD open.
async fn keep_open(osd: Arc<Osd>, to: OsdId) {
    let stopped = osd.shutdown.clone();
    let opening = async {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut was_open = false;
        loop {
            let begun = Instant::now();
            if Links::is_peer_up(&osd, to) {
                osd.mon.osd_links().broke(to);
            } else {
                osd.mon.osd_links().opened(to);
            }
            if let Err(error) = run_link(&osd, to, &mut was_open).await {
                tracing::debug!(%to, %error, "the link to another OSD broke");
            }
            if begun.elapsed() > MAX_RETRY_DELAY {
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    };
    stopped.run_until_stopped(opening).await;
}

async fn run_link(osd: &Arc<Osd>, to: OsdId, was_open: &mut bool) -> Result<(), Error> {
    let map = osd.map.current();
    let Some(address) = map.osds.get(&to).map(|found| found.address.clone()) else { return Ok(()) };
    // The id of an OSD does not identify the cluster: each cluster has an osd.1.
    osd.links.stamp.bind(&map.cluster_id);
    let channel = pando_rpc::channel_with(&osd.links.net, &address, Keepalive::DAEMON)?;
    let mut client = ReplicationServiceClient::with_interceptor(channel, osd.links.stamp.clone())
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (queue, frames) = frames();
    let mut request = Request::new(frames);
    request.metadata_mut().insert(LINK_HEADER, LinkName { from: osd.me, to, number: 0 }.header());
    let Ok(opened) = timeout(OPEN_TIMEOUT, client.replicate(request)).await else { return Ok(()) };
    let (metadata, mut replies, _) = opened?.into_parts();
    let (data_queue, mut data) = match metadata.get(LINK_HEADER) {
        Some(link) => open_data_stream(osd, to, &address, link.clone()).await.unzip(),
        None => (None, None),
    };
    let reopened = std::mem::replace(was_open, true).then(Instant::now);
    let (gone, ends) = oneshot::channel();
    osd.links.outgoing.lock().insert(to, Some(OutgoingLink { queue, data_queue, reopened, _gone: gone }));
    osd.mon.osd_links().opened(to);
    notify_pgs(osd, to, true).await;
    let broken = tokio::select! {
        broken = read_answers(osd, to, &mut replies) => broken,
        Some(broken) = OptionFuture::from(data.as_mut().map(DataStream::ended)) => broken.map_err(Error::from),
        // `send` has closed the link.
        _ = ends => Ok(()),
    };
    osd.links.outgoing.lock().insert(to, None);
    osd.mon.osd_links().broke(to);
    notify_pgs(osd, to, false).await;
    broken
}

/// Opens the second stream of a link. Without it, the first one carries everything.
async fn open_data_stream(
    osd: &Osd,
    to: OsdId,
    address: &str,
    link: MetadataValue<Ascii>,
) -> Option<(Queue, DataStream)> {
    let opened = timeout(OPEN_TIMEOUT, DataStream::open(&osd.links, address, link)).await;
    let opened = opened.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("it does not answer")));
    let warn = |status: &tonic::Status| {
        tracing::warn!(%to, cause = status.message(), "another OSD takes no second connection: data may delay metadata");
    };
    opened.inspect_err(warn).ok()
}

/// Returns true if the writes of a message still have the checksums of their writer.
fn is_intact(message: &ReplicaMessage) -> bool {
    let Some(Body::Append(entry)) = &message.body else { return true };
    entry.changes.iter().all(|change| match &change.change {
        Some(Change::Write(write)) => checksum::matches_pages(write.offset, &write.data, &write.checksums),
        _ => true,
    })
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

/// Tells all placement groups that the link to another OSD was opened or has broken.
async fn notify_pgs(osd: &Arc<Osd>, other: OsdId, up: bool) {
    for sender in osd.senders() {
        let _ = sender.send(Input::Peer(other, up)).await;
    }
}
