//! Waits for logs, which end early if written data wait for space (R41, R61).

use std::time::Duration;

use pando_proto::SubtreeId;
use pando_rpc::waiting_for;

use super::handle::Cache;
use super::state::State;
use super::types::NoSpace;

/// Time for which a sync waits for space. An OSD needs a second to notice space that was freed just before.
pub(super) const SYNC_PATIENCE: Duration = Duration::from_secs(2);

/// The state of work for which a call waits.
pub(super) enum Progress {
    Done,
    UnderWay,
    /// The work cannot end before the cluster has space.
    NeedsSpace,
}

impl State {
    /// Returns the progress of work that is ordered after the written data of a subtree.
    pub fn progress_in(&self, subtree: SubtreeId, is_done: bool) -> Progress {
        if is_done {
            Progress::Done
        } else if self.buffers.waits_for_space_in(subtree) {
            Progress::NeedsSpace
        } else {
            Progress::UnderWay
        }
    }
}

impl Cache {
    /// Waits until work is done, or has needed space for the time `patience`.
    pub(super) async fn wait_unless_full(
        &self,
        patience: Duration,
        mut progress: impl FnMut(&mut State) -> Progress,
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
        let mut last = {
            let mut state = self.lock();
            for subtree in subtrees {
                state.send_log(*subtree);
            }
            state.last_batch
        };
        for &subtree in subtrees {
            let _waiting = self.client().session().begin_wait(subtree);
            let has_barrier = |state: &State, last| state.log(subtree).is_some_and(|log| log.has_barrier_up_to(last));
            if has_barrier(&self.lock(), last) {
                let writing =
                    self.wait_unless_full(patience, |state| state.progress_in(subtree, !has_barrier(state, last)));
                waiting_for("the data of closed files", writing).await?;
            }
            // The reports of these data are newer than the call.
            last = self.lock().log(subtree).map_or(last, |log| last.max(log.last_report()));
            let committing = self.wait_unless_full(patience, |state| match state.log(subtree) {
                Some(log) if log.holds_up_to(last) => state.progress_in(subtree, false),
                Some(log) if !log.is_durable(last) => Progress::UnderWay,
                _ => Progress::Done,
            });
            waiting_for("a rank to store earlier changes", committing).await?;
        }
        Ok(())
    }
}
