//! The memory of the requests and answers of calls, which [budgets](super::budget) limit (R87).
//!
//! A handler with large answers waits for their memory before it begins. Other answers are counted when they exist, and
//! are replaced by an error if they do not fit. Requests are counted while they arrive.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use pando_proto::access::{Principal, Role};
use pando_proto::methods::{HEALTH_CHECK, rule_of};
use pando_proto::{Error, MAX_MESSAGE_BYTES, Reason};
use parking_lot::Mutex;
use smart_default::SmartDefault;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use super::budget::{Budget, Charge, Unsent};
use super::peer::{Peer, STALL_TIME};
use crate::bulk::PREFIX_BYTES;

/// Memory for the answers of a daemon.
const ANSWER_BYTES: usize = 256 << 20;
/// Memory for the requests of a rank or a mon, and for those about objects or in streams.
const REQUEST_BYTES: usize = 128 << 20;
const LARGE_REQUEST_BYTES: usize = 512 << 20;
/// Memory of a call with small messages. Smaller messages are not counted beside it.
const MIN_COUNTED_BYTES: usize = 16 << 10;
/// Longest time for which a handler that waits keeps its memory from the other calls of its connection.
const RESERVATION_TIME: Duration = Duration::from_millis(250);
/// The services whose calls may wait in large numbers. Those of the mons are left out, because they carry heartbeats.
const SERVICES_OF_FILES: [&str; 2] = ["/pando.mds.v1.NamespaceService/", "/pando.osd.v1.ObjectService/"];
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The budgets of a server.
#[derive(SmartDefault)]
pub(super) struct Budgets {
    #[default(Budget::new(ANSWER_BYTES))]
    answers: Arc<Budget>,
    #[default(Budget::new(REQUEST_BYTES))]
    requests: Arc<Budget>,
    #[default(Budget::new(LARGE_REQUEST_BYTES))]
    large_requests: Arc<Budget>,
}

impl Budgets {
    /// Begins to count the memory of a call. Returns `None` if its answer is not counted: it is a call between daemons,
    /// or a stream, whose service has limits of its own.
    pub fn meter(&self, request: &mut http::Request<Body>, peer: &Peer) -> Option<Arc<MeteredCall>> {
        let path = request.uri().path();
        let is_of_daemon = request.extensions().get::<Principal>().is_some_and(|caller| caller.role.is_daemon());
        let is_stream = path.ends_with("/Stream");
        if is_of_daemon || !rule_of(path)?.roles.contains(if is_stream { &Role::Client } else { &Role::Admin }) {
            return None;
        }
        let requests = if is_stream || path.starts_with("/pando.osd.") { &self.large_requests } else { &self.requests };
        let counting = match path {
            HEALTH_CHECK => Counting::Refused,
            _ if is_stream => Counting::Incomplete(Framing::default()),
            _ => Counting::All,
        };
        let call = Arc::new(MeteredCall {
            peer: peer.clone(),
            answers: Arc::clone(&self.answers),
            requests: Arc::clone(requests),
            charges: Mutex::default(),
        });
        // The first frame of the request pays for the call.
        let bytes = if SERVICES_OF_FILES.iter().any(|it| path.starts_with(it)) { MIN_COUNTED_BYTES } else { 0 };
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Body::new(RequestBody { body, call: Arc::clone(&call), bytes, counting, stall: None });
        if is_stream {
            request.extensions_mut().insert(StreamMemory(Some(call)));
            return None;
        }
        request.extensions_mut().insert(AnswerMemory(Some(Arc::clone(&call))));
        Some(call)
    }
}

/// One call whose memory is counted.
pub(super) struct MeteredCall {
    peer: Peer,
    answers: Arc<Budget>,
    requests: Arc<Budget>,
    charges: Mutex<Charges>,
}

#[derive(Default)]
struct Charges {
    request: Vec<Charge>,
    answer: Charge,
}

impl MeteredCall {
    fn count_request(&self, bytes: usize) -> Result<(), Status> {
        let charge = self.requests.try_take(&self.peer, bytes).ok_or_else(|| overloaded("requests"))?;
        self.charges.lock().request.push(charge);
        Ok(())
    }

    /// Counts the bytes of an answer until they are dropped.
    pub fn count_answer(&self, bytes: Bytes) -> Result<Bytes, Status> {
        Ok(self.count_answer_from(MIN_COUNTED_BYTES, bytes)?)
    }

    fn count_answer_from(&self, min_bytes: usize, bytes: Bytes) -> Result<Bytes, Error> {
        let Self { peer, answers, charges, .. } = self;
        let mut reserved = std::mem::take(&mut charges.lock().answer);
        if bytes.len() < min_bytes {
            return Ok(bytes);
        }
        reserved.shrink_to(bytes.len());
        let charge = if reserved.is_empty() { answers.try_take(peer, bytes.len()) } else { Some(reserved) };
        // Only calls that may be repeated have large answers without a reservation.
        let charge = charge.ok_or_else(|| overloaded("answers"))?;
        Ok(Bytes::from_owner(CountedBytes { bytes, _unsent: answers.hold(peer, charge) }))
    }

