//! Splits and moves of a subtree (R11, R12).

use std::time::{Duration, Instant};

use pando_cluster_map::{ClusterMap, RankInfo, Session, Subtree};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::PrepareRequest;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::prepare_response::Answer;
use pando_proto::{ClientId, Epoch, Error, Ino, Rank, Reason, SubtreeId};
use pando_test_support::wait::wait_until_async;

use crate::fake::Gate;
use crate::harness::*;
use crate::prepare::{ask, attr, linked};

const CACHE: u64 = 64 << 20;

fn add_rank_1(map: &mut ClusterMap) {
    let info = RankInfo { address: "elsewhere:1".to_owned(), up: true, ..RankInfo::default() };
    map.ranks.insert(Rank(1), info);
}

fn begin_move(rank: &TestRank) {
    rank.change_map(|map| {
        add_rank_1(map);
        let root = map.subtrees.get_mut(&ROOT_SUBTREE).unwrap();
        (root.move_id, root.moving_to) = (77, Rank(1));
    });
}

#[test]
fn r11_the_owner_of_a_child_fences_the_parent_it_was_split_from() {
    run(async {
        let (world, child) = (World::default(), SubtreeId(2));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        let Reply::Stat(found) = client.call(stat("dir")).await.unwrap() else { panic!("no attributes") };
        let root = Ino(found.attr.unwrap().ino);
        // Another rank owns the parent, and has not opened it yet.
        rank.change_map(|map| {
            add_rank_1(map);
            let parent = map.subtrees.get_mut(&ROOT_SUBTREE).unwrap();
            (parent.owner, parent.epoch) = (Rank(1), Epoch(5));
            let subtree = Subtree {
                root,
                parent: Some(ROOT_SUBTREE),
                parent_dir: Some(Ino::ROOT),
                name: b"dir".to_vec(),
                owner: Rank(0),
                epoch: Epoch(1),
                split_from: Some((ROOT_SUBTREE, Epoch(4))),
                ..Subtree::default()
            };
            map.subtrees.insert(child, subtree);
            map.next_subtree_id = 3;
        });
        wait_until_async("the child is opened", async || world.records.fence(root.shard(), child) > 0).await;
        let fence = world.records.fence(root.shard(), ROOT_SUBTREE);
        assert_eq!(fence, 4, "nothing that the parent sent before the split enters after it");
        rank.stop().await;
    });
}

#[test]
fn r12_a_move_waits_until_running_changes_are_durable() {
    run(async {
        let world = World::default();
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "not now"));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("before", b"1")).await.unwrap();
        world.records.set_gate(Gate::Closed);
        let id = client.send(vec![write_file("under way", b"2")]).await[0];
        world.records.wait_for_commits(1).await;
        begin_move(&rank);
        for _ in 0..50 {
            assert!(client.is_unanswered(id).await, "R6");
        }
        assert_eq!(world.mons.move_proposals(), 0, "the proposal waits for the batch");
        world.records.set_gate(Gate::Open);
        world.mons.moves_proposed(1).await;
        assert!(result(client.reply(id).await).is_ok());
        rank.stop().await;
    });
}

/// Two draining subtrees that each wait for a transaction of the other would both wait until the timeout.
#[test]
fn r18_a_draining_subtree_answers_busy_to_a_new_prepare() {
    run(async {
        let world = World::default();
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "not now"));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("f", b"1")).await.unwrap();
        let (ino, _) = attr(client.call(stat("f")).await.unwrap());
        world.records.set_gate(Gate::Closed);
        let id = client.send(vec![write_file("under way", b"2")]).await[0];
        world.records.wait_for_commits(1).await;
        begin_move(&rank);
        let look = PrepareRequest { probe: true, ..linked(1, ino) };
        let answer = loop {
            match ask(&rank, look.clone()).await.unwrap() {
                Answer::PreparedEpoch(_) => tokio::time::sleep(std::time::Duration::from_millis(1)).await,
                answer => break answer,
            }
        };
        assert_eq!(answer, Answer::Busy(true), "it waits for the batch");
        world.records.set_gate(Gate::Open);
        world.mons.moves_proposed(1).await;
        result(client.reply(id).await).unwrap();
        rank.stop().await;
    });
}

#[test]
fn r12_nothing_is_served_until_the_outcome_of_a_move_is_known() {
    run(async {
        let world = World::default();
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::Unavailable, "no answer came"));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"1")).await.unwrap();
        begin_move(&rank);
        world.mons.moves_proposed(1).await;
        let id = client.send(vec![stat("file")]).await[0];
        for _ in 0..50 {
            assert!(client.is_unanswered(id).await, "a read, by who may be the owner no more");
        }
        world.mons.moves_proposed(3).await;
        assert!(client.is_unanswered(id).await);
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "there is no such move"));
        assert!(result(client.reply(id).await).is_ok(), "it stays here, and is served again");
        rank.stop().await;
    });
}

async fn write_some(client: &mut Client, round: usize, count: usize) {
    let files = (0..count).map(|file| write_file(&format!("file{file}"), format!("{round}").as_bytes())).collect();
    for id in client.send(files).await {
        result(client.reply(id).await).unwrap();
    }
}

