//! The limits for records that are fetched before a call needs them (R69, R92, R135).

use std::time::Duration;

use pando_mds_core::leases::MAX_MORE_BODY_BYTES;
use pando_proto::Ino;

/// Each byte that a call uses earns credit for so many further ones.
const HIT_FACTOR: usize = 2;
/// While the boost lasts, it adds so many. So a short walk reaches its full speed before it ends.
const BOOST_FACTOR: usize = 6;
/// Time after which the trial and the boost begin anew.
pub(super) const REFILL_TIME: Duration = Duration::from_secs(30);
/// Bounds of the answers that one round of guesses expects, in bytes.
const MIN_ROUND_BYTES: usize = MAX_MORE_BODY_BYTES;
const MAX_ROUND_BYTES: usize = 8 << 20;
/// Renewals and grants wait behind the answers of a round, so it should not last longer.
const ROUND_TIME: Duration = Duration::from_millis(400);

/// The bytes of one kind of records that a cache may guess. Work that uses its guesses earns credit faster than it is
/// spent. Other work wastes the trial, and then a multiple of what it uses.
#[derive(Debug)]
pub(in crate::cache) struct Credit {
    /// The largest credit.
    limit: usize,
    /// The credit. It is negative if an answer was larger than expected.
    balance: isize,
    trial: usize,
    boost: usize,
    refills_at: Duration,
}

impl Credit {
    /// Creates a credit of `balance` bytes. It has no trial and no boost until the first [`try_out`](Self::try_out).
    pub fn new(balance: usize, limit: usize) -> Self {
        Self { limit, balance: balance.cast_signed(), trial: 0, boost: 0, refills_at: Duration::ZERO }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn available(&self) -> usize {
        self.balance.max(0).cast_unsigned()
    }

    pub fn add(&mut self, bytes: usize) {
        self.balance = self.balance.saturating_add_unsigned(bytes).min(self.limit.cast_signed());
    }

    /// Raises the credit to so many bytes, and forgives any debt.
    pub fn refill(&mut self, bytes: usize) {
        self.balance = self.balance.max(bytes.cast_signed());
    }

    /// Raises the credit to so many bytes, as far as the trial lasts.
    pub fn try_out(&mut self, bytes: usize, now: Duration) {
        if now >= self.refills_at {
            self.trial = self.limit / 4;
            self.boost = self.limit * 2;
            self.refills_at = now + REFILL_TIME;
        }
        self.trial -= self.raise_to(bytes, self.trial);
    }

    /// Raises the credit to so many bytes, as far as the boost lasts.
    pub fn advance(&mut self, bytes: usize) {
        self.boost -= self.raise_to(bytes, self.boost);
    }

    /// Raises the credit to so many bytes, but by no more than `reserve`. Returns the increase.
    fn raise_to(&mut self, bytes: usize, reserve: usize) -> usize {
        let taken = bytes.min(self.limit).saturating_sub(self.available()).min(reserve);
        self.add(taken);
        taken
    }

    /// Counts bytes that a call has used.
    pub fn count_hit(&mut self, bytes: usize) {
        let boost = (bytes * BOOST_FACTOR).min(self.boost);
        self.boost -= boost;
        self.add(bytes * HIT_FACTOR + boost);
    }

    pub fn spend(&mut self, bytes: usize) {
        self.balance = self.balance.saturating_sub_unsigned(bytes).max(-self.limit.cast_signed());
    }
}

/// The size of the rounds of guesses. It follows the speed of the network.
#[derive(Debug)]
pub(in crate::cache) struct Pace {
    /// The answers that one round may expect, in bytes.
    limit: usize,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    began: Duration,
    expected_bytes: usize,
    received_bytes: usize,
}

impl Default for Pace {
    fn default() -> Self {
        Self { limit: MAX_ROUND_BYTES / 4, round: None }
    }
}

impl Pace {
    /// Returns the bytes that the present round may still ask for.
    pub fn room(&self) -> usize {
        self.limit.saturating_sub(self.round.as_ref().map_or(0, |round| round.expected_bytes))
    }

    pub fn count_request(&mut self, expected_bytes: usize, now: Duration) {
        self.round.get_or_insert(Round { began: now, expected_bytes: 0, received_bytes: 0 }).expected_bytes +=
            expected_bytes;
    }

