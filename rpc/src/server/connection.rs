//! The task of one incoming connection. It may move to a thread for data, which tonic's own server cannot do (R134).

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::Connected as _;

use super::admission::Admitted;
use super::budget::CONNECTION_BYTES;
use super::guard::Guarded;
use super::peer::Peer;
use crate::DataThreads;

const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const FRAME_BYTES: u32 = 1 << 20;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest number of calls on a connection that the peer has cancelled before the server looked at them. An HTTP/2
/// server closes a connection with more of them, together with all other calls. A client may cancel many calls at once
/// when their deadline has passed.
const MAX_CANCELLED_CALLS: usize = 16 << 10;

/// Serves a connection until its end. After a change of `stop`, it takes no further calls.
pub(super) async fn serve(io: Admitted, routes: Guarded, threads: Weak<DataThreads>, stop: watch::Receiver<()>) {
    let peer = io.connect_info();
    let mut serving = Box::pin(serve_calls(io, routes, stop));
    tokio::select! {
        biased;
        () = peer.data_signal().notified() => {}
        () = &mut serving => return,
    }
    // R87: a client has several such connections, and must not take the whole share of its user.
    peer.answer_share().forget_permits(CONNECTION_BYTES - pando_proto::MAX_MESSAGE_BYTES);
    let seat = threads.upgrade().and_then(|threads| threads.seat());
    peer.set_data_runtime(seat.as_ref().map_or_else(Handle::current, |seat| seat.runtime.clone()));
    let Some(seat) = seat else { return serving.await };
    // The first runtime still watches the socket and the timers. Later calls begin on the new thread.
    let _ = seat.runtime.spawn(serving).await;
}

async fn serve_calls(io: Admitted, routes: Guarded, mut stop: watch::Receiver<()>) {
    let peer = io.connect_info();
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let calling = respond(routes.clone(), peer.clone(), request.map(Body::new));
        calling.map(|outcome| Ok::<_, Infallible>(outcome.unwrap_or_else(Status::into_http))).boxed()
    });
    let connection = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        // R87: the budgets limit the calls.
        .max_concurrent_streams(None)
        .max_local_error_reset_streams(None)
        .max_pending_accept_reset_streams(MAX_CANCELLED_CALLS)
        .serve_connection(TokioIo::new(io), service);
    let mut connection = pin!(connection);
    let outcome = tokio::select! {
        biased;
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        outcome = &mut connection => outcome,
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "an incoming connection has failed");
    }
}

/// Runs a call until it has its response, or until its caller has given up.
async fn respond(routes: Guarded, peer: Peer, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
    let timeout = timeout_of(request.headers());
    let calling = pin!(routes.call(peer, request));
    match timeout {
        Some(timeout) => {
            tokio::time::timeout(timeout, calling).await.map_err(|_| Status::cancelled("Timeout expired"))?
        }
        None => calling.await,
    }
}

/// Returns the time for which the sender of a call waits.
pub fn timeout_of(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (digits, unit) = text.split_at_checked(text.len().saturating_sub(1)).unwrap_or_default();
    let number = digits.parse::<u64>().ok().filter(|_| digits.len() <= 8);
    number.and_then(|number| match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    })
}
