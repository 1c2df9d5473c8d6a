//! Changes of the routes to child subtrees (R16). Before the path of a subtree changes, its route version is raised in
//! the map, and every rank that serves the subtree, or one below it, has this map. Meanwhile clients get no routes.

use std::rc::Rc;

use pando_mds_core::api::{Crossings, Reads};
use pando_proto::mds::{OperationResult, Redirect, operation_result};
use pando_proto::{Error, SubtreeId};
use smallvec::SmallVec;

use super::raise_routes::raise;
use crate::results::crossings_to_proto;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;
use crate::trace::Cause;

impl Subtree {
    /// An operation changes the path of these subtrees: their route versions are raised first.
    pub(in crate::subtree) fn need_routes(&mut self, mut job: Job, subtrees: SmallVec<SubtreeId, 2>) {
        if self.route_change.is_some_and(|active| active != job.id) {
            self.wait_for(WaitFor::RouteChange, job);
            return;
        }
        self.track(&mut job);
        self.route_change = Some(job.id);
        self.jobs.park(job, Cause::Other);
        let (mons, peers) = (Rc::clone(&self.deps.backends.mons), Rc::clone(&self.deps.backends.peers));
        let raising = raise(mons, peers, self.deps.maps.clone(), subtrees);
        self.tasks.spawn(async move { Event::RoutesRaised(raising.await) });
    }

    /// Runs the operation again that changes the routes, if all ranks have confirmed the new map.
    pub(in crate::subtree) fn routes_raised(&mut self, raised: Result<SmallVec<SubtreeId, 2>, Error>) {
        let Some(mut job) = self.route_change.and_then(|job| self.jobs.resume(job)) else { return };
        match raised {
            Ok(subtrees) => {
                // The job itself has outdated the route by which its client came. Any further raise still ends it.
                if subtrees.contains(&self.own.subtree) && job.route_versions[0] != 0 {
                    job.route_versions[0] += 1;
                }
                job.raised_routes.extend(subtrees);
                self.jobs.push_front(job);
            }
            Err(error) => self.fail(job, error),
        }
    }

    /// Ends the route change of a job that has its outcome, and resumes the jobs that wait for that.
    pub(in crate::subtree) fn end_route_change(&mut self, job: u64) {
        if self.route_change != Some(job) {
            return;
        }
        self.route_change = None;
        for event in [WaitFor::Redirect, WaitFor::RouteChange] {
            self.jobs.resume_all(event).into_iter().for_each(|job| self.jobs.push(job));
        }
    }

    /// An operation continues in other subtrees: the client gets their routes, unless one of them is being changed.
    pub(in crate::subtree) fn redirect_client(&mut self, job: Job, crossings: Crossings, reads: Reads) {
        if self.route_change.is_some_and(|active| active != job.id) {
            self.wait_for(WaitFor::Redirect, job);
            return;
        }
        self.release_job(&job);
        let redirect = Redirect {
            subtree: self.own.subtree.0,
            subtree_epoch: self.own.epoch.0,
            rank: self.deps.rank.0,
            map_epoch: self.view.map.epoch.0,
            crossings: crossings_to_proto(&self.view.map, &crossings),
            ..Redirect::default()
        };
        let result = OperationResult { result: Some(operation_result::Result::Redirect(redirect)) };
        self.reply_when_durable(job, result, reads, None);
    }
}
