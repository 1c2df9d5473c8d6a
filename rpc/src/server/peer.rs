//! [`Peer`]: the client end of an incoming connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use pando_proto::access::Identity;
use parking_lot::Mutex;
use smart_default::SmartDefault;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, SetOnce};
use tokio::time::Instant;

use super::budget::CONNECTION_BYTES;
use crate::net::Proof;

/// A smaller write may be a mere reply to a ping, and shows no progress of an answer.
const MIN_PROGRESS_BYTES: usize = 1024;
/// A connection is closed if others lack memory while it has taken nothing of its answers for this time.
pub(super) const STALL_TIME: Duration = Duration::from_secs(5);

/// The client end of the connection on which a request arrived.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    address: Option<IpAddr>,
    state: Arc<ConnectionState>,
    /// Set if the listener is secured.
    pub(super) proof: Option<Proof>,
}

#[derive(Debug, SmartDefault)]
struct ConnectionState {
    has_closed: AtomicBool,
    /// The server wants to close the connection.
    is_unwanted: AtomicBool,
    reader: AtomicWaker,
    /// The bytes that answers on this connection may still take (R87).
    #[default(Arc::new(Semaphore::new(CONNECTION_BYTES)))]
    answer_share: Arc<Semaphore>,
    /// The time at which the connection has last taken data.
    progress: Mutex<Option<Instant>>,
    /// A call has said that the connection carries only large data (R134).
    data_signal: Notify,
    /// The runtime that carries the connection after that signal.
    data_runtime: SetOnce<Handle>,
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

    /// Makes the server close the connection if it has taken nothing for some seconds. Its answers have waited from
    /// `since` on.
    pub fn close_if_stalled(&self, since: Instant) {
        let progress = self.state.progress.lock().map_or(since, |last| last.max(since));
        if progress.elapsed() >= STALL_TIME && !self.state.is_unwanted.swap(true, Ordering::Relaxed) {
            let address = self.address.map(tracing::field::display);
            let user = self.identity().map(|identity| identity.name.as_str());
            tracing::warn!(address, user, "a connection is closed: it reads no answers, and their memory is needed");
            self.state.reader.wake();
        }
    }

    /// Returns true if the connection has stalled, and has to be closed.
    pub fn is_unwanted(&self) -> bool {
        self.state.is_unwanted.load(Ordering::Relaxed)
    }

    /// Returns [`is_unwanted`](Self::is_unwanted), and wakes this task when that changes.
    pub(super) fn poll_unwanted(&self, cx: &Context<'_>) -> bool {
        self.state.reader.register(cx.waker());
        self.is_unwanted()
    }

    /// Records that the connection has taken so many bytes.
    pub(super) fn note_write(&self, bytes: usize) {
        if bytes >= MIN_PROGRESS_BYTES {
            *self.state.progress.lock() = Some(Instant::now());
        }
    }

    /// Returns a number that no other open connection has.
    pub(super) fn key(&self) -> usize {
        Arc::as_ptr(&self.state).addr()
    }

    pub(super) fn data_signal(&self) -> &Notify {
        &self.state.data_signal
    }

    pub(super) fn set_data_runtime(&self, runtime: Handle) {
        let _ = self.state.data_runtime.set(runtime);
    }

    /// Waits until a connection for data has its thread, and returns the runtime of that. Only for calls that have said
    /// that their connection is one.
    pub async fn data_runtime(self) -> Handle {
        self.state.data_runtime.wait().await.clone()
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
