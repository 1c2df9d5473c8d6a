//! gRPC server of all daemons, with common limits, reflection and health checks.

mod admission;
mod budget;
mod guard;
mod http_port;
mod metered;
mod peer;
mod reflection;
mod same_origin;

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_proto::access::AccessList;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::transport::Server;

use admission::{Admission, Limits};
pub use budget::{QueuedBytes, StreamBudget};
use guard::{Guard, Guarded};
pub use http_port::{HttpCaller, HttpPort, HttpRefusal};
pub use metered::{AnswerMemory, HeldMemory, StreamMemory};
pub use peer::Peer;

use crate::Shutdown;
use crate::net::{Listener, Net};

const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const FRAME_BYTES: u32 = 1 << 20;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest number of calls on a connection that the peer has cancelled before the server looked at them. An HTTP/2
/// server closes a connection with more of them, together with all other calls. A client may cancel many calls at once
/// when their deadline has passed.
const MAX_CANCELLED_CALLS: usize = 16 << 10;
/// Time that running calls get to end after a stop was requested.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates the routes that each daemon offers: health checks, and reflection (v1 and v1alpha) for the services in
/// `package`, for example `pando.mds.v1`.
pub async fn standard_routes(package: &str) -> Routes {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status("", tonic_health::ServingStatus::Serving).await;
    reflection::add_to(Routes::new(health), package)
}

/// Serves until `shutdown`. Running calls then get a short time to end. A secured listener admits only daemons and
/// administrators.
///
/// Errors: those of the listener. The error of a connection ends only this connection.
pub async fn serve(listener: Listener, routes: Routes, shutdown: Shutdown) -> io::Result<()> {
    serve_within(Limits::default(), Arc::default(), listener, routes, shutdown).await
}

/// Serves as [`serve`] does. A secured listener follows the access list in the newest of the maps (R72).
///
/// Errors: as [`serve`].
pub async fn serve_guarded<M: AsRef<Arc<AccessList>>>(
    listener: Listener,
    routes: Routes,
    shutdown: Shutdown,
    mut maps: watch::Receiver<Arc<M>>,
) -> io::Result<()> {
    let guard = Arc::new(Guard::default());
    let following = async {
        loop {
            guard.set_list(M::as_ref(&maps.borrow_and_update()));
            if maps.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        // The guard has the first list before the first connection.
        biased;
        never = following => never,
        served = serve_within(Limits::default(), Arc::clone(&guard), listener, routes, shutdown) => served,
    }
}

async fn serve_within(
    limits: Limits,
    guard: Arc<Guard>,
    listener: Listener,
    routes: Routes,
    shutdown: Shutdown,
) -> io::Result<()> {
    let mut admission = Admission::new(limits, Arc::clone(&guard));
    let incoming =
        listener.incoming.filter_map(move |accepted| ready(admission.admit(accepted).map(Ok::<_, io::Error>)));
    let signal = shutdown.clone();
    let budgets = Arc::default();
    let serving = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(MAX_CANCELLED_CALLS))
        .layer(tower::layer::layer_fn(move |routes| Guarded {
            guard: Arc::clone(&guard),
            budgets: Arc::clone(&budgets),
            routes,
        }))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, async move { signal.stopped().await });
    let deadline = async {
        shutdown.stopped().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        served = serving => served.map_err(io::Error::other),
        () = deadline => Ok(()),
    }
}

/// Binds the address. The caller learns the port before the server starts.
pub async fn bind(net: &Arc<dyn Net>, address: std::net::SocketAddr) -> io::Result<Listener> {
    net.bind(address).await
}

/// Returns a connection as a server uses it.
#[cfg(test)]
pub(crate) fn admit(
    accepted: io::Result<crate::BoxIo>,
) -> impl crate::net::Io + tonic::transport::server::Connected<ConnectInfo = Peer> {
    Admission::new(Limits::default(), Arc::default()).admit(accepted).expect("the server has room")
}

#[cfg(test)]
mod tests;
