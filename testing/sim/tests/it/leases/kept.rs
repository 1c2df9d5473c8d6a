//! Copies that a mount keeps after a recall (R68), and after a split, merge or move (R95).

use pando_client::{Caller, RenameMode};

use super::*;

/// Fills D with numbered files, and lets A read all of them.
async fn read_many_through_a(World { a, b, .. }: &World) {
    lease_exclusively(b, D).await;
    for path in (0..MANY).map(|number| numbered(D, number)) {
        ok(b, Put(&path, &path)).await;
    }
    ok(b, Sync).await;
    sleep(2 * SECOND).await;
    ok(a, List(D)).await;
    for path in (0..MANY).map(|number| numbered(D, number)) {
        assert_eq!(ok(a, Get(&path)).await, path);
    }
}

/// Changes the files 0 to 3 in four ways, and adds the file `new`.
async fn change_files(c: &Client) {
    c.write(numbered(D, 0), "changed").await.unwrap();
    c.remove_file(numbered(D, 1)).await.unwrap();
    c.rename(numbered(D, 2), "/s/t/moved").await.unwrap();
    c.write("/s/t/moved", "changed elsewhere").await.unwrap();
    c.rename(X, numbered(D, 3)).await.unwrap();
    c.write("/s/d/new", "new").await.unwrap();
}

async fn check_changed_files(a: &Mount) {
    assert_eq!(ok(a, Get("/s/t/moved")).await, "changed elsewhere");
    assert_eq!(ok(a, Get(&numbered(D, 0))).await, "changed");
    for path in [&numbered(D, 1), &numbered(D, 2), X] {
        fails(a, Stat(path), Errno::ENOENT).await;
    }
    assert_eq!([ok(a, Get(&numbered(D, 3))).await, ok(a, Get("/s/d/new")).await], ["old", "new"]);
    assert_eq!(ok(a, List(D)).await.split(' ').count(), MANY - 1);
}

/// Checks that A needs one request for D, and none for the files that `change_files` leaves alone.
async fn check_kept_files(a: &Mount) {
    cache_path(a, &numbered(D, 4)).await;
    // The names of a changed directory come again.
    ok(a, List(D)).await;
    let mut fetched = Vec::new();
    for path in (4..MANY).map(|number| numbered(D, number)) {
        let began = Instant::now();
        assert_eq!(ok(a, Get(&path)).await, path);
        fetched.extend((began.elapsed() > Duration::ZERO).then_some(path));
    }
    assert!(fetched.is_empty(), "{fetched:?}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s43_a_reader_keeps_its_copy_and_sees_each_change() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        change_files(c).await;
        sleep(SECOND).await;
        cache_path(a, &numbered(D, 4)).await;
        for path in (5..MANY).map(|number| numbered(D, number)) {
            assert_eq!(local(a, Get(&path)), path);
        }
        check_changed_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s43_a_kept_copy_is_dropped_after_a_failover() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        change_files(c).await;
        world.fail_over().await;
        check_changed_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s43_a_kept_copy_is_dropped_if_the_subtree_was_away_meanwhile() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        c.write(numbered(D, 0), "first").await.unwrap();
        world.move_to(2).await;
        change_files(c).await;
        world.move_to(1).await;
        check_changed_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s43_a_kept_copy_is_dropped_if_its_directory_becomes_a_subtree() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        c.write(numbered(D, 0), "first").await.unwrap();
        world.cluster.split_to(c, D, 2).await.unwrap();
        change_files(c).await;
        check_changed_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r95_a_mount_keeps_its_copy_through_a_move_and_a_split() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        world.move_to(2).await;
        sleep(SECOND).await;
        cache_path(a, D).await;
        assert_eq!(local(a, List(D)).split(' ').count(), MANY + 1);
        check_kept_files(a).await;
        world.cluster.split_to(c, D, 1).await.unwrap();
        sleep(SECOND).await;
        check_kept_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r95_a_copy_from_before_a_move_loses_only_what_has_changed() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        world.move_to(2).await;
        change_files(c).await;
        sleep(SECOND).await;
        check_kept_files(a).await;
        check_changed_files(a).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r95_an_overwrite_after_a_move_is_seen_in_an_unchanged_directory() {
    scenario(async |world @ World { a, c, .. }| {
        read_many_through_a(world).await;
        world.move_to(2).await;
        let path = numbered(D, 0);
        c.write(&path, path.to_uppercase()).await.unwrap();
        assert_eq!(ok(a, Get(&path)).await, path.to_uppercase());
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r95_a_mount_keeps_the_files_that_it_has_written_before_a_move() {
    scenario(async |world @ World { a, .. }| {
        lease_exclusively(a, D).await;
        for path in (0..MANY).map(|number| numbered(D, number)) {
            ok(a, Put(&path, &path)).await;
        }
        world.move_to(2).await;
        sleep(SECOND).await;
        check_kept_files(a).await;
    });
}

/// Lets A cache `{from}/middle/leaf`, and C move `middle` into `to`. Then A renames D to a name in `leaf`, which it
/// knows by number, as a working directory.
async fn rename_into_moved_tree(World { a, c, .. }: &World, from: &str, to: &str, name: &str) -> Result<(), Errno> {
    let leaf = format!("{from}/middle/leaf");
    file(c, &format!("{leaf}/full/f"), "").await.unwrap();
    let parent_ino = c.metadata("/s").await.unwrap().ino();
    let leaf_ino = c.metadata(&leaf).await.unwrap().ino();
    sleep(2 * SECOND).await;
    for path in [X, &format!("{leaf}/full/f"), &format!("{leaf}/{name}")] {
        cache_path(a, path).await;
    }
    c.rename(format!("{from}/middle"), format!("{to}/middle")).await.unwrap();
    let dir = a.cache.inode(parent_ino, Caller::default());
    let renamed = a.machine.run(dir.rename(b"d", leaf_ino, name.as_bytes(), RenameMode::Replace)).await;
    renamed.map(drop).map_err(|error| error.errno())
}

#[test]
fn r68_a_kept_parent_neither_refuses_a_rename_nor_hides_a_cycle() {
    scenario(async |world| assert_eq!(rename_into_moved_tree(world, D, T, "new").await, Ok(())));
    scenario(async |world| assert_eq!(rename_into_moved_tree(world, T, D, "full").await, Err(Errno::EINVAL)));
}

/// The root of a subtree learns of its new parent only after the rename has returned, so no lease vouches for it.
#[test]
fn r37_only_the_rank_finds_a_cycle() {
    scenario(async |World { a, .. }| {
        for path in [X, "/s/d/new"] {
            cache_path(a, path).await;
        }
        takes(TICK.., fails(a, Rename(D, "/s/d/new"), Errno::EINVAL)).await;
    });
}
