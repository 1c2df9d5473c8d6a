//! Clones that end by themselves, and snapshots that serve while their tree does not change (R128, R129).

use pando_client::{CloneEnd, CloneLifetime, CloneOptions};
use pando_sim::mount::Syscall::*;

use super::*;
use crate::scenarios::{file, with_a_cold_cache};

async fn clone_for(client: &Client, to: &str, lifetime: CloneLifetime) {
    let source = client.present_snapshot("/s").await.unwrap().path_in("/s");
    client.clone_tree_with(source, to, CloneOptions::default().lifetime(Some(lifetime))).await.unwrap();
}

async fn until_gone(client: &Client, path: &str) {
    while client.try_exists(path).await.unwrap() {
        sleep(SECOND).await;
    }
}

#[test]
fn r128_a_clone_on_several_ranks_ends_after_its_session_and_its_time() {
    play(async |world, c| {
        for path in ["/s/a/b/f", "/s/a/g", "/s/d/h"] {
            file(c, path, "small").await.unwrap();
        }
        let job = world.cluster.connect().await.unwrap();
        clone_for(&job, "/out/job", CloneLifetime::AfterSession(60 * SECOND)).await;
        for name in ["/out/timed", "/out/renamed", "/out/extended"] {
            clone_for(c, name, CloneLifetime::For(30 * SECOND)).await;
        }
        c.rename("/out/renamed", "/moved").await.unwrap();
        c.set_clone_lifetime("/out/extended", None).await.unwrap();
        // The link makes the removal a transaction.
        c.write("/out/job/a/b/large", large('1')).await.unwrap();
        world.cluster.split_to(c, "/out/job/a", 1).await.unwrap();
        c.hard_link("/out/job/a/b/large", "/out/link").await.unwrap();
        until_gone(c, "/out/timed").await;
        let ends = Vec::from_iter(c.clones("/").await.unwrap().into_iter().map(|clone| clone.end));
        let held = CloneEnd::AfterSession { session: job.id().0, delay: 60 * SECOND };
        assert_eq!(ends, [CloneEnd::Never, CloneEnd::Never, held]);

        job.close().await.unwrap();
        sleep(50 * SECOND).await;
        holds(c, "/out/job/a/b/f", "small").await;
        world.cluster.move_to(c, ROOT_SUBTREE, 1).await.unwrap();
        until_gone(c, "/out/job").await;
        holds(c, "/out/link", large('1')).await;
        for top in ["/s", "/moved", "/out/extended"] {
            holds(c, &format!("{top}/a/b/f"), "small").await;
        }
    });
}

#[test]
fn r128_a_directory_with_a_snapshot_stays_until_that_is_removed() {
    play(async |_, c| {
        file(c, "/s/a/f", "small").await.unwrap();
        clone_for(c, "/out/job", CloneLifetime::For(10 * SECOND)).await;
        c.create_snapshot("/out/job/a", "v1").await.unwrap();
        sleep(40 * SECOND).await;
        holds(c, "/out/job/a/f", "small").await;
        assert_eq!(errno(c.set_clone_lifetime("/out/job", None).await), Errno::ESTALE);
        c.remove_snapshot("/out/job/a", "v1").await.unwrap();
        until_gone(c, "/out/job").await;
    });
}

#[test]
fn r129_only_a_change_of_the_tree_makes_a_new_snapshot() {
    play(async |world, c| {
        file(c, "/s/a/f", "small").await.unwrap();
        c.write("/out/linked", large('1')).await.unwrap();
        c.hard_link("/out/linked", "/s/linked").await.unwrap();
        let present = async || c.present_snapshot("/s").await.unwrap();
        let first = present().await;
        clone_for(c, "/out/job", CloneLifetime::For(Duration::ZERO)).await;
        c.write("/out/other", "outside").await.unwrap();
        holds(c, "/s/a/f", "small").await;
        world.cluster.split_to(c, "/s/a", 2).await.unwrap();
        with_a_cold_cache(&world.cluster, c, world.subtree).await.unwrap();
        assert_eq!(present().await.number, first.number);

        // A mount has not sent its change yet.
        let mount = world.mount().await;
        mount.call(Put("/s/a/f", "of the mount")).await.unwrap();
        let second = present().await.path_in("/s");
        holds(c, &format!("{}/a/f", second.display()), "of the mount").await;
        mount.unmount().await.unwrap();

        // A handle writes the objects under another name, and stays open.
        let writer = open(c, "/out/linked").await;
        present().await;
        writer.write_at(0, "2").await.unwrap();
        let third = present().await.path_in("/s");
        holds(c, &format!("{}/linked", third.display()), "2".to_owned() + &large('1')[1..]).await;
        writer.close().await.unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(c.snapshots("/s").await.unwrap().snapshots.len(), 1);
    });
}
