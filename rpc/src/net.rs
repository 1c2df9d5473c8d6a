//! Sockets behind the trait [`Net`], so that the whole cluster can also run on a simulated network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures_util::Stream;
use futures_util::future::BoxFuture;
use pando_proto::access::{AccessList, Identity};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::resolver::{connect_to_any, resolve};

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The identity that the peer of a secured listener has proved, or `None` if the peer has no credential. The cell is set
/// before the first byte of the connection can be read.
pub(crate) type Proof = Arc<OnceLock<Option<Identity>>>;

/// One end of a connection.
pub struct BoxIo {
    io: Box<dyn Io>,
    peer: Option<IpAddr>,
    /// Set for the connections of a secured listener.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only servers read it"))]
    pub(crate) proof: Option<Proof>,
}

impl BoxIo {
    /// Wraps a connection.
    pub fn new(io: impl Io) -> Self {
        Self { io: Box::new(io), peer: None, proof: None }
    }

    /// Wraps a connection, with the address of the peer.
    pub fn of(io: impl Io, peer: IpAddr) -> Self {
        Self { io: Box::new(io), peer: Some(peer), proof: None }
    }

    /// Wraps a connection of a secured listener.
    pub(crate) fn with_proof(io: impl Io, peer: Option<IpAddr>, proof: Proof) -> Self {
        Self { io: Box::new(io), peer, proof: Some(proof) }
    }

    /// The address from which an accepted connection comes, if it is known.
    pub fn peer(&self) -> Option<IpAddr> {
        self.peer
    }
}

impl AsyncRead for BoxIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_read(cx, buf)
    }
}

/// Implements the methods of [`AsyncWrite`] for a stream that only passes writes to its field `io`.
#[macro_export]
macro_rules! forward_writes {
    () => {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.io).poll_write(cx, buf)
        }
        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.io).poll_flush(cx)
        }
        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.io).poll_shutdown(cx)
        }
        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bufs: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
        }
        fn is_write_vectored(&self) -> bool {
            self.io.is_write_vectored()
        }
    };
}

impl AsyncWrite for BoxIo {
    forward_writes!();
}

/// A listening socket.
pub struct Listener {
    /// The local address. The port is the real one, also if port 0 was requested.
    pub local: SocketAddr,
    /// The accepted connections. The stream continues after an error.
    pub incoming: Pin<Box<dyn Stream<Item = io::Result<BoxIo>> + Send>>,
}

/// A network: creates listeners and connections.
pub trait Net: Send + Sync + 'static {
    /// Listens on `address`.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>>;
    /// Connects to `host:port`.
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>>;
    /// Looks up the name in `host:port` ahead of a connection. Callers do this outside their time limits.
    fn look_up(&self, address: String) -> BoxFuture<'static, io::Result<()>> {
        drop(address);
        Box::pin(std::future::ready(Ok(())))
    }
    /// Returns the identity that new connections prove, if the network has a credential.
    fn identity(&self) -> Option<Identity> {
        None
    }
    /// Returns the file of the credential, if the network has one.
    fn credential_path(&self) -> Option<&Path> {
        None
    }
    /// Returns the reason why the file of the credential is not used in its present state, if there is one.
    fn credential_problem(&self) -> Option<String> {
        None
    }
    /// Refuses servers whose credentials the list has revoked, and ends the connections to them.
    fn refuse_revoked(&self, _list: &Arc<AccessList>) {}
}

/// The TCP network of the machine. Both ends of a connection set TCP_NODELAY. Without it, a unary call takes 44 ms,
/// because Nagle's algorithm waits for a delayed ACK.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        Box::pin(listen(address, |_| Ok(())))
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        Box::pin(async move {
            let stream = connect_to_any(resolve(&address).await?).await?;
            stream.set_nodelay(true)?;
            Ok(BoxIo::new(stream))
        })
    }

    fn look_up(&self, address: String) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move { resolve(&address).await.map(drop) })
    }
}

/// Listens with TCP. The connections inherit the options that `prepare` sets.
pub(crate) async fn listen(
    address: SocketAddr,
    prepare: fn(&tokio::net::TcpListener) -> io::Result<()>,
) -> io::Result<Listener> {
    let listener = tokio::net::TcpListener::bind(address)
        .await
        .map_err(|error| io::Error::new(error.kind(), bind_help(address, &error)))?;
    prepare(&listener)?;
    let local = listener.local_addr()?;
    let incoming = futures_util::stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.and_then(|(stream, peer)| {
            stream.set_nodelay(true)?;
            Ok(BoxIo::of(stream, peer.ip()))
        });
        if accepted.is_err() {
            // The usual cause is a lack of file descriptors. The pause prevents a busy loop.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        Some((accepted, listener))
    });
    Ok(Listener { local, incoming: Box::pin(incoming) })
}

fn bind_help(address: SocketAddr, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "{address} is in use by another process: stop it or choose another address (port 0 takes a free one)"
            )
        }
        io::ErrorKind::PermissionDenied => format!("no right to listen on {address}: choose a port above 1023"),
        _ => format!("cannot listen on {address}: {error}"),
    }
}
