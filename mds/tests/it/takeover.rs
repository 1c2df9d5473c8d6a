//! Takeovers after crashes and moves (R3, R5, R19).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Pg};
use pando_mds::backends::Records as _;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{FORMAT, Key};
use pando_mds_core::snapshots::encode_record;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::client_frame::Frame as Up;
use pando_proto::mds::operation::Op;
use pando_proto::mds::server_frame::Frame as Down;
use pando_proto::mds::{
    CloseRequest, Completed, CompletedRecord, KeepAlive, OpenFlag, ReclaimRequest, ReclaimedHandle, RedoPart, RedoPut,
    RedoRecord, ShardListRecord,
};
use pando_proto::osd::{CommitRequest, Record};
use pando_proto::{ClientId, Epoch, Error, Ino, Reason, ShardId};
use pando_test_support::wait::wait_until_async;
use prost::Message as _;

use crate::fake::Gate;
use crate::harness::*;

const CACHE: u64 = 64 << 20;

#[test]
fn r5_a_mkdir_is_complete_after_a_crash_between_its_parts() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        // Directories near the root are in different shards: find one in another shard than the root.
        let mut spread = None;
        for n in 0..32 {
            client.call(mkdir(&format!("dir{n}"))).await.unwrap();
            let dirs = world.records.keys(|key| matches!(key, Key::Inode(ino) if ino.shard() != ShardId(0)));
            if let Some(key) = dirs.first() {
                spread = Some(key.shard());
                break;
            }
        }
        assert!(spread.is_some(), "no directory was spread");
        // Commits to all shards but the first wait, so that the second parts are missing.
        world.records.set_gate(Gate::Shards((1..(1 << 15)).map(ShardId).collect::<BTreeSet<_>>()));
        let mut made = Vec::new();
        for n in 0..8 {
            let name = format!("next{n}");
            let id = client.send(vec![mkdir(&name)]).await[0];
            if result(client.reply(id).await).is_ok() {
                made.push(name);
            }
            if !world.records.keys(|key| matches!(key, Key::Redo(..))).is_empty() {
                break;
            }
        }
        let redos = world.records.keys(|key| matches!(key, Key::Redo(..))).len();
        assert!(redos > 0, "R5: a redo record waits for its second part");
        rank.stop().await;
        world.records.set_gate(Gate::Open);
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut client = rank.connect(1).await;
        for name in &made {
            client.call(stat(name)).await.expect("I1: acknowledged with the first part");
            client.call(write_file(&format!("{name}/file"), b"x")).await.unwrap();
        }
        rank.stop().await;
    });
}

/// The list of shards is lost with the home shard. Shard 1 has a redo record with a part for each further shard.
#[test]
fn r5_after_a_loss_only_the_parts_that_a_whole_shard_lacks_are_applied() {
    const LOST: ShardId = ShardId(2);
    const BEHIND: ShardId = ShardId(3);
    const AHEAD: ShardId = ShardId(4);
    let lose = |map: &mut ClusterMap| {
        for shard in [Ino::ROOT.shard(), LOST] {
            let id = map.pg_of_shard(shard);
            map.pgs.insert(id, Pg { forgiven: 2, loss_number: 2, ..Pg::default() });
        }
        map.ino_cursors.extend((1..6).map(|shard| (ShardId(shard), 1000)));
    };
    run(async {
        let world = World { first_change: Some(lose), ..World::default() };
        let key = |shard| Key::Body(Ino::new(shard, 500).unwrap());
        let commit = |shard: ShardId, batch, key: Key, value: Bytes| {
            let puts = vec![Record { key: key.encode(), value }];
            let request = CommitRequest {
                shard: shard.0.into(),
                subtree: ROOT_SUBTREE.0,
                epoch: 1,
                batch,
                puts,
                ..Default::default()
            };
            world.records.raise(shard, ROOT_SUBTREE, 1);
            world.records.commit(request)
        };
        let part = |shard: ShardId| RedoPart {
            shard: shard.0.into(),
            puts: vec![RedoPut { key: key(shard).encode(), value: "part".into() }],
            deletes: Vec::new(),
        };
        let redo = RedoRecord { parts: [LOST, BEHIND, AHEAD].map(part).into(), loss_number: 0 };
        commit(ShardId(1), 7, Key::Redo(ShardId(1), ROOT_SUBTREE, Epoch(1), 7), encode_record(&redo)).await.unwrap();
        commit(AHEAD, 8, key(AHEAD), "later".into()).await.unwrap();

        for generation in [2, 3] {
            let rank = TestRank::start(&world, generation, CACHE).await;
            rank.connect(1).await.call(stat("")).await.unwrap();
            let values = [LOST, BEHIND, AHEAD].map(|shard| world.records.value(&key(shard)));
            assert_eq!(values, [None, Some("part".into()), Some("later".into())]);
            let list = world.records.value(&Key::ShardList(Ino::ROOT.shard(), ROOT_SUBTREE)).unwrap();
            assert_eq!(decode_record::<ShardListRecord>(&list).unwrap().shards, [0, 1, 3, 4]);
            rank.stop().await;
        }
    });
}

