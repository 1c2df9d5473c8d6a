//! The wait for the next request of a busy program, without sleep.
//!
//! A program like `cp -a` sends its next request some microseconds after a reply. To wake the session thread on another
//! core takes longer than most answers do, above all on a virtual machine.

use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::MountOptions;

/// The longest wait without sleep. The thread spins only if the last request came as quickly.
const SPIN_TIME: Duration = Duration::from_micros(250);
/// A spin that lasts longer has given its core to another thread for a whole time slice.
const SLICE_TIME: Duration = Duration::from_millis(1);
/// A sleeping thread would have got the core back at once. So spins pause for so many times the lost time.
const PAUSE_FACTOR: u32 = 20;
/// The longest such pause.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The history that decides whether the thread spins.
#[derive(Debug)]
struct Pace {
    /// The time at which the thread has finished the last request.
    idle_since: Instant,
    no_spin_until: Instant,
}

impl Pace {
    /// Notes a request that has occupied the thread from `began` to `now`. Returns true if a spin is worthwhile.
    fn count_request(&mut self, began: Instant, now: Instant) -> bool {
        let waited = began.saturating_duration_since(std::mem::replace(&mut self.idle_since, now));
        waited < SPIN_TIME && now >= self.no_spin_until
    }

    /// Notes a spin that has followed the last request.
    fn count_spin(&mut self, now: Instant) {
        let time = now.saturating_duration_since(self.idle_since);
        if time > SLICE_TIME {
            self.no_spin_until = now + (time * PAUSE_FACTOR).min(MAX_PAUSE);
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct Spinner {
    /// The connection to the kernel.
    device: OwnedFd,
    pace: Mutex<Pace>,
}

impl Spinner {
    /// Returns the spinner of a session, unless the options or a single core forbid spins.
    pub fn of(session: impl AsFd, options: &MountOptions) -> Option<Self> {
        let has_cores = std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1);
        let device = (has_cores && !options.no_spin).then(|| session.as_fd().try_clone_to_owned())?.ok()?;
        let now = Instant::now();
        Some(Self { device, pace: Mutex::new(Pace { idle_since: now, no_spin_until: now }) })
    }

    /// Returns a guard for the request that begins now.
    pub fn after_request(&self) -> SpinGuard<'_> {
        SpinGuard { spinner: self, began: Instant::now() }
    }

    /// Waits briefly until the kernel has a request. The session thread calls this after a request that it got at `began`.
    pub fn await_request(&self, began: Instant) {
        let now = Instant::now();
        let mut pace = self.pace.lock();
        if !pace.count_request(began, now) {
            return;
        }
        let mut device = [PollFd::new(&self.device, PollFlags::IN)];
        while poll(&mut device, Some(&Timespec::default())) == Ok(0) && now.elapsed() < SPIN_TIME {
            std::thread::yield_now();
        }
        pace.count_spin(Instant::now());
    }
}

/// Calls [`Spinner::await_request`] when it is dropped.
pub struct SpinGuard<'a> {
    spinner: &'a Spinner,
    began: Instant,
}

impl SpinGuard<'_> {
    /// Lets the thread sleep.
    pub fn cancel(self) {
        std::mem::forget(self);
    }
}

impl Drop for SpinGuard<'_> {
    fn drop(&mut self) {
        self.spinner.await_request(self.began);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_spins_only_for_quick_requests_on_a_free_core() {
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        let mut pace = Pace { idle_since: start, no_spin_until: start };
        assert!(!pace.count_request(at(1000), at(1010)), "a single request");
        assert!(pace.count_request(at(1050), at(1060)));
        pace.count_spin(at(1100));
        assert!(pace.count_request(at(1100), at(1110)));
        pace.count_spin(at(4110));
        assert!(!pace.count_request(at(4110), at(4120)));
        assert!(!pace.count_request(at(4130), at(64_100)), "another thread needs the core");
        assert!(pace.count_request(at(64_110), at(64_120)));
    }
}
