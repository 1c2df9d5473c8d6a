//! The task that keeps a lease stream to the owner of one subtree, and waits for leases (R30, R36).

use std::time::Duration;

use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{Acquire, Attach, LeaseEvent, LeaseRequest};
use pando_proto::{Epoch, Error, Ino, MAX_MESSAGE_BYTES, SubtreeId};
use pando_rpc::{Backoff, Keepalive, waiting_for};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use super::handle::Cache;
use crate::cache::state::AcquireError;
use crate::cache::state::parts::stream::unavailable;

/// Longest time that an entry of the log waits for further entries, if no call waits for it.
const SEND_DELAY: Duration = Duration::from_millis(50);
/// Longest wait for a rank to accept a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// A broken connection is noticed early enough for another one, before the exclusive leases end (R40).
const KEEPALIVE: Keepalive =
    Keepalive { every: Duration::from_secs(1), timeout: Duration::from_secs(4), while_idle: false };

impl Cache {
    /// Asks for a lease and records, for a call about the inode `base`, and waits until the request is answered or its
    /// stream has failed.
    pub(super) async fn acquire(&self, base: Ino, mut request: Acquire) -> Result<(), AcquireError> {
        let subtree = self.lock().request_lease(base, &mut request)?;
        // R59: the mons learn of the wait, in case the rank is stalled.
        let _waiting = self.client().session().begin_wait(subtree);
        waiting_for("a lease", self.wait_until(|state| !state.is_acquiring(subtree, &request))).await;
        Ok(())
    }

    /// Answers a request for bodies from the disk cache, and passes the rest on to the rank.
    pub(super) async fn load_bodies(self, load: crate::cache::types::BodyLoad) {
        let Some(disk) = self.client().session().disk() else {
            self.update(|state| state.end_load(load, Vec::new()));
            return;
        };
        let bodies = disk.load_bodies(load.files.iter().map(|(_, id)| *id).collect()).await;
        disk.store.count_miss(self.update(|state| state.end_load(load, bodies)));
    }

    /// Keeps a stream to the owner of a subtree, until the subtree is merged or the cache does not need it any more.
    pub(super) async fn keep_stream(self, subtree: SubtreeId) {
        let session = self.client().session();
        let epoch_in_map = || session.map.current().subtrees.get(&subtree).map(|found| found.epoch);
        let is_wanted = || self.lock().wants_stream(subtree);
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut map = session.map.clone();
        while let Some(epoch) = epoch_in_map().filter(|_| is_wanted()) {
            // R33: reclaims in a later epoch wait until the files under the leases of this epoch have handles.
            session.set_leased_epoch(subtree, Some(epoch));
            let superseded = async {
                while epoch_in_map() == Some(epoch) {
                    map.changed().await;
                }
            };
            tokio::select! {
                Err(error) = self.run_stream(subtree, epoch) => tracing::debug!(%subtree, %error, "a lease stream closed"),
                () = superseded => {}
            }
            // R30: the shared leases end with their stream. The exclusive ones and the log stay for the next stream
            // (R40).
            let was_attached = self.lock().is_attached(subtree);
            self.update(|state| state.disconnect(subtree));
            self.end_shared_leases(subtree).await;
            session.set_leased_epoch(subtree, None);
            // A new epoch is tried at once. The pause grows only while the rank accepts no stream in the same epoch.
            let pause = backoff.next_pause();
            if epoch_in_map() == Some(epoch) && is_wanted() {
                session.wait_for_newer_map(if was_attached { MIN_RETRY_DELAY } else { pause }).await;
            }
            if was_attached || epoch_in_map() != Some(epoch) {
                backoff.reset();
            }
        }
        // No stream follows, so the rest of the log is lost. All remaining leases become shared ones, and end.
        self.update(|state| state.abandon_subtree(subtree));
        self.end_shared_leases(subtree).await;
        self.update(|state| state.forget_stream(subtree));
    }

    /// Returns the connection to the owner of a subtree, and the first request of a new stream.
    fn prepare_attach(&self, subtree: SubtreeId, epoch: Epoch) -> Result<(Channel, Attach), Error> {
        let session = self.client().session();
        let mut state = self.lock();
        let map = session.map.current();
        let (rank, address) = map.owner(subtree).ok_or_else(|| unavailable("the owner of the subtree is down"))?;
        let incarnation = map.ranks.get(&rank).map_or(0, |rank| rank.incarnation);
        let connect = || pando_rpc::channel_with(&session.net, address, KEEPALIVE);
        let channel = state.io().channel(rank, incarnation, connect)?;
        let attach = state.begin_stream(subtree, epoch, &map)?;
        Ok((channel, attach))
    }

    /// Runs one stream until it fails.
    async fn run_stream(&self, subtree: SubtreeId, epoch: Epoch) -> Result<std::convert::Infallible, Error> {
        let (channel, attach) = self.prepare_attach(subtree, epoch)?;
        let number = attach.stream;
        let (requests, mut queue) = mpsc::unbounded_channel();
        let _ = requests.send(Request::Attach(attach));
        let outgoing = futures_util::stream::poll_fn(move |context| {
            queue.poll_recv(context).map(|request| request.map(|request| LeaseRequest { request: Some(request) }))
        });
        let mut service = LeaseServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, service.stream(outgoing)).await;
        let mut events: Streaming<LeaseEvent> =
            opened.map_err(|_| unavailable("the rank does not answer"))??.into_inner();
        // Delayed entries are sent by this task, so that this ends with the stream.
        let mut sending = std::pin::pin!(self.keep_sending(subtree, number));
        loop {
            let message = tokio::select! {
                message = events.message() => message?,
                () = &mut sending => None,
            };
            let Some(LeaseEvent { event: Some(event), map_epoch }) = message else {
                return Err(unavailable("the rank closed the stream"));
            };
            // R54: a grant may rely on the end of another session, or of its leases.
            self.client().session().objects.raise_barrier(Epoch(map_epoch));
            self.update(|state| {
                if matches!(event, Event::Attached(_)) {
                    state.io().set_queue(subtree, requests.clone());
                }
                state.receive(subtree, number, event)
            })?;
        }
    }

    /// Sends new entries of the log after a delay, until the cache gives up the stream with this number.
    async fn keep_sending(&self, subtree: SubtreeId, number: u64) {
        let Some(wake) = self.lock().io().wake_signal(subtree) else { return };
        while self.lock().has_stream(subtree, number) {
            wake.notified().await;
            tokio::time::sleep(SEND_DELAY).await;
            self.lock().send_log(subtree);
        }
    }
}
