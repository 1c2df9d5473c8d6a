//! Open files with leases of their own (R28, R34, R35).

use futures_util::future::join_all;
use pando_client::{OpenOptions, ReadDirOptions};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{Acquire, Attach, Hello, LeaseRequest, WantedRecords};

use super::*;

const Y: &str = "/s/d/y";

/// Appends a record every few ticks. Returns the number of appends that have waited.
async fn append_slowly(mount: &Mount, record: &str, count: usize) -> usize {
    let mut waits = 0;
    for _ in 0..count {
        let began = Instant::now();
        ok(mount, Write(0, None, record)).await;
        waits += usize::from(!began.elapsed().is_zero());
        sleep(4 * TICK).await;
    }
    waits
}

/// Lets A append `a` to `x` under a lease on that file, and gives B the directory. The append stays in A's memory.
async fn separate_x(World { a, b, .. }: &World) {
    lease_exclusively(a, D).await;
    ok(a, Open(0, X)).await;
    ok(a, Write(0, None, "a")).await;
    lease_exclusively(b, D).await;
    assert_eq!(a.cache.contents().file_leases, 1);
}

#[test]
fn r35_mounts_that_write_their_own_files_in_one_directory_take_no_turns() {
    scenario(async |World { a, b, c, .. }| {
        let records = ["a", "b"].map(large);
        for (mount, path) in [(a, X), (b, Y)] {
            ok(mount, Put(path, "")).await;
            ok(mount, Open(0, path)).await;
        }
        let waits = tokio::join!(append_slowly(a, &records[0], 50), append_slowly(b, &records[1], 50));
        assert!(waits.0 <= 2 && waits.1 <= 2, "{waits:?}");
        assert!(ok(b, Get(X)).await == records[0].repeat(50));
        assert!(c.read(Y).await.unwrap() == records[1].repeat(50));
    });
}

#[test]
fn r28_each_write_under_a_file_lease_ends_what_others_have_cached() {
    scenario(async |world @ World { a, b, c, .. }| {
        separate_x(world).await;
        for size in 4..7 {
            cache_path(b, X).await;
            assert_eq!(local(b, Stat(X)), format!("1 {size}"));
            ok(a, Write(0, None, "a")).await;
            assert!(!b.is_in_kernel(X));
            let options = ReadDirOptions { metadata: true, ..ReadDirOptions::default() };
            let mut listing = c.read_dir_with(D, options).await.unwrap();
            assert_eq!(listing.next_entry().await.unwrap().unwrap().metadata().unwrap().len(), size + 1);
        }
        ok(a, Write(0, None, "!")).await;
        ok(b, Rename(X, Y)).await;
        assert_eq!(ok(b, Get(Y)).await, "oldaaaa!");
        ok(a, Write(0, None, "?")).await;
        ok(b, Unlink(Y)).await;
        assert_eq!(ok(a, Read(0)).await, "oldaaaa!?");
    });
}