    /// Frees the memory of the request, and counts the answer until the connection has taken it.
    pub fn answer(self: Arc<Self>, response: http::Response<Body>) -> http::Response<Body> {
        self.charges.lock().request.clear();
        // An error has no body, and has to end with its headers.
        if http_body::Body::is_end_stream(response.body()) {
            return response;
        }
        response.map(|body| Body::new(AnswerBody { body, call: self }))
    }
}

/// The memory for the answer to one call.
#[derive(Clone, Default)]
pub struct AnswerMemory(Option<Arc<MeteredCall>>);

impl AnswerMemory {
    /// Returns the memory for the answer to a request.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Waits until the caller may have an answer of up to so many bytes. A handler calls this once.
    pub async fn reserve(&self, bytes: usize) {
        if let Some(call) = self.0.as_ref().filter(|_| bytes >= MIN_COUNTED_BYTES) {
            let charge = call.answers.take(&call.peer, bytes).await;
            call.charges.lock().answer = charge;
        }
    }

    /// Reserves memory, and runs a handler that may be repeated. If it is slow, its answer is counted only when it
    /// exists, so that it delays no other call.
    pub async fn reserve_briefly<T>(&self, bytes: usize, handler: impl Future<Output = T>) -> T {
        let Some(call) = self.0.as_ref().filter(|_| bytes >= MIN_COUNTED_BYTES) else { return handler.await };
        self.reserve(bytes).await;
        let mut handler = std::pin::pin!(handler);
        if let Ok(answer) = tokio::time::timeout(RESERVATION_TIME, &mut handler).await {
            return answer;
        }
        call.charges.lock().answer = Charge::default();
        handler.await
    }

    /// Counts bytes of any size until they are dropped. A stream has many small answers, which add up.
    pub fn hold(&self, bytes: Bytes) -> Result<Bytes, Error> {
        let Some(call) = &self.0 else { return Ok(bytes) };
        call.count_answer_from(0, bytes)
    }

    /// Counts the bytes by which the request has grown when it was decoded.
    pub fn count_decoded(&self, bytes: usize) -> Result<(), Status> {
        self.0.as_ref().filter(|_| bytes >= MIN_COUNTED_BYTES).map_or(Ok(()), |call| call.count_request(bytes))
    }
}

/// The memory for the calls that one stream carries.
#[derive(Clone, Default)]
pub struct StreamMemory(Option<Arc<MeteredCall>>);

/// Memory that counts for a caller until this value is dropped.
#[derive(Default)]
pub struct HeldMemory {
    _request: Charge,
}

impl StreamMemory {
    /// Returns the memory for the calls of a stream.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Counts requests that have arrived.
    pub fn hold_requests(&self, bytes: usize) -> Result<HeldMemory, Error> {
        let Some(call) = &self.0 else { return Ok(HeldMemory::default()) };
        let charge = call.requests.try_take(&call.peer, bytes).ok_or_else(|| overloaded("requests"))?;
        Ok(HeldMemory { _request: charge })
    }

    /// Returns the memory for the answer to one of the calls.
    pub fn for_answer(&self) -> AnswerMemory {
        let of_call = |stream: &Arc<MeteredCall>| MeteredCall {
            peer: stream.peer.clone(),
            answers: Arc::clone(&stream.answers),
            requests: Arc::clone(&stream.requests),
            charges: Mutex::default(),
        };
        AnswerMemory(self.0.as_ref().map(of_call).map(Arc::new))
    }
}

