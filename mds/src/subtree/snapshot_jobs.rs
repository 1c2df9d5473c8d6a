//! Operations that need the snapshots in the map, or their records in the pool (R105 to R107, R109).
//!
//! The namespace finds the directory, and checks the permissions. A task does the rest, before or after that.

use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::Feature;
use pando_mds_core::api::Done;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{ChangeSnapshotResponse, ListSnapshotsResponse, Operation};
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::{ClientId, Errno, Error, Ino, Reason};

use super::actor::Subtree;
use super::effects::split_directory;
use super::errors::RETRY_IMMEDIATELY;
use super::job::{Job, Prepared, Work};
use super::messages::Event;
use crate::snapshots::{self, Changer, Cutter, Reader};

fn op_of(job: &Job) -> Option<&Op> {
    if let Work::Operation(Operation { op }) = &job.work { op.as_ref() } else { None }
}

impl Subtree {
    fn reader_for(&self, job: &Job) -> Reader {
        Reader {
            backends: self.backends.clone(),
            maps: self.maps.clone(),
            cache: Rc::clone(&self.shown),
            permit: job.permit.clone(),
            token: self.token(),
        }
    }

    fn cutter(&self) -> Cutter {
        Cutter { backends: self.backends.clone(), maps: self.maps.clone(), clock: Arc::clone(&self.clock) }
    }

    fn check_supported(&self) -> Result<(), Error> {
        let text = "snapshots need all daemons to be updated: `pando status` names the older ones";
        let is_supported = self.maps.current().supports(Feature::Snapshots);
        if is_supported { Ok(()) } else { Err(Error::explained(Errno::EOPNOTSUPP, text.to_owned())) }
    }

    /// Reads the content that an operation is going to share. Returns the job if it may run.
    pub(super) fn read_source_first(&mut self, job: Job) -> Option<Job> {
        let Work::Operation(operation @ Operation { op: Some(op @ (Op::CloneTree(_) | Op::Borrow(_))) }) = &job.work
        else {
            return Some(job);
        };
        // R108: the sweep relies on the map of this actor, at the moment of the change.
        let checked = match &job.prepared {
            Some(Prepared::Source(_, number)) if self.map.open_snapshot(*number).is_none() => Err(snapshots::removed()),
            Some(Prepared::Lent(_, epoch)) if *epoch < self.map.oldest_token() => Err(Error::posix(Errno::EOPNOTSUPP)),
            Some(_) => return Some(job),
            None => job.permit.as_ref().map_or(Ok(()), |permit| permit.check_caller(operation)),
        };
        if let Err(error) = checked {
            self.fail(job, error);
            return None;
        }
        let reader = self.reader_for(&job);
        let op = op.clone();
        let client = job.client;
        let own = self.own.subtree;
        let permits = Arc::clone(&self.pool_reads.permits);
        self.prepare(job, async move {
            let _permit = permits.acquire().await;
            match op {
                Op::CloneTree(request) => reader.source_of(&request, own).await.map(|it| Prepared::Source(it.0, it.1)),
                Op::Borrow(request) => reader.lent_to(client, &request).await.map(|it| Prepared::Lent(it.0, it.1)),
                _ => Ok(Prepared::Fenced),
            }
        });
        None
    }

    fn prepare(&mut self, job: Job, preparing: impl Future<Output = Result<Prepared, Error>> + 'static) {
        if let Some(id) = self.park_for_task(job) {
            self.spawn(async move { Event::Prepared(id, preparing.await) });
        }
    }

    pub(super) fn job_prepared(&mut self, job: u64, prepared: Result<Prepared, Error>) {
        let Some(job) = self.jobs.resume(job) else { return };
        self.use_newest_map();
        match prepared {
            Ok(prepared) => self.jobs.push(Job { prepared: Some(prepared), ..job }),
            Err(error) => self.fail(job, error),
        }
    }

