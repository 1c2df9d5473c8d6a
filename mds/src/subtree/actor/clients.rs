//! Requests of clients, and changes of their sessions and of the cluster map (R9, R10, R19).

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::Coverage;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Operation, OperationResult, Request};
use pando_proto::{ClientId, Error, Reason, SubtreeId};
use prost::Message as _;

use super::Subtree;
use super::errors::{overloaded, retry_now, stale_route};
use super::job::{Job, ReplyTo, Work};
use super::jobs::WaitFor;
use super::map_view::Sleep;
use super::messages::{Call, Submit};
use crate::dedup::Verdict;
use crate::ownership::Ownership;
use crate::results::error_result;
use crate::session::{Connection, stale_session};
use crate::subtree::features::counting::CountingEvent;
use crate::subtree::features::cut::CutEvent;
use crate::subtree::features::quotas::QuotaEvent;
use crate::subtree::files::orphans::OrphanEvent;
use crate::subtree::leases::LeaseEvent;
use crate::trace::Stopwatch;

impl Subtree {
    /// Checks and queues the requests of one frame of a connection.
    pub(in crate::subtree) fn submit(&mut self, submit: Submit) {
        let Submit { connection, lowest_unanswered, requests, stopwatch } = submit;
        if connection.is_replaced() {
            return;
        }
        let client = connection.client;
        if let Err(error) = self.check_session(client) {
            let result = error_result(&self.view.with_origin(error));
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
            self.reclaims.set_done(client);
        }
    }

    /// Forgets the results that a session has received (R9). The rank may know of more received results than the
    /// request says, because keep-alives are passed on only to actors that remember results of the session.
    fn forget_confirmed(&mut self, client: ClientId, lowest_unanswered: u64) {
        let lowest = lowest_unanswered.max(self.dedup.lowest_by_keep_alives(client));
        for reference in self.dedup.confirm(client, lowest) {
            self.commits.forget(reference);
        }
    }

    /// Forgets the results that a session has received, as its keep-alive says (R9).
    pub(in crate::subtree) fn process_keep_alive(&mut self, client: ClientId) {
        let lowest = self.dedup.lowest_by_keep_alives(client);
        for reference in self.dedup.keep_alive(client, lowest) {
            self.commits.forget(reference);
        }
    }

    /// Checks that the session exists. The connection was accepted with a map that contains the session (R14), so the
    /// actor's map lacks a live one only if the actor is superseded.
    pub(in crate::subtree) fn check_session(&self, client: ClientId) -> Result<(), Error> {
        if self.view.map.session_is_live(client) {
            Ok(())
        } else if self.deps.maps.current().session_is_live(client) {
            Err(retry_now("the subtree is getting another owner"))
        } else {
            Err(stale_session())
        }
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
        if let Err(error) = self.view.check_request(client, &request) {
            let result = error_result(&self.view.with_origin(error));
            return self.replies.add_ready(to, id, result);
        }
        if let Some(result) = self.view.check_epoch(&request) {
            return self.replies.add_ready(to, id, result);
        }
        let (route_versions, second_subtree) =
            ([request.route, request.second_route], SubtreeId(request.second_subtree));
        let addressed_subtree = if request.subtree == 0 { ROOT_SUBTREE.0 } else { request.subtree };
        let operation = request.operation.unwrap_or_default();
        self.reclaims.begin(client, &operation);
        let mut job = self.new_timed_job(Work::Operation(operation), client, id, to, stopwatch);
        job.wants_snapshot_route = request.wants_snapshot_route;
        self.enqueue(Job { maybe_duplicate, route_versions, second_subtree, addressed_subtree, ..job });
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
        let result = error_result(&self.view.with_origin(error));
        self.replies.add_ready(to, id, result);
    }

