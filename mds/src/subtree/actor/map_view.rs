//! The cluster map as one actor sees it: its ownership (R13), its routes (R16), and the rights of its clients (R74).

use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Change;
use pando_mds_core::expiry::check_place;
use pando_mds_core::object_history::sparse_objects;
use pando_mds_core::trash::{Keeping, Trash};
use pando_mds_core::{Namespace, SubtreeBounds};
use pando_mon_client::MapWatch;
use pando_proto::access::ANONYMOUS;
use pando_proto::mds::UnlinkRequest;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::mds::{Operation, OperationResult, Redirect, Request};
use pando_proto::osd::ObjectToken;
use pando_proto::rights::User;
use pando_proto::{ClientId, Epoch, Error, Ino, Rank, Reason, SubtreeId};

use super::errors::retry_now;
use super::job::Job;
use crate::full_pgs::FullPgs;
use crate::ownership::{Ownership, ownership};
use crate::permit::Permit;
use crate::results::error_result;
use crate::topology::{Topology, TopologyCache};

/// The way in which an actor gets new maps (R70).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::subtree) enum Sleep {
    /// Each map wakes the actor.
    Awake,
    /// The last message was a map. The actor goes to sleep if it is idle after its turn.
    Due,
    /// Only the maps that concern the actor wake it.
    Asleep,
}

/// See the [module](self).
pub(in crate::subtree) struct MapView {
    pub own: Ownership,
    rank: Rank,
    incarnation: u64,
    /// The map by which the actor works.
    pub map: Arc<ClusterMap>,
    /// The actor cannot take the newest map of the rank, which has ended its ownership. It runs no job by its older one.
    pub is_superseded: bool,
    pub sleep: Sleep,
    /// The newest map that the rank has.
    maps: MapWatch,
    /// The trash in force. `None` while no directory has ever had one (R99).
    trash: Option<Trash>,
    /// The topology that the namespace knows.
    topology: Option<Rc<Topology>>,
}

impl MapView {
    pub fn new(own: Ownership, rank: Rank, incarnation: u64, map: Arc<ClusterMap>, maps: MapWatch) -> Self {
        let trash = Trash::of(&map, own.subtree);
        Self { own, rank, incarnation, map, is_superseded: false, sleep: Sleep::Awake, maps, trash, topology: None }
    }

    /// Returns the newest map of the rank, if it is newer than the actor's and leaves the subtree to this actor.
    pub fn find_newer_map(&mut self) -> Option<Arc<ClusterMap>> {
        let newest = self.maps.current();
        let is_newer = newest.epoch > self.map.epoch;
        self.is_superseded = is_newer && !self.is_owner_by(&newest);
        (is_newer && !self.is_superseded).then_some(newest)
    }

    /// Uses a newer map from now on, and returns the one before.
    pub fn replace_map(&mut self, map: Arc<ClusterMap>) -> Arc<ClusterMap> {
        self.trash = Trash::of(&map, self.own.subtree);
        std::mem::replace(&mut self.map, map)
    }

    /// Returns the borders of the subtree, if the map has changed them since the last call.
    pub fn take_new_bounds(&mut self, topologies: &TopologyCache) -> Option<SubtreeBounds> {
        let topology = topologies.of(&self.map);
        let known = self.topology.replace(Rc::clone(&topology));
        known.is_none_or(|known| !Rc::ptr_eq(&known, &topology)).then(|| topology.view_of(self.own.subtree, &self.map))
    }

    /// Returns the way in which the deletions of this moment are kept.
    pub fn keeping(&self, now: i64, full_pgs: &FullPgs) -> Option<Keeping> {
        Some(self.trash.as_ref()?.keeping(&self.map, now, full_pgs.is_any_pool_full()))
    }

    /// Returns the time of the cluster at a moment of the rank's clock (R165).
    pub fn cluster_time(&self, now: i64) -> i64 {
        self.map.history.times.time_of_change(now)
    }

    /// Refuses the removal of an expired file if its rule or its subtree has changed. A rename above the subtree has
    /// waited for the newest map of this rank (R16).
    pub fn check_expired(&self, operation: &Operation) -> Result<(), Error> {
        match &operation.op {
            Some(Op::Unlink(UnlinkRequest { expired: Some(expired), .. })) => {
                check_place(&self.maps.current(), self.own.subtree, expired)
            }
            _ => Ok(()),
        }
    }

    /// True if a map names this actor as the owner of the subtree.
    pub fn is_owner_by(&self, map: &ClusterMap) -> bool {
        ownership(map, self.own.subtree, self.rank, self.incarnation) == Some(self.own)
    }

    /// True if this actor owns the subtree by the newest map of the rank. This map may be newer than the actor's (R13).
    pub fn is_still_ours(&self) -> bool {
        let newest = self.maps.current();
        newest.epoch <= self.map.epoch || self.is_owner_by(&newest)
    }

    /// Returns the token for the present placements of this actor's files (R54). By a map that names another owner,
    /// the placements may be out of date, so the token is the oldest possible one.
    pub fn token(&self) -> Epoch {
        if self.is_owner_by(&self.map) { self.map.epoch } else { Epoch(0) }
    }

