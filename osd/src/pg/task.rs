//! The task that owns a placement group. It passes inputs to the core and executes the core's actions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use pando_cluster_map::Pg as MapPg;
use pando_osd_core::{Action, Body, Change, Message, Pg, Reply, Request, Room, ScrubOutcome, Token, Verdict};
use pando_proto::osd::{CommitOutcome, CommitResponse, Fullness, RaiseFenceResponse, TrimResponse, WriteResponse};
use pando_proto::{Error, OsdId, PgId, Reason, Result};
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::fetch::Fetch;
use super::jobs::Done;
use super::shared::{Database, bucket_is_full, writes_data};
use super::upload::Upload;
use super::{Answer, Call, Client, Input, MapView, MemoryPermit, Responder};
use crate::engine::commit::Submitted;
use crate::engine::{CommitError, Transaction};
use crate::engine_io::EngineIo;
use crate::pgs::Osd;

/// Inputs that may wait for a placement group. Then their senders wait.
const MAX_QUEUED_INPUTS: usize = 1024;
/// Inputs handled in one turn.
const MAX_INPUTS_PER_TURN: usize = 64;
/// Requests without an answer; further ones are refused.
const MAX_OPEN_REQUESTS: usize = 32 << 10;
/// Requests that wait for a newer map (R14).
const MAX_WAITING_FOR_MAP: usize = 4096;
/// The time that a request waits for a newer map.
const MAP_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two calls of [`Pg::tick`].
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// A transaction of this size waits until the queue of commits is below its limits.
const LARGE_COMMIT_BYTES: usize = 64 << 10;

/// Starts the task of a placement group.
pub(crate) fn spawn(osd: &Arc<Osd>, id: PgId, view: Arc<MapView>) -> mpsc::Sender<Input> {
    let (sender, inputs) = mpsc::channel(MAX_QUEUED_INPUTS);
    let (runtime, osd) = (&osd.runtime, Arc::clone(osd));
    pando_rpc::spawn_on(runtime, async move {
        let stopped = osd.shutdown.clone();
        stopped.run_until_stopped(run(osd, id, view, inputs)).await;
    });
    sender
}

/// Serves a placement group from the own disk until it is a shared one, and from then on from the bucket.
async fn run(osd: Arc<Osd>, id: PgId, view: Arc<MapView>, mut inputs: mpsc::Receiver<Input>) {
    if !view.map.pgs.get(&id).is_some_and(|pg| pg.is_shared) {
        let serving = async {
            let pg = super::damage::load_copy(&osd, id, &view).await?;
            Task::new(&osd, id, pg, view, None).serve(&mut inputs).await
        };
        if let Err(error) = serving.await {
            return osd.fail(error);
        }
    }
    super::shared::run(&osd, id, &mut inputs).await;
}

/// A request without an answer. Its memory is released when it is dropped.
pub(super) struct Open {
    /// The read to evaluate; `None` for a write.
    fetch: Option<Arc<Fetch>>,
    /// The request adds bytes to an object.
    writes_data: bool,
    pub(super) responder: Responder,
    _memory: MemoryPermit,
}

