//! The log of calls that fail with ENOSPC. A program gets only the errno, so the log has to name the cure.

use std::time::{Duration, Instant};

use pando_client::{Errno, Error, Reason};
use parking_lot::Mutex;

/// The least time between two lines of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The times of the last lines: about a full cluster, and about a cause with a cure of its own, such as a clone (R106).
static LAST_OF_CLUSTER: Mutex<Option<Instant>> = Mutex::new(None);
static LAST_OF_OTHERS: Mutex<Option<Instant>> = Mutex::new(None);

/// Logs an error if it is ENOSPC, unless the log has such a line already.
pub fn note(error: &Error) {
    if error.errno() != Errno::ENOSPC {
        return;
    }
    let mut last = if error.reason() == Reason::NoSpace { &LAST_OF_CLUSTER } else { &LAST_OF_OTHERS }.lock();
    if last.is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
        *last = Some(Instant::now());
        tracing::warn!(%error, "a call has failed with ENOSPC");
    }
}
