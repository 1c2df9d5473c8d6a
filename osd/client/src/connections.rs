//! Connections to OSDs: one channel for each address, and at most one stream for records and one for objects.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_cluster_map::ClusterMap;
use pando_mon_client::ClusterStamp;
use pando_proto::osd::object_service_client::ObjectServiceClient;
use pando_proto::osd::record_service_client::RecordServiceClient;
use pando_proto::osd::{
    ReadRequest, ReadResponse, RecordFrame, RecordRequest, WriteRequest, WriteResponse, object_reply, object_request,
    record_reply, record_request,
};
use pando_proto::{Error, MAX_MESSAGE_BYTES, MAX_STREAMED_BYTES, Reason, Result, checksum};
use pando_rpc::bulk::{self, BulkMessage, DATA_CONNECTION_HEADER};
use pando_rpc::pipe::{Pipe, PipeReplies, pipe};
use pando_rpc::{Keepalive, Net, queue};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor as _;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::data_connections::DataConnections;
use crate::object_stream::ObjectStream;
use crate::retry::{mismatch, osd_error};

/// Requests that may wait to be sent to one OSD.
pub(crate) const PIPE_CAPACITY: usize = 4096;
const MAX_FRAME_REQUESTS: usize = 128;
/// A frame ends when it has this many bytes. A single request is smaller than the rest of the message limit.
pub(crate) const FRAME_BYTES: usize = 4 << 20;
/// A smaller read or write costs less than its way to another thread.
const MIN_THREADED_BYTES: u64 = 256 << 10;
/// The time for which large calls use the first connection, after one for data has failed.
const FALLBACK_TIME: Duration = Duration::from_secs(10);
/// The number of `WriteRequest.data`.
pub(crate) const WRITE_DATA_FIELD: u32 = 4;

/// Channel to an OSD. Each call names the cluster, because sessions, epochs and inodes mean something else in another
/// cluster (I10).
pub(crate) type OsdChannel = InterceptedService<Channel, ClusterStamp>;

pub(crate) type RecordPipe = Pipe<record_request::Call, record_reply::Result>;
type PipeSlot = Arc<tokio::sync::Mutex<Option<RecordPipe>>>;

struct Connection {
    address: String,
    channel: Channel,
    pipe: PipeSlot,
    objects: Arc<ObjectStream>,
    /// The time at which a connection for data has failed last. The OSD may have no room for further connections.
    data_failed_at: Mutex<Option<Instant>>,
}

/// The way to one OSD, for one call about objects.
pub(crate) struct ObjectLink {
    connection: Arc<Connection>,
    stamp: ClusterStamp,
    data: Option<Arc<DataConnections>>,
}

