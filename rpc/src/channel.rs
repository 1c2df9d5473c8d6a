//! Client connections, with the same window sizes and limits as the servers.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::net::Net;

const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const FRAME_BYTES: u32 = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Keepalive of a connection: how soon it breaks when the peer is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Time without incoming data after which a ping is sent.
    pub every: Duration,
    /// Time without an answer to the ping after which the connection breaks.
    pub timeout: Duration,
    /// True if pings are also sent while no call waits for an answer.
    pub while_idle: bool,
}

impl Keepalive {
    /// For connections of clients, which may have many idle ones.
    pub const CLIENT: Self = Self { every: Duration::from_secs(5), timeout: Duration::from_secs(5), while_idle: true };
    /// For calls with file data. A ping may wait behind much data, perhaps on a slow network.
    pub const BULK: Self = Self { every: Duration::from_secs(1), timeout: Duration::from_secs(3), while_idle: false };
    /// For connections to mons. A client that follows the map has to notice soon that no more maps arrive.
    pub const MON: Self = Self { every: Duration::from_secs(1), timeout: Duration::from_secs(1), while_idle: true };
    /// For connections between daemons. Many clients may wait for such a connection. A daemon that is silent for longer
    /// loses its lease anyway.
    pub const DAEMON: Self =
        Self { every: Duration::from_millis(500), timeout: Duration::from_secs(1), while_idle: false };
}

/// Returns whether the daemon behind a channel answers a health check. Waits until the connection fails otherwise.
pub async fn answers(channel: Channel) -> bool {
    let request = HealthCheckRequest { service: String::new() };
    HealthClient::new(channel).check(request).await.err().is_none_or(|status| status.code() == Code::Unimplemented)
}

/// Creates a connection to `host:port`. It opens at the first call, and opens again after it broke.
///
/// Errors: an invalid address.
pub fn channel(net: &Arc<dyn Net>, address: &str) -> Result<Channel, pando_proto::Error> {
    channel_with(net, address, Keepalive::CLIENT)
}

/// Creates a connection like [`channel`], with another keepalive.
///
/// Errors: as [`channel`].
pub fn channel_with(net: &Arc<dyn Net>, address: &str, keepalive: Keepalive) -> Result<Channel, pando_proto::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
        let message = format!("`{address}` is no address of the form host:port: {error}");
        pando_proto::Error::new(pando_proto::Reason::InvalidRequest, message)
    })?;
    let net = Arc::clone(net);
    let connector = tower::service_fn(move |uri: Uri| {
        let net = Arc::clone(&net);
        async move {
            let address = uri.authority().map(|authority| authority.to_string()).unwrap_or_default();
            net.connect(address).await.map(TokioIo::new).map_err(expose_cause)
        }
    });
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .http2_keep_alive_interval(keepalive.every)
        .keep_alive_timeout(keepalive.timeout)
        .keep_alive_while_idle(keepalive.while_idle)
        .connect_with_connector_lazy(connector))
}

/// Puts the error of a handshake into the chain of causes, where `Error::of_handshake` finds it.
fn expose_cause(error: std::io::Error) -> tower::BoxError {
    error.downcast::<pando_proto::Error>().map_or_else(Into::into, Into::into)
}
