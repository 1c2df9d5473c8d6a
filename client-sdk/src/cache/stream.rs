//! Lease stream to the owner of one subtree (R30, R31, R36).

use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::api::FetchToken;
use pando_mds_core::leases::EXCLUSIVE_LEASE_TIME;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{
    Acquire, Attach, Grant, Hello, LeaseEvent, LeaseRequest, LogDurable, LogEntries, Recall, Renew, Renewed,
};
use pando_proto::{Epoch, Error, Ino, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use pando_rpc::Keepalive;
use tokio::sync::{Notify, mpsc};
use tonic::Streaming;
use tonic::transport::Channel;

use super::Cache;
use super::log::Log;
use super::state::{Lease, State};

/// Longest time that an entry of the log waits for further entries, if no call waits for it.
const SEND_DELAY: Duration = Duration::from_millis(50);
/// Time for which the cache does not repeat a request for a lease that was denied.
const DENIAL_TIME: Duration = Duration::from_millis(100);
/// Longest wait for a rank to accept a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// A broken connection is noticed early enough for another one, before the exclusive leases end (R40).
const KEEPALIVE: Keepalive =
    Keepalive { every: Duration::from_secs(1), timeout: Duration::from_secs(4), while_idle: false };

/// The cache's side of the lease streams to one subtree. The state outlives each single stream.
#[derive(Default)]
pub(super) struct Stream {
    /// The number of the present stream. 0 while there is none.
    pub number: u64,
    /// The queue of requests, after the rank has accepted the stream. The limits of the log bound its length.
    requests: Option<mpsc::UnboundedSender<Request>>,
    /// The last stream has failed. Calls go to the rank instead of waiting for leases.
    has_failed: bool,
    /// The cache needs no further stream.
    is_detached: bool,
    /// The time until which shared leases may be used. 0 after the outer cache was invalidated for lack of time.
    pub shared_until: Duration,
    /// The time until which exclusive leases may be used.
    pub exclusive_until: Duration,
    pub exclusive_leases: usize,
    /// The token for the objects of the files that the leases cover (R54).
    pub token_epoch: u64,
    /// The id of the last recall on the present stream.
    last_recall: u64,
    /// The requests for leases without an answer.
    acquires: Vec<(Acquire, FetchToken)>,
    /// The time of the last request for a lease.
    pub used_at: Duration,
    pub log: Log,
    /// This signal starts the delay after which new entries are sent.
    pub has_unsent: Arc<Notify>,
}

impl Stream {
    pub fn is_attached(&self) -> bool {
        self.requests.is_some()
    }

    /// Sends a request. Without a stream the request is dropped, because the next stream begins with the whole state.
    pub fn send(&self, request: Request) {
        if let Some(requests) = &self.requests {
            let _ = requests.send(request);
        }
    }

    /// Sends the entries of the log that were not sent yet.
    pub fn send_log(&mut self) {
        while self.is_attached()
            && let Some(entries) = self.log.next_group()
        {
            self.send(Request::Log(LogEntries { entries }));
        }
    }

    /// Asks the rank to recall leases.
    pub fn give_back(&self, dirs: &[Ino], keeps_shared: bool) {
        self.send(Request::GiveBack(Recall { id: 0, dirs: dirs.iter().map(|dir| dir.0).collect(), keeps_shared }));
    }

    /// Ends the stream with all its leases.
    pub fn detach(&mut self) {
        self.send(Request::Detach(true));
        (self.is_detached, self.shared_until, self.exclusive_until) = (true, Duration::ZERO, Duration::ZERO);
    }

    fn renew(&self, now: Duration) {
        self.send(Request::Renew(Renew { sent: now.as_nanos() as u64, last_recall: self.last_recall }));
    }

    /// Extends the leases. The client uses 90 % of each time, because clocks run at different speeds.
    fn renewed(&mut self, renewed: Renewed) {
        let (sent, remaining) = (Duration::from_nanos(renewed.sent), Duration::from_nanos(renewed.remaining));
        self.shared_until = sent + remaining * 9 / 10;
        self.exclusive_until = sent + remaining.max(EXCLUSIVE_LEASE_TIME) * 9 / 10;
        self.token_epoch = renewed.token_epoch;
    }
}

fn unavailable(message: &str) -> Error {
    Error::new(Reason::Unavailable, message)
}

impl State {
    /// Gives up all leases for good.
    pub fn detach_all(&mut self) {
        self.is_closed = true;
        self.streams.values_mut().for_each(Stream::detach);
    }

    /// Returns the connection to the owner of a subtree, and the first request of a new stream.
    fn prepare_attach(&mut self, subtree: SubtreeId, epoch: Epoch) -> Result<(Channel, Attach), Error> {
        let map = self.session.map.current();
        let (rank, address) = map.owner(subtree).ok_or_else(|| unavailable("the owner of the subtree is down"))?;
        let incarnation = map.ranks.get(&rank).map_or(0, |rank| rank.incarnation);
        if self.channels.get(&rank).is_none_or(|(known, _)| *known != incarnation) {
            self.channels.insert(rank, (incarnation, pando_rpc::channel_with(&self.session.net, address, KEEPALIVE)?));
        }
        let stream = self.streams.get_mut(&subtree).ok_or_else(|| unavailable("the cache is closed"))?;
        self.last_stream += 1;
        (stream.number, stream.last_recall) = (self.last_stream, 0);
        let (cluster_id, client_id) = (map.cluster_id.to_vec().into(), self.session.client.0);
        let exclusive = self.leases.values().filter(|lease| lease.subtree == subtree && lease.grant.exclusive);
        let attach = Attach {
            hello: Some(Hello { cluster_id, client_id, map_epoch: map.epoch.0 }),
            subtree: subtree.0,
            subtree_epoch: epoch.0,
            stream: stream.number,
            position: stream.log.durable,
            exclusive: exclusive.map(|lease| lease.grant.dir).collect(),
        };
        Ok((self.channels[&rank].1.clone(), attach))
    }

    /// Begins to use a stream that the rank has accepted.
    fn attached(&mut self, subtree: SubtreeId, position: u64, requests: &mpsc::UnboundedSender<Request>) {
        self.acknowledge(subtree, &LogDurable { position, ..LogDurable::default() });
        let now = self.now();
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        (stream.requests, stream.has_failed) = (Some(requests.clone()), false);
        stream.renew(now);
        stream.acquires.iter().for_each(|(request, _)| stream.send(Request::Acquire(request.clone())));
        stream.log.rewind();
        stream.send_log();
    }

    /// Stops using a stream that has ended.
    pub fn disconnect(&mut self, subtree: SubtreeId) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        (stream.number, stream.requests, stream.has_failed) = (0, None, true);
        stream.acquires.drain(..).for_each(|(_, token)| self.copy.end_fetch(token));
    }

    fn receive_grant(&mut self, subtree: SubtreeId, mut grant: Grant) -> Option<()> {
        let (stream, request) = (self.streams.get_mut(&subtree)?, grant.request.take()?);
        if grant.opens_log {
            stream.log.inos.clear();
        }
        let (_, token) = stream.acquires.swap_remove(stream.acquires.iter().position(|(open, _)| *open == request)?);
        if grant.elsewhere != 0 {
            self.hints.put(Ino(request.ino), SubtreeId(grant.elsewhere));
        } else if self.install_grant(subtree, &request, grant).is_none() {
            self.denials.insert((Ino(request.ino), request.exclusive), self.now() + DENIAL_TIME);
        }
        self.copy.end_fetch(token);
        Some(())
    }

    fn install_grant(&mut self, subtree: SubtreeId, request: &Acquire, records: Grant) -> Option<()> {
        let (grant, now) = (records.lease?, self.now());
        let dir = Ino(grant.dir);
        let before = self.leases.get(&dir).copied();
        // An earlier lease has ended by time at the rank, but its records are still in the copy.
        if self.recalls.contains_key(&dir) || before.is_some_and(|lease| lease.subtree != subtree) {
            return None;
        }
        if before.is_none_or(|lease| !lease.grant.exclusive) {
            self.streams.get_mut(&subtree)?.exclusive_leases += usize::from(grant.exclusive);
            self.leases.insert(dir, Lease { subtree, grant, ends_at: None, used_at: now, changed_at: now });
        }
        self.copy.install(dir, request, records).inspect_err(|error| tracing::warn!(%error, "a grant is damaged")).ok()
    }
}

