//! A tree with directories of each right, and a client that sends whatever a test tells it.

use std::sync::Arc;

use pando_client::{Cache, CacheOptions, Client, Errno, SubtreeId};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::session_service_client::SessionServiceClient;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{
    self, Attach, ClientFrame, Hello, Target, client_frame, lease_request, log_entry, server_frame,
};
use pando_proto::mon::User;
use pando_proto::rights::{Right, Squash};
use pando_proto::{ClientId, Epoch, Error, Reason};
use pando_test_support::wait::wait_until_async;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;

use super::{LARGE, Site};

/// The user `ci` may write in `/builds`, and read in `/data`. `/secret` is a subtree, and `/plain` is none. Each of them
/// has `small`, `large`, `link` and the directory `sub`.
pub struct Tree {
    pub admin: Client,
    pub builds: SubtreeId,
    pub data: SubtreeId,
    pub secret: SubtreeId,
}

impl Site {
    pub async fn tree(&self) -> Tree {
        let admin = self.connect("admin.root").await.unwrap();
        for dir in ["/builds", "/data", "/secret", "/plain"] {
            admin.create_dir_all(format!("{dir}/sub")).await.unwrap();
            admin.set_permissions(dir, 0o777).await.unwrap();
            admin.write(format!("{dir}/small"), dir).await.unwrap();
            admin.write(format!("{dir}/large"), &LARGE[..]).await.unwrap();
            admin.symlink("../builds", format!("{dir}/link")).await.unwrap();
        }
        let builds = self.split(&admin, "/builds").await;
        let data = self.split(&admin, "/data").await;
        let secret = self.split(&admin, "/secret").await;
        self.change_user(&[(builds, Right::Write), (data, Right::Read)], None).await;
        self.issue("ci");
        Tree { admin, builds, data, secret }
    }

    async fn split(&self, admin: &Client, path: &str) -> SubtreeId {
        let mut service = SubtreeServiceClient::new(self.channel("admin.root", "pando.mds.v1"));
        loop {
            let target = Some(at(admin.metadata(path).await.unwrap().ino(), ""));
            match service.split(mds::SplitRequest { target }).await {
                Ok(done) => return SubtreeId(done.get_ref().subtree),
                Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            }
        }
    }

    pub async fn change_user(&self, rights: &[(SubtreeId, Right)], squash: Option<Squash>) -> Epoch {
        let rights = rights.iter().map(|(subtree, right)| right.to(*subtree)).collect();
        let user = User { rights, squash: squash.as_ref().map(Squash::to_proto), ..User::client("ci") };
        self.cluster.admin().admin().add_user(user).await.unwrap()
    }

    pub async fn map(&self) -> Arc<pando_cluster_map::ClusterMap> {
        self.cluster.admin().get_map(Epoch(0)).await.unwrap()
    }

    pub async fn cache(&self) -> Cache {
        Cache::start(self.connect("ci").await.unwrap(), CacheOptions::default(), None).await.unwrap()
    }
}

impl Tree {
    pub async fn ino(&self, path: &str) -> u64 {
        self.admin.symlink_metadata(path).await.unwrap().ino()
    }

    /// Returns the attributes and the content of everything outside of `/builds`.
    pub async fn state(&self) -> Vec<String> {
        let mut state = vec![format!("{:?}", self.admin.metadata("/").await.unwrap())];
        for dir in ["/data", "/secret", "/plain"] {
            for name in ["", "/sub", "/small", "/large", "/link"] {
                state.push(format!("{:?}", self.admin.symlink_metadata(format!("{dir}{name}")).await.unwrap()));
            }
            assert_eq!(self.admin.read(format!("{dir}/small")).await.unwrap(), dir);
            assert!(self.admin.read(format!("{dir}/large")).await.unwrap() == LARGE[..]);
        }
        state
    }
}

pub fn at(base: u64, path: &str) -> Target {
    Target { base, path: path.to_owned().into() }
}

pub fn errno_of(answer: &Answer) -> Option<Errno> {
    let Answer::Error(status) = answer else { return None };
    Some(Error::from_rpc_status(status.clone()).errno)
}

/// A session of `ci` without the SDK.
pub struct ModifiedClient<'a> {
    site: &'a Site,
    pub session: ClientId,
    hello: Hello,
    frames: mpsc::UnboundedSender<ClientFrame>,
    answers: Streaming<mds::ServerFrame>,
    last_number: u64,
}

