//! Requests of clients, and changes of their sessions and of the cluster map (R9, R10, R19).

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::mds::{Operation, OperationResult, Redirect, Request};
use pando_proto::{ClientId, Epoch, Error, Reason, SubtreeId};
use prost::Message as _;

use super::actor::Subtree;
use super::errors::{RETRY_IMMEDIATELY, overloaded, stale_route};
use super::job::{Job, ReplyTo, Work};
use super::leases::LeaseEvent;
use super::messages::{Call, Submit};
use super::orphans::OrphanEvent;
use crate::dedup::Verdict;
use crate::ownership::{Ownership, ownership};
use crate::results::error_result;
use crate::session::{Connection, stale_session};
use crate::trace::Stopwatch;

impl Subtree {
    /// Checks and queues the requests of one frame of a connection.
    pub(super) fn submit(&mut self, submit: Submit) {
        let Submit { connection, lowest_unanswered, requests, stopwatch } = submit;
        if connection.is_replaced() {
            return;
        }
        let client = connection.client;
        if let Err(error) = self.check_session(client) {
            let result = error_result(&self.with_origin(error));
            for request in requests {
                self.replies.add_ready(ReplyTo::Stream(Arc::clone(&connection)), request.id, result.clone());
            }
            return;
        }
        self.forget_confirmed(client, lowest_unanswered);
        let is_awaited = self.reclaims.contains(client);
        let ends_reclaims = is_awaited && ends_reclaiming(&self.own, &requests);
        for request in requests {
            self.accept_request(&connection, request, stopwatch);
        }
        if ends_reclaims {
            self.on_reclaim_done(client);
        }
    }

    /// Forgets the results that a session has received (R9). The rank may know of more received results than the
    /// request says, because keep-alives are passed on only to actors that remember results of the session.
    fn forget_confirmed(&mut self, client: ClientId, lowest_unanswered: u64) {
        let lowest = lowest_unanswered.max(self.subscriptions.lowest(client));
        for reference in self.dedup.confirm(client, lowest) {
            self.commits.forget(reference);
        }
    }

    /// Forgets the results that a session has received, as its keep-alive says (R9).
    pub(super) fn process_keep_alive(&mut self, client: ClientId) {
        let lowest = self.subscriptions.lowest(client);
        for reference in self.dedup.keep_alive(client, lowest) {
            self.commits.forget(reference);
        }
    }

    /// Checks that the session exists. The connection was accepted with a map that contains the session (R14), but this
    /// actor may not have received that map yet. Then the actor uses the newest map of the rank from now on.
    pub(super) fn check_session(&mut self, client: ClientId) -> Result<(), Error> {
        if self.map.session_is_live(client) {
            return Ok(());
        }
        let newest = self.maps.current();
        if !newest.session_is_live(client) {
            return Err(stale_session());
        }
        if !self.is_still_ours() {
            return Err(
                Error::new(Reason::Unavailable, "the subtree is getting another owner").retry_after(RETRY_IMMEDIATELY)
            );
        }
        self.update_map(newest);
        Ok(())
    }

    /// Queues a request as a job, unless it was answered before or is not valid.
    fn accept_request(&mut self, connection: &Arc<Connection>, request: Request, stopwatch: Stopwatch) {
        let (client, id) = (connection.client, request.id);
        let to = ReplyTo::Stream(Arc::clone(connection));
        let maybe_duplicate = match self.dedup.judge(client, id, connection) {
            // A transaction from before the takeover may contain this request (R18).
            Verdict::Run => self.transactions.is_recovering(),
            Verdict::RunIfNew => true,
            verdict => return self.reply_verdict(verdict, to, id),
        };
        if let Err(error) = self.check_request(client, &request) {
            let result = error_result(&self.with_origin(error));
            return self.replies.add_ready(to, id, result);
        }
        if let Some(result) = self.check_epoch(&request) {
            return self.replies.add_ready(to, id, result);
        }
        let (route_versions, second_subtree) =
            ([request.route, request.second_route], SubtreeId(request.second_subtree));
        let addressed_subtree = if request.subtree == 0 { ROOT_SUBTREE.0 } else { request.subtree };
        let operation = request.operation.unwrap_or_default();
        self.begin_reclaim(client, &operation);
        let job = self.new_timed_job(Work::Operation(operation), client, id, to, stopwatch);
        self.enqueue(Job { maybe_duplicate, route_versions, second_subtree, addressed_subtree, ..job });
    }

