//! TCP connections whose descriptors are known.
//!
//! A child of `fork` inherits all sockets. While it holds them, the cluster does not see the death of the parent.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use pando_rpc::net::{BoxIo, Listener};
use pando_rpc::resolver::{Resolver, connect_to_any};
use pando_rpc::{Net, TcpNet};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The descriptors of the open connections.
#[derive(Clone, Default)]
struct Descriptors(Arc<Mutex<BTreeSet<RawFd>>>);

impl Descriptors {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<RawFd>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The network of one process. It shares no state with that of its parent.
#[derive(Default)]
pub struct TrackedNet {
    resolver: Arc<Resolver>,
    open: Descriptors,
}

impl TrackedNet {
    pub fn sockets(&self) -> Vec<RawFd> {
        self.open.lock().iter().copied().collect()
    }
}

impl Net for TrackedNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        TcpNet.bind(address)
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let resolver = Arc::clone(&self.resolver);
        let open = self.open.clone();
        Box::pin(async move {
            let stream = connect_to_any(resolver.resolve(&address).await?).await?;
            stream.set_nodelay(true)?;
            open.lock().insert(stream.as_raw_fd());
            Ok(BoxIo::new(Tracked { io: stream, open }))
        })
    }

    fn look_up(&self, address: String) -> BoxFuture<'static, io::Result<()>> {
        let resolver = Arc::clone(&self.resolver);
        Box::pin(async move { resolver.resolve(&address).await.map(drop) })
    }
}

struct Tracked {
    io: TcpStream,
    open: Descriptors,
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.open.lock().remove(&self.io.as_raw_fd());
    }
}

impl AsyncRead for Tracked {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Tracked {
    pando_rpc::forward_writes!();
}
