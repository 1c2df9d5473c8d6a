//! The route of `WatchMap`, whose responses are encoded already. Generated code would encode the map for each stream.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BufMut as _;
use pando_proto::MAX_MESSAGE_BYTES;
use pando_proto::mon::WatchMapRequest;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::codegen::{BoxFuture, BoxStream, Service, http};
use tonic::server::{Grpc, NamedService, ServerStreamingService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstDecoder;

use super::watch;
use crate::feed::EncodedResponse;
use crate::mon::Mon;
use crate::recipient::Recipient;

const WATCH_MAP_PATH: &str = "/pando.mon.v1.ClusterService/WatchMap";

/// A service that answers `WatchMap`, and passes all other calls to the generated one.
#[derive(Clone)]
pub(super) struct WithWatchRoute<S> {
    pub mon: Arc<Mon>,
    pub others: S,
}

impl<S: NamedService> NamedService for WithWatchRoute<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for WithWatchRoute<S>
where
    S: Service<http::Request<Body>, Future = BoxFuture<http::Response<Body>, Infallible>>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = S::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != WATCH_MAP_PATH {
            return self.others.call(request);
        }
        let method = WatchMap(Arc::clone(&self.mon));
        let mut grpc = Grpc::new(EncodedCodec).max_encoding_message_size(MAX_MESSAGE_BYTES);
        Box::pin(async move { Ok(grpc.server_streaming(method, request).await) })
    }
}

struct WatchMap(Arc<Mon>);

impl ServerStreamingService<WatchMapRequest> for WatchMap {
    type Response = EncodedResponse;
    type ResponseStream = BoxStream<EncodedResponse>;
    type Future = std::future::Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<WatchMapRequest>) -> Self::Future {
        let recipient = Recipient::of(&request);
        std::future::ready(Ok(Response::new(Box::pin(watch::maps(&self.0, request.into_inner(), recipient)))))
    }
}

struct EncodedCodec;

impl Codec for EncodedCodec {
    type Encode = EncodedResponse;
    type Decode = WatchMapRequest;
    type Encoder = Self;
    type Decoder = ProstDecoder<WatchMapRequest>;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl Encoder for EncodedCodec {
    type Item = EncodedResponse;
    type Error = Status;

    fn encode(&mut self, pieces: EncodedResponse, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        for piece in pieces {
            buffer.put_slice(&piece);
        }
        Ok(())
    }
}