#[test]
fn r12_a_move_ends_even_if_its_rounds_do_not_shrink() {
    run(async {
        let world = World::default();
        *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "not now"));
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        write_some(&mut client, 0, 300).await;
        world.peers.allow_imports(Some(0));
        begin_move(&rank);
        let mut round = 1;
        while world.mons.move_proposals() == 0 {
            world.peers.imports_begun(round).await;
            // Everything changes again while this part is being sent.
            if world.mons.move_proposals() == 0 && round < 20 {
                write_some(&mut client, round, 300).await;
            }
            world.peers.allow_imports(Some(round));
            round += 1;
            tokio::select! {
                () = world.peers.imports_begun(round) => {}
                () = world.mons.moves_proposed(1) => {}
            }
            // The last part is sent while the subtree is frozen, and must not wait for the test.
            if round == 3 {
                world.peers.allow_imports(None);
            }
        }
        let parts = world.peers.begun();
        assert!((3..=10).contains(&parts), "{parts} parts: the copy, rounds, the rest");
        let frames = world.peers.frames.borrow().clone();
        assert!(frames.iter().enumerate().all(|(at, (number, _))| at as u64 == *number), "numbered in their order");
        assert_eq!(frames.iter().filter(|(_, last)| *last).count(), 1);
        rank.stop().await;
    });
}

#[test]
fn r12_the_source_keeps_the_subtree_if_the_destination_dies() {
    run(async {
        for dies in 1..=3 {
            let world = World::default();
            *world.mons.move_answer.borrow_mut() = Some(Error::new(Reason::StaleEpoch, "not now"));
            world.peers.refuse_imports_from.set(Some(dies));
            world.peers.allow_imports(Some(0));
            let rank = TestRank::start(&world, 1, CACHE).await;
            let mut client = rank.connect(1).await;
            write_some(&mut client, 0, 200).await;
            begin_move(&rank);
            world.peers.imports_begun(1).await;
            write_some(&mut client, 1, 200).await;
            world.peers.allow_imports(None);
            world.peers.imports_begun(dies).await;
            // The subtree is served again, also for requests that arrived while it was frozen.
            write_some(&mut client, 2, 200).await;
            let read = client.call(read_file("file7")).await.unwrap();
            assert_eq!(body_of(read).as_deref(), Some(&b"2"[..]), "died at {dies}");
            assert_eq!(world.mons.move_proposals(), 0, "nothing was proposed");
            rank.stop().await;
        }
    });
}

/// Sends requests while the takeover waits for its reads, lets the reads go on, and checks that the requests have waited.
async fn assert_requests_wait(world: &World, client: &mut Client, operations: Vec<Op>) {
    // The rank refuses requests after this time, which a takeover may need on a busy machine.
    const PENDING_TIMEOUT: Duration = Duration::from_millis(500);
    let sent = Instant::now();
    let ids = client.send(operations).await;
    assert!(client.is_unanswered(ids[0]).await || sent.elapsed() >= PENDING_TIMEOUT);
    world.records.hold_reads(false);
    for id in ids {
        if let Err(error) = result(client.reply(id).await) {
            assert!(error.retry_after.is_some() && sent.elapsed() >= PENDING_TIMEOUT, "{error}");
        }
    }
}

#[test]
fn requests_wait_for_a_subtree_that_is_being_taken_over() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"1")).await.unwrap();
        rank.stop().await;
        world.records.hold_reads(true);
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut client = rank.connect(1).await;
        assert_requests_wait(&world, &mut client, vec![stat("file"), write_file("other", b"2")]).await;
        rank.stop().await;
    });
}

#[test]
fn r14_requests_of_a_newer_session_wait_for_the_takeover() {
    run(async {
        let world = World::default();
        world.records.hold_reads(true);
        let rank = TestRank::start(&world, 1, CACHE).await;
        tokio::task::yield_now().await;
        rank.change_map(|map| {
            map.sessions.insert(ClientId(77), Session::default());
        });
        let mut client = rank.connect(77).await;
        assert_requests_wait(&world, &mut client, vec![write_file("file", b"1")]).await;
        rank.stop().await;
    });
}

#[test]
fn requests_wait_a_limited_time_for_a_takeover() {
    run(async {
        let world = World::default();
        let slow = World { records: world.records.clone().with_read_delay(Duration::from_secs(3600)), ..world };
        let rank = TestRank::start(&slow, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let first = client.send(vec![stat("file")]).await[0];
        let error = result(client.reply(first).await).unwrap_err();
        assert_eq!(error.reason, Reason::Unavailable, "{error}");
        assert!(error.retry_after.is_some());
        // When another rank becomes the owner, the waiting request is redirected at once.
        let second = client.send(vec![stat("file")]).await[0];
        assert!(client.is_unanswered(second).await);
        rank.change_map(|map| {
            add_rank_1(map);
            let root = map.subtrees.get_mut(&ROOT_SUBTREE).unwrap();
            (root.owner, root.epoch) = (Rank(1), Epoch(2));
        });
        let Reply::Redirect(redirect) = client.reply(second).await else { panic!("no redirect") };
        assert_eq!(redirect.rank, 1);
        rank.stop().await;
    });
}
