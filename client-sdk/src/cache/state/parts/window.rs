//! Number of entries of a log that may wait for the rank (R71).
//!
//! A recall may have to wait for the whole log. So the log is kept as short as what the rank makes durable in about a second, or
//! in an eighth of that while the rank asks for short logs.

use std::ops::Range;
use std::time::Duration;

use pando_mds_core::leases::MAX_LOG_ENTRIES;

/// The length at which a window aims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target {
    /// Time that an entry should wait for its acknowledgement, at most.
    delay: Duration,
    min_entries: usize,
}

const USUAL: Target = Target { delay: Duration::from_secs(1), min_entries: 128 };
const SHORT: Target = Target { delay: Duration::from_millis(125), min_entries: 8 };
/// Many clients may begin at once at a slow rank, which then needs a split before any of them knows its rate.
const FIRST_ENTRIES: usize = 32;
/// Up to here, the window follows a measured rate in one step.
const QUICK_ENTRIES: usize = 256;

/// Entries whose acknowledgement is timed.
#[derive(Debug)]
struct Probe {
    /// The positions of all entries that were in the log.
    positions: Range<u64>,
    since: Duration,
}

/// See the [module](self).
#[derive(Debug)]
pub(in crate::cache) struct Window {
    entries: usize,
    target: Target,
    probe: Option<Probe>,
}

impl Default for Window {
    fn default() -> Self {
        Self { entries: FIRST_ENTRIES, target: USUAL, probe: None }
    }
}

impl Window {
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Notes whether the rank asks for a short log. The window follows at once, because a measurement at a saturated
    /// rank takes seconds.
    pub fn set_short(&mut self, is_short: bool) {
        if is_short && self.target == USUAL {
            self.entries /= USUAL.min_entries / SHORT.min_entries;
        }
        self.target = if is_short { SHORT } else { USUAL };
        self.entries = self.entries.max(SHORT.min_entries);
    }

    /// Notes that the log has entries at these positions.
    pub fn filled(&mut self, positions: Range<u64>, now: Duration) {
        self.probe.get_or_insert(Probe { positions, since: now });
    }

    /// Notes that the log is durable up to a position. A large window is at most halved or doubled.
    pub fn acknowledged(&mut self, position: u64, now: Duration) {
        let Some(Probe { positions, since }) = self.probe.take_if(|probe| probe.positions.end <= position) else {
            return;
        };
        let delay = now.saturating_sub(since).max(Duration::from_micros(1));
        // At the measured rate, the rank makes so many entries durable within the target delay.
        let in_time = ((position - positions.start) as f64 * self.target.delay.div_duration_f64(delay)) as usize;
        // A few entries that came back in time do not show a limit of the rank.
        let least = if delay <= self.target.delay { self.entries } else { self.entries / 2 };
        let floor = self.target.min_entries.min(self.entries * 2);
        self.entries = in_time.clamp(least, QUICK_ENTRIES.max(self.entries * 2)).clamp(floor, MAX_LOG_ENTRIES);
    }

    /// Forgets the timed entries, because their stream has failed.
    pub fn interrupt(&mut self) {
        self.probe = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the window after some rounds with a rank that runs so many entries in a second.
    fn after_rounds(window: &mut Window, rate: u32) -> usize {
        for _ in 0..8 {
            let entries = window.entries() as u32;
            window.filled(0..entries.into(), Duration::ZERO);
            window.acknowledged(entries.into(), Duration::from_secs(entries.into()) / rate);
        }
        window.entries()
    }

    #[test]
    fn r71_the_window_follows_the_rate_of_the_rank() {
        let mut window = Window::default();
        assert_eq!(after_rounds(&mut window, 100_000), MAX_LOG_ENTRIES);
        assert_eq!(after_rounds(&mut window, 512), 512);
        assert_eq!(after_rounds(&mut window, 1), USUAL.min_entries);
        assert_eq!(after_rounds(&mut window, 1024), 1024);
    }

    #[test]
    fn r71_a_short_window_begins_at_once_and_holds_an_eighth_of_a_second() {
        let mut window = Window::default();
        assert_eq!(after_rounds(&mut window, 50), 128);
        window.set_short(true);
        assert_eq!(window.entries(), 8);
        assert_eq!(after_rounds(&mut window, 2048), 256);
        window.set_short(true);
        assert_eq!(window.entries(), 256, "each acknowledgement repeats the request");
        assert_eq!(after_rounds(&mut window, 50), 8);
        window.set_short(false);
        assert_eq!(after_rounds(&mut window, 50), 128);
        assert_eq!(after_rounds(&mut window, 1024), 1024);
    }

    #[test]
    fn r71_a_new_log_grows_at_once_at_a_quick_rank_and_by_steps_at_a_slow_one() {
        let after_first = |delay: Duration| {
            let mut window = Window::default();
            window.filled(0..32, Duration::ZERO);
            window.acknowledged(32, delay);
            window.entries()
        };
        assert_eq!([10, 2000].map(Duration::from_millis).map(after_first), [256, 64]);
    }

    #[test]
    fn r71_single_entries_and_failed_streams_leave_the_window_alone() {
        let mut window = Window::default();
        assert_eq!(after_rounds(&mut window, 256), 256);
        window.filled(0..1, Duration::ZERO);
        window.acknowledged(1, USUAL.delay / 10);
        window.filled(1..200, USUAL.delay);
        window.interrupt();
        window.acknowledged(200, USUAL.delay * 9);
        assert_eq!(window.entries(), 256);
    }
}
