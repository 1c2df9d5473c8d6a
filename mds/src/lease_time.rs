//! [`LeaseTime`]: the time of the leases on one stream, which the actor shares with the rank's lease service (R31).
//!
//! A client renews all its streams to a rank with one call, which wakes no actor. The answer does not travel on the
//! streams, so it may overtake their events. That is safe if the client has received the last recall: a later one begins
//! with the extended time, because both steps take the lock.

use std::time::Duration;

use pando_proto::mds::{Renew, Renewed};
use parking_lot::Mutex;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct LeaseTime(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// The answer to a renewal, without its times. `None` while only the actor may renew.
    terms: Option<Renewed>,
    /// The id of the last recall on the stream.
    last_recall: u64,
    /// The time of the last renewal.
    renewed_at: Duration,
    /// The time until which the client may use its shared leases.
    shared_until: Duration,
}

impl LeaseTime {
    /// Lets the service renew the leases with these terms, or not at all.
    pub fn set_terms(&self, terms: Option<Renewed>) {
        self.0.lock().terms = terms;
    }

    /// Notes a new recall, and returns the time until which the client may use its shared leases without it.
    pub fn note_recall(&self, id: u64) -> Duration {
        let mut times = self.0.lock();
        times.last_recall = id;
        times.shared_until
    }

    pub fn renewed_at(&self) -> Duration {
        self.0.lock().renewed_at
    }

    pub fn shared_until(&self) -> Duration {
        self.0.lock().shared_until
    }

    /// Notes a time that the client has got from the actor, or on an earlier stream.
    pub fn extend(&self, until: Duration) {
        let mut times = self.0.lock();
        times.shared_until = times.shared_until.max(until);
    }

    /// Extends the leases by the time that is left of the rank's own lease. Returns `None` if the actor has to decide.
    pub fn renew(&self, renew: Renew, now: Duration, remaining: Duration) -> Option<Renewed> {
        let mut times = self.0.lock();
        let terms = times.terms?;
        if renew.last_recall < times.last_recall || remaining.is_zero() {
            return None;
        }
        times.renewed_at = now;
        times.shared_until = times.shared_until.max(now + remaining);
        Some(Renewed { sent: renew.sent, remaining: remaining.as_nanos() as u64, ..terms })
    }
}
