//! Memory budget of the caches, and of the replies that wait (I8).

use bytes::Bytes;
use pando_proto::Reason;
use pando_proto::mds::ReaddirRequest;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;

use crate::harness::*;

#[test]
fn the_cache_keeps_its_budget_and_fetches_evicted_records_again() {
    const BUDGET: u64 = 256 << 10;
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, BUDGET).await;
        let mut client = rank.connect(1).await;
        client.call(mkdir("dir")).await.unwrap();
        let body = |n: usize| format!("{n}").repeat(200);
        for round in 0..20 {
            let operations = (0..50).map(|n| write_file(&format!("dir/{round}-{n}"), body(n).as_bytes())).collect();
            for id in client.send(operations).await {
                result(client.reply(id).await).unwrap();
            }
            client.lowest += 50;
        }
        let used = || {
            let used = rank.handle.cache_usage();
            used.meta_bytes + used.body_bytes
        };
        while used() > BUDGET {
            client.call(stat("dir")).await.unwrap();
        }
        for round in (0..20).step_by(7) {
            let read = client.call(read_file(&format!("dir/{round}-{}", round + 1))).await.unwrap();
            assert_eq!(body_of(read).as_deref(), Some(body(round + 1).as_bytes()));
        }
        while used() > BUDGET {
            client.call(stat("dir")).await.unwrap();
        }
        rank.stop().await;
    });
}

#[test]
fn requests_of_a_client_that_does_not_read_replies_are_refused() {
    run(async {
        let world = World { inline_limit: Some(64 << 10), ..World::default() };
        let rank = TestRank::start(&world, 1, 64 << 20).await;
        let mut client = rank.connect(1).await;
        let body = vec![7; 60 << 10];
        client.call(write_file("file", &body)).await.unwrap();
        // 900 reads of 60 KiB exceed the limit for waiting replies.
        let mut reads = Vec::new();
        for _ in 0..9 {
            reads.extend(client.send(vec![read_file("file"); 100]).await);
        }
        // Busy sessions are served in rounds, so the reads have run when as many requests of another session have.
        let mut other = rank.connect(2).await;
        for id in other.send(vec![stat("file"); 900]).await {
            other.reply(id).await;
        }
        let (mut read, mut refused) = (0, 0);
        for id in reads {
            match result(client.reply(id).await) {
                Ok(reply) => {
                    assert_eq!(body_of(reply).as_deref(), Some(&body[..]));
                    read += 1;
                }
                Err(error) => {
                    assert_eq!(error.reason, Reason::Overloaded, "{error}");
                    refused += 1;
                }
            }
        }
        assert!(read > 20 && refused > 0, "{read} read, {refused} refused (I8)");
        assert_eq!(body_of(client.call(read_file("file")).await.unwrap()).as_deref(), Some(&body[..]));
        rank.stop().await;
    });
}

/// Writes 100 files of 250 KiB, which are 24 MiB, and starts the rank again with an empty cache.
async fn with_large_bodies() -> (World, TestRank, Client) {
    let world = World { inline_limit: Some(256 << 10), ..World::default() };
    let rank = TestRank::start(&world, 1, 64 << 20).await;
    let mut client = rank.connect(1).await;
    client.call(mkdir("dir")).await.unwrap();
    for number in 0..100 {
        client.call(write_file(&format!("dir/{number:02}"), &vec![number; 250 << 10])).await.unwrap();
    }
    rank.stop().await;
    let rank = TestRank::start(&world, 2, 64 << 20).await;
    let mut client = rank.connect(1).await;
    client.call(stat("dir")).await.unwrap();
    world.records.take_most_read_bytes();
    (world, rank, client)
}

#[test]
fn fetches_of_large_bodies_are_limited_by_their_bytes() {
    run(async {
        let (world, rank, mut client) = with_large_bodies().await;
        let file = |number: u8| format!("dir/{number:02}");
        for id in client.send((0..100).map(|number| stat(&file(number))).collect()).await {
            result(client.reply(id).await).unwrap();
        }
        world.records.hold_reads(true);
        let reads = client.send((0..100).map(|number| read_file(&file(number))).collect()).await;
        assert!(client.is_unanswered(reads[0]).await);
        world.records.hold_reads(false);
        for (number, id) in (0..100).zip(reads) {
            let read = match result(client.reply(id).await) {
                // So many replies do not fit into the queue of one client.
                Err(error) if error.reason == Reason::Overloaded => client.call(read_file(&file(number))).await,
                other => other,
            };
            assert_eq!(body_of(read.unwrap()).as_deref(), Some(&vec![number; 250 << 10][..]));
        }
        let most = world.records.take_most_read_bytes();
        assert!(most > 4 << 20 && most < 17 << 20, "{most} bytes were fetched at the same time (I8)");
        rank.stop().await;
    });
}

#[test]
fn a_listing_with_bodies_fetches_no_more_than_it_returns() {
    run(async {
        let (world, rank, mut client) = with_large_bodies().await;
        let (mut after, mut listed) = (Bytes::new(), 0);
        loop {
            let request = ReaddirRequest { target: at("dir"), after, want_bodies: true, ..Default::default() };
            let Reply::Readdir(page) = client.call(Op::Readdir(request)).await.unwrap() else { panic!() };
            assert!(page.entries.iter().all(|entry| entry.body.as_ref().is_some_and(|body| body.len() == 250 << 10)));
            listed += page.entries.len();
            let most = world.records.take_most_read_bytes();
            assert!(most < 2 << 20, "{most} bytes were fetched for {} entries", page.entries.len());
            if page.end {
                break;
            }
            after = page.entries.last().unwrap().name.clone();
        }
        assert_eq!(listed, 100);
        rank.stop().await;
    });
}