    /// Adds the rank and the subtree epoch to an error. In a secured cluster, removes the URL of the database (R73).
    pub fn with_origin(&self, mut error: Error) -> Error {
        let url = &self.map.stores.database;
        if self.map.access.is_secured && !url.is_empty() && error.message.contains(url) {
            error.message = "the database of the cluster fails: see `pando status`".to_owned();
        }
        error.rank = Some(self.rank.0);
        error.epoch.get_or_insert(self.own.epoch.0);
        error
    }

    /// Checks the subtree epoch for which a request was sent; returns the answer if it is another one. Such an attempt
    /// must not take effect any more, because the owner of a later epoch may have sent the client elsewhere since
    /// (R10).
    pub fn check_epoch(&self, request: &Request) -> Option<OperationResult> {
        let (subtree, epoch) = (SubtreeId(request.to_subtree), Epoch(request.to_epoch));
        if request.to_subtree == 0 || (subtree, epoch) == (self.own.subtree, self.own.epoch) {
            return None;
        }
        if subtree == self.own.subtree && epoch > self.own.epoch {
            let error = retry_now("this rank is opening the subtree again");
            return Some(error_result(&self.with_origin(error)));
        }
        // R14: the client fetches the map of this epoch before it follows the redirect.
        let address = self.map.ranks.get(&self.rank).map(|rank| rank.address.clone()).unwrap_or_default();
        let redirect = Redirect {
            subtree: request.subtree,
            subtree_epoch: self.own.epoch.0,
            rank: self.rank.0,
            address,
            map_epoch: self.map.epoch.0,
            crossings: Vec::new(),
        };
        Some(OperationResult { result: Some(OpReply::Redirect(redirect)) })
    }

    /// Refuses a request without a number, and open files of a session that is registered as one without them.
    pub fn check_request(&self, client: ClientId, request: &Request) -> Result<(), Error> {
        if request.id == 0 {
            return Err(Error::new(Reason::InvalidRequest, "request numbers start at 1"));
        }
        if request.operation.as_ref().is_some_and(Operation::opens_handles) && self.is_without_handles(client) {
            let help = "the session is registered as one without open files: register again before the first open";
            return Err(Error::new(Reason::InvalidRequest, help));
        }
        Ok(())
    }

    /// True if the session is registered as one without open files. After a takeover, the new owner would not wait for
    /// the handles of such a session (R19).
    fn is_without_handles(&self, client: ClientId) -> bool {
        let is_marked = |map: &ClusterMap| map.sessions.get(&client).is_some_and(|session| session.without_handles);
        // The map of this actor may be older than the newest map of the rank.
        is_marked(&self.map) && is_marked(&self.maps.current())
    }

    /// True if a client has used an old version of the route to this subtree, or a route to a subtree that was merged
    /// into this one (R16). Version 0 means that the client has used no route.
    pub fn is_route_stale(&self, version: u64, to: SubtreeId) -> bool {
        match version {
            0 => false,
            _ if to == self.own.subtree => version != self.map.subtrees.get(&to).map_or(0, |own| own.route),
            _ => self.map.successor(to) == Some(self.own.subtree),
        }
    }

    /// Returns the permit of a job, unless the job may do everything.
    pub fn permit_of_job(&self, job: &Job) -> Option<Rc<Permit>> {
        match &job.identity {
            Some(identity) => self.permit_of(identity, job.client),
            None if job.client == ClientId(0) => None,
            None => self.permit_of_session(job.client),
        }
        .map(Rc::new)
    }

    /// Returns the name of the user of a job. The name is empty for administrators, and in an open cluster.
    pub fn user_of(&self, job: &Job) -> String {
        let of_session = self.map.sessions.get(&job.client).map(|session| session.identity.as_str());
        let name = match job.identity.as_deref().or(of_session) {
            Some("") if self.map.access.is_secured => ANONYMOUS,
            name => name.unwrap_or_default(),
        };
        if self.map.access.users.contains_key(name) { name.to_owned() } else { String::new() }
    }

    pub fn permit_of_session(&self, client: ClientId) -> Option<Permit> {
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

    /// Returns the signed token for a file that the last operation has used, if the client needs one. `change` is the
    /// change of that operation, unless it is committed.
    pub fn signed_token(
        &self,
        namespace: &Namespace,
        permit: &Permit,
        ino: Ino,
        change: Option<&Change>,
        may_write: bool,
    ) -> Option<ObjectToken> {
        let changed = change.and_then(|change| change.inodes().find(|(changed, _)| *changed == ino));
        let inode = changed.map_or_else(|| namespace.cached_inode(ino), |(_, inode)| inode)?;
        // R105: only a handle or a log gets the next vintage, and no token for the last one passes the fence.
        let is_kept = changed.is_none() && namespace.coverage().is_due(inode);
        let may_write = may_write && !is_kept;
        permit.token(self.map.token_key.as_ref()?, self.token(), ino, inode, may_write)
    }

    /// Returns the last loss that has hit only holes of a file in memory, or 0 (R125).
    pub fn spared_until(&self, namespace: &Namespace, ino: Ino) -> u64 {
        self.map.spared_until(namespace.cached_inode(ino).and_then(|inode| sparse_objects(ino, inode)))
    }
}

#[cfg(test)]
mod tests;