#[test]
fn a_restarted_rank_serves_all_files() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        for dir in 0..10 {
            client.call(mkdir(&format!("d{dir}"))).await.unwrap();
            client.call(mkdir(&format!("d{dir}/sub"))).await.unwrap();
            client.call(write_file(&format!("d{dir}/sub/f"), format!("body {dir}").as_bytes())).await.unwrap();
        }
        rank.stop().await;
        for generation in 2..4 {
            let rank = TestRank::start(&world, generation, CACHE).await;
            let mut client = rank.connect(1).await;
            for dir in 0..10 {
                let read = client.call(read_file(&format!("d{dir}/sub/f"))).await.unwrap();
                assert_eq!(body_of(read).as_deref(), Some(format!("body {dir}").as_bytes()));
            }
            client.call(write_file(&format!("d0/sub/more{generation}"), b"")).await.unwrap();
            rank.stop().await;
        }
    });
}

fn orphans(world: &World) -> usize {
    world.records.keys(|key| matches!(key, Key::Orphan(_))).len()
}

async fn unlinked_but_open(world: &World, client: &mut Client) -> u64 {
    client.call(write_file("file", b"still here")).await.unwrap();
    let opened = client.call(open("file", 5, &[OpenFlag::Read])).await.unwrap();
    let pando_proto::mds::operation_result::Result::Open(opened) = opened else { panic!("{opened:?}") };
    client.call(unlink("file")).await.unwrap();
    assert_eq!(orphans(world), 1);
    opened.attr.unwrap().ino
}

#[test]
fn r19_an_unlinked_open_file_survives_a_restart_of_the_rank() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let ino = unlinked_but_open(&world, &mut rank.connect(1).await).await;
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        // All other sessions end; client 1 registers its handle again (R19).
        rank.change_map(|map| map.sessions.retain(|client, _| *client == ClientId(1)));
        let mut client = rank.connect(1).await;
        client.call(reclaim(vec![ReclaimedHandle { handle: 5, ino, flags: 1 }])).await.unwrap();
        let read = Op::Read(pando_proto::mds::ReadRequest { handle: 5, offset: 0, length: 100, ..Default::default() });
        let reply = client.call(read).await.unwrap();
        let pando_proto::mds::operation_result::Result::Read(read) = reply else { panic!("{reply:?}") };
        assert_eq!(read.data.as_deref(), Some(&b"still here"[..]));
        assert_eq!(orphans(&world), 1);
        // All sessions have registered their handles or have ended, and the file is still open.
        client.call(reclaim(vec![])).await.unwrap();
        assert_eq!(orphans(&world), 1);
        rank.change_map(|map| map.sessions.clear());
        wait_until_async("the orphan is removed", async || orphans(&world) == 0).await;
        assert!(world.records.keys(|key| *key == Key::Inode(Ino(ino))).is_empty(), "I7");
        rank.stop().await;
    });
}

#[test]
fn r19_orphans_wait_for_every_older_session() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        unlinked_but_open(&world, &mut rank.connect(1).await).await;
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut other = rank.connect(2).await;
        other.call(write_file("else", b"")).await.unwrap();
        other.call(reclaim(vec![])).await.unwrap();
        assert_eq!(orphans(&world), 1, "R19: client 1 may still hold it open");
        rank.change_map(|map| map.sessions.retain(|client, _| *client == ClientId(2)));
        wait_until_async("the orphan is removed", async || orphans(&world) == 0).await;
        rank.stop().await;
    });
}

#[test]
fn i7_a_failed_removal_of_an_orphan_is_repeated() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        unlinked_but_open(&world, &mut rank.connect(1).await).await;
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        rank.connect(2).await.call(stat("absent")).await.unwrap_err();
        world.records.fail_reads(1);
        rank.change_map(|map| map.sessions.clear());
        wait_until_async("the orphan is removed", async || orphans(&world) == 0).await;
        rank.stop().await;
    });
}

fn reclaim(handles: Vec<ReclaimedHandle>) -> Op {
    Op::Reclaim(ReclaimRequest { handles })
}

fn read(handle: u64) -> Op {
    Op::Read(pando_proto::mds::ReadRequest { handle, offset: 0, length: 100, ..Default::default() })
}

