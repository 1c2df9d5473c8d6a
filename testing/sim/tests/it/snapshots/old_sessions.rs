//! Sessions of earlier releases beside snapshots and clones (R105 to R107).

use pando_proto::mds::client_frame::Frame as Up;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::server_frame::Frame as Down;
use pando_proto::mds::session_service_client::SessionServiceClient;
use pando_proto::mds::{self, DataHome, Hello, OpenFlag, Target, WantedRecords, lease_request};
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::mon::{RegisterClientRequest, Version};
use pando_proto::{ClientId, Error};

use super::*;

const LEVEL_OF_2D855D9: u32 = 0;
const LEVEL_OF_FFE3315: u32 = 1;

/// A client of the subtree `/s` that reports an earlier feature level, and so cannot use the SDK.
struct OldSession<'a> {
    world: &'a World,
    id: ClientId,
    requests: u64,
}

/// Returns a stream that stays open after its items.
fn sending<T: Send + 'static>(items: Vec<T>) -> impl futures_util::Stream<Item = T> + Send {
    futures_util::StreamExt::chain(futures_util::stream::iter(items), futures_util::stream::pending())
}

impl<'a> OldSession<'a> {
    async fn register(world: &'a World, feature_level: u32) -> Self {
        let request = RegisterClientRequest {
            nonce: vec![7; 16].into(),
            description: "old program".to_owned(),
            version: Some(Version { feature_level, ..Version::default() }),
            ..RegisterClientRequest::default()
        };
        for mon in world.c.map().mons.values() {
            let channel = pando_rpc::channel(&world.cluster.env().net, &mon.address).unwrap();
            if let Ok(answer) = ClusterServiceClient::new(channel).register_client(request.clone()).await {
                let id = ClientId(answer.into_inner().client_id);
                world.cluster.until("the map has the session", || world.c.map().session_is_live(id)).await.unwrap();
                return Self { world, id, requests: 0 };
            }
        }
        panic!("no mon leads");
    }

    fn hello(&self) -> Hello {
        let map = self.world.c.map();
        Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: self.id.0, map_epoch: map.epoch.0 }
    }

    fn at(&self, path: &'static str) -> Option<Target> {
        Some(Target { base: self.world.c.map().subtrees[&self.world.subtree].root.0, path: path.into() })
    }

    async fn call(&mut self, op: Op) -> Result<Answer, Error> {
        let World { cluster, c, subtree } = self.world;
        let map = c.map();
        self.requests += 1;
        let request = mds::Request {
            id: self.requests,
            subtree: subtree.0,
            subtree_epoch: map.subtrees[subtree].epoch.0,
            operation: Some(mds::Operation { op: Some(op) }),
            ..mds::Request::default()
        };
        let requests = mds::Requests { lowest_unanswered: request.id, map_epoch: map.epoch.0, requests: vec![request] };
        let frames = [Up::Hello(self.hello()), Up::Requests(requests)].map(|it| mds::ClientFrame { frame: Some(it) });
        let channel = pando_rpc::channel(&cluster.env().net, map.owner(*subtree).unwrap().1).unwrap();
        let mut down = SessionServiceClient::new(channel).stream(sending(frames.into())).await.unwrap().into_inner();
        loop {
            if let Some(Down::Replies(mut frame)) = down.message().await.unwrap().unwrap().frame {
                return match frame.replies.remove(0).result.unwrap().result.unwrap() {
                    Answer::Error(status) => Err(Error::from_rpc_status(status)),
                    answer => Ok(answer),
                };
            }
        }
    }

    async fn open(&mut self, path: &'static str, flag: OpenFlag) -> mds::Placement {
        let open = mds::OpenRequest { target: self.at(path), handle: 1, flags: flag as u32, ..Default::default() };
        let Ok(Answer::Open(opened)) = self.call(Op::Open(open)).await else { panic!("{path} is not open") };
        opened.placement.unwrap()
    }

    /// Asks for a lease, and returns the inodes that the grant has.
    async fn lease(&self, stream: u64, ino: u64, wanted: WantedRecords) -> Vec<u64> {
        let World { cluster, c, subtree } = self.world;
        let map = c.map();
        let attach = mds::Attach {
            hello: Some(self.hello()),
            subtree: subtree.0,
            subtree_epoch: map.subtrees[subtree].epoch.0,
            stream,
            ..mds::Attach::default()
        };
        let acquire = mds::Acquire { ino, wanted: wanted.into(), ..mds::Acquire::default() };
        let requests = [lease_request::Request::Attach(attach), lease_request::Request::Acquire(acquire)];
        let requests = requests.map(|it| mds::LeaseRequest { request: Some(it) });
        let channel = pando_rpc::channel(&cluster.env().net, map.owner(*subtree).unwrap().1).unwrap();
        let mut events = LeaseServiceClient::new(channel).stream(sending(requests.into())).await.unwrap().into_inner();
        loop {
            if let Some(Event::Grant(grant)) = events.message().await.unwrap().unwrap().event {
                return grant.inodes.iter().map(|inode| inode.ino).collect();
            }
        }
    }

    async fn end(self) {
        self.world.c.mon().unwrap().end_session(self.id, false).await.unwrap();
    }
}

#[test]
fn r105_a_writer_without_tokens_prevents_a_snapshot_until_it_closes() {
    play(async |world, c| {
        c.write("/s/f", large('1')).await.unwrap();
        let mut old = OldSession::register(world, LEVEL_OF_2D855D9).await;
        old.open("f", OpenFlag::Write).await;
        let error = c.create_snapshot("/s", "v1").await.unwrap_err();
        assert!(error.errno() == Errno::EBUSY && error.to_string().contains("old program"), "{error}");
        c.create_snapshot("/out", "elsewhere").await.unwrap();
        old.call(Op::Close(mds::CloseRequest { handle: 1, ..Default::default() })).await.unwrap();
        world.snapshot("v1").await;
        old.end().await;
    });
}

#[test]
fn r106_an_old_session_gets_a_copy_and_never_a_shared_placement() {
    play(async |world, c| {
        c.write("/out/large", large('1')).await.unwrap();
        c.write("/out/small", "small").await.unwrap();
        c.clone_tree("/out", "/s/c").await.unwrap();
        world.snapshot("v1").await;
        let ino = async |path| c.metadata(path).await.unwrap().ino();
        let mut old = OldSession::register(world, LEVEL_OF_FFE3315).await;
        let stat = |target| Op::Stat(mds::StatRequest { target, ..Default::default() });
        assert_eq!(old.call(stat(old.at(".snapshots/v1"))).await.unwrap_err().errno, Errno::ENOENT);
        let Ok(Answer::Stat(found)) = old.call(stat(old.at("c/large"))).await else { panic!("no such file") };
        assert_eq!(found.placement.unwrap().home(), DataHome::Unspecified);
        let placement = old.open("c/large", OpenFlag::Read).await;
        assert_eq!((placement.home(), placement.shared), (DataHome::Objects, None));
        assert_eq!(world.cluster.count_objects(c), Ok(2));
        holds(c, "/s/c/large", large('1')).await;
        c.clone_tree("/out", "/s/d").await.unwrap();
        let listed = old.lease(1, ino("/s/d").await, WantedRecords::Names).await;
        assert!(listed.contains(&ino("/s/d/small").await) && !listed.contains(&ino("/s/d/large").await));
        assert!(old.lease(2, ino("/s/d/large").await, WantedRecords::Unspecified).await.is_empty());
        old.end().await;
    });
}
