//! The permits of jobs, the tokens in their answers, and the end of leases without a right (R74, R76).

use std::rc::Rc;

use pando_cluster_map::Feature;
use pando_mds_core::api::Change;
use pando_mds_core::object_history::sparse_objects;
use pando_proto::access::ANONYMOUS;
use pando_proto::mds::{DataHome, OperationResult};
use pando_proto::osd::ObjectToken;
use pando_proto::rights::User;
use pando_proto::{ClientId, Ino};

use super::actor::Subtree;
use super::job::{Job, Work};
use crate::permit::Permit;
use crate::results::for_each_placement;

impl Subtree {
    /// Returns the permit of a job, unless the job may do everything.
    pub(super) fn permit_of_job(&self, job: &Job) -> Option<Rc<Permit>> {
        match &job.identity {
            Some(identity) => self.permit_of(identity, job.client),
            None if job.client == ClientId(0) => None,
            None => self.permit_of_session(job.client),
        }
        .map(Rc::new)
    }

    /// Returns the name of the user of a job. The name is empty for administrators, and in an open cluster.
    pub(super) fn user_of(&self, job: &Job) -> String {
        let of_session = self.map.sessions.get(&job.client).map(|session| session.identity.as_str());
        let name = match job.identity.as_deref().or(of_session) {
            Some("") if self.map.access.is_secured => ANONYMOUS,
            name => name.unwrap_or_default(),
        };
        if self.map.access.users.contains_key(name) { name.to_owned() } else { String::new() }
    }

    fn permit_of_session(&self, client: ClientId) -> Option<Permit> {
        match self.map.sessions.get(&client) {
            Some(session) => self.permit_of(&session.identity, client),
            // The session has ended, perhaps with its rights.
            None if self.map.access.is_secured => {
                let nobody = User::without_rights(pando_proto::access::Role::Client).into();
                Some(Permit::new(&client.to_string(), client, nobody, self.maps.current(), self.own.subtree))
            }
            None => None,
        }
    }

    fn permit_of(&self, identity: &str, client: ClientId) -> Option<Permit> {
        // The actor's map decides whether tokens are signed, because they name its epoch.
        let user = self.map.limits_of(identity)?;
        // A client may know of a rename or a right that has not reached this actor yet.
        let newest = self.maps.current();
        let name = if identity.is_empty() { ANONYMOUS } else { identity };
        let user = newest.access.users.get(name).cloned().unwrap_or(user);
        Some(Permit::new(name, client, user, newest, self.own.subtree))
    }

    /// Ends the leases of sessions that have lost their right, because a directory above was renamed.
    pub(super) fn revoke_leases_without_right(&mut self) {
        for (client, needed) in self.leases.needed_rights() {
            // The leases of an ended session end by themselves.
            let permit = self.map.session_is_live(client).then(|| self.permit_of_session(client)).flatten();
            if permit.is_some_and(|permit| permit.right() < needed) {
                self.leases.revoke(client, "the directory was moved to where this credential has no such right");
            }
        }
    }

    /// Returns the signed token for a file that the last operation has used, if the client needs one. `change` is the
    /// change of that operation, unless it is committed.
    pub(super) fn signed_token(
        &self,
        permit: &Permit,
        ino: Ino,
        change: Option<&Change>,
        may_write: bool,
    ) -> Option<ObjectToken> {
        let changed = change.and_then(|change| change.inodes().find(|(changed, _)| *changed == ino));
        let inode = changed.map_or_else(|| self.namespace.cached_inode(ino), |(_, inode)| inode)?;
        // R105: only a handle or a log gets the next vintage, and no token for the last one passes the fence.
        let is_kept = changed.is_none() && self.namespace.coverage().is_due(inode);
        let may_write = may_write && !is_kept;
        permit.token(self.map.token_key.as_ref()?, self.token(), ino, inode, may_write)
    }

    /// Adds a token to each placement of objects in a result (R54).
    pub(super) fn add_tokens(&mut self, job: &Job, result: &mut OperationResult, change: Option<&Change>) {
        let written = self.namespace.last_run().written_file.filter(|_| matches!(job.work, Work::Operation(_)));
        for_each_placement(result, |ino, placement| {
            if placement.home() != DataHome::Objects {
                return;
            }
            // R106: such a session would read holes. It gets a copy of the objects when it opens the file.
            if placement.shared.is_some() && self.is_old_client(job.client) {
                placement.home = DataHome::Unspecified as i32;
                return;
            }
            let may_write = written == Some(ino) || !self.cuts.is_holding();
            placement.spared_until = self.spared_until(ino);
            placement.token_epoch = self.token().0;
            placement.token = job.permit.as_ref().and_then(|permit| self.signed_token(permit, ino, change, may_write));
            if written == Some(ino) || placement.token.is_some_and(|token| token.writes.is_some()) {
                self.note_writer(job.client, ino);
            }
        });
    }

    /// Returns the last loss that has hit only holes of a file in memory, or 0 (R125).
    pub(super) fn spared_until(&self, ino: Ino) -> u64 {
        self.map.spared_until(self.namespace.cached_inode(ino).and_then(|inode| sparse_objects(ino, inode)))
    }

    /// Returns true if the program of a session knows neither ACLs nor snapshots.
    pub(super) fn is_old_client(&self, client: ClientId) -> bool {
        self.map.supports(Feature::Acls) && self.map.sessions.get(&client).is_some_and(|it| !it.supports(Feature::Acls))
    }
}
