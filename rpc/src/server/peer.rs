//! [`Peer`]: the client end of an incoming connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pando_proto::access::Identity;

use crate::net::Proof;

/// The client end of the connection on which a request arrived.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    address: Option<IpAddr>,
    has_closed: Arc<AtomicBool>,
    /// Set if the listener is secured.
    pub(super) proof: Option<Proof>,
}

impl Peer {
    /// Returns the sender of a request. It has no address if the request did not arrive through this server.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    pub(super) fn new(address: Option<IpAddr>, proof: Option<Proof>) -> Self {
        Self { address, has_closed: Arc::default(), proof }
    }

    /// Records that the peer has closed the connection.
    pub fn close(&self) {
        self.has_closed.store(true, Ordering::Relaxed);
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
        self.has_closed.load(Ordering::Relaxed)
    }
}