#[test]
fn r19_an_unlinked_open_file_survives_a_new_epoch_of_the_subtree() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        rank.change_map(|map| map.sessions.retain(|client, _| client.0 <= 2));
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        let ino = unlinked_but_open(&world, &mut client).await;
        world.records.refuse_next(Error::new(Reason::NoSpace, "full"));
        assert_eq!(other.call(write_file("refused", b"")).await.unwrap_err().reason, Reason::NoSpace);
        other.call_when_there_is_room(write_file("else", b"")).await.unwrap();
        for who in [&mut client, &mut other] {
            // This message is for the earlier actor, and arrives late.
            who.call(reclaim(vec![])).await.unwrap();
            who.learn(&rank);
        }
        other.call(reclaim(vec![])).await.unwrap();
        assert_eq!(orphans(&world), 1, "R19: client 1 is not back");
        client.call(reclaim(vec![ReclaimedHandle { handle: 5, ino, flags: 1 }])).await.unwrap();
        client.call(reclaim(vec![])).await.unwrap();
        other.call(write_file("last", b"")).await.unwrap();
        client.call(read(5)).await.expect("R19: the handle is as good as before");
        assert_eq!(orphans(&world), 1);
        client.call(Op::Close(CloseRequest { handle: 5, report: None, ..Default::default() })).await.unwrap();
        assert_eq!(orphans(&world), 0, "everyone is back, so the last close purges it");
        rank.stop().await;
    });
}

#[test]
fn r19_a_rank_names_the_waiting_subtrees_at_once_and_in_each_reply_to_a_keep_alive() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"")).await.unwrap();
        let mut awaiting = Vec::new();
        for reclaims in [false, true] {
            if reclaims {
                client.call(reclaim(vec![])).await.unwrap();
            }
            client.raw(Up::KeepAlive(KeepAlive::default())).await;
            // The messages of the actor arrive in order.
            client.call(write_file("file", b"")).await.unwrap();
            for frame in client.others() {
                if let Down::KeepAlive(alive) = frame {
                    awaiting.extend(alive.awaiting.into_iter().map(|subtree| (reclaims, subtree)));
                }
            }
        }
        assert_eq!(awaiting, [(false, 1), (false, 1)]);
        rank.stop().await;
    });
}

#[test]
fn r19_a_session_marked_without_handles_cannot_open_files() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        rank.change_map(|map| map.sessions.get_mut(&ClientId(1)).unwrap().without_handles = true);
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"x")).await.unwrap();
        let refused = client.call(open("file", 5, &[OpenFlag::Read])).await.unwrap_err();
        assert_eq!(refused.reason, Reason::InvalidRequest, "{refused}");
        rank.change_map(|map| map.sessions.get_mut(&ClientId(1)).unwrap().without_handles = false);
        client.call(open("file", 5, &[OpenFlag::Read])).await.unwrap();
        rank.stop().await;
    });
}

#[test]
fn r19_an_empty_reclaim_ends_the_wait_but_a_keep_alive_does_not() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        unlinked_but_open(&world, &mut client).await;
        rank.stop().await;
        let rank = TestRank::start(&world, 2, CACHE).await;
        rank.change_map(|map| map.sessions.retain(|client, _| client.0 <= 2));
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        other.call(write_file("else", b"")).await.unwrap();
        other.call(reclaim(vec![])).await.unwrap();
        client.raw(Up::KeepAlive(KeepAlive::default())).await;
        assert!(matches!(client.next_frame().await, Ok(Some(Down::KeepAlive(_)))));
        for name in ["more", "and", "more"] {
            other.call(write_file(name, b"")).await.unwrap();
        }
        assert_eq!(orphans(&world), 1, "R19: client 1 may be about to reclaim");
        client.call(reclaim(vec![])).await.unwrap();
        wait_until_async("the orphan is removed", async || orphans(&world) == 0).await;
        rank.stop().await;
    });
}

/// Stores `q/` records of an earlier epoch. Each has the result of one request of one of several clients.
fn remember(world: &World, count: u64) {
    for batch in 1..=count {
        let answer = Completed { client_id: 2 + batch % 8, request: batch, result: Bytes::from_static(b"") };
        let mut value = vec![FORMAT];
        value.extend(CompletedRecord { completed: vec![answer] }.encode_to_vec());
        world.records.put(&Key::Completed(ShardId(0), ROOT_SUBTREE, Epoch(1), batch), value.into());
    }
}

#[test]
fn r27_other_tasks_run_during_a_takeover_with_many_records() {
    run(async {
        const RECORDS: u64 = 20_000;
        let world = World::default();
        remember(&world, RECORDS);
        let turns = std::rc::Rc::new(std::cell::Cell::new(0));
        let (count, longest) = (std::rc::Rc::clone(&turns), std::rc::Rc::new(std::cell::Cell::new(Duration::ZERO)));
        let seen = std::rc::Rc::clone(&longest);
        let others = tokio::task::spawn_local(async move {
            let mut last = std::time::Instant::now();
            loop {
                tokio::task::yield_now().await;
                count.set(count.get() + 1);
                seen.set(seen.get().max(last.elapsed()));
                last = std::time::Instant::now();
            }
        });
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut client = rank.connect(1).await;
        let before = turns.get();
        let answer = client.call(stat("nothing")).await.unwrap_err();
        assert_eq!(answer.errno, pando_proto::Errno::ENOENT);
        println!("{RECORDS} records: {} turns of others, {:?} between two at most", turns.get(), longest.get());
        assert!(turns.get() >= RECORDS / 64, "{} turns of others, {before} before the request", turns.get());
        others.abort();
        rank.stop().await;
    });
}
