//! The tasks that answer recalls and end turns (R29, R33, R39, R67). `state/recall.rs` decides each step of a recall.

use std::time::Duration;

use pando_mds_core::leases::TURN_TIME;
use pando_proto::mds::Recall;
use pando_proto::{Ino, SubtreeId};

use super::handle::Cache;
use crate::cache::state::files_to_show;
use crate::cache::state::parts::leases::TURN_IDLE_TIME;
use crate::cache::state::parts::running_recall::RunningRecall;
use crate::cache::types::NoSpace;

/// Longest time that the end of a lease waits for a registration. A longer wait would endanger the log (R40).
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits a short time for the registration of handles, which then goes on in the background.
pub(super) async fn await_briefly(registration: impl Future<Output = ()> + Send + 'static) {
    let mut registration = Box::pin(registration);
    if tokio::time::timeout(REGISTER_TIMEOUT, &mut registration).await.is_err() {
        pando_rpc::spawn(registration);
    }
}

impl Cache {
    /// Ends the answers in the outer cache that the leases on these directories have covered (R43).
    pub(super) async fn invalidate_dirs(&self, dirs: &[Ino]) {
        if !dirs.is_empty() {
            let (dirs, inodes) = {
                let state = self.lock();
                let with_names = dirs.iter().filter(|dir| !state.has_file_lease(**dir));
                (with_names.map(|dir| dir.0).collect(), state.shown_inodes_in(dirs))
            };
            self.invalidate(dirs, inodes).await;
        }
    }

    /// Takes a recall that has begun through its further steps.
    pub(super) async fn run_recall(self, running: RunningRecall) {
        // Reads continue meanwhile, so that programs can find the files to delete if the data wait for space.
        if running.has_exclusive() && self.store_changes(&running).await.is_err() {
            return self.update(|state| state.decline_recall(&running));
        }
        if running.ends_reads() {
            // R43: reads stop only after the invalidation, because the outer cache may have to wait for them.
            self.lock().limit_exclusive_reads(&running);
            self.invalidate_dirs(&running.held).await;
            let open = self.lock().stop_reads(&running);
            // R33: after the answer, another session may remove these files.
            await_briefly(self.clone().register_open_files(running.subtree, open)).await;
            let programs = self.lock().unregistered_programs_in(&running.held);
            await_briefly(self.clone().register_programs(running.subtree, programs)).await;
        } else {
            let open = files_to_show(&self.lock(), &running);
            if !open.is_empty() {
                await_briefly(self.clone().register_open_files(running.subtree, open)).await;
            }
        }
        self.update(|state| state.finish_recall(&running));
    }

    /// Waits until the changes under the exclusive leases of a recall are durable, or lost (R39).
    async fn store_changes(&self, running: &RunningRecall) -> Result<(), NoSpace> {
        let RunningRecall { subtree, exclusive, .. } = running;
        let dirty = self.lock().dirty_files_in(exclusive);
        // These two waits end at once if data need space. Only the last wait decides about the recall.
        if self.write_back(&dirty, Duration::ZERO).await.is_ok() && self.lock().may_end_log(running) {
            let _ = self.sync_logs(&[*subtree], Duration::ZERO).await;
        }
        // R59: the mons learn of the wait, in case the rank is stalled.
        let _waiting = self.client().session().begin_wait(*subtree);
        self.wait_unless_full(Duration::ZERO, |state| state.progress_of_recall(running)).await
    }

    /// Registers handles for files that were opened under a lease (R33). A file has its handle only after the answer,
    /// because a removal in the log could overtake the request.
    pub(super) async fn register_open_files(self, subtree: SubtreeId, inodes: Vec<Ino>) {
        let handles = self.client().session().open_read_handles(subtree, &inodes, 0).await;
        for (ino, handle) in inodes.into_iter().zip(handles) {
            let mut state = self.lock();
            if state.accept_handle(ino) {
                state.io().keep_handle(ino, handle);
            }
        }
    }

    /// Ends the shared leases of a stream that has ended.
    pub(super) async fn end_shared_leases(&self, subtree: SubtreeId) {
        let running = self.lock().recall_shared_leases(subtree);
        self.clone().run_recall(running).await;
    }

    /// Ends the turn of leases that another session wants as soon as they are idle. Otherwise the rank recalls them.
    pub(super) async fn yield_turn(self, subtree: SubtreeId, stream: u64, wish: Recall) {
        let end = self.lock().now() + TURN_TIME;
        loop {
            {
                let mut state = self.lock();
                if state.end_idle_turn(subtree, stream, &wish) || state.now() >= end {
                    return;
                }
            }
            tokio::time::sleep(TURN_IDLE_TIME).await;
        }
    }
}
