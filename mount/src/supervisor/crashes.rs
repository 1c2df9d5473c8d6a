//! The decision whether a mount gets a further worker (R141).

use std::time::{Duration, Instant};

/// A mount ends after so many deaths in this time, and after so many faults of its own program in this one.
const MAX_DEATHS: (usize, Duration) = (10, Duration::from_secs(5));
const MAX_FAULTS: (usize, Duration) = (5, Duration::from_secs(600));
/// So many faults in this time may have one request as their cause.
const SUSPECT_FAULTS: (usize, Duration) = (2, Duration::from_secs(10));

/// The times at which workers have ended.
#[derive(Default)]
pub struct Crashes {
    deaths: Vec<Instant>,
    faults: Vec<Instant>,
}

impl Crashes {
    /// Counts the end of a worker. A SIGKILL is no fault. Returns the reason if the mount has to end.
    pub fn count(&mut self, is_fault: bool, now: Instant) -> Result<(), String> {
        self.deaths.push(now);
        if is_fault {
            self.faults.push(now);
        }
        for (times, (count, span)) in [(&mut self.deaths, MAX_DEATHS), (&mut self.faults, MAX_FAULTS)] {
            times.retain(|time| now - *time < span);
            if times.len() >= count {
                return Err(format!("its process has died {count} times within {} s", span.as_secs()));
            }
        }
        Ok(())
    }

    pub fn suspects_request(&self, now: Instant) -> bool {
        let (count, span) = SUSPECT_FAULTS;
        self.faults.iter().filter(|time| now - **time < span).count() >= count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r141_only_frequent_crashes_end_a_mount() {
        let start = Instant::now();
        let last = |is_fault, millis: u64| {
            let mut crashes = Crashes::default();
            (1..100).find(|number| crashes.count(is_fault, start + Duration::from_millis(number * millis)).is_err())
        };
        assert_eq!([last(false, 100), last(false, 1000)], [Some(10), None]);
        assert_eq!([last(true, 60_000), last(true, 200_000)], [Some(5), None]);
    }
}
