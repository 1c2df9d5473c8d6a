//! [`Peer`]: the client end of an incoming connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;

use futures_util::task::AtomicWaker;
use pando_proto::access::Identity;
use tokio::sync::Semaphore;

use super::budget::CONNECTION_BYTES;
use crate::net::Proof;

/// The client end of the connection on which a request arrived.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    address: Option<IpAddr>,
    state: Arc<ConnectionState>,
    /// Set if the listener is secured.
    pub(super) proof: Option<Proof>,
}

#[derive(Debug)]
struct ConnectionState {
    has_closed: AtomicBool,
    /// The server wants to close the connection.
    is_unwanted: AtomicBool,
    reader: AtomicWaker,
    /// The bytes that answers on this connection may still take (R87).
    answer_share: Arc<Semaphore>,
}

impl Default for ConnectionState {
    fn default() -> Self {
        let answer_share = Arc::new(Semaphore::new(CONNECTION_BYTES));
        Self { has_closed: false.into(), is_unwanted: false.into(), reader: AtomicWaker::new(), answer_share }
    }
}

impl Peer {
    /// Returns the sender of a request. It has no address if the request did not arrive through this server.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    pub(super) fn new(address: Option<IpAddr>, proof: Option<Proof>) -> Self {
        Self { address, state: Arc::default(), proof }
    }

    /// Records that the peer has closed the connection.
    pub fn close(&self) {
        self.state.has_closed.store(true, Ordering::Relaxed);
    }

    /// Makes the server close the connection.
    pub(super) fn disconnect(&self) {
        self.state.is_unwanted.store(true, Ordering::Relaxed);
        self.state.reader.wake();
    }

    /// Returns true after [`disconnect`](Self::disconnect), which wakes this task.
    pub(super) fn is_unwanted(&self, cx: &Context<'_>) -> bool {
        self.state.reader.register(cx.waker());
        self.state.is_unwanted.load(Ordering::Relaxed)
    }

    pub(super) fn answer_share(&self) -> Arc<Semaphore> {
        Arc::clone(&self.state.answer_share)
    }

    /// The identity that the peer has proved.
    pub fn identity(&self) -> Option<&Identity> {
        self.proof.as_ref()?.get()?.as_ref()
    }

    /// The address of the peer, if the network has addresses.
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns whether the peer has closed the connection. The operating system closes the connections of a process
    /// that ends for any reason. A failed machine or network does not close connections.
    pub fn has_closed(&self) -> bool {
        self.state.has_closed.load(Ordering::Relaxed)
    }
}
