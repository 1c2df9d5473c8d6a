//! The reads that follow a route into a snapshot, which any rank answers (R107).
//!
//! They pass no actor, so they count for the load of the rank, and not for that of a subtree. A rank that has a doubt, or
//! no room for a read, sends the client to the owner.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::{PathRead, ask_owner, check_route, for_client};
use pando_proto::access::ANONYMOUS;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Operation, OperationResult, Request};
use pando_proto::rights::Right;
use pando_proto::{ClientId, Error, SubtreeId};
use prost::Message as _;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Reader;
use crate::permit::Permit;
use crate::registry::SubtreeRegistry;
use crate::results::error_result;
use crate::session::{Connection, WINDOW};
use crate::subtree::ActorDeps;
use crate::trace::{Cause, Stopwatch, Trace};

/// The reads that a rank has accepted and not answered, and those of one session (I8).
const MAX_OPEN_READS: usize = 4 * WINDOW;
const MAX_OPEN_READS_PER_SESSION: usize = WINDOW / 2;
/// The reads that fetch records at the same time (I8).
const MAX_RUNNING_READS: usize = 32;
/// Listings of trees may wait for an index, and so have a limit of their own.
const MAX_RUNNING_LISTINGS: usize = 8;

/// One request.
struct RoutedRead {
    connection: Arc<Connection>,
    id: u64,
    operation: Operation,
    route_version: u64,
    stopwatch: Stopwatch,
}

impl RoutedRead {
    fn reply(&self, result: OperationResult) {
        let bytes = result.encoded_len();
        self.connection.reply(self.id, result, bytes);
    }

    fn refuse(&self) {
        self.reply(error_result(&ask_owner()));
    }
}

/// The queue from the streams of the sessions to [`serve_routed_reads`].
#[derive(Default)]
pub(crate) struct RoutedReads(OnceLock<mpsc::Sender<RoutedRead>>);

impl RoutedReads {
    /// Queues a request, or refuses it.
    pub fn submit(&self, connection: &Arc<Connection>, request: Request, stopwatch: Stopwatch) {
        let read = RoutedRead {
            connection: Arc::clone(connection),
            id: request.id,
            operation: request.operation.unwrap_or_default(),
            route_version: request.route,
            stopwatch,
        };
        match self.0.get() {
            Some(sender) => sender.try_send(read).unwrap_or_else(|unsent| unsent.into_inner().refuse()),
            None => read.refuse(),
        }
    }
}

/// Answers the reads in the queue of a rank, until the future is dropped.
pub(crate) async fn serve_routed_reads(registry: Arc<SubtreeRegistry>, deps: Rc<ActorDeps>) {
    let (sender, mut queue) = mpsc::channel(MAX_OPEN_READS);
    registry.routed_reads.0.get_or_init(|| sender);
    let server = Rc::new(Server {
        deps,
        read_turns: Semaphore::new(MAX_RUNNING_READS),
        listing_turns: Semaphore::new(MAX_RUNNING_LISTINGS),
    });
    let mut tasks = JoinSet::new();
    let mut open_by_session = BTreeMap::<ClientId, usize>::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = tasks.join_next() => {
                let Ok(client) = ended else { return registry.fail("a read in a snapshot has panicked".to_owned()) };
                if let Some(open @ 2..) = open_by_session.remove(&client) {
                    open_by_session.insert(client, open - 1);
                }
            }
            Some(read) = queue.recv() => {
                let client = read.connection.client;
                let open = open_by_session.get(&client).copied().unwrap_or(0);
                if tasks.len() >= MAX_OPEN_READS || open >= MAX_OPEN_READS_PER_SESSION {
                    read.refuse();
                    continue;
                }
                open_by_session.insert(client, open + 1);
                let server = Rc::clone(&server);
                tasks.spawn_local(async move {
                    server.serve(read).await;
                    client
                });
            }
        }
    }
}

/// The state that all reads share.
struct Server {
    deps: Rc<ActorDeps>,
    read_turns: Semaphore,
    listing_turns: Semaphore,
}

impl Server {
    async fn serve(&self, mut read: RoutedRead) {
        let deps = &self.deps;
        let is_listing = matches!(read.operation.op, Some(Op::ListTree(_)));
        let turns = if is_listing { &self.listing_turns } else { &self.read_turns };
        let _turn = turns.acquire().await;
        if read.connection.is_closed() || read.connection.is_congested() {
            return read.refuse();
        }
        read.stopwatch.switch(Cause::Fetch, deps.clock.boottime());
        let outcome = self.answer(&read).await;

        // R13: a change of permissions, a removal and the sweep wait for this rank's map only while it has a lease.
        let map = deps.maps.current();
        let subtree = match check_route(&map, &read.operation, read.route_version) {
            Ok(snapshot) if deps.lease.is_valid() => SubtreeId(snapshot.subtree),
            Ok(_) => return read.refuse(),
            Err(error) => return read.reply(error_result(&error)),
        };
        let result = match outcome.map_err(for_client) {
            Ok(reply) => OperationResult { result: Some(reply) },
            Err(error) if error.is_retryable() => return read.reply(error_result(&error)),
            Err(error) => error_result(&error),
        };
        let trace = Trace::of_operation(read.connection.client, read.stopwatch, &read.operation, &result);
        let mut activity = deps.loads.activity.lock();
        activity.count_request(subtree, &trace, &map, deps.clock.boottime());
        activity.shared_snapshot_reads.inc();
        read.reply(result);
    }

    async fn answer(&self, read: &RoutedRead) -> Result<Reply, Error> {
        let deps = &self.deps;
        let map = deps.maps.current();
        let (path, subtree) = PathRead::by_route(&read.operation, read.route_version, Arc::clone(&map))?;
        let reader = Reader {
            backends: deps.backends.clone(),
            maps: deps.maps.clone(),
            cache: Rc::clone(&deps.shown),
            permit: checked_permit(&map, read, subtree)?,
            // R108: the snapshot is open in this map, so its objects outlast the token.
            token: map.epoch,
        };
        match &read.operation.op {
            Some(Op::ListTree(request)) => reader.list_tree(deps, path, request.awaits_index).await,
            _ => reader.answer(path).await,
        }
    }
}

/// Checks the session and its rights (R74, R75). Returns its permit, unless it may do everything.
fn checked_permit(map: &Arc<ClusterMap>, read: &RoutedRead, subtree: SubtreeId) -> Result<Option<Rc<Permit>>, Error> {
    let client = read.connection.client;
    let identity = &map.sessions.get(&client).ok_or_else(ask_owner)?.identity;
    let Some(user) = map.limits_of(identity) else { return Ok(None) };
    let name = if identity.is_empty() { ANONYMOUS } else { identity };
    let permit = Permit::new(name, client, user, Arc::clone(map), subtree);
    if permit.right() < Right::Read {
        return Err(ask_owner());
    }
    permit.check_caller(&read.operation)?;
    Ok(Some(Rc::new(permit)))
}
