//! The stream that carries many small reads and writes of one caller.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pando_proto::access::Principal;
use pando_proto::osd::object_reply::Result as Answer;
use pando_proto::osd::object_request::Call;
use pando_proto::osd::{ObjectFrame, ObjectReply, ObjectRequest};
use pando_proto::{Error, MAX_OBJECT_FRAME_REQUESTS, MAX_STREAMED_BYTES, Reason, Result};
use pando_rpc::bulk::{BulkStream, Encoder, Messages};
use pando_rpc::{HeldMemory, StreamMemory, queue};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Objects, READ_DATA_FIELD};

/// Requests of one stream that run, or whose replies have not left (I8). Further ones wait in the connection.
const MAX_OPEN_REQUESTS: usize = 1024;
const MAX_FRAME_REPLIES: usize = 64;
/// A frame ends at this size, because its receiver delivers no reply before the last byte.
const FRAME_BYTES: usize = 1 << 20;
/// Memory of a running request, beside its data.
const REQUEST_BYTES: usize = 2048;
/// A larger read waits for the memory of its answer, as a unary call does, and counts with so many bytes meanwhile.
const SMALL_READ_BYTES: usize = 16 << 10;
/// A client repeats its request after this time. The earlier copy must not keep its place, or the stream would fill up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The numbers of the fields that lead from a frame to the answer of a read.
const FRAME_REPLIES: u32 = 1;
const REPLY_READ: u32 = 4;

/// A reply that waits until the caller reads it.
struct QueuedReply {
    reply: ObjectReply,
    _place: OwnedSemaphorePermit,
}

/// A frame that keeps at most one request too many. A request has two bytes on the wire, and some hundred in memory (R87).
#[derive(Default)]
struct BoundedFrame(ObjectFrame);

impl Message for BoundedFrame {
    fn merge_field(
        &mut self,
        number: u32,
        kind: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if self.0.requests.len() > MAX_OBJECT_FRAME_REQUESTS {
            return skip_field(kind, number, bytes, context);
        }
        self.0.merge_field(number, kind, bytes, context)
    }

    fn encode_raw(&self, bytes: &mut impl BufMut) {
        self.0.encode_raw(bytes);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// See the [module](self).
pub(super) struct ObjectStream {
    pub objects: Objects,
    /// The caller, if it has the role `client`.
    pub client: Option<Principal>,
    pub memory: StreamMemory,
}

impl ObjectStream {
    /// Serves the requests in a task of its own. So they go on while the caller reads no reply, and never keep a place
    /// in the queue of a placement group.
    pub fn start(self, frames: Messages) -> BulkStream {
        let (replies, queued) = queue::coalescing(MAX_OPEN_REQUESTS, MAX_FRAME_REPLIES);
        // The task ends when the connection drops the stream of replies, and with it this sender.
        let (alive, ended) = tokio::sync::oneshot::channel::<()>();
        pando_rpc::spawn(async move {
            tokio::select! {
                biased;
                _ = ended => {}
                () = self.objects.0.shutdown.stopped() => {}
                () = self.serve(frames, replies) => {}
            }
        });
        BulkStream::new(queued.flat_map(move |queued| {
            let _alive = &alive;
            futures_util::stream::iter(queue::cut(queued, FRAME_BYTES, |queued| queued.reply.encoded_len())).map(encode)
        }))
    }

    async fn serve(&self, mut frames: Messages, replies: queue::Sender<QueuedReply>) {
        let places = Arc::new(Semaphore::new(MAX_OPEN_REQUESTS));
        let mut running = FuturesUnordered::new();
        loop {
            // The places for the largest frame are taken first, so that no frame waits in memory.
            let receiving = async {
                let places = Arc::clone(&places).acquire_many_owned(MAX_OBJECT_FRAME_REQUESTS as u32).await.ok()?;
                Some((places, frames.next().await.ok()??))
            };
            let received = tokio::select! {
                biased;
                Some(reply) = running.next() => {
                    // The queue has room for all open requests.
                    let _ = replies.push(reply);
                    continue;
                }
                received = receiving => received,
            };
            let Some((mut places, BoundedFrame(frame))) = received else { break };
            // The data of each write keep the whole frame in memory.
            let bytes = frame.encoded_len() + frame.requests.iter().map(running_bytes).sum::<usize>();
            let is_too_long = frame.requests.len() > MAX_OBJECT_FRAME_REQUESTS;
            let memory = if is_too_long {
                let message = format!("a frame has up to {MAX_OBJECT_FRAME_REQUESTS} requests: divide it");
                Err(Error::new(Reason::InvalidRequest, message))
            } else {
                self.memory.hold_requests(bytes).map(Arc::new)
            };
            for (request, place) in frame.requests.into_iter().zip(std::iter::from_fn(|| places.split(1))) {
                running.push(self.answer(request, memory.clone(), place));
            }
            // Some requests of such a frame get no reply, so the stream ends.
            if is_too_long {
                break;
            }
        }
        while let Some(reply) = running.next().await {
            let _ = replies.push(reply);
        }
    }

    async fn answer(
        &self,
        request: ObjectRequest,
        memory: Result<Arc<HeldMemory>>,
        place: OwnedSemaphorePermit,
    ) -> QueuedReply {
        let outcome = match &memory {
            Ok(_) => tokio::time::timeout(REQUEST_TIMEOUT, self.run(request.call)).await.unwrap_or_else(|_| {
                Err(Error::new(Reason::Unavailable, "the placement group does not answer: try again"))
            }),
            Err(error) => Err(error.clone()),
        };
        let answer = outcome.unwrap_or_else(|error| Answer::Error(error.to_rpc_status()));
        QueuedReply { reply: ObjectReply { id: request.id, result: Some(answer) }, _place: place }
    }

    async fn run(&self, call: Option<Call>) -> Result<Answer> {
        let client = self.client.as_ref();
        match call {
            Some(Call::Write(request)) if request.data.len() as u64 <= MAX_STREAMED_BYTES => {
                Ok(Answer::Write(self.objects.write_object(client, request).await?))
            }
            Some(Call::Read(request)) if request.length <= MAX_STREAMED_BYTES => {
                let memory = self.memory.for_answer();
                let read = || self.objects.read_object(client, request);
                let mut response = match request.length as usize {
                    ..=SMALL_READ_BYTES => read().await?,
                    bytes => Box::pin(memory.reserve_briefly(bytes, read())).await?,
                };
                response.data = memory.hold(response.data)?;
                Ok(Answer::Read(response))
            }
            _ => {
                let message = format!(
                    "a stream carries reads and writes of up to {MAX_STREAMED_BYTES} bytes: use `Read` or `Write`"
                );
                Err(Error::new(Reason::InvalidRequest, message))
            }
        }
    }
}

fn running_bytes(request: &ObjectRequest) -> usize {
    match &request.call {
        Some(Call::Read(read)) if read.length > SMALL_READ_BYTES as u64 => SMALL_READ_BYTES,
        _ => REQUEST_BYTES,
    }
}

/// Encodes a frame of replies without a copy of their larger data.
fn encode(replies: Vec<QueuedReply>) -> Encoder {
    let mut encoder = Encoder::default();
    for QueuedReply { reply, .. } in replies {
        encoder.open(FRAME_REPLIES, reply.encoded_len());
        if let Some(Answer::Read(read)) = reply.result {
            encoder.fields(&ObjectReply { id: reply.id, result: None });
            encoder.with_data(REPLY_READ, read, READ_DATA_FIELD, |it| (&mut it.data, &it.checksums));
        } else {
            encoder.fields(&reply);
        }
    }
    encoder
}
