//! The tokens in the answers of jobs, and the end of leases without a right (R74, R76).

use pando_mds_core::api::Change;
use pando_proto::Ino;
use pando_proto::mds::{DataHome, OperationResult};

use super::Subtree;
use super::job::Job;
use crate::results::for_each_placement;

impl Subtree {
    /// Ends the leases of sessions that have lost their right, because a directory above was renamed.
    pub(in crate::subtree) fn revoke_leases_without_right(&mut self) {
        for (client, needed) in self.leases.needed_rights() {
            // The leases of an ended session end by themselves.
            let permit = self.view.map.session_is_live(client).then(|| self.view.permit_of_session(client)).flatten();
            if permit.is_some_and(|permit| permit.right() < needed) {
                self.leases.revoke(client, "the directory was moved to where this credential has no such right");
            }
        }
    }

    /// Adds a token to each placement of objects in a result (R54).
    pub(in crate::subtree) fn add_tokens(
        &mut self,
        job: &Job,
        result: &mut OperationResult,
        change: Option<&Change>,
        written: Option<Ino>,
    ) {
        for_each_placement(result, |ino, placement| {
            if placement.home() != DataHome::Objects {
                return;
            }
            let may_write = written == Some(ino) || !self.cuts.is_holding();
            placement.spared_until = self.view.spared_until(&self.namespace, ino);
            placement.token_epoch = self.view.token().0;
            placement.token = job
                .permit
                .as_ref()
                .and_then(|permit| self.view.signed_token(&self.namespace, permit, ino, change, may_write));
            if written == Some(ino) || placement.token.is_some_and(|token| token.writes.is_some()) {
                self.cuts.writers.note_token(job.client, ino, self.view.map.epoch, &self.namespace);
            }
        });
    }
}
