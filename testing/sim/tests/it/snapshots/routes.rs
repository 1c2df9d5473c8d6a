//! Reads of a snapshot at other ranks than its owner (R107).

use futures_util::future::join_all;
use pando_client::internal::reads_at_other_ranks;

use super::*;

const FILES: usize = 12;

/// Makes the snapshot `v1` of files with this content.
async fn fill(world: &World, content: &str) {
    for file in 0..FILES {
        world.c.write(format!("/s/{file}"), content.to_owned()).await.unwrap();
    }
    world.snapshot("v1").await;
}

/// Reads all files at once, so that each rank gets its reads before any of them ends the route.
async fn expect_all(reader: &Client, expected: Result<&str, Errno>) {
    for read in join_all((0..FILES).map(|file| reader.read(format!("/s/.snapshots/v1/{file}")))).await {
        assert_eq!(read.as_deref().map_err(pando_client::Error::errno), expected.map(str::as_bytes));
    }
}

/// Reads until the other ranks have answered.
async fn spread(reader: &Client, content: &str) {
    let before = reads_at_other_ranks(reader);
    for _ in 0..2 {
        expect_all(reader, Ok(content)).await;
    }
    assert!(reads_at_other_ranks(reader) > before);
}

/// Runs a change while rank 2 gets no maps, and `check` as soon as the change has returned. The reader has no new map
/// either, so it still follows its route.
async fn with_old_maps(world: &World, change: impl Future<Output = ()>, check: impl Future<Output = ()>) {
    let inject = async |fault: fn(String, String) -> Fault| {
        for host in ["mds-2", "script"] {
            world.cluster.inject(fault("mon-1".into(), host.into())).await;
        }
    };
    // With a current route to the directory, the client of the change needs no map.
    world.c.metadata("/s").await.unwrap();
    inject(Fault::Hold).await;
    let releasing = async {
        sleep(SECOND / 2).await;
        inject(Fault::Release).await;
    };
    let changing = async {
        change.await;
        check.await;
    };
    tokio::join!(changing, releasing);
}

#[test]
fn r107_no_rank_shows_a_snapshot_after_a_chmod_or_its_removal() {
    play(async |world, c| {
        fill(world, "old").await;
        let reader = world.cluster.connect().await.unwrap().as_user(7, 7, []);
        for dir in ["/s", "/"] {
            spread(&reader, "old").await;
            let closing = async { c.set_permissions(dir, 0o700).await.unwrap() };
            with_old_maps(world, closing, expect_all(&reader, Err(Errno::EACCES))).await;
            c.set_permissions(dir, 0o755).await.unwrap();
        }
        spread(&reader, "old").await;
        let removing = async { c.remove_snapshot("/s", "v1").await.unwrap() };
        with_old_maps(world, removing, expect_all(&reader, Err(Errno::ENOENT))).await;
        fill(world, "new").await;
        spread(&reader, "new").await;
        reader.close().await.unwrap();
    });
}

#[test]
fn r107_the_owner_answers_for_a_rank_that_hangs_or_lacks_the_pool() {
    play(async |world, c| {
        let content = large('1');
        fill(world, &content).await;
        spread(c, &content).await;
        world.cluster.inject(Fault::Freeze("mds-2".into())).await;
        expect_all(c, Ok(&content)).await;
        world.cluster.inject(Fault::Thaw("mds-2".into())).await;
        world.cluster.until("rank 2 is up", || c.map().ranks.values().all(|rank| rank.up)).await.unwrap();

        c.remove_snapshot("/s", "v1").await.unwrap();
        fill(world, "small").await;
        spread(c, "small").await;
        world.with_osds(Fault::Hold, "mds-2").await;
        expect_all(&c.with_deadline(4 * SECOND), Ok("small")).await;
        world.with_osds(Fault::Release, "mds-2").await;
    });
}
