//! The stream for the reads and writes below 256 KiB on one connection to an OSD.
//!
//! A unary call costs more CPU time than the OSD needs for 4 KiB. So a client that makes many such calls opens a stream
//! in the background, and uses unary calls until the OSD has accepted it. An open stream causes pings, so it ends when it
//! is idle.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_mon_client::ClusterStamp;
use pando_proto::osd::{ObjectReplyFrame, ObjectRequest, object_reply, object_request};
use pando_proto::{Error, MAX_OBJECT_FRAME_REQUESTS, STREAMED_BYTES_HEADER};
use pando_rpc::bulk::{self, Encoder};
use pando_rpc::pipe::{Pipe, pipe};
use pando_rpc::queue;
use parking_lot::Mutex;
use prost::Message as _;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tonic::service::Interceptor as _;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::connections::{PIPE_CAPACITY, WRITE_DATA_FIELD};

/// Small unary calls after which the client opens a stream.
const CALLS_BEFORE_STREAM: u32 = 16;
/// Further calls are unary ones. An OSD stops reading a stream with more open calls, which may all wait for one group.
const MAX_OPEN_CALLS: usize = 768;
/// Calls above this size are *medium* ones. An OSD that names no limit, as those of release 0.6, takes none of them.
const MAX_SMALL_BYTES: u64 = 16 << 10;
/// Further medium calls are unary ones, because each later call of the stream waits behind these bytes.
const MAX_OPEN_MEDIUM_BYTES: u64 = 4 << 20;
/// A frame ends at this size, because the OSD begins no request before the last byte.
const FRAME_BYTES: usize = 1 << 20;
/// The numbers of the fields that lead from a frame to a write.
const FRAME_REQUESTS: u32 = 1;
const REQUEST_WRITE: u32 = 2;
const IDLE_TIME: Duration = Duration::from_secs(2);

type ObjectPipe = Pipe<object_request::Call, object_reply::Result>;

type Reply = oneshot::Receiver<Result<object_reply::Result, Error>>;

enum Phase {
    /// No stream is open. The number counts the small unary calls.
    Closed(u32),
    Opening,
    Open(OpenStream),
}

struct OpenStream {
    pipe: ObjectPipe,
    /// The size of the largest call that the OSD accepts.
    limit_bytes: u64,
    /// The sizes of the medium calls without a reply, by their ids. Their callers may have given up.
    medium: FxHashMap<u64, u64>,
}

impl OpenStream {
    /// Sends a call, if the stream has room for it.
    fn start(&mut self, id: u64, bytes: u64, call: impl FnOnce() -> object_request::Call) -> Option<Reply> {
        let is_medium = bytes > MAX_SMALL_BYTES;
        let is_crowded = is_medium && self.medium.values().sum::<u64>() + bytes > MAX_OPEN_MEDIUM_BYTES;
        if is_crowded || bytes > self.limit_bytes || self.pipe.in_flight() >= MAX_OPEN_CALLS {
            return None;
        }
        let reply = self.pipe.start(id, call()).ok()?;
        if is_medium {
            self.medium.insert(id, bytes);
        }
        Some(reply)
    }
}

/// See the [module](self).
pub(crate) struct ObjectStream {
    phase: Mutex<Phase>,
    next_id: AtomicU64,
}

/// Marks the stream as closed when its task ends, also together with its runtime.
struct CloseGuard(Weak<ObjectStream>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        if let Some(stream) = self.0.upgrade() {
            *stream.phase.lock() = Phase::Closed(0);
        }
    }
}

