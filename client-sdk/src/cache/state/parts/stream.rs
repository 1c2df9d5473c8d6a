//! The cache's side of the lease streams to the owner of one subtree (R30, R31).

use std::collections::BTreeSet;
use std::time::Duration;

use pando_mds_core::api::FetchToken;
use pando_mds_core::leases::EXCLUSIVE_LEASE_TIME;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::{Acquire, LogEntries, Recall, Renew, Renewed, WantedRecords};
use pando_proto::{Error, Ino, Reason, SubtreeId};

use super::effects::Effect;
use super::log::Log;
use super::window::Window;
use crate::cache::prefetch::limits::Pace;
use crate::cache::prefetch::walks::Step;

/// Returns the error with which a stream ends.
pub(in crate::cache) fn unavailable(message: &str) -> Error {
    Error::new(Reason::Unavailable, message)
}

/// Longest time for which a call waits for a guess instead of asking itself. A guess may also need a shard that is away.
const GUESS_PATIENCE: Duration = Duration::from_millis(500);

/// Returns a request as its answer names it.
fn as_named(request: &Acquire) -> Acquire {
    Acquire { more_files: Vec::new(), waits_for_space: false, name: request.name.clone(), ..*request }
}

/// A request for a lease without an answer.
pub(in crate::cache) struct OpenAcquire {
    /// The request, as the answer names it.
    pub request: Acquire,
    /// The whole request, while it waits for the rank to accept the stream.
    unsent: Option<Acquire>,
    /// The files whose bodies the request asks for.
    bodies: Vec<Ino>,
    sent_at: Duration,
    /// The request waits for the disk cache, and not for the rank (R137).
    is_at_disk: bool,
    /// This token protects the copy from the records in the answer (R8).
    pub token: FetchToken,
    /// The step that goes on after the answer (R92).
    pub later: Option<Step>,
}

/// See the [module](self). The state outlives each single stream.
#[derive(Default)]
pub(in crate::cache) struct Stream {
    /// The subtree to whose owner the streams go.
    subtree: SubtreeId,
    /// The number of the present stream. 0 while there is none.
    pub number: u64,
    /// The rank has accepted the present stream.
    is_attached: bool,
    /// The last stream has failed. Calls go to the rank instead of waiting for leases.
    has_failed: bool,
    /// The cache needs no further stream.
    is_detached: bool,
    /// The time until which shared leases may be used. 0 after the outer cache was invalidated for lack of time.
    pub shared_until: Duration,
    /// The time of the latest renewal that was answered for the present stream.
    last_renewal: Option<Duration>,
    /// The time until which exclusive leases may be used.
    pub exclusive_until: Duration,
    /// The time until which exclusive leases take no changes, because the rank recalls them all (R32).
    pub ending_until: Duration,
    /// The token for the objects of the files that the leases cover (R54).
    pub token_epoch: u64,
    /// OSDs accept only signed tokens from this session, one for each file (R76).
    pub needs_signed_tokens: bool,
    /// The session has no right to write in the subtree (R74).
    pub is_read_only: bool,
    /// The id of the last recall on the present stream.
    pub last_recall: u64,
    /// The requests for leases without an answer.
    acquires: Vec<OpenAcquire>,
    /// The files whose bodies these requests ask for.
    awaited_bodies: BTreeSet<Ino>,
    /// The size of the rounds of guesses.
    pub pace: Pace,
    /// The time of the last request for a lease.
    pub used_at: Duration,
    /// The changes that the rank has not acknowledged.
    pub log: Log,
    /// The number of entries that may wait for the rank (R71).
    pub window: Window,
    /// The cache waits for an acknowledgement, and reports that to the mons (R59).
    is_waiting: bool,
}

impl Stream {
    pub fn new(subtree: SubtreeId) -> Self {
        Self { subtree, ..Self::default() }
    }

    pub fn is_attached(&self) -> bool {
        self.is_attached
    }

    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Begins the wait for an acknowledgement, or begins it anew.
    pub fn begin_wait(&mut self, effects: &mut Vec<Effect>) {
        self.is_waiting = true;
        effects.push(Effect::BeginWait(self.subtree));
    }

    pub fn end_wait(&mut self, effects: &mut Vec<Effect>) {
        if self.is_waiting {
            self.is_waiting = false;
            effects.push(Effect::EndWait(self.subtree));
        }
    }

    pub fn is_detached(&self) -> bool {
        self.is_detached
    }