impl ObjectLink {
    /// Returns the client for a unary call.
    pub(crate) fn unary(&self) -> ObjectServiceClient<OsdChannel> {
        ObjectServiceClient::new(InterceptedService::new(self.connection.channel.clone(), self.stamp.clone()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Runs a call of this size in the stream. Returns `None` if it has to be a unary call.
    async fn streamed(
        &self,
        bytes: u64,
        call: impl FnOnce() -> object_request::Call,
    ) -> Option<Result<object_reply::Result, Status>> {
        if bytes > MAX_STREAMED_BYTES {
            return None;
        }
        self.connection.objects.call(bytes, call, || (self.connection.channel.clone(), self.stamp.clone())).await
    }

    /// Runs a unary call that carries so many bytes, on a thread for data if that pays (R134).
    async fn bulk<M: prost::Message + Default + 'static>(
        &self,
        method: &'static str,
        message: BulkMessage,
        bytes: u64,
        check: impl FnOnce(M) -> Result<M, Status> + Send + 'static,
    ) -> Result<M, Status> {
        let call = async move |channel, request| bulk::call(channel, method, request).await.and_then(check);
        let mut request = self.stamp.clone().call(Request::new(()))?.map(|()| message);
        let has_failed = self.connection.data_failed_at.lock().is_some_and(|at| at.elapsed() < FALLBACK_TIME);
        if bytes >= MIN_THREADED_BYTES
            && !has_failed
            && let Some(data) = &self.data
            && let Some(seat) = data.threads.seat()
        {
            request.metadata_mut().insert(DATA_CONNECTION_HEADER, MetadataValue::from_static("1"));
            let outcome = data.run(seat, &self.connection.address, |channel| call(channel, request)).await;
            // R22: only the caller may repeat the call, because it counts the attempts.
            if outcome.as_ref().is_err_and(|status| !Error::is_from_peer(status)) {
                *self.connection.data_failed_at.lock() = Some(Instant::now());
            }
            return outcome;
        }
        call(self.connection.channel.clone(), request).await
    }

    pub(crate) async fn write(self, mut request: WriteRequest) -> Result<WriteResponse, Status> {
        let call = || object_request::Call::Write(request.clone());
        let bytes = request.data.len() as u64;
        match self.streamed(bytes, call).await.transpose()? {
            Some(object_reply::Result::Write(response)) => Ok(response),
            Some(_) => Err(mismatch().to_tonic()),
            None => {
                let data = std::mem::take(&mut request.data);
                let message = BulkMessage::new(&request, Some((WRITE_DATA_FIELD, data)));
                Box::pin(self.bulk("/pando.osd.v1.ObjectService/Write", message, bytes, Ok)).await
            }
        }
    }

    pub(crate) async fn read(self, request: ReadRequest) -> Result<ReadResponse, Status> {
        let offset = request.offset;
        let check = move |response: ReadResponse| {
            let is_intact = checksum::matches_pages(offset, &response.data, &response.checksums);
            is_intact.then_some(response).ok_or_else(|| Status::unavailable(checksum::DAMAGE))
        };
        match self.streamed(request.length, || object_request::Call::Read(request)).await.transpose()? {
            Some(object_reply::Result::Read(response)) => check(response),
            Some(_) => Err(mismatch().to_tonic()),
            None => {
                let message = BulkMessage::new(&request, None);
                Box::pin(self.bulk("/pando.osd.v1.ObjectService/Read", message, request.length, check)).await
            }
        }
    }
}

/// Connections that all clones of a client share.
pub(crate) struct Connections {
    net: Arc<dyn Net>,
    stamp: ClusterStamp,
    keepalive: Keepalive,
    by_address: Mutex<BTreeMap<String, Arc<Connection>>>,
    data: OnceLock<Arc<DataConnections>>,
}

impl Connections {
    pub(crate) fn new(net: Arc<dyn Net>, keepalive: Keepalive) -> Self {
        Self { net, stamp: ClusterStamp::default(), keepalive, by_address: Mutex::default(), data: OnceLock::new() }
    }

    pub(crate) fn allow_data_threads(&self, count: usize) {
        self.data.get_or_init(|| Arc::new(DataConnections::new(Arc::clone(&self.net), count)));
    }

    fn connection(&self, address: &str, map: &ClusterMap) -> Result<Arc<Connection>> {
        if let Some(known) = self.by_address.lock().get(address) {
            return Ok(Arc::clone(known));
        }
        let channel = pando_rpc::channel_with(&self.net, address, self.keepalive)?;
        let connection = Arc::new(Connection {
            address: address.to_owned(),
            channel,
            pipe: PipeSlot::default(),
            objects: ObjectStream::new(),
            data_failed_at: Mutex::default(),
        });
        let mut by_address = self.by_address.lock();
        // An OSD may get another address with each start. Running calls keep their connection.
        by_address.retain(|known, _| map.osds.values().any(|osd| osd.address == *known));
        Ok(Arc::clone(by_address.entry(address.to_owned()).or_insert(connection)))
    }

    /// Returns the way to an OSD of `map`, for a call about objects.
    pub(crate) fn objects(&self, address: &str, map: &ClusterMap) -> Result<ObjectLink> {
        self.stamp.bind(&map.cluster_id);
        let data = self.data.get().cloned();
        Ok(ObjectLink { connection: self.connection(address, map)?, stamp: self.stamp.clone(), data })
    }

    /// Returns the record stream to an OSD of `map`. A new stream is opened if there is none, or if the last one
    /// broke.
    pub(crate) async fn records(&self, address: &str, map: &ClusterMap) -> Result<RecordPipe> {
        let connection = self.connection(address, map)?;
        let mut slot = connection.pipe.lock().await;
        if let Some(open) = slot.as_ref().filter(|open| !open.is_closed()) {
            return Ok(open.clone());
        }
        self.stamp.bind(&map.cluster_id);
        let opened = open_stream(InterceptedService::new(connection.channel.clone(), self.stamp.clone())).await?;
        *slot = Some(opened.clone());
        Ok(opened)
    }
}

/// Divides requests into frames within the OSD's message limit. A larger frame would break the stream, and again when
/// its requests are repeated together.
fn to_frames(requests: Vec<(u64, record_request::Call)>) -> impl Iterator<Item = RecordFrame> {
    let frames = queue::cut(requests, FRAME_BYTES, |(_, call)| call.encoded_len());
    frames.into_iter().map(|requests| RecordFrame {
        requests: requests.into_iter().map(|(id, call)| RecordRequest { id, call: Some(call) }).collect(),
    })
}

async fn open_stream(channel: OsdChannel) -> Result<RecordPipe> {
    let (calls, requests, replies) = pipe(PIPE_CAPACITY, MAX_FRAME_REQUESTS);
    let frames = requests.flat_map(|requests| futures_util::stream::iter(to_frames(requests)));
    let mut client = RecordServiceClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let incoming = client.stream(frames).await.map_err(|status| osd_error(&status))?.into_inner();
    pando_rpc::spawn(read_replies(incoming, replies));
    Ok(calls)
}

async fn read_replies(
    mut incoming: tonic::Streaming<pando_proto::osd::RecordReplyFrame>,
    replies: PipeReplies<record_request::Call, record_reply::Result>,
) {
    loop {
        match incoming.message().await {
            Ok(Some(frame)) => {
                for reply in frame.replies {
                    let result = match reply.result {
                        Some(record_reply::Result::Error(status)) => Err(Error::from_rpc_status(status)),
                        Some(result) => Ok(result),
                        None => Err(Error::new(Reason::Unavailable, "the OSD sent a reply without a result")),
                    };
                    replies.complete(reply.id, result);
                }
            }
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%status, "record stream to an OSD broke");
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::Osd;
    use pando_proto::OsdId;
    use pando_rpc::TcpNet;

    use super::*;

    #[tokio::test]
    async fn connections_to_former_addresses_of_osds_are_dropped() {
        let connections = Connections::new(Arc::new(TcpNet), Keepalive::BULK);
        let mut map = ClusterMap::default();
        // A channel connects only for its first call.
        for (osd, address) in [(1, "one.invalid:1"), (2, "two.invalid:1"), (2, "two.invalid:2")] {
            map.osds.insert(OsdId(osd), Osd { address: address.to_owned(), ..Osd::default() });
            connections.objects(address, &map).unwrap();
        }
        assert_eq!(Vec::from_iter(connections.by_address.lock().keys()), ["one.invalid:1", "two.invalid:2"]);
    }
}