impl<'a> ModifiedClient<'a> {
    pub async fn connect(site: &'a Site) -> Self {
        let (session, map) = site.mons("ci").register_client("modified").await.unwrap();
        let hello = Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: session.0, map_epoch: map.epoch.0 };
        let (frames, outgoing) = mpsc::unbounded_channel();
        frames.send(ClientFrame { frame: Some(client_frame::Frame::Hello(hello.clone())) }).unwrap();
        let mut service = SessionServiceClient::new(site.channel("ci", "pando.mds.v1"));
        let answers = service.stream(UnboundedReceiverStream::new(outgoing)).await.unwrap().into_inner();
        Self { site, session, hello, frames, answers, last_number: 0 }
    }

    /// Runs an operation. Like the SDK, it repeats the request while the rank does not serve the subtree.
    pub async fn run(&mut self, subtree: SubtreeId, op: Op) -> Answer {
        let mut answer = None;
        wait_until_async("the rank serves the subtree", async || {
            let last = answer.insert(self.run_once(subtree, op.clone()).await);
            !matches!(last, Answer::Error(status) if is_busy(&Error::from_rpc_status(status.clone())))
        })
        .await;
        answer.unwrap()
    }

    async fn run_once(&mut self, subtree: SubtreeId, op: Op) -> Answer {
        self.last_number += 1;
        let operation = Some(mds::Operation { op: Some(op) });
        let request = mds::Request { id: self.last_number, subtree: subtree.0, operation, ..Default::default() };
        let requests = mds::Requests { lowest_unanswered: self.last_number, map_epoch: 0, requests: vec![request] };
        self.frames.send(ClientFrame { frame: Some(client_frame::Frame::Requests(requests)) }).unwrap();
        loop {
            if let Some(server_frame::Frame::Replies(mut frame)) = self.answers.message().await.unwrap().unwrap().frame
            {
                return frame.replies.remove(0).result.unwrap().result.unwrap();
            }
        }
    }

    /// Begins a lease stream that claims exclusive leases. Like the SDK, it tries again until the rank has accepted one.
    pub async fn attach(&mut self, subtree: SubtreeId, exclusive: &[u64]) -> LeaseStream {
        let mut stream = None;
        wait_until_async("the rank accepts a lease stream", async || {
            match self.try_attach(subtree, exclusive).await.map_err(Error::from) {
                Ok(attached) => stream = Some(attached),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            stream.is_some()
        })
        .await;
        stream.unwrap()
    }

    async fn try_attach(&mut self, subtree: SubtreeId, exclusive: &[u64]) -> Result<LeaseStream, tonic::Status> {
        self.last_number += 1;
        let attach = Attach {
            hello: Some(self.hello.clone()),
            subtree: subtree.0,
            subtree_epoch: self.site.map().await.subtrees[&subtree].epoch.0,
            stream: self.last_number,
            exclusive: exclusive.to_vec(),
            ..Attach::default()
        };
        let (requests, outgoing) = mpsc::unbounded_channel();
        requests.send(mds::LeaseRequest { request: Some(lease_request::Request::Attach(attach)) }).unwrap();
        let mut service = LeaseServiceClient::new(self.site.channel("ci", "pando.mds.v1"));
        let events = service.stream(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
        Ok(LeaseStream { requests, events })
    }
}

/// Returns true for the refusals of a rank that has just started, or that changes its subtrees.
fn is_busy(error: &Error) -> bool {
    matches!(error.reason, Reason::Unavailable | Reason::Overloaded)
}

pub struct LeaseStream {
    requests: mpsc::UnboundedSender<mds::LeaseRequest>,
    events: Streaming<mds::LeaseEvent>,
}

impl LeaseStream {
    /// Returns the next event that answers a request.
    pub async fn next(&mut self) -> Event {
        loop {
            match self.events.message().await.unwrap().unwrap().event.unwrap() {
                Event::Attached(_) => {}
                event => return event,
            }
        }
    }

    fn send(&self, request: lease_request::Request) {
        self.requests.send(mds::LeaseRequest { request: Some(request) }).unwrap();
    }

    /// Sends a request, and returns the error with which the stream ends.
    pub async fn refusal(mut self, request: mds::LeaseRequest) -> tonic::Status {
        self.requests.send(request).unwrap();
        loop {
            match self.events.message().await {
                Ok(event) => assert!(event.is_some(), "the stream has ended without an error"),
                Err(status) => return status,
            }
        }
    }

    pub async fn acquire(&mut self, ino: u64, exclusive: bool) -> mds::Grant {
        self.send(lease_request::Request::Acquire(mds::Acquire { ino, exclusive, ..Default::default() }));
        let Event::Grant(grant) = self.next().await else { panic!("no grant") };
        mds::Grant { request: None, ..grant }
    }

    pub async fn log(&mut self, action: log_entry::Action) -> Event {
        let entry = mds::LogEntry { action: Some(action), ..Default::default() };
        self.send(lease_request::Request::Log(mds::LogEntries { entries: vec![entry] }));
        self.next().await
    }
}
