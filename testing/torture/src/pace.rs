//! Paces of the load, and their sequence. All clients change their pace at the same moments.

use std::time::Duration;

use clap::ValueEnum;
use loadgen_harness::random::{Random, Rounds};
use serde::{Deserialize, Serialize};

/// Way in which the clients work for some seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Pace {
    /// All clients make all kinds of changes and reads, with short pauses.
    Steady,
    /// All clients change files without a pause, among them many small files with one sync.
    Burst,
    /// Nobody makes a call, so that the idle timers of the daemons expire.
    Idle,
    /// One client makes a large and a small overwrite about once a second, so that they meet the timers.
    Tick,
    /// The clients overwrite the same files in turns, so that a mount buffers its writes, and the next client needs them.
    Turns,
}

impl Pace {
    /// Returns the shortest and the longest duration, in milliseconds.
    fn millis(self) -> (u64, u64) {
        match self {
            Self::Steady => (15_000, 30_000),
            Self::Burst => (3000, 8000),
            Self::Idle => (1000, 7000),
            Self::Tick => (8000, 16_000),
            Self::Turns => (15_000, 30_000),
        }
    }
}

/// Stretch of time with one pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phase {
    pub pace: Pace,
    /// The phase ends so long after the start of the load.
    pub end: Duration,
    /// This random number chooses the client of [`Pace::Tick`].
    pub choice: u64,
}

/// Sequence of phases. Each worker has its own copy, and the same seed gives all the same sequence.
pub struct Phases {
    random: Random,
    paces: Rounds<Pace>,
    current: Phase,
}

impl Phases {
    pub fn new(paces: &[Pace], seed: u64) -> Self {
        let current = Phase { pace: Pace::Idle, end: Duration::ZERO, choice: 0 };
        Self { random: Random::new(seed), paces: Rounds::new(paces), current }
    }

    /// Returns the phase at a time after the start of the load. The time never decreases from call to call.
    pub fn at(&mut self, time: Duration) -> Phase {
        while self.current.end <= time {
            let pace = self.paces.draw(&mut self.random).unwrap_or(Pace::Idle);
            let end = self.current.end + self.random.millis(pace.millis());
            self.current = Phase { pace, end, choice: self.random.below(u64::MAX) };
        }
        self.current
    }
}
