//! File data: spills, truncates and purges (R22 to R24, I7).

use bytes::Bytes;
use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{DataHome, GrantSizeRequest, OpenFlag, Placement, SetAttrRequest, WriteRequest};
use pando_proto::{Errno, Reason};
use pando_test_support::wait::wait_until_async;

use crate::fake::Gate;
use crate::harness::*;

const CACHE: u64 = 64 << 20;
const READ_WRITE: [OpenFlag; 2] = [OpenFlag::Read, OpenFlag::Write];

fn write(handle: u64, offset: u64, data: &[u8]) -> Op {
    Op::Write(WriteRequest { handle, offset, data: Bytes::copy_from_slice(data), append: false, ..Default::default() })
}

fn truncate(path: &str, size: u64) -> Op {
    let (caller, target) = (root(), at(path));
    Op::SetAttr(SetAttrRequest { caller, target, size: Some(size), ..SetAttrRequest::default() })
}

async fn outgrow(client: &mut Client, path: &str, handle: u64) -> (u64, Placement) {
    client.call(write_file(path, b"small")).await.unwrap();
    client.call(open(path, handle, &READ_WRITE)).await.unwrap();
    let Reply::Write(reply) = client.call(write(handle, 5, &[1; 8000])).await.unwrap() else { panic!() };
    assert!(!reply.written, "it belongs to objects");
    (reply.attr.unwrap().ino, reply.placement.unwrap())
}

async fn wait_for_purges(world: &World) {
    let is_done = async || world.records.keys(|key| matches!(key, Key::Purge(_))).is_empty();
    wait_until_async("the purge records are deleted", is_done).await;
}

#[test]
fn r24_a_growing_file_moves_completely_to_objects() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        assert_eq!(placement.home(), DataHome::Objects);
        let (generation, body) = world.objects.object(ino, 0).expect("R24: the body is an object now");
        assert_eq!((&body[..], generation), (&b"small"[..], placement.generation));
        let left = world.records.keys(|key| matches!(key, Key::Body(_) | Key::Purge(_)));
        assert_eq!(left, [], "never two homes for the same bytes");
        rank.stop().await;
    });
}

#[test]
fn r24_after_a_failed_spill_the_file_keeps_its_inline_body() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        client.call(write_file("file", b"small")).await.unwrap();
        client.call(open("file", 1, &READ_WRITE)).await.unwrap();
        world.objects.set_full(true);
        let error = client.call(write(1, 5, &[1; 8000])).await.unwrap_err();
        assert_eq!((error.reason, error.errno), (Reason::NoSpace, Errno::ENOSPC), "I9");
        assert_eq!(body_of(client.call(read_file("file")).await.unwrap()).as_deref(), Some(&b"small"[..]));
        world.objects.set_full(false);
        wait_for_purges(&world).await;
        let Reply::Write(reply) = client.call(write(1, 5, &[1; 8000])).await.unwrap() else { panic!() };
        assert_eq!(reply.placement.unwrap().home(), DataHome::Objects);
        rank.stop().await;
    });
}

#[test]
fn inline_bodies_that_move_to_objects_are_limited_by_their_bytes() {
    run(async {
        let world = World { inline_limit: Some(256 << 10), ..World::default() };
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        for number in 1..=80 {
            let path = format!("{number}");
            client.call(write_file(&path, &vec![1; 250 << 10])).await.unwrap();
            client.call(open(&path, number, &READ_WRITE)).await.unwrap();
        }
        // No spill can end.
        world.records.set_gate(Gate::Closed);
        let grow = |number| write(number, 250 << 10, &[1; 8000]);
        let writes = client.send((1..=80).map(grow).collect()).await;
        let refused = result(client.reply(writes[79]).await).unwrap_err();
        assert_eq!(refused.reason, Reason::Overloaded, "20 MiB do not move at once (I8)");
        assert!(client.is_unanswered(writes[0]).await && client.is_unanswered(writes[60]).await);
        world.records.set_gate(Gate::Open);
        result(client.reply(writes[60]).await).unwrap();
        client.call(grow(80)).await.unwrap();
        rank.stop().await;
    });
}

#[test]
fn i7_objects_of_an_unlinked_file_are_purged_after_failures() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        let size = placement.object_size * 3;
        client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap();
        for index in 0..3 {
            world.objects.put(ino, index, placement.generation, b"data");
        }
        client
            .call(Op::Close(pando_proto::mds::CloseRequest { handle: 1, report: None, ..Default::default() }))
            .await
            .unwrap();
        // The data pool does not answer, and then the rank stops.
        world.objects.fail_trims(1_000_000);
        client.call(unlink("file")).await.unwrap();
        assert_eq!(world.objects.count(), 3);
        rank.stop().await;
        world.objects.fail_trims(2);
        let rank = TestRank::start(&world, 2, CACHE).await;
        // Sessions that may have had the file open have ended (R19).
        rank.change_map(|map| map.sessions.clear());
        wait_until_async("the objects are purged", async || world.objects.count() == 0).await;
        // The purge record is deleted when the purge is durable.
        wait_for_purges(&world).await;
        rank.stop().await;
    });
}