    /// Returns true if a request for a lease may get an answer soon.
    pub fn takes_acquires(&self) -> bool {
        !self.has_failed && !self.is_detached
    }

    /// Sends a request. Without a stream the request is dropped, because the next stream begins with the whole state.
    pub fn send(&self, request: Request, effects: &mut Vec<Effect>) {
        if self.is_attached {
            effects.push(Effect::Send(self.subtree, request));
        }
    }

    /// Sends the released entries of the log that were not sent yet.
    pub fn send_log(&mut self, effects: &mut Vec<Effect>) {
        while self.is_attached()
            && let Some(entries) = self.log.next_group()
        {
            self.send(Request::Log(LogEntries { entries }), effects);
        }
    }

    /// Begins to time the entries of the log, unless earlier ones are timed.
    pub fn time_entries(&mut self, now: Duration) {
        if self.is_attached() && self.log.len() > 0 {
            self.window.filled(self.log.position()..self.log.position() + self.log.len() as u64, now);
        }
    }

    /// Returns true if so many entries can be sent that they need not wait for further ones.
    pub fn has_full_group(&self) -> bool {
        self.log.has_full_group() || self.log.unsent_len() >= self.window.entries() / 2
    }

    /// Returns false if further changes have to wait for the rank (R71). They do not wait for a failover.
    pub fn has_room(&self) -> bool {
        !self.is_attached() || self.log.len() < self.window.entries()
    }

    /// Returns true if the answer to an open request may bring what this request asks for.
    pub fn is_acquiring(&self, request: &Acquire, now: Duration) -> bool {
        let may_bring_body = request.wanted() == WantedRecords::Body && self.awaits_body(Ino(request.ino));
        let covers = |open: &OpenAcquire| {
            let is_same_lease = (open.request.ino, open.request.exclusive) == (request.ino, request.exclusive);
            open.request.is_guess && is_same_lease || may_bring_body && open.bodies.contains(&Ino(request.ino))
        };
        self.acquires.iter().any(|open| open.request == *request || now < open.sent_at + GUESS_PATIENCE && covers(open))
    }

    pub fn awaits_body(&self, ino: Ino) -> bool {
        self.awaited_bodies.contains(&ino)
    }

    /// Returns true if a call waits for records, and not only for an exclusive lease.
    pub fn awaits_records(&self) -> bool {
        self.acquires.iter().any(|open| !open.request.exclusive && !open.request.is_guess)
    }

    /// Returns true if a guess can leave now, and the rank is not about to recall all leases.
    pub fn takes_guesses(&self, now: Duration) -> bool {
        self.is_attached && !self.is_detached && now >= self.ending_until
    }

    pub fn open_guesses(&self) -> usize {
        self.acquires.iter().filter(|open| open.request.is_guess).count()
    }

    /// Lets a step go on after the answer to an open request for its directory. Returns false if there is none.
    pub fn continue_after_answer(&mut self, step: Step) -> bool {
        let Some(open) = self.acquires.iter_mut().find(|open| open.request.ino == step.dir.0) else { return false };
        if open.later.is_none_or(|later| later.goal < step.goal) {
            // Only a request for a page brings the names of each directory.
            open.later = Some(Step { has_asked: open.request.wanted() == WantedRecords::Names, ..step });
        }
        true
    }

    /// Asks for a lease. The cache takes the step `later` after the answer.
    pub fn acquire(
        &mut self,
        request: Acquire,
        later: Option<Step>,
        token: FetchToken,
        now: Duration,
        effects: &mut Vec<Effect>,
    ) {
        let unsent = (!self.is_attached).then(|| request.clone());
        let open = self.open_acquire(&request, later, token, now);
        self.acquires.push(OpenAcquire { unsent, ..open });
        self.send(Request::Acquire(request), effects);
    }

    /// Counts a request as open while the disk cache is searched for its bodies.
    pub fn begin_load(&mut self, request: &Acquire, later: Option<Step>, token: FetchToken, now: Duration) {
        let open = self.open_acquire(request, later, token, now);
        self.acquires.push(OpenAcquire { is_at_disk: true, ..open });
    }

    fn open_acquire(
        &mut self,
        request: &Acquire,
        later: Option<Step>,
        token: FetchToken,
        now: Duration,
    ) -> OpenAcquire {
        let mut bodies = Vec::new();
        if request.wanted() == WantedRecords::Body {
            bodies.extend(request.more_files.iter().chain([&request.ino]).map(|ino| Ino(*ino)));
            self.awaited_bodies.extend(&bodies);
        }
        OpenAcquire { request: as_named(request), unsent: None, bodies, sent_at: now, is_at_disk: false, token, later }
    }

