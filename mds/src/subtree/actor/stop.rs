//! The end of the actor (R7, R32).

use pando_mds_core::Namespace;
use pando_proto::{Error, Reason};

use super::Subtree;
use crate::activity::LeaseUse;
use crate::memory::discard_cache;

impl Subtree {
    /// Ends the actor, because the subtree has another owner or epoch, or the rank stops (R7). The actor does not wait
    /// for the commits in flight.
    pub(in crate::subtree) fn stop(&mut self, error: Error) {
        tracing::info!(subtree = %self.own.subtree, epoch = %self.own.epoch, %error, "stopped serving a subtree");
        self.commits.abandon();
        self.stop_reason = Some(error);
    }

    /// Ends the actor, so that the subtree is opened again under its next epoch (R7). The state in memory contains a
    /// change that the pool refused, or lacks one that it must contain. The actor waits until the commits in flight
    /// have an outcome.
    pub(in crate::subtree) fn reload(&mut self, error: Error) {
        if self.stop_reason.is_some() {
            return;
        }
        tracing::warn!(subtree = %self.own.subtree, %error, "the pool refused a batch; the subtree is opened again");
        let reason = match error.reason {
            Reason::NoSpace => error,
            _ => Error::new(Reason::Unavailable, format!("the subtree is opened again: {error}")),
        };
        self.stop_reason = Some(reason);
    }

    /// True if the actor has stopped serving, no commit is in flight, and the shared leases have ended (R32).
    pub(in crate::subtree) fn can_end(&self) -> bool {
        self.stop_reason.is_some() && !self.commits.are_in_flight() && !self.leases.outlast(self.deps.clock.boottime())
    }

    /// Answers everything that waits with an error, and frees the cache.
    pub(in crate::subtree) fn end(&mut self) {
        let Some(error) = self.stop_reason.clone() else { return };
        self.tasks.running.abort_all();
        self.load.set_leases(LeaseUse::default(), self.leases.recall_count());
        self.load.gauge.awaits_holder(None);
        self.leases = Default::default();
        self.send_replies();
        self.refuse_all(&error);
        self.load.count_requests(self.replies.take_traces(), &self.view.map, self.deps.clock.boottime());
        let config = self.namespace.config().clone();
        discard_cache(std::mem::replace(&mut self.namespace, Namespace::new(config)));
    }
}