fn overloaded(what: &str) -> Error {
    let message = format!("this daemon has no memory for more {what} of this caller: try again");
    Error::new(Reason::Overloaded, message).retry_after(RETRY_DELAY)
}

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// A request is refused instead of delayed: its unread bytes would block all calls of the connection.
struct RequestBody {
    body: Body,
    call: Arc<MeteredCall>,
    /// The bytes that are not charged yet.
    bytes: usize,
    counting: Counting,
    /// The time until the request counts as stalled. It runs while a request that holds memory gets no bytes.
    stall: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Becomes ready when the rest of the request is overdue, and other requests may lack its memory.
    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.call.charges.lock().request.is_empty() {
            ready!(self.stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_TIME))).as_mut().poll(cx));
            self.stall = None;
            if !self.call.requests.has_room(&self.call.peer, MAX_MESSAGE_BYTES) {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

enum Counting {
    All,
    /// Only the message that has not arrived as a whole counts.
    Incomplete(Framing),
    /// Anybody may call the method, so it gets no memory.
    Refused,
}

/// The place in a sequence of messages.
#[derive(Default)]
struct Framing {
    prefix: Vec<u8>,
    /// The missing bytes of the message whose prefix has arrived.
    missing: usize,
}

impl Framing {
    /// Returns the number of bytes behind the last message that ends in `data`, if one does.
    fn advance(&mut self, mut data: &[u8]) -> Option<usize> {
        let mut rest = None;
        while !data.is_empty() {
            if self.missing == 0 {
                let (part, later) = data.split_at(data.len().min(PREFIX_BYTES - self.prefix.len()));
                self.prefix.extend_from_slice(part);
                data = later;
                let [_, a, b, c, d] = self.prefix[..] else { break };
                self.missing = u32::from_be_bytes([a, b, c, d]) as usize;
                self.prefix.clear();
            }
            let taken = self.missing.min(data.len());
            self.missing -= taken;
            data = &data[taken..];
            if self.missing == 0 {
                rest = Some(data.len());
            }
        }
        rest
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            return self.poll_stalled(cx).map(|()| Some(Err(overloaded("requests").into())));
        };
        self.stall = None;
        let data = frame.iter().flatten().find_map(Frame::data_ref).map_or(&[][..], Bytes::as_ref);
        self.bytes += data.len();
        if let Counting::Incomplete(framing) = &mut self.counting
            && let Some(rest) = framing.advance(data)
        {
            self.bytes = rest;
            self.call.charges.lock().request.clear();
        }
        // The peer chooses the size of the frames, so their bytes are taken in larger steps.
        if self.bytes >= MIN_COUNTED_BYTES {
            if matches!(self.counting, Counting::Refused) {
                return Poll::Ready(Some(Err(Error::new(Reason::TooLarge, "the request is too large").into())));
            }
            let bytes = std::mem::take(&mut self.bytes);
            self.call.count_request(bytes)?;
        }
        Poll::Ready(frame)
    }
}

struct AnswerBody {
    body: Body,
    call: Arc<MeteredCall>,
}

/// The bytes of an answer, which HTTP/2 drops when it has written them to the connection.
struct CountedBytes {
    bytes: Bytes,
    _unsent: Unsent,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AnswerBody {
    fn count(&mut self, bytes: Bytes) -> Frame<Bytes> {
        self.call.count_answer(bytes).map(Frame::data).unwrap_or_else(|refusal| {
            self.body = Body::empty();
            Frame::trailers(refusal.into_http::<()>().into_parts().0.headers)
        })
    }
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        Poll::Ready(frame.map(|frame| Ok(frame.into_data().map_or_else(|other| other, |bytes| self.count(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r87_the_ends_of_messages_are_found_wherever_the_frames_end() {
        let stream = [&[0, 0, 0, 0, 2, 7, 7][..], &[0; 5], &[0, 0, 0, 1, 0], &[7; 255]].concat();
        for cut in 0..stream.len() {
            let mut framing = Framing::default();
            let last_end = [12, 7].into_iter().find(|end| *end <= cut);
            assert_eq!(framing.advance(&stream[..cut]), last_end.map(|end| cut - end));
            assert_eq!(framing.advance(&stream[cut..]), (cut < 12).then_some(260));
            assert_eq!(framing.advance(&[7, 0]), Some(1));
        }
    }

    /// A request that stops after its first frame.
    struct Stopped(Option<Bytes>);

    impl http_body::Body for Stopped {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Polled {
            self.0.take().map_or(Poll::Pending, |data| Poll::Ready(Some(Ok(Frame::data(data)))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn r87_an_incomplete_request_is_refused_when_others_lack_its_memory() {
        let budgets = Budgets::default();
        let peer = Peer::default();
        let begin = |sent_bytes: usize| {
            let mut data = vec![0; PREFIX_BYTES + sent_bytes];
            data[1..PREFIX_BYTES].copy_from_slice(&(1u32 << 20).to_be_bytes());
            let request = http::Request::post("/pando.mds.v1.SessionService/Stream");
            let mut request = request.body(Body::new(Stopped(Some(data.into())))).unwrap();
            budgets.meter(&mut request, &peer);
            request.into_body()
        };
        let refusal = async |body: &mut Body| loop {
            let next = std::future::poll_fn(|cx| http_body::Body::poll_frame(Pin::new(body), cx));
            if let Err(status) = tokio::time::timeout(3 * STALL_TIME, next).await.ok()?? {
                return Some(Error::from_tonic(&status).reason);
            }
        };
        let [mut incomplete, mut idle] = [1 << 19, 1 << 20].map(begin);
        assert_eq!([refusal(&mut incomplete).await, refusal(&mut idle).await], [None, None]);
        let _others = budgets.large_requests.try_take(&peer, LARGE_REQUEST_BYTES - MAX_MESSAGE_BYTES).unwrap();
        assert_eq!([refusal(&mut incomplete).await, refusal(&mut idle).await], [Some(Reason::Overloaded), None]);
    }
}
