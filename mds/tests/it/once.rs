//! Exactly once (R9, R10, I4).

use pando_cluster_map::RankInfo;
use pando_mds_core::records::Key;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::client_frame::Frame as Up;
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::server_frame::Frame as Down;
use pando_proto::mds::{Hello, KeepAlive, OpenFlag};
use pando_proto::{ClientId, Epoch, Errno, Error, Rank, Reason};
use pando_test_support::wait::wait_until_async;

use crate::fake::Gate;
use crate::harness::*;

const CACHE: u64 = 64 << 20;

#[test]
fn the_reply_is_sent_to_the_connection_of_the_last_copy() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut first = rank.connect(1).await;
        first.call(mkdir("dir")).await.unwrap();
        world.records.set_gate(Gate::Closed);
        let id = first.send(vec![create_new("dir/file")]).await[0];
        world.records.wait_for_commits(1).await;
        let mut second = rank.connect(1).await;
        second.repeat(id, create_new("dir/file")).await;
        assert!(second.is_unanswered(id).await);
        world.records.set_gate(Gate::Open);
        assert!(result(second.reply(id).await).is_ok(), "R9: not EEXIST");
        assert!(first.ended().await, "R10: a later stream has taken its place");
        // The second answer comes from memory.
        second.repeat(id, create_new("dir/file")).await;
        assert!(result(second.reply(id).await).is_ok());
        rank.stop().await;
    });
}

#[test]
fn r10_waiting_requests_of_a_replaced_stream_do_not_run() {
    run(async {
        let world = World::default();
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::Unavailable, "no answer came"));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut first = rank.connect(1).await;
        first.call(write_file("before", b"")).await.unwrap();
        // The subtree is frozen, so requests wait.
        rank.change_map(|map| {
            let info = RankInfo { address: "elsewhere:1".to_owned(), up: true, ..RankInfo::default() };
            map.ranks.insert(Rank(1), info);
            let root = map.subtrees.get_mut(&ROOT_SUBTREE).unwrap();
            (root.move_id, root.moving_to) = (77, Rank(1));
        });
        world.mons.moves_proposed(1).await;
        let late = first.send(vec![create_new("late")]).await[0];
        assert!(first.is_unanswered(late).await);
        // A new stream replaces the first one, and then the subtree thaws.
        let mut second = rank.connect(1).await;
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "there is no such move"));
        second.skip_to(late + 1);
        second.call(stat("before")).await.unwrap();
        assert_eq!(second.call(stat("late")).await.unwrap_err().errno, Errno::ENOENT);
        assert!(first.ended().await);
        // A copy on the current stream runs.
        second.repeat(late, create_new("late")).await;
        assert!(result(second.reply(late).await).is_ok());
        rank.stop().await;
    });
}

#[test]
fn r10_an_attempt_for_an_earlier_epoch_does_not_run() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("before", b"")).await.unwrap();
        // The subtree was on another rank for a while.
        rank.change_map(|map| map.subtrees.get_mut(&ROOT_SUBTREE).unwrap().epoch = Epoch(3));
        client.call(stat("before")).await.unwrap();
        let map_epoch = rank.map.borrow().epoch.0;
        for (subtree, epoch) in [(1, 1), (1, 2), (9, 3)] {
            let late = client.send_for((subtree, epoch), create_new("late")).await;
            match client.reply(late).await {
                Reply::Redirect(redirect) => assert_eq!((redirect.subtree_epoch, redirect.map_epoch), (3, map_epoch)),
                other => panic!("{other:?}"),
            }
        }
        // A rank with an older map reports this.
        let early = client.send_for((1, 4), create_new("late")).await;
        assert_eq!(result(client.reply(early).await).unwrap_err().reason, Reason::Unavailable);
        assert_eq!(client.call(stat("late")).await.unwrap_err().errno, Errno::ENOENT);
        let now = client.send_for((1, 3), create_new("late")).await;
        assert!(result(client.reply(now).await).is_ok());
        rank.stop().await;
    });
}

#[test]
fn r9_a_repeated_request_after_a_restart_gets_the_stored_result() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        let id = client.send(vec![create_new("dir/file")]).await[0];
        let answer = client.reply(id).await;
        let other = client.send(vec![unlink("dir/file")]).await[0];
        assert!(result(client.reply(other).await).is_ok());
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut client = rank.connect(1).await;
        assert_eq!(client.welcome.incarnation, 2);
        assert_eq!(client.call(stat("dir/file")).await.unwrap_err().errno, Errno::ENOENT);
        client.repeat(id, create_new("dir/file")).await;
        assert_eq!(client.reply(id).await, answer, "I4: the result as it was");
        assert_eq!(client.call(stat("dir/file")).await.unwrap_err().errno, Errno::ENOENT, "and not done again");
        rank.stop().await;
    });
}

#[test]
fn r9_results_of_confirmed_requests_are_deleted_and_copies_refused() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        for n in 0..20 {
            client.call(write_file(&format!("dir/{n}"), b"")).await.unwrap();
        }
        client.lowest = 20_000;
        let id = 20_000;
        client.repeat(id, write_file("dir/last", b"")).await;
        assert!(result(client.reply(id).await).is_ok());
        let left = world.records.keys(|key| matches!(key, Key::Completed(..))).len();
        assert!(left <= 2, "R9: {left} records of completed requests are left");
        client.repeat(5, create_new("dir/late")).await;
        assert_eq!(result(client.reply(5).await).unwrap_err().reason, Reason::StaleSession, "R9");
        rank.stop().await;
    });
}

