//! Reads that get no lease while written data wait for space (R61). The rank refuses a request that needs the directory of
//! these data, so such a read waits for its lease, or avoids the directory.

use std::time::Duration;

use pando_mds_core::api::Outcome;
use pando_mds_core::leases::acquire_for;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LogEntry, Operation, StatRequest};
use pando_proto::{Errno, Ino};
use pando_rpc::waiting_for;

use super::handle::Cache;
use super::state::State;
use crate::{Error, path};

/// Time for which a read is repeated. It outlasts a transaction whose coordinator is silent (R18).
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// The repetitions of one read.
#[derive(Default)]
pub(super) struct ReadRetry {
    first_refusal: Option<Duration>,
}

impl ReadRetry {
    /// Takes the error of a read that has got no lease. Waits if the read should begin again, or else returns the error.
    pub async fn pause_after(&mut self, cache: &Cache, error: Error) -> Result<(), Error> {
        let now = cache.lock().now();
        if error.errno() != Errno::ENOSPC || now >= *self.first_refusal.get_or_insert(now) + PATIENCE {
            return Err(error);
        }
        waiting_for("a lease, or space for written data", tokio::time::sleep(PAUSE)).await;
        Ok(())
    }
}

impl State {
    /// Turns the lookup of a name in `dir` into a request for its inode, if data wait for space and the copy lacks only
    /// that inode. A full cluster grants no lease on the root of another subtree, or on a file that is linked from there.
    pub fn lookup_by_number(&mut self, dir: Ino, lookup: &StatRequest) -> Option<(Ino, Op)> {
        if !self.buffers.waits_for_space() || lookup.target.as_ref()?.path.is_empty() {
            return None;
        }
        let operation = Operation { op: Some(Op::Stat(lookup.clone())) };
        let entry = LogEntry { action: Some(Action::Operation(operation)), ..LogEntry::default() };
        let (Outcome::Missing(fetches), _) = self.copy.decide(&entry) else { return None };
        let ino = Ino(acquire_for(fetches.first()?)?.ino);
        if ino == dir || self.check_read(&[dir]).is_err() {
            return None;
        }
        let subtree = self.subtree_of(&[ino, dir]);
        self.hints.put(ino, subtree);
        Some((ino, Op::Stat(StatRequest { target: Some(path::by_ino(ino.0)), ..lookup.clone() })))
    }
}
