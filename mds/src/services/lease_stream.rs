//! Lease stream between a session and the actor of one subtree (R30), and the renewal of all its streams at once (R31).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use pando_mds_core::leases::{MAX_LATER_CHANGES, MAX_LOG_ENTRIES};
use pando_metrics::Counter;
use pando_proto::access::Principal;
use pando_proto::mds::lease_request::Request as Incoming;
use pando_proto::mds::lease_service_server::{LeaseService, LeaseServiceServer};
use pando_proto::mds::{LaterChange, LeaseEvent, LeaseRequest, LogEntry, RenewStreamsRequest, RenewStreamsResponse};
use pando_proto::{ClientId, Epoch, Error, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use pando_rpc::Lease;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::client_stream::{check_hello, handshake};
use crate::deps::RankDeps;
use crate::lease_time::LeaseTime;
use crate::ownership::ownership;
use crate::registry::SubtreeRegistry;
use crate::results::not_served;
use crate::subtree::{AttachHolder, HolderRequest, Subtree};

/// Longest wait for the first message.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Events that may wait to be sent. A client that does not read loses its stream.
const MAX_QUEUED_EVENTS: usize = 8192;
/// Bytes of log entries of all sessions that wait to run (I8). Beyond the limit, each stream has one message.
const MAX_QUEUED_LOG_BYTES: usize = 64 << 20;
/// Largest size of a request. Decoded entries can take a hundred times as much memory.
const MAX_REQUEST_BYTES: usize = 1 << 20;

/// The open streams by their sessions, subtrees and numbers, each with the epoch of its subtree.
type OpenStreams = BTreeMap<(ClientId, SubtreeId, u64), (Epoch, Arc<LeaseTime>)>;

/// Service for the lease streams of clients.
pub(crate) struct LeaseStreams {
    registry: Arc<SubtreeRegistry>,
    log_bytes: Arc<Semaphore>,
    /// The lease of the rank itself (R13).
    lease: Arc<Lease>,
    open: Arc<Mutex<OpenStreams>>,
    renewals: Counter,
}

pub(crate) fn service(registry: &Arc<SubtreeRegistry>, deps: &RankDeps) -> LeaseServiceServer<LeaseStreams> {
    let log_bytes = Arc::new(Semaphore::new(MAX_QUEUED_LOG_BYTES));
    let lease = Arc::clone(&deps.lease);
    let renewals = deps.loads.activity.lock().renewals.clone();
    let streams = LeaseStreams { registry: Arc::clone(registry), log_bytes, lease, open: Arc::default(), renewals };
    LeaseServiceServer::new(streams)
        .max_decoding_message_size(MAX_REQUEST_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl LeaseService for LeaseStreams {
    type StreamStream = ReceiverStream<Result<LeaseEvent, Status>>;

    async fn stream(&self, request: Request<Streaming<LeaseRequest>>) -> Result<Response<Self::StreamStream>, Status> {
        let caller = Principal::of(&request).cloned();
        let mut incoming = request.into_inner();
        let first = tokio::time::timeout(ATTACH_TIMEOUT, incoming.message()).await;
        let Ok(Ok(Some(LeaseRequest { request: Some(Incoming::Attach(mut attach)) }))) = first else {
            return Err(Error::new(Reason::InvalidRequest, "a lease stream starts with `attach`").into());
        };
        let client = handshake(&self.registry, &attach.hello.take().unwrap_or_default(), caller.as_ref()).await?;
        let actor = self.registry.served(SubtreeId(attach.subtree)).ok_or_else(not_served)?.address;
        let (events, outgoing) = mpsc::channel(MAX_QUEUED_EVENTS);
        let (stream, stop_guard) = (attach.stream, self.registry.lease_holders.subscribe());
        // The actor ends the stream by dropping its sender, so no other one may stay.
        let refusals = events.downgrade();
        let key = (client, SubtreeId(attach.subtree), stream);
        let time = Arc::<LeaseTime>::default();
        let entry = (Epoch(attach.subtree_epoch), Arc::clone(&time));
        actor.send(AttachHolder { client, attach, events, stop_guard, time }).await.map_err(|_| not_served())?;
        let open = Arc::clone(&self.open);
        open.lock().insert(key, entry);
        let (log_bytes, registry) = (Arc::clone(&self.log_bytes), Arc::clone(&self.registry));
        let forwarding = forward(incoming, actor, client, stream, log_bytes, registry, self.renewals.clone());
        // HTTP/2 does not tell a client that nobody reads its requests. After the error, it attaches again with its log.
        let forwarding = async move {
            let ended = forwarding.await;
            open.lock().remove(&key);
            if let Err(status) = ended
                && let Some(events) = refusals.upgrade()
            {
                let _ = events.send(Err(status)).await;
            }
        };
        let shutdown = self.registry.shutdown.clone();
        pando_rpc::spawn(async move { shutdown.run_until_stopped(forwarding).await });
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    async fn renew_streams(
        &self,
        request: Request<RenewStreamsRequest>,
    ) -> Result<Response<RenewStreamsResponse>, Status> {
        let caller = Principal::of(&request).cloned();
        let RenewStreamsRequest { hello, streams } = request.into_inner();
        let registry = &self.registry;
        let client = check_hello(registry, &hello.unwrap_or_default(), caller.as_ref()).await?;
        self.renewals.inc();
        // R13: the ownership is read after the rank's lease, because that may have been granted under a newer map.
        let remaining = self.lease.remaining();
        let now = registry.clock.boottime();
        let map = registry.map.current();
        registry.sessions.note_lease_message(client, now);

        let open = self.open.lock();
        let mut response = RenewStreamsResponse { renewed: BTreeMap::new(), map_epoch: map.epoch.0 };
        for wanted in streams {
            let subtree = SubtreeId(wanted.subtree);
            if let Some((epoch, time)) = open.get(&(client, subtree, wanted.stream))
                && ownership(&map, subtree, registry.rank, registry.incarnation).is_some_and(|own| own.epoch == *epoch)
                && let Some(renewed) = time.renew(wanted.renew.unwrap_or_default(), now, remaining)
            {
                response.renewed.insert(wanted.stream, renewed);
            }
        }
        Ok(Response::new(response))
    }
}

/// Passes requests to the actor, until the stream or the actor ends. Fails if a request is refused.
async fn forward(
    mut incoming: Streaming<LeaseRequest>,
    actor: Addr<Subtree>,
    client: ClientId,
    stream: u64,
    log_bytes: Arc<Semaphore>,
    registry: Arc<SubtreeRegistry>,
    renewals: Counter,
) -> Result<(), Status> {
    // With this permit, logs that are stuck in one subtree do not stop the streams of others.
    let own = Arc::new(Semaphore::new(1));
    while let Some(LeaseRequest { request }) = incoming.message().await? {
        let request = request.ok_or_else(|| Error::new(Reason::InvalidRequest, "a request of an unknown kind"))?;
        if matches!(request, Incoming::Renew(_)) {
            renewals.inc();
            registry.sessions.note_lease_message(client, registry.clock.boottime());
        }
        let mut memory = None;
        if let Incoming::Log(log) = &request {
            let later_changes: usize = log.entries.iter().map(|entry| entry.later_changes.len()).sum();
            if log.entries.len() > MAX_LOG_ENTRIES || later_changes > log.entries.len() * MAX_LATER_CHANGES {
                return Err(Error::new(Reason::TooLarge, "a log has too many changes in one message").into());
            }
            let decoded = log.entries.len() * size_of::<LogEntry>() + later_changes * size_of::<LaterChange>();
            let bytes = log.encoded_len() + decoded;
            memory = tokio::select! {
                biased;
                permit = Arc::clone(&log_bytes).acquire_many_owned(bytes as u32) => permit.ok(),
                permit = Arc::clone(&own).acquire_owned() => permit.ok(),
            };
        }
        if actor.send(HolderRequest { client, stream, request, memory }).await.is_err() {
            break;
        }
    }
    Ok(())
}
