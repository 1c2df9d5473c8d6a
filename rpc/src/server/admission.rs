//! Limits for incoming connections, so that no client can use up the file descriptors of a daemon.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tonic::transport::server::Connected;

use super::guard::Guard;
use super::peer::Peer;
use crate::net::BoxIo;
use crate::rate_limited_log::RateLimitedLog;

/// Length of the preface with which each HTTP/2 connection begins (RFC 9113, section 3.4). After the preface,
/// keepalives check whether the client is alive.
const PREFACE_BYTES: usize = 24;
/// Largest number of connections, also if more descriptors are available. One thread cannot serve more.
const MAX_CONNECTIONS: usize = 16 << 10;

/// Limits for the connections of a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Longest time until a client has sent the preface.
    pub handshake: Duration,
    /// Largest number of connections.
    pub total: usize,
    /// Largest number of connections from one address.
    pub per_address: usize,
}

impl Default for Limits {
    /// Allows half of the file descriptors of the process, and half of these for one address. The rest is for files and
    /// for outgoing connections.
    fn default() -> Self {
        let total = (raise_descriptor_limit() / 2).min(MAX_CONNECTIONS);
        Self { handshake: Duration::from_secs(10), total, per_address: total / 2 }
    }
}

/// Raises the limit of file descriptors as far as possible, and returns it.
fn raise_descriptor_limit() -> usize {
    let allowed = getrlimit(Resource::Nofile);
    // Without the permission to raise it, the limit stays the same.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, maximum: allowed.maximum });
    getrlimit(Resource::Nofile).current.map_or(usize::MAX, |current| usize::try_from(current).unwrap_or(usize::MAX))
}

/// The open connections, and the limits for new ones.
pub(super) struct Admission {
    limits: Limits,
    guard: Arc<Guard>,
    open: Arc<Mutex<OpenConnections>>,
    refused: RateLimitedLog,
    failed: RateLimitedLog,
}

/// Number of open connections.
#[derive(Default)]
struct OpenConnections {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

impl Admission {
    pub fn new(limits: Limits, guard: Arc<Guard>) -> Self {
        let log = || RateLimitedLog::per_minute(1);
        Self { limits, guard, open: Arc::default(), refused: log(), failed: log() }
    }

    /// Accepts a connection if the limits allow it. Closes it otherwise.
    pub fn admit(&mut self, accepted: io::Result<BoxIo>) -> Option<Admitted> {
        let io = match accepted {
            Ok(io) => io,
            Err(error) => {
                if let Some(times) = self.failed.count() {
                    tracing::warn!(%error, times, "cannot accept connections: does this process have too many files open?");
                }
                return None;
            }
        };
        let Some(counted) = self.count_connection(io.peer()) else {
            if let Some(times) = self.refused.count() {
                let (limits, peer) = (self.limits, io.peer());
                tracing::warn!(?peer, times, ?limits, "too many connections: new ones are closed");
            }
            return None;
        };
        let deadline = Box::pin(tokio::time::sleep(self.limits.handshake));
        let peer = Peer::new(io.peer(), io.proof.clone());
        let expulsion = io.proof.clone().map(|proof| Arc::clone(&self.guard).wait_for_expulsion(proof));
        Some(Admitted { io, handshake: Some((PREFACE_BYTES, deadline)), expulsion, peer, _counted: counted })
    }

    /// Counts a new connection. Returns `None` if a limit is reached.
    fn count_connection(&self, peer: Option<IpAddr>) -> Option<CountedConnection> {
        let mut open = self.open.lock();
        let of_peer = peer.and_then(|peer| open.by_address.get(&peer)).copied().unwrap_or_default();
        if open.total >= self.limits.total || of_peer >= self.limits.per_address {
            return None;
        }
        open.total += 1;
        if let Some(peer) = peer {
            open.by_address.insert(peer, of_peer + 1);
        }
        Some(CountedConnection { peer, open: Arc::clone(&self.open) })
    }
}

/// A connection in the counts of [`OpenConnections`]. Dropping it removes the connection from the counts.
struct CountedConnection {
    peer: Option<IpAddr>,
    open: Arc<Mutex<OpenConnections>>,
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.total -= 1;
        if let Some(peer) = self.peer
            && let Some(of_peer) = open.by_address.get_mut(&peer)
        {
            *of_peer -= 1;
            if *of_peer == 0 {
                open.by_address.remove(&peer);
            }
        }
    }
}

/// An accepted connection. A read fails if the preface does not arrive in time.
pub(super) struct Admitted {
    io: BoxIo,
    /// Number of missing bytes of the preface, and their deadline.
    handshake: Option<(usize, Pin<Box<Sleep>>)>,
    /// This future ends when the peer of a secured listener may not stay. It begins after the TLS handshake.
    expulsion: Option<BoxFuture<'static, ()>>,
    peer: Peer,
    _counted: CountedConnection,
}

impl Admitted {
    fn is_expelled(&mut self, cx: &mut Context<'_>) -> bool {
        let has_proof = self.io.proof.as_ref().is_some_and(|proof| proof.get().is_some());
        let Some(expulsion) = self.expulsion.as_mut().filter(|_| has_proof) else { return false };
        let is_expelled = expulsion.as_mut().poll(cx).is_ready();
        if is_expelled {
            // A future must not be polled after its end.
            *expulsion = Box::pin(std::future::ready(()));
        }
        is_expelled
    }

    fn check_wanted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let has_to_go = self.is_expelled(cx) || self.peer.poll_unwanted(cx);
        if has_to_go { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    }

    /// Lets a blocked write fail if the peer has to go. HTTP/2 may read nothing until such a write has ended.
    fn end_if_blocked<T>(&mut self, cx: &mut Context<'_>, write: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if write.is_pending() {
            self.check_wanted(cx)?;
        }
        write
    }
}

impl Connected for Admitted {
    type ConnectInfo = Peer;
    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Admitted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.check_wanted(cx)?;
        let before = buf.filled().len();
        let read = Pin::new(&mut this.io).poll_read(cx, buf);
        let is_end = buf.filled().len() == before && buf.remaining() > 0;
        if matches!(&read, Poll::Ready(Ok(())) if is_end) || matches!(&read, Poll::Ready(Err(error)) if is_reset(error))
        {
            this.peer.close();
        }
        let Some((missing, deadline)) = &mut this.handshake else { return read };
        if read.is_pending() {
            ready!(deadline.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        *missing = missing.saturating_sub(buf.filled().len() - before);
        if *missing == 0 {
            this.handshake = None;
        }
        read
    }
}

/// True if the peer's system has ended the connection. A killed process sends no TLS alert before that end.
fn is_reset(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof)
}

impl AsyncWrite for Admitted {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.end_if_blocked(cx, written).map_ok(|bytes| {
            self.peer.note_write(bytes);
            bytes
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.end_if_blocked(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = Pin::new(&mut self.io).poll_shutdown(cx);
        self.end_if_blocked(cx, ended)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests;