impl Cache {
    /// Asks for a lease and records, for a call about the inode `base`, and waits for the answer. Returns `None` if the
    /// request is useless at the moment.
    pub(super) async fn acquire(&self, base: Ino, request: Acquire) -> Option<()> {
        let is_open = |stream: &Stream| stream.acquires.iter().any(|(open, _)| *open == request);
        let subtree = {
            let state = &mut *self.lock();
            let (ino, now) = (Ino(request.ino), state.now());
            if state.is_closed || state.denials.get(&(ino, request.exclusive)).is_some_and(|until| now < *until) {
                return None;
            }
            let subtree = state.subtree_of(&[ino, base]);
            let stream = state.streams.entry(subtree).or_insert_with(|| {
                self.spawn(self.clone().keep_stream(subtree));
                Stream::default()
            });
            stream.used_at = now;
            if stream.has_failed || stream.is_detached {
                return None;
            }
            if !is_open(stream) {
                stream.send(Request::Acquire(request.clone()));
                stream.acquires.push((request.clone(), state.copy.begin_fetch()));
            }
            subtree
        };
        let _waiting = self.client().session().begin_wait(subtree);
        self.wait_until(|state| !state.streams.get(&subtree).is_some_and(is_open)).await;
        Some(())
    }

    /// Keeps a stream to the owner of a subtree, until the subtree is merged or the cache does not need it any more.
    async fn keep_stream(self, subtree: SubtreeId) {
        let session = self.client().session();
        let epoch_in_map = || session.map.current().subtrees.get(&subtree).map(|found| found.epoch);
        let is_wanted = || self.lock().streams.get(&subtree).is_some_and(|stream| !stream.is_detached);
        let (mut pause, mut map) = (MIN_RETRY_DELAY, session.map.clone());
        while let Some(epoch) = epoch_in_map().filter(|_| is_wanted()) {
            session.set_leased_epoch(subtree, Some(epoch));
            let superseded = async {
                while epoch_in_map() == Some(epoch) {
                    map.changed().await;
                }
            };
            tokio::select! {
                Err(error) = self.run_stream(subtree, epoch) => tracing::debug!(%subtree, %error, "a lease stream has ended"),
                () = superseded => {}
            }
            let was_attached = self.lock().streams.get(&subtree).is_some_and(Stream::is_attached);
            self.update(|state| state.disconnect(subtree));
            self.end_shared_leases(subtree).await;
            session.set_leased_epoch(subtree, None);
            if epoch_in_map() == Some(epoch) && is_wanted() {
                session.wait_for_newer_map(if was_attached { MIN_RETRY_DELAY } else { pause }).await;
            }
            let has_progress = was_attached || epoch_in_map() != Some(epoch);
            pause = if has_progress { MIN_RETRY_DELAY } else { (pause * 2).min(MAX_RETRY_DELAY) };
        }
        self.update(|state| self.lose_log(state, subtree, "the subtree does not exist any more"));
        self.end_shared_leases(subtree).await;
        self.update(|state| state.streams.remove(&subtree));
    }

