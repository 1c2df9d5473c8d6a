//! [`Trusted`]: a connection that ends when its peer would not be trusted any more.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::forward_writes;
use crate::net::Io;

/// Waits until a watched value meets a condition. Never returns if the value is gone.
pub(super) async fn wait_until<T>(mut values: watch::Receiver<Arc<T>>, is_met: impl Fn(&T) -> bool) {
    if values.wait_for(|value| is_met(value)).await.is_err() {
        std::future::pending().await
    }
}

/// See the [module](self). HTTP/2 reads all the time, so only reads look for the end.
pub(super) struct Trusted<T> {
    io: T,
    /// This future ends when the trust does.
    distrust: Fuse<BoxFuture<'static, ()>>,
    has_ended: bool,
}

impl<T: Io> Trusted<T> {
    pub fn until(io: T, distrust: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { io, distrust: distrust.boxed().fuse(), has_ended: false }
    }
}

impl<T: Io> AsyncRead for Trusted<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.has_ended |= self.distrust.poll_unpin(cx).is_ready();
        if self.has_ended {
            let cause = "the credential of the peer is not trusted any more";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause)));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: Io> AsyncWrite for Trusted<T> {
    forward_writes!();
}