#[test]
fn r28_a_closed_file_rejoins_its_directory() {
    scenario(async |world @ World { a, b, .. }| {
        separate_x(world).await;
        ok(a, Close(0)).await;
        sleep(3 * SECOND).await;
        assert_eq!(ok(b, Get(X)).await, "olda");
        assert_eq!([a, b].map(|mount| mount.cache.contents().file_leases), [0, 0]);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r36_a_file_lease_outlives_a_failover_and_ends_before_a_move() {
    scenario(async |world @ World { a, b, .. }| {
        separate_x(world).await;
        world.fail_over().await;
        ok(a, Write(0, None, "b")).await;
        assert_eq!(a.cache.contents().file_leases, 1);
        assert_eq!(ok(b, Get(X)).await, "oldab");
        ok(a, Write(0, None, "c")).await;
        world.move_to(0).await;
        assert_eq!(ok(b, Get(X)).await, "oldabc");
    });
}

#[test]
fn r34_a_file_that_grows_out_of_its_inode_leaves_the_directory_to_others() {
    scenario(async |world @ World { a, b, .. }| {
        separate_x(world).await;
        ok(a, Fsync(0)).await;
        ok(a, Write(0, None, &large("a"))).await;
        local(b, Put(Y, "b"));
        assert!(ok(b, Get(X)).await == format!("olda{}", large("a")));
    });
}

#[test]
fn r34_a_writer_without_a_cache_costs_only_its_file_the_leases() {
    scenario(async |World { a, c, .. }| {
        c.write(X, large("o")).await.unwrap();
        let file = OpenOptions::new().append(true).open(c, X).await.unwrap();
        file.append_at_end("c").await.unwrap();
        cache_path(a, X).await;
        lease_exclusively(a, D).await;
        for number in 0..5 {
            file.append_at_end("c").await.unwrap();
            assert_eq!(ok(a, Stat(X)).await, format!("1 {}", large("o").len() + 2 + number));
            local(a, Put(&numbered(D, number), "a"));
        }
        ok(a, Open(0, X)).await;
        ok(a, Write(0, None, "a")).await;
        file.append_at_end("c").await.unwrap();
        assert!(ok(a, Get(X)).await.ends_with("occccccac"));
    });
}

#[test]
fn r89_a_running_program_leaves_the_directory_to_others() {
    scenario(async |World { a, b, c, .. }| {
        c.set_permissions(X, 0o755).await.unwrap();
        let running = a.with_inode(X, async |x| {
            let mut program = x.open(false, 0).await?;
            program.mark_running().await;
            Ok(program)
        });
        let program = running.await.unwrap();
        lease_exclusively(b, D).await;
        fails(b, Truncate(X, 0), Errno::ETXTBSY).await;
        a.machine.run(async { drop(program) }).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r89_a_late_reclaim_ends_the_exclusive_lease_that_covers_a_program() {
    scenario(async |world @ World { a, b, c, .. }| {
        c.set_permissions(X, 0o755).await.unwrap();
        let running = b.with_inode(X, async |x| {
            let mut program = x.open(false, 0).await?;
            program.mark_running().await;
            Ok(program)
        });
        let program = running.await.unwrap();
        lease_exclusively(a, D).await;
        world.inject(Fault::Freeze, "b").await;
        world.fail_over().await;
        lease_exclusively(a, D).await;
        cache_path(a, X).await;
        assert_eq!(a.cache.contents().file_leases, 0, "the new owner knows of the program");
        world.inject(Fault::Thaw, "b").await;
        // The changes keep A from giving the lease back by itself.
        for _ in 0..4 {
            ok(a, Put(Y, "")).await;
            sleep(SECOND).await;
        }
        fails(a, Truncate(X, 0), Errno::ETXTBSY).await;
        b.machine.run(async { drop(program) }).await;
    });
}

/// Lets A make a write whose data wait for space.
async fn fill_disks_during(world: &World, write: Syscall<'_>) {
    join_all(OSDS.map(|osd| world.inject_between(Fault::Hold, "a", osd))).await;
    local(&world.a, write);
    world.fill_disks_under_a().await;
    fails(&world.a, Sync, Errno::ENOSPC).await;
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_separate_file_whose_data_wait_for_space_can_be_deleted() {
    for is_spilled in [false, true] {
        scenario(async move |world @ World { a, b, c, .. }| {
            let others = [0, 1].map(|number| numbered(D, number));
            for other in &others {
                c.write(other, "").await.unwrap();
            }
            if is_spilled {
                lease_exclusively(a, D).await;
                ok(a, Open(0, X)).await;
                ok(a, Write(0, None, &large("a"))).await;
                append_slowly(a, "a", 60).await;
            } else {
                c.write(X, large("o")).await.unwrap();
                separate_x(world).await;
            }
            ok(a, Fsync(0)).await;
            assert_eq!(a.cache.contents().file_leases, 1);
            fill_disks_during(world, Write(0, None, &large("w"))).await;
            ok(a, Close(0)).await;
            // These requests take the directory from A, and the rank learns that the pool is full.
            for other in &others {
                sleep(SECOND).await;
                c.remove_file(other).await.unwrap();
            }
            takes(..2 * SECOND, ok(a, Unlink(X))).await;
            ok(a, Sync).await;
            assert_eq!(ok(b, List(D)).await, "");
            world.make_space().await;
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_separate_file_beside_data_that_wait_for_space_can_be_deleted() {
    scenario(async |world @ World { a, b, c, .. }| {
        c.write("/s/t/other", "").await.unwrap();
        lease_exclusively(a, D).await;
        // The handle of this write keeps the file separate, and its request ends the lease on the file.
        ok(a, Open(0, X)).await;
        ok(a, Write(0, None, &large("a"))).await;
        lease_exclusively(a, D).await;
        assert_eq!(a.cache.contents().file_leases, 0);
        fill_disks_during(world, Put(Y, &large("y"))).await;
        // The rank learns that the pool is full.
        c.remove_file("/s/t/other").await.unwrap();
        sleep(SECOND).await;
        takes(..2 * SECOND, ok(a, Unlink(X))).await;
        ok(a, Close(0)).await;
        world.make_space().await;
        ok(a, Sync).await;
        assert_eq!(ok(b, List(D)).await, "y");
        assert!(ok(b, Get(Y)).await == large("y"));
    });
}

#[test]
fn r28_a_cache_of_release_0_6_gets_no_lease_that_covers_a_separate_file() {
    scenario(async |world @ World { c, .. }| {
        let [dir, file] = [c.metadata(D).await.unwrap().ino(), c.metadata(X).await.unwrap().ino()];
        separate_x(world).await;
        let map = c.map();
        let hello = Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: c.id().0, map_epoch: map.epoch.0 };
        let (subtree, subtree_epoch) = (world.subtree.0, world.epoch());
        let attach = Attach { hello: Some(hello), subtree, subtree_epoch, stream: 1, ..Attach::default() };
        let (requests, mut queue) = tokio::sync::mpsc::unbounded_channel();
        let send = |request| requests.send(LeaseRequest { request: Some(request) }).unwrap();
        send(Request::Attach(attach));
        let channel = pando_rpc::channel(&world.cluster.env().net, map.owner(world.subtree).unwrap().1).unwrap();
        let outgoing = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        let mut events = LeaseServiceClient::new(channel).stream(outgoing).await.unwrap().into_inner();
        let mut ask = async |ino, wanted: WantedRecords| {
            send(Request::Acquire(Acquire { ino, wanted: wanted.into(), ..Acquire::default() }));
            loop {
                if let Some(Event::Grant(grant)) = events.message().await.unwrap().unwrap().event {
                    return grant;
                }
            }
        };
        let listing = ask(dir, WantedRecords::Names).await;
        assert_eq!((listing.names.len(), Vec::from_iter(listing.inodes.iter().map(|it| it.ino))), (1, vec![dir]));
        assert_eq!(ask(file, WantedRecords::Unspecified).await.lease, None);
        assert_eq!(c.read(X).await.unwrap(), "olda");
        send(Request::Detach(true));
    });
}
