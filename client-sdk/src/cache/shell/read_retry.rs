//! Reads that wait for a lease, because the rank cannot answer them while written data wait for space (R61). The unlink
//! of a separate file with such data waits in the same way.

use std::time::Duration;

use pando_proto::{Ino, Reason};
use pando_rpc::waiting_for;

use super::handle::Cache;
use crate::Error;

/// Time for which a read is repeated. It outlasts a transaction whose coordinator is silent (R18).
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The repetitions of one read.
pub(super) struct ReadRetry {
    ino: Ino,
    first_refusal: Option<Duration>,
}

impl ReadRetry {
    /// Begins a read of this inode, or of its entries.
    pub fn of(ino: Ino) -> Self {
        Self { ino, first_refusal: None }
    }

    /// Takes the error of a read that has got no lease. Waits if the read should begin again, or else returns the error.
    pub async fn pause_after(&mut self, cache: &Cache, error: Error) -> Result<(), Error> {
        if error.reason() != Reason::NoSpace || !self.may_get_lease(cache) {
            return Err(error);
        }
        waiting_for("a lease, or space for written data", tokio::time::sleep(RETRY_DELAY)).await;
        Ok(())
    }

    fn may_get_lease(&mut self, cache: &Cache) -> bool {
        let state = cache.lock();
        // No lease covers a file without a name (R28).
        let is_removed = state.is_removed(self.ino);
        !is_removed && state.now() < *self.first_refusal.get_or_insert(state.now()) + RETRY_TIME
    }
}
