//! Waits for logs, which end early if written data wait for space (R41, R61).

use std::time::Duration;

use pando_proto::SubtreeId;
use pando_rpc::waiting_for;

use super::handle::Cache;
use crate::cache::state::{CacheState, Progress};
use crate::cache::types::NoSpace;

/// Time for which a sync waits for space. An OSD needs a second to notice space that was freed just before.
pub(super) const SYNC_PATIENCE: Duration = Duration::from_secs(2);

impl Cache {
    /// Waits until work is done, or has needed space for the time `patience`.
    pub(super) async fn wait_unless_full(
        &self,
        patience: Duration,
        mut progress: impl FnMut(&mut CacheState) -> Progress,
    ) -> Result<(), NoSpace> {
        let mut needs_space_since = None;
        let mut outcome = Ok(());
        // The periodic work of the cache wakes this wait, so that it sees the time pass.
        self.wait_until(|state| match progress(state) {
            Progress::Done => true,
            Progress::UnderWay => false,
            Progress::NeedsSpace => {
                let since = *needs_space_since.get_or_insert(state.now());
                if state.now().saturating_sub(since) >= patience {
                    outcome = Err(NoSpace);
                }
                outcome.is_err()
            }
        })
        .await;
        outcome
    }

    /// Waits until the present entries of the logs in these subtrees are durable or lost, and also the data of the files
    /// that are closed there.
    pub(super) async fn sync_logs(&self, subtrees: &[SubtreeId], patience: Duration) -> Result<(), NoSpace> {
        let mut last = self.lock().begin_sync(subtrees);
        for &subtree in subtrees {
            // R59: the mons learn of the wait, in case the rank is stalled.
            let _waiting = self.client().session().begin_wait(subtree);
            if self.lock().progress_of_closed_files(subtree, last) != Progress::Done {
                let writing = self.wait_unless_full(patience, |state| state.progress_of_closed_files(subtree, last));
                waiting_for("the data of closed files", writing).await?;
            }
            // The reports of these data are newer than the call.
            last = last.max(self.lock().last_report(subtree));
            let committing = self.wait_unless_full(patience, |state| state.progress_of_log(subtree, last));
            waiting_for("a rank to store earlier changes", committing).await?;
        }
        Ok(())
    }
}
