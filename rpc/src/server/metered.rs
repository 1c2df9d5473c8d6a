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
use pando_proto::methods::rule_of;
use pando_proto::{Error, Reason};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

use super::budget::{Budget, Charge, Unsent};
use super::peer::Peer;

/// Memory for the answers of a daemon.
const ANSWER_BYTES: usize = 256 << 20;
/// Memory for the requests of a rank or a mon, and for those about objects.
const REQUEST_BYTES: usize = 128 << 20;
const OBJECT_REQUEST_BYTES: usize = 512 << 20;
/// Smaller messages take about as much memory as their calls, and are not counted.
const MIN_COUNTED_BYTES: usize = 16 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The budgets of a server.
pub(super) struct Budgets {
    answers: Arc<Budget>,
    requests: Arc<Budget>,
    object_requests: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Self {
        let [answers, requests, object_requests] = [ANSWER_BYTES, REQUEST_BYTES, OBJECT_REQUEST_BYTES].map(Budget::new);
        Self { answers, requests, object_requests }
    }
}

impl Budgets {
    /// Begins to count the memory of a call. Returns `None` for a call between daemons, and for a stream of requests,
    /// whose service has limits of its own.
    pub fn meter(&self, request: &mut http::Request<Body>, peer: &Peer) -> Option<Arc<MeteredCall>> {
        let path = request.uri().path();
        let is_of_daemon = request.extensions().get::<Principal>().is_some_and(|caller| caller.role.is_daemon());
        if is_of_daemon || path.ends_with("/Stream") || !rule_of(path)?.roles.contains(&Role::Admin) {
            return None;
        }
        let requests = if path.starts_with("/pando.osd.") { &self.object_requests } else { &self.requests };
        let call = Arc::new(MeteredCall {
            peer: peer.clone(),
            answers: Arc::clone(&self.answers),
            requests: Arc::clone(requests),
            charges: Mutex::default(),
        });
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Body::new(RequestBody { body, call: Arc::clone(&call), bytes: 0 });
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
}

fn overloaded(what: &str) -> Status {
    let message = format!("this daemon has no memory for more {what} of this caller: try again");
    Error::new(Reason::Overloaded, message).retry_after(RETRY_DELAY).into()
}

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// A request is refused instead of delayed: its unread bytes would block all calls of the connection.
struct RequestBody {
    body: Body,
    call: Arc<MeteredCall>,
    bytes: usize,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // The peer chooses the size of the frames, so their bytes are taken in larger steps.
        self.bytes += frame.iter().flatten().find_map(Frame::data_ref).map_or(0, Bytes::len);
        if self.bytes >= MIN_COUNTED_BYTES {
            let bytes = std::mem::take(&mut self.bytes);
            let charge = self.call.requests.try_take(&self.call.peer, bytes).ok_or_else(|| overloaded("requests"))?;
            self.call.charges.lock().request.push(charge);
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
        let MeteredCall { peer, answers, charges, .. } = &*self.call;
        let mut reserved = std::mem::take(&mut charges.lock().answer);
        if bytes.len() < MIN_COUNTED_BYTES {
            return Frame::data(bytes);
        }
        reserved.shrink_to(bytes.len());
        let charge = if reserved.is_empty() { answers.try_take(peer, bytes.len()) } else { Some(reserved) };
        let Some(charge) = charge else {
            // Only calls that may be repeated have large answers without a reservation.
            self.body = Body::empty();
            return Frame::trailers(overloaded("answers").into_http::<()>().into_parts().0.headers);
        };
        Frame::data(Bytes::from_owner(CountedBytes { bytes, _unsent: answers.hold(peer, charge) }))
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