    pub fn count_answer(&mut self, bytes: usize) {
        if let Some(round) = &mut self.round {
            round.received_bytes += bytes;
        }
    }

    /// Notes that all guesses have their answers. The next round may be as large as fits into its time at this rate.
    pub fn end_round(&mut self, now: Duration) {
        let Some(Round { began, expected_bytes, received_bytes: bytes }) = self.round.take() else { return };
        let time = now.saturating_sub(began).max(Duration::from_micros(1));
        let in_time = (bytes as f64 * ROUND_TIME.div_duration_f64(time)) as usize;
        // A small round that has ended in time does not show a limit of the network.
        let mut least = if time <= ROUND_TIME { self.limit } else { MIN_ROUND_BYTES };
        // The answers of a full round may be far smaller than expected. Their rate then shows only the latency.
        if expected_bytes >= self.limit && time <= ROUND_TIME / 2 {
            least = MAX_ROUND_BYTES.min(2 * least);
        }
        self.limit = in_time.clamp(least, MAX_ROUND_BYTES);
    }
}

/// The outcomes of the last searches for needed bodies in a disk cache, with a bit for each miss (R137).
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cache) struct DiskHistory(u8);

impl DiskHistory {
    pub fn note(&mut self, is_hit: bool) {
        self.0 = (self.0 << 1 | u8::from(!is_hit)) & 0b1111;
    }

    /// Returns true if guesses should go on to the rank. A warm disk lacks mostly the files that nobody reads.
    pub fn is_cold(self) -> bool {
        self.0.count_ones() >= 2
    }
}

/// The use of a leased directory so far.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cache) struct DirectoryUse {
    /// A guess has brought the lease.
    pub is_guessed: bool,
    /// A call has used the lease.
    pub is_used: bool,
    /// The directory counts as entered until this time, because a call has looked at its names.
    pub entered_until: Duration,
    /// The directory counts as read until this time, because a call has read the body of a file.
    pub read_until: Duration,
    /// The cache guesses the names again only from this time on. A copy that has evicted them has no room for more.
    pub guessed_until: Duration,
    /// A guess has asked for the exclusive lease, and no change has followed. No second one is made before this time.
    pub awaits_removal_until: Duration,
    /// The file whose body a call has missed last.
    pub last_missed_body: Option<Ino>,
    /// The number of bodies that calls have missed.
    pub body_misses: u32,
    /// The number of single names that calls have missed since the last guess of a page.
    pub name_misses: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 16 << 20;

    #[test]
    fn r69_guesses_that_never_hit_waste_only_the_trial_of_each_period() {
        let mut credit = Credit::new(0, LIMIT);
        let mut wasted = 0;
        for second in 0..60 {
            credit.try_out(1 << 20, Duration::from_secs(second));
            wasted += credit.available();
            credit.spend(credit.available());
        }
        assert_eq!(wasted, 2 * LIMIT / 4);
    }

    #[test]
    fn r69_hits_earn_more_than_they_have_cost_up_to_the_limit() {
        let mut credit = Credit::new(0, LIMIT);
        credit.count_hit(1000);
        assert_eq!(credit.available(), 2000);
        credit.count_hit(LIMIT);
        assert_eq!(credit.available(), LIMIT);
    }

    #[test]
    fn r92_rounds_with_small_answers_grow_again_after_a_slow_one() {
        let mut pace = Pace::default();
        for millis in [500, 50, 50, 50, 50] {
            pace.count_request(pace.room(), Duration::ZERO);
            pace.count_answer(1000);
            pace.end_round(Duration::from_millis(millis));
        }
        assert_eq!(pace.room(), MAX_ROUND_BYTES);
    }

    #[test]
    fn r92_rounds_follow_the_speed_of_the_network() {
        let mut pace = Pace::default();
        for (bytes_per_second, expected) in [(1e9, MAX_ROUND_BYTES), (1e5, MIN_ROUND_BYTES), (5e6, 2_000_000)] {
            let bytes = pace.room();
            pace.count_request(bytes, Duration::ZERO);
            assert_eq!(pace.room(), 0);
            pace.count_answer(bytes);
            pace.end_round(Duration::from_secs_f64(bytes as f64 / bytes_per_second));
            assert!(pace.room().abs_diff(expected) < 100, "{}", pace.room());
        }
    }
}