/// State of the task of a placement group.
pub(super) struct Task {
    /// The placement group.
    pub(super) id: PgId,
    /// The OSD of this copy.
    pub(super) osd: Arc<Osd>,
    /// The state machine of the copy.
    pub(super) pg: Pg,
    /// The newest map that the core knows.
    pub(super) view: Arc<MapView>,
    /// The commits that are not durable yet, oldest first.
    pub(super) commits: VecDeque<Submitted>,
    /// Reads of the engine and requests to the mon that are under way.
    pub(super) jobs: FuturesUnordered<BoxFuture<'static, Done>>,
    /// Requests without an answer.
    pub(super) open: FxHashMap<Token, Open>,
    /// The last token that was given to a request.
    next_token: Token,
    /// Requests that wait for a newer map, with their deadlines.
    waiting_for_map: VecDeque<(Instant, Client)>,
    /// Probes of primaries that have a newer map than this OSD.
    probes: BTreeMap<OsdId, Message>,
    /// How often the copy was found damaged since it was complete.
    pub(super) damage_count: u32,
    /// The last configuration in which the mon was asked to remove an unreachable member.
    pub(super) removal_requested_in: u64,
    /// The engine of this copy: that of the OSD's disk, or that of `database`.
    pub(super) io: EngineIo,
    /// The database in the bucket, if the placement group is a shared one.
    database: Option<Database>,
    /// The copy of the content to the bucket, while it runs.
    pub(super) upload: Option<Upload>,
    /// The time before which no upload begins, because the last one has failed.
    pub(super) next_upload: Instant,
    /// The engine does not have the valid content any more, so that the task has to end.
    pub(super) is_outdated: bool,
    /// The token of the scrub step that is under way, and the receiver of its result.
    scrubber: Option<(Token, oneshot::Sender<ScrubOutcome>)>,
    /// The end of the last pause of a sync.
    pub(super) sync_continued_at: Option<Instant>,
}

impl Drop for Task {
    fn drop(&mut self) {
        // Each request may have been done or not, so the clients repeat them.
        let error = Error::new(Reason::Unavailable, format!("placement group {} was closed here: try again", self.id));
        let waiting = self.waiting_for_map.drain(..).map(|(_, client)| client.responder);
        for responder in self.open.drain().map(|(_, open)| open.responder).chain(waiting) {
            responder.answer(Err(error.clone()));
        }
    }
}

impl Task {
    pub(super) fn new(osd: &Arc<Osd>, id: PgId, pg: Pg, view: Arc<MapView>, database: Option<Database>) -> Self {
        Self {
            pg,
            id,
            osd: Arc::clone(osd),
            view,
            commits: VecDeque::new(),
            jobs: FuturesUnordered::new(),
            open: FxHashMap::default(),
            next_token: 0,
            waiting_for_map: VecDeque::new(),
            probes: BTreeMap::new(),
            damage_count: 0,
            removal_requested_in: 0,
            io: database.as_ref().map_or(&osd.disk, |database| &database.io).clone(),
            database,
            upload: None,
            next_upload: Instant::now(),
            is_outdated: false,
            scrubber: None,
            sync_continued_at: None,
        }
    }

    /// Handles inputs until the engine is outdated, or fails.
    pub(super) async fn serve(mut self, inputs: &mut mpsc::Receiver<Input>) -> Result<()> {
        self.map(Arc::clone(&self.view));
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut turn = Vec::with_capacity(MAX_INPUTS_PER_TURN);
        while !self.is_outdated {
            self.run_actions().await;
            let oldest_commit = OptionFuture::from(self.commits.front_mut());
            let upload_round = OptionFuture::from(self.upload.as_mut().map(|upload| &mut upload.round));
            tokio::select! {
                biased;
                Some(committed) = oldest_commit => match committed.and_then(|()| self.committed()) {
                    Err(CommitError::Damaged(error)) => self.damaged(error).await?,
                    outcome => outcome.map_err(|error| Error::new(Reason::Storage, error.to_string()))?,
                },
                Some(done) = self.jobs.next(), if !self.jobs.is_empty() => self.done(done),
                Some(copied) = upload_round => self.continue_upload(copied, inputs).await,
                1.. = inputs.recv_many(&mut turn, MAX_INPUTS_PER_TURN) => {
                    self.update_space();
                    for input in turn.drain(..) {
                        self.input(input);
                    }
                }
                _ = tick.tick() => self.tick(),
            }
        }
        Ok(())
    }

    /// Tells the core the space of the disk. That precedes each event after which waiting writes may begin.
    fn update_space(&mut self) {
        let (fullness, room) = match &self.database {
            Some(database) if database.bucket.is_full() => (Fullness::Exhausted, Room::UNLIMITED),
            Some(_) => (Fullness::NotFull, Room::UNLIMITED),
            None => self.osd.space.state_with(&self.io.commits),
        };
        self.pg.set_fullness(fullness);
        self.pg.set_room(room);
    }