    /// Runs one stream until it fails.
    async fn run_stream(&self, subtree: SubtreeId, epoch: Epoch) -> Result<std::convert::Infallible, Error> {
        let (channel, attach) = self.lock().prepare_attach(subtree, epoch)?;
        let (requests, mut queue) = mpsc::unbounded_channel();
        let _ = requests.send(Request::Attach(attach));
        let outgoing = futures_util::stream::poll_fn(move |context| {
            queue.poll_recv(context).map(|request| request.map(|request| LeaseRequest { request: Some(request) }))
        });
        let mut service = LeaseServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, service.stream(outgoing)).await;
        let mut events: Streaming<LeaseEvent> =
            opened.map_err(|_| unavailable("the rank does not answer"))??.into_inner();
        let mut sending =
            std::pin::pin!(async { tokio::join!(self.keep_renewing(subtree), self.keep_sending(subtree)) });
        loop {
            let message = tokio::select! {
                message = events.message() => message?,
                _ = &mut sending => None,
            };
            let Some(LeaseEvent { event: Some(event), map_epoch }) = message else {
                return Err(unavailable("the rank ended the stream"));
            };
            // R54: a grant may rely on the end of another session, or of its leases.
            self.client().session().objects.raise_barrier(Epoch(map_epoch));
            self.update(|state| self.receive(state, subtree, event, &requests))?;
        }
    }

    fn receive(
        &self,
        state: &mut State,
        subtree: SubtreeId,
        event: Event,
        requests: &mpsc::UnboundedSender<Request>,
    ) -> Result<(), Error> {
        let stream = state.streams.get_mut(&subtree).ok_or_else(|| unavailable("the cache is closed"))?;
        match event {
            Event::Attached(_) if stream.is_detached => drop(requests.send(Request::Detach(true))),
            _ if stream.is_detached => {}
            Event::Attached(position) => state.attached(subtree, position, requests),
            Event::Renewed(renewed) => stream.renewed(renewed),
            Event::Grant(grant) => drop(state.receive_grant(subtree, grant)),
            Event::Durable(ack) => state.acknowledge(subtree, &ack),
            Event::Recall(recall) => {
                stream.last_recall = recall.id;
                self.spawn(self.begin_recall(state, subtree, recall));
            }
            Event::Revoked(reason) => {
                self.lose_log(state, subtree, &reason);
                return Err(unavailable(&reason));
            }
        }
        Ok(())
    }

    async fn keep_renewing(&self, subtree: SubtreeId) {
        loop {
            let lease =
                Duration::from_millis(self.client().map().setting_u64(pando_cluster_map::settings::LEASE_MILLIS));
            tokio::time::sleep(lease.min(EXCLUSIVE_LEASE_TIME) / 5).await;
            let state = self.lock();
            state.streams.get(&subtree).into_iter().for_each(|stream| stream.renew(state.now()));
        }
    }

    async fn keep_sending(&self, subtree: SubtreeId) {
        let Some(has_unsent) = self.lock().streams.get(&subtree).map(|it| Arc::clone(&it.has_unsent)) else { return };
        loop {
            has_unsent.notified().await;
            tokio::time::sleep(SEND_DELAY).await;
            self.lock().send_log(subtree);
        }
    }
}
