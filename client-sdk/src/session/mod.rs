//! Session of a client with the cluster: request numbers, connections to ranks, open handles, routes.
//!
//! | file | contents |
//! |---|---|
//! | `call.rs` | one operation, from its request number to its result: retries, redirects |
//! | `targets.rs`, `routes.rs` | the way of a path through several subtrees; remembered routes |
//! | `snapshot_routes.rs`, `routed_read.rs` | the choice of a rank for a read in a snapshot, and that read (R107) |
//! | `handles.rs`, `reclaim.rs` | open handles, and their registration with new owners (R19) |
//! | `read_handle.rs` | handles for files that were opened under a lease (R33) |
//! | `succession.rs` | the session of an earlier process goes on (R139) |
//! | `connection.rs`, `outgoing.rs` | the stream to one rank, and the frames on it |
//! | `inline_limits.rs` | inline limits of directories |
//! | `window.rs` | request numbers (R9) |

mod call;
mod connection;
mod handles;
mod inline_limits;
mod outgoing;
mod read_handle;
mod reclaim;
mod routed_read;
mod routes;
mod snapshot_routes;
mod succession;
mod targets;
mod window;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_cluster_map::Subtree;
use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_mon_client::{Awaited, MapWatch, MonClient, Waiting};
use pando_osd_client::ObjectClient;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{CloseRequest, Operation, operation::Op};
use pando_proto::rights::Squash;
use pando_proto::{ClientId, Epoch, Error, Rank, Reason, SubtreeId};
use pando_rpc::{Clock, Net, Shutdown};
use parking_lot::Mutex;
use tokio::sync::Notify;

use call::Call;
pub(crate) use call::{CallResult, Destination};
use connection::{OpenStream, RankConnection, Reply};
use handles::{Handles, unknown_subtree_error};
use inline_limits::InlineLimits;
use outgoing::Message;
pub(crate) use read_handle::ReadHandle;
use routes::RouteCache;
use snapshot_routes::SnapshotRoutes;
pub(crate) use succession::EarlierSession;
use window::Window;

use crate::replace::Temporaries;

/// State of a session. All clones of a [`Client`](crate::Client) and all background tasks share it.
pub(crate) struct Session {
    /// The client id that the mon gave to this session. It is never used for another session.
    pub client: ClientId,
    /// The network that connections to ranks and OSDs use.
    pub net: Arc<dyn Net>,
    /// The clock that gives the modification times of written files.
    pub clock: Arc<dyn Clock>,
    /// The newest cluster map that this client has received.
    pub map: MapWatch,
    /// The client for object reads and writes. Its writes carry the id of this session (R22).
    pub objects: ObjectClient,
    /// The connection to the mons. It is `None` only in tests without a mon.
    pub mon: Option<MonClient>,
    /// The POSIX users as which the session may act (R75).
    pub squash: Squash,
    /// The signal that ends all background tasks of the session.
    pub shutdown: Shutdown,
    /// Inline limits of directories, as far as they are known.
    pub inline_limits: InlineLimits,
    /// The temporary files of replacements.
    pub temporaries: Temporaries,
    /// The disk cache, if the client has one.
    pub disk: Option<crate::disk::SessionDisk>,
    /// The facts that a later process needs, and the one that names this session.
    pub crash_records: CrashRecords,
    own_record: Stored<kinds::Session>,
    /// An earlier process has begun the session.
    pub is_continued: bool,
    /// The numbers of requests, handles, writes and lease streams are above this one.
    pub numbers_after: u64,
    /// The window of open request numbers. All ranks share it (R9).
    window: Arc<Window>,
    /// The connections to ranks. A connection is never removed.
    connections: Mutex<BTreeMap<Rank, Arc<RankConnection>>>,
    /// The open handles, and for each subtree whether its owner knows them (R19).
    handles: Mutex<Handles>,
    /// The routes that crossings have announced (R16).
    routes: RouteCache,
    /// The routes by which any rank answers reads in snapshots (R107).
    pub snapshot_routes: SnapshotRoutes,
    /// This signal wakes the task that starts reclaims. A rank sends it by a Welcome.
    reclaim_needed: Notify,
    /// Says whether the cache has an open file whose lease has run out, and that has no handle yet (R33).
    has_unprotected_files: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The number of the next handle. Handles are numbered by the client.
    next_handle: AtomicU64,
    /// This lock lets one call at a time announce to the mons that the session will open files.
    announce_lock: tokio::sync::Mutex<()>,
    /// The error with which a rank ended the session. Empty while the session lives.
    end_reason: OnceLock<Error>,
}

