//! [`WriteLimit`]: the end of a connection whose client reads no more. Its answer would hold memory for ever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use pando_rpc::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::protocol::Stall;

/// See the [module](self).
pub(super) struct WriteLimit {
    io: BoxIo,
    stall: Stall,
}

impl WriteLimit {
    pub fn new(io: BoxIo) -> Self {
        Self { io, stall: Stall::default() }
    }

    fn limited<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.stall.limit(cx, poll).map(|outcome| outcome.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())))
    }
}

impl AsyncRead for WriteLimit {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for WriteLimit {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.limited(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.io).poll_flush(cx);
        self.limited(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.io).poll_shutdown(cx);
        self.limited(cx, poll)
    }

    /// Without this, hyper would copy each body into a buffer that the budget does not count.
    fn is_write_vectored(&self) -> bool {
        true
    }
}
