//! [`PublicPort`]: a port for programs that have no credential of the cluster, such as S3 clients.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use pando_proto::{Error, Reason};
use tokio::time::timeout;
use tonic::transport::server::Connected as _;

use super::admission::{Admission, Limits};
use crate::net::{BoxIo, Listener, listen};
use crate::tls::HttpsAcceptor;

/// A listener with limits for its connections, and with optional TLS.
pub struct PublicPort {
    listener: Listener,
    admission: Admission,
    limits: Limits,
    tls: Option<Arc<HttpsAcceptor>>,
}

/// Lets a server see the progress of a slow reader. Otherwise a socket is writable only after megabytes have left it.
fn limit_unsent(_listener: &tokio::net::TcpListener) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(_listener).set_tcp_notsent_lowat(256 << 10)?;
    Ok(())
}

impl PublicPort {
    /// Listens. One address may have half of the connections.
    ///
    /// Errors: the address is in use, or the certificate is invalid.
    pub async fn bind(address: SocketAddr, certificate: Option<&Path>, max_connections: usize) -> Result<Self, Error> {
        let tls = HttpsAcceptor::open(None, certificate)?.map(Arc::new);
        let listener =
            listen(address, limit_unsent).await.map_err(|error| Error::new(Reason::InUse, error.to_string()))?;
        let possible = Limits::default();
        let total = possible.total.min(max_connections);
        let limits = Limits { total, per_address: total / 2, ..possible };
        Ok(Self { listener, admission: Admission::new(limits, Arc::default()), limits, tls })
    }

    /// Returns the URL of the port, without a final slash.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.listener.local)
    }

    /// Waits for the next connection. Returns its peer, and the future that makes its handshake.
    pub async fn accept(&mut self) -> Option<(Option<IpAddr>, BoxFuture<'static, io::Result<BoxIo>>)> {
        let io = loop {
            if let Some(io) = self.admission.admit(self.listener.incoming.next().await?) {
                break io;
            }
        };
        let peer = io.connect_info().address();
        let tls = self.tls.clone();
        let limit = self.limits.handshake;
        let handshake = async move {
            match tls {
                Some(tls) => Ok(timeout(limit, tls.accept(io)).await??.0),
                None => Ok(BoxIo::new(io)),
            }
        };
        Some((peer, Box::pin(handshake)))
    }
}