    /// Checks the subtree epoch for which a request was sent; returns the answer if it is another one. Such an attempt
    /// must not take effect any more, because the owner of a later epoch may have sent the client elsewhere since
    /// (R10).
    fn check_epoch(&self, request: &Request) -> Option<OperationResult> {
        let (subtree, epoch) = (SubtreeId(request.to_subtree), Epoch(request.to_epoch));
        if request.to_subtree == 0 || (subtree, epoch) == (self.own.subtree, self.own.epoch) {
            return None;
        }
        if subtree == self.own.subtree && epoch > self.own.epoch {
            let error = Error::new(Reason::Unavailable, "this rank is opening the subtree again")
                .retry_after(RETRY_IMMEDIATELY);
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

    /// Answers a request that the dedup table does not allow to run.
    fn reply_verdict(&mut self, verdict: Verdict, to: ReplyTo, id: u64) {
        let error = match verdict {
            // The reply of the running copy goes to this connection.
            Verdict::Attached | Verdict::Run | Verdict::RunIfNew => return,
            Verdict::Answer(result) => return self.replies.add_ready(to, id, decode_remembered(result)),
            Verdict::Stale => Error::new(Reason::StaleSession, format!("request {id} was answered and confirmed")),
            Verdict::Full => overloaded("too many requests of this session are unanswered"),
        };
        let result = error_result(&self.with_origin(error));
        self.replies.add_ready(to, id, result);
    }

    /// Checks a job again right before it runs. While the job waited, its session may have ended (R9), its client may
    /// have given up, a copy of the request may have run (I4), or the route of the client may have changed (R16).
    pub(super) fn recheck_before_run(&mut self, job: Job) -> Option<Job> {
        let ReplyTo::Stream(connection) = &job.to else { return Some(job) };
        // R10: requests of a replaced stream that have not begun are dropped. A tracked request has begun, and copies
        // of it attach to it.
        if connection.is_replaced() && !job.is_tracked {
            self.drop_job(&job);
            return None;
        }
        if job.session_live_at != self.map.epoch && !self.map.session_is_live(job.client) {
            self.fail(job, stale_session());
            return None;
        }
        // R9: the client has stopped waiting, and checks the result itself. If the request ran now, the result could
        // change after the check. A close without a size report changes nothing that the client can see, and nobody
        // would repeat it, so it runs.
        let is_visible = !matches!(&job.work, Work::Operation(Operation { op: Some(Op::Close(close)) })
            if close.report.is_none());
        if is_visible && self.dedup.is_given_up(job.client, job.request) {
            self.drop_job(&job);
            if job.is_tracked {
                self.dedup.finished(job.client, job.request);
            }
            return None;
        }
        if !job.maybe_duplicate || job.is_tracked {
            return self.check_route(job);
        }
        let connection = Arc::clone(connection);
        self.forget_confirmed(job.client, 0);
        match self.dedup.judge(job.client, job.request, &connection) {
            Verdict::Run | Verdict::RunIfNew => self.check_route(job),
            verdict => {
                self.drop_job(&job);
                self.reply_verdict(verdict, job.to, job.request);
                None
            }
        }
    }

    /// Ends a job without a reply.
    fn drop_job(&mut self, job: &Job) {
        self.release_job(job);
        self.end_reclaim(job);
        self.close_job(job);
    }

    /// Refuses an operation whose client used an old route (R16). The dedup table is asked before, because a completed
    /// request keeps its result (R10).
    fn check_route(&mut self, job: Job) -> Option<Job> {
        if job.route_versions == [0, 0] {
            return Some(job);
        }
        let route = self.map.subtrees.get(&self.own.subtree).map_or(0, |subtree| subtree.route);
        // A route to a subtree that was merged into this one is not valid for this one.
        let is_stale = |version: u64, to: SubtreeId| {
            let merged = || self.map.successor(to) == Some(self.own.subtree);
            version != 0 && if to == self.own.subtree { version != route } else { merged() }
        };
        // If the second route leads to another subtree, that subtree checks it.
        if is_stale(job.route_versions[0], SubtreeId(job.addressed_subtree))
            || is_stale(job.route_versions[1], job.second_subtree)
        {
            self.fail(job, stale_route());
            return None;
        }
        Some(job)
    }

    /// Refuses a request without a number, and open files of a session that is registered as one without them.
    fn check_request(&self, client: ClientId, request: &Request) -> Result<(), Error> {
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

    /// Queues an operation that belongs to no session.
    pub(super) fn call(&mut self, call: Call) {
        let Call { operation, identity, reply } = call;
        let job = self.new_job(Work::Operation(operation), ClientId(0), 0, ReplyTo::Unary(reply));
        self.enqueue(Job { identity, ..job });
    }

    pub(super) fn repair(&mut self, repair: super::Repair) {
        let job = self.new_job(Work::Repair(repair.step), ClientId(0), 0, ReplyTo::Unary(repair.reply));
        self.enqueue(job);
    }

    /// A session from before the takeover has no more handles to register.
    fn on_reclaim_done(&mut self, client: ClientId) {
        self.reclaims.set_done(client);
        self.finish_reclaim(client);
    }

    /// Counts a reclaim that is about to run.
    fn begin_reclaim(&mut self, client: ClientId, operation: &Operation) {
        if let Some(Op::Reclaim(_)) = operation.op {
            self.reclaims.begin(client);
        }
    }

    /// Ends the count of a reclaim that has its outcome.
    pub(super) fn end_reclaim(&mut self, job: &Job) {
        if let Work::Operation(Operation { op: Some(Op::Reclaim(_)) }) = &job.work {
            self.reclaims.end(job.client);
        }
    }

    /// Checks the sessions whose reclaims ended in this turn. Called at the end of the turn, when their handles are in
    /// memory.
    pub(super) fn finish_reclaims(&mut self) {
        for client in self.reclaims.take_ended() {
            self.finish_reclaim(client);
        }
    }

    fn finish_reclaim(&mut self, client: ClientId) {
        if self.reclaims.is_complete(client) {
            self.stop_awaiting(client);
        }
    }

    /// Stops waiting for the reclaims of a session: all its handles are registered, or the session has ended.
    fn stop_awaiting(&mut self, client: ClientId) {
        if self.reclaims.remove(client) {
            self.subscriptions.awaits_no_more(client);
            self.remove_orphans_after_grace();
        }
    }

    /// Updates the borders of the subtree in the namespace, if the map has changed them.
    pub(super) fn update_topology(&mut self) {
        let topology = self.topology_cache.of(&self.map);
        if self.topology.as_ref().is_some_and(|known| Rc::ptr_eq(known, &topology)) {
            return;
        }
        self.namespace.set_bounds(topology.view_of(self.own.subtree, &self.map));
        self.topology = Some(topology);
        self.revoke_leases_without_right();
    }

    /// True if this actor owns the subtree by the newest map of the rank. This map may be newer than the actor's (R13).
    pub(super) fn is_still_ours(&self) -> bool {
        let newest = self.maps.current();
        newest.epoch <= self.map.epoch
            || ownership(&newest, self.own.subtree, self.rank, self.incarnation) == Some(self.own)
    }

    /// Returns the token for the present placements of this actor's files (R54). By a map that names another owner,
    /// the placements may be out of date, so the token is the oldest possible one.
    pub(super) fn token(&self) -> Epoch {
        let is_owner = ownership(&self.map, self.own.subtree, self.rank, self.incarnation) == Some(self.own);
        if is_owner { self.map.epoch } else { Epoch(0) }
    }

    /// Uses the map that a task of this actor has seen. Otherwise the next request could miss what the task has answered.
    pub(super) fn use_newest_map(&mut self) {
        if self.is_still_ours() {
            self.update_map(self.maps.current());
        }
    }

    /// Uses a newer cluster map from now on, and ends the sessions that are no longer in the map.
    pub(super) fn update_map(&mut self, map: Arc<ClusterMap>) {
        if map.epoch <= self.map.epoch {
            return;
        }
        let before = std::mem::replace(&mut self.map, map);
        self.update_topology();
        self.note_unfinished();
        self.update_counting();
        self.check_quota();
        self.trash = super::trash::Trash::of(&self.map, self.own.subtree);
        self.update_coverage();
        if before.subtrees.len() != self.map.subtrees.len() {
            self.transactions.forget_coordinators(&self.map);
        }
        let name = |map: &ClusterMap| map.subtrees.get(&self.own.subtree).map(|own| (own.parent_dir, own.name.clone()));
        if name(&before) != name(&self.map) {
            self.rename_root_if_due();
        }
        self.namespace.set_inline_limit(self.map.inline_limit());
        self.namespace.set_spread_shards(self.map.spread_shards());
        self.namespace.set_object_size(self.map.object_size());
        self.namespace.set_data_pool(self.map.data_pool());
        self.namespace.set_last_loss(self.map.last_loss());
        let known = self.dedup.clients().chain(self.reclaims.clients());
        let known = known.chain(self.namespace.sessions_with_handles()).chain(self.leases.silent_holders());
        let mut ended_sessions: Vec<ClientId> = known.filter(|client| !self.map.session_is_live(*client)).collect();
        ended_sessions.sort_unstable();
        ended_sessions.dedup();
        for client in ended_sessions {
            for reference in self.dedup.session_gone(client) {
                self.commits.forget(reference);
            }
            for ino in self.namespace.close_session(client) {
                self.drive_orphans(OrphanEvent::Unused(ino));
            }
            self.stop_awaiting(client);
            self.drive_leases(LeaseEvent::SessionEnded(client));
        }
    }
}

/// True if the requests of one frame show that the session has no more handles to register (R19). Only an empty reclaim
/// shows that, because other operations do not wait for reclaims. A reclaim that was sent to an earlier epoch, or to a
/// subtree that was merged into this one, does not count: its sender did not know yet which handles belong here.
fn ends_reclaiming(own: &Ownership, requests: &[Request]) -> bool {
    requests.iter().any(|request| match &request.operation {
        Some(Operation { op: Some(Op::Reclaim(reclaim)) }) => {
            let is_current = request.subtree == own.subtree.0 && request.subtree_epoch >= own.epoch.0;
            is_current && reclaim.handles.is_empty()
        }
        _ => false,
    })
}

/// Decodes a stored result. This fails only if the stored bytes are damaged.
fn decode_remembered(result: Bytes) -> OperationResult {
    OperationResult::decode(result).unwrap_or_else(|_| error_result(&unreadable_result()))
}

fn unreadable_result() -> Error {
    Error::new(Reason::Corrupt, "the stored result of this request cannot be read")
}
