//! State that all parts of one OSD share: its engine, its lease, and the tasks of its placement groups.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use pando_mon_client::{MapWatch, MonClient};
use pando_osd_core::Message;
use pando_proto::mon::DemoteMemberRequest;
use pando_proto::{Epoch, Error, OsdId, PgId, PoolId, Reason, Result};
use pando_rpc::{Lease, Shutdown};
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::Config;
use crate::activity::OsdActivity;
use crate::bucket::BucketState;
use crate::engine_io::EngineIo;
use crate::links::Links;
use crate::pg::{self, Client, Input, MapView, MemoryPermit};
use crate::space::Space;
use crate::sync_pacer::SyncPacer;
use crate::wire;

/// Memory for requests without an answer, in units of 1 KiB.
pub(crate) const REQUEST_MEMORY_KIB: usize = 256 << 10;

/// One OSD.
pub struct Osd {
    /// The counters for metrics and heartbeats.
    pub activity: Arc<OsdActivity>,
    /// The id of this OSD.
    pub me: OsdId,
    /// The configuration with which the OSD was started.
    pub config: Config,
    /// The engine on the own disk.
    pub disk: EngineIo,
    /// The switch of that engine, which follows the setting `compression`.
    pub compression: crate::engine::Compression,
    /// The bucket of the shared placement groups if it works, or else its problem.
    pub bucket: watch::Sender<BucketState>,
    /// The bucket does not even answer reads, or the map names another one.
    pub has_bucket_outage: AtomicBool,
    /// The bucket refused writes for lack of space at the last report.
    pub is_bucket_full: AtomicBool,
    /// The bytes that each shared placement group of this OSD takes in the bucket.
    pub bucket_bytes: DashMap<PgId, u64, FxBuildHasher>,
    /// The errors of placement groups whose database cannot be opened or uploaded, for `pando status`.
    pub bucket_problems: DashMap<PgId, String, FxBuildHasher>,
    /// The free places for placement groups that are copied to the bucket.
    pub uploads: Arc<Semaphore>,
    /// The lease from the mon. Without it, the OSD answers no clients (R13).
    pub lease: Arc<Lease>,
    /// The placement groups that have shown damage.
    pub suspects: crate::suspects::Suspects,
    /// The pauses of syncs that are not urgent.
    pub sync_pacer: SyncPacer,
    /// The space of the disk.
    pub space: Arc<Space>,
    /// The newest map that has arrived.
    pub map: MapWatch,
    /// The client of the mons.
    pub mon: MonClient,
    /// The streams to and from other OSDs.
    pub links: Links,
    /// The signal to stop.
    pub shutdown: Shutdown,
    /// The runtime of the placement groups. A call may run on another one (R134).
    pub runtime: tokio::runtime::Handle,

    /// The free memory for requests, in units of 1 KiB.
    pub request_memory: Arc<Semaphore>,
    /// The error that has stopped the OSD.
    pub failure: Arc<OnceLock<Error>>,
    /// The inputs of the placement groups' tasks. Every request and message looks here, from all threads.
    pub pgs: DashMap<PgId, mpsc::Sender<Input>, FxBuildHasher>,
    /// The newest map that was given to the placement groups.
    pub view: Mutex<Arc<MapView>>,
}

impl Osd {
    /// Stops the OSD at once, because its disk or engine is not reliable any more.
    pub(crate) fn fail(&self, error: Error) {
        if self.shutdown.is_stopping() {
            return;
        }
        self.lease.give_up();
        tracing::error!(%error, osd = %self.me, "this OSD stops");
        let _ = self.failure.set(error);
        self.shutdown.stop();
    }

    /// Returns whether requests that need space are refused (I9). Accepted writes that wait for the disk count as
    /// stored.
    pub(crate) fn is_full(&self) -> bool {
        self.disk.commits.is_full() || self.space.is_full(self.disk.commits.accepted_bytes())
    }

    /// Reserves memory for requests of this size.
    pub(crate) fn reserve_memory(&self, bytes: usize) -> Result<MemoryPermit> {
        // Requests are smaller than 4 TiB.
        let units = u32::try_from(bytes / 1024 + 1).unwrap_or(u32::MAX);
        Arc::clone(&self.request_memory)
            .try_acquire_many_owned(units)
            .map(Arc::new)
            .map_err(|_| Error::new(Reason::Overloaded, "this OSD has too much to do: try again"))
    }

    /// Returns the newest map that was given to the placement groups.
    pub(crate) fn view(&self) -> Arc<MapView> {
        Arc::clone(&self.view.lock())
    }

    fn sender(&self, pg: PgId) -> Option<mpsc::Sender<Input>> {
        self.pgs.get(&pg).map(|sender| sender.clone())
    }

