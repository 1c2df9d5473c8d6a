//! Limits for the locks and the open files of one user, in all its sessions together (R88).

use pando_cluster_map::settings::{MAX_LOCKS_PER_USER, MAX_OPEN_FILES_PER_USER};
use pando_mds_core::api::LockLimit;
use pando_proto::access::Role;
use pando_proto::mds::Operation;
use pando_proto::mds::operation::Op;
use pando_proto::{ClientId, Errno, Error};

use super::Subtree;
use super::job::Job;

/// Handles that a user may register beyond its limit. These files are open already, and a refusal would not close them.
const MAX_SURPLUS_HANDLES: usize = 65_536;

impl Subtree {
    /// Returns a test for the sessions of the same user. Administrators have no limits, and get none.
    fn same_user(&self, client: ClientId) -> Option<impl Fn(&ClientId) -> bool> {
        let identity_of = |client: &ClientId| self.view.map.sessions.get(client).map(|session| &session.identity);
        let own = identity_of(&client).filter(|identity| Role::is_user(identity))?;
        Some(move |other: &ClientId| identity_of(other) == Some(own))
    }

    pub(in crate::subtree) fn lock_limit(&self, job: &Job) -> Option<LockLimit> {
        let holders = self.namespace.lock_holders(job.locked_inode()?);
        let mut sessions: Vec<_> = holders.chain([job.client]).filter(self.same_user(job.client)?).collect();
        sessions.dedup();
        Some(LockLimit { sessions, ranges: self.view.map.setting_u64(MAX_LOCKS_PER_USER) as usize })
    }

    /// Refuses an operation that would give its user too many handles.
    pub(in crate::subtree) fn check_open_files(&self, job: &Job, operation: &Operation) -> Result<(), Error> {
        let (added, surplus) = match &operation.op {
            Some(Op::Open(_)) => (1, 0),
            Some(Op::Reclaim(request)) => (request.handles.len(), MAX_SURPLUS_HANDLES),
            _ => return Ok(()),
        };
        let limit = self.view.map.setting_u64(MAX_OPEN_FILES_PER_USER) as usize;
        let Some(is_own) = self.same_user(job.client).filter(|_| limit > 0) else { return Ok(()) };
        if self.namespace.has_more_handles(is_own, (limit + surplus).saturating_sub(added)) {
            let cause = format!("this user has {limit} open files here (max_open_files_per_user): close some");
            return Err(Error::explained(Errno::EMFILE, cause));
        }
        Ok(())
    }
}
