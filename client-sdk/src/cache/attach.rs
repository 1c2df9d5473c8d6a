//! The task that keeps a lease stream to the owner of one subtree, and requests for leases (R30, R31, R36).

use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::leases::EXCLUSIVE_LEASE_TIME;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{Acquire, Attach, Grant, Hello, LeaseEvent, LeaseRequest, LogDurable, WantedRecords};
use pando_proto::{Epoch, Error, Ino, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use pando_rpc::{Backoff, Keepalive, waiting_for};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use super::handle::Cache;
use super::leases::Lease;
use super::losses::LossReason;
use super::state::State;
use super::stream::Stream;

/// Longest time that an entry of the log waits for further entries, if no call waits for it.
const SEND_DELAY: Duration = Duration::from_millis(50);
/// Longest wait for a rank to accept a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// A broken connection is noticed early enough for another one, before the exclusive leases end (R40).
const KEEPALIVE: Keepalive =
    Keepalive { every: Duration::from_secs(1), timeout: Duration::from_secs(4), while_idle: false };
/// The bodies that one request fetches ahead take one part in so many of an eighth of the budget at most.
const PREFETCH_SHARE: usize = 4;

fn unavailable(message: &str) -> Error {
    Error::new(Reason::Unavailable, message)
}

impl State {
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
        stream.number = self.last_stream;
        stream.last_recall = 0;
        let cluster_id = map.cluster_id.to_vec().into();
        let client_id = self.session.client.0;
        let exclusive = self.leases.dirs_where(|lease| lease.subtree == subtree && lease.grant.exclusive);
        let attach = Attach {
            hello: Some(Hello { cluster_id, client_id, map_epoch: map.epoch.0 }),
            subtree: subtree.0,
            subtree_epoch: epoch.0,
            stream: stream.number,
            position: stream.log.position(),
            exclusive: exclusive.iter().map(|dir| dir.0).collect(),
            takes_turns: true,
        };
        Ok((self.channels[&rank].1.clone(), attach))
    }

    /// Begins to use a stream that the rank has accepted.
    fn attached(&mut self, subtree: SubtreeId, position: u64, requests: &mpsc::UnboundedSender<Request>) {
        self.acknowledge(subtree, &LogDurable { position, ..LogDurable::default() });
        let now = self.now();
        if let Some(stream) = self.streams.get_mut(&subtree) {
            stream.attach(requests.clone(), now);
        }
    }

    /// Returns the files whose records are fetched together with those that a call about `base` asks for (R69).
    fn files_to_prefetch(&mut self, base: Ino, request: &Acquire) -> Vec<u64> {
        match request.wanted() {
            WantedRecords::Body => self.bodies_to_prefetch(Ino(request.ino)),
            WantedRecords::Unspecified => self.copy.missing_inodes_after(base, Ino(request.ino)),
            _ => Vec::new(),
        }
    }

    fn bodies_to_prefetch(&mut self, ino: Ino) -> Vec<u64> {
        let room = self.eighth_of_budget() / PREFETCH_SHARE;
        let Some(inode) = self.copy.inode(ino) else { return Vec::new() };
        let Some(credit) = self.leases.prefetch_mut(Ino(inode.parent)) else { return Vec::new() };
        let (files, bytes) = self.copy.missing_bodies_beside(ino, credit.count_miss(inode.size as usize).min(room));
        credit.spend(bytes);
        files
    }

    fn receive_grant(&mut self, subtree: SubtreeId, mut grant: Grant) {
        let (Some(stream), Some(request)) = (self.streams.get_mut(&subtree), grant.request.take()) else { return };
        if grant.opens_log {
            stream.log.forget_inos();
        }
        let Some(token) = stream.end_acquire(&request) else { return };
        for token in grant.tokens.drain(..) {
            self.tokens.insert(token);
        }
        if grant.elsewhere != 0 {
            self.hints.put(Ino(request.ino), SubtreeId(grant.elsewhere));
        } else if !self.install_grant(subtree, &request, grant) {
            let now = self.now();
            self.leases.deny(Ino(request.ino), request.exclusive, now);
        }
        self.copy.end_fetch(token);
    }

    /// Takes the lease and the records of a grant. Returns false if the cache cannot use them.
    fn install_grant(&mut self, subtree: SubtreeId, request: &Acquire, mut records: Grant) -> bool {
        let Some(grant) = records.lease else { return false };
        let dir = Ino(grant.dir);
        let before = self.leases.get(dir).copied();
        // An earlier lease has ended by time at the rank, but its records are still in the copy.
        if self.leases.is_recalled(dir) || before.is_some_and(|lease| lease.subtree != subtree) {
            return false;
        }
        if before.is_none_or(|lease| !lease.grant.exclusive) {
            let mut lease = Lease::new(subtree, grant, self.now());
            if let Some(before) = before {
                lease.granted_at = before.granted_at;
                lease.covers_from = before.covers_from;
                lease.prefetch = before.prefetch;
            }
            self.resume(&mut lease, records.missed.take());
            self.leases.insert(lease);
            // R32: a rank that is about to freeze the subtree grants no exclusive lease, so it has given that up.
            if let Some(stream) = self.streams.get_mut(&subtree).filter(|_| grant.exclusive) {
                stream.ending_until = Duration::ZERO;
            }
        }
        let installed = self.copy.install(dir, request, records);
        installed.inspect_err(|error| tracing::warn!(%error, "a grant is damaged")).is_ok()
    }
}

