//! One client and one server for all unary methods. `build.rs` makes the generated stubs call them.
//!
//! tonic compiles its whole call for each pair of messages. Here the messages travel in boxes, so only their encoding and
//! decoding depend on the method.

use std::any::Any;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use prost::{Message, Name};
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, BoxFuture, Bytes, GrpcMethod, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

/// A message of any type that can be encoded.
trait Outgoing: Send + Sync {
    fn write_to(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Outgoing for M {
    fn write_to(&self, buffer: &mut EncodeBuf<'_>) {
        crate::codec::encode(buffer, &|encoded| self.encode_raw(encoded));
    }
}

type Sent = Box<dyn Outgoing>;
type Received = Box<dyn Any + Send + Sync>;
/// The future of a method, as `async_trait` returns it.
type Answer<'a, A> = Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 'a>>;

fn boxed<M: Message + 'static>(message: M) -> Sent {
    Box::new(message)
}

fn unboxed<M: 'static>(message: Received) -> M {
    *message.downcast().expect("the codec of the method has made this type")
}

/// The codec that sends any message, and receives one type. It is its own encoder and decoder.
#[derive(Clone, Copy)]
struct BoxCodec(fn(&mut DecodeBuf<'_>) -> Result<Received, Status>);

impl BoxCodec {
    fn receiving<M: Message + Name + Default + 'static>() -> Self {
        Self(|buffer| Ok(Box::new(crate::codec::decode::<M>(buffer)?)))
    }
}

impl Codec for BoxCodec {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BoxCodec {
    type Item = Sent;
    type Error = Status;

    fn encode(&mut self, message: Sent, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write_to(buffer);
        Ok(())
    }
}

impl Decoder for BoxCodec {
    type Item = Received;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Received>, Status> {
        (self.0)(buffer).map(Some)
    }
}

/// Calls the method with this path, such as `/pando.osd.v1.ObjectService/Write`.
pub(crate) async fn call<T, Q, A>(
    grpc: &mut Grpc<T>,
    request: Request<Q>,
    path: &'static str,
) -> Result<Response<A>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static>,
    Q: Message + 'static,
    A: Message + Name + Default + 'static,
{
    let response = call_boxed(grpc, request.map(boxed), path, BoxCodec::receiving::<A>()).await?;
    Ok(response.map(unboxed))
}

async fn call_boxed<T>(
    grpc: &mut Grpc<T>,
    mut request: Request<Sent>,
    path: &'static str,
    codec: BoxCodec,
) -> Result<Response<Received>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static>,
{
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    let (service, method) = path[1..].split_once('/').expect("tonic has generated the path");
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    grpc.unary(request, http::uri::PathAndQuery::from_static(path), codec).await
}

/// The largest messages that a server decodes and encodes. `None` is tonic's default.
pub(crate) struct Limits {
    pub decoded_bytes: Option<usize>,
    pub encoded_bytes: Option<usize>,
}

/// A method of any service.
struct Handler(Box<dyn FnMut(Request<Received>) -> Answer<'static, Sent> + Send>);

impl UnaryService<Received> for Handler {
    type Response = Sent;
    type Future = Answer<'static, Sent>;

    fn call(&mut self, request: Request<Received>) -> Self::Future {
        (self.0)(request)
    }
}

/// Answers a request with a method of a service.
pub(crate) fn serve<S, Q, A, B>(
    service: &Arc<S>,
    method: for<'a> fn(&'a S, Request<Q>) -> Answer<'a, A>,
    limits: Limits,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    S: Send + Sync + 'static,
    Q: Message + Name + Default + 'static,
    A: Message + 'static,
    B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
{
    serve_boxed(handler(Arc::clone(service), method), BoxCodec::receiving::<Q>(), limits, request)
}

fn handler<S: Send + Sync + 'static, Q: Send + 'static, A: Message + 'static>(
    service: Arc<S>,
    method: for<'a> fn(&'a S, Request<Q>) -> Answer<'a, A>,
) -> Handler {
    Handler(Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { Ok(method(&service, request.map(unboxed)).await?.map(boxed)) })
    }))
}

// Inlining would bring a copy for each method back.
#[inline(never)]
fn serve_boxed<B>(
    handler: Handler,
    codec: BoxCodec,
    limits: Limits,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
{
    Box::pin(async move {
        let mut grpc =
            tonic::server::Grpc::new(codec).apply_max_message_size_config(limits.decoded_bytes, limits.encoded_bytes);
        Ok(grpc.unary(handler, request).await)
    })
}
