//! Test rank on the loopback interface, and clients that use its streams.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use pando_cluster_map::{ClusterMap, Pool, RankInfo, Session, Subtree};
use pando_mds::backends::Backends;
use pando_mds::load::Loads;
use pando_mds::{Handle, RankDeps, serve};
use pando_mon_client::MapWatch;
use pando_proto::ids::{DATA_POOL, METADATA_POOL, ROOT_SUBTREE};
use pando_proto::mds::client_frame::Frame as Up;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::server_frame::Frame as Down;
use pando_proto::mds::session_service_client::SessionServiceClient;
use pando_proto::mds::{self, ClientFrame, Hello, Operation, Request, Requests, ServerFrame, Target, Welcome};
use pando_proto::{ClientId, Epoch, Error, Ino, Rank, Reason, SubtreeId};
use pando_rpc::{Env, Lease};
use pando_test_support::wait::{wait_until_async, within};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::fake::{FakeMons, FakeObjects, FakePeers, FakeRecords};

/// Runs a test on the kind of runtime that a rank needs.
#[track_caller]
pub fn run(test: impl Future<Output = ()>) {
    run_boxed(Box::pin(within(test)));
}

/// The part of [`run`] that is compiled only once.
fn run_boxed(test: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

/// State that survives a crash of the rank.
#[derive(Clone, Default)]
pub struct World {
    pub records: FakeRecords,
    pub objects: FakeObjects,
    pub mons: FakeMons,
    pub peers: FakePeers,
    pub inline_limit: Option<u64>,
    /// A change of the map with which each rank starts.
    pub first_change: Option<fn(&mut ClusterMap)>,
}

pub struct TestRank {
    pub handle: Handle,
    pub map: watch::Sender<Arc<ClusterMap>>,
    pub lease: Arc<Lease>,
    pub loads: Arc<Loads>,
    env: Env,
    address: SocketAddr,
}

/// Returns a map in which rank 0 owns the root subtree, and clients 1 to 9 have sessions.
fn map(world: &World, generation: u64) -> ClusterMap {
    let pool = |name: &str| Pool { name: name.to_owned(), size: 1, min_size: 1, pg_count: 8 };
    let owner = Subtree {
        root: Ino::ROOT,
        parent: None,
        owner: Rank(0),
        epoch: Epoch(generation),
        path_hint: vec![],
        move_id: 0,
        ..Default::default()
    };
    let rank =
        RankInfo { address: String::new(), up: true, incarnation: generation, boot_id: vec![], ..Default::default() };
    let settings = world.inline_limit.map(|limit| ("inline_limit".to_owned(), limit.to_string()));
    ClusterMap {
        cluster_id: [7; 16],
        epoch: Epoch(100 * generation),
        pools: BTreeMap::from([(METADATA_POOL, pool("metadata")), (DATA_POOL, pool("data"))]),
        ranks: [(Rank(0), rank)].into(),
        subtrees: [(ROOT_SUBTREE, owner)].into(),
        sessions: (1..10).map(|client| (ClientId(client), Session::default())).collect(),
        next_client_id: 10,
        settings: settings.into_iter().collect(),
        ..ClusterMap::default()
    }
}

pub fn change(map: &watch::Sender<Arc<ClusterMap>>, change: impl FnOnce(&mut ClusterMap)) {
    map.send_modify(|map| {
        let mut next = ClusterMap::clone(map);
        change(&mut next);
        next.epoch = Epoch(next.epoch.0 + 1);
        *map = Arc::new(next);
    });
}

impl TestRank {
    /// Starts process number `generation` of the rank.
    pub async fn start(world: &World, generation: u64, cache_bytes: u64) -> Self {
        let env = Env::system();
        let mut first_map = map(world, generation);
        world.first_change.inspect(|change| change(&mut first_map));
        let (watch, map) = MapWatch::fixed(Arc::new(first_map));
        let lease = Arc::new(Lease::new(Arc::clone(&env.clock)));
        lease.renew(env.clock.boottime(), Duration::from_secs(3600));
        let backends = Backends {
            records: Rc::new(world.records.clone()),
            objects: Rc::new(world.objects.clone()),
            mons: Rc::new(world.mons.clone()),
            peers: Rc::new(world.peers.clone()),
        };
        let loads = Arc::new(Loads::new(Arc::clone(&env.clock), None));
        let deps = RankDeps {
            rank: Rank(0),
            incarnation: generation,
            map: watch,
            lease: Arc::clone(&lease),
            backends,
            cache_bytes,
            loads: Arc::clone(&loads),
        };
        let listener = pando_rpc::bind(&env.net, SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        *world.mons.map.borrow_mut() = Some(map.clone());
        let handle = serve(deps, listener, env.clone()).await;
        let address = handle.address();
        Self { handle, map, lease, loads, env, address }
    }

    /// Stops the process. Running operations are lost.
    pub async fn stop(self) {
        self.env.shutdown.stop();
        self.handle.join().await;
    }

    pub fn change_map(&self, what: impl FnOnce(&mut ClusterMap)) {
        change(&self.map, what);
    }

    pub async fn connect(&self, client: u64) -> Client {
        Client::open(self, client).await.unwrap()
    }

    pub async fn channel(&self) -> tonic::transport::Channel {
        pando_rpc::channel(&self.env.net, &self.address.to_string()).unwrap()
    }
}

/// One stream of a session.
pub struct Client {
    up: mpsc::Sender<ClientFrame>,
    down: tonic::Streaming<ServerFrame>,
    pub welcome: Welcome,
    next: u64,
    pub lowest: u64,
    ready: BTreeMap<u64, Reply>,
    others: Vec<Down>,
    /// Epoch of the root subtree that the client knows.
    subtree_epoch: u64,
    /// Route version of second targets, and the subtree to which the route leads (R16).
    pub second_route: (u64, SubtreeId),
}

impl Client {
    pub async fn open(rank: &TestRank, client: u64) -> Result<Self, Error> {
        let (up, frames) = mpsc::channel(64);
        let hello = Hello { cluster_id: Bytes::copy_from_slice(&[7; 16]), client_id: client, map_epoch: 0 };
        up.send(ClientFrame { frame: Some(Up::Hello(hello)) }).await.unwrap();
        let mut service = SessionServiceClient::new(rank.channel().await);
        let mut down = service.stream(ReceiverStream::new(frames)).await?.into_inner();
        let Some(ServerFrame { frame: Some(Down::Welcome(welcome)) }) = down.message().await? else {
            panic!("no welcome");
        };
        // Request numbers continue to rise when a session connects to the next process of the rank.
        let next = welcome.incarnation * 400;
        let subtree_epoch = rank.map.borrow().root_subtree().map_or(0, |root| root.epoch.0);
        let (ready, others) = (BTreeMap::new(), Vec::new());
        Ok(Self { up, down, welcome, next, lowest: 0, ready, others, subtree_epoch, second_route: (0, SubtreeId(0)) })
    }

    /// Takes the epoch of the root subtree from the rank's map.
    pub fn learn(&mut self, rank: &TestRank) {
        self.subtree_epoch = rank.map.borrow().root_subtree().map_or(0, |root| root.epoch.0);
    }

    /// Sends operations in one frame. Returns their request numbers.
    pub async fn send(&mut self, operations: Vec<Op>) -> Vec<u64> {
        let ids: Vec<u64> = (self.next..).take(operations.len()).collect();
        self.next += operations.len() as u64;
        let requests = ids.iter().zip(operations).map(|(id, op)| self.request(*id, op, false)).collect();
        self.frame(requests).await;
        ids
    }

    /// Sends an operation to another subtree than the root subtree.
    pub async fn send_to(&mut self, subtree: SubtreeId, op: Op) -> u64 {
        let id = self.next;
        self.next += 1;
        let request = Request { subtree: subtree.0, subtree_epoch: 1, ..self.request(id, op, false) };
        self.frame(vec![request]).await;
        id
    }

    /// Sends an attempt that names this subtree and epoch.
    pub async fn send_for(&mut self, (to_subtree, to_epoch): (u64, u64), op: Op) -> u64 {
        let id = self.next;
        self.next += 1;
        self.frame(vec![Request { to_subtree, to_epoch, ..self.request(id, op, false) }]).await;
        id
    }

    /// Continues with this request number.
    pub fn skip_to(&mut self, next: u64) {
        self.next = self.next.max(next);
    }

    /// Waits until the rank ends the stream.
    pub async fn ended(&mut self) -> bool {
        while let Ok(Some(frame)) = self.down.message().await {
            self.keep(frame);
        }
        true
    }

    /// Sends a request and a copy of it in one frame.
    pub async fn send_twice(&mut self, op: Op) -> u64 {
        let id = self.next;
        self.next += 1;
        self.frame(vec![self.request(id, op.clone(), false), self.request(id, op, true)]).await;
        id
    }

    /// Repeats the request with this number.
    pub async fn repeat(&mut self, id: u64, op: Op) {
        self.next = self.next.max(id + 1);
        self.frame(vec![self.request(id, op, true)]).await;
    }

    async fn frame(&mut self, requests: Vec<Request>) {
        // As in real clients, the unanswered requests stay within the window (R9).
        let lowest_unanswered = self.lowest.max(self.next.saturating_sub(1000));
        let requests = Requests { lowest_unanswered, map_epoch: 0, requests };
        self.up.send(ClientFrame { frame: Some(Up::Requests(requests)) }).await.unwrap();
    }

    pub async fn raw(&mut self, frame: Up) {
        self.up.send(ClientFrame { frame: Some(frame) }).await.unwrap();
    }

    /// Returns the next frame.
    pub async fn next_frame(&mut self) -> Result<Option<Down>, Error> {
        Ok(self.down.message().await?.and_then(|frame| frame.frame))
    }

    pub async fn reply(&mut self, id: u64) -> Reply {
        loop {
            if let Some(reply) = self.ready.remove(&id) {
                return reply;
            }
            let frame = self.down.message().await.expect("the stream works").expect("the stream goes on");
            self.keep(frame);
        }
    }

    /// Returns both replies to a request that was sent twice.
    pub async fn two_replies(&mut self, id: u64) -> (Reply, Reply) {
        let mut replies = Vec::new();
        while replies.len() < 2 {
            let frame = self.down.message().await.expect("the stream works").expect("the stream goes on");
            if let Some(Down::Replies(frame)) = frame.frame {
                let ours = frame.replies.into_iter().filter(|reply| reply.id == id);
                replies.extend(ours.map(|reply| reply.result.unwrap().result.unwrap()));
            }
        }
        let second = replies.remove(1);
        (replies.remove(0), second)
    }

    /// Returns the frames without replies that arrived while the client waited for replies.
    pub fn others(&mut self) -> Vec<Down> {
        std::mem::take(&mut self.others)
    }

    fn keep(&mut self, frame: ServerFrame) {
        match frame.frame {
            Some(Down::Replies(replies)) => {
                for reply in replies.replies {
                    let before = self.ready.insert(reply.id, reply.result.unwrap().result.unwrap());
                    assert!(before.is_none(), "request {} is answered twice", reply.id);
                }
            }
            other => self.others.extend(other),
        }
    }

    /// Returns true if a request has no reply after three round trips of an echo.
    pub async fn is_unanswered(&mut self, id: u64) -> bool {
        for _ in 0..3 {
            let echo = mds::Echo { items: vec![mds::EchoItem { id: 1, payload: Bytes::new() }] };
            self.raw(Up::Echo(echo)).await;
            loop {
                let frame = self.down.message().await.unwrap().unwrap();
                if matches!(frame.frame, Some(Down::Echo(_))) {
                    break;
                }
                self.keep(frame);
            }
        }
        !self.ready.contains_key(&id)
    }

    fn request(&self, id: u64, op: Op, retry: bool) -> Request {
        Request {
            id,
            subtree: 1,
            subtree_epoch: self.subtree_epoch,
            retry,
            operation: Some(Operation { op: Some(op) }),
            second_route: self.second_route.0,
            second_subtree: self.second_route.1.0,
            ..Default::default()
        }
    }

    pub async fn call(&mut self, op: Op) -> Result<Reply, Error> {
        // A rank that is still taking over refuses the request. The client repeats it under a new number.
        let attempt = async || {
            let ids = self.send(vec![op.clone()]).await;
            result(self.reply(ids[0]).await)
        };
        repeat_while(|error| error.retry_after.is_some(), attempt).await
    }

    /// Repeats an operation while the rank assumes that the pool is full (I9).
    pub async fn call_when_there_is_room(&mut self, op: Op) -> Result<Reply, Error> {
        repeat_while(|error| error.reason == Reason::NoSpace, async || self.call(op.clone()).await).await
    }
}

/// Repeats an attempt while it fails with a temporary error, up to the deadline of the tests.
pub async fn repeat_while<T>(
    is_temporary: impl Fn(&Error) -> bool,
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let mut last = None;
    wait_until_async("the temporary error ends", async || {
        let outcome = last.insert(attempt().await);
        !outcome.as_ref().is_err_and(&is_temporary)
    })
    .await;
    last.expect("the wait has made an attempt")
}

/// Converts an error reply to an error.
pub fn result(reply: Reply) -> Result<Reply, Error> {
    match reply {
        Reply::Error(status) => Err(Error::from_rpc_status(status)),
        other => Ok(other),
    }
}

pub fn at(path: &str) -> Option<Target> {
    Some(Target { base: 0, path: Bytes::copy_from_slice(path.as_bytes()) })
}

pub fn root() -> Option<mds::Caller> {
    Some(mds::Caller::default())
}

pub fn write_file(path: &str, data: &[u8]) -> Op {
    let flags = mds::OpenFlag::Create as u32 | mds::OpenFlag::Truncate as u32;
    let data = Bytes::copy_from_slice(data);
    Op::WriteFile(mds::WriteFileRequest { caller: root(), target: at(path), flags, mode: 0o644, data, umask: 0 })
}

pub fn create_new(path: &str) -> Op {
    let flags = mds::OpenFlag::Create as u32 | mds::OpenFlag::Exclusive as u32;
    Op::WriteFile(mds::WriteFileRequest {
        caller: root(),
        target: at(path),
        flags,
        mode: 0o644,
        data: Bytes::new(),
        umask: 0,
    })
}

pub fn read_file(path: &str) -> Op {
    Op::ReadFile(mds::ReadFileRequest { caller: root(), target: at(path), no_follow: false, ..Default::default() })
}

pub fn stat(path: &str) -> Op {
    Op::Stat(mds::StatRequest { caller: root(), target: at(path), follow: false })
}

pub fn mkdir(path: &str) -> Op {
    Op::Mkdir(mds::MkdirRequest { caller: root(), target: at(path), mode: 0o755, umask: 0 })
}

pub fn unlink(path: &str) -> Op {
    Op::Unlink(mds::UnlinkRequest { caller: root(), target: at(path), ..Default::default() })
}

pub fn rmdir(path: &str) -> Op {
    Op::Rmdir(mds::RmdirRequest { caller: root(), target: at(path), ..Default::default() })
}

pub fn open(path: &str, handle: u64, flags: &[mds::OpenFlag]) -> Op {
    let flags = flags.iter().map(|flag| *flag as u32).sum();
    let (caller, target) = (root(), at(path));
    Op::Open(mds::OpenRequest {
        is_open: false,
        caller,
        target,
        handle,
        flags,
        mode: 0o644,
        want_body: false,
        size_hint: 0,
        umask: 0,
    })
}

pub fn body_of(reply: Reply) -> Option<Bytes> {
    match reply {
        Reply::ReadFile(reply) => reply.body,
        other => panic!("no body in {other:?}"),
    }
}
