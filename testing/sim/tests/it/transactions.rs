//! Operations on names in several subtrees, which meet each other (R17, R18).

use pando_proto::Errno;
use pando_proto::ids::ROOT_SUBTREE;
use pando_sim::faults::Fault;
use pando_sim::script::{Script, script};

use crate::scenarios::{MONS, SHORT, expect, file, holds, run, text};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r18_an_operation_waits_for_a_lock_in_the_other_subtree() {
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        let other = cluster.connect().await?;
        for (path, data) in [("/h/a", "a"), ("/s/b", "b"), ("/t/c", "c")] {
            file(&client, path, data).await?;
        }
        cluster.split_to(&client, "/s", 1).await?;
        cluster.split_to(&client, "/t", 2).await?;
        cluster.move_to(&client, ROOT_SUBTREE, 0).await?;
        holds("the way", &other, "/t/c", "c").await?;
        // The root subtree locks /h/a, and waits for the owner of /s.
        cluster.inject(Fault::Freeze("mds-1".to_owned())).await;
        let first = client.exchange("/h/a", "/s/b");
        let second = async {
            tokio::time::sleep(SHORT).await;
            other.exchange("/t/c", "/h/a").await
        };
        let thaw = async {
            tokio::time::sleep(25 * SHORT).await;
            cluster.inject(Fault::Thaw("mds-1".to_owned())).await;
        };
        let (first, second, ()) = futures_util::future::join3(first, second, thaw).await;
        first.map_err(text)?;
        second.map_err(text)?;
        let mut found = Vec::new();
        for path in ["/h/a", "/s/b", "/t/c"] {
            found.extend(client.read(path).await.map_err(text)?);
        }
        found.sort_unstable();
        expect("R18: exchanged", found, "abc")?;
        cluster.verify(&client).await
    });
    run(21, vec![director]);
}

/// Renames a directory while the other script moves another one into it. One rename succeeds. The other one fails,
/// because its directory has moved or would be below itself.
fn mover(host: &'static str, from: &'static str, to: &'static str) -> Script {
    script(host, move |cluster| async move {
        let client = cluster.connect().await?;
        cluster.wait_for_signal("ready").await;
        let refused = client.rename(from, to).await.err().map(|error| error.errno());
        let said = match refused {
            None => "done",
            Some(Errno::EINVAL | Errno::ENOENT) => "refused",
            Some(_) => return Err(format!("rename {from} to {to}: {refused:?}")),
        };
        cluster.signal(&format!("{host} {said}"));
        cluster.signal(host);
        Ok(())
    })
}

/// With `are_roots`, the renamed directories are subtrees already.
fn crossing(are_roots: bool) -> Vec<Script> {
    let director = script("director", move |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/x/a/f", "a").await?;
        file(&client, "/y/b/f", "b").await?;
        let roots = [("/x", 1), ("/y", 2), ("/x/a", 1), ("/y/b", 2)];
        for (path, rank) in roots.into_iter().take(if are_roots { 4 } else { 2 }) {
            cluster.split_to(&client, path, rank).await?;
        }
        cluster.signal("ready");
        cluster.wait_for_signal("one").await;
        cluster.wait_for_signal("other").await;
        let done = ["one", "other"].map(|mover| cluster.has_signal(&format!("{mover} done")));
        let want = match done {
            [true, false] => ["/y/b/a/f", "/y/b/f"],
            [false, true] => ["/x/a/f", "/x/a/b/f"],
            _ => return Err(format!("R17: of two that cross one is done, not {done:?}")),
        };
        holds("R17", &client, want[0], "a").await?;
        holds("R17", &client, want[1], "b").await?;
        cluster.verify(&client).await
    });
    vec![mover("one", "/x/a", "/y/b/a"), mover("other", "/y/b", "/x/a/b"), director]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r17_two_directories_are_not_moved_into_each_other() {
    for seed in 11..15 {
        run(seed, crossing(false));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r17_two_roots_are_not_moved_into_each_other() {
    for seed in 15..19 {
        run(seed, crossing(true));
    }
}

/// Moves the subtree `{from}/t` into `to` while a client and the owner of the root get no maps. That client has `t` open,
/// and renames `/d` to `name` in it.
fn rename_with_a_late_map(from: &'static str, to: &'static str, name: &'static str, expected: Result<(), Errno>) {
    let director = script("director", move |cluster| async move {
        let client = cluster.connect().await?;
        for path in ["/d/f", "/e/f", &format!("{from}/t/full/f")] {
            file(&client, path, "").await?;
        }
        cluster.move_to(&client, ROOT_SUBTREE, 0).await?;
        for (path, rank) in [("/d", 1), ("/e", 2), (&format!("{from}/t"), 1)] {
            cluster.split_to(&client, path, rank).await?;
        }
        let with_mons = async |fault: fn(String, String) -> Fault| {
            for mon in MONS {
                cluster.inject(fault(mon.to_owned(), "mds-0".to_owned())).await;
                cluster.inject(fault(mon.to_owned(), "late".to_owned())).await;
            }
        };
        cluster.signal("split");
        cluster.wait_for_signal("opened").await;
        // A path would lead through the root, whose owner would wait for the newer map (R14).
        let (from, to) = tokio::try_join!(client.open_dir(from), client.open_dir(to)).map_err(text)?;
        with_mons(Fault::Hold).await;
        from.rename("t", &to, "t").await.map_err(text)?;
        cluster.signal("moved");
        tokio::time::sleep(2 * SHORT).await;
        with_mons(Fault::Release).await;
        cluster.wait_for_signal("renamed").await;
        cluster.verify(&client).await
    });
    let late = script("late", move |cluster| async move {
        cluster.wait_for_signal("split").await;
        let client = cluster.connect().await?;
        let root = client.open_dir("/").await.map_err(text)?;
        let moved = client.open_dir(format!("{from}/t")).await.map_err(text)?;
        cluster.signal("opened");
        cluster.wait_for_signal("moved").await;
        assert_eq!(root.rename("d", &moved, name).await.map_err(|error| error.errno()), expected);
        cluster.signal("renamed");
        Ok(())
    });
    run(22, vec![director, late]);
}

#[test]
fn r17_a_late_map_neither_refuses_a_rename_nor_hides_a_cycle() {
    rename_with_a_late_map("/d", "/e", "new", Ok(()));
    rename_with_a_late_map("/e", "/d", "full", Err(Errno::EINVAL));
}
