//! A client that speaks the lease protocol itself, and breaks its rules (R36).

use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{self, Acquire, Attach, Hello, LeaseRequest, LogEntries, LogEntry, Operation, Target};

use super::*;

/// Begins a stream that names `exclusive`, gets an exclusive lease on `dir`, and sends an entry. Returns the reason of
/// the refusal.
async fn refusal(world: &World, stream: u64, exclusive: Vec<u64>, dir: u64, op: Op, new_ino: u64) -> String {
    let (map, (requests, mut queue)) = (world.c.map(), tokio::sync::mpsc::unbounded_channel());
    let send = |request| requests.send(LeaseRequest { request: Some(request) }).unwrap();
    let hello = Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: world.c.id().0, map_epoch: map.epoch.0 };
    let (subtree, subtree_epoch) = (world.subtree.0, world.epoch());
    send(Request::Attach(Attach {
        hello: Some(hello),
        subtree,
        subtree_epoch,
        stream,
        position: 0,
        exclusive,
        takes_turns: true,
        ..Attach::default()
    }));
    let channel = pando_rpc::channel(&world.cluster.env().net, map.owner(world.subtree).unwrap().1).unwrap();
    let outgoing = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
    let mut events = LeaseServiceClient::new(channel).stream(outgoing).await.unwrap().into_inner();
    let entry = LogEntry { new_ino, action: Some(Action::Operation(Operation { op: Some(op) })), ..Default::default() };
    loop {
        match events.message().await.unwrap().unwrap().event.unwrap() {
            Event::Attached(_) => send(Request::Acquire(Acquire { ino: dir, exclusive: true, ..Acquire::default() })),
            Event::Grant(grant) if grant.opens_log => send(Request::Log(LogEntries { entries: vec![entry.clone()] })),
            Event::Revoked(reason) => return reason,
            Event::Durable(_) => return "accepted".to_owned(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s25_a_rank_refuses_foreign_leases_and_inode_numbers() {
    scenario_with(4 * TICK, async |world @ World { a, c, .. }| {
        let ino = async |path| c.metadata(path).await.unwrap().ino();
        let (d, t, x) = (ino(D).await, ino(T).await, ino(X).await);
        let target = |base| Some(Target { base, path: "x".into() });
        let unlink = || Op::Unlink(mds::UnlinkRequest { caller: None, target: target(d), ..Default::default() });
        let mkdir = || Op::Mkdir(mds::MkdirRequest { caller: None, target: target(t), mode: 0o777, umask: 0 });
        let chmod = mds::SetAttrRequest {
            target: Some(Target { base: t, path: "".into() }),
            mode: Some(0o700),
            ..Default::default()
        };
        lease_exclusively(a, D).await;
        let attempts = [
            (vec![], Op::SetAttr(chmod), 0, "accepted"),
            (vec![t, d], unlink(), 0, "not heard"),
            (vec![], unlink(), 0, "without an exclusive lease"),
            (vec![], mkdir(), x, "outside its range"),
            (vec![], mkdir(), 0, "without a number"),
        ];
        for (stream, (exclusive, op, new_ino, expected)) in (1..).zip(attempts) {
            let reason = refusal(world, stream, exclusive, t, op, new_ino).await;
            assert!(reason.contains(expected), "attempt {stream}: {reason}");
        }
        local(a, Put("/s/d/y", ""));
        assert_eq!([ok(&world.b, List(D)).await, ok(&world.b, List(T)).await], ["x y", ""]);
    });
}