    /// Begins the work that a decided operation still needs. Returns the job if there is none.
    pub(super) fn use_snapshots_for(&mut self, job: Job, done: &Done) -> Option<Job> {
        let Some(op) = op_of(&job) else { return Some(job) };
        let reads = done.reads.clone();
        match (op, done.result.as_ref().ok().and_then(|result| result.result.as_ref())) {
            (_, None) => {
                let Some(read) = self.namespace.snapshot_read(op, &self.maps.current()) else { return Some(job) };
                let reader = self.reader_for(&job);
                let permits = Arc::clone(&self.pool_reads.permits);
                self.answer_later(job, reads, async move {
                    let _permit = permits.acquire().await;
                    reader.answer(read).await
                });
            }
            (_, Some(Reply::ListSnapshots(found))) if Ino(found.ino) == self.own.root => {
                let listing = self.reader_for(&job).list(self.own.subtree);
                let ino = found.ino;
                let maps = self.maps.clone();
                let subtree = self.own.subtree;
                let now = self.now;
                let is_full = !self.full_pgs.is_empty();
                self.answer_later(job, reads, async move {
                    let mut list = ListSnapshotsResponse { ino, ..listing.await };
                    snapshots::add_states(&mut list, &maps.current(), subtree, now, is_full);
                    Ok(Reply::ListSnapshots(list))
                });
            }
            (Op::ChangeSnapshot(request), Some(Reply::ChangeSnapshot(found))) => {
                let change = request.change.clone();
                self.change_snapshots(job, change, Ino(found.ino), done);
            }
            (_, Some(Reply::Lend(_))) if job.prepared.is_none() => {
                // A write whose call has failed may still arrive, and would change both files.
                let writers = self.writers.sessions(&self.map, true);
                let starts_sweep = self.map.snapshots.is_none();
                let checked = self.check_supported().and(self.check_no_unfenced_writer(true));
                let cutter = self.cutter();
                self.prepare(job, async move {
                    let fencing = async {
                        checked?;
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

    fn change_snapshots(&mut self, job: Job, change: Option<Change>, dir: Ino, done: &Done) {
        let is_creation = matches!(change, Some(Change::Create(_)));
        let checked = self.check_supported().and_then(|()| snapshots::check_change(change, job.client != ClientId(0)));
        let change = match checked {
            // I9: with a snapshot, no deletion in the directory would free space.
            Ok(_) if is_creation && !self.full_pgs.is_empty() => {
                return self.fail(job, Error::new(Reason::NoSpace, snapshots::FULL));
            }
            Ok(change) => change,
            Err(error) => return self.fail(job, error),
        };
        let reads = done.reads.clone();
        let answer = move |created| Reply::ChangeSnapshot(ChangeSnapshotResponse { ino: dir.0, created });
        if dir == self.own.root {
            let author = self.user_of(&job);
            let changer =
                Changer { subtree: self.own.subtree, root: dir, client: job.client, request: job.request, author };
            let cutter = self.cutter();
            let turn = Rc::clone(&self.cuts.turn);
            return self.answer_later(job, reads, async move {
                let _turn = turn.lock().await;
                changer.run(&cutter, change).await.map(answer)
            });
        }
        match change {
            Change::Remove(name) => return self.fail_when_durable(job, snapshots::unknown(name.as_bytes()), reads),
            Change::Schedule(schedule) if schedule.every_seconds == 0 => {
                return self.answer_later(job, reads, async move { Ok(answer(None)) });
            }
            Change::Create(_) | Change::Schedule(_) => {}
        }
        if let Err(error) = self.maps.current().check_snapshot_root(self.own.subtree, true) {
            return self.fail_when_durable(job, error, reads);
        }
        // The split ends this actor, and the client repeats its request.
        let control = self.control.clone();
        let maps = self.maps.clone();
        let backends = self.backends.clone();
        self.answer_later(job, reads, async move {
            split_directory(control, &maps, &backends, dir).await?;
            Err(Error::new(Reason::Unavailable, "the directory has become a subtree").retry_after(RETRY_IMMEDIATELY))
        });
    }
}