    /// Answers the requests that wait for a bucket which takes no writes (R52).
    fn answer_stuck_requests(&mut self) {
        let Some(database) = &mut self.database else { return };
        if database.bucket.is_full() {
            for (_, open) in self.open.extract_if(|_, open| open.writes_data) {
                open.responder.answer(Err(bucket_is_full()));
            }
        }
        if let Some((last, error)) = database.overdue_requests(&self.osd, self.next_token) {
            for (_, open) in self.open.extract_if(|token, _| *token <= last) {
                open.responder.answer(Err(error.clone()));
            }
        }
    }

    pub(super) fn input(&mut self, input: Input) {
        match input {
            Input::Requests(requests) => {
                let lease = self.osd.lease.is_valid();
                for request in requests {
                    match request.call {
                        Call::Read(Fetch::Get { .. } | Fetch::Scan { .. }) => {
                            self.osd.sync_pacer.note_read_of_records()
                        }
                        _ => self.osd.sync_pacer.note_client(),
                    }
                    self.client(request, lease);
                }
            }
            // A shared placement group has no other copies.
            Input::Message(..) | Input::Remove(..) | Input::HandOver(..) if self.database.is_some() => {}
            Input::Message(from, message) => self.message(from, message),
            Input::Peer(osd, true) => self.pg.peer_connected(osd),
            Input::Peer(osd, false) => self.pg.peer_disconnected(osd),
            Input::Remove(osd, config) => self.remove_unreachable(osd, config),
            Input::HandOver(next, config) => self.hand_over(next, config),
            Input::Scrub(query, scrubber) => {
                self.next_token += 1;
                self.scrubber = Some((self.next_token, scrubber));
                self.pg.scrub(self.next_token, query);
            }
            Input::StoreScrubRecord(key, value) => self.pg.store_scrub_record(key, value),
            Input::Map(view) => self.map(view),
        }
    }

    /// Passes a newer map to the core, and continues requests that waited for it.
    fn map(&mut self, view: Arc<MapView>) {
        if view.map.epoch < self.view.map.epoch {
            return;
        }
        self.is_outdated |= view.map.pgs.get(&self.id).is_some_and(|pg| match &self.database {
            Some(database) => pg.config != database.config || !pg.joining.is_empty(),
            None => pg.is_shared,
        });
        if self.is_outdated {
            return;
        }
        self.pg.set_sessions(Arc::clone(&view.sessions));
        self.pg.configure(view.configuration(self.id));
        self.view = view;
        let lease = self.osd.lease.is_valid();
        for (_, client) in std::mem::take(&mut self.waiting_for_map) {
            self.client(client, lease);
        }
        for (from, probe) in std::mem::take(&mut self.probes) {
            self.message(from, probe);
        }
    }

    /// Handles a message of another OSD. Only the map names the primary (R26). A probe of a configuration that the map
    /// does not have yet waits for the map (R14); all other messages follow only after the answer to a probe.
    fn message(&mut self, from: OsdId, message: Message) {
        if message.body.is_from_primary() {
            let found = self.view.map.pgs.get(&self.id);
            let config = found.map_or(0, |pg| pg.config);
            if message.config > config {
                if matches!(message.body, Body::Probe { .. }) && self.view.map.osds.contains_key(&from) {
                    // A later probe of the same OSD replaces the earlier one.
                    self.probes.insert(from, message);
                }
                return;
            }
            if message.config == config && found.and_then(MapPg::primary) != Some(from) {
                tracing::warn!(pg = %self.id, %from, config, "ignored a message of an OSD that is not the primary");
                return;
            }
        }
        self.pg.message(from, message);
    }