impl ObjectStream {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { phase: Mutex::new(Phase::Closed(0)), next_id: AtomicU64::new(1) })
    }

    /// Runs a call of so many bytes in the stream. Returns `None` if the caller has to make a unary call.
    pub async fn call(
        self: &Arc<Self>,
        bytes: u64,
        call: impl FnOnce() -> object_request::Call,
        connect: impl FnOnce() -> (Channel, ClusterStamp),
    ) -> Option<Result<object_reply::Result, Status>> {
        Some(match self.start(bytes, call, connect)?.await {
            Ok(Ok(object_reply::Result::Error(status))) => Err(Error::from_rpc_status(status).to_tonic()),
            Ok(Ok(answer)) => Ok(answer),
            // A status without details counts as one of the transport, and leaves the outcome open.
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("the stream to the OSD was closed")),
        })
    }

    /// Sends a call in the open stream, or counts a unary call.
    fn start(
        self: &Arc<Self>,
        bytes: u64,
        call: impl FnOnce() -> object_request::Call,
        connect: impl FnOnce() -> (Channel, ClusterStamp),
    ) -> Option<Reply> {
        let mut phase = self.phase.lock();
        match &mut *phase {
            Phase::Open(open) => return open.start(self.next_id.fetch_add(1, Ordering::Relaxed), bytes, call),
            Phase::Opening => {}
            Phase::Closed(calls) if *calls < CALLS_BEFORE_STREAM => *calls += 1,
            Phase::Closed(_) => {
                *phase = Phase::Opening;
                // A runtime that shuts down drops the task at once, and its guard takes the lock.
                drop(phase);
                pando_rpc::spawn(run(CloseGuard(Arc::downgrade(self)), connect()));
            }
        }
        None
    }
}

/// Opens the stream, and delivers its replies until it is idle or broken.
async fn run(guard: CloseGuard, (channel, mut stamp): (Channel, ClusterStamp)) -> Result<(), Status> {
    let (calls, requests, replies) = pipe(PIPE_CAPACITY, MAX_OBJECT_FRAME_REQUESTS);
    let cut =
        |requests| queue::cut(requests, FRAME_BYTES, |(_, call): &(u64, object_request::Call)| call.encoded_len());
    let frames = requests.flat_map(move |requests| futures_util::stream::iter(cut(requests))).map(encode);
    let request = stamp.call(Request::new(()))?.map(|()| frames);
    let (metadata, mut incoming, _) =
        bulk::open(channel, "/pando.osd.v1.ObjectService/Stream", request).await?.into_parts();
    let limit = metadata.get(STREAMED_BYTES_HEADER).and_then(|limit| limit.to_str().ok()?.parse().ok());
    match guard.0.upgrade() {
        Some(stream) => {
            *stream.phase.lock() = Phase::Open(OpenStream {
                pipe: calls,
                limit_bytes: limit.unwrap_or(MAX_SMALL_BYTES),
                medium: FxHashMap::default(),
            })
        }
        None => return Ok(()),
    }
    loop {
        let Ok(frame) = tokio::time::timeout(IDLE_TIME, incoming.next::<ObjectReplyFrame>()).await else {
            if replies.is_idle() { return Ok(()) } else { continue }
        };
        let Some(frame) = frame? else { return Ok(()) };
        if let Some(stream) = guard.0.upgrade()
            && let Phase::Open(open) = &mut *stream.phase.lock()
        {
            frame.replies.iter().for_each(|reply| _ = open.medium.remove(&reply.id));
        }
        for reply in frame.replies {
            let Some(result) = reply.result else { return Ok(()) };
            replies.complete(reply.id, Ok(result));
        }
    }
}

/// Encodes a frame of requests without a copy of their larger data.
fn encode(requests: Vec<(u64, object_request::Call)>) -> Encoder {
    let mut encoder = Encoder::default();
    for (id, call) in requests {
        let request = ObjectRequest { id, call: Some(call) };
        encoder.open(FRAME_REQUESTS, request.encoded_len());
        if let Some(object_request::Call::Write(write)) = request.call {
            encoder.fields(&ObjectRequest { id, call: None });
            encoder.with_data(REQUEST_WRITE, write, WRITE_DATA_FIELD, |it| (&mut it.data, &it.checksums));
        } else {
            encoder.fields(&request);
        }
    }
    encoder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r134_medium_calls_use_the_stream_only_within_the_limits_of_the_osd_and_of_the_open_bytes() {
        for (limit_bytes, expected) in [(MAX_SMALL_BYTES, 0), (200_000, 36)] {
            let (pipe, _requests, _replies) = pipe(PIPE_CAPACITY, MAX_OBJECT_FRAME_REQUESTS);
            let mut open = OpenStream { pipe, limit_bytes, medium: FxHashMap::default() };
            let mut takes =
                |id, bytes| open.start(id, bytes, || object_request::Call::Read(Default::default())).is_some();
            assert_eq!((0..100).filter(|id| takes(*id, 115_000)).count(), expected);
            assert!(takes(100, MAX_SMALL_BYTES));
        }
    }
}