#[test]
fn sessions_are_checked_at_the_handshake_and_at_every_request() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let Err(unknown) = Client::open(&rank, 77).await else { panic!("client 77 has no session") };
        assert_eq!(unknown.reason, Reason::StaleSession);
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"x")).await.unwrap();
        client.raw(Up::KeepAlive(KeepAlive { lowest_unanswered: 2, ..KeepAlive::default() })).await;
        assert!(matches!(client.next_frame().await, Ok(Some(Down::KeepAlive(_)))));
        rank.change_map(|map| drop(map.sessions.remove(&ClientId(1))));
        let refused = client.send(vec![stat("file")]).await[0];
        let mut reply = result(client.reply(refused).await);
        while reply.is_ok() {
            let again = client.send(vec![stat("file")]).await[0];
            reply = result(client.reply(again).await);
        }
        assert_eq!(reply.unwrap_err().reason, Reason::StaleSession, "R9");
        client.raw(Up::Hello(Hello::default())).await;
        assert_eq!(client.next_frame().await.unwrap_err().reason, Reason::InvalidRequest);
        rank.stop().await;
    });
}

#[test]
fn i4_a_copy_of_a_waiting_request_does_not_run() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        let id = client.send_twice(create_new("dir/file")).await;
        assert!(result(client.reply(id).await).is_ok(), "I4: not EEXIST");
        assert!(client.is_unanswered(id).await, "answered once");
        // A change of memory alone is answered at once, and both copies get that answer.
        let id = client.send_twice(open("dir/file", 3, &[OpenFlag::Read])).await;
        let first = client.two_replies(id).await;
        assert_eq!(first.0, first.1, "I4");
        assert!(result(first.0).is_ok());
        rank.stop().await;
    });
}

#[test]
fn waiting_requests_of_an_evicted_session_do_not_run() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        client.call(stat("absent")).await.unwrap_err();
        world.records.hold_reads(true);
        let parked = client.send(vec![create_new("dir/file")]).await[0];
        assert!(client.is_unanswered(parked).await, "it waits for records");
        rank.change_map(|map| drop(map.sessions.remove(&ClientId(1))));
        world.records.hold_reads(false);
        assert_eq!(result(client.reply(parked).await).unwrap_err().reason, Reason::StaleSession, "R9");
        assert_eq!(other.call(stat("dir/file")).await.unwrap_err().errno, Errno::ENOENT);
        rank.stop().await;
    });
}

#[test]
fn r9_waiting_requests_that_the_client_gave_up_do_not_run() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        rank.connect(1).await.call(mkdir("dir")).await.unwrap();
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        client.call(stat("absent")).await.unwrap_err();
        world.records.hold_reads(true);
        let ids = client.send(vec![create_new("dir/file"), create_new("dir/other")]).await;
        assert!(client.is_unanswered(ids[1]).await, "both wait for records");
        // The client gave up the first request, and checks the result itself.
        client.lowest = ids[1];
        let looks = client.send(vec![stat("")]).await[0];
        assert!(result(client.reply(looks).await).is_ok());
        world.records.hold_reads(false);
        assert!(result(client.reply(ids[1]).await).is_ok());
        assert_eq!(other.call(stat("dir/file")).await.unwrap_err().errno, Errno::ENOENT, "R9: never run");
        client.repeat(ids[0], create_new("dir/file")).await;
        assert_eq!(
            result(client.reply(ids[0]).await).unwrap_err().reason,
            Reason::StaleSession,
            "nothing is left of it"
        );
        rank.stop().await;
    });
}

#[test]
fn results_of_an_evicted_session_are_not_kept() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        client.call(write_file("ready", b"")).await.unwrap();
        let completed = || world.records.keys(|key| matches!(key, Key::Completed(..)));
        let before = completed().len();
        world.records.set_gate(Gate::Closed);
        client.send(vec![write_file("held", b"")]).await;
        world.records.wait_for_commits(1).await;
        rank.change_map(|map| drop(map.sessions.remove(&ClientId(1))));
        loop {
            // A read of durable state is answered at once, until the session has ended.
            let id = client.send(vec![stat("ready")]).await[0];
            if result(client.reply(id).await).is_err_and(|error| error.reason == Reason::StaleSession) {
                break;
            }
        }
        world.records.set_gate(Gate::Open);
        wait_until_async("the result is stored", async || completed().len() > before).await;
        let of_the_session = completed();
        // Deletes are sent with the next commits.
        for name in ["a", "b", "c"] {
            other.call(write_file(name, b"")).await.unwrap();
        }
        let left: Vec<_> = completed().into_iter().filter(|key| of_the_session.contains(key)).collect();
        assert_eq!(left, [], "R9");
        rank.stop().await;
    });
}

#[test]
fn r186_a_unary_change_whose_commit_is_in_flight_is_not_repeated() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        rank.connect(1).await.call(mkdir("first")).await.unwrap();
        world.records.set_gate(Gate::Closed);
        let mut service = NamespaceServiceClient::new(rank.channel().await);
        let Op::Mkdir(request) = mkdir("dir") else { unreachable!() };
        let renewal = async {
            world.records.wait_for_commits(1).await;
            rank.change_map(|map| map.subtrees.get_mut(&ROOT_SUBTREE).unwrap().epoch.0 += 1);
        };
        let (answer, ()) = tokio::join!(service.mkdir(request), renewal);
        let error = Error::from_tonic(&answer.unwrap_err());
        assert!(error.message.contains("may or may not") && error.retry_after.is_none(), "{error}");
        world.records.set_gate(Gate::Open);
        rank.stop().await;
    });
}