    /// Checks a request of a client and passes it to the core.
    fn client(&mut self, client: Client, lease: bool) {
        if client.map_epoch > self.view.map.epoch || self.is_behind() {
            return self.wait_for_map(client);
        }
        let refused = if !lease {
            Some(Error::new(Reason::Unavailable, "this OSD has no lease from the mon: try again"))
        } else if let Some(error) =
            self.unknown_owner(&client.call).or_else(|| self.database.as_ref()?.refusal(&self.osd, &client.call))
        {
            Some(error)
        } else if self.open.len() >= MAX_OPEN_REQUESTS {
            Some(Error::new(Reason::Overloaded, format!("too many requests wait for placement group {}", self.id)))
        } else {
            None
        };
        if let Some(error) = refused {
            return client.responder.answer(Err(error));
        }
        self.next_token += 1;
        let token = self.next_token;
        let (request, fetch) = match client.call {
            Call::Write(request) => (request, None),
            Call::Read(fetch) => (Request::Read(fetch.reads()), Some(Arc::new(fetch))),
        };
        let writes_data = writes_data(&request);
        self.open
            .insert(token, Open { fetch, writes_data, responder: client.responder, _memory: client.request_memory });
        self.pg.request(token, request);
    }

    /// Returns an error if the map has not given this subtree epoch to any rank (R2). The sender knows no newer map than
    /// this OSD, so there is nothing to wait for (R14).
    fn unknown_owner(&self, call: &Call) -> Option<Error> {
        let (subtree, epoch) = match call {
            Call::Write(Request::Commit(batch)) => (batch.subtree, batch.epoch),
            Call::Write(Request::RaiseFence { subtree, epoch, .. }) => (*subtree, *epoch),
            _ => return None,
        };
        let map = &self.view.map;
        let known = map.has_granted(subtree, epoch);
        let message = || format!("the map has no epoch {epoch} of {subtree}: fetch a newer map and try again");
        (!known).then(|| Error::new(Reason::Unavailable, message()).with_epoch(map.epoch.0))
    }

    /// Returns whether this process has a newer map than the core. The lease may have been granted with that map (R13).
    fn is_behind(&self) -> bool {
        self.osd.map.current().epoch > self.view.map.epoch
    }

    /// Keeps a request until the map that its sender knows has arrived (R14).
    fn wait_for_map(&mut self, client: Client) {
        if self.waiting_for_map.len() < MAX_WAITING_FOR_MAP {
            self.waiting_for_map.push_back((Instant::now() + MAP_WAIT_TIMEOUT, client));
        } else {
            client.responder.answer(Err(Error::new(Reason::Overloaded, "too many requests wait for a newer map")));
        }
    }

    fn tick(&mut self) {
        let now = Instant::now();
        while let Some((_, client)) = self.waiting_for_map.pop_front_if(|(deadline, _)| *deadline <= now) {
            let message = format!("this OSD does not have map {} yet: try again", client.map_epoch);
            client.responder.answer(Err(Error::new(Reason::Unavailable, message)));
        }
        self.update_space();
        self.answer_stuck_requests();
        match &self.database {
            Some(database) => self.is_outdated |= !database.check(&self.osd, self.id),
            None => self.update_upload(),
        }
        if !self.pg.status().incomplete {
            self.damage_count = 0;
        }
        self.pg.tick();
        self.discard_leftover();
    }

    /// Starts to delete the content of a leftover copy, if other OSDs hold the placement group.
    fn discard_leftover(&mut self) {
        if self.pg.is_leftover() && self.is_held_by_others() && self.osd.lease.is_valid() {
            tracing::info!(pg = %self.id, "deleting a copy that other OSDs have taken over");
            self.pg.discard();
        }
    }

    /// Returns whether the map shows all members alive, and no place for this OSD.
    fn is_held_by_others(&self) -> bool {
        let map = &self.view.map;
        let Some(pg) = map.pgs.get(&self.id) else { return false };
        let size = map.pools.get(&self.id.pool).map_or(usize::MAX, |pool| pool.size as usize);
        let up = |osd: &OsdId| map.osds.get(osd).is_some_and(|osd| osd.up);
        let place = pg.members.iter().chain(&pg.joining).chain(&pg.absent).any(|osd| *osd == self.osd.me);
        !place && !pg.is_shared && pg.members.len() >= size && pg.members.iter().all(up) && !self.is_behind()
    }

