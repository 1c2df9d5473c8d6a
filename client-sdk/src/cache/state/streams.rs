//! Start and end of lease streams, requests for leases, and the events of the rank (R30, R31, R36).

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::{Acquire, Attach, Grant, Hello, LogDurable, StreamRenewal};
use pando_proto::{Epoch, Error, Ino, SubtreeId};

use super::CacheState;
use super::parts::effects::Effect;
use super::parts::leases::Lease;
use super::parts::losses::LossReason;
use super::parts::stream::{Stream, unavailable};

/// Reason why a request for a lease is useless at the moment.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cache) enum AcquireError {
    /// The cache has given up its leases for good.
    Closed,
    /// An equal request has brought no lease a moment ago.
    Denied,
    /// The stream to the subtree has failed, or is ending.
    NoStream,
}

impl CacheState {
    /// Sends a request on the stream to a subtree, if the rank has accepted one.
    pub(super) fn send(&mut self, subtree: SubtreeId, request: Request) {
        if let Some(stream) = self.streams.get(&subtree) {
            stream.send(request, &mut self.effects);
        }
    }

    /// Returns true if the stream with this number is still the present one of its subtree.
    pub fn has_stream(&self, subtree: SubtreeId, number: u64) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| stream.number == number)
    }

    /// Returns true if the cache needs a stream to a subtree.
    pub fn wants_stream(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| !stream.is_detached())
    }

    /// Returns true if the rank has accepted the present stream to a subtree.
    pub fn is_attached(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(Stream::is_attached)
    }

    pub fn has_attached_streams(&self) -> bool {
        self.streams.values().any(Stream::is_attached)
    }

    /// Gives a new stream its number, and returns its first request.
    ///
    /// Errors: the cache is closed, or the caller has to end the shared leases of the subtree first (R30).
    pub fn begin_stream(&mut self, subtree: SubtreeId, epoch: Epoch, map: &ClusterMap) -> Result<Attach, Error> {
        let stream = self.streams.get_mut(&subtree).ok_or_else(|| unavailable("the cache is closed"))?;
        // A log that is lost between two streams turns the exclusive leases into shared ones that allow no reads. The
        // rank will not recall them, so calls would wait for as long as the new stream lasts.
        if !self.leases.dirs_where(|lease| lease.subtree == subtree && !lease.grant.exclusive).is_empty() {
            return Err(unavailable("shared leases of the last stream have not expired"));
        }
        self.last_stream += 1;
        stream.number = self.last_stream;
        stream.last_recall = 0;
        let cluster_id = map.cluster_id.to_vec().into();
        let client_id = self.client.0;
        // R36: the rank ends all leases of the session that the request does not name.
        let exclusive = self.leases.dirs_where(|lease| lease.subtree == subtree && lease.grant.exclusive);
        Ok(Attach {
            hello: Some(Hello { cluster_id, client_id, map_epoch: map.epoch.0 }),
            subtree: subtree.0,
            subtree_epoch: epoch.0,
            stream: stream.number,
            position: stream.log.position(),
            exclusive: exclusive.iter().map(|dir| dir.0).collect(),
            takes_turns: true,
            takes_file_leases: true,
            files: exclusive.iter().filter(|ino| self.has_file_lease(**ino)).map(|ino| ino.0).collect(),
        })
    }

    /// Returns a request for more time for each stream that its rank has accepted (R31).
    pub fn renewals(&self) -> Vec<StreamRenewal> {
        let now = self.now();
        let attached = self.streams.iter().filter(|(_, stream)| stream.is_attached());
        let renewal = |(subtree, stream): (&SubtreeId, &Stream)| StreamRenewal {
            subtree: subtree.0,
            stream: stream.number,
            renew: Some(stream.renewal(now)),
        };
        attached.map(renewal).collect()
    }

    /// Asks for more time for the leases in a subtree, on their own stream (R31).
    pub fn renew(&mut self, subtree: SubtreeId) {
        if let Some(stream) = self.streams.get(&subtree) {
            stream.renew(self.clock.boottime(), &mut self.effects);
        }
    }

    /// Stops using the present stream to a subtree. The log stays for the next stream (R38).
    pub fn disconnect(&mut self, subtree: SubtreeId) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        for token in stream.disconnect(&mut self.effects) {
            self.copy.end_fetch(token);
        }
    }

    /// Discards the log of a subtree that gets no further stream (R42).
    pub fn abandon_subtree(&mut self, subtree: SubtreeId) {
        self.lose_log(subtree, &LossReason::SubtreeRemoved);
    }

    /// Forgets a subtree whose leases have ended. The next request for a lease there starts a new task.
    pub fn forget_stream(&mut self, subtree: SubtreeId) {
        self.streams.remove(&subtree);
        self.effects.push(Effect::ForgetStream(subtree));
    }

    /// Asks for a lease and records, for a call about the inode `base`. Returns the subtree that will answer. The request
    /// may become one for an exclusive lease, or for a directory whose copy the cache has kept.
    pub fn request_lease(&mut self, base: Ino, request: &mut Acquire) -> Result<SubtreeId, AcquireError> {
        self.compare_first(base, request);
        let ino = Ino(request.ino);
        let now = self.now();
        let dir = self.copy.covering_dir(ino).unwrap_or(ino);
        request.exclusive |= self.was_writing(dir) && !self.leases.is_denied(ino, true, now);
        if self.is_closed {
            return Err(AcquireError::Closed);
        }
        if self.leases.is_denied(ino, request.exclusive, now) {
            return Err(AcquireError::Denied);
        }
        // The subtree is a guess. If it is wrong, the answer names a better one.
        let subtree = self.subtree_of_kept(dir).unwrap_or_else(|| self.subtree_of(&[ino, dir, base]));
        let stream = self.streams.entry(subtree).or_insert_with(|| {
            self.effects.push(Effect::StartStream(subtree));
            Stream::new(subtree)
        });
        stream.used_at = now;
        if !stream.takes_acquires() {
            return Err(AcquireError::NoStream);
        }
        // Calls that miss the same records share one request.
        if !stream.is_acquiring(request, now) {
            let more_files = self.files_to_prefetch(subtree, base, request);
            let whole = Acquire { more_files, waits_for_space: self.buffers.waits_for_space(), ..request.clone() };
            self.begin_acquire(subtree, whole, None);
            self.guess_after_missed_name(subtree, request);
            self.send_guesses();
        }
        Ok(subtree)
    }

    /// Returns true if a request for a lease has no answer yet, and may still get one.
    pub fn is_acquiring(&self, subtree: SubtreeId, request: &Acquire) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| stream.is_acquiring(request, self.now()))
    }

    /// Handles an event from the stream with this number. An error means that the stream has to end.
    pub fn receive(&mut self, subtree: SubtreeId, number: u64, event: Event) -> Result<(), Error> {
        // The cache gives a stream up when it discards the log.
        let stream = self.streams.get_mut(&subtree).filter(|stream| stream.number == number);
        let stream = stream.ok_or_else(|| unavailable("the cache has given up the stream"))?;
        match event {
            // The cache has detached before the rank accepted the stream, so that request was not sent.
            Event::Attached(_) if stream.is_detached() => {
                self.effects.push(Effect::Send(subtree, Request::Detach(true)))
            }
            _ if stream.is_detached() => {}
            Event::Attached(position) => self.attached(subtree, position),
            Event::Renewed(renewed) => stream.renewed(renewed),
            Event::Grant(grant) => self.receive_grant(subtree, grant),
            Event::Durable(ack) => self.acknowledge(subtree, &ack),
            Event::Recall(recall) => {
                // R40: renewals count only if they show that the recall has arrived.
                stream.last_recall = recall.id;
                // R30: the recall begins before the next event is handled. Only its waits are left to a task.
                let running = self.begin_recall(subtree, recall);
                self.effects.push(Effect::RunRecall(running));
            }
            Event::Wanted(wish) => {
                self.note_wish(&wish);
                self.effects.push(Effect::YieldTurn { subtree, stream: number, wish });
            }
            Event::Revoked(reason) => {
                let error = unavailable(&reason);
                self.lose_log(subtree, &LossReason::Revoked(reason));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Begins to use a stream that the rank has accepted.
    fn attached(&mut self, subtree: SubtreeId, position: u64) {
        // R38: the durable entries leave the log first, so that only the later ones are sent again.
        self.acknowledge(subtree, &LogDurable { position, ..LogDurable::default() });
        let now = self.now();
        if let Some(stream) = self.streams.get_mut(&subtree) {
            stream.attach(now, &mut self.effects);
        }
    }

    fn receive_grant(&mut self, subtree: SubtreeId, mut grant: Grant) {
        let (Some(stream), Some(request)) = (self.streams.get_mut(&subtree), grant.request.take()) else { return };
        if grant.opens_log {
            stream.log.forget_inos();
        }
        let Some(mut answered) = stream.end_acquire(&request) else { return };
        stream.pace.count_answer(prost::Message::encoded_len(&grant));
        let names = grant.names.len();
        for token in grant.tokens.drain(..) {
            self.tokens.insert(token);
        }
        // The waiting call repeats its attempt: it asks the other subtree, uses the lease, or finds the denial and
        // goes to the rank.
        if grant.elsewhere != 0 {
            self.hints.put(Ino(request.ino), super::Hint::Named(SubtreeId(grant.elsewhere)));
            self.leases.note_located(Ino(request.ino));
            answered.later = None;
        } else if !self.install_grant(subtree, &request, grant) {
            answered.later = None;
            // R92: a call gets a lease that a guess has not got, because its request may recall others.
            if !request.is_guess {
                self.leases.deny(Ino(request.ino), request.exclusive, self.clock.boottime());
            }
        }
        self.copy.end_fetch(answered.token);
        self.continue_guesses(subtree, &answered, names);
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
        // An exclusive lease stays as it is, because it knows the entries of the log that need it.
        if before.is_none_or(|lease| !lease.grant.exclusive) {
            let mut lease = Lease::new(subtree, grant, self.now());
            lease.usage.is_guessed = request.is_guess;
            lease.last_batch_before = self.last_batch;
            if let Some(before) = before {
                lease.granted_at = before.granted_at;
                lease.covers_from = before.covers_from;
                lease.usage = before.usage;
                lease.turn.locked_at = before.turn.locked_at;
            }
            self.resume(&mut lease, &mut records);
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