    pub(crate) fn senders(&self) -> Vec<mpsc::Sender<Input>> {
        let mut senders: Vec<_> = self.pgs.iter().map(|entry| (*entry.key(), entry.value().clone())).collect();
        // The order is the same in every run of the simulator.
        senders.sort_unstable_by_key(|(pg, _)| *pg);
        senders.into_iter().map(|(_, sender)| sender).collect()
    }

    /// Returns the inputs of a placement group's task, which is started if necessary. `None` means that the map has no
    /// such group.
    pub(crate) fn open(self: &Arc<Self>, pg: PgId) -> Option<mpsc::Sender<Input>> {
        if let Some(sender) = self.sender(pg) {
            return Some(sender);
        }
        let view = self.view();
        if !view.map.pgs.contains_key(&pg) {
            return None;
        }
        let sender = self.pgs.entry(pg).or_insert_with(|| pg::spawn(self, pg, view)).clone();
        Some(sender)
    }

    /// Starts the tasks of new placement groups, and sends the map to all tasks.
    pub(crate) async fn map_changed(self: &Arc<Self>, view: Arc<MapView>) {
        self.compression.set(view.map.compresses());
        *self.view.lock() = Arc::clone(&view);
        for pg in view.map.pgs_of_osd(self.me) {
            self.open(pg);
        }
        for sender in self.senders() {
            let _ = sender.send(Input::Map(Arc::clone(&view))).await;
        }
    }

    /// Tells the placement groups of which this OSD is the primary to remove unreachable members, or to make another
    /// member the primary.
    pub(crate) async fn change_members(&self, members: Vec<DemoteMemberRequest>) {
        for member in members {
            let pg = PgId { pool: PoolId(member.pool), index: member.index };
            if let Some(sender) = self.sender(pg) {
                let input = match member.next_primary {
                    0 => Input::Remove(OsdId(member.osd_id), member.config),
                    next => Input::HandOver(OsdId(next), member.config),
                };
                let _ = sender.send(input).await;
            }
        }
    }

    /// Sends requests of clients to their placement group.
    pub(crate) async fn dispatch(self: &Arc<Self>, pg: PgId, requests: Vec<Client>) {
        for request in &requests {
            self.activity.count_request(request.call.name());
        }
        let Some(sender) = self.sender(pg) else {
            let newest = requests.iter().map(|request| request.map_epoch).max().unwrap_or_default();
            let view = self.view();
            if newest > view.map.epoch {
                // The placement group may be in the next map (R14).
                self.runtime.spawn(Arc::clone(self).dispatch_later(pg, requests, newest));
            } else {
                self.refuse(pg, requests);
            }
            return;
        };
        if let Err(mpsc::error::SendError(Input::Requests(requests))) = sender.send(Input::Requests(requests)).await {
            for request in requests {
                request.responder.answer(Err(Error::new(Reason::Unavailable, "this OSD is stopping")));
            }
        }
    }

    async fn dispatch_later(self: Arc<Self>, pg: PgId, requests: Vec<Client>, epoch: Epoch) {
        let limit = std::time::Duration::from_secs(3);
        let _ = self.map.wait_for(epoch, limit).await;
        let is_here = self.map.current().pgs.get(&pg).is_some_and(|found| found.members.contains(&self.me));
        if is_here && let Some(sender) = self.open(pg) {
            let _ = sender.send(Input::Requests(requests)).await;
        } else {
            self.refuse(pg, requests);
        }
    }

    pub(crate) fn refuse(&self, pg: PgId, requests: Vec<Client>) {
        let view = self.view();
        let error = if view.map.pgs.contains_key(&pg) {
            let message = format!("placement group {pg} is not on this OSD");
            Error::new(Reason::NotOwner, message).with_epoch(view.map.epoch.0)
        } else {
            Error::new(Reason::UnknownId, format!("the map knows no placement group {pg}"))
        };
        for request in requests {
            request.responder.answer(Err(error.clone()));
        }
    }

    /// Sends a message of another OSD to its placement group.
    pub(crate) async fn deliver(self: &Arc<Self>, pg: PgId, from: OsdId, message: Message) {
        if let Some(sender) = self.open(pg) {
            let _ = sender.send(Input::Message(from, message)).await;
        }
    }

    /// Sends a message to another OSD. Messages of a primary use the stream that this OSD has opened, answers use that
    /// of the other OSD.
    pub(crate) fn send(self: &Arc<Self>, pg: PgId, to: OsdId, message: Message) {
        let forward = message.body.is_from_primary();
        let message = wire::to_proto(pg, self.me, to, message);
        if forward {
            self.links.send(self, to, message);
        } else {
            self.links.answer(to, message);
        }
    }
}