    /// The oldest commit is durable, and perhaps some of the next ones. A failed commit stays the oldest.
    fn committed(&mut self) -> Result<(), CommitError> {
        let mut count = 1;
        self.commits.pop_front();
        let mut failed = Ok(());
        while let Some(outcome) = self.commits.front_mut().and_then(|first| first.now_or_never()) {
            if outcome.is_err() {
                failed = outcome;
                break;
            }
            self.commits.pop_front();
            count += 1;
        }
        self.update_space();
        self.pg.committed(count);
        failed
    }

    fn done(&mut self, done: Done) {
        self.update_space();
        match done {
            Done::Fetched(results) => {
                // The lease is checked after the evaluation and before the reply (R13).
                let lease = self.osd.lease.is_valid();
                for (token, result) in results {
                    self.fetched(token, result, lease);
                }
            }
            Done::Unreadable(token, error, place) => {
                if self.pg.unreadable(token, &error, place) == Verdict::Send {
                    self.answer_read(token, Err(error), self.osd.lease.is_valid());
                }
            }
            Done::Loaded(ticket, load, result) => self.pg.loaded(ticket, load, result),
            Done::Sessions(ticket, result) => self.pg.sessions_loaded(ticket, result),
            Done::Tombstones(ticket, Ok((found, next))) => self.pg.tombstones_listed(ticket, found, next),
            Done::Tombstones(ticket, Err(error)) => {
                tracing::warn!(pg = %self.id, %error, "cannot list objects to find old tombstones");
                self.pg.tombstones_unreadable(ticket);
            }
            Done::Objects(ticket, listed) => self.pg.objects_listed(ticket, listed),
            Done::Names(ticket, names) => self.pg.names_listed(ticket, names),
            Done::Page(ticket, page) => self.pg.page_read(ticket, page),
            Done::Patch(ticket, patch) => self.pg.patch_read(ticket, patch),
            Done::SyncPaused(ticket) => {
                self.sync_continued_at = Some(Instant::now());
                self.pg.continue_sync(ticket);
            }
            Done::MonAnswered => {}
        }
    }

    fn fetched(&mut self, token: Token, result: Result<Answer>, lease: bool) {
        match (result, self.open.get(&token).and_then(|open| open.fetch.as_ref())) {
            (Err(error), Some(fetch)) if matches!(error.reason, Reason::Corrupt | Reason::Storage) => {
                self.find_damage(token, Arc::clone(fetch), error);
            }
            (result, _) => {
                if self.pg.fetched(token) == Verdict::Send {
                    self.answer_read(token, result, lease);
                }
            }
        }
    }

    fn answer_read(&mut self, token: Token, result: Result<Answer>, lease: bool) {
        let result = if lease && !self.is_behind() {
            // The token is checked after the evaluation, because a tombstone may have expired during it (R55).
            let fetch = self.open.get(&token).and_then(|open| open.fetch.as_ref());
            fetch.map_or(Ok(()), |fetch| fetch.check_token(&self.view.sessions)).and(result)
        } else {
            Err(Error::new(Reason::Unavailable, "this OSD lost its lease: try again"))
        };
        self.answer(token, result);
    }

    pub(super) fn answer(&mut self, token: Token, result: Result<Answer>) {
        if let Some(open) = self.open.remove(&token) {
            open.responder.answer(result);
        }
    }

    /// Returns true if another OSD may serve this shared placement group, and never read the commits of this one (R52).
    fn may_have_successor(&self) -> bool {
        self.database.as_ref().is_some_and(|database| {
            !self.osd.lease.is_valid()
                || self.osd.map.current().pgs.get(&self.id).is_none_or(|pg| pg.config != database.config)
        })
    }

