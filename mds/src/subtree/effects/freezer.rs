//! Events and effects of the freezer, and the release of a frozen subtree's cache (R11, R12).

use pando_mds_core::Namespace;
use pando_proto::mds::OpenFiles;

use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::retry_now;
use crate::subtree::actor::messages::{Release, Released};
use crate::subtree::borders::freezer::{FreezeConditions, FreezeEffect, FreezeEvent};
use crate::subtree::leases::LeaseEvent;

impl Subtree {
    /// Passes an event to the freezer, and carries out its effect.
    pub(in crate::subtree) fn drive_freezer(&mut self, event: FreezeEvent) {
        let conditions = FreezeConditions {
            namespace: &self.namespace,
            is_stopped: self.stop_reason.is_some(),
            has_leases: !self.leases.is_empty(),
            has_work: !self.commits.are_drained()
                || !self.tasks.events.is_empty()
                || self.transactions.is_busy()
                || self.cuts.is_holding()
                || self.counting.delays_freeze(&self.namespace),
        };
        match self.freezer.handle(event, conditions) {
            Some(FreezeEffect::RecallLeases) => self.drive_leases(LeaseEvent::RecallAll),
            Some(FreezeEffect::RefusePrepares) => self.refuse_queued_prepares(),
            Some(FreezeEffect::RenameRoot) => self.rename_root_if_due(),
            None => {}
        }
    }

    /// Returns what the next owner has to know about open files. That is final only while the subtree is frozen.
    pub(in crate::subtree) fn open_files(&self) -> OpenFiles {
        OpenFiles {
            handles: self.namespace.open_handles(),
            unknown_sessions: self.reclaims.unknown().iter().map(|client| client.0).collect(),
            silent_sessions: self.silent_sessions().map(|client| client.0).collect(),
        }
    }

    /// Returns the cache of a frozen subtree, and ends the actor.
    pub(in crate::subtree) fn release_cache(&mut self, Release(reply): Release) {
        if !self.freezer.is_frozen() || self.stop_reason.is_some() {
            return;
        }
        let open_files = self.open_files();
        let config = self.namespace.config().clone();
        let namespace = std::mem::replace(&mut self.namespace, Namespace::new(config));
        let _ = reply.send(Released { own: self.own, namespace, open_files });
        self.stop(retry_now("the subtree continues under another epoch"));
    }
}
