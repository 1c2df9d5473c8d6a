//! Files that run as programs. Other sessions may not change their content (R89).

use pando_proto::mds::OpenFlag;
use pando_proto::{Ino, SubtreeId};

use super::handle::Cache;

impl Cache {
    /// Registers a handle for each program, which lasts until its last run ends.
    pub(super) async fn register_programs(self, subtree: SubtreeId, programs: Vec<Ino>) {
        let handles = self.client().session().open_read_handles(subtree, &programs, OpenFlag::Execute as u32).await;
        for (ino, handle) in programs.into_iter().zip(handles) {
            let mut state = self.lock();
            if state.accept_program(ino) {
                state.io().keep_program(ino, handle);
            }
        }
    }
}