    /// Ends a request for a lease that has got its answer.
    pub fn end_acquire(&mut self, request: &Acquire) -> Option<OpenAcquire> {
        self.end_open(request, false)
    }

    /// Ends a request from [`begin_load`](Self::begin_load), unless its stream has ended.
    pub fn end_load(&mut self, request: &Acquire) -> Option<OpenAcquire> {
        self.end_open(&as_named(request), true)
    }

    fn end_open(&mut self, request: &Acquire, is_at_disk: bool) -> Option<OpenAcquire> {
        let index = self.acquires.iter().position(|open| open.request == *request && open.is_at_disk == is_at_disk)?;
        let open = self.acquires.swap_remove(index);
        for ino in &open.bodies {
            self.awaited_bodies.remove(ino);
        }
        Some(open)
    }

    /// Asks the rank to recall leases.
    pub fn give_back(&self, dirs: &[Ino], keeps_shared: bool, effects: &mut Vec<Effect>) {
        let dirs = dirs.iter().map(|dir| dir.0).collect();
        self.send(Request::GiveBack(Recall { dirs, keeps_shared, ..Recall::default() }), effects);
    }

    /// Begins to use a stream that the rank has accepted.
    pub fn attach(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        self.is_attached = true;
        self.has_failed = false;
        // R31: the leases get their time from the answer to this renewal.
        self.renew(now, effects);
        // Calls have asked for these leases before the rank accepted the stream.
        let unsent = self.acquires.iter_mut().filter_map(|open| open.unsent.take());
        effects.extend(unsent.map(|request| Effect::Send(self.subtree, Request::Acquire(request))));
        self.log.rewind();
        self.send_log(effects);
    }

    /// Stops using the present stream. Returns the tokens of the requests for leases that get no answer.
    pub fn disconnect(&mut self, effects: &mut Vec<Effect>) -> Vec<FetchToken> {
        self.number = 0;
        self.is_attached = false;
        self.has_failed = true;
        self.last_renewal = None;
        self.ending_until = Duration::ZERO;
        self.window.interrupt();
        effects.push(Effect::Disconnect(self.subtree));
        self.pace = Pace::default();
        self.awaited_bodies.clear();
        self.acquires.drain(..).map(|open| open.token).collect()
    }

    /// Ends the stream with all its leases.
    pub fn detach(&mut self, effects: &mut Vec<Effect>) {
        self.send(Request::Detach(true), effects);
        self.is_detached = true;
        self.shared_until = Duration::ZERO;
        self.exclusive_until = Duration::ZERO;
    }

    pub fn renew(&self, now: Duration, effects: &mut Vec<Effect>) {
        self.send(Request::Renew(self.renewal(now)), effects);
    }

    pub fn renewal(&self, now: Duration) -> Renew {
        Renew { sent: now.as_nanos() as u64, last_recall: self.last_recall }
    }

    /// Extends the leases. The client uses 90 % of each time, because clocks run at different speeds.
    pub fn renewed(&mut self, renewed: Renewed) {
        // R31: the time counts from the sending of the renewal, so a delayed answer extends nothing.
        let sent = Duration::from_nanos(renewed.sent);
        // The answers for this stream and for the whole rank can overtake each other.
        if self.last_renewal.is_some_and(|last| sent < last) {
            return;
        }
        let earlier_token = if self.last_renewal.replace(sent).is_some() { self.token_epoch } else { 0 };
        let remaining = Duration::from_nanos(renewed.remaining);
        self.shared_until = sent + remaining * 9 / 10;
        self.exclusive_until = sent + remaining.max(EXCLUSIVE_LEASE_TIME) * 9 / 10;
        self.token_epoch = renewed.token_epoch.max(earlier_token);
        self.needs_signed_tokens = renewed.needs_signed_tokens;
        self.is_read_only = renewed.is_read_only;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_to_a_renewal_takes_nothing_back() {
        let answer = |sent, token_epoch| Renewed { sent, remaining: 1000, token_epoch, ..Renewed::default() };
        let mut stream = Stream::default();
        for (sent, token_epoch) in [(20, 7), (30, 6), (10, 5)] {
            stream.renewed(answer(sent, token_epoch));
        }
        assert_eq!((stream.shared_until, stream.token_epoch), (Duration::from_nanos(930), 7));
    }
}