/// The owner of a subtree, with an open stream to its rank.
struct ConnectedOwner {
    /// The subtree that was asked for, or the subtree that it was merged into.
    subtree: SubtreeId,
    epoch: Epoch,
    rank: Rank,
    stream: OpenStream,
}

impl Session {
    pub fn new(
        client: ClientId,
        net: Arc<dyn Net>,
        clock: Arc<dyn Clock>,
        map: MapWatch,
        mon: Option<MonClient>,
        shutdown: Shutdown,
    ) -> Self {
        let (objects_net, objects_map) = (Arc::clone(&net), map.clone());
        let objects = match &mon {
            Some(mon) => {
                mon.report_links(client, shutdown.clone());
                ObjectClient::of_session(objects_net, objects_map, client, shutdown.clone(), mon.osd_links().clone())
            }
            None => ObjectClient::new(objects_net, objects_map, client, shutdown.clone()),
        };
        Self {
            client,
            objects,
            net,
            clock,
            map,
            squash: mon.as_ref().map(MonClient::squash).unwrap_or_default(),
            mon,
            shutdown,
            inline_limits: InlineLimits::default(),
            temporaries: Temporaries::default(),
            disk: None,
            crash_records: CrashRecords::default(),
            own_record: Stored::default(),
            is_continued: false,
            numbers_after: 0,
            window: Arc::new(Window::new()),
            connections: Mutex::default(),
            handles: Mutex::default(),
            routes: RouteCache::default(),
            snapshot_routes: SnapshotRoutes::default(),
            reclaim_needed: Notify::new(),
            has_unprotected_files: OnceLock::new(),
            next_handle: AtomicU64::new(1),
            announce_lock: tokio::sync::Mutex::default(),
            end_reason: OnceLock::new(),
        }
    }

    /// Returns the disk cache, if the session may use one now.
    pub fn disk(&self) -> Option<&crate::disk::SessionDisk> {
        if self.shutdown.is_stopping() { None } else { self.disk.as_ref() }
    }

