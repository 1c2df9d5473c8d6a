//! Calls whose large fields are not copied (R134).
//!
//! tonic copies a whole message into a buffer, at both ends. Here the bytes of a large field travel in HTTP/2 frames of
//! their own. That is still an ordinary message of gRPC, so each peer understands it.

mod encoder;
mod messages;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Response, Status};
use tower::ServiceExt as _;

pub use self::encoder::Encoder;
pub use self::messages::Messages;

/// The metadata by which a call says that its connection carries only large data.
pub const DATA_CONNECTION_HEADER: &str = "pando-data-connection";
/// The flag and the length before each message of gRPC.
pub(crate) const PREFIX_BYTES: usize = 5;

/// An encoded message. Among the extensions of a server's response, it replaces the message of that response.
#[derive(Clone, Debug)]
pub struct BulkMessage(pub(crate) Vec<Bytes>);

impl BulkMessage {
    /// Encodes a message. `large` has the number and the content of a further field, which `message` leaves empty.
    /// The receiver has to check that content by the checksums of its pages.
    pub fn new(message: &impl Message, large: Option<(u32, Bytes)>) -> Self {
        let mut encoder = Encoder::default();
        encoder.fields(message);
        if let Some((number, content)) = large {
            encoder.large(number, content);
        }
        Self(encoder.finish())
    }

    pub(crate) fn into_body(self, trailers: Option<HeaderMap>) -> Body {
        body_of(stream::iter(self.0), trailers)
    }
}

fn body_of(parts: impl Stream<Item = Bytes> + Send + 'static, trailers: Option<HeaderMap>) -> Body {
    let frames = parts.map(Frame::data).chain(stream::iter(trailers.map(Frame::trailers)));
    Body::new(StreamBody::new(frames.map(Ok::<_, Status>)))
}

fn parts_of(messages: impl Stream<Item = Encoder>) -> impl Stream<Item = Bytes> {
    messages.flat_map(|message| stream::iter(message.finish()))
}

/// Returns the trailers of a call that has succeeded.
pub(crate) fn success() -> HeaderMap {
    HeaderMap::from_iter([(Status::GRPC_STATUS, http::HeaderValue::from_static("0"))])
}

/// Encoded messages. Among the extensions of a server's response, they replace the stream of that response. Among those
/// of a request, they are the ones that [`divert`] has taken.
#[derive(Clone)]
pub struct BulkStream(Arc<Mutex<Body>>);

impl BulkStream {
    /// Returns the stream of the messages of these encoders.
    pub fn new(messages: impl Stream<Item = Encoder> + Send + 'static) -> Self {
        Self::of(body_of(parts_of(messages), Some(success())))
    }

    fn of(body: Body) -> Self {
        Self(Arc::new(Mutex::new(body)))
    }

    pub(crate) fn into_body(self) -> Body {
        std::mem::take(&mut self.0.lock())
    }
}

/// Calls a method. A field of the answer that has arrived in one frame shares the memory of that frame.
///
/// Errors: the status of the server, or of the transport.
pub async fn call<M: Message + Default>(
    channel: Channel,
    method: &'static str,
    request: Request<BulkMessage>,
) -> Result<M, Status> {
    decode(send(channel, method, request.map(|message| message.into_body(None))).await?).await
}

/// Opens a stream that sends the messages of these encoders. Returns the answers.
///
/// Errors: as [`call`].
pub async fn open(
    channel: Channel,
    method: &'static str,
    request: Request<impl Stream<Item = Encoder> + Send + 'static>,
) -> Result<Response<Messages>, Status> {
    let response = send(channel, method, request.map(|messages| body_of(parts_of(messages), None))).await?;
    let metadata = MetadataMap::from_headers(response.headers().clone());
    Ok(Response::from_parts(metadata, answers(response)?, Extensions::new()))
}

async fn send(channel: Channel, method: &'static str, request: Request<Body>) -> Result<http::Response<Body>, Status> {
    let (metadata, _, body) = request.into_parts();
    let mut request = http::Request::new(body);
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static(method);
    *request.version_mut() = http::Version::HTTP_2;
    *request.headers_mut() = metadata.into_headers();
    request.headers_mut().insert(http::header::TE, http::HeaderValue::from_static("trailers"));
    request.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))
}

fn answers(response: http::Response<Body>) -> Result<Messages, Status> {
    // An early refusal is in the headers, and all other outcomes are in the trailers.
    match Status::from_header_map(response.headers()) {
        Some(refusal) if refusal.code() != Code::Ok => Err(refusal),
        _ => Ok(Messages::new(response.into_body(), false)),
    }
}

async fn decode<M: Message + Default>(response: http::Response<Body>) -> Result<M, Status> {
    let mut answers = answers(response)?;
    let message = answers.only().await;
    match answers.status {
        Some(status) if status.code() == Code::Ok => message,
        Some(status) => Err(status),
        None => message.and(Err(Status::unavailable("the answer has ended without a status"))),
    }
}

/// Keeps the messages of a call from tonic, if its method is among `always`, or among `for_data` on a connection for data.
/// The handler gets an empty message instead, and has to ask for the real ones with [`diverted`].
pub fn divert(always: &[&str], for_data: &[&str], mut request: http::Request<Body>) -> http::Request<Body> {
    let method = request.uri().path();
    if always.contains(&method) || for_data.contains(&method) && request.headers().contains_key(DATA_CONNECTION_HEADER)
    {
        let empty = BulkMessage(vec![Bytes::from_static(&[0; PREFIX_BYTES])]).into_body(None);
        let body = std::mem::replace(request.body_mut(), empty);
        request.extensions_mut().insert(BulkStream::of(body));
    }
    request
}

/// Returns the messages of a request that [`divert`] has taken. Their large fields are ready for direct I/O.
pub fn diverted<T>(request: &mut Request<T>) -> Option<Messages> {
    Some(Messages::new(request.extensions_mut().remove::<BulkStream>()?.into_body(), true))
}