    /// Checks a job again right before it runs. While the job waited, its session may have ended (R9), its client may
    /// have given up, a copy of the request may have run (I4), or the route of the client may have changed (R16).
    pub(in crate::subtree) fn recheck_before_run(&mut self, job: Job) -> Option<Job> {
        let ReplyTo::Stream(connection) = &job.to else { return Some(job) };
        // R10: requests of a replaced stream that have not begun are dropped. A tracked request has begun, and copies
        // of it attach to it.
        if connection.is_replaced() && !job.is_tracked {
            self.drop_job(&job);
            return None;
        }
        if job.session_live_at != self.view.map.epoch && !self.view.map.session_is_live(job.client) {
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
        if job.maybe_duplicate && !job.is_tracked {
            let connection = Arc::clone(connection);
            self.forget_confirmed(job.client, 0);
            let verdict = self.dedup.judge(job.client, job.request, &connection);
            if !matches!(verdict, Verdict::Run | Verdict::RunIfNew) {
                self.drop_job(&job);
                self.reply_verdict(verdict, job.to, job.request);
                return None;
            }
        }
        // The routes come after the dedup table, because a completed request keeps its result (R10). If the second route
        // leads to another subtree, that subtree checks it.
        if self.view.is_route_stale(job.route_versions[0], SubtreeId(job.addressed_subtree))
            || self.view.is_route_stale(job.route_versions[1], job.second_subtree)
        {
            self.fail(job, stale_route());
            return None;
        }
        Some(job)
    }

    /// Ends a job without a reply.
    fn drop_job(&mut self, job: &Job) {
        self.reclaims.end(job);
        self.end_job(job);
    }

    /// Queues an operation that belongs to no session.
    pub(in crate::subtree) fn call(&mut self, call: Call) {
        let Call { operation, identity, reply } = call;
        let job = self.new_job(Work::Operation(operation), ClientId(0), 0, ReplyTo::Unary(reply));
        self.enqueue(Job { identity, ..job });
    }

    pub(in crate::subtree) fn repair(&mut self, repair: crate::subtree::Repair) {
        let job = self.new_job(Work::Repair(repair.step), ClientId(0), 0, ReplyTo::Unary(repair.reply));
        self.enqueue(job);
    }

    /// Takes the newest map of the rank. Each message and each turn begins with this, so a map need not wake the actor
    /// to keep it from acting on an old fact (R70).
    pub(in crate::subtree) fn use_newest_map(&mut self) {
        if let Some(map) = self.view.find_newer_map() {
            self.update_map(map);
        }
    }

    /// Prepares for a message, which may give the actor work or a session to remember.
    pub(in crate::subtree) fn wake_up(&mut self) {
        if std::mem::replace(&mut self.view.sleep, Sleep::Awake) == Sleep::Asleep {
            self.deps.wakeups.stay_awake(self.own.subtree);
        }
        self.use_newest_map();
    }

    /// Takes a map from the supervisor or from a service.
    pub(in crate::subtree) fn receive_map(&mut self, map: Arc<ClusterMap>) {
        self.update_map(map);
        self.view.sleep = Sleep::Due;
    }

    /// Goes to sleep after the turn for a map, unless something is under way that a later map could continue (R70).
    pub(in crate::subtree) fn sleep_if_idle(&mut self) {
        if self.view.sleep != Sleep::Due {
            return;
        }
        let is_busy = self.jobs.open_jobs() > 0
            || self.stop_reason.is_some()
            || self.freezer.has_freeze()
            || self.transactions.is_busy()
            || !self.cuts.ignores(&CutEvent::MapChanged)
            || !self.cuts.ignores(&CutEvent::TurnEnded)
            || self.cuts.replacements.is_running()
            || self.namespace.ledger().has_work();
        self.view.sleep = if is_busy { Sleep::Awake } else { Sleep::Asleep };
        if !is_busy {
            self.deps.wakeups.sleep(self.own.subtree, self.view.map.epoch, self.known_sessions());
        }
    }

    /// Returns the sessions for which the actor keeps something until they end.
    fn known_sessions(&self) -> Vec<ClientId> {
        let known = self.dedup.clients().chain(self.reclaims.clients());
        let known = known.chain(self.namespace.sessions_with_handles()).chain(self.leases.silent_holders());
        let mut known = Vec::from_iter(known);
        known.sort_unstable();
        known.dedup();
        known
    }

    /// Gives the namespace its settings, its snapshots and its borders, and says whether it is counted.
    pub(in crate::subtree) fn pass_map_to_namespace(&mut self) {
        let map = &self.view.map;
        self.namespace.set_inline_limit(map.inline_limit());
        self.namespace.set_spread_shards(map.spread_shards());
        self.namespace.set_object_size(map.object_size());
        self.namespace.set_data_pool(map.data_pool());
        self.namespace.set_last_loss(map.last_loss());
        self.namespace.set_old_trees(map);
        self.namespace.set_coverage(Coverage::of(map, self.own.subtree));
        self.namespace.ledger_mut().set_wanted_indexes(map.wanted_indexes());
        // The next owner may have an older map, and must not find records from a later one.
        if self.view.is_owner_by(map)
            && self.namespace.ledger_mut().set_since(map.subtrees[&self.own.subtree].counted_since)
        {
            self.drive_counting(CountingEvent::Restarted);
        }
        if let Some(bounds) = self.view.take_new_bounds(&self.deps.topology) {
            self.namespace.set_bounds(bounds);
            self.revoke_leases_without_right();
        }
        if self.cuts.replacements.set_standing(self.view.map.standing_of(self.own.subtree)) {
            self.resume_jobs(WaitFor::Cut, Ok(()));
        }
    }

    /// Uses a newer cluster map from now on, and ends the sessions that are no longer in the map. Work that a map starts
    /// here needs a rule in `wakeups/concerns.rs`, or an idle actor starts it only with its next message.
    fn update_map(&mut self, map: Arc<ClusterMap>) {
        if map.epoch <= self.view.map.epoch {
            return;
        }
        // R127: a loss voids all ranges, so no lease may cover a derived inode any more.
        if map.last_loss() != self.view.map.last_loss() && map.last_cut() > 0 {
            let text = "the subtree is opened again after the loss of a placement group";
            self.stop_reason.get_or_insert(Error::new(Reason::Unavailable, text));
        }
        let before = self.view.replace_map(map);
        self.pass_map_to_namespace();
        self.note_unfinished();
        self.drive_quota_reports(QuotaEvent::Changed);
        self.cuts.writers.forget_ended(&self.view.map, || self.leases.has_exclusive());
        self.drive_cuts(CutEvent::MapChanged);
        if before.subtrees.len() != self.view.map.subtrees.len() {
            self.transactions.forget_coordinators(&self.view.map);
        }
        let name = |map: &ClusterMap| map.subtrees.get(&self.own.subtree).map(|own| (own.parent_dir, own.name.clone()));
        if name(&before) != name(&self.view.map) {
            self.rename_root_if_due();
        }
        self.forget_ended_sessions();
    }

    /// Drops the results, handles and leases of the sessions that are no longer in the map.
    pub(in crate::subtree) fn forget_ended_sessions(&mut self) {
        let mut ended_sessions = self.known_sessions();
        ended_sessions.retain(|client| !self.view.map.session_is_live(*client));
        for client in ended_sessions {
            for reference in self.dedup.session_gone(client) {
                self.commits.forget(reference);
            }
            for ino in self.namespace.close_session(client) {
                self.drive_orphans(OrphanEvent::Unused(ino));
            }
            if self.reclaims.remove(client) {
                self.remove_orphans_after_grace();
            }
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
    let unreadable = |_| error_result(&Error::new(Reason::Corrupt, "the stored result of this request cannot be read"));
    OperationResult::decode(result).unwrap_or_else(unreadable)
}
