//! Clones that derive their entries from an index, beside leases, moves and failovers (R126, R127).

use pando_client::QuotaChange;
use pando_sim::mount::Syscall::*;

use super::*;
use crate::scenarios::{file, with_a_cold_cache};

/// Makes `/out/c`, an indexed clone of `/s`.
async fn make_clone(world: &World, c: &Client) {
    for path in ["/s/a/b/f", "/s/a/b/g", "/s/a/h", "/s/d/i"] {
        file(c, path, "small").await.unwrap();
    }
    c.write("/s/a/b/large", large('1')).await.unwrap();
    world.snapshot("v1").await;
    c.index_snapshot("/s", "v1").await.unwrap();
    c.clone_tree("/s/.snapshots/v1", "/out/c").await.unwrap();
}

async fn is_unfilled(c: &Client, path: &str) -> bool {
    c.metadata(path).await.unwrap().as_proto().is_unfilled
}

#[test]
fn r127_a_mount_changes_what_it_has_read_and_sees_the_changes_of_others() {
    play(async |world, c| {
        make_clone(world, c).await;
        let mount = world.mount().await;
        assert_eq!(mount.call(Get("/out/c/a/b/large")).await.unwrap(), large('1'));
        assert_eq!(mount.call(Get("/out/c/d/i")).await.unwrap(), "small");
        assert!(is_unfilled(c, "/out/c").await);
        // The snapshot has the clone as it is now, although the fills come later.
        c.create_snapshot("/out", "before").await.unwrap();
        mount.call(Get("/out/c/a/b/f")).await.unwrap();
        mount.call(Put("/out/c/a/b/f", "of the mount")).await.unwrap();
        mount.call(Open(0, "/out/c/a/b/large")).await.unwrap();
        mount.call(Write(0, Some(0), "2")).await.unwrap();
        mount.call(Close(0)).await.unwrap();
        assert!(is_unfilled(c, "/out/c/d").await);
        c.write("/out/c/d/i", "of another client").await.unwrap();
        assert_eq!(mount.call(Get("/out/c/d/i")).await.unwrap(), "of another client");
        mount.unmount().await.unwrap();
        holds(c, "/out/c/a/b/f", "of the mount").await;
        holds(c, "/out/c/a/b/large", "2".to_owned() + &large('1')[1..]).await;
        for top in ["/s", "/out/.snapshots/before/c"] {
            holds(c, &format!("{top}/a/b/f"), "small").await;
            holds(c, &format!("{top}/a/b/large"), large('1')).await;
        }
    });
}

#[test]
fn r127_a_removal_ends_the_leases_below_and_an_open_file_outlives_it() {
    play(async |world, c| {
        make_clone(world, c).await;
        c.clone_tree("/s/.snapshots/v1", "/out/open").await.unwrap();
        let mount = world.mount().await;
        mount.call(Get("/out/c/a/b/f")).await.unwrap();
        let deep = c.open_dir("/out/c/a/b").await.unwrap();
        let open = c.open("/out/open/a/b/g").await.unwrap();
        // The next owner finds the open file by its number alone.
        let subtree = world.cluster.subtree_of(c, "/out").await.unwrap();
        with_a_cold_cache(&world.cluster, c, subtree).await.unwrap();
        assert_eq!(open.read_at(0, 9).await.unwrap(), "small");
        mount.call(Get("/out/c/a/b/f")).await.unwrap();
        for clone in ["/out/c", "/out/open"] {
            c.remove_dir_all(clone).await.unwrap();
        }
        assert!(mount.call(Get("/out/c/a/b/f")).await.is_err());
        assert_eq!(errno(deep.open_dir("f").await), Errno::ESTALE);
        assert_eq!(open.read_at(0, 9).await.unwrap(), "small");
        open.close().await.unwrap();
        mount.unmount().await.unwrap();
    });
}

#[test]
fn r127_derived_entries_go_to_other_subtrees() {
    play(async |world, c| {
        make_clone(world, c).await;
        let ino = c.metadata("/out/c/a/b/f").await.unwrap().ino();
        c.hard_link("/out/c/d/i", "/s/link").await.unwrap();
        c.rename("/out/c/a/b", "/s/moved").await.unwrap();
        c.remove_dir_all("/out/c").await.unwrap();
        c.remove_snapshot("/s", "v1").await.unwrap();
        sleep(SWEEP_TIME).await;
        assert!(is_unfilled(c, "/s/moved").await);
        assert_eq!(c.metadata("/s/moved/f").await.unwrap().ino(), ino);
        holds(c, "/s/moved/large", large('1')).await;
        holds(c, "/s/link", "small").await;
    });
}

#[test]
fn r126_an_index_goes_on_after_a_failover_and_a_read_at_a_quota_waits_for_it() {
    play(async |world, c| {
        c.write_many((0..1500).map(|number| (format!("/s/{number}"), "1".into()))).await;
        let expected = names(c, "/s").await;
        c.set_quota("/out", QuotaChange::default().files(2)).await.unwrap();
        c.clone_tree("/s", "/out/c").await.unwrap();
        let interrupting = async {
            let is_wanted = || !c.map().wanted_indexes().is_empty();
            world.cluster.until("the index is wanted", is_wanted).await.unwrap();
            with_a_cold_cache(&world.cluster, c, ROOT_SUBTREE).await.unwrap();
        };
        assert_eq!(tokio::join!(names(c, "/out/c"), interrupting).0, expected);
        world.cluster.verify(c).await.unwrap();
        let usage = c.usage("/out").await.unwrap().unwrap();
        assert_eq!((usage.inodes(), usage.unfilled_inodes, usage.shared_bytes), (1, 1500, 1500));
        c.set_quota("/out", QuotaChange::default().files(0)).await.unwrap();
    });
}
