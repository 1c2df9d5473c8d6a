//! Unary calls whose large field is not copied (R134).
//!
//! tonic copies a whole message into a buffer, at both ends. Here the large field comes last, and its bytes travel in
//! HTTP/2 frames of their own. That is still an ordinary message of gRPC, so each peer understands it.

use bytes::{Buf as _, BufMut as _, Bytes};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use pando_proto::MAX_MESSAGE_BYTES;
use pando_proto::checksum::{self, MessageCheck, crc32c, crc32c_append};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tower::ServiceExt as _;

/// The metadata by which a call says that its connection carries only large data.
pub const DATA_CONNECTION_HEADER: &str = "pando-data-connection";
/// The flag and the length before each message of gRPC.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The prefix and the checksum.
const LEAD_BYTES: usize = PREFIX_BYTES + checksum::FIELD_BYTES;

/// An encoded message. Among the extensions of a server's response, it replaces the message of that response.
#[derive(Clone, Debug)]
pub struct BulkMessage {
    /// All bytes before the content of the large field.
    head: Bytes,
    pub(crate) data: Bytes,
}

impl BulkMessage {
    /// Encodes a message. `large` has the number and the content of a further field, which `message` leaves empty.
    pub fn new(message: &impl Message, large: Option<(u32, Bytes)>) -> Self {
        let mut head = vec![0; LEAD_BYTES];
        message.encode_raw(&mut head);
        if let Some((field, data)) = &large {
            encode_key(*field, WireType::LengthDelimited, &mut head);
            encode_varint(data.len() as u64, &mut head);
        }
        let (_, data) = large.unwrap_or_default();
        let length = head.len() - PREFIX_BYTES + data.len();
        let checksum = crc32c_append(crc32c(&head[LEAD_BYTES..]), &data);
        let mut lead = &mut head[1..];
        lead.put_u32(length as u32);
        lead.put_slice(&checksum::field(checksum));
        Self { head: head.into(), data }
    }

    pub(crate) fn into_body(self, trailers: Option<HeaderMap>) -> Body {
        let data = [self.head, self.data].into_iter().filter(|part| !part.is_empty()).map(Frame::data);
        let frames = data.chain(trailers.map(Frame::trailers)).map(Ok::<_, Status>);
        Body::new(StreamBody::new(futures_util::stream::iter(frames)))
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
    let (metadata, _, message) = request.into_parts();
    let mut request = http::Request::new(message.into_body(None));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static(method);
    *request.version_mut() = http::Version::HTTP_2;
    *request.headers_mut() = metadata.into_headers();
    request.headers_mut().insert(http::header::TE, http::HeaderValue::from_static("trailers"));
    request.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    let response = channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))?;
    decode(response).await
}

async fn decode<M: Message + Default>(response: http::Response<Body>) -> Result<M, Status> {
    // An early refusal is in the headers, and all other outcomes are in the trailers.
    if let Some(refusal) = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        return Err(refusal);
    }
    let body = Limited::new(response.into_body(), PREFIX_BYTES + MAX_MESSAGE_BYTES);
    let (mut check, mut prefix_bytes) = (MessageCheck::default(), PREFIX_BYTES);
    let add = |frame: Frame<Bytes>| {
        if let Some(data) = frame.data_ref() {
            let (prefix, message) = data.split_at(data.len().min(prefix_bytes));
            prefix_bytes -= prefix.len();
            check.add(message);
        }
        frame
    };
    let frames = Body::new(body).map_frame(add).collect().await?;
    match frames.trailers().and_then(Status::from_header_map) {
        Some(status) if status.code() == Code::Ok => {}
        Some(status) => return Err(status),
        None => return Err(Status::unavailable("the answer has ended without a status")),
    }
    // I10: a message without its last field would be valid, and mean a hole.
    let mut message = frames.aggregate();
    if message.try_get_u8() != Ok(0) || message.try_get_u32() != Ok(message.remaining() as u32) {
        return Err(Status::internal("the answer is not one whole message"));
    }
    check.finish()?;
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use pando_proto::osd::ReadResponse;

    use super::*;

    fn message(data: &Bytes) -> BulkMessage {
        BulkMessage::new(&ReadResponse { object_size: 9, ..ReadResponse::default() }, Some((1, data.clone())))
    }

    async fn receive(message: BulkMessage, code: Option<Code>) -> Result<ReadResponse, Code> {
        let trailers = code.map(|code| Status::new(code, "").into_http::<()>().into_parts().0.headers);
        decode(http::Response::new(message.into_body(trailers))).await.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn r134_the_large_field_arrives_without_a_copy() {
        let data = Bytes::from(vec![7; 300]);
        let received = receive(message(&data), Some(Code::Ok)).await.unwrap();
        assert_eq!(received.data.as_ptr(), data.as_ptr());
        assert_eq!(received, ReadResponse { data, object_size: 9 });
    }

    #[tokio::test]
    async fn r180_a_changed_answer_counts_as_a_broken_connection() {
        let damaged = BulkMessage { data: vec![6; 300].into(), ..message(&vec![7; 300].into()) };
        assert_eq!(receive(damaged, Some(Code::Ok)).await, Err(Code::Unavailable));
    }

    #[tokio::test]
    async fn i10_frames_may_end_anywhere_but_a_part_is_no_answer() {
        let BulkMessage { head, data } = message(&vec![7; 300].into());
        let wire = Bytes::from([head, data.clone()].concat());
        for cut in 0..wire.len() {
            let whole = BulkMessage { head: wire.slice(..cut), data: wire.slice(cut..) };
            assert_eq!(receive(whole.clone(), Some(Code::Ok)).await.unwrap().data, data);
            assert_eq!(receive(whole.clone(), None).await, Err(Code::Unavailable));
            assert_eq!(receive(whole.clone(), Some(Code::Aborted)).await, Err(Code::Aborted));
            assert_eq!(receive(BulkMessage { data: Bytes::new(), ..whole }, Some(Code::Ok)).await, Err(Code::Internal));
        }
    }
}
