//! The server's end of a connection. Its handshake runs in the task of the connection, after the admission, so that a
//! silent peer delays nobody else.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_proto::access::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsAcceptor;

use super::credential_file::CredentialFile;
use super::trusted::Trusted;
use super::{READ_BUFFER_BYTES, SEND_BUFFER_BYTES, peer_of, tls_cause};
use crate::net::{BoxIo, Proof};
use crate::rate_limited_log::RateLimitedLog;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection (RFC 8446, section 5.1). HTTP/2 begins with `P`.
pub(super) const HANDSHAKE_RECORD: u8 = 22;

/// The state that the connections of a listener share.
pub(super) struct Acceptor {
    pub file: Arc<CredentialFile>,
    pub failures: Mutex<RateLimitedLog>,
}

impl Acceptor {
    /// Returns a connection whose first use makes the handshake.
    pub fn accept(self: Arc<Self>, io: BoxIo) -> BoxIo {
        let address = io.peer();
        let proof = Proof::default();
        let proved = Arc::clone(&proof);
        let opening = async move {
            let opened = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(io)).await?;
            if let Some(cause) = opened.as_ref().err().and_then(tls_cause)
                && let Some(times) = self.failures.lock().count()
            {
                let address = address.map(tracing::field::display);
                tracing::warn!(target: "pando::audit", address, times, "a TLS handshake has failed: {cause}");
            }
            let (io, identity) = opened?;
            proved.get_or_init(|| identity);
            Ok(io)
        };
        BoxIo::with_proof(Accepted::Opening(Box::pin(opening)), address, proof)
    }

    async fn handshake(&self, io: BoxIo) -> io::Result<(BoxIo, Option<Identity>)> {
        let mut io = BufReader::with_capacity(READ_BUFFER_BYTES, io);
        if io.fill_buf().await?.first() != Some(&HANDSHAKE_RECORD) {
            return Ok((BoxIo::new(io), None));
        }
        let credential = self.file.current();
        let mut stream = TlsAcceptor::from(Arc::clone(&credential.server)).accept(io).await?;
        stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        let (identity, chain) = peer_of(stream.get_ref().1)?;
        let distrust = self.file.wait_for_distrust(credential, chain);
        Ok((BoxIo::new(Trusted::until(stream, distrust)), Some(identity)))
    }
}

enum Accepted {
    Opening(BoxFuture<'static, io::Result<BoxIo>>),
    Open(BoxIo),
    Failed,
}

impl Accepted {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxIo>>> {
        if let Self::Opening(opening) = self {
            let opened = ready!(opening.as_mut().poll(cx));
            *self = Self::Failed;
            *self = Self::Open(opened?);
        }
        Poll::Ready(match self {
            Self::Open(io) => Ok(Pin::new(io)),
            Self::Opening(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        // HTTP/2 asks once, before the handshake. TLS and TCP both write several buffers at once.
        true
    }
}
