//! gRPC server of all daemons, with common limits, reflection and health checks.

mod admission;
mod budget;
mod connection;
mod guard;
mod http_port;
mod metered;
mod peer;
mod public_port;
mod reflection;
mod same_origin;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_proto::access::AccessList;
use tokio::sync::watch;
use tonic::service::Routes;

use admission::{Admission, Limits};
pub use budget::{QueuedBytes, StreamBudget};
pub use connection::timeout_of;
use guard::{Guard, Guarded};
pub use http_port::{HttpCaller, HttpPort, HttpRefusal};
pub use metered::{AnswerMemory, HeldMemory, StreamMemory};
pub use peer::Peer;
pub use public_port::PublicPort;

use crate::net::{Listener, Net};
use crate::{DataThreads, Shutdown};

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
    serve_within(Limits::default(), Arc::default(), DataThreads::default(), listener, routes, shutdown).await
}

/// Serves as [`serve`] does. A secured listener follows the access list in the newest of the maps (R72).
///
/// Errors: as [`serve`].
pub async fn serve_guarded<M: AsRef<Arc<AccessList>>>(
    listener: Listener,
    routes: Routes,
    shutdown: Shutdown,
    maps: watch::Receiver<Arc<M>>,
) -> io::Result<()> {
    serve_with_threads(DataThreads::default(), listener, routes, shutdown, maps).await
}

/// Serves as [`serve_guarded`] does. Connections that carry only large data run on the threads, with their calls (R134).
///
/// Errors: as [`serve`].
pub async fn serve_with_threads<M: AsRef<Arc<AccessList>>>(
    threads: DataThreads,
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
        served = serve_within(Limits::default(), Arc::clone(&guard), threads, listener, routes, shutdown) => served,
    }
}

async fn serve_within(
    limits: Limits,
    guard: Arc<Guard>,
    threads: DataThreads,
    listener: Listener,
    routes: Routes,
    shutdown: Shutdown,
) -> io::Result<()> {
    let mut admission = Admission::new(limits, Arc::clone(&guard));
    let routes = Guarded { guard, budgets: Arc::default(), routes: routes.prepare() };
    let threads = Arc::new(threads);
    // Each connection has a receiver until its end.
    let stop = watch::Sender::new(());
    let mut incoming = listener.incoming;
    while let Some(Some(accepted)) = shutdown.run_until_stopped(incoming.next()).await {
        if let Some(io) = admission.admit(accepted) {
            crate::spawn(connection::serve(io, routes.clone(), Arc::downgrade(&threads), stop.subscribe()));
        }
    }
    drop(incoming);
    stop.send_replace(());
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, stop.closed()).await;
    Ok(())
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
