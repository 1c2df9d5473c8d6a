//! Clocks of the machine and of simulations, and the lease of a daemon (R13). No other code reads the clocks of the
//! machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The clock that goes on while the machine sleeps. On macOS, the monotonic one does that.
#[cfg(target_vendor = "apple")]
const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
#[cfg(not(target_vendor = "apple"))]
const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;

/// The clocks that shells use. Cores get times as arguments.
pub trait Clock: Send + Sync + 'static {
    /// Time since a fixed moment, including suspended time (CLOCK_BOOTTIME). Leases use it (R13).
    fn boottime(&self) -> Duration;
    /// Nanoseconds since the Unix epoch. File times use it. It must not decide an order.
    fn wall_nanos(&self) -> i64;
}

/// The clocks of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boottime(&self) -> Duration {
        timespec(rustix::time::clock_gettime(BOOT_CLOCK))
    }

    fn wall_nanos(&self) -> i64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
        now.tv_sec.saturating_mul(1_000_000_000).saturating_add(now.tv_nsec)
    }
}

fn timespec(time: rustix::time::Timespec) -> Duration {
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Virtual time of a simulated or paused tokio runtime.
#[derive(Clone, Copy, Debug)]
pub struct TokioClock {
    start: tokio::time::Instant,
    wall_start_nanos: i64,
}

impl TokioClock {
    /// Creates a clock whose wall time begins at `wall_start_nanos`. Must be called inside the runtime.
    pub fn new(wall_start_nanos: i64) -> Self {
        Self { start: tokio::time::Instant::now(), wall_start_nanos }
    }
}

impl Clock for TokioClock {
    fn boottime(&self) -> Duration {
        // The clock begins at 1 s, so that no lease is compared with zero.
        self.start.elapsed() + Duration::from_secs(1)
    }

    fn wall_nanos(&self) -> i64 {
        self.wall_start_nanos + self.start.elapsed().as_nanos() as i64
    }
}

/// The lease of a daemon, as the daemon sees it (R13). It counts from the time when the heartbeat was sent. So the
/// daemon stops before the mon gives its work to others.
pub struct Lease {
    clock: Arc<dyn Clock>,
    until_nanos: AtomicU64,
    given_up: AtomicBool,
}

impl Lease {
    /// Creates a lease that is not granted yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, until_nanos: AtomicU64::new(0), given_up: AtomicBool::new(false) }
    }

    /// Extends the lease by the answer to a heartbeat that was sent at `sent` (boottime). Never shortens the lease.
    pub fn renew(&self, sent: Duration, length: Duration) {
        let until = u64::try_from((sent + length).as_nanos()).unwrap_or(u64::MAX);
        self.until_nanos.fetch_max(until, Ordering::SeqCst);
    }

    /// Ends the lease for good. A daemon that stops calls this before it returns the lease to the mon.
    pub fn give_up(&self) {
        // A flag is needed: the answer to a heartbeat that is under way may still change `until_nanos`.
        self.given_up.store(true, Ordering::SeqCst);
    }

    /// Returns whether the daemon may act. A server checks this after it evaluated a read and before it replies (R13).
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns the time for which the daemon may still act.
    pub fn remaining(&self) -> Duration {
        let now = self.clock.boottime();
        let until = Duration::from_nanos(self.until_nanos.load(Ordering::SeqCst));
        if self.given_up.load(Ordering::SeqCst) { Duration::ZERO } else { until.saturating_sub(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_counts_from_the_sending_of_the_heartbeat() {
        let clock = Arc::new(TokioClock::new(0));
        let lease = Lease::new(clock.clone());
        assert!(!lease.is_valid());
        let sent = clock.boottime();
        tokio::time::advance(Duration::from_millis(900)).await;
        lease.renew(sent, Duration::from_secs(1));
        assert!(lease.is_valid());
        tokio::time::advance(Duration::from_millis(100)).await;
        assert!(!lease.is_valid(), "R13: 1 s after the sending it has ended");
        lease.renew(clock.boottime(), Duration::from_secs(1));
        lease.give_up();
        lease.renew(clock.boottime(), Duration::from_secs(9));
        assert!(!lease.is_valid(), "R13: given up for good, whatever is still under way");
    }

    #[test]
    fn the_system_clock_reads_boottime() {
        let first = SystemClock.boottime();
        assert!(first > Duration::ZERO && SystemClock.boottime() >= first);
        assert!(SystemClock.wall_nanos() > 1_600_000_000_000_000_000);
    }
}
