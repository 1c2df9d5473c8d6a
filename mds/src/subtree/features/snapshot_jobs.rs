//! Operations that need the snapshots in the map, or their records in the pool (R105 to R107, R109).
//!
//! The namespace finds the directory, and checks the permissions. A task does the rest, before or after that.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::Either;
use pando_cluster_map::{ClusterMap, Feature};
use pando_mds_core::api::{self, Done, Outcome, Purpose};
use pando_mds_core::clones::check_unused;
use pando_mds_core::snapshots::{ChangeStep, SnapshotChange};
use pando_mds_core::usage::{check_promoted_size, limits_promotions};
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    ChangeSnapshotResponse, CloneState, CloneTreeRequest, DraftKind, FileKind, LinkRule, ListSnapshotsResponse,
};
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::rights::Right;
use pando_proto::{Errno, Error, SubtreeId, shown};

use super::cut::Cuts;
use super::replacements::{ReplacementConditions, Verdict};
use crate::backends::Io;
use crate::ownership::Ownership;
use crate::snapshots::{self, Changer, Cutter, INDEX_WAIT, Reader, info_of};
use crate::subtree::actor::Subtree;
use crate::subtree::actor::deps::ActorDeps;
use crate::subtree::actor::errors::retry_now;
use crate::subtree::actor::job::{Job, Prepared, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::map_view::MapView;
use crate::subtree::actor::messages::Event;
use crate::subtree::leases::LeaseEvent;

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

fn changer_for(job: &Job, view: &MapView) -> Changer {
    let Ownership { subtree, root, .. } = view.own;
    let may_only_read = job.permit.as_ref().is_some_and(|permit| permit.right() < Right::Write);
    Changer { subtree, root, client: job.client, request: job.request, author: view.user_of(job), may_only_read }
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
        let Work::Operation(operation) = &job.work else { return Some(job) };
        let source = match &operation.op {
            Some(Op::CloneTree(request)) => Either::Left(request.clone()),
            Some(Op::Borrow(request)) => Either::Right(request.clone()),
            _ => return Some(job),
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
        let client = job.client;
        let own = (self.own.subtree, self.view.user_of(&job));
        let deps = Rc::clone(&self.deps);
        let reading = self.pool_reads.limited(async move {
            match source {
                Either::Left(request) => prepare_clone(&deps, &reader, &request, own).await,
                Either::Right(request) => reader.lent_to(client, &request).await.map(|it| Prepared::Lent(it.0, it.1)),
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
        match prepared {
            Ok(prepared) => self.jobs.push(Job { prepared: Some(prepared), ..job }),
            Err(error) => self.fail(job, error),
        }
    }

    /// Does what the purpose of a change asks for before its commit. Returns the job if nothing is left to do.
    pub(in crate::subtree) fn prepare_change(&mut self, job: Job, done: &Done) -> Option<Job> {
        let Some(change) = &done.change else { return Some(job) };
        match change.purpose {
            Purpose::Loan if job.prepared.is_none() => {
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
            Purpose::EndOfClone if !self.deps.maps.current().has_ending_clones() => {
                let deps = Rc::clone(&self.deps);
                self.prepare(job, async move { allow_ends(&deps).await.map(|()| Prepared::Fenced) });
            }
            Purpose::Eviction => match self.admit_eviction(&job, change) {
                Ok(()) => return Some(job),
                Err(error) => self.fail(job, error),
            },
            Purpose::Ordinary | Purpose::Mark | Purpose::Clearing | Purpose::Loan | Purpose::EndOfClone => {
                return Some(job);
            }
        }
        None
    }

    /// Refuses the eviction of a clone that is in use, and logs any other.
    fn admit_eviction(&self, job: &Job, change: &api::Change) -> Result<(), Error> {
        let map = self.deps.maps.current();
        for (ino, clone) in change.inodes() {
            if ino == self.own.root {
                check_unused(&map, self.own.subtree)?;
            }
            let end = clone.and_then(|clone| clone.clone_state.as_ref()?.end.as_ref());
            let name = end.map(|end| shown(&end.name)).unwrap_or_default();
            let subtree = shown(&map.path_of(self.own.subtree));
            pando_rpc::audit::log_eviction(&self.view.user_of(job), job.client.0, &subtree, &name);
        }
        Ok(())
    }

    /// Returns the answer to a list of the snapshots of the subtree's root.
    pub(super) fn list_snapshots(&self, reader: Reader) -> Io<Reply> {
        let Ownership { subtree, root, .. } = self.own;
        let (maps, now, is_full) = (self.deps.maps.clone(), self.now, self.deps.full_pgs.is_any_pool_full());
        Box::pin(async move {
            let mut list = ListSnapshotsResponse { ino: root.0, now, ..reader.list(subtree).await };
            snapshots::add_states(&mut list, &maps.current(), subtree, now, is_full);
            Ok(Reply::ListSnapshots(list))
        })
    }

    /// Returns the answer to a change of snapshots.
    pub(super) fn change_snapshots(&self, job: &Job, wanted: SnapshotChange) -> Io<Reply> {
        let SnapshotChange { dir, first_after_promotion, .. } = wanted;
        let deps = Rc::clone(&self.deps);
        let map = deps.maps.current();
        // R146: the snapshot of a mirror replaces an earlier one, which may be all that keeps the cluster full.
        let is_full = deps.full_pgs.is_any_pool_full() && !job.work.asks_for_reserve();
        let step = wanted.step(&map, self.own.subtree, is_full);
        let (changer, cutter, splitter) = (changer_for(job, &self.view), self.cutter(), self.splitter.clone());
        let turn = Rc::clone(&self.cuts.turn);
        Box::pin(async move {
            let mut answer = ChangeSnapshotResponse { ino: dir.0, ..ChangeSnapshotResponse::default() };
            match step? {
                ChangeStep::Nothing => {}
                ChangeStep::Make(change) => {
                    let _turn = turn.lock().await;
                    answer.created = match change {
                        Change::Present(_) => Some(info_of(&changer.present(&cutter, is_full).await?)),
                        Change::Hold(number) => {
                            Some(info_of(&changer.hold(&cutter, number, first_after_promotion, is_full).await?))
                        }
                        change => changer.run(&cutter, change).await?,
                    };
                }
                ChangeStep::Index(snapshot) => {
                    answer.is_indexed = deps.indexes.request_whole(&map, &snapshot).await?;
                    if !answer.is_indexed {
                        snapshots::check_progress(&map, &deps.full_pgs)?;
                    }
                }
                ChangeStep::Split => {
                    // The split ends this actor, and the client repeats its request.
                    splitter.split(dir).await?;
                    return Err(retry_now("the directory has become a subtree"));
                }
            }
            Ok(Reply::ChangeSnapshot(answer))
        })
    }
}

#[cfg(test)]
mod tests;
