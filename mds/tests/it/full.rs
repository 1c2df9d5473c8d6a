//! A full metadata pool (I9, R5, R7).

use std::time::Duration;

use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{GrantSizeRequest, OpenFlag, PutFileRequest, SetAttrRequest, WriteRequest};
use pando_proto::osd::Fullness;
use pando_proto::{Errno, Error, Reason, ShardId};
use pando_test_support::wait::wait_until_async;

use crate::fake::Gate;
use crate::harness::*;

const CACHE: u64 = 64 << 20;

#[test]
fn only_changes_of_the_refused_batch_fail_with_enospc() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("ready", b"")).await.unwrap();
        world.records.set_gate(Gate::Closed);
        let refused = client.send(vec![write_file("refused", b"1")]).await[0];
        world.records.wait_for_commits(1).await;
        let later = client.send(vec![write_file("later", b"2")]).await[0];
        assert!(client.is_unanswered(later).await);
        world.records.refuse_next(Error::new(Reason::NoSpace, "full"));
        world.records.set_gate(Gate::Open);
        assert_eq!(result(client.reply(refused).await).unwrap_err().reason, Reason::NoSpace, "I9");
        assert_eq!(result(client.reply(later).await).unwrap_err().reason, Reason::Unavailable, "R7: it is run again");
        client.repeat(later, write_file("later", b"2")).await;
        let mut reply = result(client.reply(later).await);
        while reply.is_err() {
            client.repeat(later, write_file("later", b"2")).await;
            reply = result(client.reply(later).await);
        }
        assert_eq!(client.call(stat("refused")).await.unwrap_err().errno, Errno::ENOENT);
        rank.stop().await;
    });
}

#[test]
fn a_durable_truncate_never_fails_with_enospc() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let (mut client, mut other) = (rank.connect(1).await, rank.connect(2).await);
        client.call(write_file("file", b"small")).await.unwrap();
        client.call(open("file", 1, &[OpenFlag::Read, OpenFlag::Write])).await.unwrap();
        let write =
            WriteRequest { handle: 1, offset: 5, data: vec![1; 8000].into(), append: false, ..Default::default() };
        let Reply::Write(outgrown) = client.call(Op::Write(write)).await.unwrap() else { panic!() };
        let (ino, placement) = (outgrown.attr.unwrap().ino, outgrown.placement.unwrap());
        let size = placement.object_size + 100;
        client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap();
        world.objects.put(ino, 0, placement.generation, b"0123456789");
        world.objects.fail_trims(1_000_000);
        let truncate =
            SetAttrRequest { caller: root(), target: at("file"), size: Some(4), ..SetAttrRequest::default() };
        let truncate = Op::SetAttr(truncate);
        let cut = client.send(vec![truncate.clone()]).await[0];
        wait_until_async("the truncate is durable", async || {
            !world.records.keys(|key| matches!(key, Key::Purge(_))).is_empty()
        })
        .await;
        assert!(client.is_unanswered(cut).await, "R22");
        world.records.refuse_next(Error::new(Reason::NoSpace, "full"));
        assert_eq!(other.call(write_file("refused", b"")).await.unwrap_err().reason, Reason::NoSpace);
        assert_eq!(result(client.reply(cut).await).unwrap_err().reason, Reason::Unavailable, "it is done");
        world.objects.fail_trims(0);
        client.call(stat("file")).await.unwrap();
        client.repeat(cut, truncate).await;
        assert!(result(client.reply(cut).await).is_ok(), "R9: answered from q/");
        wait_until_async("the object is cut", async || world.objects.object(ino, 0).unwrap().1 == b"0123"[..]).await;
        rank.stop().await;
    });
}

/// Makes directories until the second part of a batch waits at the gate. Returns the name of that directory.
async fn mkdir_with_missing_part(world: &World, client: &mut Client) -> String {
    world.records.set_gate(Gate::Shards((1..(1 << 15)).map(ShardId).collect()));
    for n in 0..256 {
        let name = format!("next{n}");
        // Names of an earlier call exist already.
        let id = client.send(vec![mkdir(&name)]).await[0];
        let made = result(client.reply(id).await).is_ok();
        if made && world.records.waiting() > 0 {
            return name;
        }
    }
    panic!("no directory near the root was spread to another shard");
}

