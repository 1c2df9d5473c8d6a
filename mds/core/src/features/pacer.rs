//! The rests between the passes of background jobs.

use std::time::Duration;

/// The rule for the rest after a pass: a multiple of the time of the pass, within two bounds. So a job takes a fixed
/// share of the time, however large the cluster is.
#[derive(Clone, Copy, Debug)]
pub struct Pacer {
    rest_factor: u32,
    min_rest: Duration,
    max_rest: Duration,
}

impl Pacer {
    /// The pace of a sweep.
    pub const SWEEP: Self = Self { rest_factor: 20, min_rest: Duration::from_secs(10), max_rest: Duration::MAX };
    /// The pace of a sweep that knows of something to free.
    pub const SWEEP_WITH_WORK: Self =
        Self { min_rest: Duration::ZERO, max_rest: Duration::from_secs(120), ..Self::SWEEP };
    /// The pace of the relief. A disk may stay overfull because of other things than bodies.
    pub const RELIEF: Self = Self { min_rest: Duration::from_secs(30), ..Self::SWEEP };
    /// The pace of the walks that look for expired files. A cache may fill its quota within a long rest.
    pub const EXPIRY: Self = Self { rest_factor: 10, min_rest: Duration::ZERO, max_rest: Duration::from_secs(60) };
    /// The pace of the walks that leave the totals of a subtree incomplete.
    pub const COUNTING: Self =
        Self { rest_factor: 10, min_rest: Duration::from_secs(2), max_rest: Duration::from_secs(60) };

    /// Returns the rest after a pass that has taken this time.
    pub fn rest_after(self, pass_time: Duration) -> Duration {
        pass_time.saturating_mul(self.rest_factor).clamp(self.min_rest, self.max_rest)
    }
}