#[test]
fn r22_the_reply_to_a_truncate_waits_until_the_objects_are_truncated() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        let size = placement.object_size + 100;
        client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap();
        world.objects.put(ino, 0, placement.generation, b"0123456789");
        world.objects.put(ino, 1, placement.generation, b"tail");
        client.call(truncate("file", 4)).await.unwrap();
        assert_eq!(world.objects.object(ino, 0).unwrap().1, b"0123"[..], "R22: cut before the answer");
        assert_eq!(world.objects.object(ino, 1), None);
        rank.stop().await;
    });
}

#[test]
fn r22_new_objects_wait_for_the_purge_of_the_old_ones() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        // The trims fail until the grant has met the purge.
        world.objects.fail_trims(1);
        client.call(truncate("file", 0)).await.unwrap();
        assert!(world.objects.object(ino, 0).is_some(), "the truncation does not wait for the purge");
        let size = placement.object_size;
        let Reply::GrantSize(reply) =
            client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap()
        else {
            panic!()
        };
        assert_eq!(world.objects.object(ino, 0), None, "R22: what is written now is not deleted any more");
        assert_eq!(reply.placement.unwrap().max_size, size);
        rank.stop().await;
    });
}

#[test]
fn r23_the_unreported_part_is_deleted_before_the_next_grant() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        let size = placement.object_size * 2;
        client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap();
        world.objects.put(ino, 0, placement.generation, b"smallunreported");
        world.objects.put(ino, 1, placement.generation, b"unreported");
        client
            .call(Op::Close(pando_proto::mds::CloseRequest { handle: 1, report: None, ..Default::default() }))
            .await
            .unwrap();
        client.call(open("file", 2, &READ_WRITE)).await.unwrap();
        client.call(Op::GrantSize(GrantSizeRequest { handle: 2, size, ..Default::default() })).await.unwrap();
        assert_eq!(world.objects.object(ino, 0).unwrap().1, b"small"[..], "R23");
        assert_eq!(world.objects.object(ino, 1), None);
        rank.stop().await;
    });
}

#[test]
fn a_purge_ends_if_another_owner_has_deleted_the_objects() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        world.objects.put(ino, 0, placement.generation + 9, b"later");
        client.call(truncate("file", 0)).await.unwrap();
        wait_for_purges(&world).await;
        assert_eq!(world.objects.object(ino, 0).unwrap().1, b"later"[..], "R22");
        rank.stop().await;
    });
}

#[test]
fn a_purge_with_a_waiting_request_overtakes_blocked_purges() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = outgrow(&mut client, "file", 1).await;
        // There are more files than are purged at once, and their objects are in a placement group that is down.
        for number in 0..40 {
            let path = format!("gone{number}");
            let (gone, _) = outgrow(&mut client, &path, 9).await;
            world.objects.fail_trims_of(gone);
            client
                .call(Op::Close(pando_proto::mds::CloseRequest { handle: 9, report: None, ..Default::default() }))
                .await
                .unwrap();
            client.call(unlink(&path)).await.unwrap();
        }
        client.call(truncate("file", 0)).await.unwrap();
        let size = placement.object_size;
        client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size, ..Default::default() })).await.unwrap();
        assert_eq!(world.objects.object(ino, 0), None);
        assert_eq!(world.objects.count(), 40);
        rank.stop().await;
    });
}

/// Creates a file with one byte at its very end.
async fn sparse(world: &World, client: &mut Client, path: &str) -> u64 {
    const SIZE: u64 = 1 << 40;
    let (ino, placement) = outgrow(client, path, 1).await;
    client.call(Op::GrantSize(GrantSizeRequest { handle: 1, size: SIZE, ..Default::default() })).await.unwrap();
    for index in [0, 3, (SIZE - 1) / placement.object_size] {
        world.objects.put(ino, index, placement.generation, b"data");
    }
    ino
}

#[test]
fn i7_a_sparse_file_is_purged_by_its_existing_objects() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let ino = sparse(&world, &mut client, "file").await;
        client.call(truncate("file", 4)).await.unwrap();
        assert_eq!(world.objects.object(ino, 0).unwrap().1, b"data"[..]);
        assert_eq!(world.objects.count(), 1, "R22: cut before the answer");
        assert!(world.objects.trims() <= 9, "{} trims, for 8 groups and what is cut in two", world.objects.trims());
        let before = world.objects.trims();
        client
            .call(Op::Close(pando_proto::mds::CloseRequest { handle: 1, report: None, ..Default::default() }))
            .await
            .unwrap();
        sparse(&world, &mut client, "other").await;
        client
            .call(Op::Close(pando_proto::mds::CloseRequest { handle: 1, report: None, ..Default::default() }))
            .await
            .unwrap();
        client.call(unlink("other")).await.unwrap();
        // Sessions that may have had the file open have ended (R19).
        rank.change_map(|map| map.sessions.clear());
        wait_until_async("the objects are purged", async || world.objects.count() == 1).await;
        wait_for_purges(&world).await;
        assert!(world.objects.trims() - before <= 8, "{} trims", world.objects.trims() - before);
        rank.stop().await;
    });
}