    /// Runs one operation. Returns when its outcome is known or `limit` has passed.
    ///
    /// Each call of the SDK contains this future, some of them several times. The box keeps those futures small, and
    /// programs do not compile the retry loop again.
    pub fn run(
        self: &Arc<Self>,
        operation: Operation,
        to: Destination,
        limit: Duration,
    ) -> BoxFuture<'_, crate::Result<CallResult>> {
        Box::pin(async move {
            let mut call = Call::new(Arc::clone(self), operation, to).at_any_rank(limit);
            let outcome = tokio::time::timeout(limit, pando_rpc::waiting_for("a rank", call.run())).await;
            outcome.unwrap_or_else(|_| Err(call.timed_out(limit)))
        })
    }

    /// Runs one operation on an absolute path, and returns also the end of the path within its subtree.
    pub async fn run_and_locate(self: &Arc<Self>, op: Op, limit: Duration) -> crate::Result<(CallResult, Bytes)> {
        let mut call = Call::new(Arc::clone(self), Operation { op: Some(op) }, Destination::Path(ROOT_SUBTREE));
        let outcome = tokio::time::timeout(limit, call.run()).await;
        let result = outcome.unwrap_or_else(|_| Err(call.timed_out(limit)))?;
        Ok((result, call.path_in_subtree()))
    }

    /// Closes a handle without a size report. The request waits for the next request to the same rank, for a few
    /// milliseconds at most, so that both share a frame.
    ///
    /// There is no error to report. All data of the handle are durable, and the handle is closed also if its owner does
    /// not know it (R19). If the owner does not answer within `limit`, the handle stays open until the owner changes or
    /// the session ends.
    pub async fn close_handle(self: &Arc<Self>, close: CloseRequest, limit: Duration) {
        let handle = close.handle;
        let operation = Operation { op: Some(Op::Close(close)) };
        let mut call = Call::new(Arc::clone(self), operation, Destination::Handle(handle)).deferrable();
        let _ = tokio::time::timeout(limit, call.run()).await;
        self.forget_handle(handle);
    }

    /// Has a rank send `payload` back. The rank does nothing else, so the time is that of the transport.
    pub async fn echo(self: &Arc<Self>, payload: Bytes, limit: Duration) -> crate::Result<Bytes> {
        let echoing = async {
            let number = self.window.take().await;
            // The map is sorted, and the root subtree has the lowest id.
            let any = self.map.current().subtrees.keys().next().copied();
            let owner = self.connect_to_owner(any.unwrap_or(ROOT_SUBTREE)).await?;
            match owner.stream.pipe.call(number.id(), Message::Echo(payload)).await? {
                Reply::Echo(payload) => Ok(payload),
                Reply::Result(_) => Err(crate::Error::protocol("a result for an echo")),
            }
        };
        let outcome = tokio::time::timeout(limit, echoing).await;
        outcome.unwrap_or_else(|_| Err(crate::Error::timeout(limit, false, None)))
    }

    /// Tells the mons that a request waits for the owner of a subtree, until the result is dropped (R59).
    pub fn begin_wait(&self, subtree: SubtreeId) -> Option<Waiting> {
        self.mon.as_ref().map(|mon| mon.waits().begin(Awaited::Subtree(subtree)))
    }

    /// Returns the number for a new handle.
    pub fn new_handle(&self) -> u64 {
        self.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    /// Removes the mark `without_handles` from this session in the cluster map, before the session opens its first file
    /// (R19). While a session has the mark, new owners do not wait for its reclaims.
    ///
    /// Errors: the mons cannot be reached; the session is over.
    pub async fn announce_handles(&self, limit: Duration) -> Result<(), Error> {
        let announcing = async {
            let _one_at_a_time = self.announce_lock.lock().await;
            let map = self.map.current();
            let (Some(mon), Some(session)) = (&self.mon, map.sessions.get(&self.client)) else { return Ok(()) };
            if !session.without_handles {
                return Ok(());
            }
            let epoch = mon.announce_handles(self.client, session).await?;
            // Requests carry the epoch of this map, and ranks do not run them under an older map (R14).
            self.map.wait_for(epoch, limit).await.map(|_| ())
        };
        let timed_out = |_| Error::new(Reason::Unavailable, format!("the mons did not answer within {limit:?}"));
        tokio::time::timeout(limit, announcing).await.unwrap_or_else(|elapsed| Err(timed_out(elapsed)))
    }

    pub fn start_closing(&self, handle: u64) {
        self.handles.lock().start_closing(handle);
    }

    pub fn forget_handle(&self, handle: u64) {
        self.handles.lock().remove(handle);
    }

    /// Forgets a handle that `result` says is closed. Returns false if a reclaim has begun since the close was first
    /// sent. The reclaim may have opened the handle again, so the handle needs another close.
    pub fn forget_closed_handle(&self, handle: u64, result: &CallResult) -> bool {
        let mut handles = self.handles.lock();
        let subtree = handles.subtree_of(handle);
        let is_closed = subtree.is_ok_and(|subtree| result.first_send == (subtree, handles.last_round));
        if is_closed {
            handles.remove(handle);
        }
        is_closed
    }

    /// Returns true if the map says that a quota above the file of a handle is exceeded (R97).
    pub fn exceeds_quota(&self, handle: u64) -> bool {
        let map = self.map.current();
        let subtree = self.handles.lock().subtree_of(handle).ok().and_then(|subtree| map.successor(subtree));
        subtree.is_some_and(|subtree| map.quotas_over(subtree).any(|(_, above)| above.reached.is_exceeded))
    }

    /// Handles the Welcome of a rank. A new process of the rank does not know our handles, so it needs a reclaim.
    fn on_welcome(&self, rank: Rank, incarnation: u64) {
        if self.handles.lock().welcome(rank, incarnation) {
            self.reclaim_needed.notify_one();
        }
    }

    fn connection(self: &Arc<Self>, rank: Rank) -> Arc<RankConnection> {
        let mut connections = self.connections.lock();
        Arc::clone(connections.entry(rank).or_insert_with(|| RankConnection::start(Arc::clone(self), rank)))
    }

    /// Finds the owner of a subtree, and waits until there is a stream to its rank.
    ///
    /// Errors: Unavailable if the map has neither the subtree nor a subtree that it was merged into; NotOwner if the
    /// subtree gets another owner while this call waits; StaleSession if the session has ended.
    async fn connect_to_owner(self: &Arc<Self>, subtree: SubtreeId) -> Result<ConnectedOwner, Error> {
        if self.shutdown.is_stopping() {
            return Err(self.closed_error());
        }
        let map = self.map.current();
        let found = map.successor(subtree).and_then(|id| map.subtrees.get(&id).map(|found| (id, found)));
        let Some((id, Subtree { owner: rank, epoch, .. })) = found else {
            drop(map);
            self.wait_for_newer_map(Duration::from_millis(200)).await;
            return Err(unknown_subtree_error(subtree));
        };
        let (rank, epoch) = (*rank, *epoch);
        // The map may have an old epoch, and the rank may be about to restart. The connection handles both.
        let connection = self.connection(rank);
        let stream = tokio::select! {
            biased;
            stream = connection.stream() => stream?,
            // The rank may be gone for good.
            () = self.owner_changed(id, rank) => return Err(not_owner_error(rank)),
        };
        Ok(ConnectedOwner { subtree: id, epoch, rank, stream })
    }

    /// Waits until the map shows another owner of the subtree, or no such subtree.
    async fn owner_changed(&self, subtree: SubtreeId, rank: Rank) {
        let mut map = self.map.clone();
        while map.current().subtrees.get(&subtree).is_some_and(|subtree| subtree.owner == rank) {
            map.changed().await;
        }
    }

    /// Spawns the task that keeps a stream to every rank that owns a subtree, and that starts reclaims (R19). The
    /// streams stay open also without calls, because their keep-alives renew the session at the ranks.
    pub fn spawn_background(self: &Arc<Self>) {
        let session = Arc::clone(self);
        pando_rpc::spawn(async move {
            let mut map = session.map.clone();
            let maintain = async {
                loop {
                    let current = map.current();
                    // A rank keeps the stream of an ended session open, and only refuses its requests.
                    if current.session_has_ended(session.client) {
                        let message = "this session has expired or was evicted: connect again";
                        return session.end(Error::new(Reason::StaleSession, message));
                    }
                    for subtree in current.subtrees.values() {
                        if current.ranks.get(&subtree.owner).is_some_and(|rank| rank.up) {
                            session.connection(subtree.owner);
                        }
                    }
                    drop(current);
                    session.start_due_reclaims();
                    tokio::select! {
                        _ = map.changed() => {}
                        () = session.reclaim_needed.notified() => {}
                    }
                }
            };
            session.shutdown.run_until_stopped(maintain).await;
        });
    }

    /// Ends the session, because a rank or the map reports that the cluster ended it. All present and later calls fail.
    fn end(&self, error: Error) {
        let _ = self.end_reason.set(error);
        self.shutdown.stop();
    }

    fn closed_error(&self) -> Error {
        let closed = || Error::new(Reason::StaleSession, "the client is closed: connect again");
        self.end_reason.get().cloned().or_else(|| self.map.lost()).unwrap_or_else(closed)
    }

    /// Waits until there is a newer map, or until `limit` has passed.
    pub async fn wait_for_newer_map(&self, limit: Duration) {
        let mut map = self.map.clone();
        let known = map.current().epoch;
        // The first change that a clone reports may be the map that is known already.
        let newer = async { while map.changed().await.epoch <= known {} };
        let _ = tokio::time::timeout(limit, newer).await;
    }

    /// The reason why the owner of a subtree cannot be reached at the moment.
    fn connection_error(&self, subtree: SubtreeId) -> Option<Error> {
        let map = self.map.current();
        let Some(found) = map.successor(subtree).and_then(|id| map.subtrees.get(&id)) else {
            return Some(Error::new(Reason::Unavailable, format!("no MDS rank serves {subtree} yet")));
        };
        self.connections.lock().get(&found.owner).and_then(|connection| connection.last_error())
    }
}

fn not_owner_error(rank: Rank) -> Error {
    Error::new(Reason::NotOwner, format!("{rank} does not own the subtree any more"))
}