    /// Executes the actions of the core, until there are no more.
    async fn run_actions(&mut self) {
        let mut reads = Vec::new();
        let mut commits = 0;
        loop {
            let actions = self.pg.take_actions();
            if actions.is_empty() {
                break;
            }
            // Other placement groups accept writes while this one waits for a place in the queue.
            let osd = Arc::clone(&self.osd);
            let _unqueued = self.database.is_none().then(|| osd.space.count_unqueued(committed_bytes(&actions)));
            for action in actions {
                match action {
                    Action::Commit(changes) => {
                        commits += 1;
                        self.submit(changes, commits).await;
                    }
                    Action::Send(to, message) => self.osd.send(self.id, to, message),
                    Action::Reply(token, _) if self.may_have_successor() => {
                        self.answer(token, Err(Error::new(Reason::Unavailable, "this OSD lost its lease: try again")));
                    }
                    Action::Reply(token, result) => {
                        let fullness = self.pg.fullness();
                        self.answer(token, result.map(|reply| to_answer(reply, fullness)));
                    }
                    Action::Fetch(token) => {
                        if let Some(fetch) = self.open.get(&token).and_then(|open| open.fetch.clone()) {
                            reads.push((token, fetch));
                        }
                    }
                    Action::Load { ticket, load } => self.load(ticket, load),
                    Action::LoadSessions(ticket) => self.load_sessions(ticket),
                    Action::ListTombstones { ticket, after } => self.list_tombstones(ticket, after),
                    Action::ListObjects { ticket, after } => self.list_objects(ticket, after),
                    Action::ListNames { ticket, range } => self.list_names(ticket, range),
                    Action::Page { ticket, query } => self.page(ticket, query),
                    Action::Scrubbed(token, outcome) => {
                        if let Some((_, scrubber)) = self.scrubber.take_if(|(asked, _)| *asked == token) {
                            let _ = scrubber.send(outcome);
                        }
                    }
                    Action::ReadPatch { ticket, spans } => self.read_patch(ticket, spans),
                    Action::PauseSync { ticket, joiner } => self.pause_sync(ticket, joiner),
                    Action::Confirm(osd) => self.confirm(osd),
                    Action::Demote(osd) => self.demote(osd),
                    Action::RequestScrub => self.osd.suspects.note_copied_damage(self.id),
                    Action::ReportStuckSync => self.osd.suspects.note_stuck_sync(self.id),
                    Action::ReportLoss(osd) => self.report_loss(osd),
                }
            }
        }
        if !reads.is_empty() {
            self.fetch(reads);
        }
    }

    async fn submit(&mut self, changes: Vec<Change>, number: usize) {
        let bytes: usize = changes.iter().map(Change::weight).sum();
        if let Some(upload) = &mut self.upload {
            upload.note(&changes);
        }
        let commits = &self.io.commits;
        let may_overflow =
            bytes >= LARGE_COMMIT_BYTES || number.is_multiple_of(MAX_INPUTS_PER_TURN) || commits.is_over_limit();
        // A bucket can be away for hours. Its queue belongs to this placement group alone, so the core limits it.
        if may_overflow && self.database.is_none() {
            // The submission reports the same error.
            let _ = commits.ready().await;
        }
        self.commits.push_back(commits.submit(Transaction { pg: self.id, changes }));
    }
}

/// Returns the bytes of the commits among these actions.
fn committed_bytes(actions: &[Action]) -> u64 {
    let commits = actions.iter().filter_map(|action| if let Action::Commit(it) = action { Some(it) } else { None });
    commits.flatten().map(Change::weight).sum::<usize>() as u64
}

fn to_answer(reply: Reply, fullness: Fullness) -> Answer {
    let fullness = fullness.into();
    match reply {
        Reply::Committed { fence_epoch } => {
            Answer::Commit(CommitResponse { outcome: CommitOutcome::Done.into(), fence_epoch, fullness })
        }
        Reply::Fenced { fence_epoch } => {
            Answer::Commit(CommitResponse { outcome: CommitOutcome::Fenced.into(), fence_epoch, fullness })
        }
        Reply::Raised(fence) => Answer::RaiseFence(RaiseFenceResponse {
            fence_epoch: fence.epoch,
            applied_epoch: fence.applied.0,
            applied_batch: fence.applied.1,
            fullness,
        }),
        Reply::Written { size } => Answer::Write(WriteResponse { size }),
        Reply::Trimmed => Answer::Trim(TrimResponse {}),
        Reply::KeepFirst(object, generation) => Answer::KeepFirst(object, generation),
    }
}