#[test]
fn r5_later_parts_and_repairs_use_the_reserve() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"")).await.unwrap();
        mkdir_with_missing_part(&world, &mut client).await;
        world.records.set_full(true);
        world.records.set_gate(Gate::Open);
        wait_until_async("the commits have passed", async || world.records.waiting() == 0).await;
        // A new epoch of the subtree would end the stream.
        client.call(unlink("file")).await.expect("R5: no later part is refused");
        world.records.set_full(false);
        client.call_when_there_is_room(write_file("file", b"")).await.unwrap();
        let name = mkdir_with_missing_part(&world, &mut client).await;
        rank.stop().await;
        world.records.set_full(true);
        world.records.set_gate(Gate::Open);
        let rank = TestRank::start(&world, 2, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(stat(&name)).await.expect("R5: a full pool takes the repair");
        rank.stop().await;
    });
}

#[test]
fn i9_writes_to_a_full_pool_are_refused_before_they_change_memory() {
    const MANY: usize = 200;
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        for number in 0..MANY {
            client.call(write_file(&format!("old{number}"), b"")).await.unwrap();
        }
        world.records.set_full(true);
        assert_eq!(client.call(write_file("new", b"1")).await.unwrap_err().reason, Reason::NoSpace);
        let mut client = rank.connect(2).await;
        for number in 0..MANY {
            let error = client.call(write_file("new", b"1")).await.unwrap_err();
            assert_eq!((error.reason, error.errno), (Reason::NoSpace, Errno::ENOSPC));
            client.call(stat(&format!("old{number}"))).await.expect("I9: it is read");
            client.call(unlink(&format!("old{number}"))).await.expect("I9: it is deleted");
        }
        assert_eq!(world.records.refusals(), 1, "R7: the subtree is opened anew only once");
        world.records.set_full(false);
        client.call_when_there_is_room(write_file("new", b"1")).await.expect("I9: it recovers");
        rank.stop().await;
    });
}

#[test]
fn r7_a_pool_that_reports_to_be_full_has_to_refuse_no_batch() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("old", b"")).await.unwrap();
        world.records.set_fullness(Fullness::Full);
        client.call(write_file("last", b"1")).await.expect("the rank does not know yet");
        world.records.set_fullness(Fullness::Exhausted);
        // Time passes, in which the rank has to keep its knowledge.
        for _ in 0..30 {
            assert_eq!(client.call(write_file("new", b"1")).await.unwrap_err().reason, Reason::NoSpace);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let put = PutFileRequest { target: at("old"), content: Some(Content::Data("".into())), ..Default::default() };
        assert_eq!(client.call(Op::PutFile(put.into())).await.unwrap_err().reason, Reason::NoSpace, "R148");
        client.call(unlink("old")).await.expect("I9: it is deleted");
        assert_eq!(world.records.refusals(), 0);
        world.records.set_fullness(Fullness::NotFull);
        client.call_when_there_is_room(write_file("new", b"1")).await.expect("I9: it recovers");
        rank.stop().await;
    });
}

#[test]
fn i9_a_delete_in_a_refused_batch_is_repeated_and_succeeds() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("old", b"")).await.unwrap();
        world.records.set_full(true);
        let ids = client.send(vec![write_file("new", b"1"), unlink("old")]).await;
        for (id, op, errno) in [(ids[0], write_file("new", b"1"), Some(Errno::ENOSPC)), (ids[1], unlink("old"), None)] {
            let mut reply = result(client.reply(id).await);
            while reply.as_ref().is_err_and(Error::is_retryable) {
                client.repeat(id, op.clone()).await;
                reply = result(client.reply(id).await);
            }
            assert_eq!(reply.err().map(|error| error.errno), errno);
        }
        rank.stop().await;
    });
}
