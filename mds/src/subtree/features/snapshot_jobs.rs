//! Operations that need the snapshots in the map, or their records in the pool (R105 to R107, R109).
//!
//! The namespace finds the directory, and checks the permissions. A task does the rest, before or after that.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature, mirrors};
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::clones::{check_replaceable, check_unused, read_clones};
use pando_mds_core::snapshots::PathRead;
use pando_mds_core::usage::{check_promoted_size, limits_promotions};
use pando_proto::mds::change_clone_request::Change as CloneChange;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    ChangeCloneRequest, ChangeSnapshotResponse, CloneState, CloneTreeRequest, CreateSnapshot, DraftKind, FileKind,
    LinkRule, ListSnapshotsResponse, ListTreeResponse, Operation,
};
use pando_proto::mon::Snapshot;
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::rights::Right;
use pando_proto::{ClientId, Errno, Error, Ino, Reason, SubtreeId, shown};

use super::cut::Cuts;
use super::replacements::{ReplacementConditions, Verdict};
use crate::ownership::Ownership;
use crate::snapshots::{self, Changer, Cutter, Reader};
use crate::subtree::actor::Subtree;
use crate::subtree::actor::deps::ActorDeps;
use crate::subtree::actor::errors::retry_now;
use crate::subtree::actor::job::{Job, Prepared, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::map_view::MapView;
use crate::subtree::actor::messages::Event;
use crate::subtree::leases::LeaseEvent;

/// The time for which one attempt of a promotion waits for the index of the new tree.
const INDEX_WAIT: Duration = Duration::from_secs(2);

/// Starts the sweep of the clones before the first one gets an end (R128).
async fn allow_ends(deps: &ActorDeps) -> Result<(), Error> {
    if !deps.maps.current().has_ending_clones() {
        deps.backends.mons.change_snapshots(MapChange::AllowEndingClones(true)).await?;
    }
    Ok(())
}

/// Refuses a source that has ended since it was read. The sweep relies on the actor's map at the moment of the change
/// (R108).
fn check_source(prepared: &Prepared, map: &ClusterMap) -> Result<(), Error> {
    match prepared {
        Prepared::Source(_, number) if map.open_snapshot(*number).is_none() => Err(snapshots::removed()),
        Prepared::Lent(_, epoch) if *epoch < map.oldest_token() => Err(Error::posix(Errno::EOPNOTSUPP)),
        _ => Ok(()),
    }
}

/// Reads the source of a clone. The first clone of a directory in a named snapshot begins its index (R126).
async fn prepare_clone(
    deps: &ActorDeps,
    reader: &Reader,
    request: &CloneTreeRequest,
    (own, creator): (SubtreeId, String),
) -> Result<Prepared, Error> {
    let (mut source, number) = reader.source_of(request, own).await?;
    let is_draft = request.draft() != DraftKind::Unspecified;
    if (is_draft || request.link_rule() != LinkRule::Unspecified) && !deps.maps.current().supports(Feature::CloneLinks)
    {
        let text = "this needs all daemons to be updated: `pando status` names the older ones";
        return Err(Error::explained(Errno::EOPNOTSUPP, text.to_owned()));
    }
    // R130: the remains of a replaced tree end like a clone.
    if request.lifetime.is_some() || request.replaces.is_some() || is_draft {
        allow_ends(deps).await?;
    }
    let map = deps.maps.current();
    Arc::make_mut(&mut source).clone_state = Some(Box::new(CloneState { creator, ..CloneState::default() }));
    let is_named = map.open_snapshot(number).is_some_and(|it| !it.name.is_empty() || it.watched_until > 0);
    if let Some(origin) = source.origin.as_deref().filter(|_| source.kind() == FileKind::Directory)
        && (is_named || request.replaces.is_some())
        && let Err(error) = deps.indexes.request(&map, origin).await
    {
        // R133: no quota would count the new tree.
        if request.replaces.is_some() && limits_promotions(&map, own) {
            return Err(error);
        }
        // The clone works without an index, and the next one asks again.
        tracing::debug!(%error, snapshot = number, "a snapshot gets no index");
    }
    let is_promotion = request.replaces.is_some_and(|replaces| replaces.unchanged_since != 0);
    if let Some(origin) = source.origin.as_deref()
        && source.kind() == FileKind::Directory
        && is_promotion
        && limits_promotions(&map, own)
    {
        // The client repeats the request, so that a slow index keeps no other read waiting.
        let _ = tokio::time::timeout(INDEX_WAIT, deps.indexes.wait_for(&deps.maps, &deps.full_pgs, origin)).await;
        snapshots::check_progress(&deps.maps.current(), &deps.full_pgs)?;
        let head = deps.indexes.read_head(&map, origin).await?;
        check_promoted_size(&map, own, &head.ok_or_else(|| retry_now("the new tree has no index yet"))?)?;
    }
    Ok(Prepared::Source(source, number))
}

/// Answers a `ListTree` (R157).
async fn list_tree(deps: Rc<ActorDeps>, reader: Reader, read: PathRead, awaits_index: bool) -> Result<Reply, Error> {
    let listing = reader.begin_listing(read).await?;
    if awaits_index && let Some(origin) = listing.origin() {
        // The client repeats the request, so that a slow index keeps no other read waiting.
        let waiting = deps.indexes.wait_for(&deps.maps, &deps.full_pgs, origin);
        if tokio::time::timeout(INDEX_WAIT, waiting).await.is_err() {
            return Ok(Reply::ListTree(ListTreeResponse { is_indexing: true, ..ListTreeResponse::default() }));
        }
    }
    deps.indexes.read_listing(&deps.maps, listing).await.map(Reply::ListTree)
}

fn changer_for(job: &Job, view: &MapView) -> Changer {
    let Ownership { subtree, root, .. } = view.own;
    let may_only_read = job.permit.as_ref().is_some_and(|permit| permit.right() < Right::Write);
    Changer { subtree, root, client: job.client, request: job.request, author: view.user_of(job), may_only_read }
}

/// The next step of a request that changes the snapshots of a directory.
#[derive(Debug, PartialEq)]
enum ChangeStep {
    /// The directory is the root of the subtree, so the map can take the change.
    Make(Change),
    /// The snapshot gets an index, unless it has one.
    Index(Snapshot),
    /// The directory has to become a subtree first.
    Split,
    /// The request ends a schedule that does not exist.
    Nothing,
}

impl ChangeStep {
    fn of(change: Change, dir: Ino, own: Ownership, map: &ClusterMap, is_full: bool) -> Result<Self, Error> {
        match change {
            // I9: with a snapshot, no deletion in the directory would free space.
            Change::Create(_) if is_full => Err(Error::new(Reason::NoSpace, snapshots::FULL)),
            Change::Present(_) if dir != own.root && is_full => Err(Error::new(Reason::NoSpace, snapshots::FULL)),
            Change::Index(name) => {
                let found = map.find_snapshot(own.subtree, name.as_bytes()).filter(|_| dir == own.root);
                found.cloned().map(Self::Index).ok_or_else(|| snapshots::unknown(name.as_bytes()))
            }
            // A job that cannot be promoted does not start.
            Change::Create(CreateSnapshot { is_watched: true, .. }) if dir == own.root => {
                check_replaceable(map, own.subtree).map(|()| Self::Make(change))
            }
            _ if dir == own.root => Ok(Self::Make(change)),
            Change::Remove(name) => Err(snapshots::unknown(name.as_bytes())),
            Change::Schedule(schedule) if schedule.every_seconds == 0 => Ok(Self::Nothing),
            Change::Create(_) | Change::Schedule(_) | Change::Present(_) | Change::Hold(_) => {
                map.check_snapshot_root(own.subtree, true).map(|()| Self::Split)
            }
        }
    }
}

impl Subtree {
    pub(in crate::subtree) fn reader_for(&self, job: &Job) -> Reader {
        Reader {
            backends: self.deps.backends.clone(),
            maps: self.deps.maps.clone(),
            cache: Rc::clone(&self.deps.shown),
            permit: job.permit.clone(),
            token: self.view.token(),
        }
    }

    fn cutter(&self) -> Cutter {
        Cutter {
            backends: self.deps.backends.clone(),
            maps: self.deps.maps.clone(),
            clock: Arc::clone(&self.deps.clock),
        }
    }

    /// Reads the content that an operation is going to share. Returns the job if it may run.
    pub(in crate::subtree) fn read_source_first(&mut self, job: Job) -> Option<Job> {
        let Work::Operation(operation @ Operation { op: Some(op @ (Op::CloneTree(_) | Op::Borrow(_))) }) = &job.work
        else {
            return Some(job);
        };
        let checked = match job.prepared.as_ref().map(|prepared| check_source(prepared, &self.view.map)) {
            Some(Ok(())) => return Some(job),
            Some(Err(error)) => Err(error),
            None => job.permit.as_ref().map_or(Ok(()), |permit| permit.check_caller(operation)),
        };
        if let Err(error) = checked {
            self.fail(job, error);
            return None;
        }
        let reader = self.reader_for(&job);
        let op = op.clone();
        let client = job.client;
        let own = (self.own.subtree, self.view.user_of(&job));
        let deps = Rc::clone(&self.deps);
        let reading = self.pool_reads.limited(async move {
            match op {
                Op::CloneTree(request) => prepare_clone(&deps, &reader, &request, own).await,
                Op::Borrow(request) => reader.lent_to(client, &request).await.map(|it| Prepared::Lent(it.0, it.1)),
                _ => Ok(Prepared::Fenced),
            }
        });
        self.prepare(job, reading);
        None
    }

    fn prepare(&mut self, job: Job, preparing: impl Future<Output = Result<Prepared, Error>> + 'static) {
        if let Some(id) = self.park_for_task(job) {
            self.tasks.spawn(async move { Event::Prepared(id, preparing.await) });
        }
    }

    /// Passes the outcome of a job to the replacements, and carries out their verdict. Returns the job if it may go on.
    pub(in crate::subtree) fn drive_replacements(&mut self, job: Job, outcome: &mut Outcome) -> Option<Job> {
        let Some(op) = job.work.op().filter(|op| self.cuts.replacements.concerns(op)) else { return Some(job) };
        let conditions = ReplacementConditions {
            map: &self.view.map,
            subtree: self.own.subtree,
            is_full: self.deps.full_pgs.is_any_pool_full(),
            has_exclusive_lease: self.leases.has_exclusive(),
            is_change: Cuts::is_change(outcome, &self.namespace),
        };
        match self.cuts.replacements.judge(job.id, op, outcome, &conditions) {
            Verdict::Run => return Some(job),
            Verdict::Wait => drop(self.wait_without_routes(WaitFor::Cut, job)),
            Verdict::Refuse(error) => self.fail(job, error),
            Verdict::Begin(step, number) => {
                self.drive_leases(LeaseEvent::RecallAll);
                let changer = changer_for(&job, &self.view);
                let cutter = self.cutter();
                let source = job.prepared.clone().unwrap_or(Prepared::Fenced);
                self.prepare(job, async move {
                    cutter.await_hold(changer.subtree, number).await?;
                    changer.prepare_replacement(&cutter, step).await.map(|()| source)
                });
            }
        }
        None
    }

    pub(in crate::subtree) fn job_prepared(&mut self, job: u64, prepared: Result<Prepared, Error>) {
        let Some(job) = self.jobs.resume(job) else { return };
        self.use_newest_map();
        match prepared {
            Ok(prepared) => self.jobs.push(Job { prepared: Some(prepared), ..job }),
            Err(error) => self.fail(job, error),
        }
    }

    /// Begins the work that a decided operation still needs. Returns the job if there is none.
    pub(in crate::subtree) fn use_snapshots_for(&mut self, job: Job, done: &Done) -> Option<Job> {
        let Some(op) = job.work.op() else { return Some(job) };
        let reads = done.reads.clone();
        match (op, done.result.as_ref().ok().and_then(|result| result.result.as_ref())) {
            (_, None) => {
                let Some(read) = self.namespace.snapshot_read(op, &self.deps.maps.current()) else { return Some(job) };
                let reader = self.reader_for(&job);
                if let Op::ListTree(request) = op {
                    let listing = list_tree(Rc::clone(&self.deps), reader, read, request.awaits_index);
                    self.answer_later(job, reads, self.pool_reads.limited(listing));
                    return None;
                }
                let reading = async move { reader.answer(read).await };
                if matches!(op, Op::ListChanges(_)) {
                    self.answer_later(job, reads, self.pool_reads.list_changes(reading));
                } else {
                    self.answer_later(job, reads, self.pool_reads.limited(reading));
                }
            }
            (_, Some(Reply::ListSnapshots(found))) if Ino(found.ino) == self.own.root => {
                let listing = self.reader_for(&job).list(self.own.subtree);
                let ino = found.ino;
                let maps = self.deps.maps.clone();
                let subtree = self.own.subtree;
                let now = self.now;
                let is_full = self.deps.full_pgs.is_any_pool_full();
                self.answer_later(job, reads, async move {
                    let mut list = ListSnapshotsResponse { ino, now, ..listing.await };
                    snapshots::add_states(&mut list, &maps.current(), subtree, now, is_full);
                    Ok(Reply::ListSnapshots(list))
                });
            }
            (Op::ListClones(request), Some(Reply::ListClones(found))) => {
                let request = request.clone();
                let dir = Ino(found.ino);
                let reader = self.reader_for(&job);
                let listing =
                    async move { reader.run(|it| read_clones(it, &request, dir)).await.map(Reply::ListClones) };
                self.answer_later(job, reads, self.pool_reads.limited(listing));
            }
            (
                Op::ChangeClone(ChangeCloneRequest { change: Some(CloneChange::Evict(_)), .. }),
                Some(Reply::ChangeClone(it)),
            ) => {
                let map = self.deps.maps.current();
                if Ino(it.ino) == self.own.root
                    && let Err(error) = check_unused(&map, self.own.subtree)
                {
                    self.fail(job, error);
                    return None;
                }
                let name = it.end.as_ref().map(|end| shown(&end.name)).unwrap_or_default();
                let subtree = shown(&map.path_of(self.own.subtree));
                pando_rpc::audit::log_eviction(&self.view.user_of(&job), job.client.0, &subtree, &name);
                return Some(job);
            }
            (_, Some(Reply::ChangeClone(it))) if it.end.is_some() && !self.deps.maps.current().has_ending_clones() => {
                let deps = Rc::clone(&self.deps);
                self.prepare(job, async move { allow_ends(&deps).await.map(|()| Prepared::Fenced) });
            }
            (Op::ChangeSnapshot(request), Some(Reply::ChangeSnapshot(found))) => {
                let change = request.change.clone();
                self.change_snapshots(job, change, found, done);
            }
            (_, Some(Reply::Lend(_))) if job.prepared.is_none() => {
                // A write whose call has failed may still arrive, and would change both files.
                let writers = self.cuts.writers.sessions(&self.view.map, true);
                let starts_sweep = self.view.map.snapshots.is_none();
                let cutter = self.cutter();
                self.prepare(job, async move {
                    let fencing = async {
                        if starts_sweep {
                            cutter.backends.mons.change_snapshots(MapChange::Fence(Default::default())).await?;
                        }
                        cutter.fence(&writers).await
                    };
                    fencing.await.map(|()| Prepared::Fenced).map_err(|_| Error::posix(Errno::EOPNOTSUPP))
                });
            }
            _ => return Some(job),
        }
        None
    }

    fn change_snapshots(&mut self, job: Job, change: Option<Change>, found: &ChangeSnapshotResponse, done: &Done) {
        let dir = Ino(found.ino);
        let first_after_promotion = found.first_after_promotion;
        let map = self.deps.maps.current();
        // R146: the snapshot of a mirror replaces an earlier one, which may be all that keeps the cluster full.
        let is_full = self.deps.full_pgs.is_any_pool_full() && !job.work.asks_for_reserve();
        let is_forced = matches!(job.work.op(), Some(Op::ChangeSnapshot(request)) if request.is_forced);
        let step = snapshots::check_change(change, job.client != ClientId(0))
            .and_then(|change| snapshots::check_hold(change, dir == self.own.root, first_after_promotion))
            .and_then(|change| ChangeStep::of(change, dir, self.own, &map, is_full))
            .and_then(|step| match &step {
                ChangeStep::Make(Change::Remove(name)) if !is_forced => {
                    mirrors::check_removal(&map, self.own.subtree, name).map(|()| step)
                }
                _ => Ok(step),
            });
        let reads = done.reads.clone();
        let answer =
            move |created| Reply::ChangeSnapshot(ChangeSnapshotResponse { ino: dir.0, created, ..Default::default() });
        match step {
            Err(error) => self.fail_when_durable(job, error, reads),
            Ok(ChangeStep::Nothing) => self.answer_later(job, reads, async move { Ok(answer(None)) }),
            Ok(ChangeStep::Make(change)) => {
                let changer = changer_for(&job, &self.view);
                let cutter = self.cutter();
                let turn = Rc::clone(&self.cuts.turn);
                self.answer_later(job, reads, async move {
                    let _turn = turn.lock().await;
                    match change {
                        Change::Present(_) => {
                            changer.present(&cutter, is_full).await.map(|it| Some(snapshots::info_of(&it)))
                        }
                        Change::Hold(number) => {
                            let holding = changer.hold(&cutter, number, first_after_promotion, is_full);
                            holding.await.map(|it| Some(snapshots::info_of(&it)))
                        }
                        change => changer.run(&cutter, change).await,
                    }
                    .map(answer)
                });
            }
            Ok(ChangeStep::Index(snapshot)) => {
                let deps = Rc::clone(&self.deps);
                self.answer_later(job, reads, async move {
                    let is_indexed = deps.indexes.request_whole(&map, &snapshot).await?;
                    if !is_indexed {
                        snapshots::check_progress(&map, &deps.full_pgs)?;
                    }
                    Ok(Reply::ChangeSnapshot(ChangeSnapshotResponse { ino: dir.0, is_indexed, ..Default::default() }))
                });
            }
            Ok(ChangeStep::Split) => {
                // The split ends this actor, and the client repeats its request.
                let splitting = self.splitter.clone().split(dir);
                let repeat = retry_now("the directory has become a subtree");
                self.answer_later(job, reads, async move { splitting.await.and(Err(repeat)) });
            }
        }
    }
}

#[cfg(test)]
mod tests;
