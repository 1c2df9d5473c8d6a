//! Stream of a session. Each frame carries many requests or many replies.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use pando_mon_client::ClusterStamp;
use pando_proto::access::Principal;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::client_frame::Frame as Incoming;
use pando_proto::mds::server_frame::Frame as Outgoing;
use pando_proto::mds::session_service_server::{SessionService, SessionServiceServer};
use pando_proto::mds::{self, ClientFrame, Echo, Hello, KeepAlive, Replies, Requests, ServerFrame, Welcome};
use pando_proto::{ClientId, Epoch, Error, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use pando_rpc::{Peer, QueuedBytes, queue};
use tonic::{Request, Response, Status, Streaming};

use actix::dev::SendError;

use crate::registry::SubtreeRegistry;
use crate::results::error_result;
use crate::session::{Connection, KeepAliveTargets, OUTGOING, OutgoingMessage, WINDOW, refuse, stale_session};
use crate::subtree::{KeptAlive, Submit};
use crate::trace::Stopwatch;

/// Items in one frame, at most.
const FRAME_ITEMS: usize = 512;
/// Size at which a frame of replies is closed.
const FRAME_BYTES: usize = 1 << 20;
/// Longest wait for a map that the client has and this rank has not (R14).
const MAP_WAIT: Duration = Duration::from_secs(5);
/// Longest wait for the first frame.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Service for the streams of clients.
pub(crate) struct Sessions(Arc<SubtreeRegistry>);

pub(crate) fn service(registry: &Arc<SubtreeRegistry>) -> SessionServiceServer<Sessions> {
    SessionServiceServer::new(Sessions(Arc::clone(registry)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl SessionService for Sessions {
    type StreamStream = Frames;

    async fn stream(&self, request: Request<Streaming<ClientFrame>>) -> Result<Response<Frames>, Status> {
        let (sender, receiver) = queue::coalescing(OUTGOING, FRAME_ITEMS);
        let registry = Arc::clone(&self.0);
        let peer = Peer::of(&request);
        let queued_bytes = registry.queued_bytes.of_stream(peer.clone());
        let (error_sender, read_error) = tokio::sync::oneshot::channel();
        let frames = Frames {
            items: receiver,
            ready: VecDeque::new(),
            leaving_bytes: 0,
            registry: Arc::clone(&registry),
            queued_bytes: Arc::clone(&queued_bytes),
            read_error: Some(read_error),
        };
        pando_rpc::spawn(async move {
            let shutdown = registry.shutdown.clone();
            let ended = tokio::select! {
                biased;
                ended = read(registry, request, peer, sender, queued_bytes) => ended,
                () = shutdown.stopped() => Err(Error::new(Reason::Unavailable, "this rank is stopping")),
            };
            if let Err(error) = ended {
                let _ = error_sender.send(error);
            }
        });
        Ok(Response::new(frames))
    }
}

/// Reads frames until the client closes its half of the stream. Replies of running operations are still sent after
/// that.
async fn read(
    registry: Arc<SubtreeRegistry>,
    request: Request<Streaming<ClientFrame>>,
    peer: Peer,
    sender: queue::Sender<OutgoingMessage>,
    queued_bytes: Arc<QueuedBytes>,
) -> Result<(), Error> {
    let caller = Principal::of(&request).cloned();
    let mut incoming = request.into_inner();
    let hello = tokio::time::timeout(HELLO_TIMEOUT, next(&mut incoming)).await;
    let hello = hello.map_err(|_| Error::new(Reason::Timeout, "the client sent no hello in time"))?;
    let Some(Incoming::Hello(hello)) = hello? else {
        return Err(Error::new(Reason::InvalidRequest, "the first frame of a stream is a hello"));
    };
    let client = handshake(&registry, &hello, caller.as_ref()).await?;
    let connection = Arc::new(Connection::new(client, sender, queued_bytes));
    registry.sessions.attach(&connection, peer, registry.clock.boottime());
    connection.send(OutgoingMessage::Frame(frame(Outgoing::Welcome(welcome(&registry)))));
    let mut replacement = pin!(connection.replaced());
    loop {
        let frame = tokio::select! {
            biased;
            subtrees = connection.newly_awaited() => {
                send_keep_alive(&registry, &connection, &subtrees);
                continue;
            }
            frame = next(&mut incoming) => frame?,
            () = &mut replacement => return Err(replaced()),
        };
        let Some(frame) = frame else { break };
        registry.sessions.heard(client, registry.clock.boottime());
        handle_frame(&registry, &connection, frame).await?;
        if connection.is_closed() {
            break;
        }
        if connection.is_replaced() {
            return Err(replaced());
        }
        if connection.has_lost() {
            return Err(not_reading());
        }
    }
    Ok(())
}

async fn next(incoming: &mut Streaming<ClientFrame>) -> Result<Option<Incoming>, Error> {
    let frame = incoming.message().await.map_err(|status| Error::from_tonic(&status))?;
    frame
        .map(|frame| frame.frame.ok_or_else(|| Error::new(Reason::InvalidRequest, "a frame of an unknown kind")))
        .transpose()
}

/// Checks the cluster and the session of a client (R9, R14, R73).
pub(super) async fn handshake(
    registry: &SubtreeRegistry,
    hello: &Hello,
    caller: Option<&Principal>,
) -> Result<ClientId, Error> {
    let client = check_hello(registry, hello, caller).await?;
    registry.sessions.heard(client, registry.clock.boottime());
    Ok(client)
}

/// Makes the checks of [`handshake`] for a call that does not extend the session.
pub(super) async fn check_hello(
    registry: &SubtreeRegistry,
    hello: &Hello,
    caller: Option<&Principal>,
) -> Result<ClientId, Error> {
    let map = catch_up(registry, hello.map_epoch).await?;
    if hello.cluster_id.is_empty() {
        return Err(Error::new(Reason::InvalidRequest, "a Hello names the cluster that is meant: it is empty"));
    }
    if hello.cluster_id[..] != map.cluster_id[..] {
        return Err(other_cluster());
    }
    let client = ClientId(hello.client_id);
    if !map.session_is_live(client) {
        return Err(stale_session().with_epoch(map.epoch.0));
    }
    map.check_owner(client, caller)?;
    Ok(client)
}

fn other_cluster() -> Error {
    Error::new(Reason::WrongCluster, "this rank belongs to another cluster: check the addresses")
}

/// Checks the cluster id of a call without a Hello (I10). Other ranks send the id; people and their tools may leave it
/// out.
pub(crate) fn check_cluster(
    registry: &Arc<SubtreeRegistry>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + use<> {
    let registry = Arc::clone(registry);
    move |request| {
        let named = ClusterStamp::of(&request);
        if named.is_empty() || named[..] == registry.map.current().cluster_id[..] {
            return Ok(request);
        }
        Err(other_cluster().into())
    }
}

async fn catch_up(registry: &SubtreeRegistry, epoch: u64) -> Result<Arc<pando_cluster_map::ClusterMap>, Error> {
    let map = registry.map.current();
    if map.epoch.0 >= epoch {
        return Ok(map);
    }
    registry.map.wait_for(Epoch(epoch), MAP_WAIT).await
}

fn welcome(registry: &SubtreeRegistry) -> Welcome {
    let map = registry.map.current();
    Welcome {
        rank: registry.rank.0,
        incarnation: registry.incarnation,
        map_epoch: map.epoch.0,
        session_timeout_millis: map.setting_u64(pando_cluster_map::settings::SESSION_TIMEOUT_MILLIS),
        window: WINDOW as u32,
    }
}

async fn handle_frame(
    registry: &Arc<SubtreeRegistry>,
    connection: &Arc<Connection>,
    incoming: Incoming,
) -> Result<(), Error> {
    match incoming {
        Incoming::Requests(requests) => submit(registry, connection, requests).await,
        Incoming::Echo(echo) => {
            // An echo measures the transport alone: it uses the same frames, queue and batching as requests.
            for item in echo.items {
                let bytes = item.payload.len();
                if connection.is_congested() || !connection.send_counted(OutgoingMessage::Echo(item), bytes) {
                    return Err(not_reading());
                }
            }
            Ok(())
        }
        Incoming::KeepAlive(message) => {
            keep_alive(registry, connection, message.lowest_unanswered).await;
            Ok(())
        }
        Incoming::Hello(_) => {
            Err(Error::new(Reason::InvalidRequest, "only the first frame of a stream may be a hello"))
        }
    }
}

/// Sends a keep-alive, which asks the session to register its handles with the subtrees that wait for them (R19).
fn send_keep_alive(registry: &SubtreeRegistry, connection: &Connection, awaited: &[SubtreeId]) {
    let awaiting = awaited.iter().map(|subtree| subtree.0).collect();
    let keep_alive = KeepAlive { map_epoch: registry.map.current().epoch.0, awaiting, ..KeepAlive::default() };
    connection.send(OutgoingMessage::Frame(frame(Outgoing::KeepAlive(keep_alive))));
}

/// Records the answers that a session has confirmed, for all subtrees (R9), and notifies the few actors that need the
/// number at once.
async fn keep_alive(registry: &SubtreeRegistry, connection: &Connection, lowest_unanswered: u64) {
    let client = connection.client;
    let KeepAliveTargets { outdated, awaited } = registry.sessions.confirm(client, lowest_unanswered);
    send_keep_alive(registry, connection, &awaited);
    for subtree in outdated {
        let Some(handle) = registry.served(subtree) else { continue };
        if let Err(SendError::Full(kept_alive)) = handle.address.try_send(KeptAlive(client)) {
            // The stream waits for the mailbox, and so does its client. An actor that has ended needs no message.
            let _ = handle.address.send(kept_alive).await;
        }
    }
}

async fn submit(
    registry: &Arc<SubtreeRegistry>,
    connection: &Arc<Connection>,
    requests: Requests,
) -> Result<(), Error> {
    if requests.map_epoch > registry.map.current().epoch.0
        && let Err(error) = catch_up(registry, requests.map_epoch).await
    {
        refuse(connection, &requests.requests, &error_result(&error));
        return Ok(());
    }
    let Requests { lowest_unanswered, requests: mut remaining, .. } = requests;
    for request in remaining.extract_if(.., |request| request.uses_snapshot_route) {
        registry.routed_reads.submit(connection, request, Stopwatch::start(registry.clock.boottime()));
    }
    while let Some(first) = remaining.first() {
        // Most frames are for one subtree.
        let addressed = first.subtree;
        let (same_subtree, others) = if remaining.iter().all(|request| request.subtree == addressed) {
            (remaining, Vec::new())
        } else {
            remaining.into_iter().partition(|request| request.subtree == addressed)
        };
        dispatch(registry, connection, addressed_subtree(addressed), lowest_unanswered, same_subtree).await?;
        remaining = others;
    }
    Ok(())
}

/// Returns the addressed subtree; 0 means the root subtree.
fn addressed_subtree(subtree: u64) -> SubtreeId {
    if subtree == 0 { ROOT_SUBTREE } else { SubtreeId(subtree) }
}

/// Sends requests to the actor of their subtree.
async fn dispatch(
    registry: &Arc<SubtreeRegistry>,
    connection: &Arc<Connection>,
    subtree: SubtreeId,
    lowest_unanswered: u64,
    requests: Vec<mds::Request>,
) -> Result<(), Error> {
    let stopwatch = Stopwatch::start(registry.clock.boottime());
    let submit = Submit { connection: Arc::clone(connection), lowest_unanswered, requests, stopwatch };
    let Err(submit) = registry.try_submit(subtree, submit) else { return Ok(()) };
    let Some(handle) = registry.served(subtree) else {
        registry.queue_or_refuse(subtree, submit);
        return Ok(());
    };
    match handle.address.try_send(submit) {
        Ok(()) => Ok(()),
        // The mailbox is full: the stream waits, and so does its client.
        Err(SendError::Full(submit)) => handle.address.send(submit).await.map_err(|_| moved()),
        Err(SendError::Closed(submit)) => {
            registry.queue_or_refuse(subtree, submit);
            Ok(())
        }
    }
}

fn moved() -> Error {
    Error::new(Reason::Unavailable, "this rank no longer serves the subtree: connect again")
}

fn replaced() -> Error {
    Error::new(Reason::Unavailable, "a later stream of this session has replaced this one")
}

fn not_reading() -> Error {
    Error::new(Reason::Overloaded, "the client does not read its replies")
}

fn frame(frame: Outgoing) -> ServerFrame {
    ServerFrame { frame: Some(frame) }
}

/// Frames to a client. All messages that wait are sent together.
pub(crate) struct Frames {
    items: queue::Receiver<OutgoingMessage>,
    /// The frames to send, each with its share of `queued_bytes`.
    ready: VecDeque<(ServerFrame, usize)>,
    /// The share of the frame that the transport has taken last. It counts until the transport asks for the next one.
    leaving_bytes: usize,
    registry: Arc<SubtreeRegistry>,
    queued_bytes: Arc<QueuedBytes>,
    /// Receives the error with which the reading half ended.
    read_error: Option<tokio::sync::oneshot::Receiver<Error>>,
}

impl Frames {
    fn pack(&mut self, items: Vec<OutgoingMessage>) {
        let map_epoch = self.registry.map.current().epoch.0;
        let (mut replies, mut echoes, mut bytes) = (Vec::new(), Vec::new(), 0);
        for item in items {
            match item {
                OutgoingMessage::Reply(reply, size) => {
                    bytes += size;
                    replies.push(reply);
                    if bytes >= FRAME_BYTES {
                        let replies = std::mem::take(&mut replies);
                        self.ready.push_back((frame(Outgoing::Replies(Replies { map_epoch, replies })), bytes));
                        bytes = 0;
                    }
                }
                OutgoingMessage::Echo(item) => echoes.push(item),
                OutgoingMessage::Frame(frame) => self.ready.push_back((frame, 0)),
            }
        }
        if !replies.is_empty() {
            self.ready.push_back((frame(Outgoing::Replies(Replies { map_epoch, replies })), bytes));
        }
        if !echoes.is_empty() {
            let bytes = echoes.iter().map(|item| item.payload.len()).sum();
            self.ready.push_back((frame(Outgoing::Echo(Echo { items: echoes })), bytes));
        }
    }

    /// Returns the error of the reading half after it has failed.
    fn failure(&mut self, cx: &mut Context<'_>) -> Option<Error> {
        let read_error = self.read_error.as_mut()?;
        match Pin::new(read_error).poll(cx) {
            Poll::Pending => None,
            Poll::Ready(ended) => {
                self.read_error = None;
                ended.ok()
            }
        }
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.queued_bytes.ended();
    }
}

impl Stream for Frames {
    type Item = Result<ServerFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let sent_bytes = std::mem::take(&mut self.leaving_bytes);
        self.queued_bytes.sent(sent_bytes);
        loop {
            if let Some((frame, bytes)) = self.ready.pop_front() {
                self.leaving_bytes = bytes;
                return Poll::Ready(Some(Ok(frame)));
            }
            if let Some(error) = self.failure(cx) {
                return Poll::Ready(Some(Err(error.to_tonic())));
            }
            match Pin::new(&mut self.items).poll_next(cx) {
                Poll::Ready(Some(items)) => self.pack(items),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}
