//! Rights and tokens for the reads in a snapshot that any rank answers (R107).

use futures_util::{StreamExt as _, stream};
use pando_client::internal::reads_at_other_ranks;
use pando_proto::Reason;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{self, Caller, Operation, ReadFileRequest, Requests, server_frame};

use super::modified_client::at;
use super::*;

/// Reads the file `0` in the snapshot of a directory by a route that no owner has given.
async fn read_by_guessed_route(site: &Site, admin: &Client, user: &Client, dir: &str) -> Result<(), Reason> {
    let place = admin.locate(dir).await.unwrap();
    let map = site.map().await;
    let number = map.snapshots_of(place.subtree).next().unwrap().number;
    let target = Some(at(place.ino.0, &format!(".snapshots/@{number}/0")));
    let read = ReadFileRequest { caller: Some(Caller::default()), target, ..ReadFileRequest::default() };
    let request = mds::Request {
        id: 1 << 20,
        operation: Some(Operation { op: Some(Op::ReadFile(read)) }),
        route: map.subtrees[&place.subtree].route,
        uses_snapshot_route: true,
        ..mds::Request::default()
    };
    let hello = Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: user.id().0, map_epoch: map.epoch.0 };
    let requests = Requests { requests: vec![request], ..Requests::default() };
    let frames = [client_frame::Frame::Hello(hello), client_frame::Frame::Requests(requests)];
    let frames = stream::iter(frames.map(|frame| ClientFrame { frame: Some(frame) })).chain(stream::pending());
    // The user's own client has no stream to a rank without subtrees, which would replace this one.
    let (_, idle) = map.ranks.iter().find(|(rank, _)| map.subtrees.values().all(|it| it.owner != **rank)).unwrap();
    let channel = pando_rpc::channel(&site.net("ci"), &idle.address).unwrap();
    let mut answers = SessionServiceClient::new(channel).stream(frames).await.unwrap().into_inner();
    loop {
        if let Some(server_frame::Frame::Replies(mut frame)) = answers.message().await.unwrap().unwrap().frame {
            return match frame.replies.remove(0).result.unwrap().result.unwrap() {
                Answer::Error(status) => Err(Error::from_rpc_status(status).reason),
                _ => Ok(()),
            };
        }
    }
}

#[tokio::test]
async fn r107_each_rank_checks_the_right_to_a_snapshot_and_signs_its_tokens() {
    within(async {
        let options = Options { mon_port: reserve_port(), ..crate::cluster::subtrees::ranks(3) };
        let cluster = LocalCluster::start_secured(options).await.unwrap();
        crate::cluster::subtrees::quiet(&cluster).await;
        let authority = Authority::open(cluster.credential().unwrap().parent().unwrap()).unwrap();
        let site = Site { cluster, authority };
        let admin = site.connect("admin.root").await.unwrap();
        for (dir, files) in [("/data", 20), ("/secret", 1)] {
            admin.create_dir(dir).await.unwrap();
            for file in 0..files {
                admin.write(format!("{dir}/{file}"), &LARGE[..]).await.unwrap();
            }
            admin.create_snapshot(dir, "v1").await.unwrap();
        }
        site.change_user(&[(admin.locate("/data").await.unwrap().subtree, Right::Read)], None).await;
        site.issue("ci");
        let ci = site.connect("ci").await.unwrap();
        assert_eq!(read_by_guessed_route(&site, &admin, &ci, "/data").await, Ok(()));
        assert_eq!(read_by_guessed_route(&site, &admin, &ci, "/secret").await, Err(Reason::NotOwner));
        for file in 0..20 {
            assert!(ci.read(format!("/data/.snapshots/v1/{file}")).await.unwrap() == LARGE[..]);
        }
        assert!(reads_at_other_ranks(&ci) > 0);
        assert_eq!(ci.read("/secret/.snapshots/v1/0").await.unwrap_err().errno(), Errno::EACCES);
        site.cluster.shutdown().await;
    })
    .await;
}