impl Cache {
    /// Asks for a lease and records, for a call about the inode `base`, and waits for the answer. Returns `None` if the
    /// request is useless at the moment.
    pub(super) async fn acquire(&self, base: Ino, mut request: Acquire) -> Option<()> {
        let subtree = {
            let state = &mut *self.lock();
            let ino = Ino(request.ino);
            let now = state.now();
            let dir = state.copy.covering_dir(ino).unwrap_or(ino);
            request.exclusive |= state.was_writing(dir) && !state.leases.is_denied(ino, true, now);
            if state.is_closed || state.leases.is_denied(ino, request.exclusive, now) {
                return None;
            }
            let subtree = state.subtree_of(&[ino, dir, base]);
            let stream = state.streams.entry(subtree).or_insert_with(|| {
                self.spawn(self.clone().keep_stream(subtree));
                Stream::default()
            });
            stream.used_at = now;
            if !stream.takes_acquires() {
                return None;
            }
            if !stream.is_acquiring(&request) {
                let more_files = state.files_to_prefetch(base, &request);
                let waits_for_space = state.buffers.waits_for_space();
                let stream = state.streams.get_mut(&subtree)?;
                stream.acquire(request.clone(), more_files, waits_for_space, state.copy.begin_fetch());
            }
            subtree
        };
        let _waiting = self.client().session().begin_wait(subtree);
        let is_answered = |state: &mut State| !state.streams.get(&subtree).is_some_and(|it| it.is_acquiring(&request));
        waiting_for("a lease", self.wait_until(is_answered)).await;
        Some(())
    }

    /// Keeps a stream to the owner of a subtree, until the subtree is merged or the cache does not need it any more.
    async fn keep_stream(self, subtree: SubtreeId) {
        let session = self.client().session();
        let epoch_in_map = || session.map.current().subtrees.get(&subtree).map(|found| found.epoch);
        let is_wanted = || self.lock().streams.get(&subtree).is_some_and(|stream| !stream.is_detached());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut map = session.map.clone();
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
            let pause = backoff.next_pause();
            if epoch_in_map() == Some(epoch) && is_wanted() {
                session.wait_for_newer_map(if was_attached { MIN_RETRY_DELAY } else { pause }).await;
            }
            if was_attached || epoch_in_map() != Some(epoch) {
                backoff.reset();
            }
        }
        self.update(|state| self.lose_log(state, subtree, &LossReason::SubtreeRemoved));
        self.end_shared_leases(subtree).await;
        self.update(|state| state.streams.remove(&subtree));
    }

    /// Runs one stream until it fails.
    async fn run_stream(&self, subtree: SubtreeId, epoch: Epoch) -> Result<std::convert::Infallible, Error> {
        let (channel, attach) = self.lock().prepare_attach(subtree, epoch)?;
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
        let mut renewing = std::pin::pin!(self.keep_renewing(subtree));
        let mut sending = std::pin::pin!(self.keep_sending(subtree, number));
        loop {
            let message = tokio::select! {
                message = events.message() => message?,
                () = &mut renewing => None,
                () = &mut sending => None,
            };
            let Some(LeaseEvent { event: Some(event), map_epoch }) = message else {
                return Err(unavailable("the rank ended the stream"));
            };
            // R54: a grant may rely on the end of another session, or of its leases.
            self.client().session().objects.raise_barrier(Epoch(map_epoch));
            self.update(|state| self.receive(state, (subtree, number), event, &requests))?;
        }
    }

    fn receive(
        &self,
        state: &mut State,
        (subtree, number): (SubtreeId, u64),
        event: Event,
        requests: &mpsc::UnboundedSender<Request>,
    ) -> Result<(), Error> {
        // The cache gives a stream up when it discards the log.
        let stream = state.streams.get_mut(&subtree).filter(|stream| stream.number == number);
        let stream = stream.ok_or_else(|| unavailable("the cache has given up the stream"))?;
        match event {
            Event::Attached(_) if stream.is_detached() => drop(requests.send(Request::Detach(true))),
            _ if stream.is_detached() => {}
            Event::Attached(position) => state.attached(subtree, position, requests),
            Event::Renewed(renewed) => stream.renewed(renewed),
            Event::Grant(grant) => state.receive_grant(subtree, grant),
            Event::Durable(ack) => state.acknowledge(subtree, &ack),
            Event::Recall(recall) => {
                stream.last_recall = recall.id;
                self.spawn(self.begin_recall(state, subtree, recall));
            }
            Event::Wanted(wish) => drop(self.spawn(self.clone().yield_turn(subtree, number, wish))),
            Event::Revoked(reason) => {
                let error = unavailable(&reason);
                self.lose_log(state, subtree, &LossReason::Revoked(reason));
                return Err(error);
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
            if let Some(stream) = state.streams.get(&subtree) {
                stream.renew(state.now());
            }
        }
    }

    /// Sends new entries of the log after a delay, until the cache gives up the stream with this number.
    async fn keep_sending(&self, subtree: SubtreeId, number: u64) {
        let Some(wake) = self.lock().streams.get(&subtree).map(|it| Arc::clone(&it.wake)) else { return };
        while self.lock().streams.get(&subtree).is_some_and(|stream| stream.number == number) {
            wake.notified().await;
            tokio::time::sleep(SEND_DELAY).await;
            self.lock().send_log(subtree);
        }
    }
}
